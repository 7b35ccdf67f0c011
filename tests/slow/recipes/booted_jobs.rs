//! Runs the recipes for scheduled jobs verbatim, under systemd and with an admin token.

use support::documents::recipe;
use support::harness::needs;
use support::systemd::machine::{Machine, Pair};
use support::wait_for;

fn run_count(machine: &Machine, job: &str) -> usize {
    let count = machine.run(&format!("cat /tmp/{job}.runs 2>/dev/null | wc -l"));
    count.parse().unwrap()
}

/// Returns the user, node and outcome of each recorded run, newest first for each user.
fn history(machine: &Machine, job: &str) -> String {
    let filter = r#"[.jobs[].runs[] | "\(.user) \(.node) \(.outcome)"] | join(", ")"#;
    machine.run(&format!("curl -s localhost:8770/jobs/{job} | jq -r '{filter}'"))
}

/// Makes the recipe's timer elapse shortly after it is started. A calendar time could pass before
/// a busy machine has installed the timer.
fn elapsing_soon(recipe: &str) -> String {
    assert!(recipe.contains("OnCalendar=03:00"), "{recipe}");
    recipe.replace("OnCalendar=03:00", "OnActiveSec=2s")
}

#[track_caller]
fn wait_succeeded(machine: &Machine, job: &str) {
    let property = |name| format!("$(systemctl show -P {name} {job}.service)");
    machine.wait_until(&format!("[ {} != 0 ]", property("ExecMainExitTimestampMonotonic")));
    machine.run(&format!("[ {} = success ]", property("Result")));
}

#[test(part = "systemd")]
fn timer_job_moves_when_its_machine_shuts_down() {
    // Like a job that writes a checkpoint, it exits with status 0 when it is interrupted.
    const JOB: &str = "trap 'exit 0' TERM
echo >>/tmp/nightly.runs
until [ -e /tmp/finish ]; do sleep 0.1; done";
    let pair = Pair::boot();
    let [a, b] = &pair.machines;
    let recipe = elapsing_soon(&recipe("systemd timer", "sh"));
    for machine in [a, b] {
        machine.install("nightly", JOB);
        machine.run(&recipe);
    }
    for machine in [a, b] {
        machine.wait_until("[ $(systemctl show -P ActiveState nightly.service) = activating ]");
    }
    let (runner, waiter) = wait_for("the job to start", || {
        [(a, b), (b, a)].into_iter().find(|(machine, _)| run_count(machine, "nightly") > 0)
    });
    assert_eq!(run_count(waiter, "nightly"), 0);
    // The test bed may lack the memory controller, so it cannot provoke an OOM kill.
    assert_eq!(runner.run("systemctl show -P OOMPolicy nightly.service"), "continue");

    // systemd orders the two stops as it does at shutdown. The node is started again because it may
    // be the only voter.
    runner.run("systemctl stop nightly.service ringrift-p2p.service; systemctl start ringrift-p2p");
    waiter.run("touch /tmp/finish");
    wait_succeeded(waiter, "nightly");
    let expected = format!("root {} finished, root {} interrupted", waiter.name, runner.name);
    assert_eq!(history(waiter, "nightly"), expected);
    assert_eq!([a, b].map(|machine| run_count(machine, "nightly")), [1, 1]);
}

#[test(part = "systemd")]
fn failed_job_runs_once_and_is_reported_on_every_machine() {
    needs(&["run-parts"]);
    let pair = Pair::boot();
    let [a, b] = &pair.machines;
    let timer = elapsing_soon(&recipe("systemd timer", "sh"));
    let daily = recipe("Anacron and run-parts", "sh").replace("nightly", "report");
    for machine in [a, b] {
        for job in ["nightly", "report"] {
            machine.install(job, &format!("echo >>/tmp/{job}.runs; exit 3"));
        }
        machine.run(&format!("rm -f /etc/cron.daily/*\n{daily}\n{timer}"));
    }

    for machine in [a, b] {
        machine.wait_until("systemctl is-failed nightly.service");
        assert_eq!(machine.run("systemctl show -P ExecMainStatus nightly.service"), "3");
        let (_, mail) = machine.try_run("run-parts --report /etc/cron.daily");
        assert_eq!(mail, "run-parts: /etc/cron.daily/report exited with return code 3\n");
    }
    for job in ["nightly", "report"] {
        assert_eq!(run_count(a, job) + run_count(b, job), 1, "{job}");
    }
}

#[test(part = "systemd")]
fn timer_job_lets_its_daemon_save_before_systemd_kills_it() {
    let pair = Pair::boot();
    let [a, _] = &pair.machines;
    a.install("server", "trap 'touch /tmp/saved; exit' TERM; while :; do sleep 0.1; done");
    a.install("nightly", "setsid server &");
    a.run(&elapsing_soon(&recipe("systemd timer", "sh")));

    wait_succeeded(a, "nightly");
    a.run("[ -e /tmp/saved ]");
}

/// `ssh-agent` is not dumpable, so `hidepid` hides it even from its own user.
#[test(part = "systemd")]
fn hidden_agent_does_not_delay_a_job() {
    needs(&["ssh-agent"]);
    let pair = Pair::boot();
    let [a, _] = &pair.machines;
    a.install("nightly", "setsid -w sh -c 'ssh-agent -D >/dev/null &'");
    let timer = recipe("systemd timer", "sh")
        .replace(" once ", " once --linger 5s ")
        .replace("[Service]", "[Service]\nUser=myapp\nProtectProc=invisible");
    a.run(&elapsing_soon(&timer));

    wait_succeeded(a, "nightly");
}

#[test(part = "recipes")]
fn library_upgrade_does_not_restart_the_timer_job() {
    const UPGRADE: &str = "libc=$(realpath /lib/$(uname -m)-linux-gnu/libc.so.6)
cp $libc $libc.new; mv $libc.new $libc
needrestart -l -r l";
    needs(&["needrestart"]);
    let pair = Pair::boot();
    let [a, _] = &pair.machines;
    a.install("nightly", "echo >>/tmp/nightly.runs; sleep 600");
    a.run(&elapsing_soon(&recipe("systemd timer", "sh")));
    wait_for("the job to start", || (run_count(a, "nightly") > 0).then_some(()));

    let would_restart_job = || {
        let printed = a.run(UPGRADE);
        let restarted = printed.split("Service restarts being deferred").next().unwrap();
        restarted.contains("nightly.service")
    };
    assert!(!would_restart_job());
    a.run("rm /etc/needrestart/conf.d/nightly.conf");
    assert!(would_restart_job(), "the upgrade does not concern the job");
}

#[test(part = "systemd")]
fn unprivileged_run_does_not_count_for_root() {
    const COPY_TOKEN: &str = "install -d -o myapp /home/myapp/.ringrift
sed -n 's/^RINGRIFT_CLUSTER_AUTH_TOKEN=//p' /etc/default/ringrift-p2p >/home/myapp/.ringrift/cluster_auth_token";
    const AS_USER: &str = "setpriv --reuid myapp --regid myapp --clear-groups --reset-env";
    let pair = Pair::boot();
    let [a, b] = &pair.machines;
    let once = "ringrift-p2p once --within 1h nightly -- echo ran";
    assert!(!a.try_run(&format!("{AS_USER} {once}")).0, "only root can read the admin token");
    for machine in [a, b] {
        machine.run(COPY_TOKEN);
    }
    assert_eq!(a.run(&format!("{AS_USER} {once}")), "ran");
    assert_eq!(b.run(&format!("{AS_USER} {once}")), "");
    assert_eq!(history(a, "nightly"), "myapp a finished");
    let printed = b.run(once);
    assert!(printed.lines().any(|line| line == "ran"), "{printed}");
    assert!(printed.contains("has already run as myapp"), "{printed}");
    assert_eq!(history(a, "nightly"), "myapp a finished, root b finished");
}

/// Like cron's, this unit leaves the job alone at shutdown. The unit `slow` keeps the node up
/// meanwhile, and the job fails as soon as the unit `server` has stopped.
#[test(part = "systemd")]
fn job_that_fails_during_a_shutdown_is_retried() {
    const START_UNITS: &str = "
systemd-run -q -u server -p ExecStopPost='/bin/rm /run/server' sh -c 'touch /run/server; exec sleep 600'
systemd-run -q -u slow -p After=ringrift-p2p.service -p ExecStop='/bin/sleep 3' sleep 600
until [ -e /run/server ]; do sleep 0.1; done
systemd-run -q -u scheduler -p KillMode=process -p EnvironmentFile=/etc/default/ringrift-p2p \\
    sh -c 'ringrift-p2p once --within 1h nightly -- nightly & wait'
";
    let mut pair = Pair::boot();
    let [a, b] = &mut pair.machines;
    b.install(
        "nightly",
        "echo >>/tmp/nightly.runs; while [ -e /run/server ]; do sleep 0.1; done; exit 1",
    );
    b.run(START_UNITS);
    b.wait_until("test -e /tmp/nightly.runs");
    b.power_off();

    assert_eq!(history(a, "nightly"), "root b interrupted");
    assert_eq!(a.run("ringrift-p2p once --within 1h nightly -- echo ran"), "ran");
    a.try_run("ringrift-p2p once other -- false");
    assert_eq!(history(a, "other"), "root a finished");
}
