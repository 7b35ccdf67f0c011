//! Name conflicts: two processes that use the same node name.

use super::net::{LEASE, MILLISECOND, Net, SECOND, addr, id, voters};
use core::net::SocketAddr;
use ringrift_proto::membership;
use ringrift_proto::node::{Command, Event};
use ringrift_proto::rng::Rng;
use ringrift_wire::{Boot, Conflict, Envelope, Message};

/// Returns the address of the name's owner, if this process was told that its name is taken.
fn name_taken_by(net: &Net, index: usize) -> Option<SocketAddr> {
    net.processes[index].events.iter().find_map(|(_, event)| match event {
        Event::Member(membership::Event::NameTaken { address }) => Some(*address),
        _ => None,
    })
}

#[test]
fn duplicate_voter_is_rejected_and_never_counted() {
    // Duplicate each voter, including the leader, with both an empty and a copied store.
    for voter in 0..5 {
        for copy in [false, true] {
            let mut net = Net::with_voters(voters(""), voter as u64);
            let leader = net.wait_for_leader();
            net.run(SECOND * 5);
            let disk = copy.then(|| net.processes[voter].disk.clone());
            let name = format!("v{}", voter + 1);
            let duplicate = net.start(&name, addr("10.0.8.8:8770"), disk);
            let rejected = net.run_until(SECOND * 3, |net| name_taken_by(net, duplicate).is_some());
            assert!(rejected.is_some(), "{name}, copy {copy}");
            assert_eq!(
                name_taken_by(&net, duplicate),
                Some(addr(&format!("10.0.0.{}:8770", voter + 1)))
            );
            net.run(LEASE * 5);
            assert_eq!(net.leaders(), [leader], "{name}, copy {copy}");
            for other in (0..5).filter(|&other| other != voter) {
                let conflict = |event: &Event| {
                    matches!(event, Event::Member(membership::Event::NameInConflict { member, .. })
                        if *member == id(&name))
                };
                assert!(net.has_event(other, conflict));
                let status = net.node(other).status(net.now);
                assert_eq!(status.counters.membership.name_conflicts, 1);
                let member = status.member(id(&name)).unwrap();
                assert_eq!(member.duplicate, Some(addr("10.0.8.8:8770")));
            }
            assert_eq!(name_taken_by(&net, voter), None, "the original keeps its name");
        }
    }
}

#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn restart_is_not_a_conflict() {
    for seed in 0..20 {
        let mut net = Net::with_voters(voters(""), seed);
        net.wait_for_leader();
        net.run(SECOND * 3);
        let disk = net.processes[2].disk.clone();
        net.kill(2);
        let restarted = net.start("v3", addr("10.0.0.3:8770"), Some(disk));
        let sequence = Some(net.processes[restarted].boot.sequence);
        let is_known = |net: &Net| {
            [0, 1, 3, 4].into_iter().all(|other| {
                let status = net.node(other).status(net.now);
                status.member(id("v3")).is_some_and(|member| member.sequence == sequence)
            })
        };
        let took = net.run_until(SECOND, is_known);
        assert!(took.is_some_and(|took| took <= MILLISECOND * 20), "{took:?}");
        net.run(SECOND * 30);
        assert_eq!(name_taken_by(&net, restarted), None);
        assert!(
            (0..5).all(
                |other| net.node(other).status(net.now).counters.membership.name_conflicts == 0
            )
        );
    }
}

#[test]
fn duplicate_has_no_vote_while_original_is_paused() {
    // Only three of five voters are up, so the quorum depends on v3.
    let mut net = Net::with_voters(voters(""), 5);
    net.wait_for_leader();
    net.kill(3);
    net.kill(4);
    net.wait_for_leader();
    net.run(SECOND * 5);
    // v3 is paused with a live promise, and a duplicate starts elsewhere.
    net.processes[2].stopped = true;
    let disk = net.processes[2].disk.clone();
    let duplicate = net.start("v3", addr("10.0.8.8:8770"), Some(disk));
    net.run(SECOND * 60);
    assert!(net.leaders().is_empty(), "the duplicate must not complete a quorum");
    // The original resumes. It is at the configured address, so it keeps the name.
    net.processes[2].stopped = false;
    let elected = net.run_until(SECOND * 20, |net| net.leaders().len() == 1);
    assert!(elected.is_some());
    net.run(SECOND * 20);
    assert_eq!(name_taken_by(&net, duplicate), Some(addr("10.0.0.3:8770")));
    assert_eq!(name_taken_by(&net, 2), None);
}

#[test]
fn first_unlisted_node_keeps_contested_name() {
    let config = voters("membership: {open: true}\n");
    let mut net = Net::with_voters(config, 6);
    net.wait_for_leader();
    let original = net.start("unlisted", addr("10.0.9.1:8770"), None);
    net.run(SECOND * 10);
    let duplicate = net.start("unlisted", addr("10.0.9.2:8770"), None);
    let rejected = net.run_until(SECOND * 20, |net| name_taken_by(net, duplicate).is_some());
    assert!(rejected.is_some());
    assert_eq!(name_taken_by(&net, duplicate), Some(addr("10.0.9.1:8770")));
    assert_eq!(name_taken_by(&net, original), None);
}

#[test]
fn rejection_needs_two_valid_conflict_reports() {
    let mut net = Net::with_voters(voters(""), 7);
    net.wait_for_leader();
    let own_nonce = net.processes[2].boot.nonce;
    let holder = Boot { sequence: u64::MAX, nonce: 1 };
    let address = addr("10.0.8.8:8770");
    let report = |net: &mut Net, reporter: usize, from: SocketAddr, nonce: u64| {
        let name = id(&format!("v{}", reporter + 1));
        let message = Message::Conflict(Conflict { duplicate_nonce: nonce, holder, address });
        let boot = net.processes[reporter].boot;
        net.deliver(2, from, Envelope { sender: name, boot, message });
    };
    // Repeated reports from one voter are not enough.
    for _ in 0..100 {
        report(&mut net, 0, addr("10.0.0.1:8770"), own_nonce);
    }
    // Nor is a second report that names another process or comes from the wrong address.
    report(&mut net, 1, addr("10.0.0.2:8770"), own_nonce ^ 1);
    report(&mut net, 1, addr("10.0.6.6:8770"), own_nonce);
    assert_eq!(name_taken_by(&net, 2), None);
    report(&mut net, 1, addr("10.0.0.2:8770"), own_nonce);
    assert_eq!(name_taken_by(&net, 2), Some(address));
}

#[test]
fn rejected_duplicate_stops_participating() {
    let mut net = Net::with_voters(voters(""), 8);
    net.wait_for_leader();
    let duplicate = net.start("v1", addr("10.0.8.8:8770"), None);
    assert!(net.run_until(SECOND * 3, |net| name_taken_by(net, duplicate).is_some()).is_some());
    net.command(duplicate, Command::Trigger);
    assert!(net.node(duplicate).poll_timeout().is_none());
    assert!(!net.node(duplicate).is_leader(net.now));
    net.run(SECOND * 10);
    let status = net.node(1).status(net.now);
    // The duplicate did not announce that v1 has left.
    assert_eq!(status.member(id("v1")).unwrap().health, membership::Health::Alive);
}

/// Injects random partitions, pauses, restarts and address changes while a duplicate of one voter
/// is running. `NAMES_RUNS` sets the number of seeds. The first seed is a regression test: gossip
/// about the duplicate must not give it the original's vote.
#[test]
#[cfg_attr(debug_assertions, ignore = "slow without optimisation")]
fn duplicate_never_causes_two_leaders_under_faults() {
    let mut conflicts = 0;
    let mut rounds_with_leader = 0;
    let runs = std::env::var("NAMES_RUNS").ok().and_then(|text| text.parse().ok()).unwrap_or(8);
    for seed in 16..16 + runs {
        let mut net = Net::with_voters(voters(""), seed);
        net.wait_for_leader();
        let mut rng = Rng::new(seed);
        let elsewhere = addr("10.0.8.8:8770");
        let twin = 2 + (seed as usize % 3);
        let name = format!("v{}", twin + 1);
        for _ in 0..25 {
            if name_taken_by(&net, net.processes.len() - 1).is_some() || net.processes.len() == 5 {
                conflicts += usize::from(net.processes.len() > 5);
                let last = net.processes.len() - 1;
                if last >= 5 {
                    net.kill(last);
                }
                let disk = (rng.below(2) == 0).then(|| net.processes[twin].disk.clone());
                net.start(&name, elsewhere, disk);
            }
            // NAT moves a voter to another port, or back to its own.
            let moved = rng.below(10) as usize;
            if seed % 2 == 1 && moved < 5 {
                let port = 8_770 + rng.below(2) * (1 + rng.below(1_000));
                net.processes[moved].address.set_port(port as u16);
            }
            let addresses: Vec<SocketAddr> =
                net.processes.iter().map(|process| process.address).collect();
            net.cut.clear();
            for _ in 0..rng.below(14) {
                let pick = |rng: &mut Rng| addresses[rng.below(6) as usize];
                let (from, to) = (pick(&mut rng), pick(&mut rng));
                net.cut.insert((from, to));
                if rng.below(3) > 0 {
                    net.cut.insert((to, from));
                }
            }
            let paused = rng.below(8) as usize;
            for (voter, process) in net.processes[..5].iter_mut().enumerate() {
                process.stopped = voter == paused;
            }
            net.run(SECOND * (1 + rng.below(9) as u32));
            rounds_with_leader += net.leaders().len();
        }
    }
    let runs = runs as usize;
    assert!(conflicts > runs && rounds_with_leader > runs * 5, "{conflicts} {rounds_with_leader}");
}

/// A copied disk includes the gossip key, but a partitioned copy must still not complete a second
/// majority.
#[test]
fn partitioned_copy_with_key_elects_no_second_leader() {
    let mut net = Net::with_voters(voters("gossip: {key_file: /keys}\n"), 7);
    let leader = net.wait_for_leader();
    net.run(SECOND * 5);
    assert!(leader < 3);
    let here = [1, 2, 3].map(|host| addr(&format!("10.0.0.{host}:8770")));
    for there in [4, 5, 9].map(|host| addr(&format!("10.0.0.{host}:8770"))) {
        net.cut.extend(here.iter().flat_map(|&here| [(here, there), (there, here)]));
    }
    let disk = net.processes[1].disk.clone();
    net.start("v2", addr("10.0.0.9:8770"), Some(disk));
    net.run(SECOND * 60);
    assert_eq!(net.leaders(), [leader]);
}

/// The leader reaches only a copy of a voter, and admits it. Other voters still reach the original,
/// whose old store must no longer count.
#[test]
fn admitted_copy_invalidates_original() {
    let mut net = Net::with_voters(voters("gossip: {key_file: /keys}\n"), 8);
    let leader = net.wait_for_leader();
    net.run(SECOND * 5);
    assert!(leader < 2);
    let hosts = |last_octets: &[u8]| {
        last_octets.iter().map(|n| addr(&format!("10.0.0.{n}:8770"))).collect::<Vec<_>>()
    };
    let partition = |net: &mut Net, here: &[u8], there: &[u8]| {
        for address in hosts(here) {
            net.cut.extend(
                hosts(there).into_iter().flat_map(|other| [(address, other), (other, address)]),
            );
        }
    };
    partition(&mut net, &[1, 2], &[5]);
    partition(&mut net, &[3, 4, 5], &[9]);
    let disk = net.processes[4].disk.clone();
    let copy = net.start("v5", addr("10.0.0.9:8770"), Some(disk));
    let is_admitted = |net: &Net| {
        net.node(copy).core().is_voter() && net.node(leader).core().voters().id.version > 2
    };
    assert!(net.run_until(SECOND * 120, is_admitted).is_some());
    net.run(SECOND * 5);
    partition(&mut net, &[1, 2, 9], &[3, 4, 5]);
    net.run(SECOND * 60);
    assert_eq!(net.leaders(), [leader]);
}

/// A voter at a new address may be a copy. Its vote would not count, but asking for it could still
/// bind that process to a promise.
#[test]
fn moved_voter_is_not_asked_to_vote() {
    let mut net = Net::with_voters(voters("gossip: {key_file: /keys}\n"), 9);
    net.wait_for_leader();
    net.run(SECOND * 5);
    [0, 1, 4].into_iter().for_each(|voter| net.kill(voter));
    let disk = net.processes[4].disk.clone();
    let elsewhere = addr("10.0.0.9:8770");
    net.start("v5", elsewhere, Some(disk));
    net.run(SECOND * 10);
    net.vote_requests.clear();
    net.run(SECOND * 60);
    for voter in [2, 3] {
        let status = net.node(voter).status(net.now);
        assert_eq!(status.member(id("v5")).and_then(|member| member.address), Some(elsewhere));
    }
    assert!(
        net.vote_requests.contains(&addr("10.0.0.3:8770"))
            && !net.vote_requests.contains(&elsewhere)
    );
}
