//! The options of `setup`.

use core::net::IpAddr;
use ringrift_wire::NodeId;
use std::path::PathBuf;

/// What the user has asked for. Each field is the command-line option of the same name.
#[derive(Clone, Debug)]
pub struct SetupOptions {
    pub config: Option<PathBuf>,
    /// The join token, or `-` to read it from standard input.
    pub join: Option<String>,
    pub new_cluster: bool,
    pub voters: Option<u8>,
    pub node: Option<String>,
    pub address: Option<IpAddr>,
    pub proxy: Option<String>,
    pub replace: Option<NodeId>,
    /// `None` keeps the saved setting.
    pub witness: Option<bool>,
    /// `None` keeps the saved setting.
    pub non_voting: Option<bool>,
    pub label: Vec<String>,
    pub user: Option<String>,
    /// If it is empty, the saved command is kept.
    pub command: Vec<String>,
    pub no_command: bool,
    pub dry_run: bool,
    pub remove: bool,
    pub purge: bool,
}
