//! Top-level help text, and the list of subcommands grouped by task.

use clap::Command;
use core::fmt::Write as _;

pub(super) const LONG_ABOUT: &str = "\
Keep one copy of your program running on a few Linux machines. If its machine fails, another starts \
it within seconds, after the old copy has stopped. `exec` runs your main program on the leader, \
`once` runs a cron job on one machine, and `lock` keeps a service or a virtual IP on a healthy one.

Nodes track each other's liveness by SWIM gossip over UDP. The voters elect at most one leader, which \
holds a lease granted by a majority. Each node serves its status, metrics and admin API over HTTP \
on the same port number as gossip, 8770 by default.

Start with `cluster` for a demo on this machine, or with `setup` to install a node.";

/// The search order for the configuration file. This is a macro so that `concat!` can use it.
macro_rules! config_search_order {
    () => {
        "  1. $RINGRIFT_CONFIG
  2. ./config/distributed_hosts.yaml
  3. /etc/ringrift/distributed_hosts.yaml
  4. ~/.config/ringrift/distributed_hosts.yaml (except for root)
Among 2 to 4, a file that does not list this machine is skipped if the next one lists it."
    };
}

/// The long help of `--config`.
pub(super) const CONFIG_HELP: &str =
    concat!("Configuration file\n\nThe default is the first of:\n", config_search_order!());

pub(super) const AFTER_HELP: &str = "Run `ringrift-p2p help COMMAND` for details on a command.";

pub(super) const AFTER_LONG_HELP: &str = concat!(
    "The configuration file is the one given with --config, or else the first of:\n",
    config_search_order!(),
    " Durations in the file are in seconds, or have a unit: 250ms, 1.5s, 2m.

Exit status:
   0  Success, or the node shut down cleanly.
   1  There is no leader (leader, status --check), there is another critical
      problem (status --check), or the work has failed (work).
      After HOOK_FAILED, work stop has nevertheless taken effect.
  64  The arguments or the configuration are invalid.
  69  For a node: it cannot bind its address, the machine has none of the
      configured addresses yet, or another running process has its name.
      For other commands: the node is unreachable, or the command failed but
      may have taken effect, wholly or in part.
      For check --net: a problem was found. For setup: a step has failed.
  70  An internal error. Please report it as a bug.
  74  The vote store is in use, cannot be read or written, belongs to another
      node, is out of date, or has a newer format.
  75  The command was refused, and nothing has changed.
      lock and once also use this status if they give up without running their
      command, or have to stop it.

Environment:
  RINGRIFT_CONFIG              Configuration file
  RINGRIFT_NODE_ID             Name of this node
  RINGRIFT_LABELS              Labels of this node, such as `gpu=h100,zone=a`
  RINGRIFT_CLUSTER_AUTH_TOKEN  Admin token that commands send to a node
  RINGRIFT_LOG                 Log filter, such as `debug` or
                               `info,ringrift_proto::election=debug`"
);

/// The headings of the command list, each with its subcommands in display order.
const GROUPS: &[(&str, &[&str])] = &[
    ("Set up a cluster", &["setup", "invite", "check", "keygen"]),
    ("Run a node", &["run", "exec", "cluster"]),
    ("Inspect a cluster", &["status", "leader", "members", "events", "history"]),
    ("Run services, locks and jobs", &["lock", "once", "locks", "jobs"]),
    (
        "Operate a cluster",
        &[
            "rollout",
            "work",
            "voters",
            "step-down",
            "transfer",
            "drain",
            "resume",
            "trigger",
            "reload-keys",
        ],
    ),
    ("Get help", &["example", "completions", "man", "version", "help"]),
];

/// Describes the `help` subcommand, which clap adds only when it parses a command line.
const HELP_ABOUT: &str = "Print this message, or the help of a command";

/// Makes the help of `command` list its subcommands under the headings of [`GROUPS`].
///
/// Scripts find the subcommands by reading the lines after `Commands:` for as long as they begin
/// with two spaces, and taking each lowercase first word. The headings are therefore indented and
/// capitalized, and the lines between groups consist of two spaces.
pub(super) fn with_groups(command: Command) -> Command {
    let header = command.get_styles().get_header();
    let literal = command.get_styles().get_literal();
    let width = command.get_subcommands().map(|sub| sub.get_name().len()).max().unwrap_or(0);

    let mut groups = Vec::new();
    for &(heading, names) in GROUPS {
        let mut text = format!("  {header}{heading}:{header:#}\n");
        for name in names {
            let about = match command.find_subcommand(name).and_then(Command::get_about) {
                Some(about) => about.to_string(),
                None => HELP_ABOUT.to_owned(),
            };
            let _ = writeln!(text, "  {literal}{name:width$}{literal:#}  {about}");
        }
        groups.push(text);
    }

    let list = groups.join("  \n");
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n\
         {header}Commands:{header:#}\n{list}\n\
         {header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    command.help_template(template)
}
