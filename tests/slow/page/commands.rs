//! The commands of the page, and its replies to them.

use super::browser::Browser;
use super::{THREE, assert_readable, confirm_command, open, request_command, run_command};
use super::{shows_leader, start_three};
use rustix::process::Signal;
use support::cluster::{Timing, on_loopback};
use support::harness::needs;
use support::process::{Process, program};
use support::{NAMES, wait_for};

const HAS_NO_REPLY: &str = "document.getElementById('said').textContent === ''";

/// Evaluates to the names of the locks and jobs that take more than one line.
const WRAPPED_NAMES: &str = "[...document.querySelectorAll('#locks th, #jobs th')].filter(cell => {
    const range = document.createRange();
    range.selectNodeContents(cell.firstChild);
    return range.getClientRects().length > 1;
}).map(cell => cell.innerText)";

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
    run(node, "resume");
    browser.wait(HAS_NO_REPLY);
}

#[test]
fn drain_says_what_it_stops_and_which_locks_remain() {
    let (cluster, browser, leader) = start_three(on_loopback(3, Timing::LONG), &[]);
    let [node, other] = [1, 2].map(|offset| (leader + offset) % THREE.len());
    let lock = |node: usize| {
        let mut command = cluster.cli(node, &["lock", "myapp"]);
        command.args(["--", "sleep", "600"]);
        Process::start(command, cluster.dir.path(), &format!("lock-{node}"))
    };
    let _holder = lock(node);
    open(&cluster, &browser, node);
    browser.wait_text("locks", "myapp");

    request_command(&browser, "drain");
    browser.wait_text("ask-text", "only if another machine waits");
    confirm_command(&browser);
    browser.wait_text("said", "still holds myapp");

    let _waiter = lock(other);
    let has_drained = format!("{} has been drained.", NAMES[node]);
    browser.wait(&format!("document.getElementById('said').innerText === '{has_drained}'"));
}

#[test]
fn transfer_mentions_failback_only_if_it_is_on() {
    for has_failback in [true, false] {
        let cluster = on_loopback(3, Timing::LONG);
        cluster.config.append(&format!("election.failback: {has_failback}\n"));
        let (cluster, browser, leader) = start_three(cluster, &[]);
        open(&cluster, &browser, leader);

        request_command(&browser, "transfer");
        assert_eq!(browser.text("ask-text").contains("Failback"), has_failback);
    }
}

#[test]
fn failback_after_a_step_down_is_explained_by_the_cooldown() {
    let cluster = on_loopback(3, Timing::LONG);
    cluster.config.append("election.failback: true\n");
    let (cluster, browser, _) = start_three(cluster, &[]);
    cluster.transfer_to(0);
    open(&cluster, &browser, 0);

    run_command(&browser, "step_down");
    browser.wait_text("lease-why", &format!("{} takes over", NAMES[0]));
    browser.wait_text("lease-why", "after the cooldown");
    browser.wait_text("this", "ranks lower for now");
}

#[test]
fn missing_response_is_reported_until_the_node_is_back() {
    let (mut cluster, browser, leader) = start_three(on_loopback(3, Timing::LONG), &[]);
    let node = (leader + 1) % THREE.len();
    open(&cluster, &browser, node);

    request_command(&browser, "drain");
    cluster.kill(node);
    confirm_command(&browser);
    browser.wait_text("lost", "not responding");
    browser.wait_text("said", "No response");

    cluster.start(node);
    browser.wait(HAS_NO_REPLY);
}

#[test]
fn worker_page_gives_the_command() {
    let cluster = on_loopback(3, Timing::LONG);
    cluster.encrypt();
    let (cluster, browser, _) = start_three(cluster, &[]);
    let _worker = cluster.start_extra("worker", "127.0.0.77", &cluster.dir.path().join("worker"));
    let drain = || {
        let mut command = program(cluster.net(0));
        command
            .args(["drain", "--url", "127.0.0.77"])
            .output()
            .unwrap()
            .status
            .success()
            .then_some(())
    };
    wait_for("the drain of the worker", drain);

    browser.open("http://127.0.0.77:8770/");
    browser.wait_text("commands-about", "sudo ringrift-p2p resume");
}

#[test]
fn longest_names_fit_a_phone() {
    let cluster = on_loopback(3, Timing::LONG);
    let names = ["a", "b", "c"].map(|letter| letter.repeat(63));
    let mut file = format!("voters: [{}]\nhttp.admin_group: all\nhosts:\n", names.join(", "));
    for (name, node) in names.iter().zip(THREE) {
        file += &format!("  {name}: {{address: {0}, bind: {0}}}\n", cluster.address(node));
    }
    std::fs::write(cluster.dir.path().join("long.yaml"), file).unwrap();

    needs(&["chromium-headless-shell"]);
    let nodes = names.each_ref().map(|name| {
        let mut command = program(cluster.net(0));
        command.args(["run", "--config", "long.yaml", "--node", name, "--data-dir", name]);
        command.current_dir(cluster.dir.path());
        Process::start(command, cluster.dir.path(), name)
    });
    let leads = |&node: &usize| {
        cluster.try_status(node).is_some_and(|status| status.0["is_leader"] == true)
    };
    let leader = wait_for("a leader", || THREE.into_iter().find(leads));
    let browser = Browser::start(cluster.net(0), cluster.dir.path());
    open(&cluster, &browser, leader);

    let start_client = |verb: &str, name: &str, log: &str| {
        let mut command = program(cluster.net(0));
        command.args([verb, name, "--url", &cluster.url(leader), "--", "sleep", "600"]);
        Process::start(command, cluster.dir.path(), log)
    };
    let _holder = start_client("lock", "nightly-report", "holder");
    let _waiter = start_client("lock", "nightly-report", "waiter");
    let _job = start_client("once", "database-backup", "job");
    browser.wait_text("jobs", "database-backup");
    browser.wait_text("locks", "nightly-report");
    browser.set_viewport(1280, "light");
    assert_eq!(browser.evaluate(WRAPPED_NAMES), serde_json::json!([]));

    request_command(&browser, "transfer");
    assert_readable(&browser, "long-question");
    let dialog_fits = "(box => box.scrollWidth <= box.clientWidth)(document.getElementById('ask'))";
    assert_eq!(browser.evaluate(dialog_fits), true);

    confirm_command(&browser);
    browser.wait("document.getElementById('said').className !== 'pending'");
    assert_readable(&browser, "long-reply");

    let other = (leader + 1) % THREE.len();
    nodes[other].signal(Signal::TERM);
    browser.wait_text("problems", &names[other]);
    assert_readable(&browser, "long-problem");

    nodes[leader].signal(Signal::TERM);
    browser.wait_text("ask-others", "Try another node");
    assert_readable(&browser, "long-lost");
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
