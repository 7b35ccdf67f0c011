//! The files of a node.

use ringrift_proto::hash::fnv1a;
use std::path::{Path, PathBuf};

/// Returns the promise file of a node that runs as root, as it does in every test bed.
pub fn promise_file(name: &str, data_dir: &Path) -> PathBuf {
    let hash = fnv1a(data_dir.as_os_str().as_encoded_bytes().iter().copied());
    PathBuf::from(format!("/run/ringrift-p2p/{name}-{hash:016x}.promise"))
}
