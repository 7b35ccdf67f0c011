//! Runs the recipes for services and containers verbatim, under systemd and with an admin token.

use support::documents::{Markdown, recipe};
use support::harness::needs;
use support::systemd::machine::{BUILD_IMAGE, Machine, Pair};

/// A service that logs when it starts, reloads and finishes shutting down. Its shutdown takes 0.3
/// s.
const MYAPP: &str = r#"
log() { echo "$1 $(date +%s%N)"; }
trap 'sleep 0.3; log stopped; trap - TERM; kill $$; exit 143' TERM
trap 'log reloaded' HUP
log started
while :; do sleep 0.1 & wait; done
"#;

/// Prints the PID of `myapp`. The pattern does not match the command line of the `lock` that wraps
/// it.
const FIND_MYAPP: &str = "pgrep -of '^/bin/sh /usr/local/bin/myapp'";

fn boot() -> Pair {
    let pair = Pair::boot();
    pair.machines.iter().for_each(|machine| machine.install("myapp", MYAPP));
    pair
}

/// Returns when the program last logged `event`.
#[track_caller]
fn logged_at(machine: &Machine, event: &str) -> u128 {
    let script = format!("journalctl -o cat | grep -E '^{event} [0-9]+$'");
    machine.wait_until(&script);
    let lines = machine.run(&script);
    lines.rsplit(' ').next().and_then(|time| time.parse().ok()).unwrap()
}

fn wait_queued(machine: &Machine, lock: &str) {
    let name = machine.name;
    let filter = format!(r#".locks[] | select(.lock == "{lock}") | .waiting == ["{name}"]"#);
    machine.wait_until(&format!("curl -s localhost:8770/locks | jq -en 'input | {filter}'"));
    assert!(!machine.try_run(FIND_MYAPP).0, "{name} runs the program while it waits");
}

#[track_caller]
fn assert_handed_over(from: &Machine, to: &Machine) {
    to.wait_until(FIND_MYAPP);
    assert!(!from.try_run(FIND_MYAPP).0, "the program runs on both machines");
    assert!(logged_at(from, "stopped") < logged_at(to, "started"));
}

/// Applies a recipe on both machines, moves the lock from `a` to `b`, and gets it back by stopping
/// `b`.
fn assert_moves_and_fails_back(
    [a, b]: &[Machine; 2],
    recipe: &str,
    lock: &str,
    stop_command: &str,
) {
    a.run(recipe);
    logged_at(a, "started");
    b.run(recipe);
    wait_queued(b, lock);
    a.run(&format!("ringrift-p2p locks move {lock} b"));
    assert_handed_over(a, b);
    wait_queued(a, lock);
    b.run(stop_command);
    assert_handed_over(b, a);
}

fn clean_stop_command(unit: &str) -> String {
    format!("systemctl stop {unit}; [ $(systemctl show -P ActiveState {unit}) = inactive ]")
}

/// Freezes the watchdog and kills `lock`, and then waits for systemd to stop the program.
fn assert_dies_with_unit(machine: &Machine, unit: &str) {
    let pid = machine.run(FIND_MYAPP);
    machine.run(&format!(
        "main=$(systemctl show -P MainPID {unit}); kill -STOP $(pgrep -P $main); kill -KILL $main"
    ));
    machine.wait_until(&format!("! kill -0 {pid}"));
}

#[test(part = "systemd")]
fn lock_unit_runs_a_program_with_its_user_and_priorities() {
    const UNIT: &str = "ringrift-lock@myapp";
    let pair = boot();
    let [a, b] = &pair.machines;
    let drop_in = |machine: &Machine, name: &str, settings: &str| {
        let directory = format!("/etc/systemd/system/{UNIT}.service.d");
        machine.run(&format!(
            "mkdir -p {directory}\ncat >{directory}/{name}.conf <<'EOF'\n{settings}EOF\nsystemctl daemon-reload"
        ));
    };
    pair.machines.iter().for_each(|machine| drop_in(machine, "user", &recipe("Service", "ini")));
    assert_moves_and_fails_back(
        &pair.machines,
        &Markdown::read("docs/recipes.md").section("Service").block_with("sh", "--install"),
        "myapp",
        &clean_stop_command(UNIT),
    );

    let pid = a.run(FIND_MYAPP);
    assert_eq!(a.run(&format!("echo $(ps -o user=,ni= -p {pid})")), "myapp -5");
    // A sandbox may prevent systemd from lowering the OOM score, so compare with the score of
    // `lock` itself.
    let score = |pid: &str| a.run(&format!("cat /proc/{pid}/oom_score_adj"));
    assert_eq!(score(&pid), score(&format!("$(systemctl show -P MainPID {UNIT})")));
    let environment = a.run(&format!("tr '\\0' '\\n' </proc/{pid}/environ"));
    assert!(environment.contains("RINGRIFT_TOKEN=") && !environment.contains("AUTH_TOKEN"));
    a.run("curl -s localhost:8770/locks | jq -en 'input | .locks[0].seconds_left > 100'");

    // A waiting unit stops cleanly too.
    b.run(&format!("systemctl start {UNIT}"));
    wait_queued(b, "myapp");
    b.run(&clean_stop_command(UNIT));
    a.run(&clean_stop_command(UNIT));

    a.install("myapp", "echo finished 0");
    a.run(&format!("systemctl start {UNIT}"));
    a.wait_until("[ $(journalctl -o cat | grep -c '^finished') -ge 2 ]");
    drop_in(a, "restart", "[Service]\nRestart=on-failure\n");
    a.wait_until(&format!("[ $(systemctl show -P ActiveState {UNIT}) = inactive ]"));
}

#[test(part = "systemd")]
fn existing_unit_runs_on_one_machine() {
    const UNIT: &str = "cat >/etc/systemd/system/myapp.service <<'EOF'
[Service]
Type=notify
WatchdogSec=1
User=myapp
ProtectSystem=strict
ExecStart=/usr/local/bin/myapp
ExecReload=kill -HUP $MAINPID
EOF
";
    let pair = boot();
    let recipe = UNIT.to_owned() + &recipe("Existing systemd unit", "sh");
    assert_moves_and_fails_back(&pair.machines, &recipe, "myapp", &clean_stop_command("myapp"));
    let [a, b] = &pair.machines;
    let pid = a.run(FIND_MYAPP);
    a.run("systemctl reload myapp");
    logged_at(a, "reloaded");

    b.run("systemctl start myapp");
    wait_queued(b, "myapp");
    b.try_run("systemctl reload myapp");
    b.wait_until("[ $(systemctl show -P NRestarts myapp) = 1 ]");
    wait_queued(b, "myapp");
    assert_eq!(a.run(FIND_MYAPP), pid, "the reload restarted the program");
    assert_dies_with_unit(a, "myapp");
}

#[test(part = "systemd")]
fn podman_container_runs_on_one_machine() {
    const UNIT: &str = "ringrift-lock@web";
    needs(&["podman", "runc"]);
    let pair = boot();
    let recipe = BUILD_IMAGE.to_owned() + &recipe("Podman", "sh");
    assert_moves_and_fails_back(&pair.machines, &recipe, "web", &clean_stop_command(UNIT));
    let [a, _] = &pair.machines;
    assert_dies_with_unit(a, UNIT);
    // The remains of the killed container must not block the next one.
    a.wait_until(FIND_MYAPP);
}

#[test(part = "systemd")]
fn lock_inside_a_container_runs_on_one_machine() {
    needs(&["podman", "runc"]);
    let pair = boot();
    let docker = "docker() { podman \"$1\" --log-driver journald \"${@:2}\"; }\n";
    let recipe = format!("{BUILD_IMAGE}{docker}{}", recipe("Docker", "sh"));
    assert_moves_and_fails_back(&pair.machines, &recipe, "web", "podman stop web");
}

#[test(part = "systemd")]
fn hooks_run_units_on_the_leader_and_stop_them_before_it_resigns() {
    let pair = boot();
    let [a, b] = &pair.machines;
    for machine in &pair.machines {
        // Make the shutdown take longer than a stopping node waits for its hook.
        machine.install("myapp", &MYAPP.replace("sleep 0.3", "sleep 2"));
        machine.run(
            "printf '[Service]\\nExecStart=/usr/local/bin/myapp\\n' >/etc/systemd/system/myapp.service
             printf '[Service]\\nExecStart=/bin/sleep 1000\\n' >/etc/systemd/system/worker.service",
        );
        machine.paste(&recipe("Units on the leader", "sh"));
    }
    a.wait_until("ringrift-p2p voters add b");
    a.wait_until("systemctl is-active myapp && systemctl is-active worker");
    assert!(!b.try_run(FIND_MYAPP).0);
    // With two voters, `b` may need the vote of the restarted `a`. Make `a` unhealthy, so that it
    // does not win the election itself.
    let unhealthy = "health: {command: [/bin/false], only_leader: false}";
    a.run(&format!("echo '{unhealthy}' >>/etc/ringrift/distributed_hosts.yaml"));
    a.run("systemctl restart ringrift-p2p");
    assert_handed_over(a, b);
    b.wait_until("systemctl is-active worker");
}

#[test(part = "systemd")]
fn redis_recipe_keeps_existing_data() {
    needs(&["redis-server"]);
    let pair = Pair::boot();
    let [a, b] = &pair.machines;
    a.wait_until("ringrift-p2p voters add b");
    for machine in &pair.machines {
        machine.run(
            "install -d -o redis /var/log/redis; systemctl start redis-server
             sed -n 's/^RINGRIFT_CLUSTER_AUTH_TOKEN/REDIS_RINGRIFT_TOKEN/p' /etc/default/ringrift-p2p >token
             cat token >>/etc/default/ringrift-p2p",
        );
    }
    b.run("redis-cli set existing 1");
    let page = Markdown::read("docs/redis.md");
    let install = page.block("sh").replace("sudo apt install", ": ");
    let configure = page.block_with("sh", "redis.yaml");
    for machine in &pair.machines {
        machine.paste(&format!("{install}{configure}"));
    }
    // Configuring again must be harmless, as on a machine that has inherited the settings.
    a.paste(&configure);
    a.wait_until(
        "[ \"$(redis-cli get existing)\" = 1 ] && [ \"$(redis-cli -p 16379 set new 2)\" = OK ]",
    );
    b.run("systemctl restart redis-server");
    a.wait_until("[ \"$(redis-cli -p 16379 incr existing)\" -gt 1 ]");
    assert_eq!(a.run("redis-cli -p 16379 get new"), "2");
}
