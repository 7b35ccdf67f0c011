//! Debian's HAProxy and nginx, with the configurations shipped in `config/`.

use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use super::{ALL, five_voters};
use support::cluster::Cluster;
use support::harness::needs;
use support::process::Process;
use support::{NAMES, wait_for};

/// A backend on every voter, which responds with the voter's name whether or not it is the leader.
struct Backends {
    requests: [Arc<AtomicUsize>; 5],
}

impl Backends {
    fn start(cluster: &Cluster) -> Self {
        let requests: [Arc<AtomicUsize>; 5] = Default::default();
        for (node, count) in requests.iter().enumerate() {
            let (address, count) =
                (SocketAddr::new(cluster.address(node).into(), 9000), Arc::clone(count));
            let listener = cluster.net(node).within(|| TcpListener::bind(address)).unwrap();
            thread::spawn(move || {
                for mut stream in listener.incoming().map_while(Result::ok) {
                    let mut request = Vec::new();
                    let mut byte = [0];
                    while !request.ends_with(b"\r\n\r\n") && matches!(stream.read(&mut byte), Ok(1))
                    {
                        request.push(byte[0]);
                    }
                    // Do not count connection probes as requests.
                    if request.is_empty() {
                        continue;
                    }
                    count.fetch_add(1, Ordering::SeqCst);
                    let name = NAMES[node];
                    let head = format!("content-length: {}\r\nconnection: close", name.len());
                    let _ = write!(stream, "HTTP/1.1 200 OK\r\n{head}\r\n\r\n{name}");
                }
            });
        }
        Self { requests }
    }

    fn requests(&self) -> [usize; 5] {
        self.requests.each_ref().map(|count| count.load(Ordering::SeqCst))
    }
}

/// Sends a POST to the balancer. Returns the status and body, or `None` if there is no response.
fn post(cluster: &Cluster, port: u16) -> Option<(u16, String)> {
    cluster.net(0).within(|| {
        let mut stream = TcpStream::connect((Ipv4Addr::LOCALHOST, port)).ok()?;
        stream.set_read_timeout(Some(Duration::from_secs(10))).ok()?;
        // More headers than a node accepts: the client's headers must not break the leader check.
        let extra_headers: String = (0..70).map(|number| format!("X-{number}: en\r\n")).collect();
        let head = "POST /work HTTP/1.1\r\nHost: service.example\r\nContent-Length: 0\r\nConnection: close";
        stream.write_all(format!("{head}\r\n{extra_headers}\r\n").as_bytes()).ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        let status = response.split(' ').nth(1)?.parse().ok()?;
        Some((status, response.split_once("\r\n\r\n")?.1.trim().to_owned()))
    })
}

/// Writes a copy of a shipped file with this cluster's voters instead of a, b and c, and returns
/// its path.
fn write_config(cluster: &Cluster, path: &str) -> String {
    let shipped = Path::new(env!("CARGO_MANIFEST_DIR")).join(path);
    let text = fs::read_to_string(&shipped).expect("missing shipped file");
    let lines = text.lines().flat_map(|line| {
        let line_for = |node: usize| {
            let line = line.replace("10.0.0.1", &cluster.address(node).to_string());
            line.replace(" a ", &format!(" {} ", NAMES[node]))
        };
        match line {
            _ if line.contains("10.0.0.1") => ALL.map(line_for).to_vec(),
            _ if line.contains("10.0.0.") => Vec::new(),
            _ => vec![line.to_owned()],
        }
    });
    let file = cluster.dir.path().join(shipped.file_name().unwrap());
    fs::write(&file, lines.collect::<Vec<_>>().join("\n") + "\n").unwrap();
    file.display().to_string()
}

/// Checks that requests reach only the leader's backend, before and after a failover.
fn assert_follows_leader(cluster: &mut Cluster, mut balancer: Process, port: u16) {
    let backends = Backends::start(cluster);
    let assert_only_leader_serves = |cluster: &Cluster| loop {
        let (leader, term) = cluster.wait_agreed(&cluster.running());
        let expected_response = (200, NAMES[leader].to_owned());
        wait_for("the balancer to find the leader, or another leader", || {
            let reached_leader = post(cluster, port)? == expected_response;
            (reached_leader || cluster.agreed(&cluster.running()) != Some((leader, term)))
                .then_some(())
        });
        let before = backends.requests();
        let responses: Vec<_> = (0..50).filter_map(|_| post(cluster, port)).collect();
        if cluster.agreed(&cluster.running()) != Some((leader, term)) {
            // A busy machine can cause an election, which invalidates this round.
            continue;
        }
        assert_eq!(responses, vec![expected_response; 50]);
        let mut expected = before;
        expected[leader] += 50;
        assert_eq!(backends.requests(), expected);
        return leader;
    };
    let first_leader = assert_only_leader_serves(cluster);
    // The backend outlives its node, so only the health check can detect the failure.
    cluster.kill(first_leader);
    let second_leader = assert_only_leader_serves(cluster);
    assert_ne!(first_leader, second_leader);
    // Without a leader, every request is refused.
    for node in cluster.running().into_iter().filter(|&node| node != second_leader).take(2) {
        cluster.kill(node);
    }
    cluster.wait_leaderless(&[second_leader]);
    wait_for("a refusal", || (post(cluster, port)?.0 == 503).then_some(()));
    let before = backends.requests();
    for _ in 0..10 {
        assert_eq!(post(cluster, port).map(|(status, _)| status), Some(503));
    }
    assert_eq!(backends.requests(), before);
    assert!(balancer.wait_timeout(Duration::ZERO).is_none(), "{}", balancer.log());
}

#[test]
fn haproxy_sends_requests_to_the_leader_only() {
    needs(&["haproxy"]);
    let mut cluster = five_voters();
    cluster.start_all();
    cluster.wait_agreed(&ALL);
    let mut command = cluster.net(0).command("haproxy");
    command.args(["-db", "-f", &write_config(&cluster, "config/haproxy/haproxy.cfg")]);
    let balancer = Process::start(command, cluster.dir.path(), "haproxy");
    assert_follows_leader(&mut cluster, balancer, 8080);
}

#[test]
fn nginx_sends_requests_to_the_leader_only() {
    needs(&["nginx"]);
    let mut cluster = five_voters();
    // With the proxy header that this nginx adds to every request, it is not a reader.
    cluster.restrict_admins();
    cluster.start_all();
    cluster.wait_agreed(&ALL);
    let dir = cluster.dir.path().join("nginx");
    fs::create_dir(&dir).unwrap();
    let main_config = format!(
        "daemon off; master_process off; user root; pid {dir}/pid; error_log stderr;\n\
         events {{}}\nhttp {{ access_log off; client_body_temp_path {dir}/body; \
         proxy_temp_path {dir}/proxy; fastcgi_temp_path {dir}/f; uwsgi_temp_path {dir}/u; \
         scgi_temp_path {dir}/s; proxy_set_header X-Forwarded-For $remote_addr; include {}; }}\n",
        write_config(&cluster, "config/nginx/leader.conf"),
        dir = dir.display()
    );
    let file = dir.join("nginx.conf");
    fs::write(&file, main_config).unwrap();
    let mut command = cluster.net(0).command("nginx");
    command.arg("-p").arg(&dir).arg("-c").arg(&file);
    let balancer = Process::start(command, cluster.dir.path(), "nginx");
    assert_follows_leader(&mut cluster, balancer, 8081);
}
