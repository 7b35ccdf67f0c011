//! Installs the orchestrator's file, which has five host names and no addresses, as
//! `docs/install.md` describes. Then adds a worker in each way that `invite` recommends.

use super::guide::CONFIG;
use super::site::{Host, Role, Site};
use support::documents::Markdown;
use support::systemd::workstation::Workstation;
use support::wait_for;

const FILE: &str = "\
voters:
  - nebius-backbone-1
  - nebius-h100-3
  - hetzner-cpu1
  - hetzner-cpu2
  - vultr-a100-20gb

election:
  heartbeat_interval: 15 # seconds
  peer_timeout: 60 # seconds
  election_timeout: 30 # seconds
";

const KEY: &str = "gossip: {key_file: /etc/ringrift/keys}";

#[test]
#[ignore = "takes three minutes: .ci/run fleet"]
fn file_with_only_host_names_is_installed_and_extended() {
    let mut site = Site::new();
    for name in FILE.lines().filter_map(|line| line.strip_prefix("  - ")) {
        site.boot(name, Role::Voter, 10);
    }
    site.boot("listed", Role::Worker, 10);
    site.boot("invited", Role::Worker, 10);
    for node in site.nodes() {
        for other in site.nodes().filter(|other| other.name != node.name) {
            node.run(&format!("echo {} {} >>/etc/hosts", other.ip(), other.name));
        }
    }

    let reports: Vec<String> = site.voters().map(|voter| install(voter, FILE)).collect();
    assert!(reports[3].contains("Next, run this on vultr-a100-20gb,"), "{}", reports[3]);
    assert!(reports[4].contains("survives the loss of 2 machines"), "{}", reports[4]);
    type_runbook(&site);

    let first = &site["nebius-backbone-1"];
    first.assert_fails("ringrift-p2p invite", "`hosts.NAME.address: HOST`");
    let file = format!("{FILE}hosts.listed.address: listed\n");
    Workstation::new(site.voters().map(|voter| &voter.machine)).change_setting(&file);
    install(&site["listed"], file.trim_end());
    wait_member(&site, "listed");

    first.assert_fails("ringrift-p2p invite", KEY);
    encrypt(&site, &file);
    let token = first.run("ringrift-p2p invite --quiet");
    site["invited"].run(&format!("./ringrift-p2p setup --join {token} --non-voting"));
    wait_member(&site, "invited");
}

fn install(host: &Host, file: &str) -> String {
    host.write("distributed_hosts.yaml", file);
    let output = host.run(&Markdown::read("docs/install.md").block_with("sh", "setup --config"));
    host.run(&format!("cmp distributed_hosts.yaml {CONFIG}"));
    output
}

/// Waits until all voters follow one leader in a term after `previous_term`.
#[track_caller]
fn wait_leader(site: &Site, previous_term: u64) -> (&Host, u64) {
    wait_for("one leader", || {
        let leader = site.voters().find(|voter| voter.status()["is_leader"] == true)?;
        let term = leader.status()["term"].as_u64()?;
        let is_agreed = site.voters().all(|voter| voter.status()["leader_id"] == leader.name);
        (is_agreed && term > previous_term).then_some((leader, term))
    })
}

/// Runs the commands of the orchestrator's runbook.
fn type_runbook(site: &Site) {
    const STATUS: &str = "curl -s http://localhost:8770/status";

    let (leader, term) = wait_leader(site, 0);
    for voter in site.voters() {
        voter.wait_until(&format!("{STATUS} | jq -en 'input | .alive_peers == 4'"));
        voter.run(&format!(
            "{STATUS} | jq -en 'input | [.voters[] | select(.alive)] | length == 5'"
        ));
        voter.run("curl -sf http://localhost:8770/election/status");
        voter.run("curl -s http://localhost:8770/metrics/prometheus | grep ringrift_p2p_is_leader");
        leader.run(&format!("curl -sf --connect-timeout 3 http://{}:8770/health", voter.name));
    }

    leader.run("curl -sf -X POST http://localhost:8770/election/trigger");
    let (leader, term) = wait_leader(site, term);
    leader.run("pkill -f p2p_orchestrator");
    wait_leader(site, term);
}

/// Follows "Turn on encryption" in `docs/changes.md`.
fn encrypt(site: &Site, file: &str) {
    let members = site.nodes().filter(|node| node.name != "invited");
    let workstation = Workstation::new(members.map(|node| &node.machine));
    workstation.rotate_key("");

    workstation.change_setting(&format!(
        "{file}{KEY}
gossip.plaintext: send
"
    ));
    workstation.change_setting(&format!(
        "{file}{KEY}
gossip.plaintext: accept
"
    ));
    workstation.change_setting(&format!(
        "{file}{KEY}
"
    ));
}

/// Waits until the worker and the leader know each other, and the worker can acquire a lock.
#[track_caller]
fn wait_member(site: &Site, name: &str) {
    let (leader, _) = wait_leader(site, 0);
    let is_alive = format!(r#"any(.members[]; .node_id == "{name}" and .state == "alive")"#);
    leader.wait_until(&format!("curl -s localhost:8770/members | jq -en 'input | {is_alive}'"));
    site[name].wait_until("ringrift-p2p lock -n test -- true");
}
