//! Plans the configuration of a new machine, which either bootstraps a cluster or joins one.

use core::net::{IpAddr, SocketAddr};
use ringrift_wire::NodeId;
use std::fs;
use std::path::Path;

use super::join::{self, Admission};
use super::kept_data::KeptData;
use super::layout::{Layout, NODE_ID_FILE, StartMethod};
use super::marker::Marker;
use super::member_options::role_failure;
use super::plan::{Context, Plan};
use super::steps::{DesiredFile, Manifest, Step};
use super::{keygen, machine, private_file, proxy, rebuild};
use crate::config::generate::for_bootstrap_node;
use crate::config::identity::identify;
use crate::config::local::{LocalNode, machine_id};
use crate::config::local_addrs::machine_has;
use crate::config::{self, BOOTSTRAP_MARKER, Config, DEFAULT_PORT, Env, is_tailscale};
use crate::exit::Failure;
use crate::peer::invitation::Invitation;
use crate::startup::role::Role;

const DEFAULT_VOTER_COUNT: u8 = 3;

const TAILSCALE_NOTE: &str = "Set `election.lease_memory: long` to keep the leader through Tailscale's \
    path changes; replacing a lost leader then takes about 10 s.\n";

/// A new machine that bootstraps a cluster.
pub(super) struct Bootstrap<'a> {
    context: Context<'a>,
    pub(super) name: NodeId,
    pub(super) address: IpAddr,
    /// Explains why the Tailscale address was not chosen.
    address_note: Option<String>,
}

impl<'a> Bootstrap<'a> {
    /// Chooses the name and the address. Fails if an option needs an existing cluster.
    pub(super) fn new(context: Context<'a>) -> Result<Self, Failure> {
        let Context { options, member, .. } = context;
        let name = machine::name(options.node.as_deref())?;
        if options.replace.is_some() {
            return Err(Failure::usage("--replace needs a cluster to join: add `--join TOKEN`")
                .nothing_changed());
        }
        member.role(None).check_bootstrap().map_err(role_failure)?;

        let tailscale_address = match options.address {
            Some(_) => None,
            None => proxy::bootstrap_address(options.proxy.is_some()),
        };
        let (address, address_note) = match tailscale_address {
            Some(Ok(address)) => (address, None),
            Some(Err(note)) => (machine::address(options.address, None)?, Some(note)),
            None => (machine::address(options.address, None)?, None),
        };
        Ok(Self { context, name, address, address_note })
    }

    /// Plans the files of the new cluster. `marker` is the node's [`bootstrap_step`].
    pub(super) fn plan(self, marker: Step) -> Result<Plan, Failure> {
        let Self { context, name, address, address_note } = self;
        let Context { options, layout, .. } = context;
        let mut plan = Plan::new(name);
        plan.notes.extend(address_note);
        plan.steps.push(marker);

        // A fresh key separates this cluster from all others, but an existing one may be in use.
        let (keys, cluster) = match fs::read_to_string(&layout.key_file) {
            Ok(keys) => (keys, Some(rebuild::unique_cluster_name()?)),
            Err(_) => (keygen::run()?, None),
        };
        if let Some(cluster) = &cluster {
            plan.notes += &format!(
                "The gossip key already existed, so this cluster has a unique name. Machines that \
                 join inherit it;\na configuration file of your own needs `cluster: {cluster}`.\n"
            );
        }
        // Leader work gets the long lease without that setting.
        if is_tailscale(address) && options.command.is_empty() {
            plan.notes += TAILSCALE_NOTE;
        }

        let endpoint = SocketAddr::new(address, DEFAULT_PORT);
        let voter_count = options.voters.unwrap_or(DEFAULT_VOTER_COUNT);
        let text =
            for_bootstrap_node(name, endpoint, &layout.key_file, cluster.as_deref(), voter_count);
        let config = parse_config(&text)?;
        let local = LocalNode { proxy: options.proxy.clone(), ..LocalNode::new(name, address) };
        plan_files(context, plan, local, &config, text, keys)
    }
}

/// A new machine that joins a cluster.
pub(super) struct Join<'a> {
    context: Context<'a>,
    pub(super) token: &'a Invitation,
    pub(super) request: join::Request,
}

impl<'a> Join<'a> {
    /// Chooses the identity to request.
    pub(super) fn new(context: Context<'a>, token: &'a Invitation) -> Result<Self, Failure> {
        let options = context.options;
        let request = join::Request {
            name: machine::name(options.node.as_deref())?,
            address: options.address,
            proxy: options.proxy.clone(),
            replaces: options.replace,
        };
        Ok(Self { context, token, request })
    }

    /// Plans the files that the cluster has sent.
    pub(super) fn plan(&self, admission: Admission) -> Result<Plan, Failure> {
        let Context { options, member, layout, .. } = self.context;
        let response = &admission.response;
        let name = self.request.name;

        // A rebuilt machine may have the name of a voter.
        let is_voter = || {
            join::fetch_status(self.token, &response.keys, options.proxy.as_deref())
                .is_some_and(|inviter| inviter.voters.contains_key(name.as_str()))
        };
        member.role(None).check_voter(name, is_voter).map_err(role_failure)?;

        let mut plan = Plan::new(name);
        if response.has_other_keys {
            plan.notes += &format!(
                "Warning: a key rotation is in progress, and this machine has received only the \
                 first key of {}.\nBefore you continue the rotation, repeat its step 1 here: append \
                 the other key to {},\nand run `ringrift-p2p reload-keys`.\n",
                response.from,
                layout.key_file.display()
            );
        }

        plan.is_config_private = response.is_config_private;
        if plan.is_config_private {
            plan.notes += &format!(
                "Other users cannot read {}, because it is private on {}.\n",
                layout.config.display(),
                response.from
            );
        }

        let config = parse_config(&response.config)?;
        if let Some(data) = KeptData::find(layout, &config, name) {
            data.check_join(&config, &response.voters)?;
        }

        let Admission { local, response } = admission;
        plan_files(self.context, plan, local, &config, response.config, response.keys)
    }
}

fn parse_config(text: &str) -> Result<Config, Failure> {
    let loaded = config::parse(text).map_err(|error| {
        Failure::refused(format!("this release cannot parse the cluster's configuration: {error}"))
    })?;
    Ok(loaded.config)
}

/// Completes `plan` with the files of a new machine. `text` is the source of `config`.
fn plan_files(
    context: Context<'_>,
    mut plan: Plan,
    mut local: LocalNode,
    config: &Config,
    text: String,
    keys: String,
) -> Result<Plan, Failure> {
    let Context { options, member, layout, manifest, .. } = context;
    let role = member.role(None);
    role.check_programs(config).map_err(role_failure)?;
    local.witness = role == Role::Witness;
    plan.new_config = Some(config.clone());
    plan.set_address(&mut local, config);
    plan.schedule_replacement(options.replace, context, config)?;

    let owner = context.file_owner();
    let key_file = DesiredFile { owner, ..DesiredFile::new(&layout.key_file, keys, 0o600) };
    plan.steps.extend(key_file.step(manifest)?);
    plan.steps.extend(local_files(layout, manifest, local, config)?);
    // Write this file last, because its presence marks the machine as set up.
    let mode = private_file::initial_mode(plan.is_config_private);
    plan.steps.extend(DesiredFile::new(&layout.config, text, mode).step(manifest)?);

    if layout.start_method == StartMethod::User {
        plan.notes += "Without sudo, `setup` installs no service. To get one, run `setup --remove \
            --purge`, then\n\
            repeat the command with sudo.\n";
    }
    Ok(plan)
}

/// Returns the steps that write `node.json`, and also `node-id` if that exists or no address
/// identifies the machine.
pub(super) fn local_files(
    layout: &Layout,
    manifest: &Manifest,
    mut local: LocalNode,
    config: &Config,
) -> Result<Vec<Step>, Failure> {
    // A container's machine ID may change with each image.
    local.machine_id = if layout.is_service() { machine_id() } else { None };
    local.hostname = machine::hostname();

    let shared_config = Config { local: None, ..config.clone() };
    let is_found_by_address =
        identify(None, &Env::default(), &shared_config, machine_has) == Ok(local.name);
    let mut steps = Vec::new();
    let node_id = Path::new(NODE_ID_FILE);
    let has_node_id = Env::from_process().node_file == Some(Ok(local.name.to_string()));
    if layout.start_method != StartMethod::User
        && !has_node_id
        && (!is_found_by_address || node_id.exists())
    {
        steps.extend(DesiredFile::new(node_id, format!("{}\n", local.name), 0o644).step(manifest)?);
    }

    let file = DesiredFile::new(&LocalNode::path(&layout.config), local.to_json(), 0o644);
    steps.extend(DesiredFile { overwrite: true, ..file }.step(manifest)?);

    // The two files must agree on the node's name.
    if steps.len() > 1 {
        steps = steps.into_iter().map(Step::required_for_start).collect();
    }
    Ok(steps)
}

/// Returns the step that lets the node bootstrap a cluster on its first start.
pub(super) fn bootstrap_step(context: Context<'_>, name: NodeId) -> Result<Step, Failure> {
    let layout = context.layout;
    let directory = layout.data_dir(None, name);
    if directory.join("votes").exists() {
        let remedy = if layout.is_spared_volume(&directory) {
            "empty that directory".to_owned()
        } else {
            format!("delete the data with {}", layout.setup_hint("--remove --purge"))
        };
        return Err(Failure::refused(format!(
            "{name} already has a vote store in {}. To rejoin its cluster, run `setup --join` with \
             a token from that cluster. To bootstrap a new one, first {remedy}",
            directory.display()
        ))
        .nothing_changed());
    }

    let marker = Marker {
        data_dir: directory,
        name: BOOTSTRAP_MARKER,
        contents: String::new(),
        owner: context.file_owner(),
    };
    marker.step(format!("mark {name} to bootstrap a cluster"))
}

#[cfg(test)]
mod tests {
    use super::super::fixtures::{
        BROKEN_HOOK, FOREIGN_IP, Fixture, admission, assert_fails, id, no_options,
    };
    use super::super::options::SetupOptions;
    use super::*;
    use crate::exit::Exit;
    use crate::peer::invitation::Secret;

    const CONFIG: &str = "voters: [a]\nhosts: {a: 127.0.0.1}\n";

    fn options() -> SetupOptions {
        SetupOptions { node: Some("b".to_owned()), address: Some(FOREIGN_IP), ..no_options() }
    }

    fn bootstrap(fixture: &Fixture, options: &SetupOptions) -> Result<Plan, Failure> {
        fixture.plan(options, |context| {
            let bootstrap = Bootstrap::new(context)?;
            let marker = bootstrap_step(context, bootstrap.name)?;
            bootstrap.plan(marker)
        })
    }

    /// Plans a join as if the cluster had admitted the machine, and had sent `config`.
    fn join(fixture: &Fixture, options: &SetupOptions, config: &str) -> Result<Plan, Failure> {
        join_with(fixture, options, admission(id("b"), config))
    }

    fn join_with(
        fixture: &Fixture,
        options: &SetupOptions,
        admission: Admission,
    ) -> Result<Plan, Failure> {
        let secret = Secret::derive(&ringrift_wire::Key::new([7; 32]), 0);
        let token = Invitation { nodes: Vec::new(), secret };
        fixture.plan(options, |context| Join::new(context, &token)?.plan(admission))
    }

    #[test]
    fn bootstrap_writes_the_configuration_last() {
        let fixture = Fixture::new();
        assert_eq!(
            fixture.apply(bootstrap(&fixture, &options()).unwrap()),
            [
                "mark b to bootstrap a cluster",
                "write keys",
                "write node.json",
                "write distributed_hosts.yaml"
            ]
        );
    }

    #[test]
    fn options_that_need_a_cluster_prevent_a_bootstrap() {
        let witness = SetupOptions { witness: Some(true), ..options() };
        for (options, text) in [
            (SetupOptions { non_voting: Some(true), ..options() }, "--non-voting needs"),
            (SetupOptions { replace: Some(id("a")), ..witness.clone() }, "--replace needs"),
            (witness, "--witness needs"),
        ] {
            assert_fails(bootstrap(&Fixture::new(), &options), Exit::Usage, text);
        }
    }

    #[test]
    fn joining_machine_saves_the_configuration_of_the_cluster() {
        let fixture = Fixture::new();
        let options = SetupOptions { replace: Some(id("a")), ..options() };
        assert_eq!(
            fixture.apply(join(&fixture, &options, CONFIG).unwrap()),
            [
                "mark b to replace a",
                "write keys",
                "write node.json",
                "write distributed_hosts.yaml"
            ]
        );
        assert_eq!(fs::read_to_string(&fixture.layout.config).unwrap(), CONFIG);
        assert!(!fixture.saved_node().witness);
    }

    #[test]
    fn configuration_is_as_private_as_on_the_inviting_node() {
        for is_private in [false, true] {
            let fixture = Fixture::new();
            let mut admission = admission(id("b"), CONFIG);
            admission.response.is_config_private = is_private;
            fixture.apply(join_with(&fixture, &options(), admission).unwrap());
            assert_eq!(config::recorded_port::is_private(&fixture.layout.config), is_private);
        }
    }

    #[test]
    fn only_a_machine_that_may_lead_needs_the_hooks() {
        let (fixture, config) = (Fixture::new(), format!("{CONFIG}{BROKEN_HOOK}"));
        assert_fails(join(&fixture, &options(), &config), Exit::Refused, "/nonexistent/hook");
        let non_voting = SetupOptions { non_voting: Some(true), ..options() };
        assert!(join(&fixture, &non_voting, &config).is_ok());
        let witness = SetupOptions { witness: Some(true), ..options() };
        fixture.apply(join(&fixture, &witness, &config).unwrap());
        assert!(fixture.saved_node().witness);
    }
}
