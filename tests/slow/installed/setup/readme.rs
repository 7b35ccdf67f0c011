//! "Run it on three machines" in the README, from an account that needs `sudo`.

use super::booted::binaries;
use super::printed_join_command;
use support::bridge::bridged_hosts;
use support::documents::Markdown;
use support::systemd::machine::{Machine, join_token};
use support::systemd::workstation::{CREATE_ADMIN, Workstation};
use support::wait_for;

/// Returns the command that a transcript shows after the prompt of `machine`.
fn typed_on(machine: &str, section: &Markdown) -> String {
    let prompt = format!("{machine}$ ");
    let transcript = section.block_with("console", &prompt);
    transcript.lines().find_map(|line| line.strip_prefix(&prompt)).unwrap().to_owned()
}

#[test(part = "systemd")]
fn three_machines_run_a_program_that_fails_over() {
    let section = Markdown::read("README.md").section("Run it on three machines");
    let (binaries, (_hub, nets)) = (binaries(), bridged_hosts(3));
    let mut machines = Vec::new();
    for (name, net) in ["a", "b", "c"].into_iter().zip(&nets) {
        let machine = Machine::boot(name, net, binaries.path());
        machine.run(CREATE_ADMIN);
        machine.run("install -o admin /tmp/dist/ringrift-p2p /home/admin");
        machines.push(machine);
    }
    let workstation = Workstation::new(&machines);
    let ssh = |name: &str, command: &str| {
        workstation.run(&format!("ssh {name} sh <<'END'\n{command}\nEND")).unwrap()
    };

    let instructions = ssh("a", &typed_on("a", &section));
    let join = printed_join_command(&instructions);
    let (_, sudo_command) = join.split_once("sudo ").unwrap();
    assert!(!sudo_command.contains(join_token(join)), "sudo would log the token");
    ssh("b", join);
    let report = ssh("c", join);
    assert!(report.contains("survives the loss of one machine"), "{report}");

    for machine in &machines {
        ssh(machine.name, &section.block("sh"));
    }
    let first = wait_program(&machines);
    let status = ssh("c", &typed_on("c", &section));
    assert!(status.contains("3 of 3 reachable (quorum 2)"), "{status}");

    machines.retain(|machine| machine.name != first);
    wait_program(&machines);
}

/// Waits until the program runs on the leader, and returns that machine's name.
#[track_caller]
fn wait_program(machines: &[Machine]) -> &'static str {
    const CHECK: &str = "curl -sf localhost:8770/leader && pgrep -f 'sleep 5$'";

    wait_for("the program", || machines.iter().find(|machine| machine.try_run(CHECK).0)).name
}
