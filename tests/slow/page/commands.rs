//! The commands of the page, and its replies to them.

use super::{THREE, assert_readable, confirm_command, open, request_command, run_command};
use super::{shows_leader, start_three};
use support::cluster::{Timing, on_loopback};
use support::{NAMES, wait_for};

const HAS_NO_REPLY: &str = "document.getElementById('said').textContent === ''";

#[test]
fn command_never_deposes_a_later_leader() {
    // With a key, a follower forwards commands to the leader.
    let cluster = on_loopback(3, Timing::LONG);
    cluster.encrypt();
    let (cluster, browser, first) = start_three(cluster, &[]);
    let second = (first + 1) % THREE.len();
    open(&cluster, &browser, first);

    for verb in ["step_down", "transfer"] {
        cluster.transfer_to(first);
        request_command(&browser, verb);
        cluster.transfer_to(second);
        let before = cluster.wait_agreed(&THREE);

        confirm_command(&browser);
        browser.wait_text("said", &format!("Rejected: {} is not the leader", NAMES[first]));
        assert_eq!(cluster.wait_agreed(&THREE), before, "{verb}");

        cluster.transfer_to(first);
        browser.wait(HAS_NO_REPLY);
    }
}

#[test]
fn reply_says_what_was_done_while_that_holds() {
    let (cluster, browser, leader) = start_three(on_loopback(3, Timing::LONG), &[]);
    let [node, other] = [1, 2].map(|offset| (leader + offset) % THREE.len());
    let run =
        |node, command| assert!(cluster.cli(node, &[command]).output().unwrap().status.success());
    open(&cluster, &browser, node);

    run_command(&browser, "drain");
    browser.wait_text("said", &format!("{} has been drained", NAMES[node]));
    run(node, "resume");
    browser.wait(HAS_NO_REPLY);

    run(node, "drain");
    run_command(&browser, "resume");
    browser.wait_text("said", &format!("{} has been resumed", NAMES[node]));
    cluster.transfer_to(other);
    browser.wait(HAS_NO_REPLY);

    // With every other voter drained, there is nobody to transfer to.
    run(node, "drain");
    run(leader, "drain");
    open(&cluster, &browser, other);
    browser.wait_text("buttons", "No other voter");
    assert_eq!(browser.evaluate("document.querySelector('[data-verb=transfer]') === null"), true);
    run_command(&browser, "step_down");
    browser.wait_text("said", "Rejected");
    assert_readable(&browser, "rejected");
}

#[test]
fn slow_stop_is_no_error() {
    let cluster = on_loopback(3, Timing::AUTO);
    cluster.config.append("hooks.grace: 20s\n");
    let work = ["sh", "-c", "trap '' TERM; touch started; sleep 600"];
    let (cluster, browser, leader) = start_three(cluster, &work);
    wait_for("the work", || cluster.dir.path().join("started").exists().then_some(()));
    open(&cluster, &browser, leader);

    run_command(&browser, "step_down");
    browser.wait_text("said", "Waiting");
    assert_eq!(browser.evaluate("document.querySelectorAll('#buttons button:enabled').length"), 0);

    browser.wait(&format!("!({})", shows_leader(leader)));
    browser.wait_text("said", &format!("{} has stepped down", NAMES[leader]));
    browser.wait("document.querySelector('[data-verb=drain]:enabled') !== null");
}
