//! Tests of where `lock` deliberately differs from `flock(1)`: signals, leftover processes,
//! deadlines, the admin token, and `sudo`.

use core::time::Duration;
use rustix::process::{Signal, Uid, getpgid, kill_process_group};
use std::fs::{self, Permissions};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{SocketAddr, UnixListener};
use std::time::Instant;

use support::cluster::PORT;
use support::daemon::lock_command::{IDLE, Machine, finish, is_running, kill, parent};
use support::harness::{needs, needs_root};
use support::wait_for;

#[test]
fn each_signal_arrives_once_and_unchanged() {
    let machine = Machine::new();
    let traps = "for s in HUP INT QUIT TERM USR1 USR2; do trap \"echo $s >>got\" $s; done";
    let job = format!("{traps}; trap \"exit 9\" ALRM; {IDLE}");
    let lock = machine.hold("lock x", &job);
    let mut expected = String::new();
    let mut expect_signal = |name: &str| {
        expected += &format!("{name}\n");
        wait_for(name, || (machine.read("got").len() >= expected.len()).then_some(()));
        assert_eq!(machine.read("got"), expected);
    };
    for (signal, name) in [
        (Signal::HUP, "HUP"),
        (Signal::INT, "INT"),
        (Signal::QUIT, "QUIT"),
        (Signal::TERM, "TERM"),
        (Signal::USR1, "USR1"),
    ] {
        lock.signal(signal);
        expect_signal(name);
        // Signal the whole group, as `kill %1` does. The command is in that group, so `lock` must
        // not repeat the signal.
        kill_process_group(lock.pid(), signal).expect("signal the process");
        expect_signal(name);
        lock.signal(Signal::USR2);
        expect_signal("USR2");
    }
    lock.signal(Signal::ALARM);
    assert_eq!(finish(lock).0, 9);
    assert_eq!(machine.read("got"), expected);
}

#[test]
fn group_signal_reaches_a_command_that_left_the_group() {
    let machine = Machine::new();
    let lock = machine.start(&format!("exec $P lock x -- timeout 600 sh -c '{IDLE}'"));
    machine.wait_for_file("up");
    kill_process_group(lock.pid(), Signal::TERM).expect("signal the process");
    assert_eq!(finish(lock).0, 143);
}

#[test]
fn leftovers_get_the_grace_period() {
    let machine = Machine::new();
    let short_background_job = "$P lock --grace 30 x -- sh -c '(sleep 0.3; echo mailed) &'";
    assert_eq!(machine.run(short_background_job), (0, "mailed\n".to_owned(), String::new()));

    machine.write("daemon", &format!("trap 'echo TERM >>got' TERM; {IDLE}"));
    let job = "setsid sh daemon & until [ -e up ]; do sleep 0.05; done; exit 3";
    let (status, _, log) = machine.run(&format!("$P lock --grace 500ms x -- sh -c '{job}'"));
    assert_eq!(status, 3);
    assert_eq!(log.matches("still running 0.50 s after SIGTERM").count(), 1, "{log}");
    assert!(log.contains(&format!("pid {} (sh)", machine.command_pid())), "{log}");
    assert_eq!(machine.read("got"), "TERM\n");
    assert!(!is_running(machine.command_pid()));
}

#[test]
fn wrapped_program_saves_after_a_single_sigterm() {
    let machine = Machine::new();
    // With this TTL, a leftover process is killed after 2 s at most. A second SIGTERM would abort it.
    let save = "trap - TERM; sleep 2.5; touch saved; exit";
    machine.write("program", &format!("trap '{save}' TERM; {IDLE}"));

    for (command, is_broadcast) in [("lock", false), ("once", true)] {
        machine.remove(&["up", "saved"]);
        let lock = machine.hold(&format!("{command} --ttl 4 {command}"), "sh program; true");
        if is_broadcast {
            // Like systemd, signal the watchdog too.
            let watchdog = parent(parent(machine.command_pid()));
            wait_for("the watchdog's session", || {
                (getpgid(Some(watchdog)) == Ok(watchdog)).then_some(())
            });
            kill(watchdog, Signal::TERM);
            kill_process_group(lock.pid(), Signal::TERM).expect("signal the process");
        } else {
            lock.signal(Signal::TERM);
        }

        let (status, _, log) = finish(lock);
        assert!(status == 143 && machine.dir.join("saved").exists(), "{command}: {status} {log}");
    }
}

#[test]
fn long_lock_is_released_after_its_node_has_restarted() {
    let mut machine = Machine::new();
    let lock = machine.hold("lock --ttl 1h x", &format!("trap \"exit 0\" USR1; {IDLE}"));
    machine.cluster.kill(0);
    kill(machine.command_pid(), Signal::USR1);
    // Keep the node down for longer than the client retries an ordinary release.
    std::thread::sleep(ringrift_client::session::RELEASE_TIMEOUT + Duration::from_millis(500));
    machine.cluster.start(0);
    assert_eq!(finish(lock), (0, String::new(), String::new()));
    assert_eq!(machine.run("$P lock -n x -- true").0, 0);
}

#[test]
fn unconfirmed_release_of_a_long_lock_is_reported() {
    let mut machine = Machine::new();
    let lock = machine.hold("lock --ttl 1h x", IDLE);
    machine.cluster.kill(0);
    lock.signal(Signal::TERM);
    let (status, _, stderr) = finish(lock);
    assert!(status == 143 && stderr.contains("may remain held"), "{status}: {stderr}");
}

#[test]
fn lost_lock_gives_the_grace_period_then_kills() {
    let mut machine = Machine::new();
    let lock =
        machine.hold("lock --ttl 5 --grace 3 x", &format!("trap \"touch warned\" TERM; {IDLE}"));
    machine.cluster.kill(0);
    let outage_start = Instant::now();
    machine.wait_for_file("warned");
    let warned_after = outage_start.elapsed();
    wait_for("SIGKILL", || (!is_running(machine.command_pid())).then_some(()));
    let killed_after = outage_start.elapsed();
    assert!(
        killed_after - warned_after > Duration::from_secs(2),
        "{warned_after:?} {killed_after:?}"
    );
    assert!(killed_after < Duration::from_secs(6), "{killed_after:?}");
    let (status, _, log) = finish(lock);
    assert!(status == 75 && log.contains("the lock x was lost"), "{status} {log}");
}

/// Suspends the node until the command has created the file `warned`.
fn provoke_expiry_warning(machine: &mut Machine) {
    machine.cluster.signal(0, Signal::STOP);
    machine.wait_for_file("warned");
    machine.cluster.signal(0, Signal::CONT);
}

#[test]
fn job_that_succeeds_on_the_expiry_warning_is_interrupted() {
    let mut machine = Machine::new();
    // The job exits only once its lock has been renewed again.
    let job = format!("trap \"touch warned\" TERM; trap \"exit 0\" USR1; {IDLE}");
    let once = machine.hold("once --ttl 60 --grace 56 saved", &job);
    provoke_expiry_warning(&mut machine);
    assert_eq!(machine.run("$P lock other -- sleep 2").0, 0);
    kill(machine.command_pid(), Signal::USR1);
    let (status, _, log) = finish(once);
    assert!(status == 75 && log.contains("was about to expire"), "{status} {log}");
    assert!(!log.contains("lost"), "{log}");
    assert_eq!(machine.outcome("saved"), ("interrupted".to_owned(), Some(0)));
}

#[test]
fn command_that_outlives_the_expiry_warning_keeps_its_status() {
    let mut machine = Machine::new();
    // The second `sleep` starts with the SIGTERM, and outlasts the grace period.
    let job = "trap \"touch warned\" TERM; touch up; sleep 600 & wait; sleep 7; exit 3";
    let once = machine.hold("once --ttl 8 --grace 6 slow", job);
    provoke_expiry_warning(&mut machine);
    assert_eq!(finish(once), (3, String::new(), String::new()));
    assert_eq!(machine.outcome("slow"), ("finished".to_owned(), Some(3)));
}

#[test]
fn long_grace_warns_only_if_it_leaves_no_time_for_a_failover() {
    let machine = Machine::new();
    let log = |options: &str| {
        let (status, _, log) = machine.run(&format!("$P lock {options} x -- true"));
        assert_eq!(status, 0, "{options}: {log}");
        log
    };
    assert!(log("--ttl 20 --grace 15").contains("raise or omit --ttl"));
    assert!(log("--grace 59m").contains("shorten --grace"));
    for options in ["", "--ttl 5", "--ttl 8 --grace 5", "--grace 10m", "--ttl 2m --grace 30"] {
        assert_eq!(log(options), "", "{options}");
    }
}

#[test]
fn suspended_job_is_stopped_before_the_next_holder() {
    let machine = Machine::new();
    let lock = machine.hold("lock --ttl 3 x", &format!("trap \"touch warned\" TERM; {IDLE}"));
    machine.wait_for_detached_watchdog();
    kill_process_group(lock.pid(), Signal::STOP).expect("signal the process");
    let next = machine.run("$P lock x -- sh -c '! kill -0 $(cat up) 2>/dev/null && ls warned'");
    assert_eq!(next, (0, "warned\n".to_owned(), String::new()));
    kill_process_group(lock.pid(), Signal::CONT).expect("signal the process");
    let (status, _, log) = finish(lock);
    assert!(status == 75 && log.contains("suspended"), "{status} {log}");
}

#[test]
fn killing_lock_or_its_watchdog_frees_the_lock_promptly() {
    let machine = Machine::new();
    for kill_watchdog in [false, true] {
        machine.remove(&["up"]);
        // The TTL and the grace period are long enough that waiting for either would time the test
        // out.
        let lock = machine.hold("lock --ttl 1h --grace 30m x", &format!("trap \"\" TERM; {IDLE}"));
        let victim = if kill_watchdog { parent(machine.command_pid()) } else { lock.pid() };
        kill(victim, Signal::KILL);
        assert_eq!(machine.run("$P lock x -- sh -c '! kill -0 $(cat up)'").0, 0);
        assert_eq!(finish(lock).0, if kill_watchdog { 137 } else { -1 });
    }
}

#[test]
fn stopped_watchdog_is_resumed() {
    let machine = Machine::new();
    let lock = machine.hold("lock x", IDLE);
    let watchdog = parent(machine.command_pid());
    kill(watchdog, Signal::STOP);
    kill(machine.command_pid(), Signal::TERM);
    assert_eq!(finish(lock).0, 143);
}

#[test]
fn waits_for_a_starting_node() {
    let mut machine = Machine::without_node();
    let waiting_commands =
        ["lock", "once"].map(|verb| machine.start(&format!("$P {verb} {verb} -- echo ran")));
    for short_timeout_args in ["lock -n", "lock -w 300ms", "once --wait 300ms"] {
        let (status, _, log) = machine.run(&format!("$P {short_timeout_args} x -- true"));
        assert!(
            status == 69 && log.contains("no node is listening"),
            "{short_timeout_args}: {status} {log}"
        );
    }
    machine.cluster.start(0);
    for process in waiting_commands {
        assert_eq!(finish(process), (0, "ran\n".to_owned(), String::new()));
    }
}

#[test]
fn invalid_timing_is_a_usage_error() {
    let machine = Machine::without_node();
    for options in ["--ttl 1", "--ttl 2h", "--ttl soon", "--ttl 10 --grace 10", "--grace 1h"] {
        assert_eq!(machine.run(&format!("$P lock {options} x -- true")).0, 64, "{options}");
    }
}

#[test]
fn admin_token_is_found_but_withheld() {
    let mut machine = Machine::without_node();
    let mut node = machine.cluster.command(0);
    node.env("RINGRIFT_CLUSTER_AUTH_TOKEN", "secret");
    machine.cluster.start_with(0, node);
    let with_token = "RINGRIFT_CLUSTER_AUTH_TOKEN=secret $P lock one --";
    let (status, environment, _) = machine.run(&format!("{with_token} env"));
    assert!(status == 0 && !environment.contains("=secret"), "{status} {environment}");

    let (status, _, log) = machine.run(&format!("{with_token} $P lock two -- true"));
    assert!(status == 75 && log.contains("withholds"), "{status} {log}");
    machine.write("token", "secret\n");
    let nested = "RINGRIFT_CLUSTER_AUTH_TOKEN_FILE=token $P lock one -- $P lock two -- echo ran";
    assert_eq!(machine.run(nested).1, "ran\n");
}

/// Any user can bind the node's abstract socket while the node is down, so `lock` must not trust
/// the listener with the admin token.
#[test]
fn admin_token_is_not_sent_to_another_users_socket() {
    needs_root();
    let machine = Machine::without_node();
    let listener = machine.cluster.net(0).within(|| {
        // This changes only the calling thread, which is about to exit.
        rustix::thread::set_thread_uid(Uid::from_raw(12_345)).expect("change the user as root");
        let name = SocketAddr::from_abstract_name(format!("ringrift-p2p/{PORT}"));
        UnixListener::bind_addr(&name.expect("the socket name should fit"))
            .expect("bind the address")
    });
    assert_eq!(machine.run("RINGRIFT_CLUSTER_AUTH_TOKEN=secret $P lock -n x -- true").0, 69);
    listener.set_nonblocking(true).expect("make the socket nonblocking");
    let (stream, _) = listener.accept().expect("`lock` tried the socket");
    assert_eq!(std::io::read_to_string(stream).expect("read until the connection closes"), "");
}

/// Makes the program usable by `nobody`, lets that user run sudo, and becomes that user.
const AS_NOBODY: &str = "mount -t tmpfs none /run && touch /run/p && mount --bind $P /run/p && \
    mount --bind sudoers /etc/sudoers && echo \"127.0.0.1 $HOSTNAME\" >>/etc/hosts && unset RINGRIFT_CONFIG && \
    exec setpriv --reuid 65534 --regid 65534 --clear-groups /run/p";

fn machine_with_sudo() -> Machine {
    needs_root();
    needs(&["setpriv", "sudo"]);
    let machine = Machine::new();
    let defaults = "Defaults !fqdn, !syslog, !pam_session, !pam_acct_mgmt";
    machine.write("sudoers", &format!("{defaults}\nnobody ALL=(root) NOPASSWD: ALL\n"));
    fs::set_permissions(machine.dir.join("sudoers"), Permissions::from_mode(0o440))
        .expect("set permissions");
    machine
}

#[test]
fn another_users_input_is_inherited() {
    let machine = machine_with_sudo();
    let (_, out, log) =
        machine.run(&format!("echo dump | ({AS_NOBODY} lock x -- sudo -n sh -c 'cat; id -u')"));
    assert_eq!(out, "dump\n0\n", "{log}");
}

#[test]
fn lock_is_kept_while_a_sudo_process_cannot_be_killed() {
    let machine = machine_with_sudo();
    let lock = machine
        .start(&format!("{AS_NOBODY} lock --ttl 3 x -- sudo -n sh -c 'trap \"\" TERM; {IDLE}'"));
    let survivor = machine.command_pid();
    lock.signal(Signal::KILL);
    let warning = format!("cannot kill pid {survivor} (sh)");
    wait_for("the warning", || lock.log().contains(&warning).then_some(()));
    assert_eq!(
        machine.run("$P lock -w 4 x -- true").0,
        75,
        "the lock must be renewed beyond its TTL"
    );
    kill(survivor, Signal::KILL);
    assert_eq!(machine.run("$P lock x -- true").0, 0);
}

#[test]
fn sudo_process_that_outlives_the_lock_is_named() {
    let mut machine = machine_with_sudo();
    let lock = machine
        .start(&format!("{AS_NOBODY} lock --ttl 2 x -- sudo -n sh -c 'trap \"\" TERM; {IDLE}'"));
    let survivor = machine.command_pid();
    machine.cluster.kill(0);
    let (status, _, log) = finish(lock);
    assert!(status == 75 && log.contains(&format!("pid {survivor} (sh)")), "{status} {log}");
    assert!(log.contains("is still running"), "{log}");
}

#[test]
fn mixed_kill_mode_spares_workers_until_the_command_exits() {
    let machine = Machine::new();
    let worker = format!("trap 'echo worker >>order; exit' TERM; {IDLE}");
    machine.write("worker", &worker);
    let trainer = r#"trap "sleep 0.3; echo trainer >>order; exit" TERM; sh worker & wait"#;
    let lock = machine.hold("lock train --kill-mode mixed", trainer);
    lock.signal(Signal::TERM);
    finish(lock);
    assert_eq!(machine.read("order"), "trainer\nworker\n");
}
