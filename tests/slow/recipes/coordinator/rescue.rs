//! "Recover from quorum loss" and "The key has leaked" in `docs/recovery.md`, with the manual's own
//! commands.

use core::time::Duration;
use std::time::Instant;

use super::disaster::{
    Kind, VOTERS, address, assert_warns_of_lost_voters, documented, install_command,
};
use super::{CONFIG, Site};
use support::systemd::coordinator::SETUP_ARGUMENTS;
use support::systemd::workstation::Workstation;

const KEYS: &str = "/etc/ringrift/keys";

/// How long `setup` waits for a promotion that it expects.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(45);

/// The index of `c`, the voter that survives.
const SURVIVOR: usize = 2;

fn lose_two_voters_and_rescue(site: &mut Site) {
    site.lose(SURVIVOR);
    let c = &site.machines[SURVIVOR];
    c.wait_until("ringrift-p2p voters | grep 'voters rescue --lost a,b'");

    let rescue = documented("--lost a,b") + " --yes-these-are-off a,b,workers";
    assert_warns_of_lost_voters(&c.run(&rescue));
    c.wait_until("ringrift-p2p leader");
    c.run(&documented("end-quarantine"));
    c.run("ringrift-p2p status | grep 'the cluster wants 3 voters'");
}

fn replace_the_lost_voters(site: &mut Site, kind: Kind) {
    site.prepare_successors(&["e", "f"]);
    let c = &site.machines[SURVIVOR];
    let successors = &site.machines[..SURVIVOR];

    if kind == Kind::Setup {
        let invitation = c.run("ringrift-p2p invite");
        let join =
            invitation.lines().find(|line| line.contains("setup --join")).expect(&invitation);
        for successor in successors {
            successor.run(&format!("cd /tmp/dist; {join}"));
        }
    } else {
        let config = c.run(&format!("cat {CONFIG}")).replace("[a, b, c]", "[c, e, f]");
        let install = install_command(&site.list_hosts(&config), &c.run(&format!("cat {KEYS}")));
        for successor in successors {
            let start = Instant::now();
            let output = successor.run(&format!("{install} {SETUP_ARGUMENTS}"));
            assert!(start.elapsed() < PROMOTION_TIMEOUT, "{output}");

            let voter = format!("{}={}", successor.name, address(successor));
            assert!(output.contains(&format!("voters add {voter}")), "{output}");
            c.run(&documented("voters add").replace("NAME=ADDRESS", &voter));
        }
        site.apply_file();
    }

    for lost in ["a", "b"] {
        c.run(&documented("voters remove").replace("NAME", lost));
    }
    c.wait_until("ringrift-p2p status | grep '^nodes  *4 of 4 reachable'");
    site.assert_recovered();
}

/// Expels the worker, which keeps running with the old key.
fn expel_the_worker(site: &mut Site) {
    let worker = site.machines.pop().unwrap();
    site.set_up_firewalls();
    let follower = &site.machines[(site.wait_leader() + 1) % VOTERS];

    // The rules drop only inbound connections, so the voters may reach the worker by dialling it.
    follower.wait_until("ringrift-p2p members | grep -E '^d .*(dead|over TCP)'");
    follower.run("ringrift-p2p voters remove d");

    let key_file = Workstation::new(&site.machines).rotate_key("--without d");
    let key = key_file.lines().last().unwrap();

    // The first removal has not dropped the worker if it was reachable.
    follower.wait_until(
        "ringrift-p2p members >/tmp/members && ! grep -E '^d .*(alive|suspect)' /tmp/members",
    );
    follower.run("if grep '^d .*dead' /tmp/members; then ringrift-p2p voters remove d; fi");

    site.run_everywhere(&documented("tar -c"));
    site.run_everywhere(&format!("tar -xOf /root/backup.tar etc/ringrift/keys | grep -x {key}"));
    site.assert_recovered();
    worker.wait_until("! ringrift-p2p leader");
    follower.wait_until("ringrift-p2p status | grep '^nodes  *3 of 3 reachable'");
}

fn recover(kind: Kind) {
    let mut site = Site::with_fleet(kind);
    lose_two_voters_and_rescue(&mut site);
    replace_the_lost_voters(&mut site, kind);
    expel_the_worker(&mut site);
}

#[test(part = "recipes")]
fn cluster_from_setup_recovers_from_quorum_loss_and_a_leak() {
    recover(Kind::Setup);
}

#[test(part = "recipes")]
fn cluster_from_a_file_recovers_from_quorum_loss_and_a_leak() {
    recover(Kind::OwnFile);
}
