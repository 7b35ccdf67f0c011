//! How the node is installed on this machine, which determines the commands that fixes suggest.

use std::path::Path;

use crate::config::SEARCH_PATHS;

/// The environment variable that `ringrift-p2p cluster` sets for the voters that it starts.
pub const DEMO_VARIABLE: &str = "RINGRIFT_IN_CLUSTER_COMMAND";

/// The installation on this machine. The other machines are assumed to be set up alike.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Installation {
    /// Whether `ringrift-p2p cluster` started this node.
    pub is_demo: bool,
    /// Whether the systemd service is installed.
    pub is_service: bool,
    /// The command that starts a node.
    pub start_command: String,
}

impl Installation {
    /// Inspects this machine. `config` is the node's configuration file.
    #[must_use]
    pub fn detect(config: Option<&Path>) -> Self {
        let is_service = ["/etc", "/usr/lib", "/lib"]
            .iter()
            .any(|dir| Path::new(dir).join("systemd/system/ringrift-p2p.service").exists());
        let start_command = if is_service {
            "sudo systemctl start ringrift-p2p".to_owned()
        } else {
            start_command_without_service(config)
        };
        Self { is_demo: std::env::var_os(DEMO_VARIABLE).is_some(), is_service, start_command }
    }
}

fn start_command_without_service(config: Option<&Path>) -> String {
    if config.is_none() && !SEARCH_PATHS.iter().any(|default| Path::new(default).exists()) {
        return "sudo ringrift-p2p setup".to_owned();
    }
    if let Some(path) = config
        && !SEARCH_PATHS.iter().any(|default| path.ends_with(default))
    {
        return format!("ringrift-p2p run --config {}", path.display());
    }
    "ringrift-p2p run".to_owned()
}
