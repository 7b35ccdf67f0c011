//! Follows `docs/cloud.md`, `docs/membership.md`, `docs/hooks.md` and `docs/reference/setup.md` verbatim,
//! under systemd.

use std::fs;
use tempfile::TempDir;

use super::booted_keepalived::START_NGINX;
use support::bridge::{Bridge, bridged_hosts};
use support::documents::{Markdown, all_blocks};
use support::harness::{needs, needs_root};
use support::net::Net;
use support::systemd::machine::Machine;
use support::wait_for;

/// A provider that requires credentials, and rejects a redundant assignment.
const PROVIDER_CLI: &str = r#"[ -n "$PROVIDER_TOKEN" ] || exit 1
case $2 in
    show) cut -d " " -f 4 /dev/shm/call ;;
    assign) [ ! -e /dev/shm/call ] && echo "$*" >/dev/shm/call ;;
esac"#;

/// The machines a, b and c, of which only a has been set up.
struct Site {
    machines: [Machine; 3],
    join_token: String,
    _network: (Bridge, Vec<Net>),
    _binary: TempDir,
}

impl Site {
    fn boot() -> Self {
        needs_root();
        needs(&["curl", "jq", "nsenter", "setpriv", "systemd-analyze", "unshare"]);
        let binary = tempfile::tempdir().unwrap();
        fs::copy(env!("CARGO_BIN_EXE_ringrift-p2p"), binary.path().join("ringrift-p2p")).unwrap();
        let network = bridged_hosts(3);
        let machines = [("a", 0), ("b", 1), ("c", 2)]
            .map(|(name, host)| Machine::boot(name, &network.1[host], binary.path()));
        machines[0].run("/tmp/dist/ringrift-p2p setup --new-cluster");
        let join_token = machines[0].run("ringrift-p2p invite --quiet");
        Self { machines, join_token, _network: network, _binary: binary }
    }

    fn run_everywhere(&self, script: &str) {
        for machine in &self.machines {
            machine.run(script);
        }
    }
}

#[track_caller]
fn wait_for_output(machine: &Machine, script: &str, expected: &str) {
    machine.wait_until(&format!("sleep 0.1; output=$({script}); [ \"$output\" = '{expected}' ]"));
}

#[test(part = "recipes")]
fn cloud_guide_sends_clients_to_the_healthy_holder() {
    needs(&["nginx"]);
    let [create, forward, fetch, balancer_check, claim_script, credentials, add_claim, stop_server] =
        all_blocks("docs/cloud.md", "sh");
    let site = Site::boot();
    for machine in &site.machines[1..] {
        machine.run(&format!("/tmp/dist/ringrift-p2p setup --join {}", site.join_token));
    }
    for machine in &site.machines {
        machine.install("provider-cli", PROVIDER_CLI);
        machine.install("assign-floating-ip", &claim_script);
    }
    for step in [START_NGINX, &create, &forward, &credentials, &add_claim] {
        site.run_everywhere(step);
    }

    let mut healthy: Vec<&Machine> = site.machines.iter().collect();
    while healthy.len() > 1 {
        let find_holder = || healthy.iter().position(|machine| machine.try_run(&balancer_check).0);
        let holder = healthy.remove(wait_for("a healthy holder", find_holder));
        let call = format!("floating-ip assign web {}", holder.name);
        wait_for_output(holder, "cat /dev/shm/call", &call);
        holder.run(&format!("RINGRIFT_NODE_ID={} assign-floating-ip", holder.name));
        for machine in &site.machines {
            wait_for_output(machine, &fetch, holder.name);
        }
        healthy[0].assert_fails(&balancer_check, "503");
        holder.run(&stop_server);
    }
}

#[test(part = "systemd")]
fn membership_guide_tracks_the_workers() {
    let [join, list_h100, relabel, script, watch, first_boot] =
        all_blocks("docs/membership.md", "sh");
    let site = Site::boot();
    let [a, b, c] = &site.machines;
    b.run(&format!("cd /tmp/dist; {}", join.replace("TOKEN", &site.join_token)));
    wait_for_output(a, &list_h100, "b");

    a.install("update-workers", &script);
    a.run(&format!("systemd-run --working-directory /usr/local/bin {watch}"));
    wait_for_output(a, "cat /usr/local/bin/workers", "10.99.0.2");

    let files = a.run("tar -cC /etc/ringrift distributed_hosts.yaml keys | base64");
    c.run("mkdir -p /etc/ringrift");
    c.run(&format!("echo '{files}' | base64 -d | tar --no-same-owner -xC /etc/ringrift"));
    c.run(&format!("cd /tmp/dist; {first_boot}"));
    wait_for_output(a, &list_h100, "b\nc");

    b.run(&relabel);
    wait_for_output(a, &list_h100, "c");
    assert_eq!(a.run("curl -s localhost:8770/status | jq -r '.voters | keys[]'"), "a");

    b.run("systemctl stop ringrift-p2p");
    wait_for_output(a, "cat /usr/local/bin/workers", "");
}

#[test(part = "systemd")]
fn exec_drop_in_keeps_the_orchestrators_process_name() {
    needs(&["pkill"]);
    let [drop_in] = all_blocks("docs/hooks.md", "ini");
    let site = Site::boot();
    let a = &site.machines[0];
    a.install("myapp", "while sleep 60; do :; done");
    a.run(&format!(
        "mkdir -p /srv/app /etc/systemd/system/ringrift-p2p.service.d
         echo '{drop_in}' >/etc/systemd/system/ringrift-p2p.service.d/override.conf
         systemctl daemon-reload
         systemctl restart ringrift-p2p"
    ));
    a.wait_until("pgrep -x myapp");

    a.run("pkill -f p2p_orchestrator");
    wait_for_output(a, "systemctl show -P NRestarts ringrift-p2p", "1");
    a.wait_until("pgrep -x myapp");
}

#[test(part = "recipes")]
fn node_runs_from_a_moved_data_directory() {
    let site = Site::boot();
    for machine in &site.machines[1..] {
        machine.run(&format!("/tmp/dist/ringrift-p2p setup --join {}", site.join_token));
    }
    let [a, b, c] = &site.machines;
    let page = Markdown::read("docs/reference/setup.md");
    let block = page.section("Move the data directory").block("sh");

    c.assert_fails(&block, "No such file");
    c.run("systemctl is-active ringrift-p2p");

    b.run("mkdir /srv/ringrift; mount -t tmpfs -o nr_inodes=2 full /srv/ringrift");
    b.assert_fails(&block, "No space left");
    b.run("systemctl is-active ringrift-p2p; test -s /var/lib/ringrift-p2p/b/votes");
    b.assert_fails(&block, "already exists");
    b.run("umount /srv/ringrift; rmdir /srv/ringrift");

    b.run(&format!("umask 077\n{block}"));
    b.assert_fails(&block, "already been moved");

    a.wait_until("ringrift-p2p transfer b");
    b.run("ringrift-p2p lock -w 30s moved -- true; test -s /srv/ringrift/b/votes");
    b.run("test -L /var/lib/ringrift-p2p/b");
}
