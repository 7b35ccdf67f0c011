//! `redis.sh check`: the faults that it notices, and what it then does.

use std::io::{BufRead as _, BufReader, Write as _};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::{env, fs, thread};

use super::redis::{ALL, SCRIPT};
use super::redis_machines::{Machines, Manager};
use support::harness::needs;
use support::net::Net;
use support::process::Process;
use support::wait_for;

/// Boots three servers that have the key `kept`, and returns them with their primary.
fn boot() -> (Machines, usize) {
    let mut machines = Machines::new(Manager::Recipe);
    machines.cluster.config.append("election.failback: false");
    for node in ALL {
        machines.boot(node);
    }

    wait_for("a write", || {
        (machines.redis_cli(0, &["-p", "16379", "set", "kept", "1"]) == "OK").then_some(())
    });
    wait_for_key(&machines, &ALL, "kept");
    let primary = wait_for("a primary", || machines.primary(&ALL));
    (machines, primary)
}

#[track_caller]
fn wait_for_key(machines: &Machines, nodes: &[usize], key: &str) {
    for &node in nodes {
        wait_for(key, || (machines.redis_cli(node, &["exists", key]) == "1").then_some(()));
    }
}

/// Points a machine's Redis at another server, which has the key `foreign`, and returns that server.
fn follow_other_server(machines: &Machines, node: usize) -> Process {
    let dir = machines.cluster.dir.path();
    let mut command = machines.cluster.net(node).command("redis-server");
    command.args(["--port", "7000", "--bind", "127.0.0.1", "--repl-diskless-sync-delay", "0"]);
    command.args(["--save", "", "--dir"]).arg(dir);
    let server = Process::start(command, dir, "other-redis");

    let write = ["-p", "7000", "set", "foreign", "1"];
    wait_for("the other server", || (machines.redis_cli(node, &write) == "OK").then_some(()));
    assert_eq!(machines.redis_cli(node, &["replicaof", "127.0.0.1", "7000"]), "OK");
    server
}

#[test]
fn replica_of_another_server_returns_to_the_primary() {
    let (machines, primary) = boot();
    let _server = follow_other_server(&machines, (primary + 1) % ALL.len());

    wait_for("the replica's return", || {
        let info = machines.redis_cli((primary + 1) % ALL.len(), &["info", "replication"]);
        (info.contains("master_port:16379") && info.contains("link_status:up")).then_some(())
    });
    wait_for_key(&machines, &ALL, "kept");
}

#[test]
fn failed_snapshot_moves_leadership() {
    let (machines, primary) = boot();

    // Redis cannot rename its snapshot over a directory.
    let dir = machines.redis_cli(primary, &["config", "get", "dir"]);
    let snapshot = format!("{}/dump.rdb", dir.lines().last().unwrap());
    let _may_be_missing = fs::remove_file(&snapshot);
    fs::create_dir(snapshot).unwrap();
    wait_for("a failed snapshot", || {
        machines.redis_cli(primary, &["bgsave"]);
        machines.redis_cli(primary, &["info"]).contains("bgsave_status:err").then_some(())
    });

    let write = ["-p", "16379", "set", "later", "1"];
    wait_for("a write", || (machines.redis_cli(0, &write) == "OK").then_some(()));
    assert_ne!(machines.cluster.wait_agreed(&ALL).0, primary);

    // The old primary is left out, because a replica that cannot save exits at the next write.
    let others: Vec<usize> = ALL.into_iter().filter(|&node| node != primary).collect();
    wait_for_key(&machines, &others, "kept");
    wait_for_key(&machines, &others, "later");
}

#[test]
fn missing_channels_are_named() {
    let (machines, primary) = boot();
    for node in ALL {
        assert_eq!(machines.redis_cli(node, &["acl", "setuser", "default", "resetchannels"]), "OK");
    }

    machines.redis_cli(primary, &["replicaof", "127.0.0.1", "0"]);
    machines.wait_read_only("&ringrift:*");
}

/// Runs an action of `redis.sh` with a `redis-cli` that is this shell script. Returns the action's
/// errors, and whatever the mock writes to descriptor 3, which background jobs keep open too.
fn run_with_mock(net: &Net, action: &str, redis_cli: &str) -> String {
    let dir = tempfile::tempdir().unwrap();
    let mock = dir.path().join("redis-cli");
    fs::write(&mock, format!("#!/bin/sh\n{redis_cli}\n")).unwrap();
    fs::set_permissions(&mock, fs::Permissions::from_mode(0o755)).unwrap();
    let path = format!("{}:{}", dir.path().display(), env::var("PATH").unwrap());

    // The PID namespace ends any background job that outlasts the timeout.
    let run_action = r#""$0" "$1" 2>&1 3>&1 >/dev/null | timeout 30 cat >&2"#;
    let mut command = net.command("unshare");
    command
        .args(["--pid", "--fork", "sh", "-c", run_action, SCRIPT, action])
        .env("PATH", path)
        .env("REDIS_RINGRIFT_TOKEN", "the-admin-token");
    command.env("RINGRIFT_NODE_ID", "a");
    String::from_utf8(command.output().unwrap().stderr).unwrap()
}

#[test]
fn old_redis_is_named_as_the_problem() {
    let check = |version| {
        let info = format!("printf 'redis_version:{version}\\r\\n'");
        let mock = format!("if [ $2 = server ]; then {info}; else echo ERR syntax error; fi");
        run_with_mock(&Net::new(&[]), "check", &mock)
    };
    assert_eq!(check("6.2.14"), "this recipe needs Redis 7 or later, but the server runs 6.2.14\n");
    assert_eq!(check("10.0.1"), "ERR syntax error\n");
}

#[test]
fn check_of_a_healthy_primary_makes_one_call_and_sends_no_token() {
    needs(&["curl"]);
    let net = Net::new(&[]);
    let name = SocketAddr::from_abstract_name("ringrift-p2p/8770").unwrap();
    let listener = net.within(|| UnixListener::bind_addr(&name)).unwrap();
    let request = thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let head: String = lines.take_while(|line| !line.is_empty()).collect();
        stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n").unwrap();
        head
    });
    assert_eq!(
        run_with_mock(&net, "check", "echo $* >&2; echo role:master"),
        "info replication persistence\n"
    );
    let request = request.join().unwrap();
    assert!(
        request.starts_with("GET /leader") && !request.contains("the-admin-token"),
        "{request}"
    );
}

/// The mock is a detached replica, whose leader's Redis runs the shell command `leader`.
fn check_detached_replica(leader: &str) -> String {
    needs(&["curl", "jq"]);
    let mock = format!(
        "case $* in
         -p*) {leader} ;;
         info*) echo role:slave master_port:0 ;;
         *) echo $* >&3 ;;
         esac"
    );
    run_with_mock(&Net::new(&[]), "check", &mock)
}

#[test]
fn wrong_password_is_named() {
    let errors = check_detached_replica("echo NOAUTH Authentication required.");
    assert!(errors.contains("password"), "{errors}");
}

/// The primary lists this machine's name, but no node responds to say whether it is still that voter.
#[test]
fn replica_stays_detached_while_its_node_is_down() {
    let errors = check_detached_replica(
        "if [ $3 = info ]; then echo role:master; else echo 5 1 b 1 a,b,c; fi",
    );
    assert!(errors.contains("not in sync") && !errors.contains("replicaof"), "{errors}");
}

/// Its link is up, so the new leader would otherwise never compare its copy with the others.
#[test]
fn new_leader_is_detached_from_another_server() {
    let mock = r"case $* in
        info*) printf 'role:slave\r\nmaster_host:10.0.0.9\r\nmaster_port:16379\r\n' ;;
        *) echo $* >&2; exit 1 ;;
        esac";
    assert_eq!(run_with_mock(&Net::new(&[]), "gain", mock), "-e replicaof 127.0.0.1 0\n");
}
