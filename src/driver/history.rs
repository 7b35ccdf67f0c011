//! Keeps this node's [history](crate::state::history) in a file, on a thread of its own.
//!
//! The thread only reads the published status, so a slow or failed disk costs nothing but the history.
//! It lets an election settle before it writes, in order not to compete with the votes for the disk.

use arc_swap::ArcSwap;
use core::time::Duration;
use ringrift_client::api::timeline::Timeline;
use ringrift_proto::node::Status;
use ringrift_proto::time::Instant;
use std::fs::File;
use std::io::{self, BufReader, Read as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, Sender};
use std::thread;
use std::time::SystemTime;
use tracing::warn;

use crate::state::NodeInfo;
use crate::state::history::{LocalHistory, MAX_BYTES};
use crate::store::text_file;
use crate::system::clock::{Clock as _, SystemClock};

const FILE: &str = "history.json";

const POLL_INTERVAL: Duration = Duration::from_secs(2);

/// How long a series of changes may postpone a write.
const MAX_POSTPONEMENT: Duration = Duration::from_secs(30);

/// How often the current period is stored again, which bounds what a power cut makes unknown. Followers
/// spare their disks, because their records matter only if the leader does not return.
const LEADER_CHECKPOINT: Duration = Duration::from_secs(600);
const FOLLOWER_CHECKPOINT: Duration = Duration::from_secs(3_600);
const LEADERLESS_CHECKPOINT: Duration = Duration::from_secs(60);

/// How long a stopping node waits for the last write.
const FINISH_TIMEOUT: Duration = Duration::from_millis(250);

/// The handle of the thread.
pub(super) struct Recorder {
    stop: Sender<()>,
    finished: Receiver<()>,
}

impl Recorder {
    pub(super) fn spawn(status: Arc<ArcSwap<Status>>, info: Arc<NodeInfo>) -> io::Result<Self> {
        let (stop, stopped) = mpsc::channel();
        let (finish, finished) = mpsc::channel();
        thread::Builder::new().name("history".to_owned()).spawn(move || {
            run(&status, &info, &stopped);
            drop(finish);
        })?;
        Ok(Self { stop, finished })
    }

    /// Stores the end of this process, including that of its leadership.
    pub(super) fn finish(self) {
        drop(self.stop);
        let _ = self.finished.recv_timeout(FINISH_TIMEOUT);
    }
}

fn run(status: &ArcSwap<Status>, info: &NodeInfo, stop: &Receiver<()>) {
    let mut history = LocalHistory::restore(load(&info.data_dir));
    info.history.store(Arc::new(history.clone()));

    let mut schedule = Schedule { written_at: SystemClock.now(), changed_since: None };
    let mut has_failed = false;
    let mut is_stopping = false;
    while !is_stopping {
        is_stopping = stop.recv_timeout(POLL_INTERVAL) != Err(RecvTimeoutError::Timeout);
        let status = status.load_full();
        let now = SystemClock.now();
        let has_changed = history.update(&status);
        if has_changed {
            info.history.store(Arc::new(history.clone()));
        }

        let checkpoint = match status.leader_at(now) {
            Some(leader) if leader == status.node => LEADER_CHECKPOINT,
            Some(_) => FOLLOWER_CHECKPOINT,
            None => LEADERLESS_CHECKPOINT,
        };
        if !schedule.advance(now, has_changed, checkpoint) && !is_stopping {
            continue;
        }

        let result =
            store(&info.data_dir, &history.timeline(status.started_at, now, SystemTime::now()));
        if !has_failed && let Err(error) = &result {
            warn!(file = FILE, %error, "cannot store the history of leaders");
        }
        has_failed = result.is_err();
    }
}

/// Decides when to write.
struct Schedule {
    written_at: Instant,
    /// When the first change that has not been written was seen.
    changed_since: Option<Instant>,
}

impl Schedule {
    /// Records one poll, and returns whether to write now.
    fn advance(&mut self, now: Instant, has_changed: bool, checkpoint: Duration) -> bool {
        let is_due = if has_changed {
            now.since(*self.changed_since.get_or_insert(now)) >= MAX_POSTPONEMENT
        } else {
            self.changed_since.is_some() || now.since(self.written_at) >= checkpoint
        };

        if is_due {
            *self = Self { written_at: now, changed_since: None };
        }
        is_due
    }
}

fn load(data_dir: &Path) -> Timeline {
    read(&data_dir.join(FILE)).unwrap_or_else(|error| {
        if error.kind() != io::ErrorKind::NotFound {
            warn!(file = FILE, %error, "cannot read the history of leaders; starting a new one");
        }
        Timeline::default()
    })
}

fn read(path: &Path) -> io::Result<Timeline> {
    let file = File::open(path)?.take(MAX_BYTES as u64);
    Ok(serde_json::from_reader(BufReader::new(file))?)
}

fn store(data_dir: &Path, timeline: &Timeline) -> io::Result<()> {
    text_file::write(data_dir, FILE, &serde_json::to_string(timeline)?)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringrift_client::api::timeline::PeriodState;

    /// Returns the seconds at which 100 s of polls write, if the history changes until `changes_until`.
    fn writes(changes_until: u64, checkpoint: Duration) -> Vec<u64> {
        let mut schedule = Schedule { written_at: Instant::ZERO, changed_since: None };
        let mut polls = Vec::from_iter((0..100).step_by(2));
        polls.retain(|&second| {
            let now = Instant::ZERO + Duration::from_secs(second);
            schedule.advance(now, second < changes_until, checkpoint)
        });
        polls
    }

    #[test]
    fn writes_wait_for_the_election_to_settle() {
        assert!(writes(0, LEADER_CHECKPOINT).is_empty());
        assert_eq!(writes(4, LEADER_CHECKPOINT), [4]);
        assert_eq!(writes(40, LEADER_CHECKPOINT), [30, 40]);
        assert_eq!(writes(4, LEADERLESS_CHECKPOINT), [4, 64]);
    }

    #[test]
    fn frozen_file_of_0_8_0_loads() {
        let timeline = load(&Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/0.8.0"));
        let [outage, followed, led] = &timeline.periods[..] else { panic!("{timeline:?}") };

        assert_eq!(outage.state, PeriodState::Leaderless);
        assert!(outage.is_current);
        assert_eq!(followed.leader_id.as_deref(), Some("b"));

        assert_eq!(led.state, PeriodState::Led);
        assert_eq!(led.term, Some(1_798_568_463));
        assert_eq!(led.length_ms(), 19_947);
        assert_eq!(led.election.as_ref().unwrap().votes, 3);
        assert_eq!(led.ended.as_ref().unwrap().cause, "step_down");
    }
}
