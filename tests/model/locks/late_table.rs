//! Runs the production recovery far enough to learn what a late voter's table adds.

use core::time::Duration;
use ringrift_proto::locks::{MissedChanges, Quorum, Replica, Replication, StoredTable, Table};
use ringrift_proto::time::Instant;
use ringrift_wire::{Change, TableFlags, TableSync, TableVersion, Voter, VoterSet, VoterSetId};

use crate::setup::{ADDRESS, id};

const TERM: u64 = 3;
const STORE: u64 = 1;
const NONCE: u64 = 1;

/// Returns what a leader has to merge after it has recovered the table `recovered` together with a
/// voter that had lost its own, and has then read the third voter's newer table `late`.
///
/// Returns `None` if the leader would not read that table, because it has inherited a quarantine.
pub fn missed_changes(recovered: &Table, late: &Table) -> Option<MissedChanges> {
    let replica = |term, table: &Table| {
        let (version, mut table) = (TableVersion { term, index: 1 }, table.clone());
        table.apply(&Change::Flags(TableFlags { has_granted: true, ..table.flags() }));
        Replica::new(StoredTable { version, table, ..StoredTable::default() })
    };
    let (mut own, mut late) = (replica(1, recovered), replica(2, late));
    let voter = |node| Voter { id: id(node), store: STORE, address: ADDRESS };
    let voters = VoterSet::new(VoterSetId::default(), (0..3).map(voter));
    let quorum = Quorum { me: id(0), voters: &voters };

    let mut replication = Replication::new(TERM);
    let mut now = Instant::ZERO;
    while !replication.is_recovered() {
        replication.poll(now, TERM, quorum, &mut own);
        let lost = Replica::new(StoredTable::damaged());
        replication.on_status(id(1), NONCE, lost.status(TERM, STORE));
        now = now + Duration::from_secs(2);
    }
    replication.on_status(id(2), NONCE, late.status(TERM, STORE));
    for (_, message) in replication.poll(now, TERM, quorum, &mut own) {
        if let TableSync::Fetch { term, position } = message {
            for transfer in late.window(term, position, None) {
                replication.on_transfer(now, &transfer, &mut own);
            }
        }
    }
    replication.take_missed()
}
