//! Whole nodes lose most of their cluster at once.

use crate::faults::Fault;
use crate::mutator::Mutation;
use crate::options::{Options, SECOND};
use crate::world::{Action, World};

const VOTERS: usize = 3;
const HOSTS: usize = 30;

#[test]
fn leader_keeps_its_lease_while_all_workers_are_found_dead() {
    let options = Options {
        observers: HOSTS - VOTERS,
        probe_interval: SECOND,
        peer_timeout: 60 * SECOND,
        ..Options::quiet(VOTERS)
    };
    let mut world = World::new(options, Mutation::None, false);
    (0..HOSTS).for_each(|host| world.schedule_at(0, Action::Start { host }));
    world.run_for(10 * SECOND);
    let leader = world.leader().expect("a leader is elected");

    world.inject(Fault::MassLoss { hosts: (VOTERS..HOSTS).collect(), down: 60 * SECOND });
    for _ in 0..1_000 {
        world.run_for(SECOND / 100);
        assert_eq!(world.leader(), Some(leader));
    }
    assert_eq!(world.violation, None);
    assert_eq!(world.deaths.len(), VOTERS * (HOSTS - VOTERS));
}
