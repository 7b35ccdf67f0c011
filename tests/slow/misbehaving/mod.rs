//! Every place where a user's program is started, with every way in which that program misbehaves.
//!
//! Each cell of the table is a test, such as `misbehaving::health_command::leaves_a_child`. The
//! program misbehaves on one of three voters, and the test then requires the following:
//!
//! 1. The work runs somewhere, or `status` says why not.
//! 2. A daemon lives exactly as long as the manual says.
//! 3. Once the misbehaviour has ended, the work runs, there are no zombies, and our processes have no
//!    more threads or descriptors than before.

mod site;
mod stuck_holders;

use core::time::Duration;

use self::site::Site;

/// Where the program runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Place {
    Exec,
    HealthCommand,
    OnGain,
    OnLose,
    OnLeaderChange,
    Lock,
    /// `--health`, for a server that runs on every machine.
    LockHealth,
    /// `--health`, for the command of `lock`.
    CommandHealth,
    Claim,
    Notify,
    Once,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Misbehaviour {
    /// A child outlives the program for a moment, as in `grep -q ok <(command)`.
    LeavesChild,
    LeavesDaemon,
    IgnoresSigterm,
    /// A process needs [`EXIT_DELAY`] to exit after it is killed, as when it releases a GPU.
    SlowToDisappear,
    /// A process is blocked in the kernel, as on a hung GPU or disk.
    CannotDisappear,
}

/// Longer than the lease, and than every time limit for a kill.
const EXIT_DELAY: Duration = Duration::from_secs(4);

impl Place {
    /// Returns whether the program is meant to run until it is stopped.
    const fn is_long_running(self) -> bool {
        matches!(self, Self::Exec | Self::Lock)
    }

    /// Returns whether the program runs periodically, rather than when the work moves.
    const fn is_check(self) -> bool {
        matches!(self, Self::HealthCommand | Self::LockHealth | Self::CommandHealth)
    }

    /// Returns whether a daemon keeps running after its program has exited and the work has moved.
    /// Returns `None` if that depends on whether its node has led since.
    const fn keeps_daemons(self) -> Option<bool> {
        match self {
            Self::HealthCommand | Self::LockHealth | Self::Notify | Self::Once => Some(true),
            Self::OnLeaderChange => None,
            Self::Exec
            | Self::OnGain
            | Self::OnLose
            | Self::Lock
            | Self::CommandHealth
            | Self::Claim => Some(false),
        }
    }
}

impl Misbehaviour {
    /// Returns the shell code with which a program in `place` begins.
    const fn code(self, place: Place) -> &'static str {
        // These programs have no time limit, so they go on with their work. Any other one hangs.
        let goes_on = place.is_long_running() || matches!(place, Place::Once);
        match self {
            Self::LeavesChild => "(sleep 0.05 &)",
            Self::LeavesDaemon => "(setsid sleep 600 >/dev/null 2>&1 & echo $! >>daemons)",
            Self::IgnoresSigterm if goes_on => "trap '' TERM; (sleep 600; :) &",
            Self::IgnoresSigterm => "trap '' TERM; sleep 600",
            Self::SlowToDisappear | Self::CannotDisappear if goes_on => "cat device & sleep 0.5",
            Self::SlowToDisappear | Self::CannotDisappear => "cat device",
        }
    }

    /// Returns how often the program misbehaves. A leak of one item per run must exceed the noise.
    const fn runs(self, place: Place) -> usize {
        match (self, place) {
            (Self::LeavesChild | Self::LeavesDaemon, _) => 20,
            // Its time limit is 30 s, and cannot be changed.
            (Self::IgnoresSigterm, Place::Notify) => 1,
            (Self::IgnoresSigterm, _) => 3,
            (Self::SlowToDisappear | Self::CannotDisappear, _) => 1,
        }
    }
}

fn run_cell(place: Place, misbehaviour: Misbehaviour) {
    let mut site = Site::start(place, misbehaviour);
    let level = site.measure_level();

    site.misbehave(misbehaviour.runs(place));
    site.expect_work_or_explanation();
    if misbehaviour == Misbehaviour::LeavesDaemon
        && let Some(is_kept) = place.keeps_daemons()
    {
        site.expect_daemons(is_kept);
    }

    site.repair();
    site.expect_work();
    level.wait_for_return(|| site.usage());
}

/// Defines the tests of one row. The attribute applies to the program that ignores SIGTERM.
macro_rules! row {
    ($name:ident, $place:ident, #[$($attribute:tt)*]) => {
        mod $name {
            use super::{Misbehaviour, Place, run_cell};

            #[test]
            fn leaves_a_child() {
                run_cell(Place::$place, Misbehaviour::LeavesChild);
            }

            #[test]
            fn leaves_a_daemon() {
                run_cell(Place::$place, Misbehaviour::LeavesDaemon);
            }

            #[$($attribute)*]
            fn ignores_sigterm() {
                run_cell(Place::$place, Misbehaviour::IgnoresSigterm);
            }

            #[test(part = "hung-programs")]
            fn is_slow_to_disappear() {
                run_cell(Place::$place, Misbehaviour::SlowToDisappear);
            }

            #[test(part = "hung-programs")]
            fn cannot_disappear() {
                run_cell(Place::$place, Misbehaviour::CannotDisappear);
            }
        }
    };
}

row!(exec, Exec, #[test]);
row!(health_command, HealthCommand, #[test]);
row!(on_gain, OnGain, #[test]);
row!(on_lose, OnLose, #[test]);
row!(on_leader_change, OnLeaderChange, #[test]);
row!(lock, Lock, #[test]);
row!(lock_health, LockHealth, #[test]);
row!(command_health, CommandHealth, #[test]);
row!(claim, Claim, #[test(part = "hung-programs")]);
row!(notify, Notify, #[test(part = "hung-programs")]);
row!(once, Once, #[test]);
