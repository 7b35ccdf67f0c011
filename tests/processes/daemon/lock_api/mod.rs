//! The HTTP API for locks and jobs on real nodes, without the `lock` command.

mod contract;
mod jobs;
mod storage;
mod unix_socket;
mod users;
mod waiters;
