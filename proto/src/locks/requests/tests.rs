use ringrift_wire::{Health, Invocation, Ttl, UserName};

use super::*;

const SECOND: Duration = Duration::from_secs(1);
const CALLER: Caller = Caller { user: UserName::ROOT, uid: Some(0) };
const JOB: Invocation =
    Invocation { user: UserName::ROOT, due_ms: 0, within_ms: 0, force: false, retry: true };

fn command(op: LockOp) -> LockCommand {
    LockCommand {
        lock: LockName::ANY,
        attempt: 1,
        term: None,
        op,
        caller: None,
        candidate: None,
        is_late: false,
        timeout: SECOND,
    }
}

/// A node whose request IDs equal its command IDs.
struct Node {
    requests: Requests,
    now: Instant,
    target: Target,
    availability: Availability,
}

impl Node {
    fn new() -> Self {
        let target = Target {
            leader: "l".parse().unwrap(),
            term: 1,
            is_current: true,
            heard_at: Some(Instant::NEVER),
        };
        let availability = Availability::Available;
        Self { requests: Requests::new(0), now: Instant::ZERO, target, availability }
    }

    fn submit(&mut self, command_id: u64, op: LockOp, caller: Option<Caller>) {
        let command = LockCommand { caller, ..command(op) };
        self.requests.submit(self.now, command_id, command);
    }

    fn report(&mut self, command_id: u64, op: LockOp, health: Health) {
        let candidate = Some(Candidate { health, has_program: true, ..Candidate::default() });
        let command = LockCommand { candidate, ..command(op) };
        self.requests.submit(self.now, command_id, command);
    }

    /// Returns the actions of the next `tenths` tenths of a second.
    fn run(&mut self, tenths: u32) -> Vec<Action> {
        let mut actions = Vec::new();
        for _ in 0..tenths {
            self.requests.tick(self.now, Some(self.target), self.availability);
            actions.extend(core::iter::from_fn(|| self.requests.poll_action()));
            self.now = self.now + SECOND / 10;
        }
        actions
    }

    fn sent(&mut self, tenths: u32) -> Vec<LockRequest> {
        let request = |action| match action {
            Action::Send(Message::LockRequest(request)) => Some(*request),
            _ => None,
        };
        self.run(tenths).into_iter().filter_map(request).collect()
    }

    fn queue(&mut self, id: u64) {
        self.requests.on_response(self.now, self.target.term, id, LockResult::Queued);
    }
}

const fn acquire(wait_ms: u32, job: Option<Invocation>) -> LockOp {
    LockOp::Acquire { ttl: Ttl::Fixed { ms: 9_000 }, rank: 0, waited_ms: 0, wait_ms, job }
}

#[test]
fn queued_request_is_retransmitted_slowly() {
    let mut node = Node::new();
    node.submit(7, acquire(60_000, None), None);
    assert_eq!(node.sent(10).len(), 5);
    node.queue(7);
    assert_eq!(node.sent(101).len(), 5);
    node.target.term = 2;
    assert_eq!(node.sent(10).len(), 5, "a new leader has an empty queue");
}

#[test]
fn replaced_request_does_not_take_its_place_back() {
    let mut node = Node::new();
    for command_id in [7, 8] {
        node.submit(command_id, acquire(60_000, None), None);
        node.run(1);
        node.queue(command_id);
    }
    assert_eq!(node.sent(50).iter().map(|request| request.id).collect::<Vec<_>>(), [8, 8]);
}

#[test]
fn release_is_retransmitted_after_its_client_has_given_up() {
    let mut node = Node::new();
    node.submit(8, LockOp::Release { report: None }, None);
    node.run(20);
    assert_eq!(node.sent(100).len(), 10);
    node.requests.on_response(node.now, 1, 8, LockResult::Free);
    assert_eq!((node.requests.next_deadline(), node.requests.poll_action()), (None, None));
}

#[test]
fn drain_moves_a_queued_waiter_to_the_back() {
    let mut node = Node::new();
    node.submit(7, acquire(60_000, None), None);
    node.run(1);
    node.queue(7);
    node.availability = Availability::Drained;
    assert!(matches!(node.sent(1)[0].op, LockOp::Acquire { rank: LAST_RANK, .. }));
}

#[test]
fn unavailable_node_delays_jobs_within_their_timeout() {
    for availability in [Availability::Removed, Availability::Drained] {
        for (wait_ms, delay_ms) in [(60_000, 3_000), (0, 500)] {
            let mut node = Node { availability, ..Node::new() };
            node.submit(7, acquire(wait_ms, Some(JOB)), None);
            assert_eq!(node.sent(40)[0].age_ms, delay_ms);
        }
    }
}

const RENEW: LockOp =
    LockOp::Renew { token: 1, ttl: None, worked_ms: 0, yields: false, report: None };

#[test]
fn failure_as_holder_is_remembered_for_ten_minutes() {
    let mut node = Node::new();
    let failed_recently = |node: &mut Node, command_id| {
        node.report(command_id, acquire(0, None), Health::Unchecked);
        node.run(20).into_iter().any(|action| {
            matches!(action, Action::Send(Message::ServiceRequest(service))
                if service.candidate.failed_recently)
        })
    };
    assert!(!failed_recently(&mut node, 1));
    node.report(2, RENEW, Health::Failing);
    node.now = node.now + SECOND * 599;
    assert!(failed_recently(&mut node, 3));
    assert!(!failed_recently(&mut node, 4));
}

#[test]
fn outdated_health_is_not_resent_to_a_new_leader() {
    let mut node = Node::new();
    node.report(1, acquire(60_000, None), Health::Passing);
    node.queue(1);
    node.report(2, acquire(60_000, None), Health::Failing);
    node.target.term += 1;
    let health = |action| match action {
        Action::Send(Message::ServiceRequest(service)) => Some(service.candidate.health),
        _ => None,
    };
    assert_eq!(node.run(1).into_iter().filter_map(health).collect::<Vec<_>>(), [Health::Failing]);
}

#[test]
fn acquire_is_sent_only_while_the_leader_is_heard() {
    let mut node = Node::new();
    node.target.heard_at = Some(node.now);
    node.submit(1, acquire(60_000, None), None);
    assert_eq!(node.sent(1).len(), 1);
    node.queue(1);
    node.run(29);
    let actions = node.run(100);
    assert!(
        !actions.is_empty() && actions.iter().all(|action| *action == Action::Probe),
        "{actions:?}"
    );
    node.submit(2, LockOp::Withdraw, None);
    node.submit(3, acquire(60_000, None), None);
    assert!(matches!(node.sent(1)[..], [LockRequest { op: LockOp::Withdraw, .. }]));
    node.target.heard_at = Some(node.now);
    assert!(matches!(node.sent(1)[..], [LockRequest { id: 3, .. }]));
}

#[test]
fn late_client_reacquires() {
    let mut node = Node::new();
    let command = LockCommand { is_late: true, ..command(acquire(0, None)) };
    node.requests.submit(node.now, 1, command);
    assert!(matches!(node.sent(1)[..], [LockRequest { op: LockOp::Reacquire { .. }, .. }]));
}

#[test]
fn job_is_sent_with_its_caller() {
    let mut node = Node::new();
    node.submit(7, acquire(0, Some(JOB)), Some(CALLER));
    let sent = node.run(1);
    let [Action::Send(Message::JobRequest(job))] = &sent[..] else { panic!("{sent:?}") };
    assert_eq!(job.caller, CALLER);
}
