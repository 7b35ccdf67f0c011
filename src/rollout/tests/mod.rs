//! Runs both procedures against a model of a cluster, in virtual time.

mod config;
mod guards;
mod histories;
mod key;
mod model;
mod privacy;
