//! Follows `docs/install.md` and `docs/fleet.md` from the package to a monitored cluster, on
//! five systemd hosts: three voters, an observer that joins them, and Debian's Prometheus. Each
//! voter also runs a shadow, as in `docs/migration.md`.

use super::documented_commands;
use support::bridge::{SUBNET_PREFIX, bridged_hosts};
use support::documents::Markdown;
use support::poll_until;
use support::systemd::{SCRIPT_TIMEOUT, System};

/// The preamble of every script.
const PREAMBLE: &str = r#"
wait_until() { for _ in $(seq 900); do if eval "$1" 2>/dev/null; then return; fi; sleep 0.1; done; echo "timed out: $1"; return 1; }
trap 'echo "failed: $BASH_COMMAND"; systemctl status --no-pager ringrift-p2p; journalctl --no-pager -u ringrift-p2p' ERR
set -E
cd /root
apt-get install -qy /tmp/package.deb
[ "$(systemctl show -P UnitFileState ringrift-p2p)" = disabled ]
[ "$(systemctl show -P ActiveState ringrift-p2p)" = inactive ]
"#;

/// A voter's script: the commands of `docs/install.md`, then the shadow from `docs/migration.md`.
const VOTER: &str = r#"
ringrift-p2p check --config distributed_hosts.yaml
install -D -m 644 distributed_hosts.yaml /etc/ringrift/distributed_hosts.yaml
systemctl enable --now ringrift-p2p
wait_until 'systemctl status ringrift-p2p | grep -E "(leader|following [abc]) in term [0-9]+; 3 of 3 voters reachable"'
ringrift-p2p status
cp /usr/bin/ringrift-p2p .
SHADOW
wait_until 'curl -s localhost:8771/status | jq -en "input | .shadow.fields | .leader_id.agrees and .voters_alive.agrees"'
systemctl show -P User,ExecMainStatus ringrift-shadow
! pgrep -f "p2p_orchestrator.*8771" || exit 1
echo yes >/mnt/shared/ready
until [ -e /mnt/shared/end ]; do sleep 0.1; done
systemctl stop ringrift-shadow
"#;

/// The script of the observer, which has no configuration file.
const OBSERVER: &str = r#"
sed -i 's|^#RINGRIFT_NODE_ID=.*|RINGRIFT_NODE_ID=follower|' /etc/default/ringrift-p2p
sed -i 's|^#RINGRIFT_OPTIONS=.*|RINGRIFT_OPTIONS=--join 10.99.0.1|' /etc/default/ringrift-p2p
wait_until 'curl -sf http://10.99.0.1:8770/ready'
systemctl enable --now ringrift-p2p
wait_until 'systemctl status ringrift-p2p | grep -E "following [abc] in term [0-9]+; 3 of 3 voters reachable"'
pgrep -f p2p_orchestrator
echo yes >/mnt/shared/ready
until [ -e /mnt/shared/end ]; do sleep 0.1; done
"#;

/// The script of the Prometheus host, whose default configuration already has both sections.
const MONITOR: &str = r#"
cp /usr/share/doc/ringrift-p2p/examples/prometheus/alerts.yaml /etc/prometheus/ringrift-alerts.yaml
systemctl start prometheus
COMMANDS
promtool check config /etc/prometheus/prometheus.yml && systemctl reload prometheus
prometheus_api() { curl -s "http://localhost:9090/api/v1/$1"; }
wait_until '[ "$(prometheus_api targets | jq "[.data.activeTargets[] | select(.labels.job == \"ringrift\" and .health == \"up\")] | length")" = 4 ]'
wait_until '[ "$(prometheus_api query?query=ringrift_p2p_is_leader | jq ".data.result | length")" = 4 ]'
[ "$(prometheus_api alerts | jq '[.data.alerts[] | select(.labels.job == "ringrift")] | length')" = 0 ]
echo yes >/mnt/shared/ready
wait_until '[ -e /mnt/shared/cut ]'
wait_until 'prometheus_api alerts | jq -r ".data.alerts[].labels.alertname" | grep RingriftNotScraped'
"#;

/// Returns the YAML block of a page that contains `line`.
fn yaml_block(page: &str, line: &str) -> String {
    let block = Markdown::read(page).block_with("yaml", line);
    block.trim_end().replace("10.0.0.", SUBNET_PREFIX)
}

/// Returns commands that insert the documented snippet into `prometheus.yml`, with the observer as
/// a fourth target.
fn configure_prometheus() -> String {
    let lines = yaml_block("docs/fleet.md", "rule_files:")
        .replace("100.64.0.", SUBNET_PREFIX)
        .replace("99.0.3:8770\"", "99.0.3:8770\", \"10.99.0.4:8770\"");
    let (rules, scrape) = lines.split_once("\nscrape_configs:\n").unwrap();
    let rules = rules.split_once('\n').unwrap().1;
    let insert_below = |section: &str, lines: &str| {
        let file = "/etc/prometheus/prometheus.yml";
        format!("cat >lines <<'END'\n{lines}\nEND\nsed -i '/^{section}:/r lines' {file}\n")
    };
    insert_below("rule_files", rules) + &insert_below("scrape_configs", scrape)
}

#[test]
#[ignore = "requires a package, and root: dist/build && cargo test --test slow -- --ignored hosts"]
fn installed_hosts_form_monitored_cluster() {
    let (hub, hosts) = bridged_hosts(5);
    let config = yaml_block("docs/install.md", "voters: [a, b, c]") + "\nmembership: {open: true}";
    let voter = VOTER.replace(
        "SHADOW\n",
        &documented_commands("docs/migration.md", "Compare before you switch"),
    );
    let voter = format!("cat >distributed_hosts.yaml <<'END'\n{config}\nEND\n{voter}");
    let monitor_script = MONITOR.replace("COMMANDS\n", &configure_prometheus());
    let scripts = [voter.as_str(), &voter, &voter, OBSERVER, &monitor_script];
    let mut systems: Vec<_> = hosts
        .iter()
        .zip(scripts)
        .map(|(host, script)| {
            System::boot(
                &["nsenter", &format!("--net={}", host.path())],
                &format!("{PREAMBLE}{script}"),
            )
        })
        .collect();
    let mut monitor = systems.pop().unwrap();
    let ready = poll_until(SCRIPT_TIMEOUT, || {
        let mut all_systems = systems.iter().chain([&monitor]);
        let any_exited = all_systems.clone().any(|system| !system.read("rc").is_empty());
        (any_exited || all_systems.all(|system| !system.read("ready").is_empty())).then_some(())
    });
    let all_systems = systems.iter().chain([&monitor]);
    let failures = all_systems.filter(|system| ready.is_none() || !system.read("rc").is_empty());
    let failures: Vec<_> = failures.map(|system| system.read("out")).collect();
    assert!(failures.is_empty(), "{}", failures.join("\n--\n"));
    monitor.write("cut", "");
    hub.set_cable(2, false);
    eprintln!("{}", monitor.wait());
    for mut system in systems {
        system.write("end", "");
        eprintln!("{}", system.wait());
    }
}
