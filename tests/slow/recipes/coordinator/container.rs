//! The recipe "A coordinator in a container", with a Docker engine inside each machine.

use std::fs;
use std::path::Path;
use std::process::Command;

use super::{DROP_INS, Site};
use support::documents::Markdown;
use support::harness::skip_for_lack_of;
use support::systemd::coordinator::{deploy_command, maintenance_commands, rollback_command};
use support::systemd::machine::Machine;
use support::wait_for;

const RECIPE: &str = "A coordinator in a container";

/// The node's output, which includes the program's. Unlike the journal, it survives a reboot.
const LOG: &str = "/var/node.log";

/// Gives a holder time to inspect its new container, which nothing shows from outside.
const INSPECTION: &str = "sleep 2";

/// Saves for two seconds after SIGTERM, and then hangs, so that only Docker can stop it.
const PROGRAM: &str = r#"
trap 'sleep 2; echo myapp saved' TERM
trap : HUP
echo "myapp started: $VERSION"
while :; do sleep 600 & wait; done
"#;

/// Starts an engine that works on an overlay root, and builds two images from the machine's files.
const START_DOCKER: &str = r#"
mkdir -p /etc/docker
cat >/etc/docker/daemon.json <<END
{
  "data-root": "/srv/docker", "storage-driver": "vfs",
  "bridge": "none", "iptables": false, "ip-forward": false,
  "exec-opts": ["native.cgroupdriver=cgroupfs"]
}
END
systemctl enable --now containerd docker
programs="/bin/sh /bin/sleep"
libraries=$(ldd $programs /tmp/dist/ringrift-p2p | grep -o '/[^ ]*\.so[^ ]*' | sort -u)
for version in 1 2; do
    tar -ch $programs $libraries /usr/local/bin/myapp |
        docker import -c "ENV VERSION=$version" -c 'CMD ["/usr/local/bin/myapp"]' - myapp:$version
done
"#;

pub(in crate::recipes) fn start_docker(machine: &Machine) {
    if Command::new("dockerd").arg("--version").output().is_err() {
        skip_for_lack_of("dockerd: apt install docker.io");
    }
    machine.run(START_DOCKER);
}

fn recipe_block(containing: &str) -> String {
    Markdown::read("docs/recipes.md").section(RECIPE).block_with("sh", containing)
}

/// Returns the arguments that the recipe passes to `setup`.
pub(in crate::recipes) fn setup_arguments() -> String {
    let command = recipe_block("docker run");
    command.split_once(" setup ").expect(&command).1.trim_end().to_owned()
}

pub(in crate::recipes) fn follow_recipe() -> Site {
    let site = Site::boot(3);
    for machine in &site.machines {
        machine.install("myapp", PROGRAM);
        start_docker(machine);
        machine.paste(&recipe_block("useradd"));
        machine.run(&format!("mkdir -p {DROP_INS}; echo '[Service]\nStandardOutput=append:{LOG}' >{DROP_INS}/log.conf"));
    }
    site.create_cluster(&setup_arguments(), "");
    site
}

/// Boots one machine with Docker and the recipe's account, but without a node.
fn single_machine() -> Site {
    let site = Site::boot(1);
    let machine = &site.machines[0];
    machine.install("myapp", PROGRAM);
    start_docker(machine);
    machine.paste(&recipe_block("useradd"));
    site
}

/// Looks for the program from outside the machine, which may be shutting down.
fn is_running(site: &Site, index: usize) -> bool {
    site.nets[index].pids().into_iter().any(|pid| {
        fs::read_to_string(format!("/proc/{pid}/comm")).is_ok_and(|name| name == "myapp\n")
    })
}

/// Waits until every node knows a leader and its container runs, and returns that leader.
#[track_caller]
fn wait_settled(site: &Site) -> usize {
    for machine in &site.machines {
        machine.wait_until("ringrift-p2p leader; ringrift-p2p voters | grep 'survives 1'");
    }
    let leader = site.wait_leader();
    wait_for("the leader's container", || is_running(site, leader).then_some(()));
    for index in 0..site.machines.len() {
        assert_eq!(is_running(site, index), index == leader);
    }
    leader
}

/// Asserts that the container on `old` is gone by the time that another one starts.
#[track_caller]
fn assert_moves_from(site: &Site, old: usize) {
    wait_for("another container", || {
        (0..site.machines.len()).find(|&index| index != old && is_running(site, index))
    });
    assert!(!is_running(site, old), "two containers are running");
}

fn save_count(machine: &Machine) -> usize {
    machine.run(&format!("cat {LOG}")).matches("myapp saved").count()
}

#[track_caller]
fn wait_version(site: &Site, version: u8) {
    let leader = &site.machines[wait_settled(site)];
    leader.wait_until(&format!("docker logs coordinator | grep 'started: {version}'"));
}

#[test(part = "docker")]
fn containers_never_overlap() {
    let mut site = follow_recipe();

    // A transfer.
    let leader = wait_settled(&site);
    let saves = save_count(&site.machines[leader]);
    site.machines[leader].run("systemd-run ringrift-p2p step-down");
    assert_moves_from(&site, leader);
    assert_eq!(save_count(&site.machines[leader]), saves + 1);

    // A network cut.
    let leader = wait_settled(&site);
    let read_pid = || site.machines[leader].run("systemctl show -P MainPID ringrift-p2p");
    let supervisor = read_pid();
    site.bridge.set_forwarding(leader, false);
    assert_moves_from(&site, leader);
    assert_eq!(read_pid(), supervisor, "the wait for Docker has got the node killed");
    site.bridge.set_forwarding(leader, true);

    // A crash of the node.
    let leader = wait_settled(&site);
    site.machines[leader].run("kill -KILL $(curl -s localhost:8770/status | jq .pid)");
    assert_moves_from(&site, leader);

    // If the supervisor dies too, systemd kills the reaper, and the restarted node stops the container.
    // Without a network, that node cannot be elected again.
    let leader = wait_settled(&site);
    site.bridge.set_forwarding(leader, false);
    site.machines[leader].run(
        "pids=$(curl -s localhost:8770/status | jq '.supervisor_pid, .pid')
         kill -STOP $pids; kill -KILL $pids",
    );
    wait_for("the container to stop", || (!is_running(&site, leader)).then_some(()));
    site.bridge.set_forwarding(leader, true);

    // A reboot.
    let leader = wait_settled(&site);
    let saves = save_count(&site.machines[leader]);
    site.machines[leader].begin_power_off();
    assert_moves_from(&site, leader);
    site.machines[leader].wait_powered_off();
    site.machines[leader].power_on();
    assert_ne!(wait_settled(&site), leader);

    let rebooted = &site.machines[leader];
    assert_eq!(save_count(rebooted), saves + 1);
    rebooted.wait_until(&format!("ringrift-p2p transfer --to {}", rebooted.name));
    assert_eq!(wait_settled(&site), leader);
}

#[test(part = "docker")]
fn procedures_apply_to_a_container() {
    let site = follow_recipe();
    let [begin_maintenance, end_maintenance] = maintenance_commands();
    wait_version(&site, 1);

    site.run_everywhere("docker tag myapp:2 coordinator:current");
    site.machines[0].run(&deploy_command());
    wait_version(&site, 2);

    site.run_everywhere("docker tag myapp:1 coordinator:current");
    site.machines[1].run(&rollback_command());
    wait_version(&site, 1);

    site.machines[2].run(&begin_maintenance);
    for machine in &site.machines {
        assert_eq!(machine.run("docker ps --quiet"), "");
    }

    site.machines[0].run(&end_maintenance);
    wait_version(&site, 1);
}

#[test(part = "docker")]
fn lock_leaves_no_container_however_it_ends() {
    const LOCK: &str =
        "ringrift-p2p lock web --grace 4s -- docker run --name web --network host myapp:1";
    let site = single_machine();
    let machine = &site.machines[0];
    site.create_cluster("", "");

    let main_pid = "$(systemctl show -P MainPID holder)";
    for (stop, is_graceful) in [
        (format!("kill -KILL {main_pid}"), false),
        (format!("pkill -KILL -P {main_pid} leader-work"), false),
        ("pkill -KILL -x docker".to_owned(), true),
        // A reload must not count as the stop. The program hangs after its save, so that would time out.
        (format!("kill -HUP {main_pid}; sleep 1; systemctl stop holder"), true),
    ] {
        machine.run(&format!(
            "rm -f {LOG}
             systemd-run --collect -u holder -p TimeoutStopSec=6 -p StandardOutput=file:{LOG} {LOCK}"
        ));
        machine.wait_until(&format!("grep started {LOG}"));

        machine.run(&format!("{stop}; ringrift-p2p lock web -- true"));
        assert!(!is_running(&site, 0), "{stop}");
        let log = machine.run("docker logs web; docker rm web");
        assert!(log.contains("myapp saved") || !is_graceful, "{stop}: {log}");
        machine.wait_until("! systemctl cat holder");
    }
}

#[test(part = "docker")]
fn hung_daemon_does_not_delay_on_lose() {
    const HOOK: &str = "hooks: {on_lose: [touch, /tmp/lost]}";
    const DAEMON: &str = "$(systemctl show -P MainPID docker)";
    let site = single_machine();
    let machine = &site.machines[0];
    site.create_cluster(&setup_arguments(), HOOK);

    for stop in ["ringrift-p2p work stop", "kill -KILL $(curl -s localhost:8770/status | jq .pid)"]
    {
        machine.wait_until("ringrift-p2p work start");
        wait_for("the container", || is_running(&site, 0).then_some(()));
        let id = machine.run("docker ps --quiet");
        machine.run(&format!("rm -f /tmp/lost; kill -STOP {DAEMON}; {stop}"));

        machine.wait_until("test -e /tmp/lost");
        machine.wait_until("journalctl -u ringrift-p2p | grep 'Docker has not confirmed'");
        assert!(is_running(&site, 0), "the daemon should still hang");
        machine.run(&format!("kill -CONT {DAEMON}"));
        machine.wait_until(&format!("! docker ps --quiet | grep {id}"));
    }
}

#[test(part = "docker")]
fn next_run_waits_for_the_container_of_a_killed_reaper() {
    let site = single_machine();
    let machine = &site.machines[0];
    site.create_cluster(&setup_arguments().replace("--name coordinator", ""), "");
    wait_for("the container", || is_running(&site, 0).then_some(()));

    let first = machine.run("docker ps --quiet");
    machine.run("pkill -KILL -x leader-work");
    machine.wait_until(&format!("docker ps --quiet | grep -v {first}"));
    assert!(!machine.run("docker ps --quiet").contains(&first));
}

#[test(part = "docker")]
fn lock_waits_for_a_container_that_outlives_its_daemon() {
    let site = single_machine();
    let machine = &site.machines[0];
    site.create_cluster("", "");
    machine.run(
        r#"sed -i 's/"bridge"/"live-restore": true, &/' /etc/docker/daemon.json
           systemctl restart docker
           systemd-run ringrift-p2p lock web -- docker run --network host myapp:1"#,
    );
    wait_for("the container", || is_running(&site, 0).then_some(()));

    // This is longer than a lock waits for a daemon that has stopped its containers.
    machine.run("sleep 2; systemctl stop docker.socket docker");
    machine.assert_fails("ringrift-p2p lock -w 8s web -- true", "cannot acquire");
    assert!(is_running(&site, 0));

    machine.run("systemctl start docker; ringrift-p2p lock web -- true");
    assert!(!is_running(&site, 0));
}

#[test(part = "docker")]
fn lock_moves_at_once_if_docker_has_stopped_its_container() {
    let site = single_machine();
    let machine = &site.machines[0];
    site.create_cluster("", "");
    machine.install("myapp", "trap exit TERM; while :; do sleep 600 & wait; done");
    machine.run(
        "systemd-run -u holder ringrift-p2p lock web -- \
             docker run --rm --network host -v /usr/local/bin:/usr/local/bin myapp:1",
    );
    wait_for("the container", || is_running(&site, 0).then_some(()));

    // This leaves the socket, through which any request would start the daemon again.
    machine.run(&format!("{INSPECTION}; systemctl stop docker"));
    machine.run("ringrift-p2p lock -w 4s web -- true");
    machine.assert_fails("systemctl is-active docker", "inactive");
}

#[test(part = "docker")]
fn stop_timeout_is_compared_with_the_unit_and_the_grace_period() {
    const RUN: &str = "docker run --rm --stop-timeout 30 --network host myapp:1";
    let site = single_machine();
    let machine = &site.machines[0];
    site.create_cluster("", "");

    machine.run(&format!(
        "systemd-run -u holder -p TimeoutStopSec=20 ringrift-p2p lock web --grace 30s -- {RUN}"
    ));
    machine.wait_until("journalctl -u holder | grep 'after 18 s.*TimeoutStopSec=32'");

    for command in [&format!("setup --user coordinator -- {RUN}"), "check"] {
        let output = machine.run(&format!("ringrift-p2p {command} 2>&1 | tr -s ' \\n' ' '"));
        assert!(output.contains("`hooks.grace` to 31s"), "{output}");
    }
}

/// Builds the image `postgres`, which runs the machine's own server with the official image's stop signal.
const BUILD_POSTGRES: &str = r#"
bin=$(echo /usr/lib/postgresql/*/bin)
install -d -o postgres /srv/postgres
runuser -u postgres -- $bin/initdb --no-sync --auth trust --locale C /srv/postgres
printf 'FROM myapp:1\nSTOPSIGNAL SIGINT\nUSER %s\nCMD ["%s", "-D", "/srv/postgres", "-k", ""]\n' \
    $(id -u postgres) $bin/postgres | DOCKER_BUILDKIT=0 docker build -t postgres -
"#;

#[test(part = "docker")]
fn postgresql_stops_cleanly_despite_an_idle_client() {
    const PSQL: &str = "psql -h 127.0.0.1 -U postgres -At";
    const MOUNTS: &str = "-v /usr:/usr:ro -v /lib:/lib:ro -v /lib64:/lib64:ro \
                          -v /etc/passwd:/etc/passwd:ro -v /srv/postgres:/srv/postgres";
    if !Path::new("/usr/bin/pg_ctlcluster").exists() {
        skip_for_lack_of("PostgreSQL: apt install postgresql");
    }
    let site = single_machine();
    let machine = &site.machines[0];
    machine.run(BUILD_POSTGRES);
    let arguments =
        format!("--user coordinator -- docker run --rm --network host {MOUNTS} postgres");
    site.create_cluster(&arguments, "");

    // Recovery from a crash empties an unlogged table.
    machine.wait_until(&format!("{PSQL} -c 'create unlogged table t as select 7'"));
    machine.run(&format!("systemd-run sh -c 'sleep 600 | {PSQL}'; {INSPECTION}"));
    machine.run("ringrift-p2p work restart");

    machine.wait_until(&format!("{PSQL} -c 'select 1'"));
    assert_eq!(machine.run(&format!("{PSQL} -c 'table t'")), "7");
}

#[test(part = "docker")]
fn script_around_docker_run_is_stopped_by_the_recipes_hook() {
    const SCRIPT: &str =
        "docker rm -f coordinator; docker run --name coordinator --network host myapp:1";
    let site = single_machine();
    let machine = &site.machines[0];
    machine.install("wrapper", SCRIPT);
    site.create_cluster("--user coordinator -- /usr/local/bin/wrapper", "");
    let hook = Markdown::read("docs/recipes.md").section(RECIPE).block_with("yaml", "on_lose");
    machine.run(&format!("cat >>/etc/ringrift/distributed_hosts.yaml <<'END'\n{hook}\nEND"));
    machine.paste(&recipe_block("ExecStopPost"));

    for stop in ["ringrift-p2p work stop", "systemctl kill -s KILL ringrift-p2p"] {
        machine.wait_until("ringrift-p2p work start");
        let id = wait_for("the container", || {
            Some(machine.run("docker ps --quiet")).filter(|id| !id.is_empty())
        });
        machine.run(stop);
        machine.wait_until(&format!("! docker ps --quiet | grep {id}"));
    }
}
