//! "Restore from a backup" in `docs/recovery.md`, with the manual's own commands.

use super::disaster::{Kind, VOTERS, assert_warns_of_lost_voters, documented};
use super::{CONFIG, Site};
use support::systemd::coordinator::start_count;

/// Replaces the voters with new machines, and restores their backups there. `setup` must exit with
/// `status`. Returns its output on the first machine.
fn lose_voters_and_restore(site: &mut Site, status: u8) -> String {
    let backups = site
        .run_on_voters(&format!("{{ {}\n}} 2>/dev/null; base64 backup.tar", documented("tar -c")));
    site.lose(VOTERS);
    site.prepare_successors(&["a", "b", "c"]);

    for (machine, backup) in site.voters().iter().zip(backups) {
        machine.run(&format!("base64 -d >/root/backup.tar <<END\n{backup}\nEND"));
        machine.run(&documented("tar -x"));
        let config = site.list_hosts(&machine.run(&format!("cat {CONFIG}")));
        machine.run(&format!("cat >{CONFIG} <<'END'\n{config}END"));
    }

    let setup = documented("setup --node").replace("NAME", "$(hostname)");
    let mut outputs =
        site.run_on_voters(&format!("status=0; {setup} || status=$?; [ $status = {status} ]"));
    for output in &outputs {
        assert_warns_of_lost_voters(output);
        // After its timeout, `setup` would only have printed the first problem.
        assert_eq!(output.contains("remain to be restored"), status != 0, "{output}");
    }
    outputs.remove(0)
}

fn restore_with_the_worker(site: &mut Site) {
    site.machines[site.wait_leader()].run("ringrift-p2p work stop");
    site.machines[VOTERS].wait_until("ringrift-p2p status | grep 'stopped by an operator'");

    let output = lose_voters_and_restore(site, 69);
    assert!(output.contains("ringrift-p2p voters rescue"), "{output}");
    site.machines[0].wait_until("ringrift-p2p status | grep 'voters rescue`'");
    assert_warns_of_lost_voters(&site.machines[0].run(&documented("voters rescue\n")));
    site.wait_for_all_voters();
    site.machines[site.wait_leader()].run(&documented("end-quarantine"));
    site.apply_file();

    for machine in &site.machines {
        machine.wait_until("ringrift-p2p status | grep 'stopped by an operator'");
        assert_eq!(start_count(machine), 0);
    }
    site.machines[0].run("ringrift-p2p work start");
    site.assert_recovered();
}

fn restore_without_survivors(site: &mut Site, kind: Kind) {
    site.machines.pop().unwrap().power_off();
    if kind == Kind::Setup {
        let output = lose_voters_and_restore(site, 69);
        assert!(output.contains("ringrift-p2p voters init` on a"), "{output}");
        assert_warns_of_lost_voters(&site.machines[0].run(&documented("voters init")));
    } else {
        lose_voters_and_restore(site, 0);
    }
    site.assert_recovered();
}

#[test(part = "recipes")]
fn cluster_from_setup_is_restored_with_and_without_its_worker() {
    let mut site = Site::with_fleet(Kind::Setup);
    restore_with_the_worker(&mut site);
    restore_without_survivors(&mut site, Kind::Setup);
}

#[test(part = "systemd")]
fn cluster_from_a_file_is_restored_with_and_without_its_worker() {
    let mut site = Site::with_fleet(Kind::OwnFile);
    restore_with_the_worker(&mut site);
    restore_without_survivors(&mut site, Kind::OwnFile);
}
