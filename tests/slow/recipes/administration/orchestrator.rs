//! `docs/migration.md`, with a mock of `p2p_orchestrator.py`.

use super::commands;
use super::copies::{Copies, process_file};
use super::routine::{Administrator, Placement, Program};
use crate::recipes::site::Site;
use support::bridge::SUBNET_PREFIX;
use support::documents::{Markdown, text};

pub(super) const PAGE: &str = "docs/migration.md";
pub(super) const KEEP: &str = "Keep the old program for its jobs";
const LEADER_UNIT: &str = "ringrift-python-leader";
const COMMAND: &str = "/usr/bin/python3 /srv/p2p_orchestrator.py --node-id %H";
const EXAMPLES: &str = "/usr/share/doc/ringrift-p2p/examples";

fn is_orchestrator(pid: u32) -> bool {
    process_file(pid, "cmdline").starts_with("/usr/bin/python3\0/srv/p2p_orchestrator.py")
}

fn is_coordinator(pid: u32) -> bool {
    is_orchestrator(pid) && process_file(pid, "environ").contains("RINGRIFT_IS_COORDINATOR=true")
}

fn write_everywhere(site: &Site, path: &str, content: &str) {
    site.run_everywhere(&format!("mkdir -p $(dirname {path}); cat >{path} <<'END'\n{content}END"));
}

/// Starts the old program, and renames its service.
fn start_orchestrator(site: &Site, config: &str) {
    let unit = format!(
        "[Service]\nWorkingDirectory=/srv\nExecStart={COMMAND}\nRestart=always\nTimeoutStopSec=200ms\n\
         [Install]\nWantedBy=multi-user.target\n"
    );
    write_everywhere(site, "/etc/systemd/system/ringrift-p2p.service", &unit);
    write_everywhere(site, "/srv/p2p_orchestrator.py", &text("tests/support/p2p_orchestrator.py"));
    let config = config.replace("10.0.0.", SUBNET_PREFIX);
    write_everywhere(site, "/home/admin/distributed_hosts.yaml", &config);
    site.run_everywhere("systemctl enable --now ringrift-p2p; cp /tmp/dist/ringrift-p2p ~admin");

    site.paste_everywhere(
        &Markdown::read(PAGE).block_with("sh", "mv /etc/systemd/system/ringrift-p2p"),
    );
}

/// Does what the page asks for before it installs the leader service.
pub(super) fn prepare_to_keep(site: &Site, config: &str) {
    start_orchestrator(site, config);

    // These files stand in for the package, which only the part `package` builds.
    for name in ["python-leader.sh", "python-leader.conf", "run-as-root.conf"] {
        write_everywhere(site, &format!("{EXAMPLES}/{name}"), &text(&format!("examples/{name}")));
    }
    write_everywhere(
        site,
        "/lib/systemd/system/ringrift-p2p.service",
        &text("config/systemd/ringrift-p2p.service"),
    );
    site.run_everywhere("cp /tmp/dist/ringrift-p2p /usr/bin; useradd --system ringrift-p2p");
}

/// Returns the blocks that install the node and the leader service.
pub(super) fn keep_blocks() -> Vec<String> {
    let mut blocks = Markdown::read(PAGE).section(KEEP).replace("sudo apt-get", ": ").blocks("sh");
    blocks.retain(|block| !block.starts_with("grep"));
    blocks
}

fn keep_orchestrator() -> Administrator<Copies> {
    let site = Site::boot(3);
    let config = Markdown::read(PAGE).section(KEEP).block("yaml");
    prepare_to_keep(&site, &(config + "election.failback: false\n"));

    site.paste_everywhere(&keep_blocks().concat());
    let copies = Copies::watch(&site, is_coordinator);
    Administrator::new(site, copies, Placement::Leader)
}

/// A stray start of the leader's service must not leave a follower without its own.
fn expect_orchestrators(site: &Site) {
    for machine in &site.machines {
        machine.wait_until("curl -sf localhost:8770/status");
    }
}

#[test(part = "recipes")]
fn kept_orchestrator_survives_administration() {
    let mut administrator = keep_orchestrator();
    administrator.run_routine(&Program { unit: LEADER_UNIT, command: COMMAND, reinstall: "true" });
    expect_orchestrators(&administrator.site);

    for unit in ["ringrift-python", "ringrift-p2p"] {
        administrator.run(&format!("systemctl reset-failed; systemctl restart {unit}"));
        expect_orchestrators(&administrator.site);
    }

    administrator.run(&format!("systemctl revert {LEADER_UNIT} ringrift-p2p"));
    administrator.crash_node_and_start(LEADER_UNIT);
    expect_orchestrators(&administrator.site);
    administrator.hand_over();
}

/// With jq 1.6, `jq -e` takes the output of a failed request for a reply.
#[test(part = "recipes")]
fn orchestrator_is_not_notified_while_the_node_is_down() {
    let site = Site::boot(1);
    let a = &site.machines[0];
    a.install("python-leader", &text("examples/python-leader.sh"));
    a.install("curl", "echo \"$*\" >>/tmp/requests; exit 7");

    a.assert_fails("MAINPID=999999 python-leader", "kill");
    let requests = a.run("cat /tmp/requests");
    assert!(requests.contains("8771/leader") && !requests.contains("8770"), "{requests}");
}

#[test(part = "recipes")]
fn orchestrator_stays_off_after_a_full_switch() {
    let page = Markdown::read(PAGE);
    let hosts = "a: {address: 10.0.0.1}, b: {address: 10.0.0.2}, c: {address: 10.0.0.3}";
    let mut site = Site::boot(3);
    start_orchestrator(&site, &format!("voters: [a, b, c]\nhosts: {{{hosts}}}\n"));
    let [stop, install] = page.section("Switch").blocks("sh").try_into().unwrap();
    site.paste_everywhere(&stop.replace("pgrep", "! pgrep"));
    site.paste_everywhere(&install);

    for machine in &mut site.machines {
        machine.try_run("systemctl revert ringrift-python; systemctl enable ringrift-python");
        machine.power_off();
        machine.power_on();
        machine.wait_until("systemctl is-active multi-user.target; ringrift-p2p leader");
        machine.assert_fails("systemctl restart ringrift-python", "not found");
    }

    site.paste_everywhere(&commands(&page, "Switch back"));
    for machine in &site.machines {
        machine.wait_until("curl -sf localhost:8770/status | grep is_coordinator");
    }
}
