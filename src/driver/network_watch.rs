//! Watches this machine's addresses and routes, and reports changes to the event loop.

use arc_swap::ArcSwap;
use core::time::Duration;
use ringrift_proto::node::{Input, Status};
use std::sync::Arc;
use std::{io, thread};
use tokio::sync::mpsc;

use crate::net::tailscale;
use crate::state::NodeInfo;

const INTERVAL: Duration = Duration::from_secs(1);

/// Starts a thread that runs until the returned queue is dropped.
pub(super) fn spawn(
    status: Arc<ArcSwap<Status>>,
    info: Arc<NodeInfo>,
) -> io::Result<mpsc::Receiver<Input>> {
    let (sender, changes) = mpsc::channel(1);
    thread::Builder::new().name("network".to_owned()).spawn(move || {
        while !sender.is_closed() {
            for change in poll(&status.load_full(), &info) {
                let _may_have_stopped = sender.blocking_send(change);
            }
            thread::sleep(INTERVAL);
        }
    })?;
    Ok(changes)
}

fn poll(status: &Status, info: &NodeInfo) -> Vec<Input> {
    let mut changes = Vec::new();
    let lan = tailscale::shared_lan(&info.config, status, info.address.ip());
    if lan != status.shared_lan {
        changes.push(Input::SharedLan(lan));
    }
    changes
}
