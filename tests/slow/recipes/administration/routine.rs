//! The steps of ordinary administration. Each runs on every machine, and must leave one copy.

use crate::recipes::site::Site;
use support::systemd::machine::Machine;
use support::{WAIT_TIMEOUT, poll_until};

/// What a recipe keeps running on one machine.
pub(super) trait Work {
    /// Returns the machines that do the work now. Panics if two have done it at once.
    fn active_machines(&self, site: &Site) -> Vec<usize>;

    /// Panics if the work has lost data.
    fn check_data(&mut self, _site: &Site) {}
}

/// What decides where the work runs.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Placement {
    Leader,
    Lock,
}

/// The program that an administrator looks after.
pub(super) struct Program<'a> {
    pub(super) unit: &'a str,
    /// A command that runs it without the recipe, for `override.conf`.
    pub(super) command: &'a str,
    /// A script that reinstalls its package, and puts back its configuration file.
    pub(super) reinstall: &'a str,
}

/// Administers the three voters of a site.
pub(super) struct Administrator<W> {
    pub(super) site: Site,
    pub(super) work: W,
    placement: Placement,
}

impl<W: Work> Administrator<W> {
    /// Waits for the work of a recipe that has been applied.
    pub(super) fn new(site: Site, work: W, placement: Placement) -> Self {
        let mut administrator = Self { site, work, placement };
        administrator.expect_one_copy("the recipe");
        administrator
    }

    /// Runs every step.
    pub(super) fn run_routine(&mut self, program: &Program<'_>) {
        // This goes first, because the other steps start or enable the unit.
        self.reboot();
        self.restart(program.unit);
        self.start_during_faults(program.unit);

        self.attempt(&format!("systemctl enable {}", program.unit));
        self.reboot();

        self.override_and_revert(program);
        self.run(program.reinstall);
        self.restart(program.unit);
        self.fail_over();
    }

    /// Runs a script that must succeed.
    #[track_caller]
    pub(super) fn run(&mut self, script: &str) {
        self.site.run_everywhere(script);
        self.expect_one_copy(script);
    }

    /// Runs a script that may fail, which the administrator then sees.
    pub(super) fn attempt(&mut self, script: &str) {
        for machine in &self.site.machines {
            machine.try_run(script);
        }
        self.expect_one_copy(script);
    }

    pub(super) fn restart(&mut self, unit: &str) {
        self.attempt(&format!("systemctl reset-failed; systemctl restart {unit}"));
        self.attempt(&format!("systemctl start {unit}"));
    }

    /// Reboots all machines at once, and checks that a failover still works.
    pub(super) fn reboot(&mut self) {
        for machine in &self.site.machines {
            machine.begin_power_off();
        }
        for machine in &mut self.site.machines {
            machine.wait_powered_off();
            machine.power_on();
        }
        self.fail_over();
    }

    /// Changes the command as `systemctl edit` does, and then reverts the unit.
    fn override_and_revert(&mut self, program: &Program<'_>) {
        let Program { unit, command, .. } = program;
        self.run(&add_override(unit, &format!("ExecStart=\nExecStart={command}")));
        self.restart(unit);

        self.run(&format!("systemctl revert {unit}"));
        self.restart(unit);
    }

    /// Keeps starting, and then restarting, `unit` on every machine while the work has to move.
    pub(super) fn start_during_faults(&mut self, unit: &str) {
        for (verb, pause) in [("start", "0.2"), ("restart", "1.5")] {
            let repeat = format!(
                "systemd-run --quiet --unit=repeat sh -c 'while sleep {pause}; do
                     systemctl reset-failed {unit}; systemctl {verb} {unit}
                 done 2>/dev/null'"
            );

            let mut faults: Vec<fn(&Self, usize)> = vec![Self::drain, Self::partition];
            if self.placement == Placement::Leader {
                faults.extend([Self::kill_node, Self::stop_work]);
            }
            for fault in faults {
                let active = self.expect_one_copy(&repeat);
                self.site.run_everywhere(&repeat);
                fault(self, active);
                self.site.run_everywhere("systemctl stop repeat");
            }
        }
        self.expect_one_copy("the restart loops");
    }

    /// Moves the work without a fault.
    pub(super) fn hand_over(&mut self) {
        let active = self.expect_one_copy("the step before a handover");
        self.drain(active);
        self.expect_one_copy("a handover");
    }

    /// Powers off the machine that does the work, until another has taken over.
    pub(super) fn fail_over(&mut self) {
        let active = self.expect_one_copy("the step before a failover");
        self.site.machines[active].power_off();
        self.wait_moved_from(active, "a failover");

        self.site.machines[active].power_on();
        self.expect_one_copy("a failover");
    }

    /// Kills the node on the machine that does the work, and then starts `unit` everywhere.
    pub(super) fn crash_node_and_start(&mut self, unit: &str) {
        let active = self.expect_one_copy("the step before a crash");
        self.kill_node(active);
        self.restart(unit);
    }

    fn drain(&self, active: usize) {
        let machine = &self.site.machines[active];
        machine.try_run("ringrift-p2p drain");
        self.wait_moved_from(active, "a drain");
        machine.wait_until("ringrift-p2p resume");
    }

    fn partition(&self, active: usize) {
        self.site.bridge.set_forwarding(active, false);
        self.wait_moved_from(active, "a partition");
        self.site.bridge.set_forwarding(active, true);
    }

    /// Kills the node and its supervisor, so that `on_lose` does not run. The partition keeps the
    /// restarted node from being elected again.
    pub(super) fn kill_node(&self, active: usize) {
        self.site.bridge.set_forwarding(active, false);
        self.site.machines[active].run(
            "main=$(systemctl show -P MainPID ringrift-p2p)
             pids=\"$main $(pgrep -P $main)\"
             kill -STOP $pids; kill -KILL $pids",
        );
        self.wait_moved_from(active, "a crash of the node");
        self.site.bridge.set_forwarding(active, true);
    }

    fn stop_work(&self, active: usize) {
        // On busy CPUs, `on_lose` can miss its deadline in a partition, which would fail the stop.
        self.site.run_everywhere("ringrift-p2p resume");
        let machine = &self.site.machines[active];
        machine.wait_until("ringrift-p2p work stop");

        // Give the loops time for another round.
        machine.run("sleep 2");
        let running = self.work.active_machines(&self.site);
        assert!(running.is_empty(), "the stopped work runs on {running:?}");

        // A restart can fail the run that this command waits for.
        machine.try_run("ringrift-p2p work start --timeout 5s");
    }

    fn wait_moved_from(&self, old: usize, cause: &str) {
        let moved = poll_until(WAIT_TIMEOUT, || {
            let active = self.work.active_machines(&self.site);
            (active.len() == 1 && active != [old]).then_some(())
        });
        let survivor = &self.site.machines[(old + 1) % self.site.machines.len()];
        assert!(moved.is_some(), "the work did not move after {cause}\n{}", describe(survivor));
    }

    /// Waits for a whole cluster and a single copy with all the data, and returns its machine.
    pub(super) fn expect_one_copy(&mut self, step: &str) -> usize {
        eprintln!("{}: {}", std::thread::current().name().unwrap_or_default(), step.trim());
        for machine in &self.site.machines {
            machine.wait_until(
                "systemctl is-active multi-user.target
                 ringrift-p2p leader
                 ringrift-p2p status | grep '3 of 3 reachable'",
            );
        }
        self.work.check_data(&self.site);

        let active = poll_until(WAIT_TIMEOUT, || match self.work.active_machines(&self.site)[..] {
            [machine] => Some(machine),
            _ => None,
        });
        active.unwrap_or_else(|| {
            let reports: Vec<String> = self.site.machines.iter().map(describe).collect();
            panic!("there is no single copy after: {step}\n{}", reports.join("\n"))
        })
    }
}

/// Returns a script that saves `settings` as `systemctl edit` does.
pub(super) fn add_override(unit: &str, settings: &str) -> String {
    let directory = format!("/etc/systemd/system/{unit}.service.d");
    format!(
        "mkdir -p {directory}
         printf '[Service]\\n%s\\n' '{settings}' >{directory}/override.conf
         systemctl daemon-reload"
    )
}

fn describe(machine: &Machine) -> String {
    machine.try_run("ringrift-p2p status || true; journalctl --no-pager -n 40 -o short-precise").1
}
