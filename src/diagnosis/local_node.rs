//! Reports the faults of this node: its disk, its files and its limits.

use super::advice::{admin_command, sentence};
use super::{Kind, Problems};
use crate::config::FileState;

/// The disk usage, in percent, at which a disk counts as full.
const DISK_FULL_PERCENT: f64 = 98.0;

impl Problems<'_> {
    pub(super) fn check_local_node(&mut self) {
        self.check_local_work();
        self.check_vote_store();
        self.check_removal();
        self.check_files();
        self.check_pending_keys();

        let context = self.context;
        for warning in &context.info.warnings {
            self.add(Kind::Configuration, sentence(context, warning), None);
        }
        if context.info.address.ip() == context.info.initial_ip
            && let Some(warning) = &context.info.initial_ip_warning
        {
            self.add(Kind::Configuration, sentence(context, warning), None);
        }
    }

    fn check_vote_store(&mut self) {
        let context = self.context;
        let status = self.view.status;
        if !status.election.store_works {
            let reason = status.election.store_problem.as_deref().unwrap_or("see the log");
            let text = format!(
                "This node cannot write its vote store, so it cannot vote or be elected: {reason}"
            );
            let fix = format!("Check the disk that holds {}", context.info.data_dir.display());
            self.add(Kind::StoreFailed, text, fix);
        }

        if let Some(disk) = context.usage.disk
            && disk >= DISK_FULL_PERCENT
        {
            let text = format!(
                "The disk that holds {} is {disk:.0}% full. The vote store is preallocated, but logs and other \
                 programs may fail",
                context.info.data_dir.display()
            );
            self.add(Kind::DiskFull, text, "Find out what is using the space: `df -h`".to_owned());
        }
    }

    /// Reports that this node was removed from the voters. A replaced machine that boots again
    /// becomes an observer, and its clients still compete for locks and jobs, which the operator
    /// may not expect.
    fn check_removal(&mut self) {
        let status = self.view.status;
        if !status.removed || status.voter_set.contains(status.node) {
            return;
        }

        let node = status.node;
        let text = format!(
            "This node, {node}, was replaced or removed from the voters, but commands on this machine still \
             acquire locks and run jobs"
        );
        let retire_step = match self.context.info.config.local {
            Some(_) => "run `sudo ringrift-p2p setup --remove`",
            None => "stop the node",
        };
        let fix = format!(
            "To retire the machine, disable its services and jobs, then {retire_step}. To make it a voter again: \
             {}",
            admin_command(self.context, &format!("voters add {node}"))
        );
        self.add(Kind::Removed, text, fix);
    }

    /// Reports a configuration or key file that has changed since startup.
    fn check_files(&mut self) {
        if self.context.usage.file == FileState::InvalidKeyFile {
            let text =
                "The gossip key file is no longer usable, so this node would fail to restart";
            let fix = "It must belong to the node's user and have mode 600. To see the error: \
                       `sudo ringrift-p2p reload-keys`";
            self.add(Kind::KeyFileUnusable, text.to_owned(), fix.to_owned());
        }

        let Some(path) = &self.context.info.config.path else { return };
        let path = path.display();
        match self.context.usage.file {
            FileState::Unchanged | FileState::InvalidKeyFile => {}
            FileState::Changed => {
                let text = format!("{path} has changed since this node started");
                let restart_hint = if self.context.info.installation.is_service {
                    ": `sudo systemctl restart ringrift-p2p`"
                } else {
                    ""
                };
                let fix = format!("To apply it, restart the nodes one at a time{restart_hint}");
                self.add(Kind::FileChanged, text, fix);
            }
            FileState::Invalid => {
                let text = format!("{path} is no longer valid, so this node would fail to restart");
                let fix = format!("`ringrift-p2p check --config {path}`");
                self.add(Kind::Configuration, text, fix);
            }
        }
    }

    /// Reports keys that the next restart would load. The remedy must not be a reload of this node
    /// alone, which could cut it off just the same.
    fn check_pending_keys(&mut self) {
        let active = self.context.info.keys.load();
        let in_use = &active.public.keys;
        let in_file = self.context.keys_in_file();
        if in_use.is_empty() || in_file.is_empty() || in_file == *in_use {
            return;
        }

        let text = format!(
            "The gossip key file has {}, but this node uses {}, so a restart could cut it off",
            in_file.join(", "),
            in_use.join(", ")
        );
        let fix = "Finish the rotation with `ringrift-p2p rollout key FILE`, or restore the file";
        self.add(Kind::KeyFileChanged, text, fix.to_owned());
    }

    pub(super) fn check_lock_table(&mut self) {
        let info = self.context.info;
        if let Some(error) = info.lock_table_error.load().as_deref() {
            let text = format!(
                "This node cannot write the lock table: {error}. Locks are granted only while a majority of the \
                 voters can"
            );
            let fix = format!("Check the disk that holds {}", info.data_dir.display());
            self.add(Kind::LockTableFailed, text, fix);
        }
    }

    pub(super) fn check_forward_limit(&mut self) {
        let Some(limit) = self.context.info.forward_limit.load_full() else { return };
        if !limit.is_recent(self.view.now) {
            return;
        }

        let text = format!(
            "`forward` has reached its limit of {} connections, so further clients wait and are then reset",
            limit.connections
        );
        let fix = "Use smaller connection pools, or raise this node's open file limit (LimitNOFILE=): it forwards \
                   one connection per ten file descriptors, up to 8,192";
        self.add(Kind::ForwardFull, text, fix.to_owned());
    }
}
