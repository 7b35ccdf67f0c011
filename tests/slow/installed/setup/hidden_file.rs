//! A configuration file in the working directory, which takes precedence over the installed one.

use super::{CONFIG, Machine, require_tools};
use support::bridge::bridged_hosts;

const LOCAL: &str = "config/distributed_hosts.yaml";

const WITHOUT_KEY: &str = "voters: [a]\nhosts: {a: 10.99.0.1}\n";

/// Returns the exit status of a command, and whether its stderr points to the installed file.
fn outcome(machine: &Machine, line: &str) -> (i32, bool) {
    let output = machine.command(line).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    (output.status.code().unwrap(), stderr.contains(&format!("--config {CONFIG}")))
}

#[test]
fn check_notes_a_different_installed_file() {
    const CHECK: &str = "./ringrift-p2p check";

    require_tools();
    let (_hub, nets) = bridged_hosts(1);
    let a = Machine::new("a", &nets[0]);
    a.write(LOCAL, WITHOUT_KEY);
    assert_eq!(outcome(&a, CHECK), (0, false), "nothing is installed");
    a.write(CONFIG, WITHOUT_KEY);
    assert_eq!(outcome(&a, CHECK), (0, false), "the files are identical");

    a.write(CONFIG, "voters: [");
    assert_eq!(outcome(&a, CHECK), (0, true));
    assert_eq!(outcome(&a, &format!("{CHECK} --config {CONFIG}")), (64, false));
    assert_eq!(outcome(&a, &format!("{CHECK} --config {LOCAL}")), (0, false));
    assert_eq!(outcome(&a, &format!("env RINGRIFT_CONFIG={LOCAL} {CHECK}")), (0, false));

    a.write(CONFIG, WITHOUT_KEY);
    a.write(LOCAL, "voters: [");
    assert_eq!(outcome(&a, CHECK), (64, true));
    a.write(LOCAL, "voters: [b]\nhosts: {b: 10.99.0.2}\n");
    assert_eq!(outcome(&a, CHECK), (0, false), "another cluster's file is skipped");
}

#[test]
fn invite_names_the_file_that_has_no_key() {
    require_tools();
    let (_hub, nets) = bridged_hosts(1);
    let a = Machine::new("a", &nets[0]);
    let mut node = a.set_up("--new-cluster");
    a.write(LOCAL, WITHOUT_KEY);
    let (succeeded, output) = a.run("ringrift-p2p invite");
    assert!(!succeeded && output.contains(LOCAL) && !output.contains("keygen"), "{output}");
    a.run_ok(&format!("ringrift-p2p invite --config {CONFIG}"));

    a.write(LOCAL, &format!("{WITHOUT_KEY}gossip.key_file: /nonexistent\n"));
    assert_eq!(outcome(&a, "ringrift-p2p invite"), (64, true));

    // The node now reads the local file too, so it really has no key.
    a.write(LOCAL, WITHOUT_KEY);
    a.restart(&mut node);
    a.wait_output("ringrift-p2p invite", "keygen");
    a.wait_output("ringrift-p2p invite", LOCAL);
}

#[test]
fn file_of_another_user_redirects_no_command() {
    const LEADER: &str = "ringrift-p2p leader";
    let status = |machine: &Machine, line: &str| {
        let output = machine.command(line).output().unwrap();
        let names_option = String::from_utf8_lossy(&output.stderr).contains("add `--config");
        assert_eq!(names_option, output.status.code() == Some(64), "{line}: {output:?}");
        output.status.code().unwrap()
    };

    require_tools();
    let (_hub, nets) = bridged_hosts(1);
    let a = Machine::new("a", &nets[0]);
    let _node = a.set_up("--new-cluster");
    a.write(LOCAL, &format!("{WITHOUT_KEY}http.port: 8771\n"));
    assert_eq!(status(&a, LEADER), 69, "root's own file counts, and nothing listens there");

    a.run_ok(&format!("chown 4242 {LOCAL}"));
    for command in ["leader", "drain --node a", "lock -n x -- true", "invite", "check --net"] {
        assert_eq!(status(&a, &format!("ringrift-p2p {command}")), 64, "{command}");
    }
    assert_eq!(status(&a, &format!("{LEADER} --config {LOCAL}")), 69);
    assert_eq!(status(&a, &format!("env SUDO_UID=4242 {LEADER}")), 69);
    assert_eq!(status(&a, &format!("{LEADER} --url 127.0.0.1")), 0);

    a.write(LOCAL, "voters: [a]\nhosts: {a: 10.99.0.1, b: 10.99.0.2}\n");
    a.run_ok(&format!("chown 4242 {LOCAL}"));
    assert_eq!(status(&a, LEADER), 0, "the address is the same");
    assert_eq!(status(&a, "ringrift-p2p status --node b"), 64);
}
