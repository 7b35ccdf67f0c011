//! Converts the YAML tree into a [`Config`]: parses the top-level keys, and the sections in
//! dependency order.

use core::time::Duration;
use ringrift_proto::hash::fnv1a;
use ringrift_wire::{MAX_VOTERS, NodeId};

use super::diagnostics::Diagnostics;
use super::dotted_keys;
use super::error::{ConfigErrors, Position, Warning};
use super::forward;
use super::health;
use super::hosts;
use super::keys::{self, nearest};
use super::raw::{self, Value};
use super::schema::SCHEMA;
use super::section::{DAY, Section, check_duplicate_keys, minutes};
use super::virtual_ip;
use super::{
    Config, ElectionConfig, GossipConfig, Hooks, HttpConfig, LoadedConfig, MembershipConfig,
    Scheduling, StandbyConfig,
};

const REPLACE_AFTER: Duration = minutes(10);

/// Parses and validates a configuration.
///
/// # Errors
/// Returns a syntax error, or all validation errors.
pub fn parse(text: &str) -> Result<LoadedConfig, ConfigErrors> {
    let mut root = raw::read(text)?;
    let diagnostics = Diagnostics::default();
    dotted_keys::expand(&mut root, &diagnostics);
    check_duplicate_keys(&root, &SCHEMA, &diagnostics);
    let mut top = Section::new(String::new(), Some(&root), &SCHEMA, &diagnostics);

    let cluster = cluster(&mut top);
    let voters = voters(&mut top);
    let (election, explicit_keys) = ElectionConfig::from_section(top.group("election"));
    let standbys = standbys(&mut top, &election);
    let (http, _) = HttpConfig::defaults().read(top.group("http"));
    let unlisted = hosts::unlisted_voters(top.peek("hosts"), &voters);
    let (hosts, retired) = hosts::hosts(top.group("hosts"), &voters, election.voter_count, &http);
    let gossip = GossipConfig::from_section(top.group("gossip"));
    let allow_public_plaintext = top.boolean("allow_public_plaintext").unwrap_or(false);
    let membership =
        MembershipConfig::from_section(top.group("membership"), &election, &gossip, hosts.len());

    // Other programs that share the file may use these keys for something else.
    virtual_ip::skip_if_unusable(&mut top);
    top.skip_if_foreign("forward", forward::is_ours);
    top.skip_if_foreign("health", health::is_ours);
    let has_address = top.peek("address").is_some();
    let hooks = Hooks::from_section(top.group("hooks"), has_address, &election);
    let health = health::read(&mut top);
    let forward = forward::read(&mut top, &hosts);
    let address = virtual_ip::read(&mut top, &election, &hosts);
    let data_dir = top.path("data_dir");
    let (scheduling, _) = Scheduling::defaults().read(top.group("scheduling"));

    hosts::warn_unindented(&mut top, &voters);
    top.finish(keys::TOP);

    let (mut errors, warnings, unknown_keys) = diagnostics.take();
    if !errors.kept.is_empty() {
        raw::explain_variables(text, &mut errors.kept);
        return Err(ConfigErrors {
            path: None,
            errors: errors.kept,
            omitted_count: errors.omitted_count,
        });
    }

    let mut warnings = Warning::from_findings(warnings.kept, warnings.omitted_count);
    for voter in unlisted {
        warnings.push(Warning::File(format!(
            "voter {voter} is not listed under `hosts`, so its name is resolved as a host name"
        )));
    }
    if let Some(advice) = advice(voters.len(), election.voter_count) {
        warnings.push(Warning::Advice(advice));
    }

    let mut config = Config {
        path: None,
        local: None,
        is_unlisted: false,
        hash: format!("{:016x}", fnv1a(text.bytes())),
        cluster,
        voters: voters.into_iter().map(|(id, _)| id).collect(),
        standbys,
        election,
        explicit_keys,
        membership,
        gossip,
        allow_public_plaintext,
        http,
        hosts,
        retired,
        data_dir,
        hooks,
        health,
        forward,
        virtual_ip: address,
        scheduling,
    };
    (config.election.lease_memory, _) = config.lease_memory(false);
    warnings.extend(config.ephemeral_advice().map(Warning::Advice));
    Ok(LoadedConfig { config, warnings, unknown_keys })
}

/// Returns advice if `count` voters tolerate failures poorly. `target` is `election.voter_count`.
fn advice(count: usize, target: u8) -> Option<String> {
    Some(match count {
        // The leader will promote further voters automatically.
        count if count < usize::from(target) => return None,
        1 => "with one voter, there is no leader while it is down; use 3 to tolerate a failure"
            .to_owned(),
        2 => "with two voters, losing either one leaves no leader; use 1 or 3".to_owned(),
        count if count.is_multiple_of(2) => {
            format!(
                "{count} voters tolerate no more failures than {}; use an odd number",
                count - 1
            )
        }
        _ => return None,
    })
}

/// Parses the cluster name: 1 to 63 bytes without control characters.
fn cluster(top: &mut Section<'_>) -> String {
    let name = top.text("cluster").unwrap_or("ringrift");
    if name.is_empty() || name.len() > 63 || name.chars().any(char::is_control) {
        let remedy =
            "use 1 to 63 bytes without control characters, and the same name on every node";
        top.error("cluster", "invalid cluster name", remedy);
    }
    name.to_owned()
}

/// Parses the voter list: 1 to [`MAX_VOTERS`] distinct names.
fn voters(top: &mut Section<'_>) -> Vec<(NodeId, Position)> {
    let (key, node) = match (top.take("voters"), top.take("p2p_voters")) {
        (Some(_), Some(_)) => {
            let problem = "the voters are already listed under `voters`";
            top.error("p2p_voters", problem, "remove one of the two lists");
            return Vec::new();
        }
        (Some(node), None) => ("voters", node),
        (None, Some(node)) => ("p2p_voters", node),
        (None, None) => {
            top.error("voters", "no voters are configured", missing_voters_remedy(top));
            return Vec::new();
        }
    };

    let Value::List(list) = &node.value else {
        let problem = format!("expected a list of node names, got {}", node.value.kind());
        top.error(key, problem, "write one `- name` line per voter");
        return Vec::new();
    };
    if list.is_empty() || list.len() > MAX_VOTERS {
        let problem = format!("{} voters are listed", list.len());
        let remedy = format!("list 1 to {MAX_VOTERS}; all other nodes are observers");
        top.error(key, problem, remedy);
    }

    let mut voters: Vec<(NodeId, Position)> = Vec::new();
    for (index, item) in list.iter().enumerate().take(MAX_VOTERS) {
        let path = format!("{key}[{index}]");
        let Some(id) = hosts::node_id(&path, &item.value, item.at, top.diagnostics) else {
            continue;
        };
        if let Some((_, first_position)) = voters.iter().find(|(other, _)| *other == id) {
            let problem = format!("{id} is already listed on line {}", first_position.line);
            top.diagnostics.error(path, Some(item.at), problem, "list each voter once");
        } else {
            voters.push((id, item.at));
        }
    }
    voters
}

/// Looks for a misspelt or misplaced voter list, and says how to correct it.
fn missing_voters_remedy(top: &Section<'_>) -> String {
    if let Some(misspelt) = top.names().find(|name| nearest(name, &["voters"], 2).is_some()) {
        return format!("did you mean `voters` instead of `{misspelt}`?");
    }

    for parent in top.names() {
        if let Some(section) = top.peek(parent)
            && section.entries().iter().any(|(key, _)| key.value.is("voters"))
        {
            return format!(
                "`voters` is nested under `{parent}`; move that section's keys to the top level"
            );
        }
    }

    "list the names of the voters under `voters`".to_owned()
}

/// Parses `standbys` and `voters_replace_after`.
fn standbys(top: &mut Section<'_>, election: &ElectionConfig) -> StandbyConfig {
    top.skip_if_foreign("standbys", |value| !matches!(value, Value::Map(_)));
    let remedy = "use `hosts`, or `all` to let nodes that are not in `hosts` become voters too";
    let all = top.choice("standbys", allows_unlisted, remedy);
    StandbyConfig {
        // With `voter_count`, voters are recruited from nodes that the file does not list.
        allow_unlisted: all.unwrap_or(election.voter_count > 0),
        replace_after: top
            .duration("voters_replace_after", Duration::ZERO..=DAY)
            .unwrap_or(REPLACE_AFTER),
    }
}

/// Interprets a keyword of `standbys`.
fn allows_unlisted(word: &str) -> Option<bool> {
    match word {
        "hosts" => Some(false),
        "all" => Some(true),
        _ => None,
    }
}
