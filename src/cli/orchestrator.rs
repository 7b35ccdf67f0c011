//! The command line of `p2p_orchestrator`, the Python program that this one replaces.
//!
//! Watchdogs, units and scripts start `p2p_orchestrator` by name and look for its process. When
//! invoked under that name, this binary acts as `run` and accepts the orchestrator's arguments. The
//! configuration always takes precedence over them.

use clap::Args;
use ringrift_wire::NodeId;
use std::ffi::OsString;
use std::path::Path;

use crate::config::{Address, Config, DEFAULT_PORT};
use crate::exit::Failure;
use crate::net::advertise_addr::AdvertiseAddr;

/// The orchestrator's name. An extension such as `.py` may follow.
const PROGRAM_NAME: &str = "p2p_orchestrator";

/// The arguments of `p2p_orchestrator`, besides `--node-id`.
#[derive(Debug, Default, Args)]
pub struct OrchestratorArgs {
    /// Port of this node; must match the configuration
    #[arg(long, value_name = "PORT", hide = true)]
    pub port: Option<u16>,
    /// Same as --address; a host name is ignored
    #[arg(long, value_name = "HOST", hide = true)]
    pub advertise_host: Option<String>,
    /// Ignored: the configuration lists the hosts
    #[arg(long, value_name = "LIST", hide = true)]
    pub peers: Option<String>,
    /// Always rejected, with a hint to set `voters` in the configuration
    #[arg(long, value_name = "LIST", hide = true)]
    pub voters: Option<String>,
    /// Ignored: there are no relays
    #[arg(long, value_name = "LIST", hide = true)]
    pub relay_peers: Option<String>,
    /// Ignored
    #[arg(long, value_name = "DIR", hide = true)]
    pub ringrift_path: Option<String>,
}

impl OrchestratorArgs {
    /// Merges the orchestrator's arguments with `address`, the value of `--address`. Returns the address to
    /// advertise and any warnings.
    ///
    /// # Errors
    /// Exit status 64 if `--port` differs from the configured port, or if `--voters` is given.
    pub fn apply(
        &self,
        config: &Config,
        me: NodeId,
        address: Option<AdvertiseAddr>,
    ) -> Result<(Option<AdvertiseAddr>, Vec<String>), Failure> {
        let host = config.hosts.get(&me);
        let configured = host.map_or(DEFAULT_PORT, |host| host.port);
        if let Some(port) = self.port
            && port != configured
        {
            return Err(Failure::usage(format!(
                "--port {port}: other nodes expect {me} at port {configured}; set hosts.{me}.port \
                 in the configuration of every node"
            )));
        }
        if let Some(voters) = &self.voters {
            return Err(Failure::usage(format!(
                "--voters: list the voters in the configuration file of every node instead: \
                 `voters: [{voters}]`"
            )));
        }

        let mut warnings = Vec::new();
        let mut advertise_addr = address;
        if let Some(text) = &self.advertise_host {
            let is_configured = host
                .is_some_and(|host| matches!(&host.address, Address::Name(name) if name == text));
            match text.parse::<AdvertiseAddr>() {
                Ok(advertised) => advertise_addr = advertise_addr.or(Some(advertised)),
                Err(_) if is_configured => {}
                Err(_) => warnings.push(format!(
                    "--advertise-host {text} is ignored: set hosts.{me}.address in the \
                     configuration of every node, or use --address with an IP address"
                )),
            }
        }
        if self.peers.is_some() || self.relay_peers.is_some() {
            let text = "--peers and --relay-peers are ignored: the configuration lists the hosts";
            warnings.push(text.to_owned());
        }

        Ok((advertise_addr, warnings))
    }
}

/// Inserts the subcommand `run` if the binary was invoked as `p2p_orchestrator` without a subcommand.
pub fn normalize_args(arguments: impl IntoIterator<Item = OsString>) -> Vec<OsString> {
    let mut arguments: Vec<OsString> = arguments.into_iter().collect();
    let binary_name = arguments.first().and_then(|name| Path::new(name).file_name());
    let is_orchestrator = binary_name
        .is_some_and(|name| name.as_encoded_bytes().starts_with(PROGRAM_NAME.as_bytes()));
    let has_subcommand = arguments.get(1).is_some_and(|first| {
        let first = first.as_encoded_bytes();
        !first.starts_with(b"-") || matches!(first, b"--version" | b"-V" | b"--help" | b"-h")
    });
    if is_orchestrator && !has_subcommand {
        arguments.insert(1, OsString::from("run"));
    }

    arguments
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::Exit;
    use crate::cli::{Arguments, CliCommand};
    use clap::Parser as _;

    const FILE: &str = "voters: [a, b, c]\nhosts:\n  a: {address: 10.0.0.1}\n  b: {address: b.example, port: 9}\n  \
                        c: {address: 10.0.0.3}\n";

    fn config() -> Config {
        crate::config::parse(FILE).unwrap().config
    }

    fn run_args(line: &str) -> crate::cli::run::RunArgs {
        let words = normalize_args(line.split(' ').map(OsString::from));
        match Arguments::try_parse_from(words).unwrap().command {
            CliCommand::Run(args) => args,
            other => panic!("{other:?}"),
        }
    }

    fn id(name: &str) -> NodeId {
        name.parse().unwrap()
    }

    #[test]
    fn orchestrator_command_lines_run_a_node() {
        for line in [
            "/usr/bin/p2p_orchestrator --node-id a --port 8770 --peers \
             100.64.0.1:8770,http://b:8770",
            "scripts/p2p_orchestrator.py --node-id a --port 8770 --advertise-host 10.0.0.1 \
             --relay-peers b",
            "p2p_orchestrator run --node a",
            "ringrift-p2p run --node-id a --peers b --ringrift-path /home",
        ] {
            let args = run_args(line);
            assert_eq!(args.node.as_deref(), Some("a"), "{line}");
            let (advertised, _) =
                args.orchestrator.apply(&config(), id("a"), args.address).unwrap();
            assert!(
                advertised.is_none_or(|advertised| advertised.ip.to_string() == "10.0.0.1"),
                "{line}"
            );
        }
        assert_eq!(run_args("p2p_orchestrator").node, None);
    }

    #[test]
    fn other_command_lines_are_unchanged() {
        let assert_unchanged = |line: &str| {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            assert_eq!(normalize_args(words.clone()), words);
        };
        assert_unchanged("ringrift-p2p --node-id a");
        assert_unchanged("ringrift-p2p");
        assert_unchanged("p2p_orchestrator status");
        assert_unchanged("p2p_orchestrator --version");
        assert_unchanged("/opt/p2p_orchestrator/ringrift-p2p --help");
    }

    #[test]
    fn mismatched_port_is_rejected() {
        let arguments = |port| OrchestratorArgs { port: Some(port), ..Default::default() };
        let config = config();
        assert!(arguments(8770).apply(&config, id("a"), None).is_ok());
        assert!(arguments(9).apply(&config, id("b"), None).is_ok());
        assert!(arguments(8770).apply(&config, id("unlisted"), None).is_ok());
        let failure = arguments(8770).apply(&config, id("b"), None).unwrap_err();
        assert_eq!(failure.exit, Exit::Usage);
        assert!(failure.to_string().contains("at port 9; set hosts.b.port"), "{failure}");
    }

    #[test]
    fn ignored_arguments_give_a_warning() {
        let arguments = OrchestratorArgs {
            advertise_host: Some("elsewhere.example".to_owned()),
            peers: Some("x".to_owned()),
            ..Default::default()
        };
        let (advertised, warnings) = arguments.apply(&config(), id("a"), None).unwrap();
        assert_eq!((advertised, warnings.len()), (None, 2));
        let configured =
            OrchestratorArgs { advertise_host: Some("b.example".to_owned()), ..Default::default() };
        assert!(configured.apply(&config(), id("b"), None).unwrap().1.is_empty());
    }

    #[test]
    fn address_overrides_advertise_host() {
        let arguments =
            OrchestratorArgs { advertise_host: Some("10.0.0.9".to_owned()), ..Default::default() };
        let address = "10.0.0.8".parse().ok();
        assert_eq!(arguments.apply(&config(), id("a"), address).unwrap().0, address);
    }
}
