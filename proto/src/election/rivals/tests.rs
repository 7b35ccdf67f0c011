//! Tests of the rules for rivals, on one node with scripted reports.

use ringrift_wire::{Voter, VoterSetId};

use super::*;
use crate::election::Election;
use crate::election::bootstrap::names_hash;
use crate::election::record::{Restored, RestoredPromise, VoteRecord};
use crate::election::test_network::{ADDRESS, INTERVAL, LEASE, id, params, setup};

const START: Instant = Instant::from_nanos(1_000_000_000);
const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// The store IDs of the machines on each side.
const OURS: u64 = 1;
const THEIRS: u64 = 2;

/// Terms of a set. The nodes' clocks start at 1,000.
const OLD: u64 = 100;
const NEW: u64 = 200;
const RESCUED: u64 = 1_000 + 2 * RESCUE_LEAD_SECONDS;

fn ids(names: &str) -> Vec<NodeId> {
    names.split_whitespace().map(id).collect()
}

/// Returns the set of a cluster that was bootstrapped by `founders`, and now has `voters`.
fn set(founders: &str, voters: &str, store: u64, term: u64) -> VoterSet {
    let voters = ids(voters).into_iter().map(|id| Voter { id, store, address: ADDRESS });
    let mut set = VoterSet::new(VoterSetId { term, version: 1 }, voters);
    set.cluster = names_hash(ids(founders));
    set
}

fn with_history(mut set: VoterSet, version: u32, target_size: u8) -> VoterSet {
    set.id.version = version;
    set.target_size = target_size;
    set
}

fn own_set() -> VoterSet {
    set("a b c", "a b c", OURS, NEW)
}

/// Returns a set with the ID of [`own_set`], to which only an orphan yields.
fn older_rival() -> VoterSet {
    set("a b c", "x y z", THEIRS, OLD)
}

fn beacon(leader: &str, term: u64) -> Beacon {
    let set = VoterSetId { term, version: 1 };
    Beacon { leader: id(leader), nonce: 1, term, heartbeat_id: 1, age_ms: 0, lease_ms: 4_000, set }
}

struct Node {
    rivals: Rivals,
    cx: Context,
    now: Instant,
}

impl Node {
    /// Starts a node whose file lists `file` under `voters`. One named `w` is non-voting.
    fn new(name: &str, file: &str, own: &VoterSet) -> Self {
        let params = params(INTERVAL, LEASE, &file.split(' ').collect::<Vec<_>>());
        let record = VoteRecord { voters: Arc::new(own.clone()), ..VoteRecord::new(LEASE) };
        let restored = Restored {
            store: own.voters()[0].store,
            record: Some(record),
            promise: RestoredPromise::Exact(None),
            may_release: false,
        };

        let setup = setup(id(name), 1, &params);
        let mut cx = Election::new(setup, params, INTERVAL, restored, START).cx;
        cx.is_non_voting = name == "w";
        Self { rivals: Rivals::default(), cx, now: START }
    }

    /// Starts a node with [`own_set`].
    fn named(name: &str) -> Self {
        Self::new(name, "a b c", &own_set())
    }

    fn wait(&mut self, length: Duration) {
        self.now = self.now + length;
    }

    fn hear(&mut self, reporters: &str, set: &VoterSet) {
        for reporter in ids(reporters) {
            self.rivals.record_rival(self.now, &self.cx, reporter, THEIRS, &Arc::new(set.clone()));
        }
    }

    fn hear_own(&mut self, name: &str, store: u64) {
        self.rivals.record_no_rival(&self.cx, id(name), store);
    }

    fn leaves(&mut self) -> bool {
        self.rivals.take_winner(self.now, &self.cx).is_some()
    }

    fn is_contested(&mut self) -> bool {
        assert!(!self.leaves());
        self.rivals.is_contested()
    }

    /// Lets `x` and `y` report `rival` every second. Returns after how many this node joins them.
    fn seconds_until_it_joins(&mut self, rival: &VoterSet) -> Option<u32> {
        for second in 0..60 {
            self.hear("x y", rival);
            if self.leaves() {
                return Some(second);
            }
            self.wait(SECOND);
        }
        None
    }

    fn poll(&mut self) -> Vec<NodeId> {
        self.cx.out.wake = None;
        self.rivals.poll(self.now, &mut self.cx).into_iter().collect()
    }

    fn next_poll_in(&self) -> Option<Duration> {
        self.cx.out.wake.map(|wake| self.now.until(wake.at))
    }

    fn yields_to(&self, rival: &VoterSet, is_orphan: bool) -> bool {
        self.rivals.prevails(self.now, &self.cx, rival, is_orphan)
    }
}

/// Which of two clusters remains when they meet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Winner {
    Ours,
    Theirs,
    Both,
}

/// Asks a voter on each side, with the file of that side.
#[track_caller]
fn meet(ours: &VoterSet, theirs: &VoterSet, files: [&str; 2]) -> Winner {
    let yields = |own: &VoterSet, file, rival| {
        Node::new(own.voters()[0].id.as_str(), file, own).yields_to(rival, false)
    };
    match (yields(ours, files[0], theirs), yields(theirs, files[1], ours)) {
        (false, true) => Winner::Ours,
        (true, false) => Winner::Theirs,
        (false, false) => Winner::Both,
        (true, true) => panic!("both sides leave"),
    }
}

/// The rows of "When two clusters meet" in `docs/design/proof.md`.
#[test]
fn clusters_merge_as_documented() {
    let ours = |voters, term| set("a b c", voters, OURS, term);
    let namesake = |voters, term| set("a b c", voters, THEIRS, term);
    let stranger = |voters, term| set("x y z", voters, THEIRS, term);
    let one_file = ["a b c"; 2];
    let own_files = ["a b c", "x y z"];
    let neither_file = ["p q r"; 2];

    let table = [
        // Different names, and the file describes only one cluster.
        (1, ours("a b c", OLD), stranger("x y z", NEW), one_file, Winner::Ours),
        (1, ours("a", OLD), stranger("x y z", NEW), one_file, Winner::Ours),
        (1, ours("a", OLD), stranger("x y z", NEW), own_files, Winner::Both),
        // Only one has a single voter, which has not rescued the other.
        (2, ours("a b c", OLD), namesake("x", NEW), one_file, Winner::Ours),
        (2, ours("a b c", OLD), with_history(namesake("x", NEW), 9, 1), one_file, Winner::Ours),
        (2, ours("a b c", OLD), with_history(namesake("x", NEW), 1, 3), one_file, Winner::Ours),
        (2, ours("a b c", OLD), stranger("x", RESCUED), neither_file, Winner::Ours),
        // Different names.
        (3, ours("a b c", OLD), stranger("x y z", NEW), neither_file, Winner::Both),
        (3, ours("a", OLD), with_history(stranger("x", NEW), 9, 1), neither_file, Winner::Both),
        // Both have a single voter, and neither was rescued.
        (4, ours("a", NEW), with_history(namesake("x", OLD), 2, 1), one_file, Winner::Theirs),
        (4, ours("a", OLD), namesake("x", NEW), one_file, Winner::Both),
        // Otherwise the newer set prevails, whatever the file says.
        (5, ours("a b c", OLD), namesake("x y z", NEW), one_file, Winner::Theirs),
        (5, ours("a b c", OLD), namesake("x y z", NEW), ["a b d"; 2], Winner::Theirs),
        (5, ours("a b c", OLD), namesake("x", RESCUED), one_file, Winner::Theirs),
        (5, ours("a b c", OLD), with_history(namesake("x", NEW), 2, 3), one_file, Winner::Theirs),
    ];
    for (row, ours, theirs, files, winner) in table {
        assert_eq!(meet(&ours, &theirs, files), winner, "row {row}: {ours:?} and {theirs:?}");
    }
}

/// The statement under "When former voters return" in `docs/design/proof.md`.
#[test]
fn rescue_is_recognized_until_its_term_is_only_a_day_ahead() {
    let former = set("a b c", "a b c", OURS, OLD);
    for (lead, winner) in [(1, Winner::Theirs), (0, Winner::Ours)] {
        let rescued = set("a b c", "x", THEIRS, 1_000 + RESCUE_LEAD_SECONDS + lead);
        assert_eq!(meet(&former, &rescued, ["a b c"; 2]), winner);
    }
}

#[test]
fn file_describes_its_founders_or_a_set_with_mostly_the_same_voters() {
    for (file, founders, voters, is_described) in [
        ("a b c", "a b c", "x y z", true),
        ("a b c", "x", "a b x", true),
        ("a b c", "x", "a b x y", false),
        ("a b c d", "x", "a b", false),
        ("a", "x", "a x y", false),
    ] {
        let node = Node::new("a", file, &own_set());
        let set = set(founders, voters, THEIRS, NEW);
        assert_eq!(is_configured(&node.cx, &set), is_described, "{file} and {voters}");
    }
}

#[test]
fn related_set_or_one_that_lists_this_store_is_no_rival() {
    let standby = Node::named("s");
    for (set, expected) in [
        (set("a b c", "c x y", OURS, NEW), false),
        (set("a b c", "s x y", OURS, NEW), false),
        (set("a b c", "s x y", THEIRS, NEW), true),
        (set("x y z", "s x y", OURS, NEW), true),
        (set("a b c", "a b c", THEIRS, NEW), true),
    ] {
        assert_eq!(is_rival(&standby.cx, &set), expected, "{set:?}");
    }
}

#[test]
fn rival_counts_only_if_a_majority_of_its_voters_report_it() {
    let rival = older_rival();
    let mut node = Node::named("a");
    node.hear("x s w", &rival);
    assert!(!node.is_contested());

    node.rivals.record_rival(node.now, &node.cx, id("y"), THEIRS + 1, &Arc::new(rival.clone()));
    assert!(!node.is_contested(), "y has lost its vote store");

    node.hear("y", &set("a b c", "p q y", THEIRS, OLD));
    assert!(!node.is_contested(), "y reports other voters");

    node.hear("y", &rival);
    assert!(node.is_contested());

    node.hear_own("y", THEIRS);
    assert!(!node.is_contested(), "y has changed sides");
}

/// The reporters may have become orphans at the same moment, and joined this side.
#[test]
fn majority_expires_before_a_node_becomes_an_orphan() {
    let mut node = Node::named("a");
    node.hear("x y", &older_rival());
    while node.now.since(START) <= ORPHAN_TIMEOUT {
        assert!(!node.leaves());
        node.wait(MILLISECOND * 100);
    }
    assert!(!node.is_contested());
    assert_eq!(node.seconds_until_it_joins(&older_rival()), Some(3));
}

#[test]
fn majority_survives_the_loss_of_one_reply() {
    let mut node = Node::named("a");
    node.hear("x y", &older_rival());
    node.wait(FAST_POLL_INTERVAL * 2 + MILLISECOND * 100);
    assert!(node.is_contested());
}

#[test]
fn joining_a_rival_forgets_the_previous_cluster() {
    let mut node = Node::named("a");
    node.hear_own("b", OURS);
    assert_eq!(node.seconds_until_it_joins(&set("a b c", "x y z", THEIRS, NEW + 1)), Some(0));
    assert!(!node.rivals.is_contested());
    assert!(!node.rivals.has_heard_own_cluster(&node.cx));
}

#[test]
fn node_follows_a_majority_of_its_own_voters() {
    let mut node = Node::named("s");
    node.hear("x y a", &older_rival());
    assert!(!node.leaves());
    node.hear("b", &older_rival());
    assert!(node.leaves());
}

#[test]
fn reports_from_before_an_admission_do_not_count() {
    let mut node = Node::named("a");
    node.hear("x y", &older_rival());
    node.cx.safety.join(&Arc::new(set("a b c", "a x y", OURS, NEW)));
    assert!(!node.is_contested());

    node.hear("x y", &older_rival());
    assert!(node.leaves());
}

#[test]
fn node_that_has_heard_a_majority_of_its_voters_is_no_orphan() {
    for (name, replies, joins_after) in [
        ("a", &[][..], Some(3)),
        ("a", &[("b", OURS)], None),
        ("a", &[("b", THEIRS), ("s", OURS)], Some(3)),
        ("a", &[("b", OURS), ("b", THEIRS)], None),
        ("s", &[("b", OURS)], Some(3)),
        ("s", &[("b", OURS), ("c", OURS)], None),
    ] {
        let mut node = Node::named(name);
        for &(from, store) in replies {
            node.hear_own(from, store);
        }
        assert_eq!(node.seconds_until_it_joins(&older_rival()), joins_after, "{name}: {replies:?}");
    }
}

#[test]
fn reply_of_a_voter_that_was_replaced_since_does_not_count() {
    let mut node = Node::named("a");
    node.hear_own("b", OURS);
    node.cx.safety.join(&Arc::new(set("a b c", "a c d", OURS, NEW)));
    assert_eq!(node.seconds_until_it_joins(&older_rival()), Some(3));
}

#[test]
fn node_that_has_followed_the_leader_of_its_set_is_no_orphan() {
    for (term, joins_after) in [(NEW, None), (NEW + 1, Some(3))] {
        let mut node = Node::named("s");
        node.cx.leader.heartbeat(node.now, &beacon("a", term));
        assert!(!node.leaves());

        // A later beacon may be the rival's.
        node.cx.leader.heartbeat(node.now, &beacon("a", NEW + 2));
        assert_eq!(node.seconds_until_it_joins(&older_rival()), joins_after);
    }
}

#[test]
fn only_a_worker_gives_up_on_a_cluster_that_it_has_heard() {
    let with_promoted_worker = set("a b c", "b c w", OURS, NEW);
    for (name, own, leaderless_after, joins_after) in [
        ("w", own_set(), Some(0), Some(30)),
        ("w", own_set(), Some(110), Some(40)),
        ("w", own_set(), None, None),
        ("s", own_set(), Some(0), None),
        ("w", with_promoted_worker, Some(0), None),
    ] {
        let mut node = Node::new(name, "a b c", &own);
        node.hear_own("b", OURS);
        node.hear_own("c", OURS);
        node.cx.journal.leaderless_since = leaderless_after.map(|after| START + SECOND * after);

        node.wait(SECOND * 100);
        let joined_after = node.seconds_until_it_joins(&older_rival());
        assert_eq!(joined_after, joins_after, "{name}, leaderless after {leaderless_after:?}");
    }
}

#[test]
fn only_an_orphaned_worker_leaves_several_voters_for_one() {
    let trial = set("a b c", "x", THEIRS, NEW + 1);
    assert!(Node::named("w").yields_to(&trial, true));
    assert!(!Node::named("w").yields_to(&trial, false));
    assert!(!Node::named("s").yields_to(&trial, true));

    let standby_of_one = Node::new("s", "a b c", &set("a b c", "a", OURS, NEW));
    assert!(standby_of_one.yields_to(&trial, true));
}

#[test]
fn orphaned_voter_does_not_undo_a_rescue() {
    let rescued = set("a b c", "a b c", OURS, RESCUED);
    for (name, rival, yields) in [
        ("a", older_rival(), false),
        ("s", older_rival(), true),
        ("a", set("a b c", "x y z", THEIRS, RESCUED - 1), true),
        ("a", set("x y z", "x y z", THEIRS, OLD), true),
    ] {
        let node = Node::new(name, "p q r", &rescued);
        assert_eq!(node.yields_to(&rival, true), yields, "{name} and {rival:?}");
    }
}

#[test]
fn report_ends_when_it_expires_or_its_set_is_adopted() {
    let rival = set("a b c", "x y z", THEIRS, NEW + 1);
    let newer_reporter = |node: &mut Node| {
        assert!(!node.leaves());
        node.rivals.reporter_of_newer_set(&node.cx)
    };

    let mut node = Node::named("a");
    node.hear("s", &older_rival());
    node.hear("x", &rival);
    node.wait(REPORT_TTL.saturating_sub(MILLISECOND));
    assert_eq!(newer_reporter(&mut node), Some(id("x")));
    node.wait(MILLISECOND);
    assert_eq!(newer_reporter(&mut node), None);

    node.hear("s", &rival);
    node.cx.safety.join(&Arc::new(rival));
    assert!(!node.leaves());
    assert_eq!(node.poll(), []);
}

#[test]
fn many_reporters_do_not_crowd_out_the_voters_of_a_rival() {
    let mut node = Node::named("a");
    for index in 0..2 * MAX_REPORTS {
        node.hear(&format!("w{index}"), &older_rival());
    }
    assert_eq!(node.rivals.reports.len(), MAX_REPORTS);

    node.hear("x y", &older_rival());
    assert!(node.is_contested());
}

#[test]
fn polls_are_faster_and_include_own_voters_once_a_rival_has_a_majority() {
    let mut node = Node::named("a");
    assert_eq!(node.poll(), []);
    assert_eq!(node.next_poll_in(), None);

    node.hear("s", &older_rival());
    assert_eq!(node.poll(), ids("s x y z"));
    assert_eq!(node.next_poll_in(), Some(SLOW_POLL_INTERVAL));

    node.hear("x y", &older_rival());
    assert!(node.is_contested());
    assert_eq!(node.poll(), []);
    assert_eq!(node.next_poll_in(), Some(FAST_POLL_INTERVAL));
    assert!(node.rivals.has_fresh_report(node.now, id("x")));

    node.wait(FAST_POLL_INTERVAL);
    assert!(!node.rivals.has_fresh_report(node.now, id("x")));
    assert_eq!(node.poll(), ids("b c s x y z"));
    assert_eq!(node.next_poll_in(), Some(FAST_POLL_INTERVAL));
}

#[test]
fn messages_on_behalf_of_a_rival_are_recognized_despite_a_voters_name() {
    let rival = set("a b c", "a b c", THEIRS, OLD);
    let mut node = Node::named("a");
    node.hear("b", &rival);

    let priority = node.cx.own_priority(node.now);
    for (voters, is_from_rival) in [(rival, true), (own_set(), false)] {
        let set = voters.id;
        let term = set.term;
        let voters = Some(Arc::new(voters));
        let result = PreVoteResult::Outranked(priority);
        for message in [
            Message::Heartbeat(Heartbeat { set, term, request_id: 1, lease_ms: 1, voters }),
            Message::PreVote(PreVote { set, term, request_id: 1, priority }),
            Message::PreVoteReply(PreVoteReply { set, term, request_id: 1, store: THEIRS, result }),
            Message::VoteRequest(VoteRequest { set, term, request_id: 1, lease_ms: 1, priority }),
        ] {
            let is_recognized = node.rivals.is_rival_message(&node.cx, id("b"), &message);
            assert_eq!(is_recognized, is_from_rival, "{message:?}");
        }
    }
}

#[test]
fn beacons_of_a_rival_are_recognized_by_their_sender_or_their_term() {
    for (rival_term, from, leader, term, expected) in [
        (OLD, "s", "b", OLD, true),
        (OLD, "s", "c", OLD, false),
        (OLD, "s", "b", NEW + 1, false),
        (OLD, "x", "b", NEW, false),
        (NEW, "x", "b", NEW, true),
        (NEW, "s", "b", NEW, false),
    ] {
        let mut node = Node::named("a");
        node.hear("x", &set("a b c", "b x y", THEIRS, rival_term));
        let is_rival = node.rivals.is_rival_beacon(&node.cx, id(from), &beacon(leader, term));
        assert_eq!(is_rival, expected, "{from} says that {leader} leads in term {term}");
    }
}

#[test]
fn status_shows_lasting_reporters_and_a_recent_leader() {
    let mut node = Node::named("a");
    node.hear_own("b", OURS);
    node.hear("x", &older_rival());
    node.rivals.record_leader(node.now);
    assert_eq!(node.rivals.state(node.now), RivalState::NoMajority);

    node.wait(STATUS_DELAY);
    node.hear("x y", &older_rival());
    assert!(node.is_contested());
    assert_eq!(node.rivals.reporters(), ids("x"));
    assert_eq!(node.rivals.state(node.now), RivalState::HasLeader);
    assert_eq!(node.rivals.state(START + REPORT_TTL), RivalState::HasMajority);
}
