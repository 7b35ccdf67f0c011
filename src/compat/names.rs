//! Names from the first 0.1.0 release that have since changed.
//!
//! Files, scripts and dashboards written for that release must keep working. Legacy keys and
//! options are therefore still accepted, and legacy fields and metrics are emitted alongside the
//! current ones. They never appear in help or messages.
//!
//! Each table is applied in one place, at the boundary that it concerns: the configuration, the
//! command line, HTTP responses, metrics or logs. Single-valued items, such as the label value in
//! `kind="heartbeat"`, use only their current name.

/// Renamed configuration keys: `(section, legacy, current)`.
pub const KEYS: [(&str, &str, &str); 4] = [
    ("election", "takeover_after", "preempt_delay"),
    ("election", "takeover_every", "preempt_min_interval"),
    ("election", "block_after_step_down", "step_down_cooldown"),
    ("gossip", "unsealed", "plaintext"),
];

/// Removed configuration keys: `(key, advice)`.
pub const REMOVED_KEYS: [(&str, &str); 1] = [(
    "voters_version",
    "this key no longer has any effect; remove it. Change the voters at run time with `ringrift-p2p voters add NAME` \
     and `ringrift-p2p voters remove NAME`. A voter that has been dead for 10 minutes is replaced by another node \
     under `hosts`, which may then lead; set `voters_replace_after: 0` to prevent that",
)];

/// An option of an earlier release.
pub struct LegacyOption {
    pub command: &'static str,
    pub name: &'static str,
    pub rewrite: Rewrite,
}

/// What becomes of a [`LegacyOption`].
#[derive(Clone, Copy)]
pub enum Rewrite {
    /// The option is a flag that is ignored.
    Drop,
    Rename(&'static str),
    /// The option is renamed if there is no configuration file. Otherwise it is dropped with its value.
    RenameWithoutFile(&'static str),
}

/// Renamed and removed options.
pub const OPTIONS: [LegacyOption; 7] = [
    LegacyOption { command: "run", name: "--guardian", rewrite: Rewrite::Drop },
    LegacyOption { command: "exec", name: "--guardian", rewrite: Rewrite::Drop },
    LegacyOption { command: "run", name: "--guarded", rewrite: Rewrite::Drop },
    LegacyOption { command: "exec", name: "--guarded", rewrite: Rewrite::Drop },
    LegacyOption {
        command: "run",
        name: "--follow",
        rewrite: Rewrite::RenameWithoutFile("--join"),
    },
    LegacyOption {
        command: "exec",
        name: "--follow",
        rewrite: Rewrite::RenameWithoutFile("--join"),
    },
    LegacyOption {
        command: "members",
        name: "--hearing",
        rewrite: Rewrite::Rename("--reachability"),
    },
];

/// Removed commands: `(command, advice)`.
pub const REMOVED_COMMANDS: [([&str; 2], &str); 1] = [(
    ["voters", "plan"],
    "voter changes no longer need a plan or a restart; use `ringrift-p2p voters add NAME` and \
     `ringrift-p2p voters remove NAME`",
)];

/// Renamed metrics: `(legacy, current)`. A metric without a current name is always 0.
pub const METRICS: [(&str, Option<&str>); 6] = [
    ("ringrift_p2p_handovers_total", Some("ringrift_p2p_transfers_total")),
    ("ringrift_p2p_voters_version", Some("ringrift_p2p_voter_set_version")),
    ("ringrift_p2p_voters_led_version", Some("ringrift_p2p_voter_set_version")),
    ("ringrift_p2p_follows_over_http", None),
    ("ringrift_p2p_source_silence_seconds", None),
    ("ringrift_p2p_source_failures_total", None),
];

/// Renamed labels: `(metric, legacy, current)`.
pub const LABELS: [(&str, &str, &str); 2] =
    [("ringrift_node_alive", "node", "member"), ("ringrift_quorum_margin", "node_id", "member")];

/// Renamed values of configuration keys, JSON fields and labels: `(legacy, current)`.
pub const WORDS: [(&str, &str); 2] = [("refuse", "deny"), ("takeover", "preemption")];

/// The log target of election and membership events: `(legacy, current)`.
pub const LOG_TARGET: (&str, &str) = ("ringrift_p2p", "ringrift_proto");
