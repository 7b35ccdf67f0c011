//! How `lock` and `once` treat their command, against a cluster of one node.

mod cloud;
mod containers;
mod flock;
mod launchers;
mod leftovers;
mod once;
mod service;
mod stopping;
mod superseding;
mod users;
mod waiting;
