//! Jobs and the admin commands in a cluster that is partly on 0.3.0.

use core::time::Duration;
use rustix::process::Signal;
use serde_json::json;

use super::{Client, cli, replace, request, start_voters, tokens, wait_holders, wait_queued};
use support::process::Process;
use support::releases::{current_binary, released_binary};

/// Superseding needs both a current `once` and a current node, but not a current leader.
#[test(part = "old-releases")]
fn work_with_a_0_3_0_client_node_or_leader() {
    let (old, new) = (released_binary("0.3.0"), current_binary());
    let mut cluster = start_voters(&old, 1);
    replace(&mut cluster, 0, &new);
    let dir = cluster.dir.path();
    for (name, binary, node, runs) in
        [("old-once", &old, 0, 2), ("old-node", &new, 2, 2), ("old-leader", &new, 0, 1)]
    {
        let holder = Client::Cli(new.clone()).lock(&cluster, 0, name, "holder");
        wait_holders(&cluster, name, 1);
        let invoke = |role: &str| {
            let arguments = ["once", "--within", "100ms", name];
            let script = "echo $RINGRIFT_TOKEN >>$RINGRIFT_LOCK";
            let command = cli(&cluster, node, binary, &arguments, script);
            Process::start(command, dir, &format!("{name}-{role}"))
        };
        let mut earlier = invoke("earlier");
        wait_queued(&cluster, name, 1);
        // Leave the window.
        std::thread::sleep(Duration::from_millis(500));
        let mut later = invoke("later");
        if runs == 1 {
            assert_eq!(earlier.wait().code(), Some(75), "{}", earlier.log());
        }
        wait_queued(&cluster, name, runs);
        holder.signal(Signal::TERM);
        assert!(later.wait().success(), "{}", later.log());
        assert_eq!(
            (tokens(&cluster, name).len() - 1, later.log()),
            (runs, String::new()),
            "{name}"
        );
    }

    request(&cluster, 0, "db", &json!({ "ttl_seconds": 600 }), &["yours"]);
    for (node, arguments) in [
        (0, &["jobs", "forget", "old-once"][..]),
        (2, &["jobs", "forget", "old-once"]),
        (0, &["locks", "break", "db"]),
    ] {
        let output = cluster.cli(node, arguments).output().expect("run the command");
        let message = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && message.contains("earlier release"), "{message}");
    }
}
