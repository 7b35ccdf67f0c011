//! One run per slot under the real cron, anacron and timers, when a machine starts after the window.

use core::time::Duration;
use std::fs;

use super::site::{SETUP, Site};
use support::documents::recipe;
use support::harness::needs;
use support::poll_until;
use support::releases::previous_binary;
use support::systemd::machine::Machine;

/// Longer than the default window.
const LATE: &str = "sleep 33";

/// A minute for cron, and the delay.
const TIMEOUT: Duration = Duration::from_secs(180);

/// Runs a job that counts its runs, and notes when `once` has ended and what it has printed.
const INVOKE: &str = r#"PATH=/usr/local/bin:$PATH
ringrift-p2p once "$@" -- sh -c "echo >>/var/tmp/$1.runs" $ARGUMENT 2>/var/tmp/$1.mail
touch /var/tmp/$1.ended"#;

/// Defines `timer DIRECTORY JOB SETTINGS`, whose calendar last elapsed about an hour ago, while the
/// machine was off. It fires as soon as it is started.
const TIMER: &str = r#"
timer() {
    mkdir -p $1
    printf '[Service]\nType=oneshot\nExecStart=/usr/local/bin/invoke %s\n' $2 >$1/$2.service
    printf '[Timer]\nOnCalendar=%s\nPersistent=true\nAccuracySec=1s\n%s\n[Install]\nWantedBy=timers.target\n' \
        "$(cat /etc/slot)" "$3" >$1/$2.timer
}
missed() { install -D /dev/null $1; touch -d '3 days ago' $1; }
"#;

/// Starts what a boot would. The test bed has no logind, so the user's manager runs without a session.
const START_SCHEDULERS: &str = r"
systemctl start system.timer monotonic.timer
install -d -m 700 -o admin /run/admin
mkdir -p /run/systemd/system/user@.service.d
printf '[Service]\nPAMName=\nEnvironment=XDG_RUNTIME_DIR=/run/admin\n' >/run/systemd/system/user@.service.d/test.conf
systemctl daemon-reload
systemctl start --job-mode=ignore-dependencies user@$(id -u admin)
anacron -d -n cron.daily
touch /var/tmp/daily.ended
";

fn prepare(site: &Site) {
    let slot = site.machines[0].run("date -u -d '-1 hour' '+%T UTC'");
    for machine in &site.machines {
        machine.install("invoke", INVOKE);
        machine.run(&format!("echo '{slot}' >/etc/slot; rm -f /etc/cron.d/* /etc/cron.daily/*"));
    }
}

fn cluster() -> Site {
    needs(&["anacron", "cron", "run-parts"]);
    let site = Site::boot(2);
    site.create_cluster("", "");
    prepare(&site);
    site
}

#[track_caller]
fn wait_ended(machine: &Machine, job: &str) {
    let has_ended = || machine.try_run(&format!("test -e /var/tmp/{job}.ended")).0.then_some(());
    assert!(poll_until(TIMEOUT, has_ended).is_some(), "{job} has not ended on {}", machine.name);
}

/// Returns how often each machine has run the job, once all have invoked it.
#[track_caller]
fn runs(site: &Site, job: &str) -> Vec<String> {
    let mut counts = Vec::new();
    for machine in &site.machines {
        wait_ended(machine, job);
        counts.push(machine.run(&format!("cat /var/tmp/{job}.runs 2>/dev/null | wc -l")));
    }
    counts
}

/// Has cron run a job for the same minute on every machine, after these commands.
fn schedule_cron(site: &Site, delays: &[&str], lines: &[&str]) {
    let minute = site.machines[0].run("date -d '+80 seconds' '+%-M %-H * * *'");
    for (machine, delay) in site.machines.iter().zip(delays) {
        for line in lines {
            machine.run(&format!("echo '{minute} root {delay}; {line}' >>/etc/cron.d/jobs"));
        }
        machine.run(": >/etc/crontab; systemctl restart cron");
    }
}

#[test(part = "recipes")]
fn late_cron_line_is_skipped_without_mail_unless_it_has_no_slot() {
    needs(&["chronic"]);
    let site = cluster();
    let lines = [
        "/usr/local/bin/invoke plain",
        "flock /run/job timeout 1m /usr/local/bin/invoke wrapped",
        "chronic /usr/local/bin/invoke quiet",
        "ARGUMENT=$(hostname) /usr/local/bin/invoke differs",
        "/usr/local/bin/invoke within --within 30s",
        "echo other | xargs /usr/local/bin/invoke",
    ];
    schedule_cron(&site, &["true", LATE], &lines);

    for (job, late_runs) in [
        ("plain", "0"),
        ("wrapped", "0"),
        ("quiet", "0"),
        ("differs", "1"),
        ("within", "1"),
        ("other", "1"),
    ] {
        assert_eq!(runs(&site, job), ["1", late_runs], "{job}");
        assert_eq!(site.machines[1].run(&format!("cat /var/tmp/{job}.mail")), "");
    }
    site.machines[1].wait_until("journalctl -t ringrift-p2p | grep 'skipped job plain.*same slot'");
    site.machines[1]
        .wait_until("journalctl -t ringrift-p2p | grep 'job differs again.*another command line'");
}

#[test(part = "recipes")]
fn machine_that_boots_late_skips_what_anacron_and_timers_have_run() {
    const USER: &str = "/home/admin/.config/systemd/user";
    let mut site = cluster();
    let daily = recipe("Anacron and run-parts", "sh")
        .replace("/usr/local/bin/nightly", "tee -a /var/tmp/daily.runs </etc/slot");
    site.run_everywhere(&format!(
        "{TIMER}{daily}
         timer /etc/systemd/system system
         timer /etc/systemd/system monotonic OnActiveSec=1
         timer {USER} user
         missed /var/lib/systemd/timers/stamp-system.timer
         missed /home/admin/.local/share/systemd/timers/stamp-user.timer
         mkdir {USER}/timers.target.wants; ln -s ../user.timer {USER}/timers.target.wants
         chown -R admin /home/admin; rm -f /var/spool/anacron/*
         systemctl daemon-reload"
    ));
    site.machines[1].power_off();
    site.machines[0].run(START_SCHEDULERS);
    for job in ["system", "monotonic", "user"] {
        wait_ended(&site.machines[0], job);
    }
    site.machines[0].run(LATE);
    site.machines[1].power_on();
    site.machines[1].wait_until("ringrift-p2p leader");
    site.machines[1].run(START_SCHEDULERS);

    for (job, late_runs) in [("daily", "0"), ("system", "0"), ("user", "0"), ("monotonic", "1")] {
        assert_eq!(runs(&site, job), ["1", late_runs], "{job}");
    }

    // A start by hand belongs to no slot.
    site.machines[1].run("rm /var/tmp/system.ended; systemctl start system.service");
    assert_eq!(runs(&site, "system"), ["1", "1"]);
}

#[test(part = "recipes")]
fn slots_work_under_a_leader_of_the_previous_release() {
    needs(&["cron"]);
    let site = Site::boot(3);
    fs::copy(previous_binary(), site.machines[0].shared_path("old")).unwrap();
    site.machines[0].run("./old setup --new-cluster");
    for machine in &site.machines[1..] {
        let token = site.machines[0].run("ringrift-p2p invite --quiet");
        machine.run(&format!("{SETUP} --join {token}"));
    }
    prepare(&site);
    assert_eq!(site.wait_leader(), 0);

    schedule_cron(&site, &["sleep 8", "true", LATE], &["/usr/local/bin/invoke mixed"]);
    assert_eq!(runs(&site, "mixed"), ["0", "1", "0"]);
}
