//! Watches this machine's addresses and routes, and reports changes to the event loop.

use arc_swap::ArcSwap;
use core::time::Duration;
use ringrift_proto::node::{Input, Status};
use std::sync::{Arc, Weak};
use std::{io, thread};
use tokio::sync::mpsc;
use tracing::info;

use crate::net::address_tracker::{AddressTracker, Observer};
use crate::net::source_pin::SourcePin;
use crate::net::tailscale;
use crate::net::udp::Socket;
use crate::state::NodeInfo;

const INTERVAL: Duration = Duration::from_secs(1);

/// Starts a thread that runs until the returned queue is dropped.
pub(super) fn spawn(
    mut tracker: AddressTracker,
    status: Arc<ArcSwap<Status>>,
    info: Arc<NodeInfo>,
    socket: Weak<Socket>,
) -> io::Result<mpsc::Receiver<Input>> {
    let (sender, changes) = mpsc::channel(1);
    thread::Builder::new().name("network".to_owned()).spawn(move || {
        let mut observer = Observer::default();
        while !sender.is_closed() {
            let status = status.load_full();
            for change in poll(&mut tracker, &mut observer, &status, &info) {
                let _may_have_stopped = sender.blocking_send(change);
            }

            let peers = status.members.iter().filter_map(|member| member.address);
            let pin = SourcePin::find(tracker.current_ip(), peers);
            if let Some(socket) = socket.upgrade() {
                socket.pin_source(pin);
            }
            thread::sleep(INTERVAL);
        }
    })?;
    Ok(changes)
}

fn poll(
    tracker: &mut AddressTracker,
    observer: &mut Observer,
    status: &Status,
    info: &NodeInfo,
) -> Vec<Input> {
    let mut changes = Vec::new();
    let listed = status.voter_set.get(info.node).map(|own| own.address);
    match tracker.update(&mut observer.observe(&info.config, status), listed) {
        Some(new) if new.is_planned => changes.push(Input::MovePlanned(new.address)),
        Some(new) => changes.push(Input::AddressChanged(new.address)),
        None => {}
    }

    let old = info.address.ip();
    let new = tracker.advertised_ip();
    if new != old {
        info!(%old, %new, "this node's address has changed");
        info.address.set_ip(new);
    }

    let lan = tailscale::shared_lan(&info.config, status, tracker.current_ip());
    if lan != status.shared_lan {
        changes.push(Input::SharedLan(lan));
    }
    changes
}
