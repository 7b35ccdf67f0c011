//! `lock --install`: runs a `lock` command line as a systemd unit.

use super::super::exit::{Exit, Failure};
use super::LockArgs;

pub(super) fn run(_args: &LockArgs) -> Result<Exit, Failure> {
    Err(Failure::unavailable("--install is not implemented yet"))
}
