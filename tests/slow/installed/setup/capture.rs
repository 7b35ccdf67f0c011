//! Checks that the traffic of a cluster created by `setup` reveals nothing to an eavesdropper.

use core::time::Duration;
use socket2::{Domain, Protocol, Socket, Type};
use std::fs::OpenOptions;
use std::io::{Read as _, Write as _};
use std::net::UdpSocket;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use super::machine::Machine;
use super::{CONFIG, require_tools};
use support::bridge::bridged_hosts;
use support::harness::needs;
use support::net::Net;
use support::process::Process;

/// Sent in plaintext at the start and end of the capture, to prove that it would also contain any
/// leaked secret.
const CANARIES: [&str; 2] = ["canary-before", "canary-after"];

/// Runs `work`, and returns every frame that passed through the namespace meanwhile.
fn capture(hub: &Net, work: impl FnOnce()) -> Vec<u8> {
    let all_protocols = Protocol::from(i32::from(3_u16.to_be()));
    let socket = hub.within(|| Socket::new(Domain::PACKET, Type::RAW, Some(all_protocols)));
    let mut socket = socket.unwrap();
    socket.set_recv_buffer_size(8 << 20).unwrap();
    socket.set_read_timeout(Some(Duration::from_millis(20))).unwrap();
    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        let reader = scope.spawn(|| {
            let (mut frames, mut frame) = (Vec::new(), vec![0; 1 << 16]);
            loop {
                let was_done = is_done.load(Ordering::Relaxed);
                match socket.read(&mut frame) {
                    Ok(length) => frames.extend_from_slice(&frame[..length]),
                    Err(_) if was_done => return frames,
                    Err(_) => {}
                }
            }
        });
        let outcome = std::panic::catch_unwind(std::panic::AssertUnwindSafe(work));
        is_done.store(true, Ordering::Relaxed);
        outcome.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        reader.join().unwrap()
    })
}

#[test]
fn traffic_between_machines_reveals_nothing() {
    require_tools();
    needs(&["redis-server"]);
    let (hub, nets) = bridged_hosts(3);
    let names = ["machine-alpha", "machine-bravo", "machine-charlie"];
    let [a, b, c] = [0, 1, 2].map(|index| Machine::new(names[index], &nets[index]));
    let send_canary = |text: &str| {
        let socket = nets[0].within(|| UdpSocket::bind("0.0.0.0:0")).unwrap();
        socket.send_to(text.as_bytes(), "10.99.0.2:9").unwrap();
    };
    let mut key = String::new();
    let traffic = capture(hub.net(), || {
        send_canary(CANARIES[0]);
        let mut nodes = vec![a.set_up("--new-cluster")];
        let settings = OpenOptions::new().append(true).create(true).open(a.shared_path("settings"));
        writeln!(settings.unwrap(), "forward: {{16379: 6379}}").unwrap();
        a.run_ok(&format!("sed -i '$r /mnt/settings' {CONFIG}"));
        a.restart(&mut nodes[0]);
        a.wait_leader(names[0]);
        key = a.run_ok("tail -n1 /etc/ringrift/keys").trim().to_owned();
        nodes.extend([&b, &c].map(|machine| machine.set_up(&a.join_option())));
        a.wait_output("ringrift-p2p voters", "survives 1 more failure");

        // A forwarded command, which causes an election.
        c.wait_output(&format!("ringrift-p2p transfer --to {}", names[1]), names[1]);
        c.wait_leader(names[1]);
        c.run_ok(&format!("ringrift-p2p resume --node {}", names[0]));

        let locks = c.run_ok("ringrift-p2p lock payroll-lock -- ringrift-p2p locks");
        assert!(locks.contains("payroll-lock"), "{locks}");
        a.run_ok("ringrift-p2p once invoice-job -- true");
        c.wait_output("ringrift-p2p jobs", "invoice-job");

        let redis = b.command("redis-server --save '' --requirepass correct-horse");
        let _redis = Process::start(redis, &b.shared_path(""), "redis");
        let client = "redis-cli -p 16379 --no-auth-warning -a correct-horse";
        c.wait_output(&format!("{client} set customer-key card-number"), "OK");
        assert_eq!(a.run_ok(&format!("{client} get customer-key")), "card-number\n");

        let observer = "ringrift-p2p run --node machine-delta --join 10.99.0.1 --address 10.99.0.3:8771 \
                        --key-file /etc/ringrift/keys --data-dir /mnt/delta";
        let _observer = Process::start(c.command(observer), &c.shared_path(""), "observer");
        a.wait_output("ringrift-p2p members", "machine-delta");
        send_canary(CANARIES[1]);
    });
    let traffic = String::from_utf8_lossy(&traffic);
    assert!(CANARIES.iter().chain(&["GET /peer "]).all(|text| traffic.contains(text)));
    let requests = traffic.match_indices(" HTTP/1.1\r\n").filter_map(|(end, _)| {
        traffic[..end]
            .rsplit(' ')
            .next()
            .filter(|path| !["/peer", "/join/v2", "/health"].contains(path))
    });
    assert_eq!(requests.collect::<Vec<_>>(), [""; 0], "requests in plaintext");
    let secrets = [
        "machine-",
        &key,
        "16379",
        "key_file",
        "/election",
        "/locks",
        "/jobs",
        "/status",
        "leader_id",
        "payroll",
        "invoice",
        "correct-horse",
        "customer-key",
        "card-number",
    ];
    let visible: Vec<&str> = secrets.into_iter().filter(|text| traffic.contains(text)).collect();
    assert!(visible.is_empty(), "{visible:?}");
}
