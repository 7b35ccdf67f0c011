//! Records which servers of a [`Lan`] have each IPv4 address, from the kernel's notifications.
//!
//! A single netlink socket receives the notifications of all servers in the order in which they
//! happened. No overlap is therefore missed, however short, and a busy machine cannot feign one.

use core::ops::Range;
use std::collections::BTreeSet;
use std::io::{BufRead as _, BufReader};
use std::net::Ipv4Addr;
use std::process::{Child, Stdio};
use std::sync::{Arc, Mutex, MutexGuard};
use std::thread;
use std::time::Instant;

use crate::lan::{self, Lan};
use crate::wait_for;

/// An address was added to a server or removed from it.
#[derive(Clone, Copy, Debug)]
pub struct Change {
    pub at: Instant,
    pub address: Ipv4Addr,
    pub server: usize,
    pub is_added: bool,
}

#[derive(Default)]
struct State {
    changes: Vec<Change>,
    assigned: BTreeSet<(Ipv4Addr, usize)>,
    /// The number of notifications about the switch's own address.
    markers: usize,
}

/// A running `ip monitor`, which is killed on drop.
pub struct AddressLog {
    monitor: Child,
    state: Arc<Mutex<State>>,
}

impl AddressLog {
    /// Starts recording. Addresses that the servers already have are not reported.
    pub fn start(lan: &Lan) -> Self {
        let mut command = lan.switch.net().command("ip");
        command.args(["-4", "-oneline", "monitor", "address", "all-nsid"]);
        let mut monitor = command.stdout(Stdio::piped()).spawn().expect("spawn ip monitor");
        let output = BufReader::new(monitor.stdout.take().expect("standard output is piped"));
        let log = Self { monitor, state: Arc::default() };
        let state = Arc::clone(&log.state);
        thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                state.lock().expect("no reader has panicked").apply(&line);
            }
        });
        log.sync(lan);
        log
    }

    /// Waits until every change so far has been recorded, which also shows that the monitor works.
    pub fn sync(&self, lan: &Lan) {
        let before = self.state().markers;
        wait_for("a notification from ip monitor", || {
            if self.state().markers > before {
                return Some(());
            }
            lan.switch.net().ip(&format!("address replace {}/24 dev bridge", lan::address(254)));
            None
        });
    }

    /// Returns the servers that have `address` now.
    pub fn holders(&self, address: Ipv4Addr) -> Vec<usize> {
        let state = self.state();
        state.assigned.iter().filter(|entry| entry.0 == address).map(|entry| entry.1).collect()
    }

    /// Returns the changes of `address`, oldest first.
    pub fn changes(&self, address: Ipv4Addr) -> Vec<Change> {
        self.state().changes.iter().filter(|change| change.address == address).copied().collect()
    }

    /// Returns the periods in which several servers had `address`. One that continues ends now.
    pub fn overlaps(&self, address: Ipv4Addr) -> Vec<Range<Instant>> {
        self.periods(address, |holders| holders > 1)
    }

    /// Returns the periods in which no server had `address`, after it was first assigned. One that
    /// continues ends now.
    pub fn gaps(&self, address: Ipv4Addr) -> Vec<Range<Instant>> {
        self.periods(address, |holders| holders == 0)
    }

    /// Returns the periods in which the number of servers with `address` satisfied `condition`.
    fn periods(&self, address: Ipv4Addr, condition: fn(i32) -> bool) -> Vec<Range<Instant>> {
        let (mut periods, mut holders, mut since) = (Vec::new(), 0, None);
        for change in self.changes(address) {
            holders += if change.is_added { 1 } else { -1 };
            if condition(holders) {
                since.get_or_insert(change.at);
            } else {
                periods.extend(since.take().map(|since| since..change.at));
            }
        }
        periods.extend(since.map(|since| since..Instant::now()));
        periods
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the monitor's output should be valid")
    }
}

impl Drop for AddressLog {
    fn drop(&mut self) {
        let _may_be_gone = self.monitor.kill().and_then(|()| self.monitor.wait());
    }
}

impl State {
    /// Applies a line such as `[nsid 0]Deleted 2: x inet 10.88.0.9/32 scope global lan0\ valid_lft`.
    fn apply(&mut self, line: &str) {
        if line.starts_with("[nsid current]") {
            self.markers += 1;
            return;
        }
        let Some((address, server)) = parse(line) else { return };
        let is_added = !line.contains("]Deleted ");
        // Extending an address's lifetime is reported like adding it.
        let is_change = if is_added {
            self.assigned.insert((address, server))
        } else {
            self.assigned.remove(&(address, server))
        };
        if is_change {
            self.changes.push(Change { at: Instant::now(), address, server, is_added });
        }
    }
}

/// Returns the address, and the server that the address's label identifies. The first interface
/// name is useless, because `ip` looks it up in its own namespace.
fn parse(line: &str) -> Option<(Ipv4Addr, usize)> {
    let (address, rest) = line.split_once(" inet ")?.1.split_once('/')?;
    let label = rest.split_once('\\')?.0.split_whitespace().next_back()?;
    Some((address.parse().ok()?, label.strip_prefix("lan")?.parse().ok()?))
}
