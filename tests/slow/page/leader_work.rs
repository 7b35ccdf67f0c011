//! The line about the leader's program.

use super::{THREE, assert_readable, open, start_three};
use support::NAMES;
use support::cluster::{Timing, on_loopback};

#[test]
fn follower_shows_the_program_without_its_arguments() {
    let (cluster, browser, leader) = start_three(on_loopback(3, Timing::LONG), &["sleep", "600"]);
    open(&cluster, &browser, (leader + 1) % THREE.len());
    let expected =
        format!("^sleep has been running on {} for \\d.*, with 0 restarts", NAMES[leader]);
    browser.wait(&format!("/{expected}/.test(document.getElementById('work').innerText)"));
    assert_readable(&browser, "leader-work");

    let stop = cluster.cli(leader, &["work", "stop", "--for", "1h"]).output().unwrap();
    assert!(stop.status.success(), "{stop:?}");
    browser.wait_text("problems", "An operator stopped");
    browser.wait("document.getElementById('work').hidden");
    assert_eq!(browser.text("lead").matches("An operator stopped").count(), 1);
}
