//! The units in `config/systemd`: understood by systemd, closed as far as they go, and that of the node started by a
//! line that the program takes.

use super::{file, said, text};
use crate::support::harness::tool;

/// The units, each with the worst exposure that systemd-analyze may find, in tenths: 0 is closed, 100 open.
const UNITS: [(&str, &str); 2] = [("ringrift-p2p", "17"), ("ringrift-address@", "18")];

/// The values of a setting, in order.
pub fn settings(key: &str) -> Vec<String> {
    let unit = text("config/systemd/ringrift-p2p.service");
    let lines = unit.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    lines.map(str::to_owned).collect()
}

/// The only value of a setting.
#[track_caller]
pub fn setting(key: &str) -> String {
    let [only] = settings(key).try_into().unwrap_or_else(|all| panic!("{key}: {all:?}"));
    only
}

#[test]
fn systemd_finds_nothing_to_complain_of() {
    let dir = tempfile::tempdir().expect("a directory");
    for name in UNITS.map(|(name, _)| name).into_iter().chain(["ringrift-lock@"]) {
        let mut analyze = tool("systemd-analyze");
        let program = if name == "ringrift-address@" {
            "/usr/bin/ringrift-address"
        } else {
            "/usr/bin/ringrift-p2p"
        };
        let unit = text(&format!("config/systemd/{name}.service"));
        assert!(unit.contains(program));
        // Some program that is there.
        let unit = unit.replace(program, env!("CARGO_BIN_EXE_ringrift-p2p"));
        let installed = dir.path().join(format!("{name}.service"));
        std::fs::write(&installed, unit).expect("a file");
        let said = said(analyze.args(["verify", "--man=no"]).arg(installed));
        let ours: Vec<_> = said.lines().filter(|line| line.contains("ringrift")).collect();
        assert!(ours.is_empty(), "{ours:#?}");
    }
}

#[test]
fn the_service_is_closed_as_far_as_it_goes() {
    for (name, worst) in UNITS {
        let mut analyze = tool("systemd-analyze");
        analyze.args(["security", "--no-pager", "--offline=true", "--threshold", worst]);
        said(analyze.arg(file(&format!("config/systemd/{name}.service"))));
    }
}

/// The command line with the default options.
pub fn command_line() -> String {
    let options = settings("Environment");
    let options = options.iter().find_map(|it| it.strip_prefix("RINGRIFT_OPTIONS="));
    setting("ExecStart")
        .replace("$RINGRIFT_OPTIONS", options.expect("options"))
        .trim_end()
        .to_owned()
}

#[test]
fn the_command_line_contains_the_old_name_and_is_understood() {
    let line = command_line();
    let words: Vec<_> = line.split(' ').collect();
    assert_eq!(words[..2], ["@/usr/bin/ringrift-p2p", "p2p_orchestrator"]);
    let help = std::process::Command::new(env!("CARGO_BIN_EXE_ringrift-p2p"))
        .args(&words[2..])
        .arg("--help")
        .output()
        .expect("it starts");
    assert!(help.status.success(), "{help:?}");
}

#[test]
fn votes_and_promises_are_where_a_restart_finds_them() {
    let environment = settings("Environment").join(" ");
    for (variable, directory) in [("XDG_STATE_HOME", "/var/lib"), ("XDG_RUNTIME_DIR", "/run")] {
        assert!(environment.contains(&format!("{variable}={directory}")), "{environment}");
    }
    for key in ["StateDirectory", "RuntimeDirectory", "User", "Group"] {
        assert_eq!(setting(key), "ringrift-p2p");
    }
    assert_eq!(setting("RuntimeDirectoryPreserve"), "yes");
    let users = text("config/systemd/ringrift-p2p.sysusers");
    assert!(users.contains("\nu ringrift-p2p "), "the service's user is made");
}

#[test]
fn a_supervised_node_can_speak_to_systemd_and_its_supervisor_outlives_it() {
    assert_eq!(setting("Type"), "notify");
    assert_eq!(setting("NotifyAccess"), "all", "the node is not the main process");
    assert_eq!(setting("KillMode"), "mixed", "the supervisor ends its node");
    assert!(command_line().ends_with(" p2p_orchestrator run"));
    assert_eq!(settings("WatchdogSignal"), [""; 0], "SIGABRT is what the supervisor takes");
}
