//! `members --watch` with a command that hangs.

use rustix::process::{Pid, Signal, kill_process};
use std::fs;

use support::cluster::{Timing, on_loopback};
use support::process::Process;
use support::wait_for;

/// This also shows that a leader needs no other member for its list to be passed on.
#[test]
fn sigterm_kills_a_hanging_run_and_spares_earlier_ones() {
    let mut cluster = on_loopback(1, Timing::LONG);
    cluster.start(0);
    let script =
        "sleep 100 & echo $!; [ -e failed ] || { touch failed; exit 1; }; kill $PPID; wait";
    let mut command = cluster.cli(0, &["members", "--watch"]);
    command.args(["--", "sh", "-c", script]).current_dir(cluster.dir.path());
    let mut watcher = Process::start(command, cluster.dir.path(), "watcher");
    let [earlier, current]: [i32; 2] = wait_for("two runs", || {
        watcher.out().lines().flat_map(str::parse).collect::<Vec<_>>().try_into().ok()
    });
    assert!(watcher.wait().success(), "{}", watcher.log());
    let is_running = |pid| {
        fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
    };
    wait_for("the current run to end", || (!is_running(current)).then_some(()));
    assert!(is_running(earlier));
    kill_process(Pid::from_raw(earlier).unwrap(), Signal::KILL).unwrap();
}
