//! Machines that are moved, wiped, removed or lost, and that return with or without their data.

mod aftermath;
mod arrivals;
mod deployment;
mod losses;
mod lost_voters;
mod removals;
mod rescues;
mod returns;

use super::seeds::{flip, pick, sweep};
