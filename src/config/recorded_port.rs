//! The local node's HTTP port, which `setup` records beside a configuration that not every user can
//! read, so that their commands still find the node. The default port needs no record.

use ringrift_wire::NodeId;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::local::load_beside;
use super::{Config, DEFAULT_PORT};

const FILE_NAME: &str = "http-port";

/// Returns the path of the record that belongs to the file `config`.
#[must_use]
pub fn path(config: &Path) -> PathBuf {
    config.with_file_name(FILE_NAME)
}

/// Returns the port that is recorded for the file `config`, or else the default.
#[must_use]
pub fn load(config: &Path) -> u16 {
    load_beside(config, FILE_NAME).ok().flatten().unwrap_or(DEFAULT_PORT)
}

/// Returns whether `file` is a regular file that not every user can read. The mode of a pipe says
/// nothing about its contents.
#[must_use]
pub fn is_private(file: &Path) -> bool {
    fs::metadata(file).is_ok_and(|metadata| metadata.is_file() && metadata.mode() & 0o004 == 0)
}

/// Returns whether other users must not read a copy of `source`, which the user has supplied. A pipe
/// may well come from a tool that decrypts the file.
#[must_use]
pub fn is_private_source(source: &Path) -> bool {
    !source.is_file() || is_private(source)
}

/// Returns the port of the node `me` in `config`, unless that is what [`load`] returns for `file`.
#[must_use]
pub fn unrecorded(file: &Path, config: &Config, me: NodeId) -> Option<u16> {
    let port = config.hosts.get(&me).map_or(DEFAULT_PORT, |host| host.http_port);
    (port != load(file)).then_some(port)
}

/// Returns a warning if other users' commands would look for the node `me` on the wrong port.
#[must_use]
pub fn warning(config: &Config, me: NodeId) -> Option<String> {
    let file = config.path.as_deref().filter(|file| is_private(file))?;
    let port = unrecorded(file, config, me)?;
    Some(format!(
        "users who cannot read this file look for the node on port {}: write {port} to {}",
        load(file),
        path(file).display()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frozen_file_of_2_0_0_loads() {
        let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/fixtures/2.0.0");
        assert_eq!(load(&directory.join("distributed_hosts.yaml")), 8771);
    }
}
