//! How `once` is identified by nodes in containers, and when it warns about its user.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;

use support::daemon::lock_command::Machine;
use support::harness::{needs, needs_root};
use support::process::Process;

/// UIDs without an account.
const ANN: u32 = 54_321;
const BOB: u32 = 54_322;

/// The user of the shipped container image.
const CONTAINER: u32 = 8_770;

/// Returns a shell command that runs the binary as `uid`, under `wrapper`. The binary is passed as
/// a descriptor, because other users may be unable to reach its directory.
fn as_user(uid: u32, wrapper: &str, arguments: &str) -> String {
    format!(
        "exec 9<$P; exec setpriv --reuid {uid} --regid {uid} --clear-groups \
         env -u RINGRIFT_CONFIG HOME=/nonexistent XDG_RUNTIME_DIR=$PWD {wrapper} /proc/self/fd/9 {arguments}"
    )
}

/// Starts a node with an admin group as the container's user, under `wrapper`.
fn start_in_container(wrapper: &str) -> (Machine, Process) {
    needs_root();
    needs(&["setpriv", "unshare"]);
    let machine = Machine::without_node();
    for (dir, mode) in [(machine.cluster.dir.path(), 0o755), (&machine.dir, 0o777)] {
        fs::set_permissions(dir, fs::Permissions::from_mode(mode)).expect("set permissions");
    }
    machine.write(
        "node.yaml",
        "voters: [a]\nhosts: {a: 127.0.0.1}\nhttp: {admin_group: no-such-group}\n",
    );
    let arguments = "run --config node.yaml --node a --data-dir data";
    let node = machine.start(&as_user(CONTAINER, wrapper, arguments));
    machine.cluster.wait_until_up(0);
    (machine, node)
}

/// Invokes a job. Returns whether it ran, and the standard error.
#[track_caller]
fn once(machine: &Machine, uid: u32, job: &str) -> (bool, String) {
    let arguments = format!("once --url 127.0.0.1 --within 1h {job} -- echo ran");
    let (status, out, log) = machine.run(&as_user(uid, "", &arguments));
    assert_eq!(status, 0, "{log}");
    (out == "ran\n", log)
}

#[test]
fn node_in_a_container_identifies_the_hosts_users() {
    let (machine, _node) = start_in_container("");
    assert_eq!(once(&machine, ANN, "backup"), (true, String::new()));
    for (uid, name) in [(BOB, "uid-54322"), (0, "root")] {
        let (ran, log) = once(&machine, uid, "backup");
        assert!(ran && log.contains("has already run as uid-54321"), "{log}");
        assert!(log.contains(&format!("again as {name}")), "{log}");
    }
    assert_eq!(once(&machine, BOB + 1, "backup"), (false, String::new()), "root's run counts");
    assert_eq!(machine.run("$P jobs forget backup --url 127.0.0.1").0, 0, "root is an admin");
}

/// Every other user appears to this node under its own UID.
#[test]
fn unmapped_user_is_anonymous_and_no_admin() {
    let (machine, _node) = start_in_container("unshare --map-user=65534 --map-group=65534");
    for (uid, should_run) in [(ANN, true), (BOB, false)] {
        let (ran, log) = once(&machine, uid, "backup");
        assert_eq!(ran, should_run, "{log}");
        assert!(log.contains("cannot identify you") && log.contains("anonymous"), "{log}");
    }
    let (status, _, log) = machine.run(&as_user(ANN, "", "jobs forget backup --url 127.0.0.1"));
    assert!(status == 75 && log.contains("permission denied"), "{status} {log}");
}

/// To this client, any other user's socket appears to be its own.
#[test]
fn client_does_not_trust_an_unmapped_node() {
    let (machine, _node) = start_in_container("");
    let wrapper = "unshare --map-user=65534 --map-group=65534";
    let (status, _, log) = machine.run(&as_user(ANN, wrapper, "once --url 127.0.0.1 x -- true"));
    assert!(status == 0 && log.contains("counts as run by anonymous"), "{status} {log}");
}
