//! The recipe "Anacron and run-parts", with the real anacron.

use super::{cluster, recipe_commands};
use crate::recipes::site::Site;
use support::harness::needs;
use support::systemd::machine::Machine;
use support::wait_for;

fn apply(recipe: &str, job: &str) -> Site {
    needs(&["anacron", "faketime", "run-parts"]);
    let site = cluster();
    for machine in &site.machines {
        machine.run("rm -f /etc/cron.daily/* /var/spool/anacron/*; touch /tmp/runs");
        machine.install("nightly", job);
        machine.paste(recipe);
    }
    site
}

/// Runs anacron on a day of next month, such as `12 02:06`. No clock is set.
fn run_anacron(machine: &Machine, time: &str) {
    let month = "$(date -d \"$(date +%Y-%m-15) next month\" +%Y-%m)";
    machine.run(&format!("faketime --exclude-monotonic {month}-'{time}' anacron -d -n cron.daily"));
}

/// One leader would also compare the real time between two invocations, which is only seconds here.
fn change_leader(site: &Site) {
    let old = site.wait_leader();
    site.machines[old].wait_until("ringrift-p2p step-down");
    wait_for("another leader", || (site.wait_leader() != old).then_some(()));
}

#[test(part = "recipes")]
fn job_runs_once_a_day_whenever_the_machines_boot() {
    let site = apply(&recipe_commands("Anacron and run-parts"), "date '+%d %H:%M' >>/tmp/runs");
    let invocations: [&[(usize, &str)]; 6] = [
        &[(0, "10 07:37"), (1, "10 07:37"), (2, "10 07:37")],
        // All machines reboot in the night.
        &[(0, "11 02:06"), (1, "11 02:21"), (2, "11 02:36")],
        // All are off until late, and one until the next day.
        &[(0, "12 23:40"), (1, "12 23:50")],
        &[(0, "13 00:06"), (1, "13 00:06")],
        &[(2, "13 22:00")],
        &[(2, "14 07:37"), (0, "14 07:37"), (1, "14 07:37")],
    ];
    for group in invocations {
        for &(machine, time) in group {
            run_anacron(&site.machines[machine], time);
        }
        change_leader(&site);
    }

    let runs = [0, 1, 2].map(|machine| site.machines[machine].run("cat /tmp/runs"));
    assert_eq!(runs, ["10 07:37\n11 02:06\n12 23:40\n13 00:06", "", "14 07:37"]);
}

#[test(part = "recipes")]
fn job_runs_on_a_day_without_a_midnight() {
    let site = apply(&recipe_commands("Anacron and run-parts"), "date +%z >>/tmp/runs");

    // This zone moves from 00:00 to 01:00 on 5 September 2027.
    let zone = "TZ=STD0DST,M9.1.0/0,M4.1.0/0";
    for (machine, time) in site.machines.iter().zip(["07:37", "09:00"]) {
        machine.run(&format!(
            "{zone} faketime --exclude-monotonic '2027-09-05 {time}' anacron -d -n cron.daily"
        ));
        change_leader(&site);
    }
    let runs = [0, 1].map(|machine| site.machines[machine].run("cat /tmp/runs"));
    assert_eq!(runs, ["+0100", ""]);
}

#[test(part = "recipes")]
fn hung_job_does_not_hold_up_the_other_machines() {
    let recipe = recipe_commands("Anacron and run-parts").replace("--wait 2h", "--wait 2s");
    let site = apply(&recipe, "echo >>/tmp/runs; exec sleep infinity");
    let [a, b] = [0, 1].map(|machine| &site.machines[machine]);
    a.run("systemd-run anacron -d -n cron.daily");
    a.wait_until("test -s /tmp/runs");

    b.install("other", "touch /tmp/other");
    b.run("cp /usr/local/bin/other /etc/cron.daily; systemd-run anacron -d -n cron.daily");
    b.wait_until("test -e /tmp/other");
    assert_eq!(b.run("cat /tmp/runs"), "");
}

/// Starts Debian's unit, which waits for its jobs at shutdown, without anacron's usual delay.
const START_UNIT: &str = r"
sed -i -E '/cron.(weekly|monthly)/d; s/^1\s+5\s/1 0 /' /etc/anacrontab
systemctl start anacron
";

#[test(part = "recipes")]
fn waiting_machine_shuts_down_and_interrupted_job_moves() {
    let job = "echo >>/tmp/runs; exec sleep infinity";
    let mut site = apply(&recipe_commands("Anacron and run-parts"), job);
    site.machines[0].run(START_UNIT);
    site.machines[0].wait_until("test -s /tmp/runs");
    for waiter in &site.machines[1..] {
        waiter.run(START_UNIT);
        waiter.wait_until("pgrep -f '^[^ ]*ringrift-p2p once'");
    }

    site.machines[2].reboot();
    site.machines[2].wait_until("ringrift-p2p leader");
    assert_eq!(site.machines[1].run("wc -l </tmp/runs"), "0");

    site.machines[0].power_off();
    site.machines[1].wait_until("test -s /tmp/runs");
}

/// A container cannot provoke an OOM kill, so the job prints the policy of its scope.
#[test(part = "recipes")]
fn scope_survives_an_oom_kill_where_systemd_allows_that() {
    let job = r#"systemctl show -P OOMPolicy "$(sed -n 's#^0::.*/##p' /proc/self/cgroup)""#;
    let site = apply(&recipe_commands("Anacron and run-parts"), job);
    let a = &site.machines[0];
    assert_eq!(a.run("/etc/cron.daily/nightly"), "continue");

    // Before version 253, systemd may reject the setting. Anacron would mail any message.
    a.install(
        "systemd-run",
        r#"case $* in *OOMPolicy=*) echo Unknown assignment >&2; exit 1 ;; esac
           exec /usr/bin/systemd-run "$@""#,
    );
    a.install("nightly", "echo ran");
    assert_eq!(a.run("sed 's/ nightly -- / second -- /' /etc/cron.daily/nightly | sh"), "ran");
}

#[test(part = "recipes")]
fn job_keeps_its_environment() {
    let site = apply(&recipe_commands("Anacron and run-parts"), "echo $HOME $OWN $(nice); exit 3");
    let script = "OWN=value nice -n 7 /etc/cron.daily/nightly 2>/dev/null || echo status $?";
    assert_eq!(site.machines[0].run(script), "/root value 7\nstatus 3");
}
