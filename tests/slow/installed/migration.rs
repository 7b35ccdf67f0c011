//! Runs `docs/migration.md` as written under a real systemd: from the `p2p_orchestrator.py` service
//! to this daemon and back, and on three hosts that keep the legacy program for its jobs.

use core::time::Duration;
use serde_json::Value;
use std::net::SocketAddr;
use std::time::Instant;

use super::{documented_commands, read_repo_file};
use support::bridge::{SUBNET_PREFIX, bridged_hosts};
use support::documents::Markdown;
use support::http::Client;
use support::net::Net;
use support::systemd::{SCRIPT_TIMEOUT, System};
use support::{poll_until, wait_for};

const PAGE: &str = "docs/migration.md";

/// Installs the legacy program as its setup scripts do, and the page's prerequisites: the binary, a
/// package and a configuration.
const LEGACY_SETUP: &str = r#"
wait_until() { for _ in $(seq 900); do if eval "$1" 2>/dev/null; then return; fi; sleep 0.1; done; echo "timed out: $1"; return 1; }
trap 'echo "failed: $BASH_COMMAND"; systemctl --no-pager status "ringrift*"; journalctl --no-pager -u "ringrift*"' ERR
set -E
mkdir -p /root/ringrift/scripts
cat >/root/ringrift/scripts/p2p_orchestrator.py <<'END'
PROGRAM
END
cat >/etc/systemd/system/ringrift-p2p.service <<'END'
[Unit]
Description=RingRift P2P Orchestrator
After=network-online.target
Wants=network-online.target
[Service]
Type=simple
WorkingDirectory=/root/ringrift
EnvironmentFile=/etc/default/ringrift-p2p
ExecStart=/usr/bin/python3 scripts/p2p_orchestrator.py --node-id ${NODE_ID} --port 8770 --ringrift-path /root/ringrift
Restart=always
RestartSec=10
TimeoutStopSec=30
[Install]
WantedBy=multi-user.target
END
echo NODE_ID=NAME >/etc/default/ringrift-p2p
systemctl daemon-reload
systemctl enable --now ringrift-p2p
legacy_responds() { curl -sf localhost:8770/status | jq -en 'input | has("is_coordinator")' >/dev/null; }
wait_until legacy_responds
cd /root
cp /tmp/package.deb ringrift-p2p_1_amd64.deb
install /tmp/dist/ringrift-p2p-$(dpkg --print-architecture) ringrift-p2p
cat >distributed_hosts.yaml <<'END'
YAML
END
"#;

/// Migrates a single host and rolls it back. [`script`] replaces each upper-case placeholder with a
/// section of the page.
const SWITCH_SCRIPT: &str = r#"
INSTALL
wait_until legacy_responds
echo 'installed: the old program runs'

SWITCH
is_leader() { curl -sf localhost:8770/leader >/dev/null; }
wait_until is_leader
echo 'switched'

BACK
wait_until legacy_responds
! systemctl is-active -q ringrift-p2p || exit 1
grep NODE_ID=a /etc/default/ringrift-p2p
echo 'switched back'

# The package is installed without following the guide.
./ringrift-p2p setup --remove
install -D -m 644 distributed_hosts.yaml /etc/ringrift/distributed_hosts.yaml
systemctl disable --now ringrift-python
mv /etc/systemd/system/ringrift-python.service /etc/systemd/system/ringrift-p2p.service
systemctl daemon-reload
dpkg -i --force-confold ringrift-p2p_1_amd64.deb 2>&1 | grep 'starts another program'
ringrift-p2p check | tr -s ' \n' ' ' | grep -o '`sudo [^`]*`' | tr -d '`' | sed 's/^sudo //' >typed
[ "$(wc -l <typed)" = 3 ]
. ./typed
systemctl start ringrift-p2p
wait_until is_leader
echo 'noticed'
"#;

/// Runs the section about keeping the legacy program for its jobs. It then runs the commands of
/// [`run_on`].
const KEEP_LEGACY_SCRIPT: &str = r#"
INSTALL
wait_until legacy_responds
KEEP
until [ -e /mnt/shared/end ]; do
    if [ -s /mnt/shared/command ]; then . /mnt/shared/command; rm /mnt/shared/command; fi
    sleep 0.1
done
"#;

/// Builds the script for the host `name`.
fn script(name: &str, yaml: &str, steps: &str) -> String {
    let sections = [
        ("INSTALL\n", "Install beside the old program"),
        ("SWITCH\n", "Switch"),
        ("BACK\n", "Switch back"),
        ("KEEP\n", "Keep the old program for its jobs"),
    ];
    let steps = sections.into_iter().fold(steps.to_owned(), |steps, (placeholder, heading)| {
        steps.replace(placeholder, &documented_commands(PAGE, heading))
    });
    let program = read_repo_file("tests/support/p2p_orchestrator.py");
    let setup = LEGACY_SETUP.replace("PROGRAM\n", &program).replace("NAME", name);
    // As the page says, `check` fails until a later step has installed the hook script.
    let check = "check --config distributed_hosts.yaml";
    let steps = if yaml.contains("hooks:") {
        let expect_failure = format!(
            "{check} >/tmp/check 2>&1 && status=0 || status=$?
             grep /usr/local/bin/python-leader /tmp/check
             [ $status = 64 ]"
        );
        assert!(steps.contains(check), "{steps}");
        steps.replace(check, &expect_failure)
    } else {
        steps
    };
    setup.replace("YAML", yaml) + &steps
}

#[test]
#[ignore = "requires the package of dist/build, and root: cargo test --test slow -- --ignored migration"]
fn documented_migration_and_rollback_work() {
    let yaml = "voters: [a]\nhosts: {a: {address: 10.88.0.1}}";
    let add_address = "ip addr add 10.88.0.1/32 dev lo\n";
    // The legacy service is stopped four times, and always runs into its stop timeout.
    let script = script("a", yaml, SWITCH_SCRIPT).replace("TimeoutStopSec=30", "TimeoutStopSec=1");
    eprintln!("{}", System::boot(&[], &(add_address.to_owned() + &script)).wait());
}

/// Returns the `/status` of a host's legacy program.
fn legacy_status(host: &Net) -> Option<Value> {
    status_at(host, 8770)
}

/// Returns the term of a host's node.
fn term(host: &Net) -> u64 {
    wait_for("the node's term", || status_at(host, 8771)?["term"].as_u64())
}

fn status_at(host: &Net, port: u16) -> Option<Value> {
    let deadline = Instant::now() + Duration::from_secs(2);
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    let request = || {
        Client::connect(address).ok()?.request("GET", "/status", || Instant::now() > deadline).ok()
    };
    serde_json::from_str(&host.within(request)?.body).ok()
}

/// Waits until one legacy program leads and the others follow it. Asserts that there are never two
/// leaders.
#[track_caller]
fn wait_single_leader(systems: &[Option<System>], hosts: &[Net], excluded: Option<usize>) -> usize {
    let started_at = Instant::now();
    let logs = || {
        systems.iter().flatten().map(|system| system.read("out")).collect::<Vec<_>>().join("\n--\n")
    };
    let elected = poll_until(SCRIPT_TIMEOUT, || {
        let any_exited = systems.iter().flatten().any(|system| !system.read("rc").is_empty());
        assert!(!any_exited, "{}", logs());
        let alive =
            systems.iter().zip(hosts).enumerate().filter(|(_, (system, _))| system.is_some());
        let statuses: Vec<_> = alive.map(|(host, (_, net))| (host, legacy_status(net))).collect();
        let is_leader = |report: &Option<Value>| {
            report.as_ref().is_some_and(|status| status["is_leader"] == true)
        };
        let leaders: Vec<_> = statuses.iter().filter(|(_, report)| is_leader(report)).collect();
        assert!(leaders.len() < 2, "two leaders: {statuses:?}");
        let (leader, status) = leaders.first()?;
        let name = &status.as_ref()?["node_id"];
        let all_follow = statuses
            .iter()
            .all(|(_, report)| report.as_ref().is_some_and(|status| status["leader_id"] == *name));
        // A worker that has just restarted still has the role that it stored.
        let is_coordinator = status.as_ref()?["is_coordinator"] == true;
        (all_follow && is_coordinator && Some(*leader) != excluded).then_some(*leader)
    });
    let elected = elected.unwrap_or_else(|| panic!("no leader that all follow:\n{}", logs()));
    eprintln!("host {elected} leads after {:.1} s", started_at.elapsed().as_secs_f64());
    elected
}

/// Boots three hosts that keep the legacy program for its jobs.
fn boot_with_legacy(hosts: &[Net]) -> Vec<Option<System>> {
    let yaml = Markdown::read(PAGE).block("yaml").replace("10.0.0.", SUBNET_PREFIX);
    // Without failback, only a fault or a command moves leadership.
    let yaml = yaml + "election.failback: false";
    let boot = |(host, name): (&Net, &str)| {
        let network = format!("--net={}", host.path());
        Some(System::boot(&["nsenter", &network], &script(name, yaml.trim(), KEEP_LEGACY_SCRIPT)))
    };
    hosts.iter().zip(["a", "b", "c"]).map(boot).collect()
}

/// Runs a command, which must succeed, on a host of [`boot_with_legacy`].
#[track_caller]
fn run_on(systems: &[Option<System>], host: usize, command: &str) {
    let system = systems[host].as_ref().expect("the host should be running");
    system.write("command", command);
    wait_for(command, || {
        assert!(!system.has("rc"), "{}", system.read("out"));
        (!system.has("command")).then_some(())
    });
}

/// Returns a command that makes the legacy program run a Python statement whenever it starts as the
/// leader.
fn on_leader_start(statement: &str) -> String {
    let program = "/root/ringrift/scripts/p2p_orchestrator.py";
    format!("sed -i '/^is_coordinator =/a if is_coordinator: {statement}' {program}")
}

#[test]
#[ignore = "requires the package of dist/build, and root: cargo test --test slow -- --ignored migration"]
fn legacy_leader_restarts_in_place_until_it_cannot_start() {
    const CRASH: &str = "systemctl kill --signal=KILL ringrift-python-leader";
    let (_hub, hosts) = bridged_hosts(3);
    let systems = boot_with_legacy(&hosts);
    let leader = wait_single_leader(&systems, &hosts, None);
    let first_term = term(&hosts[leader]);

    let slow_restart = format!("{}; {CRASH}", on_leader_start("time.sleep(25)"));
    for fault in [CRASH, "systemctl restart ringrift-python", CRASH, &slow_restart] {
        run_on(&systems, leader, "wait_until 'systemctl is-active -q ringrift-python-leader'");
        run_on(&systems, leader, fault);
        assert_eq!(wait_single_leader(&systems, &hosts, None), leader, "{fault}");
        assert_eq!(term(&hosts[leader]), first_term, "{fault}");
    }

    run_on(&systems, leader, &format!("{}; {CRASH}", on_leader_start("exit(1)")));
    wait_single_leader(&systems, &hosts, Some(leader));
}

#[test]
#[ignore = "requires the package of dist/build, and root: cargo test --test slow -- --ignored migration"]
fn legacy_leader_may_start_slowly() {
    let (_hub, hosts) = bridged_hosts(3);
    let systems = boot_with_legacy(&hosts);
    let leader = wait_single_leader(&systems, &hosts, None);
    let successor = (leader + 1) % 3;

    // This exceeds the defaults of both `health.start_period` and `TimeoutStartSec`.
    run_on(&systems, successor, &on_leader_start("time.sleep(100)"));
    let name = ["a", "b", "c"][successor];
    run_on(&systems, leader, &format!("ringrift-p2p transfer --url localhost:8771 --to {name}"));
    assert_eq!(wait_single_leader(&systems, &hosts, Some(leader)), successor);
}

#[test]
#[ignore = "requires the package of dist/build, and root: cargo test --test slow -- --ignored migration"]
fn legacy_program_follows_leadership() {
    let (_hub, hosts) = bridged_hosts(3);
    let mut systems = boot_with_legacy(&hosts);
    let first_leader = wait_single_leader(&systems, &hosts, None);
    // Crash every program on the leader's machine. They restart as followers.
    run_on(&systems, first_leader, "pkill -9 -f p2p_orchestrator");
    let second_leader = wait_single_leader(&systems, &hosts, Some(first_leader));
    // Lose the new leader's machine altogether.
    systems[second_leader] = None;
    wait_single_leader(&systems, &hosts, Some(second_leader));
    for mut system in systems.into_iter().flatten() {
        system.write("end", "");
        eprintln!("{}", system.wait());
    }
}
