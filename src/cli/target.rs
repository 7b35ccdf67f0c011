//! The options that select the node that a command talks to.

use clap::Args;
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use super::help::CONFIG_HELP;
use crate::config::{self, Env, SEARCH_PATHS, token};
use crate::exit::Failure;
use crate::node_client::NodeUrl;
use crate::node_client::target::Target;
use crate::terminal::ColorMode;

/// The options that select a node.
#[derive(Clone, Debug, Default, Args)]
pub struct TargetArgs {
    /// Name of the node to contact (default: the node on this machine)
    ///
    /// The address comes from --config if given, otherwise from the local node, otherwise from the
    /// default configuration file.
    ///
    /// An admin command, such as drain, instead goes to the node that listens on localhost, if there
    /// is one, which forwards it within its own cluster. --config then only supplies the port. To
    /// reach another cluster, use --url.
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
    /// Address of the node to contact, such as 10.0.0.2 or http://10.0.0.2:8770
    #[arg(long, value_name = "URL", conflicts_with = "node")]
    pub url: Option<String>,
    /// Configuration file in which to look up addresses
    #[arg(long, short, value_name = "FILE", long_help = CONFIG_HELP)]
    pub config: Option<PathBuf>,
}

/// [`TargetArgs`] for commands that also accept the node's name as a positional argument.
#[derive(Clone, Debug, Default, Args)]
pub struct NamedArgs {
    /// Same as --node
    #[arg(value_name = "NODE", conflicts_with_all = ["node", "url"])]
    pub name: Option<String>,
    /// The options that select a node.
    #[command(flatten)]
    pub target: TargetArgs,
}

/// The arguments of the commands that display a node's state.
#[derive(Debug, Args)]
pub struct ShowArgs {
    /// The node to query.
    #[command(flatten)]
    pub node: NamedArgs,
    /// Print the output as JSON
    #[arg(long)]
    pub json: bool,
    /// When to use color
    #[arg(long, value_enum, value_name = "WHEN", default_value_t)]
    pub color: ColorMode,
}

impl NamedArgs {
    /// Returns the options, with the positional name in place of `--node`.
    #[must_use]
    pub fn target(&self) -> TargetArgs {
        let node = self.name.clone().or_else(|| self.target.node.clone());
        TargetArgs { node, ..self.target.clone() }
    }
}

impl TargetArgs {
    pub(super) fn as_target(&self) -> Target<'_> {
        Target {
            node: self.node.as_deref(),
            url: self.url.as_deref(),
            config: self.config.as_deref(),
        }
    }

    /// Resolves the HTTP address of the selected node. See [`Target::find`].
    pub(super) fn find(&self) -> Result<NodeUrl, Failure> {
        self.as_target().find()
    }
}

/// Returns how to type an admin command on this machine. With an admin group, it takes `sudo`.
pub(super) fn admin_command(command: &str) -> String {
    static NEEDS_SUDO: LazyLock<bool> = LazyLock::new(needs_sudo);
    format!("`{}ringrift-p2p {command}`", if *NEEDS_SUDO { "sudo " } else { "" })
}

fn needs_sudo() -> bool {
    let has_token = matches!(token::find_for_client(), Ok(Some(_)));
    match config::open(None, &Env::from_process()) {
        Ok(loaded) => loaded.config.http.effective_admin_group(has_token).is_some(),
        // The installed file may be private. Without one, the node is probably the user's own.
        Err(_) => Path::new(SEARCH_PATHS[1]).exists(),
    }
}
