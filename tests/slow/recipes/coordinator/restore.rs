//! "Restore from a backup" in `docs/recovery.md`, with the manual's own commands.

use std::thread;

use super::{SETUP, Site};
use support::documents::Markdown;
use support::systemd::coordinator::{self, SETUP_ARGUMENTS, running_version, start_count};
use support::systemd::machine::Machine;
use support::wait_for;

const VOTERS: usize = 3;

/// Returns the manual's commands that contain `text`, to be run in a directory that has the binary.
fn documented(text: &str) -> String {
    let commands = Markdown::read("docs/recovery.md").block_with("sh", text);
    format!("cd /root; ln -sf /tmp/dist/ringrift-p2p; {commands}")
}

/// Runs a script on all voters at once, because `setup` waits for the other machines.
fn on_all_voters(site: &mut Site, script: &str) {
    thread::scope(|scope| {
        for machine in &mut site.machines[..VOTERS] {
            scope.spawn(move || machine.run(script));
        }
    });
}

fn wait_for_all_voters(site: &Site) {
    site.machines[0].wait_until(
        "sleep 0.5; set -o pipefail; curl -s localhost:8770/voters |
         jq -e '.leader_id and ([.voters[] | select(.problem == null)] | length == 3)'",
    );
}

/// Replaces the voters with new machines, and restores their backups there.
fn lose_voters_and_restore(site: &mut Site) {
    let mut backups = Vec::new();
    for machine in &mut site.machines[..VOTERS] {
        machine.run(&documented("tar -c"));
        backups.push(machine.run("base64 /root/backup.tar"));
    }
    site.machines[..VOTERS].iter().for_each(Machine::begin_power_off);
    site.machines[..VOTERS].iter_mut().for_each(Machine::wait_powered_off);

    for (index, backup) in backups.iter().enumerate() {
        let name = site.machines[index].name;
        let machine = Machine::boot_with_disk(name, &site.nets[index], site.binary.path());
        coordinator::install(&machine);
        machine.run(&format!("base64 -d >/root/backup.tar <<END\n{backup}\nEND"));
        site.machines[index] = machine;
    }

    // As the manual says, `setup` fails with status 69 while there is no leader.
    let restore = documented("tar -x").replace("NAME", "$(hostname)");
    on_all_voters(site, &format!("{} || [ $? = 69 ]", restore.trim_end()));
}

/// Restores a cluster whose work is stopped, first with its worker and then without.
fn restore_twice(mut site: Site, needs_init: bool) {
    wait_for_all_voters(&site);
    site.machines[site.wait_leader()].run("ringrift-p2p work stop");
    site.machines[VOTERS].wait_until("ringrift-p2p status | grep 'stopped by an operator'");

    lose_voters_and_restore(&mut site);
    site.machines[VOTERS].wait_until("ringrift-p2p status | grep 'voters rescue`'");
    site.machines[0].run(&documented("voters rescue\n"));
    wait_for_all_voters(&site);
    site.machines[site.wait_leader()].run(&documented("end-quarantine"));
    for machine in &site.machines {
        machine.wait_until("ringrift-p2p status | grep 'stopped by an operator'");
        assert_eq!(start_count(machine), 0);
    }
    site.machines[VOTERS].wait_until("ringrift-p2p lock -n restored -- true");

    site.machines.pop().unwrap().power_off();
    lose_voters_and_restore(&mut site);
    if needs_init {
        site.machines[0].run(&documented("voters init"));
    }
    wait_for_all_voters(&site);
    wait_for("the coordinator to serve", || site.machines.iter().find_map(running_version));
}

fn boot() -> Site {
    let site = Site::boot(4);
    site.machines[..VOTERS].iter().for_each(coordinator::install);
    site
}

#[test(part = "recipes")]
fn cluster_from_setup_is_restored_with_and_without_its_worker() {
    let site = boot();
    site.machines[0].run(&format!("{SETUP} --new-cluster {SETUP_ARGUMENTS}"));
    let token = site.machines[0].run("ringrift-p2p invite --quiet");
    for machine in &site.machines[1..VOTERS] {
        machine.run(&format!("{SETUP} --join {token} {SETUP_ARGUMENTS}"));
    }
    site.machines[VOTERS].run(&format!("{SETUP} --join {token} --non-voting"));
    restore_twice(site, true);
}

#[test(part = "systemd")]
fn cluster_from_a_file_is_restored_with_and_without_its_worker() {
    let mut site = boot();
    let mut file = String::from("voters: [a, b, c]\nhosts:\n");
    for machine in &site.machines {
        let address = machine.run("hostname -I | cut -d' ' -f1");
        file += &format!("  {}: {{address: {address}}}\n", machine.name);
    }

    let install = format!("echo '{file}' >/root/hosts.yaml; {SETUP} --config /root/hosts.yaml");
    on_all_voters(&mut site, &format!("{install} {SETUP_ARGUMENTS}"));
    site.machines[VOTERS].run(&format!("{install} --non-voting"));
    restore_twice(site, false);
}
