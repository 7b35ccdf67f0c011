//! The units in `config/systemd`: systemd accepts them, they are hardened, and the node's command
//! line parses.

use super::{read_repo_file, repo_path, run_checked};
use support::harness::tool;

/// Each unit with its highest allowed `systemd-analyze security` exposure, from 0 (hardened)
/// to 100.
const UNITS: [(&str, &str); 2] = [("ringrift-p2p", "19"), ("ringrift-address@", "18")];

/// Returns the values of a setting, in order.
pub fn settings(key: &str) -> Vec<String> {
    let unit = read_repo_file("config/systemd/ringrift-p2p.service");
    let lines = unit.lines().filter_map(|line| line.strip_prefix(key)?.strip_prefix('='));
    lines.map(str::to_owned).collect()
}

/// Returns the value of a setting that must occur exactly once.
#[track_caller]
pub fn setting(key: &str) -> String {
    let [value] = settings(key).try_into().unwrap_or_else(|values| panic!("{key}: {values:?}"));
    value
}

#[test]
fn units_pass_systemd_verify() {
    let dir = tempfile::tempdir().unwrap();
    for name in UNITS.map(|(name, _)| name).into_iter().chain(["ringrift-lock@"]) {
        let mut analyze = tool("systemd-analyze");
        let program = if name == "ringrift-address@" {
            "/usr/bin/ringrift-address"
        } else {
            "/usr/bin/ringrift-p2p"
        };
        let unit = read_repo_file(&format!("config/systemd/{name}.service"));
        assert!(unit.contains(program));
        // The binary must exist for verification to pass.
        let unit = unit.replace(program, env!("CARGO_BIN_EXE_ringrift-p2p"));
        let installed = dir.path().join(format!("{name}.service"));
        std::fs::write(&installed, unit).unwrap();
        let output = run_checked(analyze.args(["verify", "--man=no"]).arg(installed));
        let warnings: Vec<_> = output.lines().filter(|line| line.contains("ringrift")).collect();
        assert!(warnings.is_empty(), "{warnings:#?}");
    }
}

#[test]
fn units_are_hardened() {
    for (name, max_exposure) in UNITS {
        let mut analyze = tool("systemd-analyze");
        analyze.args(["security", "--no-pager", "--offline=true", "--threshold", max_exposure]);
        run_checked(analyze.arg(repo_path(&format!("config/systemd/{name}.service"))));
    }
}

/// Returns the command line with the default options.
pub fn command_line() -> String {
    let options = settings("Environment");
    let options =
        options.iter().find_map(|assignment| assignment.strip_prefix("RINGRIFT_OPTIONS="));
    setting("ExecStart")
        .replace("$RINGRIFT_OPTIONS", options.expect("the unit should set RINGRIFT_OPTIONS"))
        .trim_end()
        .to_owned()
}

#[test]
fn command_line_keeps_legacy_name_and_parses() {
    let line = command_line();
    let words: Vec<_> = line.split(' ').collect();
    assert_eq!(words[..2], ["@/usr/bin/ringrift-p2p", "p2p_orchestrator"]);
    let help = std::process::Command::new(env!("CARGO_BIN_EXE_ringrift-p2p"))
        .args(&words[2..])
        .arg("--help")
        .output()
        .expect("failed to spawn");
    assert!(help.status.success(), "{help:?}");
}

#[test]
fn state_directories_survive_restart() {
    let environment = settings("Environment").join(" ");
    for (variable, directory) in [("XDG_STATE_HOME", "/var/lib"), ("XDG_RUNTIME_DIR", "/run")] {
        assert!(environment.contains(&format!("{variable}={directory}")), "{environment}");
    }
    for key in ["StateDirectory", "RuntimeDirectory", "User", "Group"] {
        assert_eq!(setting(key), "ringrift-p2p");
    }
    assert_eq!(setting("RuntimeDirectoryPreserve"), "yes");
    let users = read_repo_file("config/systemd/ringrift-p2p.sysusers");
    assert!(users.contains("\nu ringrift-p2p "), "sysusers must create the service user");
}

#[test]
fn unit_supports_supervised_node() {
    assert_eq!(setting("Type"), "notify");
    assert_eq!(setting("NotifyAccess"), "all", "the node is not the main process");
    assert_eq!(setting("KillMode"), "mixed", "the supervisor stops its node");
    assert!(command_line().ends_with(" p2p_orchestrator run"));
    assert_eq!(
        settings("WatchdogSignal"),
        [""; 0],
        "WatchdogSignal must keep its default, SIGABRT"
    );
}
