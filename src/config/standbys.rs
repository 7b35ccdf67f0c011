//! Which listed hosts may be promoted to voters, and how `check` and `setup` describe that.

use ringrift_proto::node::format_list;
use ringrift_wire::NodeId;

use super::{Config, Host, HostPriority};

impl Host {
    /// Returns whether the configuration lets the leader promote this host.
    pub(crate) fn is_standby(&self) -> bool {
        self.standby && self.priority != HostPriority::Never
    }

    /// Returns whether only `is_ephemeral` keeps this host from being a standby.
    fn is_excluded_as_ephemeral(&self) -> bool {
        self.is_ephemeral && !self.overrides_ephemeral && self.priority != HostPriority::Never
    }
}

impl Config {
    /// Names the standbys of a cluster with these `voters`.
    pub(crate) fn describe_standbys(&self, voters: &[NodeId]) -> String {
        let standbys = self.non_voters(voters, Host::is_standby);
        let names = format_list(&standbys);
        match (standbys.is_empty(), self.standbys.allow_unlisted) {
            (true, false) => "none".to_owned(),
            (true, true) => "any node that joins without `--non-voting`".to_owned(),
            (false, false) => format!("{names}, unless set up with `--non-voting`"),
            (false, true) => {
                format!("{names}, and any node that joins, unless set up with `--non-voting`")
            }
        }
    }

    /// Returns advice if `is_ephemeral` has turned off the automatic replacement of voters.
    pub(super) fn ephemeral_advice(&self) -> Option<String> {
        if self.standbys.allow_unlisted
            || self.standbys.replace_after.is_zero()
            || !self.non_voters(&self.voters, Host::is_standby).is_empty()
            || self.non_voters(&self.voters, Host::is_excluded_as_ephemeral).is_empty()
        {
            return None;
        }
        Some(
            "`is_ephemeral` leaves no standby, so a dead voter is not replaced automatically; add a \
             permanent host, or give one `standby: true`"
                .to_owned(),
        )
    }

    fn non_voters(&self, voters: &[NodeId], predicate: fn(&Host) -> bool) -> Vec<NodeId> {
        let hosts = self.hosts.iter().filter(|(id, host)| !voters.contains(id) && predicate(host));
        hosts.map(|(id, _)| *id).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::super::{LoadedConfig, parse};

    fn with_worker(keys: &str) -> LoadedConfig {
        let voters = "a: 10.0.0.1, b: 10.0.0.2, c: 10.0.0.3";
        parse(&format!("voters: [a, b, c]\nhosts: {{{voters}, w: {{address: 10.0.0.4, {keys}}}}}"))
            .unwrap()
    }

    #[test]
    fn dotted_ephemeral_key_is_never_an_error_and_adds_no_host() {
        for (worker, value, is_applied) in [
            ("w: {address: 10.0.0.4}", "true", true),
            ("w: {address: 10.0.0.4}", "sometimes", false),
            ("w: {address: 10.0.0.4, is_ephemeral: false}", "true", false),
            ("w: 10.0.0.4", "true", false),
            ("x: 10.0.0.4", "true", false),
            ("x: 10.0.0.4", "false", false),
        ] {
            let text = format!(
                "voters: [a]\nhosts: {{a: 10.0.0.1, {worker}}}\nhosts.w.is_ephemeral: {value}"
            );
            let loaded = parse(&text).unwrap();
            let hosts = &loaded.config.hosts;
            assert_eq!(hosts.len(), 2, "{text}");
            assert_eq!(hosts.values().any(|host| host.is_ephemeral), is_applied, "{text}");
        }
    }

    #[test]
    fn ephemeral_host_is_no_standby_unless_it_says_so() {
        let w = "w".parse().unwrap();
        for (value, standby, is_standby, warnings) in [
            ("true", "", false, 1),
            ("yes", "standby: null", false, 1),
            ("true", "standby: true", true, 0),
            ("true", "standby: false", false, 0),
            ("false", "", true, 0),
            ("sometimes", "", true, 0),
            ("{until: [x]}", "", true, 0),
        ] {
            let keys = format!("is_ephemeral: {value}, {standby}");
            let loaded = with_worker(&keys);
            let config = &loaded.config;
            assert_eq!(config.hosts[&w].is_standby(), is_standby, "{keys}");
            assert_eq!(loaded.warnings.len(), warnings, "{keys}");

            // The digests are part of the protocol, and do not cover the key.
            assert_eq!(
                config.settings_digests(),
                with_worker(standby).config.settings_digests(),
                "{keys}"
            );

            let joiner = (w, "10.0.0.4:8770".parse().unwrap());
            for text in
                [config.to_yaml(), config.for_joining_node(&BTreeMap::new(), joiner, "/k".as_ref())]
            {
                assert_eq!(parse(&text).unwrap().config.hosts, config.hosts, "{text}");
            }
        }
    }
}
