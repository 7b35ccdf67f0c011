//! Runs the scripted scenarios in `tests/sim/scenarios/*.txt` and compares their transcripts.
//!
//! A file contains a description in `#` comments, a script with one command per line, a line of
//! dashes, and the expected transcript. `UPDATE=1 cargo test --test sim scenarios` regenerates the
//! transcripts. The same invariant checkers run as in the randomized tests.
//!
//! ```text
//! voters 5                          five voters, v1 to v5, ranked in that order
//! observers 1                       one observer, o1
//! new stores                        all stores are empty, so the cluster must bootstrap
//! preemption 1 s 4 s                preempt after 1 s, at most once in 4 s
//! work 100 ms | hanging 100 ms      leader work that stops, or hangs, with this grace period
//! supervisors                       every process has a supervisor
//!
//! start all | start v1 v2           start processes
//! wait 400 ms                       advance time
//! kill v1 | reboot v1 | wipe v1     kill the process, reboot the host, or erase its disk
//! stop v1                           shut down gracefully
//! pause v1 1200 ms                  pause the process
//! cut deaf v1 | cut mute v1         drop inbound or outbound traffic
//! cut star v4 | cut chain v1 v2 v3  keep only the links to the hub, or between neighbours
//! cut split v1 v2 / v3 v4 v5        partition the network
//! cut through v4:v2 v5:v3           connect v4 only to v2, and v5 only to v3
//! heal                              restore all links
//! step-down v1 | drain v1           send an operator command to v1
//! resume v1 | trigger v1
//! work restart v1 | work stop v1 | work start v1
//! transfer v1 v3                    ask v1 to transfer leadership to v3
//! list v4 v5 = v1 v2 v3 v4          configure v4 and v5 with a different voter list
//! start without v1 | v2             ask v2 to bootstrap the cluster without v1
//! add v1 o1 | remove v1 v5          ask v1 to add or remove a voter
//! replace v1 v5 o1                  ask v1 to replace v5 with o1
//! raise v5 5                        raise the stored term of the stopped v5 by 5
//! expect v1 leads term 2            assert the current leader and term
//! expect no leader
//! ```

use ringrift_proto::election::VoterChange;
use ringrift_proto::node::Command;
use ringrift_proto::time::Instant;
use ringrift_wire::NodeId;
use std::collections::BTreeSet;
use std::path::{Path as FilePath, PathBuf};

use crate::host::CrashKind;
use crate::inject::UNIX;
use crate::mutator::Mutation;
use crate::network::Topology;
use crate::operator::Operation;
use crate::options::{MS, Nanos, Options, SECOND};
use crate::transcript::Transcript;
use crate::world::{Action, World};

/// Separates a script from its transcript.
const DIVIDER: &str = "----";

/// The initial term in all stores, unless the scenario bootstraps the cluster.
const INITIAL_TERM: u64 = UNIX - 1_000;

/// Returns the index of the host with this name.
fn host(world: &World, name: &str) -> usize {
    world
        .hosts
        .iter()
        .position(|host| host.name == name)
        .unwrap_or_else(|| panic!("unknown host {name}"))
}

fn hosts(world: &World, names: &[&str]) -> Vec<usize> {
    if names == ["all"] {
        return (0..world.hosts.len()).collect();
    }
    names.iter().map(|name| host(world, name)).collect()
}

/// Parses a duration such as `400 ms`.
fn parse_duration(words: &[&str]) -> Nanos {
    let [number, unit] = words else { panic!("invalid duration {words:?}") };
    let number: u64 = number.parse().unwrap_or_else(|_| panic!("invalid number {number}"));
    match *unit {
        "ms" => number * MS,
        "s" => number * SECOND,
        _ => panic!("invalid time unit {unit}"),
    }
}

fn topology(world: &World, words: &[&str]) -> Topology {
    match words {
        ["deaf", name] => Topology::Deaf(host(world, name)),
        ["mute", name] => Topology::Mute(host(world, name)),
        ["star", name] => Topology::Star(host(world, name)),
        ["chain", names @ ..] => Topology::Chain(hosts(world, names)),
        ["split", names @ ..] => {
            let mut groups = vec![0; world.hosts.len()];
            for (group, side) in names.split(|name| *name == "/").enumerate() {
                for host_index in hosts(world, side) {
                    groups[host_index] = group;
                }
            }
            Topology::Split(groups)
        }
        ["through", pairs @ ..] => Topology::OnlyThrough(
            pairs
                .iter()
                .map(|pair| {
                    let (name, gateway) =
                        pair.split_once(':').expect("expected a pair such as v4:v2");
                    (host(world, name), host(world, gateway))
                })
                .collect(),
        ),
        _ => panic!("invalid topology {words:?}"),
    }
}

/// Builds the world from the script's setup commands.
fn build_world(script: &str) -> World {
    let mut options = Options::quiet(5);
    let mut hangs = None;
    for line in script.lines() {
        let words: Vec<&str> = line.split_whitespace().collect();
        match words[..] {
            ["voters", number] => {
                options.voters = number.parse().expect("invalid number of voters");
            }
            ["observers", number] => {
                options.observers = number.parse().expect("invalid number of observers");
            }
            ["new", "stores"] => options.first_start = true,
            ["preemption", ref rest @ ..] => {
                options.preemption = Some((parse_duration(&rest[..2]), parse_duration(&rest[2..])));
            }
            ["supervisors"] => options.supervised_permille = 1_000,
            ["work" | "hanging", _, "ms" | "s"] => {
                options.work_grace = parse_duration(&words[1..]);
                hangs = Some(words[0] == "hanging");
            }
            _ => {}
        }
    }
    let base = if options.first_start { UNIX } else { INITIAL_TERM };
    let mut world = World::new(options, Mutation::None, true);
    for host in 0..world.hosts.len() {
        world.hosts[host].edit_record(Instant::from_nanos(1), |record| record.term = INITIAL_TERM);
        world.checkers.terms.reset(host, INITIAL_TERM);
    }
    world.hangs = hangs;
    world.transcript = Some(Transcript::new(base));
    world
}

/// Executes one line of a script.
fn command(world: &mut World, line: &str) {
    let words: Vec<&str> = line.split_whitespace().collect();
    match words[..] {
        ["voters" | "observers", _] | ["new", "stores"] | ["supervisors"] => return,
        ["preemption", ..] | ["work" | "hanging", _, "ms" | "s"] => return,
        ["wait", ref rest @ ..] => {
            world.run_for(parse_duration(rest));
            assert_eq!(world.violation, None, "violation during `{line}`");
            return;
        }
        ["expect", ref rest @ ..] => {
            expect(world, rest);
            return;
        }
        _ => {}
    }
    let now = world.now;
    if let Some(transcript) = &mut world.transcript {
        transcript.record_command(now, line);
    }
    match words[..] {
        ["start", "without", missing, "|", name] => {
            let missing = host(world, missing);
            world.operate(host(world, name), Operation::StartWithout(missing));
        }
        ["add", name, id] => change(world, name, VoterChange::Add(id_of(world, id))),
        ["remove", name, id] => change(world, name, VoterChange::Remove(id_of(world, id))),
        ["replace", name, old, new] => {
            let (old, new) = (id_of(world, old), id_of(world, new));
            change(world, name, VoterChange::Replace { old, new });
        }
        ["start", ref names @ ..] => {
            for host in hosts(world, names) {
                world.schedule_at(now, Action::Start { host });
            }
        }
        ["kill", ref names @ ..] => crash(world, names, CrashKind::Killed),
        ["reboot", ref names @ ..] => crash(world, names, CrashKind::Reboot),
        ["wipe", ref names @ ..] => crash(world, names, CrashKind::Wiped),
        ["stop", name] => {
            let host = host(world, name);
            world.command(host, Command::Stop);
            if let Some(process) = &mut world.hosts[host].process {
                process.stopping = true;
                let epoch = process.epoch;
                world.schedule_at(now + 5 * MS, Action::Exit { host, epoch, down: Nanos::MAX / 2 });
            }
        }
        ["step-down", name] => world.operate(host(world, name), Operation::StepDown),
        ["drain", name] => world.operate(host(world, name), Operation::Drain),
        ["resume", name] => world.operate(host(world, name), Operation::Resume),
        ["work", "restart", name] => world.operate(host(world, name), Operation::RESTART_WORK),
        ["work", "stop", name] => world.operate(host(world, name), Operation::STOP_WORK),
        ["work", "start", name] => world.operate(host(world, name), Operation::START_WORK),
        ["trigger", name] => world.operate(host(world, name), Operation::Trigger),
        ["transfer", name, to] => {
            let to = host(world, to);
            world.operate(host(world, name), Operation::Transfer(to));
        }
        ["pause", name, ref rest @ ..] => {
            let host = host(world, name);
            world.pause(host, parse_duration(rest));
        }
        ["cut", ref rest @ ..] => {
            let topology = topology(world, rest);
            world.network.set_topology(&topology);
        }
        ["heal"] => world.network.set_topology(&Topology::Connected),
        ["list", ref rest @ ..] => {
            let separator = rest.iter().position(|word| *word == "=").expect("`list` requires `=`");
            let listed_hosts = hosts(world, &rest[separator + 1..]);
            let seed: BTreeSet<_> = listed_hosts.iter().map(|&host| world.hosts[host].id).collect();
            for host in hosts(world, &rest[..separator]) {
                world.hosts[host].configured_voters = seed.clone();
            }
        }
        ["raise", name, increment] => {
            let host = host(world, name);
            let increment = increment.parse::<u64>().expect("invalid number of terms");
            let term = world.bump_persisted_term(host, increment);
            world.checkers.terms.reset(host, term);
        }
        _ => panic!("unknown command `{line}`"),
    }
}

fn id_of(world: &World, name: &str) -> NodeId {
    world.hosts[host(world, name)].id
}

fn change(world: &mut World, name: &str, change: VoterChange) {
    world.operate(host(world, name), Operation::Voters(change));
}

fn crash(world: &mut World, names: &[&str], crash_kind: CrashKind) {
    for host in hosts(world, names) {
        world.crash(host, crash_kind);
    }
}

fn expect(world: &World, words: &[&str]) {
    let leader = world.checkers.leases.leader(world.now);
    let transcript = world.transcript.as_ref().expect("a scenario has a transcript");
    let actual =
        leader.map(|(host, held)| (world.hosts[host].name.as_str(), transcript.term(held.term)));
    let expected = match words {
        ["no", "leader"] => None,
        [name, "leads", "term", term] => Some((*name, term.parse().expect("invalid term"))),
        _ => panic!("invalid expectation {words:?}"),
    };
    assert_eq!(actual, expected, "wrong leader at {} ms\n{}", world.now / MS, transcript.text());
}

/// Runs a script and returns its transcript.
fn transcript(script: &str) -> String {
    let mut world = build_world(script);
    let commands = script.lines().map(str::trim);
    for line in commands.filter(|line| !line.is_empty() && !line.starts_with('#')) {
        command(&mut world, line);
    }
    world.transcript.map(|transcript| transcript.text()).unwrap_or_default()
}

fn files() -> Vec<PathBuf> {
    let directory = FilePath::new(env!("CARGO_MANIFEST_DIR")).join("scenarios");
    let entries = std::fs::read_dir(&directory).expect("failed to list the scenarios");
    let mut files: Vec<PathBuf> = entries
        .map(|entry| entry.expect("failed to list the scenarios").path())
        .filter(|path| path.extension().is_some_and(|extension| extension == "txt"))
        .collect();
    files.sort();
    files
}

#[test]
fn scenarios_match_transcripts() {
    let update = std::env::var_os("UPDATE").is_some();
    let mut mismatches = Vec::new();
    let files = files();
    assert!(files.len() >= 10, "the scenarios are missing");
    for path in files {
        let text = std::fs::read_to_string(&path).expect("failed to read the scenario");
        let script = text.split_once(DIVIDER).map_or(text.as_str(), |(script, _)| script);
        println!("{}", path.display());
        let expected = format!("{}\n{DIVIDER}\n{}", script.trim_end(), transcript(script));
        if text == expected {
            continue;
        }
        if update {
            std::fs::write(&path, &expected).expect("failed to update the scenario");
        } else {
            println!("{expected}");
            mismatches.push(path);
        }
    }
    assert!(
        mismatches.is_empty(),
        "transcripts differ: {mismatches:?}; run with UPDATE=1 to regenerate them"
    );
}
