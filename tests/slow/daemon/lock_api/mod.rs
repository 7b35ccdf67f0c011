//! The HTTP API for locks and jobs on real nodes, without the `lock` command.

mod dead_holder;
mod storage;
