//! Checks the record of grants in every order of a few requests, replies and lapses.
//!
//! The node must count every grant that a client may still use, and none that its client has
//! released. Two clients share the node, and each may reuse its attempt ID after a release.

use super::{ACQUIRE, LOCK, RELEASE, TTL_SECONDS, at, granted, renew};
use crate::http::known_locks::{KnownLocks, OpenRequest};
use ringrift_wire::{LockOp, LockResult};

const MAX_REQUESTS: usize = 3;

#[derive(Clone, Copy, Debug)]
enum Event {
    Acquire {
        client: usize,
    },
    Renew {
        client: usize,
        token: u64,
    },
    Release {
        client: usize,
    },
    /// The node records the grant for the request with this index.
    Grant {
        request: usize,
    },
    /// The node records that the request with this index has not been granted.
    Refuse {
        request: usize,
    },
    /// Half a TTL passes.
    Wait,
    /// The leader frees a lock that has been released or has expired.
    Free,
}

#[derive(Clone, Copy)]
struct Grant {
    client: usize,
    token: u64,
    until: u64,
}

struct Request<'a> {
    /// `None` once the request has been answered.
    handle: Option<OpenRequest<'a>>,
    /// What the leader has granted.
    grant: Grant,
    is_renewal: bool,
    is_released: bool,
}

/// The node's record, with a model of the leader and of the clients.
struct World<'a> {
    locks: &'a KnownLocks,
    now: u64,
    requests: Vec<Request<'a>>,
    requests_left: usize,
    last_token: u64,
    leader: Option<Grant>,
    /// The grant that a client relies on until its deadline.
    in_use: Option<Grant>,
    /// The grants that have passed through the node, and have not been released since.
    delivered: Vec<Grant>,
}

#[derive(Clone, Copy, Debug)]
enum Start {
    Free,
    Held,
    /// A client holds the lock, but the node has no record of it.
    Restarted,
}

impl<'a> World<'a> {
    fn new(locks: &'a KnownLocks, start: Start) -> Self {
        let mut world = Self {
            locks,
            now: 0,
            requests: Vec::new(),
            requests_left: MAX_REQUESTS,
            last_token: 1,
            leader: None,
            in_use: None,
            delivered: Vec::new(),
        };
        match start {
            Start::Free => {}
            Start::Held => {
                world.apply(Event::Acquire { client: 0 });
                world.apply(Event::Grant { request: 0 });
                world.requests_left = MAX_REQUESTS;
            }
            Start::Restarted => {
                world.leader = Some(Grant { client: 0, token: 1, until: TTL_SECONDS });
                world.in_use = world.leader;
            }
        }
        world
    }

    fn possible_events(&self) -> Vec<Event> {
        let mut events = Vec::new();
        if self.requests_left > 0 {
            for client in 0..2 {
                events.push(Event::Release { client });
                if self.leader.is_none_or(|grant| grant.client == client) {
                    events.push(Event::Acquire { client });
                }
            }
            if let Some(Grant { client, token, .. }) = self.in_use {
                events.push(Event::Renew { client, token });
            }
        }

        for (index, request) in self.requests.iter().enumerate() {
            if request.handle.is_none() {
                continue;
            }
            events.push(Event::Grant { request: index });
            let has_ended = self.leader.is_none_or(|grant| grant.token != request.grant.token);
            if request.is_released || has_ended {
                events.push(Event::Refuse { request: index });
            }
        }

        if self.now < TTL_SECONDS {
            events.push(Event::Wait);
        }
        if self.leader.is_some_and(|grant| grant.until <= self.now) {
            events.push(Event::Free);
        }
        events
    }

    fn apply(&mut self, event: Event) {
        match event {
            Event::Acquire { client } => self.send(client, ACQUIRE),
            Event::Renew { client, token } => self.send(client, renew(token)),
            Event::Release { client } => self.release(client),
            Event::Grant { request } => self.deliver(request),
            Event::Refuse { request } => self.reply(request, &LockResult::Free),
            Event::Wait => self.now += TTL_SECONDS / 2,
            Event::Free => self.leader = None,
        }
        self.in_use.take_if(|grant| grant.until <= self.now);
    }

    fn send(&mut self, client: usize, op: LockOp) {
        self.requests_left -= 1;
        if self.leader.is_none() {
            self.last_token += 1;
        }
        let grant = Grant { client, token: self.last_token, until: self.now + TTL_SECONDS };
        self.leader = Some(grant);

        let handle = Some(self.locks.open(LOCK, client as u64, op));
        let is_renewal = op != ACQUIRE;
        self.requests.push(Request { handle, grant, is_renewal, is_released: false });
    }

    fn release(&mut self, client: usize) {
        self.requests_left -= 1;
        drop(self.locks.open(LOCK, client as u64, RELEASE));

        self.in_use.take_if(|grant| grant.client == client);
        self.delivered.retain(|grant| grant.client != client);
        for request in &mut self.requests {
            request.is_released |= request.grant.client == client;
        }

        // A later acquire can supersede the release, and is then granted the same token.
        if let Some(grant) = &mut self.leader
            && grant.client == client
        {
            grant.until = self.now;
        }
    }

    fn deliver(&mut self, index: usize) {
        let Request { grant, is_renewal, is_released, .. } = self.requests[index];
        self.reply(index, &granted(grant.token));
        if is_released {
            return;
        }

        self.delivered.push(grant);
        match &mut self.in_use {
            Some(held) if held.token == grant.token => held.until = held.until.max(grant.until),
            None if !is_renewal => self.in_use = Some(grant),
            Some(_) | None => {}
        }
    }

    fn reply(&mut self, index: usize, result: &LockResult) {
        let request = &mut self.requests[index];
        let sent_at = at(request.grant.until - TTL_SECONDS);
        request.handle.take().unwrap().record_result(at(self.now), sent_at, result);
    }

    fn check(&self) -> Result<(), &'static str> {
        let counted = self.locks.local_grant(at(self.now), LOCK).map(|(token, _)| token);
        let is_delivered = |token| self.delivered.iter().any(|grant| grant.token == token);

        if let Some(token) = counted
            && !is_delivered(token)
        {
            return Err("the node counts a released grant");
        }
        if let Some(Grant { token, .. }) = self.in_use
            && is_delivered(token)
            && counted != Some(token)
        {
            return Err("the node does not count a grant that is in use");
        }
        Ok(())
    }
}

/// Checks `history` and all its continuations, and returns their number.
fn explore(start: Start, history: &mut Vec<Event>) -> usize {
    let locks = KnownLocks::default();
    let mut world = World::new(&locks, start);
    for &event in history.iter() {
        world.apply(event);
    }
    assert_eq!(world.check(), Ok(()), "from {start:?}, after {history:?}");

    let mut count = 1;
    for event in world.possible_events() {
        history.push(event);
        count += explore(start, history);
        history.pop();
    }
    count
}

#[test]
fn record_agrees_with_the_clients_in_every_order() {
    for start in [Start::Free, Start::Held, Start::Restarted] {
        let count = explore(start, &mut Vec::new());
        assert!(count > 10_000, "only {count} histories from {start:?}");
    }
}
