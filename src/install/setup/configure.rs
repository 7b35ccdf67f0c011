//! Plans the configuration of a new machine, which either bootstraps a cluster or joins one.

use core::net::SocketAddr;
use ringrift_wire::NodeId;
use std::fs;
use std::path::Path;

use super::layout::{Layout, NODE_ID_FILE, StartMethod};
use super::member_options::{Member, role_failure};
use super::options::SetupOptions;
use super::plan::{Plan, marker_step};
use super::steps::{DesiredFile, Manifest, Step};
use super::{join, keygen, machine, proxy, rebuild};
use crate::config::generate::for_bootstrap_node;
use crate::config::identity::identify;
use crate::config::local::{LocalNode, machine_id};
use crate::config::local_addrs::machine_has;
use crate::config::{
    self, BOOTSTRAP_MARKER, Config, DEFAULT_PORT, Env, SERVICE_USER, is_tailscale,
};
use crate::exit::Failure;
use crate::peer::invitation::Invitation;
use crate::startup::role::Role;

const TAILSCALE_NOTE: &str = "Set `election.lease_memory: long` to keep the leader through Tailscale's \
    path changes; replacing a lost leader then takes about 10 s.\n";

pub(super) fn plan(
    options: &SetupOptions,
    member: &Member,
    layout: &Layout,
    manifest: &Manifest,
    token: Option<&Invitation>,
) -> Result<Plan, Failure> {
    let name = machine::name(options.node.as_deref())?;
    let role = member.role(None);
    let mut plan = Plan::new(name);
    let (mut local, text, keys) = match token {
        Some(token) => {
            let request = join::Request {
                name,
                address: options.address,
                proxy: options.proxy.clone(),
                replaces: options.replace,
            };
            let (local, response) = join::request_admission(token, &request, options, layout)?;
            // A rebuilt machine may have the name of a voter.
            let is_voter = || {
                join::fetch_status(token, &response.keys, options.proxy.as_deref())
                    .is_some_and(|inviter| inviter.voters.contains_key(name.as_str()))
            };
            role.check_voter(name, is_voter).map_err(role_failure)?;
            if response.has_other_keys {
                plan.notes += &format!(
                    "Warning: a key rotation is in progress, and this machine has received only the \
                     first key of {}.\nBefore you continue the rotation, repeat its step 1 here: append \
                     the other key to {},\nand run `ringrift-p2p reload-keys`.\n",
                    response.from,
                    layout.key_file.display()
                );
            }
            (local, response.config, response.keys)
        }
        None if options.replace.is_some() => {
            return Err(Failure::usage(
                "--replace needs a cluster to join: add `--join TOKEN`. Nothing has changed",
            ));
        }
        None => {
            role.check_bootstrap().map_err(role_failure)?;
            let tailscale_address = || proxy::bootstrap_address(options.proxy.is_some());
            let address = match options.address.is_none().then(tailscale_address).flatten() {
                Some(Ok(address)) => address,
                unusable => {
                    plan.notes.extend(unusable.and_then(Result::err));
                    machine::address(options.address, None)?
                }
            };
            let (socket, _) = machine::reserve_ports(address)?;
            plan.steps.push(bootstrap_step(layout, name)?);
            rebuild::check_for_gossip(socket, options, layout)?;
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
            if is_tailscale(address) {
                plan.notes += TAILSCALE_NOTE;
            }
            let endpoint = SocketAddr::new(address, DEFAULT_PORT);
            let text = for_bootstrap_node(name, endpoint, &layout.key_file, cluster.as_deref());
            (
                LocalNode { proxy: options.proxy.clone(), ..LocalNode::new(name, address) },
                text,
                keys,
            )
        }
    };
    let loaded = config::parse(&text).map_err(|error| {
        Failure::refused(format!("this release cannot parse the cluster's configuration: {error}"))
    })?;
    let config = loaded.config;
    if let Some(token) = token {
        rebuild::check_leftover_data(name, &config, &keys, token, options, layout)?;
    }
    role.check_programs(&config).map_err(role_failure)?;
    local.witness = role == Role::Witness;
    plan.set_address(&mut local, &config);
    plan.schedule_replacement(options.replace, layout, &config);
    let owner = layout.is_service().then_some(SERVICE_USER);
    plan.steps.extend(
        DesiredFile { owner, ..DesiredFile::new(&layout.key_file, keys, 0o600) }.step(manifest)?,
    );
    plan.steps.extend(local_files(layout, manifest, local, &config)?);
    // Write this file last, because its presence marks the machine as set up.
    plan.steps.extend(DesiredFile::new(&layout.config, text, 0o644).step(manifest)?);
    if layout.start_method == StartMethod::User {
        plan.notes += "Without sudo, `setup` installs no service. To get one, run `setup --remove \
            --purge`, then\n\
            repeat the command with sudo.\n";
    }
    Ok(plan)
}

/// Returns the steps that write `node.json`, and also `node-id` if a rollback to 0.2.0 would need
/// it.
pub(super) fn local_files(
    layout: &Layout,
    manifest: &Manifest,
    mut local: LocalNode,
    config: &Config,
) -> Result<Vec<Step>, Failure> {
    // A container's machine ID may change with each image.
    local.machine_id = machine_id().filter(|_| layout.is_service());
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
    Ok(steps)
}

/// Returns the step that lets the node bootstrap a cluster on its first start.
pub(super) fn bootstrap_step(layout: &Layout, name: NodeId) -> Result<Step, Failure> {
    let directory = layout.data_dir(None, name);
    if directory.join("votes").exists() {
        return Err(Failure::refused(format!(
            "{name} already has a vote store in {}. To rejoin its cluster, run `setup --join` with \
             a token from that cluster. To bootstrap a new one, first delete the data with {}. \
             Nothing has changed",
            directory.display(),
            layout.setup_hint("--remove --purge")
        )));
    }
    let text = format!("mark {name} to bootstrap a cluster");
    Ok(marker_step(text, layout, directory.join(BOOTSTRAP_MARKER), String::new()))
}
