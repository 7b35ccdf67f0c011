//! The return of lost voters to a cluster that a standby has rescued.

use std::fs;

use super::super::repo_path;
use super::machine::{Machine, stop};
use super::require_tools;
use support::bridge::bridged_hosts;
use support::wait_for;

/// The file names only `a`, so the restarted rescuer has to find `b` and `c` through its `node.json`.
#[test]
fn removed_voters_rejoin_without_the_first_machine() {
    require_tools();
    let (_hub, nets) = bridged_hosts(4);
    let [a, b, c, d] =
        [0, 1, 2, 3].map(|index| Machine::new(["a", "b", "c", "d"][index], &nets[index]));
    let mut voters = vec![a.set_up("--new-cluster")];
    voters.extend([&b, &c].map(|machine| machine.set_up(&a.join_option())));
    a.wait_output("ringrift-p2p voters", "survives 1 more failure");
    let mut standby = d.set_up(&a.join_option());
    d.wait_output("ringrift-p2p voters", "survives 1 more failure");

    for voter in &mut voters {
        voter.kill();
    }
    let rescue = "ringrift-p2p voters rescue --lost a,b,c --yes-these-are-off a,b,c";
    wait_for("the rescue to start", || d.run(rescue).0.then_some(()));
    d.wait_leader("d");
    for name in ["a", "b", "c"] {
        d.run_ok(&format!("ringrift-p2p voters remove {name}"));
    }

    // The fixture has the marks of the lost voters, as a release has stored them at this point.
    stop(&mut standby);
    let marks = repo_path("tests/fixtures/1.3.6/removals");
    d.write("/var/lib/ringrift-p2p/d/removals", &fs::read_to_string(marks).unwrap());
    let _standby = d.start("ringrift-p2p run");
    d.wait_leader("d");

    let _returned = [&b, &c].map(|machine| machine.start("ringrift-p2p run"));
    for machine in [&b, &c] {
        machine.wait_leader("d");
    }
}
