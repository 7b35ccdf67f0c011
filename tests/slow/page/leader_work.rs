//! The line about the leader's program.

use super::browser::Browser;
use super::{assert_readable, open};
use support::NAMES;
use support::cluster::{Timing, on_loopback};
use support::harness::needs;
use support::node::Node;

#[test]
fn follower_shows_the_program_without_its_arguments() {
    needs(&["chromium-headless-shell", "curl"]);
    let voters = [0, 1, 2];
    let mut cluster = on_loopback(voters.len(), Timing::LONG);
    for node in voters {
        let options = Node::named(NAMES[node]).exec(&["sleep", "600"]);
        cluster.start_with(node, cluster.command_of(node, options));
    }
    let (leader, _) = cluster.wait_agreed(&voters);

    let browser = Browser::start(cluster.net(0), cluster.dir.path());
    open(&cluster, &browser, (leader + 1) % voters.len());
    let expected =
        format!("^sleep has been running on {} for \\d.*, with 0 restarts", NAMES[leader]);
    browser.wait(&format!("/{expected}/.test(document.getElementById('work').innerText)"));
    assert_readable(&browser, "leader-work");
}
