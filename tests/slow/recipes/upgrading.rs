//! `docs/upgrading.md`, pasted into a terminal on a machine of the cluster, with a real sshd, sudo and
//! systemd.

use std::fs;

use super::site::Site;
use support::bridge::SUBNET_PREFIX;
use support::documents::Markdown;
use support::harness::needs;
use support::releases::{PREVIOUS_RELEASE as OLD, previous_binary};
use support::systemd::machine::Machine;

const PAGE: &str = "docs/upgrading.md";
const NEW: &str = env!("CARGO_PKG_VERSION");

/// Long enough to outlast a restart of the holder's node on a busy machine.
const TTL: &str = "--ttl 2m";

/// Counts its starts in a directory that the node's sandbox leaves writable.
const PROGRAM: &str = "echo >>/var/lib/ringrift-p2p/starts; exec sleep 4242";

/// Boots `count` machines, and installs the previous release on the first of them, with one of
/// `arguments` each. The operator has the new binary on `a`.
fn boot(count: u8, arguments: &[&str]) -> Site {
    needs(&["scp", "script"]);
    let site = Site::boot(count);
    let a = &site.machines[0];
    for (machine, arguments) in site.machines.iter().zip(arguments) {
        let cluster = if machine.name == a.name {
            "--new-cluster".to_owned()
        } else {
            format!("--join {}", a.run("ringrift-p2p invite --quiet"))
        };
        machine.install("program", PROGRAM);
        fs::copy(previous_binary(), machine.shared_path("old")).unwrap();
        machine.run(&format!("./old setup {cluster} {arguments}; rm old"));
    }

    site.enable_ssh(&site.machines);
    a.run("install -o admin /tmp/dist/ringrift-p2p ~admin");
    site
}

/// Returns the guide's block for another list of machines.
fn block(machines: &str) -> String {
    let block = Markdown::read(PAGE).section("Rolling upgrade").block("sh");
    assert!(block.contains(" in w1 c b a;"), "{block}");
    block.replace("w1 c b a", machines)
}

/// Pastes a block into an interactive shell on `a`, which must survive it. Returns the block's exit
/// status and the terminal's output.
fn paste(site: &Site, block: &str) -> (u8, String) {
    // The input shares the block's last line, because ssh would consume any later one.
    let input = format!("{}; echo \"status=$?\"; exit", block.trim_end());
    let (_, output) = site.machines[0]
        .try_paste(&format!("script -qc 'bash --norc -i' /dev/null <<'INPUT'\n{input}\nINPUT"));

    let (_, rest) = output.rsplit_once("status=").expect(&output);
    let status = rest.lines().next().and_then(|status| status.trim().parse().ok());
    (status.expect(&output), output)
}

#[track_caller]
fn assert_installs(site: &Site, block: &str, summary: &str) {
    let (status, output) = paste(site, block);
    assert!(status == 0 && output.contains(&format!("Versions: {summary}\r\n")), "{output}");
}

#[track_caller]
fn assert_stops(site: &Site, block: &str, reason: &str) {
    let (status, output) = paste(site, block);
    let (_, after_input) = output.rsplit_once("; exit").expect(&output);
    assert!(status != 0 && after_input.contains(reason), "{output}");
}

/// Returns the guide's first command that contains `text`, without its prompt.
fn documented(text: &str) -> String {
    let lines = Markdown::read(PAGE).code_lines();
    let line = lines.iter().find(|line| line.contains(text)).expect(text);
    line.rsplit("$ ").next().unwrap().to_owned()
}

fn query(machine: &Machine, route: &str, filter: &str) -> String {
    machine.run(&format!("curl -s localhost:8770/{route} | jq -crn 'input | {filter}'"))
}

#[track_caller]
fn wait_until_true(machine: &Machine, route: &str, filter: &str) {
    machine.wait_until(&format!("curl -s localhost:8770/{route} | jq -en 'input | {filter}'"));
}

/// Returns the PID of each machine's node, which must be running.
fn node_pids(machines: &[Machine]) -> Vec<String> {
    let script = "systemctl is-active --quiet ringrift-p2p; systemctl show -P MainPID ringrift-p2p";
    machines.iter().map(|machine| machine.run(script)).collect()
}

/// Sums up the numbers that `script` prints on the machines.
fn total(site: &Site, script: &str) -> u32 {
    site.machines.iter().map(|machine| machine.run(script).parse::<u32>().unwrap()).sum()
}

/// Waits until the leader runs the program, and returns how often that has started in the cluster.
fn program_starts(site: &Site) -> u32 {
    site.machines[site.wait_leader()].wait_until("pgrep -fx 'sleep 4242'");
    assert_eq!(total(site, "pgrep -fx 'sleep 4242' | wc -l"), 1);
    total(site, "cat /var/lib/ringrift-p2p/starts 2>/dev/null | wc -l")
}

/// Returns the voters `a` to `c`, with the leader last.
fn voters_in_order(site: &Site) -> String {
    let mut voters = vec!["a", "b", "c"];
    let leader = voters.remove(site.wait_leader());
    voters.push(leader);
    voters.join(" ")
}

#[test(part = "recipes")]
fn upgrade_and_rollback_move_the_program_once_and_keep_every_lock() {
    let command = "-- /usr/local/bin/program";
    let site = boot(4, &[command, command, command, "--non-voting"]);
    let [a, b, c, worker] = &site.machines[..] else { unreachable!() };

    let address = format!("{SUBNET_PREFIX}100");
    let has_address = format!("ip address | grep -F {address}/");
    let service = format!("ringrift-p2p lock web {TTL} --address {address} --install");
    b.run(&service);
    b.wait_until(&has_address);
    c.run(&service);
    worker.run(&format!("ringrift-p2p lock train {TTL} --install -- sleep infinity"));
    c.run(&format!(
        "systemd-run ringrift-p2p once backup {TTL} -- sh -c 'until [ -e /run/done ]; do sleep 1; done'"
    ));
    wait_until_true(a, "locks", r#"[.locks[].lock] | contains(["train", "web"])"#);
    wait_until_true(a, "jobs", r#".jobs[0].runs[0].outcome == "running""#);

    let holders = || query(a, "locks", "[.locks[] | [.lock, .holder, .token]]");
    let (first_holders, first_starts) = (holders(), program_starts(&site));
    let assert_work_is_intact = |handovers: u32| {
        assert_eq!(program_starts(&site), first_starts + handovers);
        assert_eq!(holders(), first_holders);
        b.run(&has_address);
        assert!(!c.try_run(&has_address).0, "the address is on two machines");
    };

    let upgrade = block(&format!("d {}", voters_in_order(&site)));
    assert_installs(&site, &upgrade, &format!("{NEW} on 4"));
    assert_work_is_intact(1);

    // A repetition restarts nothing, and spares the copy of the old binary.
    let pids = node_pids(&site.machines);
    assert_installs(&site, &upgrade, &format!("{NEW} on 4"));
    assert_eq!(node_pids(&site.machines), pids);
    site.run_everywhere(&format!("~admin/ringrift-p2p-{OLD} --version | grep -F {OLD}"));

    a.paste(&Markdown::read(PAGE).section("Roll back").block("sh"));
    assert_installs(
        &site,
        &block(&format!("{} d", voters_in_order(&site))),
        &format!("{OLD} on 4"),
    );
    assert_work_is_intact(2);

    c.run("touch /run/done");
    wait_until_true(a, "jobs", r#"[.jobs[0].runs[].outcome] == ["finished"]"#);

    // The lock units still run the file that the upgrade has replaced.
    let runs_replaced_binary =
        "readlink /proc/$(systemctl show -P MainPID ringrift-lock@web)/exe | grep deleted";
    b.run(runs_replaced_binary);
    let restart = documented("systemctl restart");
    c.paste(&restart);
    c.wait_until("systemctl show -P StatusText ringrift-lock@web | grep -i wait");
    wait_until_true(c, "locks", r#".locks[] | select(.lock == "web") | .waiting == ["c"]"#);
    c.paste(&documented("locks move"));
    b.paste(&restart);
    c.wait_until(&has_address);
    for machine in [b, c] {
        assert!(!machine.try_run(runs_replaced_binary).0, "{}", machine.name);
    }
}

#[test(part = "recipes")]
fn block_stops_at_the_first_failure_and_keeps_the_quorum() {
    let mut site = boot(4, &["", "", ""]);
    let [a, b, c, stranger] = &site.machines[..] else { unreachable!() };
    let pids = node_pids(&site.machines[..3]);
    let term = query(a, "status", ".term");

    assert_stops(&site, &block("d c b a"), "made-by-setup");
    stranger.run("test ! -e /etc/ringrift");

    a.paste(
        "mv ringrift-p2p complete; head -c 100000 complete >ringrift-p2p; chmod +x ringrift-p2p",
    );
    assert_stops(&site, &block("c b a"), &format!("Connection to {SUBNET_PREFIX}3 closed"));
    a.paste("mv complete ringrift-p2p");
    assert_eq!(node_pids(&site.machines[..3]), pids);

    // This binary can run `setup`, but its node does not start.
    c.run(&format!(
        "mkdir -p /etc/systemd/system/ringrift-p2p.service.d
         cat >/etc/systemd/system/ringrift-p2p.service.d/only-old.conf <<END
[Service]
ExecStartPre=/bin/sh -c '/usr/local/bin/ringrift-p2p --version | grep -F {OLD}'
END"
    ));
    assert_stops(&site, &block("c b a"), "start the service");
    c.paste(&documented(&format!("ringrift-p2p-{OLD} setup")));
    assert_eq!(query(c, "status", ".version"), OLD);
    b.wait_until("ringrift-p2p voters | grep survives");

    site.machines[2].power_off();
    let [a, b, ..] = &site.machines[..] else { unreachable!() };
    wait_until_true(b, "voters", ".quorum_tolerance == 0");
    assert_stops(&site, &block("b c a"), "cannot survive");
    assert_stops(&site, &block("c b a"), "scp:");

    assert_eq!(node_pids(&site.machines[..2]), pids[..2]);
    assert_eq!(query(a, "status", ".term"), term);
    a.run("ringrift-p2p lock -w 30s still-works -- true");
}

#[test(part = "recipes")]
fn only_voter_is_upgraded_once_the_check_is_deleted() {
    let site = boot(2, &["", ""]);
    let block = block("b a");
    assert_stops(&site, &block, "cannot survive");

    let mut lines: Vec<&str> = block.lines().collect();
    let check = lines.iter().position(|line| line.contains("timeout")).unwrap();
    lines.drain(check..check + 2);
    assert_installs(&site, &lines.join("\n"), &format!("{NEW} on 2"));
}
