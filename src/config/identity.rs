//! Determines which configured host this machine is.

use core::net::IpAddr;
use ringrift_wire::NodeId;

use super::scalar::{escaped, strip_quotes};
use super::{Config, Env, data_dir};

/// The file that contains this node's name.
pub(super) const NODE_FILE: &str = "/etc/ringrift/node-id";

/// An error from [`identify`]. `origin` names the option, variable or file that gave the name.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    /// The given name is invalid or unreadable.
    #[error("invalid node name in {origin}: {problem}")]
    BadName { origin: &'static str, problem: String },
    /// The given name is not in the file, and the cluster is not open.
    #[error(
        "node {name} (from {origin}) is not in the configuration, which lists {}",
        format_names(choices)
    )]
    Unknown { origin: &'static str, name: NodeId, choices: Vec<NodeId> },
    /// The file marks the given host as out of service.
    #[error(
        "node {name} (from {origin}) is marked as out of service in the configuration; correct its \
         `status` or `p2p_enabled` on every node"
    )]
    Retired { origin: &'static str, name: NodeId },
    /// No name was given, and nothing else identifies this machine.
    #[error(
        "cannot determine this node's name: neither this machine's addresses nor its host name \
         identify it in the configuration; {SET_NAME} to one of: {}",
        format_names(choices)
    )]
    NotFound { choices: Vec<NodeId> },
    /// No name was given, and the addresses of several hosts belong to this machine.
    #[error(
        "cannot determine this node's name: several hosts in the configuration have an address of \
         this machine; {SET_NAME} to one of: {}",
        format_names(choices)
    )]
    Ambiguous { choices: Vec<NodeId> },
    /// Only the host name identifies this machine, and Tailscale contradicts it.
    #[error(
        "cannot determine this node's name: its host name suggests {name}, but Tailscale gives that \
         name to the machine at {holder}. Choose another name with `--node NAME`. If this machine \
         replaces that one for good, confirm that with `--node {name}`"
    )]
    NameTaken { name: NodeId, holder: IpAddr },
}

const SET_NAME: &str = "set --node, RINGRIFT_NODE_ID or /etc/ringrift/node-id";

/// Formats up to 20 node names.
fn format_names(ids: &[NodeId]) -> String {
    let mut names: Vec<_> = ids.iter().take(20).map(|id| id.as_str()).collect();
    if ids.len() > names.len() {
        names.push("...");
    }
    names.join(", ")
}

/// Determines this node's name from the first of:
///
/// 1. `flag` (`--node`)
/// 2. `RINGRIFT_NODE_ID`
/// 3. `/etc/ringrift/node-id`
/// 4. `node.json`
/// 5. the only host whose IP address satisfies `is_local` (see [`machine_has`])
///
/// Loopback addresses do not count, since every machine has them. A name that is not in the file is
/// accepted only in an open cluster, where the node joins as an observer.
///
/// The host name is left to [`or_host_name`], because it ranks below what Tailscale or a running
/// node reports, and must not affect the choice of the configuration file.
///
/// # Errors
/// See [`IdentityError`].
pub fn identify(
    flag: Option<&str>,
    env: &Env,
    config: &Config,
    is_local: impl Fn(IpAddr) -> bool,
) -> Result<NodeId, IdentityError> {
    if let Some(name) = flag {
        return identify_by_name("--node", name, config);
    }
    if let Some(name) = &env.node {
        return identify_by_name("RINGRIFT_NODE_ID", name, config);
    }
    if let Some(contents) = &env.node_file {
        return match contents {
            Ok(name) => identify_by_name(NODE_FILE, name, config),
            Err(problem) => {
                Err(IdentityError::BadName { origin: NODE_FILE, problem: problem.clone() })
            }
        };
    }
    if let Some(local) = &config.local {
        return identify_by_name("node.json", local.name.as_str(), config);
    }
    identify_by_address(config, is_local)
}

/// Parses the name that `origin` gives, and checks that the configuration admits it.
fn identify_by_name(
    origin: &'static str,
    text: &str,
    config: &Config,
) -> Result<NodeId, IdentityError> {
    let text = strip_quotes(text);
    let name = text.parse::<NodeId>().map_err(|error| IdentityError::BadName {
        origin,
        problem: format!("`{}`: {error}", escaped(text)),
    })?;

    if config.hosts.contains_key(&name) || config.membership.open {
        Ok(name)
    } else if config.retired.contains(&name) {
        Err(IdentityError::Retired { origin, name })
    } else {
        let choices = config.hosts.keys().copied().collect();
        Err(IdentityError::Unknown { origin, name, choices })
    }
}

fn identify_by_address(
    config: &Config,
    is_local: impl Fn(IpAddr) -> bool,
) -> Result<NodeId, IdentityError> {
    let mut matches = Vec::new();
    for (id, host) in &config.hosts {
        if let Some(ip) = host.address.ip()
            && !ip.is_loopback()
            && is_local(ip)
        {
            matches.push(*id);
        }
    }

    match matches.as_slice() {
        [id] => Ok(*id),
        [] => Err(IdentityError::NotFound { choices: config.hosts.keys().copied().collect() }),
        _ => Err(IdentityError::Ambiguous { choices: matches }),
    }
}

/// Falls back to [`by_host_name`] if `identified` shows that nothing else identifies this machine.
///
/// # Errors
/// Returns the original error otherwise.
pub fn or_host_name(
    identified: Result<NodeId, IdentityError>,
    env: &Env,
    config: &Config,
) -> Result<NodeId, IdentityError> {
    match identified {
        Err(error @ IdentityError::NotFound { .. }) => by_host_name(env, config).ok_or(error),
        identified => identified,
    }
}

/// Returns the only host without an IP address whose name is this machine's host name, in full or up
/// to the first dot.
#[must_use]
pub fn by_host_name(env: &Env, config: &Config) -> Option<NodeId> {
    let full_name = env.host_name.as_str();
    let short_name = full_name.split('.').next()?;

    let mut matches = Vec::new();
    for (id, host) in &config.hosts {
        let has_name =
            [full_name, short_name].iter().any(|name| id.as_str().eq_ignore_ascii_case(name));
        if has_name && host.address.ip().is_none() {
            matches.push(*id);
        }
    }
    let [me] = matches[..] else { return None };

    // The machine has run as another host, so whatever identified it then may only be late.
    let has_other_name = config.hosts.keys().any(|id| *id != me && has_run_as(*id, env, config));
    if has_other_name { None } else { Some(me) }
}

/// Returns the host as which this machine has run, if an address in its list satisfies `is_local`.
///
/// Such an address alone proves nothing, because private addresses repeat. A worker that boots before
/// Tailscale would take the name of a voter at another provider.
#[must_use]
pub fn by_address_list(
    env: &Env,
    config: &Config,
    is_local: impl Fn(IpAddr) -> bool,
) -> Option<NodeId> {
    let mut former_hosts = config.hosts.iter().filter(|(id, _)| has_run_as(**id, env, config));
    let (me, host) = former_hosts.next()?;
    if former_hosts.next().is_some() {
        return None;
    }

    let has_address = host.address_list().into_iter().any(|ip| !ip.is_loopback() && is_local(ip));
    has_address.then_some(*me)
}

/// Returns whether this machine has a vote store for the node `id`.
#[must_use]
pub fn has_run_as(id: NodeId, env: &Env, config: &Config) -> bool {
    data_dir(None, config.data_dir.as_deref(), id, env)
        .is_some_and(|dir| dir.join("votes").exists())
}

#[cfg(test)]
mod tests {
    use super::super::local_addrs::machine_has;
    use super::super::parse;
    use super::*;

    const FILE: &str = "voters: [a, b, c]\nhosts:\n  a: {address: 10.0.0.1}\n  \
                        b: {address: 10.0.0.2}\n  c: {address: 127.0.0.1}\n";

    fn name(
        flag: Option<&str>,
        env: Option<&str>,
        file: Option<&str>,
        local: &[&str],
    ) -> Result<String, IdentityError> {
        let config = parse(FILE).unwrap().config;
        let env = Env {
            node: env.map(str::to_owned),
            node_file: file.map(|text| Ok(text.to_owned())),
            ..Default::default()
        };
        identify(flag, &env, &config, |ip| local.contains(&ip.to_string().as_str()))
            .map(|id| id.to_string())
    }

    #[test]
    fn name_precedence() {
        assert_eq!(name(Some("a"), Some("b"), Some("c"), &["10.0.0.2"]).unwrap(), "a");
        assert_eq!(name(None, Some("b"), Some("c"), &["10.0.0.1"]).unwrap(), "b");
        assert_eq!(name(None, None, Some(" c\n"), &["10.0.0.1"]).unwrap(), "c");
        assert_eq!(name(None, None, None, &["10.0.0.1", "192.168.0.1"]).unwrap(), "a");
    }

    #[test]
    fn unknown_or_invalid_name_is_rejected() {
        let error = name(Some("z"), None, None, &[]).unwrap_err().to_string();
        assert!(error.contains("--node") && error.contains("a, b, c"), "{error}");
        assert!(matches!(name(Some("a b"), None, None, &[]), Err(IdentityError::BadName { .. })));
        assert!(matches!(name(None, None, Some(""), &[]), Err(IdentityError::BadName { .. })));
        let retired = parse("voters: [a]\nhosts: {b: {status: archived}}").unwrap().config;
        let retired = identify(Some("b"), &Env::default(), &retired, |_| false).unwrap_err();
        assert!(retired.to_string().contains("out of service"), "{retired}");
        let unreadable_file = Env { node_file: Some(Err("no".to_owned())), ..Default::default() };
        let config = parse(FILE).unwrap().config;
        let unreadable = identify(None, &unreadable_file, &config, |_| true);
        assert!(matches!(unreadable, Err(IdentityError::BadName { .. })), "{unreadable:?}");
        assert!(
            identify(Some("\"a\""), &unreadable_file, &config, |_| true).is_ok(),
            "the flag takes precedence"
        );
        let open = parse("voters: [a]\nmembership: {open: true}\n").unwrap().config;
        let env = Env::default();
        assert!(identify(Some("z"), &env, &open, |_| false).is_ok());
    }

    #[test]
    fn address_must_be_unique_and_not_loopback() {
        assert!(matches!(name(None, None, None, &[]), Err(IdentityError::NotFound { .. })));
        assert!(matches!(
            name(None, None, None, &["127.0.0.1"]),
            Err(IdentityError::NotFound { .. })
        ));
        let both = name(None, None, None, &["10.0.0.1", "10.0.0.2"]);
        assert!(matches!(both, Err(IdentityError::Ambiguous { choices }) if choices.len() == 2));
    }

    /// Identifies a machine that has the address 10.0.0.9.
    fn on_host(host_name: &str, file: &str) -> Option<String> {
        let config = parse(file).unwrap().config;
        let env = Env { host_name: host_name.to_owned(), ..Env::default() };
        let identified = identify(None, &env, &config, |ip| ip == IpAddr::from([10, 0, 0, 9]));
        or_host_name(identified, &env, &config).ok().map(|id| id.to_string())
    }

    #[test]
    fn host_name_counts_only_without_an_address() {
        for (host_name, file, expected) in [
            ("b", "voters: [a, b]", Some("b")),
            ("WEB1.example.com", "voters: [a, Web1]", Some("Web1")),
            ("b.example.com", "voters: [a, b.example.com]", Some("b.example.com")),
            ("w", "voters: [a]\nhosts: {w: {address: w.example.com}}", Some("w")),
            ("b", "voters: [a, b]\nhosts: {a: 10.0.0.9}", Some("a")),
            ("b", "voters: [a, b]\nhosts: {b: 10.0.0.2}", None),
            ("b", "voters: [a]\nhosts: {b: {status: archived}}", None),
            ("b", "voters: [a]\nmembership: {open: true}", None),
            ("b.example.com", "voters: [b, b.example.com]", None),
            ("bb", "voters: [a, b]", None),
        ] {
            assert_eq!(on_host(host_name, file).as_deref(), expected, "{host_name} in {file}");
        }
    }

    #[test]
    fn host_name_does_not_rename_a_machine() {
        let dir = tempfile::tempdir().unwrap();
        let file = format!("voters: [gpu, gpu-1]\ndata_dir: {}", dir.path().display());
        std::fs::create_dir(dir.path().join("gpu-1")).unwrap();
        std::fs::write(dir.path().join("gpu-1/votes"), "").unwrap();
        assert_eq!(on_host("gpu", &file), None);
        assert_eq!(on_host("gpu-1", &file).as_deref(), Some("gpu-1"));
    }

    #[test]
    fn address_list_confirms_only_the_name_that_the_machine_has_used() {
        let hosts = "hosts: {b: {address: [100.64.0.2, 10.0.0.2]}, d: {address: 100.64.0.4}}";
        for (former_names, address, expected) in [
            (&["b"][..], "10.0.0.2", Some("b")),
            (&["b"], "10.0.0.9", None),
            (&[], "10.0.0.2", None),
            (&["d"], "10.0.0.2", None),
            (&["b", "d"], "10.0.0.2", None),
        ] {
            let dir = tempfile::tempdir().unwrap();
            for name in former_names {
                std::fs::create_dir(dir.path().join(name)).unwrap();
                std::fs::write(dir.path().join(name).join("votes"), "").unwrap();
            }

            let file = format!("voters: [b]\n{hosts}\ndata_dir: {}", dir.path().display());
            let config = parse(&file).unwrap().config;
            let name = by_address_list(&Env::default(), &config, |ip| ip.to_string() == address);
            assert_eq!(name.as_ref().map(NodeId::as_str), expected, "{former_names:?}, {address}");
        }
    }

    #[test]
    fn machine_has_only_local_addresses() {
        assert!(machine_has(IpAddr::from([127, 0, 0, 1])));
        assert!(!machine_has(IpAddr::from([192, 0, 2, 1])));
    }
}
