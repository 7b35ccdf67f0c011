//! Fleets of voters and workers, whose members must find each other whatever has happened before.
//!
//! | file | purpose |
//! |---|---|
//! | `machines.rs` | the machines, their faults, and what each lists |
//! | `histories.rs` | the sweep over random histories |
//! | `scenarios.rs` | scripted faults, with their time and traffic limits |

mod histories;
mod machines;
mod scenarios;
