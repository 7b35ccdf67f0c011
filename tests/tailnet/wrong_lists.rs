//! A wrong address list is never worse than none. Every slip concerns the voter `c`.

use core::time::Duration;
use std::thread;
use std::time::Instant;

use crate::addresses::register_again;
use support::poll_until;
use support::tailnet::Machine;
use support::tailnet::Mode::Kernel;
use support::tailnet::cluster::Cluster;

const A: usize = 0;
const C: usize = 2;
const FILE: &str = "/etc/ringrift/distributed_hosts.yaml";
const MOVE_LIMIT: Duration = Duration::from_secs(15);
const CONCURRENT_TRIALS: usize = 3;

const CORRECT: &str = "c: {address: [100.64.0.3, 198.18.0.3]}";
const MISTYPED: &str = "c: {address: [100.99.0.3, 198.18.0.3]}";
const NO_LIST: &str = "c has no address list";

/// How the voters get their lists. The strings are the entries for `c`.
#[derive(Clone, Copy)]
enum Lists {
    None,
    /// From the first machine, when they join.
    Inherited(&'static str),
    /// By an edit of each voter's file in the running cluster.
    Added([&'static str; 3]),
}

/// When `c` gets a new Tailscale address.
#[derive(Clone, Copy)]
enum NewAddress {
    Never,
    WhileRunning,
    WhileStopped,
}

struct Slip {
    name: &'static str,
    lists: Lists,
    new_address: NewAddress,
    /// The leader, whose Tailscale fails in the end.
    leader: usize,
    /// What `status` says on `a`.
    report: &'static str,
}

const NO_LISTS: Slip = Slip {
    name: "no lists",
    lists: Lists::None,
    new_address: NewAddress::WhileRunning,
    leader: C,
    report: "because of Tailscale",
};

const fn slip(name: &'static str, entries: [&'static str; 3], report: &'static str) -> Slip {
    Slip { name, lists: Lists::Added(entries), new_address: NewAddress::Never, leader: C, report }
}

const SLIPS: [Slip; 11] = [
    slip("missing", [""; 3], NO_LIST),
    Slip { leader: A, ..slip("missing for a follower", [""; 3], NO_LIST) },
    slip("only in its own file", ["", "", CORRECT], NO_LIST),
    slip("misspelt name", ["cc: {address: [100.64.0.3, 198.18.0.3]}"; 3], NO_LIST),
    slip("no brackets", ["c: {address: 100.64.0.3, 198.18.0.3}"; 3], NO_LIST),
    slip(
        "wrong public address",
        ["c: {address: [100.64.0.3, 198.18.0.33]}"; 3],
        "c at 198.18.0.33",
    ),
    slip("mistyped", [MISTYPED; 3], "[100.64.0.3, 198.18.0.3]"),
    Slip {
        name: "mistyped before joining",
        lists: Lists::Inherited(MISTYPED),
        new_address: NewAddress::Never,
        leader: C,
        report: "[100.64.0.3, 198.18.0.3]",
    },
    slip("mistyped in one file", [MISTYPED, CORRECT, CORRECT], "[100.64.0.3, 198.18.0.3]"),
    Slip {
        new_address: NewAddress::WhileRunning,
        ..slip("outdated", [CORRECT; 3], "[100.64.0.4, 198.18.0.3]")
    },
    Slip {
        new_address: NewAddress::WhileStopped,
        ..slip("outdated at startup", [CORRECT; 3], "[100.64.0.4, 198.18.0.3]")
    },
];

#[derive(Debug, PartialEq, Eq)]
struct Outcome {
    addresses_settle: bool,
    is_explained: bool,
    work_moves_in_time: bool,
}

fn write_lists(machine: &Machine, entry: &str) {
    let hosts = format!(
        "hosts:\n  a: {{address: [100.64.0.1, 198.18.0.1]}}\n  b: {{address: [100.64.0.2, 198.18.0.2]}}\n  {entry}"
    );
    machine.run(&format!("sed -i '/^hosts:/d; /^  [abc]: /d' {FILE}; echo '{hosts}' >>{FILE}"));
}

fn start_cluster(lists: Lists) -> Cluster {
    let mut cluster = Cluster::unconfigured(&[Kernel; 3]).with_exec();
    cluster.tailnet.machines.iter().for_each(Machine::publish_port);
    match lists {
        Lists::None => cluster.set_up(),
        Lists::Inherited(entry) => cluster.set_up_with(|first| write_lists(first, entry)),
        Lists::Added(entries) => {
            cluster.set_up();
            for (node, entry) in entries.into_iter().enumerate() {
                write_lists(&cluster[node], entry);
                cluster.stop(node);
                cluster.start(node);
                cluster.wait_leader();
            }
        }
    }
    cluster
}

fn gives_address(machine: &Machine, route: &str, ip: &str) -> bool {
    machine.json("GET", 8770, route).to_string().contains(&format!("\"{ip}:8770\""))
}

/// Returns whether every voter comes to give the real addresses for ten seconds on end.
fn addresses_settle(cluster: &Cluster, leader: usize) -> bool {
    let leader_ip = cluster[leader].run("tailscale ip -4");
    let ip = cluster[C].run("tailscale ip -4");

    let mut correct_since = Instant::now();
    let settled = poll_until(Duration::from_secs(40), || {
        for machine in &cluster.tailnet.machines {
            for (route, ip) in [("/leader", &leader_ip), ("/members", &ip), ("/sd", &ip)] {
                if !gives_address(machine, route, ip) {
                    correct_since = Instant::now();
                }
            }
        }
        thread::sleep(Duration::from_millis(300));
        (correct_since.elapsed() >= Duration::from_secs(10)).then_some(())
    });
    settled.is_some()
}

fn run_trial(slip: &Slip) -> Outcome {
    let mut cluster = start_cluster(slip.lists);
    cluster.make_leader(slip.leader);
    match slip.new_address {
        NewAddress::Never => {}
        NewAddress::WhileRunning => _ = register_again(&mut cluster[C]),
        NewAddress::WhileStopped => {
            cluster.stop(C);
            register_again(&mut cluster[C]);
            cluster.start(C);
        }
    }

    let report = poll_until(Duration::from_secs(30), || {
        cluster[A].try_run("ringrift-p2p status").1.contains(slip.report).then_some(())
    });
    cluster.make_leader(slip.leader);
    let addresses_settle = addresses_settle(&cluster, slip.leader);

    let name = cluster[slip.leader].name;
    assert_eq!(cluster.starts().last().unwrap(), name, "{}: {}", slip.name, cluster.logs());
    let stopped_at = Instant::now();
    cluster[slip.leader].stop_tailscaled();
    let moved_after = poll_until(MOVE_LIMIT * 2, || {
        (cluster.starts().last()? != name).then(|| stopped_at.elapsed())
    });

    let outcome = Outcome {
        addresses_settle,
        is_explained: report.is_some(),
        work_moves_in_time: moved_after.is_some_and(|time| time <= MOVE_LIMIT),
    };
    println!("{}: the work moved after {moved_after:.1?}; {outcome:?}", slip.name);
    outcome
}

#[test]
#[ignore = "requires Tailscale: run tests/tailnet/build first"]
fn every_slip_fares_as_well_as_no_lists() {
    let baseline = run_trial(&NO_LISTS);
    assert!(baseline.addresses_settle && baseline.is_explained && baseline.work_moves_in_time);

    let mut worse = Vec::new();
    for slips in SLIPS.chunks(CONCURRENT_TRIALS) {
        thread::scope(|scope| {
            let trials: Vec<_> = slips.iter().map(|slip| scope.spawn(|| run_trial(slip))).collect();
            for (slip, trial) in slips.iter().zip(trials) {
                if !trial.join().is_ok_and(|outcome| outcome == baseline) {
                    worse.push(slip.name);
                }
            }
        });
    }
    assert!(worse.is_empty(), "worse than no lists: {worse:?}");
}
