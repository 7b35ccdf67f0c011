//! Builds the fleet of `docs/fleet.md`, operates it, and checks that its instruments tell the truth.

mod dashboard;
mod guide;
mod instruments;
mod inventory;
mod lost_voters;
mod own_file;
mod procedures;
mod runs;
mod site;

use instruments::Instruments;
use site::Site;

/// Something that happens to a healthy fleet, and leaves it healthy.
struct Step {
    name: &'static str,
    run: fn(&mut Site, &mut Instruments),
    /// The alerts that may become pending or fire, without the prefix `Ringrift`.
    alerts: &'static [&'static [&'static str]],
}

/// The nodes are scraped at different moments, so they can seem to disagree during any election.
/// `TwoLeaders` may only become pending.
const ELECTION: &[&str] = &["NoLeader", "LeadersDisagree", "TwoLeaders"];

const VOTER_DOWN: &[&str] = &["NotScraped", "NodeAbsent"];

/// A node that has just started or reconnected has yet to hear from the others.
const REJOINING: &[&str] = &["Partitioned"];

const TAILSCALE_DOWN: &[&str] = &["Problem:tailscale_down", "Problem:path_down"];

const WORK_DOWN: &[&str] = &["LeaderUnhealthy", "Problem:unhealthy", "WorkFails"];

const STEPS: [Step; 14] = [
    Step { name: "a healthy fleet", run: procedures::measure_loss, alerts: &[] },
    Step { name: "check --net", run: procedures::check_network, alerts: &[] },
    Step { name: "packet loss", run: procedures::drop_packets, alerts: &[&["Problem:path_down"]] },
    Step { name: "round trips", run: procedures::measure_round_trips, alerts: &[] },
    Step { name: "the runbook's commands", run: procedures::type_runbook, alerts: &[ELECTION] },
    Step {
        name: "pkill on the leader",
        run: procedures::kill_leader,
        alerts: &[ELECTION, VOTER_DOWN, REJOINING],
    },
    Step {
        name: "a rolling restart",
        run: procedures::restart_nodes,
        alerts: &[ELECTION, VOTER_DOWN, REJOINING],
    },
    Step {
        name: "an update of Tailscale",
        run: procedures::update_tailscale,
        // The outages at the two ends of a path follow so closely that they add up. So do those of
        // the voters from which the worker, which has only Tailscale, fetches the summary.
        alerts: &[TAILSCALE_DOWN, &["NotScraped", "SummaryMissing"]],
    },
    Step {
        name: "a drain and a reboot",
        run: procedures::reboot_leader,
        // At boot, the node can start before Tailscale has connected.
        alerts: &[ELECTION, VOTER_DOWN, REJOINING, TAILSCALE_DOWN, &["Drained"]],
    },
    Step {
        name: "a network outage at the leader",
        run: procedures::cut_off_leader,
        alerts: &[ELECTION, VOTER_DOWN, REJOINING],
    },
    Step {
        name: "a deployment, a rollback and maintenance",
        run: procedures::operate_work_without_a_voter,
        // Leadership moves only in preparation, and the others are those of the voter that is off.
        alerts: &[ELECTION, VOTER_DOWN, REJOINING],
    },
    Step {
        name: "a broken deployment",
        run: procedures::deploy_broken_version,
        alerts: &[ELECTION, VOTER_DOWN, REJOINING, WORK_DOWN],
    },
    Step { name: "a lost worker", run: procedures::lose_worker, alerts: &[&["NotScraped"]] },
    Step {
        name: "a lost leader, and its replacement",
        run: procedures::replace_lost_leader,
        alerts: &[
            ELECTION,
            VOTER_DOWN,
            REJOINING,
            &["VoterCannotTakeOver", "VoterMissing", "ConfigDrift"],
        ],
    },
];

#[test]
#[ignore = "takes twelve minutes: .ci/run fleet"]
fn instruments_match_the_operations() {
    let mut site = guide::follow();
    let mut instruments = Instruments::on(&site["monitor"]);

    for step in STEPS {
        instruments.begin(step.name);
        (step.run)(&mut site, &mut instruments);
        site.wait_leader();
        instruments.wait_quiet(&site);
        instruments.check_dashboard(&site, Some(site.wait_leader()));
        instruments.check_alerts(&step.alerts.concat());
        instruments.check_runs(&mut site);
    }

    instruments.begin("the loss of all nodes");
    for node in site.nodes() {
        site.set_connected(node.name, false);
    }
    instruments.wait_alert("AllNodesDown");
    instruments.check_dashboard(&site, None);
    instruments.check_alerts(&["AllNodesDown", "NotScraped"]);
    instruments.check_runs(&mut site);

    assert!(instruments.discrepancies.is_empty(), "{}", instruments.discrepancies.join("\n"));
}
