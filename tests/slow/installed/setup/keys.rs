//! Joining a cluster whose keys change while it runs.

use super::machine::Machine;
use super::{CONFIG, require_tools};
use support::bridge::bridged_hosts;

const KEYS: &str = "/etc/ringrift/keys";

#[test]
fn admission_follows_a_rotation_to_a_new_key_file() {
    require_tools();
    let (_hub, nets) = bridged_hosts(2);
    let [a, b] = [("a", &nets[0]), ("b", &nets[1])].map(|(name, net)| Machine::new(name, net));
    let _node_a = a.set_up("--new-cluster");
    let old_token = a.join_option();
    let join = |option: &str| format!("./ringrift-p2p setup {option}");
    a.run_ok("ringrift-p2p keygen >new");
    a.run_ok(&format!("sed -i 's|{KEYS}|{KEYS}2|' {CONFIG}"));
    a.run_ok(&format!("install -m 600 /dev/null {KEYS}2"));
    let write_keys = |files: &str| a.run_ok(&format!("cat {files} >{KEYS}2"));

    write_keys("new");
    let (succeeded, output) = a.run("ringrift-p2p invite");
    assert!(!succeeded && output.contains("reload-keys"), "{output}");
    write_keys(&format!("new {KEYS}"));
    for token in [&old_token, &a.join_option()] {
        b.run_ok(&join(&format!("{token} --dry-run")));
    }

    a.run_ok("ringrift-p2p reload-keys");
    b.assert_refused(&join(&old_token), "unknown join token");
    let output = b.run_ok(&join(&a.join_option()));
    assert!(output.contains("repeat its step 1"), "{output}");
    assert_eq!(b.run_ok(&format!("cat {KEYS}")), a.run_ok("cat new"));
    let _node_b = b.start(&output);
    b.wait_leader("a");
}

/// Follows "Turn on encryption" in `docs/changes.md`.
#[test]
fn cluster_that_was_encrypted_while_running_admits_machines() {
    require_tools();
    let (_hub, nets) = bridged_hosts(2);
    let [a, b] = [("a", &nets[0]), ("b", &nets[1])].map(|(name, net)| Machine::new(name, net));
    let configure = |gossip: &str| {
        let text = format!("voters: [a]\nhosts: {{a: 10.99.0.1}}\ngossip: {{{gossip}}}\n");
        a.write(CONFIG, &text);
    };
    a.run_ok("install ringrift-p2p /usr/local/bin");
    configure("");
    let mut node = a.start("ringrift-p2p run");
    a.wait_leader("a");

    a.run_ok(&format!("ringrift-p2p keygen | install -m 600 /dev/stdin {KEYS}"));
    configure(&format!("key_file: {KEYS}, plaintext: send"));
    a.restart(&mut node);
    a.wait_leader("a");
    configure(&format!("key_file: {KEYS}, plaintext: accept"));
    a.run_ok("ringrift-p2p reload-keys");
    configure(&format!("key_file: {KEYS}"));
    a.run_ok("ringrift-p2p reload-keys");
    b.assert_refused(&format!("./ringrift-p2p setup {}", a.join_option()), "Restart the nodes");
    a.restart(&mut node);
    a.wait_leader("a");
    let _node_b = b.set_up(&a.join_option());
}
