//! Compares each way of running a program with a plain systemd unit. Wherever the program saves its
//! state in that unit, it must do so under ringrift-p2p too, unless [`documented_limit`] says otherwise.

use std::fs;
use tempfile::TempDir;

use support::bridge::{Bridge, bridged_hosts};
use support::documents::{recipe, text};
use support::harness::{needs, needs_root};
use support::net::Net;
use support::releases::current_binary;
use support::systemd::machine::{Machine, Pair};

/// Precedes every program. Each run gets a directory, and keeps it locked until its last process has
/// exited. There, the program creates `ready` once it has started, and `saved` once it has saved.
const PROLOGUE: &str = r#"
cd "$(mktemp -d /srv/$1/XXXXXX)"
exec 9>lock
flock 9
echo $$ >first
ln -sfn "$PWD" ../current
"#;

/// Needs 5 s to save, which is more than both grace periods of a leftover process.
const SAVER: &str = r#"
trap 'trap "" TERM; sleep 5; touch saved; exit' TERM
touch ready
while :; do sleep 1 & wait; done
"#;

/// Stays until its worker has exited, but does not signal it, like Python's `multiprocessing`.
const WITH_WORKER: &str = "
trap : TERM
saver &
until wait; do :; done
";

/// Starts a process outside the unit, behind a shell that dies of SIGTERM. The other processes keep the
/// watchdog busy listing them meanwhile.
const OUTSIDER_IN_A_CROWD: &str = r#"
trap : TERM
for _ in $(seq 40); do sleep 1000 & done
sh -c "systemd-run --scope flock /run/$1 sleep 1000; echo exited" &
until wait; do :; done
"#;

const REDIS: &str = r#"
(until [ "$(seq 5 | sed 's/.*/set & &/' | redis-cli -s socket | uniq)" = OK ]; do sleep 0.2; done
 touch ready) 2>/dev/null &
redis-server --port 0 --unixsocket socket --dbfilename saved --rdb-key-save-delay 1000000
echo exited
"#;

const GUNICORN: &str = r#"
cat >site_app.py <<END
import atexit, time

def application(environ, start_response):
    start_response("200 OK", [])
    return []

@atexit.register
def save():
    time.sleep(5)
    open("saved", "w").close()
END
(until curl -sf --unix-socket socket http://localhost/; do sleep 0.2; done; touch ready) &
gunicorn --bind unix:socket site_app | tee log
"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Runner {
    PlainUnit,
    LeaderWork,
    InstalledLock,
    ExistingUnit,
    /// `lock` in a unit with systemd's default `KillMode=`, which signals every process at once.
    DefaultKillMode,
    TimerJob,
}

impl Runner {
    const ALL: [Self; 6] = [
        Self::PlainUnit,
        Self::LeaderWork,
        Self::InstalledLock,
        Self::ExistingUnit,
        Self::DefaultKillMode,
        Self::TimerJob,
    ];

    /// Returns the name of its lock, and of its directory under `/srv`.
    const fn name(self) -> &'static str {
        match self {
            Self::PlainUnit => "plain",
            Self::LeaderWork => "leader",
            Self::InstalledLock => "installed",
            Self::ExistingUnit => "existing",
            Self::DefaultKillMode => "broadcast",
            Self::TimerJob => "job",
        }
    }

    const fn unit(self) -> &'static str {
        match self {
            Self::LeaderWork => "ringrift-p2p",
            Self::InstalledLock => "ringrift-lock@installed",
            _ => self.name(),
        }
    }

    fn install_script(self) -> String {
        let name = self.name();
        let command = format!("/usr/local/bin/program {name}");
        let plain_unit = format!(
            "printf '[Service]\\nExecStart={command}\\n' >/etc/systemd/system/{name}.service\n"
        );
        let existing_unit = recipe("Existing systemd unit", "sh")
            .replace("/usr/local/bin/myapp", &command)
            .replace("myapp", name);

        match self {
            Self::PlainUnit => plain_unit,
            Self::LeaderWork => {
                format!("/tmp/dist/ringrift-p2p setup --new-cluster --user myapp -- {command}")
            }
            Self::InstalledLock => format!("cd /; ringrift-p2p lock {name} --install -- {command}"),
            Self::ExistingUnit => plain_unit + &existing_unit,
            Self::DefaultKillMode => {
                assert!(existing_unit.contains("KillMode=mixed\n"), "{existing_unit}");
                plain_unit + &existing_unit.replace("KillMode=mixed\n", "")
            }
            Self::TimerJob => recipe("systemd timer", "sh")
                .replace("/usr/local/bin/nightly", &command)
                .replace("nightly", name),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Ending {
    /// `systemctl stop`.
    Stop,
    Shutdown,
    /// `locks move` or `work restart`. The plain unit is stopped instead, and a job is never moved.
    Move,
    /// The first process is killed. It comes last, because it finishes the job.
    Crash,
}

const PLANNED_ENDINGS: [Ending; 3] = [Ending::Stop, Ending::Shutdown, Ending::Move];
const ALL_ENDINGS: [Ending; 4] = [Ending::Stop, Ending::Shutdown, Ending::Move, Ending::Crash];

/// Returns the page and the words of the manual that explain why the program does not save.
const fn documented_limit(runner: Runner, ending: Ending) -> Option<(&'static str, &'static str)> {
    match (runner, ending) {
        (Runner::PlainUnit | Runner::LeaderWork, _)
        | (_, Ending::Stop | Ending::Shutdown | Ending::Move) => None,
        (_, Ending::Crash) => {
            Some(("docs/reference/locks-and-jobs.md", "SIGTERM after 2 s, and SIGKILL 2 s later"))
        }
    }
}

/// The only voter, which runs the program in every way, and a worker to which its locks can move.
struct Site {
    voter: Machine,
    worker: Machine,
    _network: (Bridge, Vec<Net>),
    _binaries: TempDir,
}

impl Site {
    fn boot(program: &str) -> Self {
        needs_root();
        needs(&["curl", "flock", "nsenter", "systemd-analyze", "unshare"]);
        let binaries = tempfile::tempdir().unwrap();
        fs::copy(current_binary(), binaries.path().join("ringrift-p2p")).unwrap();
        let network = bridged_hosts(2);
        let voter = Machine::boot_with_disk("a", &network.1[0], binaries.path());
        let worker = Machine::boot("b", &network.1[1], binaries.path());

        voter.install("saver", SAVER);
        voter.install("program", &format!("{PROLOGUE}{program}"));
        voter.run("useradd --create-home myapp");
        for runner in Runner::ALL {
            voter.run(&format!("install -d -o myapp /srv/{}", runner.name()));
            voter.run(&runner.install_script());
        }

        let token = voter.run("ringrift-p2p invite --quiet");
        worker.run(&format!("/tmp/dist/ringrift-p2p setup --non-voting --join {token}"));
        Self { voter, worker, _network: network, _binaries: binaries }
    }

    /// Waits until the program runs in this way, and returns the directory of that run.
    fn wait_running(&self, runner: Runner) -> String {
        self.voter.run(&format!("systemctl start --no-block {}", runner.unit()));
        let current = format!("/srv/{}/current", runner.name());
        self.voter.wait_until(&format!("cd {current}; test -e ready; ! flock -n lock true"));
        self.voter.run(&format!("realpath {current}"))
    }

    fn end(&mut self, ending: Ending, runs: &[(Runner, String)]) {
        match ending {
            Ending::Stop => {
                let units = Runner::ALL.map(Runner::unit).join(" ");
                self.voter.run(&format!("systemctl stop {units}"));
            }
            Ending::Shutdown => {
                self.voter.power_off();
                self.voter.power_on();
            }
            Ending::Move => {
                for runner in [Runner::InstalledLock, Runner::ExistingUnit, Runner::DefaultKillMode]
                {
                    self.begin_move(runner.name());
                }
                self.voter.run("systemctl stop --no-block plain; ringrift-p2p work restart &");
            }
            Ending::Crash => {
                for (_, run) in runs {
                    self.voter.run(&format!("kill -KILL $(cat {run}/first)"));
                }
            }
        }
    }

    /// Moves a lock to the worker, which soon releases it again.
    fn begin_move(&self, lock: &str) {
        self.worker.run(&format!("ringrift-p2p lock {lock} -- sleep 1 &"));
        self.voter.wait_until(&format!("ringrift-p2p locks | grep '^{lock} .* b$'"));
        self.voter.run(&format!("ringrift-p2p locks move {lock} b &"));
    }

    /// Waits until every process of a run has exited, and returns whether it has saved its state.
    fn has_saved(&self, run: &str) -> bool {
        self.voter.wait_until(&format!("flock -n {run}/lock true"));
        self.voter.try_run(&format!("test -e {run}/saved")).0
    }
}

/// Runs `program`, which is the body of a shell script, in every way, and ends it in each of `endings`.
fn compare_with_plain_unit(program: &str, endings: &[Ending]) {
    let mut site = Site::boot(program);
    let mut surprises = Vec::new();
    for &ending in endings {
        let mut runs = Vec::new();
        for runner in Runner::ALL {
            if (runner, ending) != (Runner::TimerJob, Ending::Move) {
                runs.push((runner, site.wait_running(runner)));
            }
        }

        site.end(ending, &runs);
        for (runner, run) in runs {
            let limit = documented_limit(runner, ending);
            let has_saved = site.has_saved(&run);
            if has_saved != limit.is_none() {
                surprises.push(format!("{runner:?}, {ending:?}: saved is {has_saved}"));
            }
            if let Some((page, words)) = limit {
                assert!(text(page).replace('\n', " ").contains(words), "{page} lacks: {words}");
            }
        }
    }
    assert!(surprises.is_empty(), "{surprises:#?}");
}

#[test(part = "systemd")]
fn directly_started_program_saves() {
    compare_with_plain_unit("exec saver", &PLANNED_ENDINGS);
}

#[test(part = "systemd")]
fn program_behind_a_shell_saves() {
    compare_with_plain_unit("saver; echo exited", &ALL_ENDINGS);
}

#[test(part = "systemd")]
fn worker_process_saves() {
    compare_with_plain_unit(WITH_WORKER, &ALL_ENDINGS);
}

/// systemd neither signals nor kills such a process, so `lock` must end it within the stop timeout.
#[test(part = "systemd")]
fn process_outside_the_unit_does_not_outlive_the_lock() {
    let pair = Pair::boot();
    let machine = &pair.machines[0];
    machine.install("app", "systemd-run --scope flock /run/app sleep 1000; echo exited");
    machine.run("systemd-run --unit app -p TimeoutStopSec=10 ringrift-p2p lock app -- app");
    machine.wait_until("! flock -n /run/app true");

    machine.run("systemctl stop app");
    machine.run("flock -n /run/app true");
}

/// Whether the shell dies during a listing is a matter of chance, so several units are stopped.
#[test(part = "systemd")]
fn process_outside_the_unit_is_found_while_its_parent_dies() {
    let pair = Pair::boot();
    let machine = &pair.machines[0];
    machine.install("app", OUTSIDER_IN_A_CROWD);
    let names: Vec<String> = (0..12).map(|number| format!("app{number}")).collect();
    for name in &names {
        let command = format!("ringrift-p2p lock {name} -- app {name}");
        machine.run(&format!("systemd-run --unit {name} -p TimeoutStopSec=10 {command}"));
        machine.wait_until(&format!("! flock -n /run/{name} true"));
    }

    machine.run(&format!("systemctl stop {}", names.join(" ")));
    for name in &names {
        machine.run(&format!("flock -n /run/{name} true"));
    }
}

#[test(part = "recipes")]
fn redis_behind_a_shell_saves() {
    needs(&["redis-server"]);
    compare_with_plain_unit(REDIS, &ALL_ENDINGS);
}

#[test(part = "recipes")]
fn gunicorn_in_a_pipeline_saves() {
    needs(&["gunicorn"]);
    compare_with_plain_unit(GUNICORN, &ALL_ENDINGS);
}
