//! Measures the time to replace one of five voters whose machine has died, compared with etcd.
//!
//! The time runs from sending the first command to the response to the last, at which point a
//! majority has the new voter set. ringrift-p2p needs one command, and the new voter is already
//! running as an observer. etcd needs two, and its new member can start only afterwards, which is
//! not counted.

use core::time::Duration;
use rustix::process::Signal;
use std::thread;
use std::time::Instant;

use super::spread::add_summary_row;
use support::etcd::Etcd;
use support::lab::{ALL, Lab, TIMING, VOTERS};
use support::report::Report;

/// The interval between two replacements. etcd refuses changes for a few seconds after a member
/// starts.
const SETTLE_TIME: Duration = Duration::from_secs(6);

pub fn run(runs: usize, report: &mut Report) {
    let mut lab = Lab::on_loopback(TIMING, true);
    (0..=VOTERS).for_each(|node| lab.start(node));
    let (mut spare, mut ringrift_ms) = (VOTERS, Vec::new());
    for run in 0..runs {
        let leader = lab.wait_settled();
        let dead = (0..=VOTERS).cycle().skip(run).find(|&node| node != leader && node != spare);
        let dead = dead.expect("expected a follower");
        lab.signal(dead, Signal::KILL);
        lab.wait_exit(dead);
        let body = format!("{{\"replace\":[\"{}\",\"{}\"]}}", ALL[dead], ALL[spare]);
        let started_at = Instant::now();
        lab.post(leader, "/voters", &body);
        ringrift_ms.push(started_at.elapsed().as_secs_f64() * 1e3);
        println!("replace {}: {:.1} ms", run + 1, ringrift_ms[run]);
        lab.wipe_one(dead);
        lab.start(dead);
        spare = dead;
    }
    add_summary_row(report, "one of five voters replaced", "ms", ringrift_ms);
    drop(lab);
    if !Etcd::is_installed() {
        println!("etcd is not installed: apt install etcd-server");
        return;
    }
    let lab = Lab::on_loopback(TIMING, false);
    if lab.net(0).is_none() {
        return;
    }
    let mut etcd = Etcd::start(&lab);
    let mut etcd_ms = Vec::new();
    for run in 0..runs {
        thread::sleep(SETTLE_TIME);
        etcd_ms.push(etcd.replace(run % VOTERS).as_secs_f64() * 1e3);
        println!("etcd, replace {}: {:.1} ms", run + 1, etcd_ms[run]);
    }
    add_summary_row(report, "the same in etcd, `member remove` and `member add`", "ms", etcd_ms);
}
