//! One service: its machines, and what its users experience.

use ringrift_proto::rng::Rng;

use super::provider::Provider;
use super::runs::Runs;
use super::unit::Unit;
use crate::options::{MS, Nanos, SECOND, between, chance};
use crate::world::World;

/// How long a program has to pass its first check.
pub(super) const START_PERIOD: Nanos = 60 * SECOND;

/// The shortest run that ends the report of a program that keeps failing.
const MIN_RECOVERY_TIME: Nanos = 45 * SECOND;

/// The default grace period of a handover.
pub(super) const MOVE_GRACE: Nanos = 15 * SECOND;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// A server on every machine, and `--claim`.
    FloatingIp,
    /// A server on every machine, and `--address`.
    VirtualIp,
    /// A command, and `--address`.
    Program,
    /// An installed command without any option of a service.
    Plain,
}

impl Kind {
    pub(super) const fn has_command(self) -> bool {
        matches!(self, Self::Program | Self::Plain)
    }
}

/// The options and the timings that all machines of a service share.
#[derive(Clone, Debug)]
pub(super) struct Spec {
    pub(super) name: &'static str,
    pub(super) kind: Kind,
    pub(super) has_check: bool,
    pub(super) prefer: Vec<String>,
    /// The `--rank` of each host.
    pub(super) ranks: Vec<u8>,
    /// How long a healthy provider or program takes to bring the service up.
    pub(super) start_time: Nanos,
    /// `--claim-timeout`, or the start period.
    pub(super) start_timeout: Nanos,
    pub(super) stop_time: Nanos,
}

/// The behaviour of a server or a program.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Server {
    #[default]
    Works,
    /// It answers neither users nor checks.
    Hangs,
    /// The program exits with an error once it has run for this long.
    CrashesAfter(Nanos),
}

/// The circumstances in which a machine's `lock` runs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Environment {
    pub(super) server: Server,
    pub(super) is_link_down: bool,
    pub(super) has_wrong_credentials: bool,
    /// The command line lacks `--address` or `--claim`.
    pub(super) lacks_option: bool,
}

pub(super) struct Machine {
    pub(super) host: usize,
    pub(super) environment: Environment,
    pub(super) unit: Option<Unit>,
    /// See [`Unit::penalized_until`]. The node remembers a program's failure across restarts of `lock`.
    pub(super) penalized_until: Nanos,
    restart_at: Nanos,
}

pub(super) struct Service {
    pub(super) spec: Spec,
    pub(super) machines: Vec<Machine>,
    pub(super) provider: Provider,
    pub(super) runs: Runs,
    /// When a user last got a response, and when one last got none.
    pub(super) worked_at: Nanos,
    pub(super) failed_at: Nanos,
    /// When a fault of this service last began or ended.
    pub(super) changed_at: Nanos,
}

impl Service {
    pub(super) fn draw(name: &'static str, kind: Kind, world: &World, rng: &mut Rng) -> Self {
        let count = if kind != Kind::Plain && chance(rng, 700) { 2 } else { 3 };
        let first = rng.below(world.hosts.len() as u64) as usize;
        let hosts = (first..first + count).map(|host| host % world.hosts.len());
        let has_check = !kind.has_command() || (kind == Kind::Program && chance(rng, 600));
        let (start_time, start_timeout) = match kind {
            Kind::FloatingIp if chance(rng, 150) => (90 * SECOND, 120 * SECOND),
            Kind::FloatingIp => (between(rng, 100 * MS, 2 * SECOND), START_PERIOD),
            Kind::Program if has_check => (between(rng, 0, 40 * SECOND), START_PERIOD),
            Kind::Program | Kind::Plain | Kind::VirtualIp => (0, START_PERIOD),
        };
        let prefer = match kind != Kind::Plain && chance(rng, 300) {
            true => hosts.clone().map(|host| world.hosts[host].name.clone()).collect(),
            false => Vec::new(),
        };
        let mut ranks = vec![0; world.hosts.len()];
        if kind == Kind::Plain && chance(rng, 700) {
            ranks.fill_with(|| rng.below(3) as u8);
        }
        let stop_time = if kind == Kind::Program { between(rng, 0, MOVE_GRACE) } else { 0 };
        let machines = hosts.map(|host| Machine {
            host,
            environment: Environment::default(),
            unit: None,
            penalized_until: 0,
            restart_at: 0,
        });
        Self {
            spec: Spec {
                name,
                kind,
                has_check,
                prefer,
                ranks,
                start_time,
                start_timeout,
                stop_time,
            },
            machines: machines.collect(),
            provider: Provider::default(),
            runs: Runs::default(),
            worked_at: 0,
            failed_at: 0,
            changed_at: 0,
        }
    }

    /// Runs the units as systemd does, and then sends a user's request.
    pub(super) fn step(&mut self, world: &mut World, is_off: &[bool]) {
        let now = world.now;
        self.provider.advance(now);
        for machine in &mut self.machines {
            if is_off[machine.host] || now < machine.restart_at {
                machine.unit = None;
                continue;
            }
            let unit = machine.unit.get_or_insert_with(|| {
                Unit::start(world, machine.host, self.spec.clone(), machine.environment)
            });
            unit.step(world, machine.environment, &mut self.provider);
            machine.penalized_until = machine.penalized_until.max(unit.penalized_until);
            if unit.has_exited {
                machine.restart_at = now + SECOND;
                if let Some(run) = unit.ended_run() {
                    // The next run may have started before any user noticed.
                    self.failed_at = self.failed_at.max(run.ended_at);
                    self.runs.record(run);
                }
            }
        }
        if self.machines.iter().any(|machine| self.answers_users(machine, now, is_off)) {
            self.worked_at = now;
        } else {
            self.failed_at = now;
        }
    }

    fn answers_users(&self, machine: &Machine, now: Nanos, is_off: &[bool]) -> bool {
        if self.spec.kind == Kind::FloatingIp {
            return self.provider.target == Some(machine.host)
                && !is_off[machine.host]
                && machine.environment.server == Server::Works;
        }
        machine.unit.as_ref().is_some_and(|unit| unit.has_address() && unit.responds(now))
    }

    pub(super) fn recovery_time(&self) -> Nanos {
        self.runs.recovery_time(MIN_RECOVERY_TIME)
    }

    /// Returns the unit that has a valid grant.
    pub(super) fn holder(&self) -> Option<&Unit> {
        self.units().find(|unit| unit.tenure.is_some())
    }

    pub(super) fn units(&self) -> impl Iterator<Item = &Unit> {
        self.machines.iter().filter_map(|machine| machine.unit.as_ref())
    }

    /// Returns whether the provider has applied a former holder's call after the holder's own.
    pub(super) fn is_misdirected(&self) -> bool {
        self.holder()
            .is_some_and(|unit| unit.has_claimed() && self.provider.target != Some(unit.host))
    }
}
