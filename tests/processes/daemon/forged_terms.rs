//! Without a gossip key, a host that has a voter's address can impersonate it. That may depose a
//! leader, but must not prevent the next election.

use core::time::Duration;
use ringrift_wire::{
    Boot, Eligibility, Envelope, HeartbeatReply, MAX_DATAGRAM, Message, NodeId, Priority, Refusal,
    Verdict, VoterSetId, VoterSetRequest, cluster_tag, decode, encode,
};
use std::net::{SocketAddr, UdpSocket};

use super::ALL;
use support::cluster::{Cluster, PORT, Timing, on_loopback};
use support::{NAMES, wait_for};

/// Terms far beyond the current one: near the unsigned limit, near the signed limit, and a
/// plausible one.
const FORGED_TERMS: [u64; 3] = [u64::MAX - 1, i64::MAX.unsigned_abs() - 1, 1 << 40];

/// How often an implausible term is sent. On a busy machine, a reply can arrive too late to count.
const REFUSALS: usize = 3;

#[test]
fn forged_term_does_not_block_elections() {
    let mut cluster = on_loopback(3, Timing::SHORT);
    let watch = cluster.watch();
    cluster.start_all();
    for (attempt, term) in (1..).zip(FORGED_TERMS) {
        let (leader, _) = cluster.wait_agreed(&ALL);
        let absent_voter = if leader == 2 { 1 } else { 2 };
        // While a voter restarts, another user on its machine takes over its port.
        cluster.kill(absent_voter);
        reject_heartbeats(&cluster, absent_voter, attempt, term);
        cluster.start(absent_voter);
        let (leader, _) = cluster.wait_agreed(&ALL);
        cluster.kill(leader);
        cluster.wait_agreed(&cluster.running());
        cluster.start(leader);
    }
    let (_, final_term) = cluster.wait_agreed(&ALL);
    assert!(final_term > FORGED_TERMS[2], "term {final_term}: no leader received the forged term");
    assert!(
        final_term < 1 << 53,
        "term {final_term} is too large for clients that parse JSON numbers as doubles"
    );
    watch.check(/* no_early_release */ false);
}

/// Impersonates `absent_voter` from its own address, and rejects heartbeats with `term` as the
/// newer term.
fn reject_heartbeats(cluster: &Cluster, absent_voter: usize, attempt: u64, term: u64) {
    let voter_id: NodeId = NAMES[absent_voter].parse().expect("the name should be valid");
    let tag = cluster_tag("test");
    let priority = Priority {
        eligibility: Eligibility::Eligible,
        ranks_last: false,
        instability: 0,
        centrality: 0,
        lacks_gpu: 0,
        order: 9,
    };
    // A newer boot than any that the leader has seen from this voter.
    let boot = Boot { sequence: u64::MAX / 2 + (attempt << 32), nonce: attempt };
    cluster.net(absent_voter).within(|| {
        let socket = UdpSocket::bind((cluster.address(absent_voter), PORT))
            .expect("the voter's port is free");
        socket.set_read_timeout(Some(Duration::from_secs(1))).expect("set the timeout");
        let receive = || {
            let mut buffer = [0; MAX_DATAGRAM];
            let (length, from) = socket.recv_from(&mut buffer).ok()?;
            Some((decode(&buffer[..length], tag).ok()?.message, from))
        };
        let send = |message, to: SocketAddr| {
            let mut buffer = [0; MAX_DATAGRAM];
            let envelope = Envelope { sender: voter_id, boot, message };
            let length =
                encode(&envelope, tag, &mut buffer).expect("the message fits in a datagram");
            socket.send_to(&buffer[..length], to).expect("send a datagram");
        };
        // Any peer can request the voter set, which includes the absent voter's store ID.
        let store = wait_for("the voters", || {
            let (message, from) = receive()?;
            if let Message::VoterSetReply(reply) = message {
                return reply.voters?.get(voter_id).map(|voter| voter.store);
            }
            let set = VoterSetId::default();
            send(Message::VoterSetRequest(VoterSetRequest { set, request_id: 1 }), from);
            None
        });
        let mut refusals = 0;
        wait_for("heartbeats to refuse", || {
            let (Message::Heartbeat(heartbeat), leader) = receive()? else { return None };
            let (set, request_id, verdict) =
                (heartbeat.set, heartbeat.request_id, Verdict::Refused(Refusal::Term));
            let refusal = HeartbeatReply { set, term, request_id, store, priority, verdict };
            send(Message::HeartbeatReply(refusal), leader);
            refusals += 1;
            let is_plausible = term == FORGED_TERMS[2];
            let is_done = if is_plausible { heartbeat.term > term } else { refusals == REFUSALS };
            is_done.then_some(())
        });
    });
}
