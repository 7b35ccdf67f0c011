//! Runs both procedures against a model of a cluster, in virtual time.

mod config;
mod key;
mod model;
