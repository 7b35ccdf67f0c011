//! A host's lock table file. It has its own writer, but shares disk faults with the vote store.

use ringrift_proto::locks::{StoredTable, TableWrite};
use ringrift_proto::node::Input;

use crate::checkers::Violation;
use crate::options::{between, chance};
use crate::world::{Action, World};

#[derive(Default)]
pub(crate) struct TableDisk {
    pub(crate) stored: StoredTable,
    /// Writes of the table fail while the vote store still works, as on a full disk.
    pub(crate) is_full: bool,
    writing: Option<TableWrite>,
}

impl World {
    pub(crate) fn begin_table_write(&mut self, host: usize, write: TableWrite) {
        let state = &mut self.hosts[host];
        let (epoch, disk) = (state.starts, &mut state.disk);
        // Production appends these changes to the file, so applying them to the stored table must
        // yield the new table.
        let mut table = disk.table.stored.table.clone();
        write.changes.iter().flatten().for_each(|change| table.apply(change));
        let is_consistent = write.changes.is_none() || table == write.state.table;
        let overlaps = disk.table.writing.replace(write).is_some();
        let slow = disk.slow.filter(|&(until, _)| self.now < until);
        let max_latency = slow.map_or(self.options.fsync_max, |(_, max_latency)| max_latency);
        if overlaps || !is_consistent {
            let detail =
                format!("host {host} issued overlapping or inconsistent lock table writes");
            self.check(Err(Violation { at: self.now, rule: "table", detail }));
        }
        let latency = between(&mut self.rng, 10_000, max_latency);
        self.schedule_at(self.now + latency, Action::TableWritten { host, epoch });
    }

    pub(crate) fn table_written(&mut self, host: usize) {
        let disk = &self.hosts[host].disk;
        let succeeded = self.now >= disk.failing_until && !disk.table.is_full;
        self.end_table_write(host, succeeded);
        self.feed(host, Input::TableStored { succeeded });
    }

    /// Ends the outstanding write. One that fails or is cut short by a crash may still have reached
    /// the disk.
    pub(crate) fn end_table_write(&mut self, host: usize, succeeded: bool) {
        let disk = &mut self.hosts[host].disk.table;
        if let Some(write) = disk.writing.take()
            && (succeeded || (!disk.is_full && chance(&mut self.rng, 500)))
        {
            disk.stored = write.state;
        }
    }
}
