//! `lock`, `once` and `locks` on real nodes: a lock has at most one holder, whichever process is
//! killed or frozen.

use core::time::Duration;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use std::fs;
use std::io::{BufRead as _, BufReader, ErrorKind, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::{Child, Command, Stdio};
use std::thread;

use super::{ALL, ALL_FIVE};
use support::clients::{self, write};
use support::cluster::{Cluster, Timing};
use support::daemon::locks::{Fixture, SHORT_LEASE};
use support::{NAMES, wait_for};

fn signal(child: &Child, signal: Signal) {
    kill_process(Pid::from_child(child), signal).expect("signal the process");
}

/// Waits for a child, and returns its exit status and standard error.
fn finish(child: Child) -> (Option<i32>, String) {
    let output = child.wait_with_output().expect("wait for the child");
    (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
}

/// When many jobs start together, the machine is busy and its node responds late. The job must
/// still run.
#[test]
fn once_waits_for_slow_node() {
    let mut fixture = Fixture::started(3, Timing::LONG);
    fixture.cluster.signal(2, Signal::STOP);
    let mut job = fixture.start(2, &["once", "--within", "1s", "nightly"], "true");
    // Keep the node frozen for longer than the timeout of any other kind of request.
    thread::sleep(Duration::from_secs(3));
    let exit_status = job.try_wait().expect("wait for the child");
    fixture.cluster.signal(2, Signal::CONT);
    assert!(exit_status.is_none(), "`once` gave up: {exit_status:?}");
    fixture.wait_for_runs(1);
    assert!(job.wait().expect("wait for the child").success());
}

#[test]
fn one_holder_across_kills_and_freezes() {
    let mut fixture = Fixture::started(3, SHORT_LEASE);
    let first = fixture.start(0, &["lock", "x"], "sleep 600");
    fixture.wait_for_runs(1);
    let busy = fixture.run(1, &["lock", "-n", "x"], "");
    assert_eq!(busy.status.code(), Some(75));
    assert!(String::from_utf8_lossy(&busy.stderr).contains("holds x"), "{busy:?}");
    let table = fixture.cluster.cli(2, &["locks"]).output().expect("spawn the command");
    let table = String::from_utf8_lossy(&table.stdout).into_owned();
    assert!(table.contains(NAMES[0]) && table.starts_with("LOCK"), "{table}");

    // Killing `lock` kills its job, and the next job starts immediately.
    let second = fixture.start(1, &["lock", "--ttl", "3", "x"], "sleep 600");
    signal(&first, Signal::KILL);
    fixture.wait_for_runs(2);
    // Freezing `lock` stops its job when the grant expires.
    let third = fixture.start(2, &["lock", "x"], "exec sleep 600");
    signal(&second, Signal::STOP);
    fixture.wait_for_runs(3);
    signal(&second, Signal::CONT);
    let (code, stderr) = finish(second);
    assert!(code == Some(75) && stderr.contains("the lock x was lost"), "{code:?} {stderr}");
    // The job survives a restart of the holder's node.
    fixture.cluster.kill(2);
    fixture.cluster.start(2);
    let (leader, _) = fixture.cluster.wait_agreed(&ALL);
    // Checks that `node` lists the third client as the holder, and `waiter` last in the queue.
    let lists_holder_and_waiter = |cluster: &Cluster, node: usize, waiter: &str| {
        let output = cluster.cli(node, &["locks"]).output().expect("spawn the command");
        let table = String::from_utf8_lossy(&output.stdout).into_owned();
        let line = table.lines().nth(1).map(str::trim_end);
        line.is_some_and(|row| row.contains(NAMES[2]) && row.ends_with(waiter)).then_some(())
    };
    // A grant survives one failure. To survive a second, it must be renewed in between, so wait
    // until its remaining time increases.
    let mut previous_seconds_left = f64::MAX;
    wait_for("the third holder to renew its grant", || {
        let body = fixture.cluster.request(leader, "GET", "/locks")?.body;
        let body: Value = serde_json::from_str(&body).expect("parse the JSON");
        let seconds_left = body["locks"][0]["seconds_left"].as_f64()?;
        let is_renewed =
            seconds_left > core::mem::replace(&mut previous_seconds_left, seconds_left);
        is_renewed.then_some(())
    });
    // The job survives the loss of the leader.
    fixture.cluster.kill(leader);
    let next = (leader + 1) % ALL.len();
    let fourth = fixture.start(next, &["lock", "x"], "exit 7");
    // The next leader knows both the holder and the waiter.
    wait_for("the third holder and a waiter", || {
        lists_holder_and_waiter(&fixture.cluster, next, NAMES[next])
    });
    assert_eq!(fixture.ran().len(), 3);
    signal(&third, Signal::TERM);
    assert_eq!(finish(third).0, Some(143));
    assert_eq!(finish(fourth).0, Some(7));
    assert!(finish(first).0.is_none());
    fixture.check();
}

#[test]
fn once_runs_on_exactly_one_machine() {
    let fixture = Fixture::started(3, Timing::LONG);
    // A job's leftover processes do not cause a rerun.
    let jobs =
        [("plain", ""), ("child", "sleep 1 &"), ("daemon", "setsid sleep 600 2>/dev/null &")];
    let start = |name, job, node| {
        let mut command = fixture.command(node, &["once", "--grace", "200ms", name], job);
        command
            .current_dir(fixture.dir.join(name))
            .stderr(Stdio::piped())
            .spawn()
            .expect("spawn the command")
    };
    jobs.iter().for_each(|(name, _)| drop(fixture.lock_dir(name)));
    let children: Vec<Child> =
        jobs.iter().flat_map(|(name, job)| ALL.map(|node| start(name, job, node))).collect();
    for child in children {
        assert_eq!(finish(child), (Some(0), String::new()));
    }
    for (name, _) in jobs {
        let ran = fs::read_to_string(fixture.dir.join(name).join("ran"))
            .expect("the process was started");
        assert_eq!(ran.lines().count(), 1, "{name}: {ran}");
    }
}

/// Wraps `command` in a time namespace whose clocks are ahead, as on a machine that booted earlier.
fn in_time_namespace(command: &Command, node: usize) -> Command {
    let mut wrapped = Command::new("unshare");
    let offset_secs = 20 * (node + 1);
    wrapped.args([
        "--time",
        &format!("--boottime={offset_secs}"),
        &format!("--monotonic={offset_secs}"),
    ]);
    wrapped.arg(command.get_program()).args(command.get_args());
    for (name, value) in command.get_envs() {
        match value {
            Some(value) => wrapped.env(name, value),
            None => wrapped.env_remove(name),
        };
    }
    wrapped.current_dir(command.get_current_dir().expect("the directory should be known"));
    wrapped
}

#[test]
fn fifty_jobs_run_once_each() {
    let mut fixture = Fixture::stopped(5, Timing::LONG);
    let probe = Command::new("unshare").args(["--time", "true"]).status();
    let has_time_namespaces = probe.is_ok_and(|status| status.success());
    let with_clock = |command: Command, node| match has_time_namespaces {
        true => in_time_namespace(&command, node),
        false => command,
    };
    for node in ALL_FIVE {
        let command = with_clock(fixture.cluster.command(node), node);
        fixture.cluster.start_with(node, command);
    }
    fixture.cluster.wait_agreed(&ALL_FIVE);
    let names: Vec<String> = (0..50).map(|index| format!("job-{index}")).collect();
    let start = |name: &str, node| {
        let mut command = fixture.command(node, &["once", name], "");
        command.current_dir(fixture.dir.join(name));
        let mut command = with_clock(command, node);
        command.stdin(Stdio::null()).stderr(Stdio::piped()).spawn().expect("spawn the command")
    };
    let ran = |name: &str| {
        let text = fs::read_to_string(fixture.dir.join(name).join("ran")).unwrap_or_default();
        text.lines().map(str::to_owned).collect::<Vec<_>>()
    };
    let mut children = Vec::new();
    for (job_index, name) in names.iter().enumerate() {
        fixture.lock_dir(name);
        // A different machine is first each time.
        let early_nodes = (0..4).map(|offset| (job_index + offset) % 5);
        children.extend(early_nodes.map(|node| (name, node, start(name, node))));
    }
    // The fifth machine starts only after the job has run.
    for (job_index, name) in names.iter().enumerate() {
        wait_for("a job", || (!ran(name).is_empty()).then_some(()));
        let late_node = (job_index + 4) % 5;
        children.push((name, late_node, start(name, late_node)));
    }
    for (name, node, child) in children {
        assert_eq!(finish(child), (Some(0), String::new()), "{name} on {}", NAMES[node]);
        assert_eq!(ran(name).len(), 1, "{name}");
    }
}

#[test]
fn once_reruns_after_runner_is_lost() {
    let mut fixture = Fixture::started(3, SHORT_LEASE);
    let job = "[ $(wc -l <ran) = 2 ] || sleep 600";
    let mut children: Vec<(usize, Child)> = ALL
        .iter()
        .map(|&node| (node, fixture.start(node, &["once", "--ttl", "4", "nightly"], job)))
        .collect();
    fixture.wait_for_runs(1);
    let runner = NAMES
        .iter()
        .position(|name| *name == fixture.ran()[0])
        .expect("there should be such a node");
    let (_, lost_client) = children.remove(runner);
    fixture.cluster.kill(runner);
    signal(&lost_client, Signal::KILL);
    for (node, child) in children {
        assert_eq!(finish(child), (Some(0), String::new()), "{}", NAMES[node]);
    }
    assert_eq!(fixture.ran().len(), 2);
    finish(lost_client);
    fixture.check();
}

#[test]
fn lock_moves_on_request_or_drain() {
    let fixture = Fixture::started(5, Timing::LONG);
    let first = fixture.start(0, &["lock", "x"], "sleep 600");
    fixture.wait_for_runs(1);
    let second = fixture.start(1, &["lock", "x"], "sleep 600");
    let third = fixture.start(2, &["lock", "x", "--rank", "1"], "sleep 600");
    let table = || {
        let output = fixture.cluster.cli(3, &["locks"]).output().expect("spawn the command");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    let waiter_list = format!("{}, {}", NAMES[1], NAMES[2]);
    wait_for("two waiters", || table().contains(&waiter_list).then_some(()));
    let move_lock_to = |to| {
        let output = fixture
            .cluster
            .cli(3, &["locks", "move", "x", to])
            .output()
            .expect("spawn the command");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    assert!(move_lock_to(NAMES[4]).contains("is not waiting for x"));
    assert_eq!(move_lock_to(NAMES[2]), format!("{} holds x\n", NAMES[2]));
    let (code, stderr) = finish(first);
    assert!(code == Some(75) && stderr.contains("the lock x is moving"), "{stderr}");
    let probe_holder = |node| {
        fixture.cluster.request(node, "GET", "/locks/x/leader").expect("the node should respond")
    };
    assert_eq!((probe_holder(2).status, probe_holder(1).status), (200, 503));
    assert_eq!(probe_holder(1).header("x-leader-id"), Some(NAMES[2]));
    let drained = fixture.cluster.cli(2, &["drain"]).output().expect("spawn the command");
    assert!(drained.status.success(), "{drained:?}");
    assert_eq!(finish(third).0, Some(75));
    fixture.wait_for_runs(3);
    assert_eq!(fixture.ran(), [0, 2, 1].map(|node| NAMES[node]));
    signal(&second, Signal::TERM);
    finish(second);
    fixture.check();
}

/// The service's port, and the port that is forwarded to it.
const SERVICE_PORT: u16 = 6_379;
const FORWARDED_PORT: u16 = 16_379;

/// Starts a service next to every node, which responds to each line with the node's name.
fn start_services(cluster: &Cluster) {
    for node in ALL_FIVE {
        let address = SocketAddr::new(cluster.address(node).into(), SERVICE_PORT);
        let listener =
            cluster.net(node).within(|| TcpListener::bind(address)).expect("bind the port");
        let handle = move |stream: TcpStream| -> std::io::Result<()> {
            for line in BufReader::new(&stream).lines() {
                line?;
                writeln!(&stream, "{}", NAMES[node])?;
            }
            Ok(())
        };
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                thread::spawn(move || handle(stream));
            }
        });
    }
}

fn connect(cluster: &Cluster, node: usize) -> std::io::Result<BufReader<TcpStream>> {
    let address = SocketAddr::new(cluster.address(node).into(), FORWARDED_PORT);
    cluster.net(node).within(|| clients::open(address, Duration::from_secs(20)))
}

/// Connects through the port of `node`, retrying until the service of `holder` responds.
#[track_caller]
fn connect_to_holder(cluster: &Cluster, node: usize, holder: usize) -> BufReader<TcpStream> {
    wait_for("a connection to the holder", || {
        let mut client = connect(cluster, node).ok()?;
        (write(&mut client).ok()? == holder).then_some(client)
    })
}

/// Asserts that a client that is only reading sees its connection close.
#[track_caller]
fn assert_closed(mut client: BufReader<TcpStream>) {
    match client.read_line(&mut String::new()) {
        Err(error) => {
            assert_ne!(error.kind(), ErrorKind::WouldBlock, "the connection is still open");
        }
        Ok(length) => assert_eq!(length, 0, "unexpected data"),
    }
}

#[test]
fn forward_follows_lock_holder() {
    let mut fixture = Fixture::stopped(5, SHORT_LEASE);
    let extra = format!("forward: {{{FORWARDED_PORT}: db:{SERVICE_PORT}, wait: 500ms}}\n");
    fixture.cluster.config.append(&extra);
    start_services(&fixture.cluster);
    fixture.cluster.start_all();
    fixture.cluster.transfer_to(4);
    let mut client = connect(&fixture.cluster, 4).expect("connect");
    write(&mut client).expect_err("no machine holds the lock");

    let first = fixture.start(0, &["lock", "db"], "sleep 600");
    let mut clients = [0, 1, 2, 3].map(|node| connect_to_holder(&fixture.cluster, node, 0));
    // Connections survive the loss of the leader.
    fixture.cluster.kill(4);
    fixture.cluster.wait_agreed(&[0, 1, 2, 3]);
    for client in &mut clients {
        assert_eq!(write(client).expect("the connection is intact"), 0);
    }
    fixture.cluster.start(4);
    // The holder exits.
    let second = fixture.start(1, &["lock", "--ttl", "4", "db"], "sleep 600");
    signal(&first, Signal::TERM);
    clients.into_iter().for_each(assert_closed);
    let others = [0, 1, 2, 3, 4].map(|node| connect_to_holder(&fixture.cluster, node, 1));
    // The holder's machine is lost, so it cannot close any connection itself.
    let third = fixture.start(2, &["lock", "db"], "sleep 600");
    signal(&second, Signal::STOP);
    fixture.cluster.signal(1, Signal::STOP);
    for (node, client) in ALL_FIVE.into_iter().zip(others) {
        if node != 1 {
            assert_closed(client);
            connect_to_holder(&fixture.cluster, node, 2);
        }
    }
    assert_eq!(finish(first).0, Some(143));
    signal(&second, Signal::KILL);
    assert_eq!(finish(second).0, None);
    signal(&third, Signal::TERM);
    assert_eq!(finish(third).0, Some(143));
    fixture.check();
}
