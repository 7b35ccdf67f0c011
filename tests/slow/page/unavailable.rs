//! Jobs, locks and services, while the node has no leader to ask about them.

use super::{THREE, assert_readable, open, start_three};
use support::candidate::{Candidate, PASSING};
use support::cluster::{Timing, on_loopback};
use support::process::Process;

const SECTIONS: [(&str, &str); 3] =
    [("job-list", "running"), ("locks-section", "nightly"), ("services-section", "web")];

#[test]
fn nothing_appears_to_run_without_a_quorum() {
    let (mut cluster, browser, leader) = start_three(on_loopback(3, Timing::STEADY), &[]);
    let node = (leader + 1) % THREE.len();
    let _service = Candidate::start(&cluster, node, "web", &["10.0.0.100"], PASSING);
    let _holders = [["lock", "nightly"], ["once", "backup"]].map(|arguments| {
        let mut command = cluster.cli(node, &arguments);
        command.args(["--", "sleep", "600"]);
        Process::start(command, cluster.dir.path(), arguments[1])
    });
    open(&cluster, &browser, node);
    for (section, text) in SECTIONS {
        browser.wait_text(section, text);
    }

    let others = THREE.into_iter().filter(|&other| other != node);
    others.clone().for_each(|other| cluster.kill(other));
    browser.wait_text("unavailable", "cannot reach a quorum");
    for (section, _) in SECTIONS {
        let is_hidden = browser.evaluate(&format!("document.getElementById('{section}').hidden"));
        assert_eq!(is_hidden, true, "{section}");
    }
    assert_readable(&browser, "unavailable");

    others.for_each(|other| cluster.start(other));
    browser.wait_text("job-list", "backup");
    browser.wait("document.getElementById('unavailable').hidden");
}
