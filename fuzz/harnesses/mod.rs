//! The harnesses of the fuzz targets. They are plain functions so that `tests/fuzz_replay.rs` can
//! replay the corpora on stable Rust.

pub(crate) mod address;
pub(crate) mod bytes;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod decode;
pub(crate) mod http;
pub(crate) mod lock_messages;
pub(crate) mod messages;
pub(crate) mod node;
pub(crate) mod peer;
