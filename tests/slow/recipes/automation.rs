//! `docs/automation.md`: its commands and `examples/playbook.yml`, with real Ansible on machines
//! that run systemd. Only SSH is replaced, by `ssh.sh`.
//!
//! These tests take minutes, so only `.ci/run recipes` selects them.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};
use tempfile::TempDir;

use support::bridge::{Bridge, SUBNET_PREFIX, bridged_hosts};
use support::documents::{Markdown, file};
use support::harness::{needs, needs_root};
use support::net::Net;
use support::systemd::machine::Machine;
use support::systemd::workstation::CREATE_ADMIN;

const NAMES: [&str; 6] = ["a", "b", "c", "d", "e", "f"];

/// Provides the web server that the guide expects.
const START_NGINX: &str = "mkdir -p /var/log/nginx; systemctl start nginx";

/// Prints `ran` unless the cluster remembers an earlier run.
const JOB: &str = "ringrift-p2p once backup --within 1h -- echo ran 2>/dev/null";

/// Returns the code blocks in `language` below a heading of the guide.
#[track_caller]
fn blocks(heading: &str, language: &str) -> Vec<String> {
    let page = Markdown::read("docs/automation.md").replace("10.0.0.", SUBNET_PREFIX);
    page.section(heading).blocks(language)
}

#[track_caller]
fn commands(heading: &str) -> String {
    blocks(heading, "sh").concat()
}

/// The operator's machine, and the network of the machines that it manages.
struct Controller {
    home: TempDir,
    hub: Bridge,
    nets: Vec<Net>,
}

impl Controller {
    fn new() -> Self {
        needs_root();
        needs(&["ansible-playbook", "curl", "jq", "nginx", "setpriv", "sudo", "systemd-analyze"]);
        let (hub, nets) = bridged_hosts(6);
        let controller = Self { home: tempfile::tempdir().unwrap(), hub, nets };
        let binaries = controller.binaries();
        fs::create_dir_all(&binaries).unwrap();
        fs::copy(env!("CARGO_BIN_EXE_ringrift-p2p"), binaries.join("ringrift-p2p")).unwrap();
        let files = blocks("Install a cluster", "ini");
        controller.write("inventory.ini", &files[0]);
        controller.write("ansible.cfg", &files[1]);
        controller
    }

    fn binaries(&self) -> PathBuf {
        self.home.path().join(".cargo/bin")
    }

    fn write(&self, name: &str, contents: &str) {
        fs::write(self.home.path().join(name), contents).unwrap();
    }

    /// Boots a machine with an empty disk.
    fn boot(&self, name: &'static str) -> Machine {
        let index = NAMES.iter().position(|&known| known == name).unwrap();
        let machine = Machine::boot(name, &self.nets[index], &self.binaries());
        machine.run(CREATE_ADMIN);
        machine.run(START_NGINX);
        self.write(&format!("{SUBNET_PREFIX}{}", index + 1), &machine.init_pid().to_string());
        machine
    }

    /// Runs a script, and returns whether it succeeded and its output.
    fn try_run(&self, script: &str) -> (bool, String) {
        let home = self.home.path();
        let output = Command::new("nsenter")
            .arg(format!("--net={}", self.hub.net().path()))
            .args(["bash", "-ec", &format!("exec 2>&1; PATH=~/.cargo/bin:$PATH\n{script}")])
            .current_dir(home)
            .env("HOME", home)
            .env("LC_ALL", "C.UTF-8")
            .env("MACHINES", home)
            .env("ANSIBLE_SSH_EXECUTABLE", file("tests/support/systemd/ssh.sh"))
            .env("ANSIBLE_SSH_TRANSFER_METHOD", "piped")
            .env("ANSIBLE_PIPELINING", "true")
            .stdin(Stdio::null())
            .output()
            .unwrap();
        (output.status.success(), String::from_utf8_lossy(&output.stdout).into_owned())
    }

    #[track_caller]
    fn run(&self, script: &str) -> String {
        let (succeeded, output) = self.try_run(script);
        assert!(succeeded, "{script}\n{output}");
        output
    }

    /// Runs the playbook, which must fail with `reason` before it changes anything.
    #[track_caller]
    fn assert_refuses(&self, reason: &str) {
        let (succeeded, output) = self.try_run("ansible-playbook playbook.yml");
        assert!(
            !succeeded && output.contains(reason) && !output.contains("changed: ["),
            "{output}"
        );
    }
}

/// Returns the machines that the recap of a playbook run shows as unchanged.
fn unchanged(output: &str) -> Vec<&str> {
    let recaps = output.lines().filter(|line| line.contains(" changed=0 "));
    recaps.filter_map(|line| line.split(' ').next()).collect()
}

/// Waits until exactly these machines are the voters, and they report no problem.
#[track_caller]
fn wait_healthy(machines: [&Machine; 3]) {
    let names = machines.map(|machine| machine.name);
    for machine in machines {
        machine.wait_until(&format!(
            "ringrift-p2p status
             ringrift-p2p voters --json | jq -en 'input | [.voters[].node_id] == {names:?} and .survives == 1'
             ringrift-p2p status --json | jq -en 'input | .problems == []'
             ringrift-p2p status | grep '^web .* passing  *to '"
        ));
    }
}

fn node_pid(machine: &Machine) -> String {
    machine.run("systemctl show -P MainPID ringrift-p2p")
}

#[test(part = "recipes")]
fn playbook_installs_booted_machines_and_reruns_without_changes() {
    let controller = Controller::new();
    let [a, b, c] = ["a", "b", "c"].map(|name| controller.boot(name));
    let script = commands("Install a cluster");
    let output =
        controller.run(&script.replace("ansible-playbook", "ansible-playbook -vvv --diff"));
    wait_healthy([&a, &b, &c]);
    assert_eq!(a.run("ringrift-p2p status --json | jq -r .gossip.plaintext"), "deny");
    let key = a.run("grep -xE '[0-9a-f]{64}' /etc/ringrift/keys");
    assert!(!output.contains(&key), "the key was logged");

    // The playbook must not take the key away from another user.
    c.run("ringrift-p2p setup --user admin -- sleep infinity");

    let pids = [&a, &b, &c].map(node_pid);
    let output = controller.run(&commands("Apply a change"));
    assert_eq!(unchanged(&output), ["a", "b", "c"], "{output}");
    assert_eq!([&a, &b, &c].map(node_pid), pids);

    // The vault no longer has the cluster's key, as after `rollout key`.
    let other_key = controller.run("ringrift-p2p keygen | tail -n 1");
    controller
        .write("group_vars/ringrift.yml", &format!("ringrift_gossip_key: '{}'", other_key.trim()));
    controller.assert_refuses("The leader has none of the keys");
    controller.run("ansible-playbook playbook.yml -e ringrift_replace_key=true");
    assert_eq!(a.run("cat /etc/ringrift/keys"), other_key.trim());
}

#[test(part = "recipes")]
fn playbook_accepts_a_bare_inventory_and_refuses_a_malformed_key() {
    let controller = Controller::new();
    let machines = ["a", "b", "c"].map(|name| controller.boot(name));
    controller.write("a", &machines[0].init_pid().to_string());
    for machine in &machines {
        machine.run(&format!("echo {SUBNET_PREFIX}1 a >>/etc/hosts"));
    }
    controller
        .write("inventory.ini", &format!("[ringrift]\na\n{SUBNET_PREFIX}2\n{SUBNET_PREFIX}3\n"));
    controller.run("ringrift-p2p example playbook.yml >playbook.yml");
    controller.run("echo password >.vault-password; mkdir group_vars");
    let set_keys = |keys: &str| {
        controller.write("group_vars/ringrift.yml", &format!("ringrift_gossip_key: {keys:?}"));
    };

    let key = controller.run("ringrift-p2p keygen | tail -n 1").trim().to_owned();
    set_keys(&format!("  {key} # pasted with its indentation\n"));
    controller.run("ansible-playbook playbook.yml -e ringrift_new_cluster=true");
    for machine in &machines {
        machine.wait_until("ringrift-p2p voters --json | jq -en 'input | .survives == 1'");
    }
    let output = controller.run("ansible-playbook playbook.yml");
    assert_eq!(unchanged(&output).len(), 3, "{output}");

    for malformed in ["", &key[1..], &format!("{key}\n{}", &key[1..])] {
        set_keys(malformed);
        controller.assert_refuses("ringrift_gossip_key is missing or malformed");
    }
}

#[test]
#[ignore = "boots systemd as root, for minutes: cargo test --test slow automation -- --ignored"]
fn playbook_rebuilds_the_first_machine_and_replaces_all() {
    let controller = Controller::new();
    let [a, b, c] = ["a", "b", "c"].map(|name| controller.boot(name));
    controller.run(&commands("Install a cluster"));
    assert_eq!(a.run(JOB), "ran");

    drop(a);
    let a = controller.boot("a");
    let output = controller.run(&commands("Rebuild a machine"));
    assert_eq!(unchanged(&output), ["b", "c"], "{output}");
    wait_healthy([&a, &b, &c]);
    assert_eq!(a.run(JOB), "");

    // The old machines must not leave the inventory before they are replaced.
    let [d, e, f] = ["d", "e", "f"].map(|name| controller.boot(name));
    let inventory = &blocks("Replace all machines", "ini")[0];
    controller.write("inventory.ini", inventory);
    controller.run("sed -i '/^a /d' inventory.ini");
    controller.assert_refuses("Keep a in the inventory");
    controller.run("sed -i '/^[bc] /d' inventory.ini");
    controller.assert_refuses("None of these machines knows a leader");

    controller.write("inventory.ini", inventory);
    controller.run(&commands("Replace all machines"));
    for mut old in [a, b, c] {
        old.power_off();
        d.run("ringrift-p2p leader");
    }
    controller.run("sed -i '/^[abc] /d' inventory.ini; ansible-playbook playbook.yml");
    wait_healthy([&d, &e, &f]);
    assert_eq!(d.run(JOB), "");

    let invalid_key = "ansible-playbook playbook.yml -e ringrift_gossip_key=invalid";
    let (succeeded, output) = controller.try_run(invalid_key);
    assert!(!succeeded && unchanged(&output) == ["d", "e", "f"], "{output}");

    // Trailing bytes make a different build.
    controller.run("printf upgraded >>.cargo/bin/ringrift-p2p; ansible-playbook playbook.yml");
    for machine in [&d, &e, &f] {
        assert_eq!(machine.run(&format!("tail -c 8 /proc/{}/exe", node_pid(machine))), "upgraded");
    }
}

#[test]
#[ignore = "boots systemd as root, for minutes: cargo test --test slow automation -- --ignored"]
fn setup_replaces_all_machines_and_shutdowns_release_the_lock() {
    let controller = Controller::new();
    let [a, b, c] = ["a", "b", "c"].map(|name| controller.boot(name));
    a.run("/tmp/dist/ringrift-p2p setup --new-cluster");
    let token = a.run("ringrift-p2p invite --quiet");
    for machine in [&b, &c] {
        machine.run(&format!("/tmp/dist/ringrift-p2p setup --join {token}"));
    }
    assert_eq!(a.run(JOB), "ran");
    install_trainer(&a);
    a.wait_until("test -e /run/training");

    let [d, e, f] = [(a, "d"), (b, "e"), (c, "f")].map(|(mut old, name)| {
        let new = controller.boot(name);
        let script = Markdown::read("docs/operations.md")
            .section("Replace a machine")
            .block("sh")
            .replace("--replace c", &format!("--replace {}", old.name))
            .replace("TOKEN", &old.run("ringrift-p2p invite --quiet"));
        new.run(&format!("cd /tmp/dist\n{script}"));
        new.run("ringrift-p2p lock web --health http://localhost/ --install");
        install_trainer(&new);
        old.power_off();
        new
    });
    wait_healthy([&d, &e, &f]);
    assert_eq!(f.run(JOB), "");
    // This is long before the end of the TTL.
    d.wait_until("test -e /run/training");
}

/// Installs a program whose checkpoint takes longer than the shutdown of a node.
fn install_trainer(machine: &Machine) {
    machine
        .install("train.py", "trap 'sleep 3; exit' TERM; touch /run/training; sleep 3600 & wait");
    let command = Markdown::read("docs/locks.md").section("Choose a TTL").block("sh");
    machine.run(&format!("cd /usr/local/bin; {command}"));
}
