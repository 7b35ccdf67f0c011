//! The command-line arguments of `setup`.

use clap::Args;
use core::net::IpAddr;
use ringrift_wire::{MAX_VOTERS, NodeId};
use std::path::PathBuf;

use crate::install::setup::SetupOptions;

/// The arguments of `setup`.
#[derive(Clone, Debug, Args)]
pub struct SetupArgs {
    /// Install your own configuration file, instead of generating one
    ///
    /// Run the same command on every machine that the file lists. The file is validated and copied
    /// unchanged. It does not replace a different one that is already installed.
    #[arg(long, short, value_name = "FILE",
          conflicts_with_all = ["join", "new_cluster", "voters", "remove"])]
    pub config: Option<PathBuf>,
    /// Join an existing cluster, with a token printed by `setup` or `invite`
    ///
    /// If the inviting node is unreachable, `setup` retries for a minute.
    ///
    /// Other users of this machine can see command lines. To hide the token, pass `-` and write it
    /// to standard input, or set RINGRIFT_JOIN_TOKEN instead.
    #[arg(long, value_name = "TOKEN")]
    pub join: Option<String>,
    /// Found a cluster without first looking for an existing one
    ///
    /// By default, `setup` exits with status 75 if a cluster contacts this machine within 5 seconds,
    /// or if the configuration file that `check` would read lists it. This option does not remove a
    /// machine from its present cluster.
    #[arg(long, conflicts_with_all = ["join", "replace", "remove"])]
    pub new_cluster: bool,
    /// Number of voters in the new cluster, which must be odd
    ///
    /// Pass it on the first machine. The machines that join inherit it, and become voters until
    /// there are this many. Three voters tolerate one failure, and five tolerate two. Default: 3.
    #[arg(long, value_name = "N", value_parser = parse_voter_count,
          conflicts_with_all = ["replace", "remove"])]
    pub voters: Option<u8>,
    /// Name of this machine in the cluster
    ///
    /// Default: the host name, up to the first dot.
    #[arg(long, value_name = "NAME")]
    pub node: Option<String>,
    /// Address at which the other machines reach this one; behind NAT, the public address
    ///
    /// Default: the first of these that applies: (1) with --join, the address at which the inviting
    /// node reaches this machine; (2) the Tailscale address; (3) the source address of the default
    /// route.
    #[arg(long, value_name = "IP")]
    pub address: Option<IpAddr>,
    /// Connect to the other machines through this proxy: socks5://HOST:PORT or http://HOST:PORT
    ///
    /// The setting is saved for the node. With --config, pass it to the node instead. Default:
    /// ALL_PROXY, if Tailscale runs in userspace mode.
    #[arg(long, value_name = "URL")]
    pub proxy: Option<String>,
    /// Replace the named machine, which leaves the cluster permanently
    #[arg(long, value_name = "NAME")]
    pub replace: Option<NodeId>,
    /// Vote but never lead, as a tiebreaker in a two-server cluster
    ///
    /// A witness runs no hooks and no health check. Use --witness=false to let it lead again.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_missing_value = "true")]
    pub witness: Option<bool>,
    /// Never become a voter automatically, as suits a short-lived machine
    ///
    /// The node still holds locks and runs jobs. The option is refused on a voter or a witness. Use
    /// --non-voting=false to make the node a standby.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true,
          default_missing_value = "true", conflicts_with = "remove")]
    pub non_voting: Option<bool>,
    /// Label to publish to the other members, such as gpu=h100 (repeatable)
    ///
    /// The labels replace all saved ones, and --label '' removes them. Default: the comma-separated
    /// labels in RINGRIFT_LABELS, then the saved ones.
    #[arg(long, value_name = "KEY=VALUE", conflicts_with = "remove")]
    pub label: Vec<String>,
    /// Run the node and COMMAND as this user, in their home directory
    ///
    /// COMMAND can then use that user's files, /tmp and devices such as GPUs. The user owns the
    /// gossip key, so all of their processes can control the cluster. Default with COMMAND: the
    /// account ringrift-p2p, in a sandbox.
    #[arg(long, value_name = "NAME", conflicts_with = "remove")]
    pub user: Option<String>,
    /// Remove the saved COMMAND and user, and keep the node
    #[arg(long, conflicts_with_all = ["user", "command", "remove"])]
    pub no_command: bool,
    /// Print the steps without executing them
    #[arg(long)]
    pub dry_run: bool,
    /// Stop the node and remove what `setup` installed, but keep its data
    #[arg(long, conflicts_with_all = ["join", "node", "address", "proxy", "replace", "witness"])]
    pub remove: bool,
    /// With --remove, also delete the node's data, its configuration directory, and its user
    #[arg(long, requires = "remove")]
    pub purge: bool,
    /// Command to run while this machine is the leader, after `--`
    ///
    /// The service runs it as `exec` does, so it must stay in the foreground. Pass it on every
    /// machine that may lead. Default: the saved command and user.
    #[arg(last = true, value_name = "COMMAND", conflicts_with = "remove")]
    pub command: Vec<String>,
}

fn parse_voter_count(text: &str) -> Result<u8, String> {
    match text.parse::<u8>() {
        Ok(count) if !count.is_multiple_of(2) && usize::from(count) <= MAX_VOTERS => Ok(count),
        _ => Err(format!("expected an odd number from 1 to {MAX_VOTERS}")),
    }
}

impl From<SetupArgs> for SetupOptions {
    fn from(args: SetupArgs) -> Self {
        Self {
            config: args.config,
            join: args.join,
            new_cluster: args.new_cluster,
            voters: args.voters,
            node: args.node,
            address: args.address,
            proxy: args.proxy,
            replace: args.replace,
            witness: args.witness,
            non_voting: args.non_voting,
            label: args.label,
            user: args.user,
            command: args.command,
            no_command: args.no_command,
            dry_run: args.dry_run,
            remove: args.remove,
            purge: args.purge,
        }
    }
}
