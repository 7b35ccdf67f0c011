//! Waits that could never end, and what `lock` and `once` do instead.

use core::time::Duration;
use rustix::process::Signal;
use std::os::unix::net::UnixDatagram;

use support::cluster::PORT;
use support::daemon::lock_command::{IDLE, Machine, finish};
use support::harness::{needs, needs_root};
use support::{NAMES, WAIT_TIMEOUT, wait_for};

#[test]
fn command_cannot_wait_for_its_own_lock() {
    let machine = Machine::new();
    for (outer, inner) in [("lock a", "lock a"), ("once b", "lock b"), ("once c", "once c")] {
        let (status, _, log) = machine.run(&format!("$P {outer} -- $P {inner} -- true"));
        assert!(status == 64 && log.contains("wait for itself"), "{inner}: {status} {log}");
    }
    assert_eq!(machine.run("$P lock a -- $P lock b -- echo ran").1, "ran\n");
}

#[test]
fn inherited_name_without_the_current_token_waits_as_usual() {
    let machine = Machine::new();
    let earlier_token = machine.run("$P lock x -- printenv RINGRIFT_TOKEN").1;
    let mut holder = machine.hold("lock x", IDLE);
    let waiters = ["", earlier_token.trim()].map(|token| {
        machine.start(&format!("RINGRIFT_LOCK=x RINGRIFT_TOKEN={token} $P lock x -- echo ran"))
    });
    machine.wait_for_waiters(2);

    holder.kill();
    for waiter in waiters {
        assert_eq!(finish(waiter), (0, "ran\n".to_owned(), String::new()));
    }
}

/// Waits for a unit status that satisfies `is_expected`.
fn wait_for_status(manager: &UnixDatagram, is_expected: impl Fn(&str) -> bool) {
    let mut buffer = [0; 1_024];
    loop {
        let length = manager.recv(&mut buffer).expect("the status should change");
        if is_expected(&String::from_utf8_lossy(&buffer[..length])) {
            return;
        }
    }
}

#[test]
fn waiter_follows_only_its_own_node_to_another_port() {
    let mut machine = Machine::new();
    let manager = UnixDatagram::bind(machine.dir.join("notify")).unwrap();
    manager.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let _holder = machine.hold("lock --ttl 3 x", IDLE);
    let mut waiter = machine
        .start("RINGRIFT_LOCK_STATUS=1 NOTIFY_SOCKET=$PWD/notify exec $P lock x -- echo ran");
    machine.wait_for_waiter();
    // This takes longer than the waiter needs to learn who its node is.
    assert_eq!(machine.run("$P lock -w 1 x -- true").0, 75);

    machine.cluster.kill(0);
    wait_for_status(&manager, |status| status.contains(&format!("{PORT} is unreachable")));

    let moved = format!("{}http.port: 9000\n", machine.cluster.config.read());
    machine.cluster.config.write(&moved);
    machine.cluster.config.replace("cluster: ", "cluster: other-");
    let mut stranger =
        machine.cluster.start_extra(NAMES[0], "127.0.0.1", &machine.dir.join("other"));
    let (status, ..) = machine.run("$P lock -w 10 --url localhost:9000 x -- sleep 3");
    assert_eq!(status, 0, "{}", stranger.log());
    assert!(waiter.wait_timeout(Duration::ZERO).is_none(), "{}", waiter.out());
    stranger.signal(Signal::TERM);
    stranger.wait();

    machine.cluster.config.write(&moved);
    machine.cluster.start(0);
    wait_for("the command", || (waiter.out() == "ran\n").then_some(()));
}

#[test]
fn user_namespace_that_hides_the_node_is_reported_at_once() {
    needs_root();
    needs(&["unshare"]);
    let mut machine = Machine::without_node();
    let mut node = machine.cluster.command(0);
    node.env("RINGRIFT_CLUSTER_AUTH_TOKEN", "secret");
    machine.cluster.start_with(0, node);
    machine.cluster.wait_until_up(0);

    // Without a mapping, every user appears as `nobody`.
    let once = "RINGRIFT_CLUSTER_AUTH_TOKEN=secret timeout 30 unshare --user $P once x -- true";
    let (status, _, log) = machine.run(once);
    assert!(
        status == 69 && log.contains("PrivateUsers=") && log.contains("--node"),
        "{status} {log}"
    );
}
