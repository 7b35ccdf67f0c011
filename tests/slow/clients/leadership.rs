//! The Rust client's `Leadership` against real nodes.

use ringrift_client::Leadership;
use rustix::process::Signal;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use super::{ALL, five_voters};
use support::cluster::{Cluster, PORT};
use support::{NAMES, wait_for};

fn attach(cluster: &Cluster, node: usize) -> Leadership {
    let address = SocketAddr::new(cluster.address(node).into(), PORT);
    // The polling thread inherits the network namespace of the thread that spawns it.
    cluster.net(node).within(|| Leadership::attach(address)).unwrap()
}

/// Polls all clients continuously to detect overlapping leadership.
///
/// A lost lease never returns within its term. So if one client reports the same token before and
/// after another client reports a token, both were leaders at the same instant.
struct OverlapChecker {
    stop: Arc<AtomicBool>,
    thread: thread::JoinHandle<Vec<String>>,
}

impl OverlapChecker {
    fn start(clients: &[Leadership]) -> Self {
        let (stop, clients) = (Arc::new(AtomicBool::new(false)), clients.to_vec());
        let should_stop = Arc::clone(&stop);
        let thread = thread::spawn(move || {
            let (mut violations, mut highest_token) = (Vec::new(), 0);
            while !should_stop.load(Ordering::SeqCst) {
                for (node, client) in clients.iter().enumerate() {
                    let Some(token) = client.token() else { continue };
                    if token < highest_token {
                        violations
                            .push(format!("{node} has the token {token} after {highest_token}"));
                    }
                    highest_token = highest_token.max(token);
                    let others = clients.iter().enumerate().filter(|(other, _)| *other != node);
                    for (other, leadership) in others {
                        let other_token = leadership.token();
                        if other_token.is_some() && client.token() == Some(token) {
                            violations
                                .push(format!("{node} with {token}, {other} with {other_token:?}"));
                        }
                    }
                }
                // Leave some CPU time for the nodes.
                thread::sleep(Duration::from_millis(1));
            }
            violations
        });
        Self { stop, thread }
    }

    #[track_caller]
    fn finish(self) {
        self.stop.store(true, Ordering::SeqCst);
        let violations = self.thread.join().unwrap();
        assert!(violations.is_empty(), "{}", violations[..violations.len().min(10)].join("\n"));
    }
}

#[track_caller]
fn wait_leader(cluster: &Cluster, clients: &[Leadership], nodes: &[usize]) -> (usize, u64) {
    wait_for("clients and nodes to agree", || {
        let (leader, term) = cluster.agreed(nodes)?;
        let leaders: Vec<usize> =
            (0..clients.len()).filter(|&node| clients[node].token() == Some(term)).collect();
        let knows_leader = |&node: &usize| {
            let reported = clients[node].snapshot().leader;
            reported.is_some_and(|reported| reported.id == NAMES[leader] && reported.term == term)
        };
        (leaders == [leader] && nodes.iter().all(knows_leader)).then_some((leader, term))
    })
}

/// Crashes and pauses never cut a lease short, so the clients' views cannot overlap either.
#[test]
fn clients_never_overlap_across_crashes_and_pauses() {
    let mut cluster = five_voters();
    // Clients may start before the nodes do.
    let clients: Vec<Leadership> = ALL.iter().map(|&node| attach(&cluster, node)).collect();
    assert!(clients.iter().all(|client| !client.is_leader() && !client.snapshot().attached));
    let checker = OverlapChecker::start(&clients);
    cluster.start_all();
    let (first_leader, term) = wait_leader(&cluster, &clients, &ALL);

    // A paused node sends nothing, and the client expires the lease by its own clock.
    cluster.signal(first_leader, Signal::STOP);
    wait_for("the end of the lease", || (!clients[first_leader].is_leader()).then_some(()));
    let others: Vec<usize> = ALL.into_iter().filter(|&node| node != first_leader).collect();
    let (second_leader, later_term) = wait_leader(&cluster, &clients, &others);
    assert!(later_term > term && second_leader != first_leader);
    cluster.signal(first_leader, Signal::CONT);
    wait_leader(&cluster, &clients, &ALL);

    // A crash revokes the client's leadership immediately.
    let (leader, term) = wait_leader(&cluster, &clients, &ALL);
    cluster.kill(leader);
    wait_for("the client to see the crash", || {
        (!clients[leader].is_leader() && !clients[leader].snapshot().attached).then_some(())
    });
    let (_, later_term) = wait_leader(&cluster, &clients, &cluster.running());
    assert!(later_term > term);
    cluster.start(leader);
    wait_leader(&cluster, &clients, &ALL);
    checker.finish();
}

#[test]
fn changed_works_on_any_executor() {
    let mut cluster = five_voters();
    let mut client = attach(&cluster, 1);
    let waiter = thread::spawn(move || {
        // The client does not depend on the caller's runtime.
        let runtime = tokio::runtime::Builder::new_current_thread().build().unwrap();
        runtime.block_on(async {
            loop {
                let snapshot = client.changed().await.expect("polling thread exited");
                if let Some(leader) = snapshot.leader {
                    return (snapshot.attached, leader.id, leader.term);
                }
            }
        })
    });
    cluster.start_all();
    let (attached, leader, term) = waiter.join().unwrap();
    assert!(attached && NAMES.contains(&leader.as_str()) && term > 0);
}
