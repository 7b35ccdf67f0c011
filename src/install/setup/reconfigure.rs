//! Plans `setup` on a machine that is already configured: applies changed options, and detects
//! cloned disks.

use core::net::SocketAddr;
use ringrift_client::api::{Ineligibility, StatusResponse};
use ringrift_wire::NodeId;
use std::fs;
use std::path::Path;
use std::time::SystemTime;

use super::advice::SHRINK_GUIDE;
use super::configure::{bootstrap_step, local_files};
use super::join::{self, Admission};
use super::kept_data::KeptData;
use super::layout::{Layout, NODE_ID_FILE};
use super::member_options::role_failure;
use super::plan::{Context, Plan};
use super::procedure::Procedure;
use super::saved_name::{self, NameAction};
use super::steps::DesiredFile;
use super::work::root_user;
use super::{machine, rebuild, refuse, replace};
use crate::config::generate::for_bootstrap_node;
use crate::config::identity::{IdentityError, identify};
use crate::config::local::LocalNode;
use crate::config::local_addrs::machine_has;
use crate::config::{self, Config, DEFAULT_PORT, Env};
use crate::driver::original;
use crate::exit::Failure;
use crate::node_client::NodeUrl;
use crate::peer::invitation::{Invitation, parse_keys};
use crate::startup::role::{self, Role};
use crate::store;
use crate::terminal::text::seconds;

/// A machine that has been configured before, or is given a file with `--config`.
pub(super) struct ExistingMachine<'a> {
    context: Context<'a>,
    config: Config,
    name: NodeId,
    /// Whether neither a file nor an address identifies the machine.
    is_unnamed: bool,
    running: Option<StatusResponse>,
}

/// What `--replace` means for a machine that is already a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replacement {
    NotRequested,
    /// This member has yet to be replaced.
    Pending(NodeId),
    /// The cluster has no such member. This is not an error, because the command may repeat a
    /// replacement that has succeeded.
    NotAMember(NodeId),
}

impl Replacement {
    const fn pending(self) -> Option<NodeId> {
        match self {
            Self::Pending(old) => Some(old),
            Self::NotRequested | Self::NotAMember(_) => None,
        }
    }
}

/// Infers the node's name from its data directory. On a machine without `node.json`, this is the only
/// record of the name after an address change.
fn name_from_data_dir(layout: &Layout, config: &Config) -> Option<NodeId> {
    let mut with_data =
        config.hosts.keys().filter(|id| layout.data_dir(config.data_dir.as_deref(), **id).exists());
    match (with_data.next(), with_data.next()) {
        (Some(only), None) => Some(*only),
        _ => None,
    }
}

/// Infers the node's name, unless the node is running under another, as it may with `run --node`.
fn infer_name(layout: &Layout, config: &Config) -> Result<Option<NodeId>, IdentityError> {
    let name = layout.infer_name(config)?;
    if let Some(node) = layout.running_node()
        && let Ok(running_name) = node.node_id.parse()
        && running_name != name
        && config.hosts.contains_key(&running_name)
    {
        return Ok(None);
    }
    Ok(Some(name))
}

/// Restores the old name in `config` and `env` if a rename has failed between two files, so that the
/// same command performs all of it again. A rename writes `node-id`, then `node.json`, and on a lone
/// node finally the configuration.
fn ignore_unfinished_rename(context: Context<'_>, config: &mut Config, env: &mut Env) {
    let Context { layout, manifest, .. } = context;
    let Some(local) = &mut config.local else { return };

    // A machine that has joined either has seeds, or is listed in its file.
    if let [founder] = config.voters[..]
        && local.seeds.is_empty()
        && !config.hosts.contains_key(&local.name)
        && manifest.is_unmodified(&layout.config)
    {
        local.name = founder;
    }

    // A name that the administrator has put there counts. The manifest lags behind the file if the
    // rename has failed between those two, but the marker precedes both.
    let Some(Ok(text)) = &env.node_file else { return };
    let Ok(name) = text.parse() else { return };
    let marker = layout.data_dir(config.data_dir.as_deref(), name).join(replace::MARKER);
    if manifest.is_unmodified(Path::new(NODE_ID_FILE)) || marker.exists() {
        env.node_file = None;
    }
}

impl<'a> ExistingMachine<'a> {
    /// Loads the configuration, identifies the machine in it, and queries its node.
    pub(super) fn inspect(context: Context<'a>) -> Result<Self, Failure> {
        let Context { options, layout, supplied, .. } = context;
        let mut config = match supplied {
            Some(file) if !file.is_installed => file.config().clone(),
            _ => config::load(&layout.config)?.config,
        };
        let mut env = Env::from_process();
        let is_managed = context.is_managed();
        if is_managed {
            ignore_unfinished_rename(context, &mut config, &mut env);
        }

        let name = match identify(None, &env, &config, machine_has) {
            Err(error @ (IdentityError::NotFound { .. } | IdentityError::Ambiguous { .. }))
                if is_managed =>
            {
                name_from_data_dir(layout, &config).ok_or(error)
            }
            identified => identified,
        };

        // A supplied configuration need not list this machine.
        let is_unnamed =
            matches!(name, Err(IdentityError::NotFound { .. } | IdentityError::Ambiguous { .. }));
        let name = match options.node.as_deref() {
            Some(flag) if is_unnamed => {
                let name = machine::name(Some(flag))?;
                identify(Some(name.as_str()), &Env::default(), &config, machine_has)
            }
            None if is_unnamed => name.or_else(|error| infer_name(layout, &config)?.ok_or(error)),
            _ => name,
        };
        let file = config.path.as_deref().unwrap_or(&layout.config);
        let name = name.map_err(|error| Failure::usage(format!("{}: {error}", file.display())))?;

        // The service does not inherit the RINGRIFT_NODE_ID of this command.
        let is_named_by_caller = supplied.is_some() && env.node.is_some();
        let running = layout.running_node().filter(|node| node.node_id == name.as_str());
        Ok(Self { context, config, name, is_unnamed: is_unnamed || is_named_by_caller, running })
    }

    pub(super) fn choose_procedure(
        self,
        token: Option<&'a Invitation>,
    ) -> Result<Procedure<'a>, Failure> {
        if let Some(token) = token {
            self.check_cluster(token)?;
        }
        self.check_voter_count()?;

        match self.saved_node() {
            Some(local) if self.context.is_managed() => self.choose_managed(local, token),
            _ => self.choose_unmanaged(),
        }
    }

    /// Returns the contents of `node.json`, or their equivalent on a machine that was set up by
    /// 0.2.0.
    fn saved_node(&self) -> Option<LocalNode> {
        if let Some(local) = &self.config.local
            && local.name == self.name
        {
            return Some(local.clone());
        }

        let address = match self.config.hosts.get(&self.name) {
            Some(host) => host.address.ip()?,
            None => {
                let peer = self.config.hosts.values().next()?.address.to_string();
                machine::address(None, Some(&peer)).ok()?
            }
        };

        // Without `node.json`, `node-id` exists only if the address does not identify the machine.
        let nat = Env::from_process().node_file.is_some() && !machine_has(address);
        Some(LocalNode {
            nat,
            hostname: self.name.to_string(),
            ..LocalNode::new(self.name, address)
        })
    }

    /// Fails if `--voters` differs from the configuration, of which other machines may have copies.
    fn check_voter_count(&self) -> Result<(), Failure> {
        let Context { options, layout, .. } = self.context;
        let Some(count) = options.voters else { return Ok(()) };
        let configured = self.config.election.voter_count;
        if count == configured {
            return Ok(());
        }

        let mut text = format!(
            "--voters applies only to a new cluster, and {} is already set up. Set \
             `voter_count: {count}` under `election` in {} on every machine, and restart the \
             nodes one at a time",
            self.name,
            layout.config.display()
        );
        if count < configured {
            text += &format!(". A lower count also needs `voters remove`: follow {SHRINK_GUIDE}");
        } else if self.config.hosts.values().any(|host| host.zone.is_some()) {
            text += ". Then run `ringrift-p2p voters add NAME` for each new voter";
        }
        Err(refuse(&text))
    }

    /// Fails if `--non-voting` is given on a voter.
    fn check_non_voting(&self) -> Result<(), Failure> {
        // A saved option is not checked, because an operator may have made the node a voter since.
        if self.context.options.non_voting != Some(true) {
            return Ok(());
        }
        let data_dir = self.context.layout.data_dir(self.config.data_dir.as_deref(), self.name);
        Role::NonVoting
            .check_voter(self.name, || role::is_voter(&self.config, self.name, &data_dir))
            .map_err(role_failure)
    }

    /// Accepts a hand-written configuration, which `setup` never edits. Options that would change
    /// its names, addresses or priorities are refused.
    fn choose_unmanaged(mut self) -> Result<Procedure<'a>, Failure> {
        let Context { options, layout, .. } = self.context;
        let mut name_action = if self.is_unnamed { NameAction::Save } else { NameAction::Keep };
        if let Some(new_name) =
            saved_name::new_name(self.context, &self.config, self.name, self.running.is_some())?
        {
            self.name = new_name;
            self.running = None;
            name_action = NameAction::Replace;
        }
        let name = self.name;
        self.check_non_voting()?;

        let address = self.config.hosts.get(&name).and_then(|host| host.address.ip());
        let key = if options.node.as_deref().is_some_and(|node| node != name.as_str()) {
            "hosts".to_owned()
        } else if options.address.is_some() && options.address != address {
            format!("hosts.{name}.address")
        } else if options.witness.is_some() {
            format!("hosts.{name}.priority")
        } else {
            let replacement = self.replacement()?;
            return Ok(Procedure::Keep(Box::new(Keep { machine: self, name_action, replacement })));
        };
        Err(refuse(&format!(
            "this machine is configured as {name} by {}: change `{key}` there",
            self.config.path.as_deref().unwrap_or(&layout.config).display()
        )))
    }

    /// Chooses the procedure for a configuration that `setup` wrote.
    fn choose_managed(
        self,
        mut local: LocalNode,
        token: Option<&'a Invitation>,
    ) -> Result<Procedure<'a>, Failure> {
        let Context { options, layout, .. } = self.context;
        let name = self.name;
        local.proxy = options.proxy.clone().or(local.proxy);

        let has_moved = !local.nat && !machine_has(local.address);
        let may_be_clone = local.is_clone() || (has_moved && local.hostname != machine::hostname());
        let new_name = match &options.node {
            Some(flag) => Some(machine::name(Some(flag))?).filter(|new| *new != name),
            None if local.is_clone() && token.is_some() => Some(machine::name(None)?),
            None if may_be_clone => return Err(self.possible_clone_error()),
            None => None,
        };

        match (new_name, token) {
            (Some(new), Some(token)) => return self.choose_rejoin(new, &local, token),
            (Some(_), None) if may_be_clone => return Err(self.possible_clone_error()),
            (Some(_), None) if !self.can_start_over() => {
                return Err(refuse(&format!(
                    "this machine is set up as {name}. To rename it, add `--join TOKEN` with a \
                     token from another machine of the cluster, or start over with {}",
                    layout.setup_hint("--remove --purge")
                )));
            }
            _ => {}
        }

        // The update saves the new address, after which the node would no longer ask the old one.
        if self.running.is_none() {
            original::check(&self.config, local.address)
                .map_err(|error| refuse(&error.to_string()))?;
        }

        self.check_non_voting()?;
        let replacement = self.replacement()?;
        let update = Update { machine: self, saved: local, new_name, replacement };
        Ok(Procedure::Update(Box::new(update)))
    }

    fn possible_clone_error(&self) -> Failure {
        let name = self.name;
        let layout = self.context.layout;
        refuse(&format!(
            "this disk was set up as {name}, apparently on another machine. If this is a clone, \
             add it with {}. If this is {name} itself, confirm that with {}",
            layout.setup_hint("--join TOKEN --node NEW-NAME"),
            layout.setup_hint(&format!("--node {name}"))
        ))
    }

    /// Returns whether the configuration can be rewritten: nobody has edited it, and no other
    /// machine has a copy.
    fn can_start_over(&self) -> bool {
        let Context { layout, manifest, .. } = self.context;
        if !manifest.is_unmodified(&layout.config) || self.config.voters != [self.name] {
            return false;
        }

        match &self.running {
            Some(node) => node.all_peers.is_empty(),
            None => !layout.data_dir(None, self.name).join("votes").exists(),
        }
    }

    fn is_only_eligible_voter(&self) -> bool {
        let Some(node) = &self.running else {
            let data_dir = self.context.layout.data_dir(self.config.data_dir.as_deref(), self.name);
            return match store::stored_voters(&data_dir, self.name) {
                Ok(voters) if !voters.is_empty() => voters.ids().eq([self.name]),
                _ => self.config.voters == [self.name],
            };
        };

        let mut others = node.voters.values().filter(|voter| !voter.is_self);
        others.all(|voter| voter.ineligibility() == Some(Ineligibility::NeverLeads))
    }

    /// Validates `--replace` for a machine that is already a member.
    fn replacement(&self) -> Result<Replacement, Failure> {
        let name = self.name;
        let Some(old) = self.context.options.replace.filter(|old| *old != name) else {
            return Ok(Replacement::NotRequested);
        };
        let Some(node) = &self.running else {
            let layout = self.context.layout;
            let start = if layout.is_service() {
                "sudo systemctl start ringrift-p2p".to_owned()
            } else {
                format!("{} run", layout.command())
            };
            // An interrupted `setup` may not have installed everything that the node needs.
            return Err(refuse(&format!(
                "{name} can replace {old} only while its node is running. Start it with `{start}`, \
                 and repeat this command. If the node does not start, first run this command \
                 without --replace"
            )));
        };
        if [old, name].iter().all(|id| node.voters.contains_key(id.as_str())) {
            return Err(refuse(&format!(
                "{name} is already a voter, so it cannot replace {old}: run this on the new machine"
            )));
        }

        if node.all_peers.contains_key(old.as_str()) {
            return Ok(Replacement::Pending(old));
        }
        Ok(Replacement::NotAMember(old))
    }

    /// Chooses the identity with which a clone, or the same machine renamed, joins the cluster.
    fn choose_rejoin(
        self,
        name: NodeId,
        old: &LocalNode,
        token: &'a Invitation,
    ) -> Result<Procedure<'a>, Failure> {
        let options = self.context.options;
        // A clone has its own address. Behind NAT, only the operator knows whether the address
        // differs.
        let has_same_address = if !old.nat {
            machine_has(old.address)
        } else if let Some(ip) = options.address {
            ip == old.address
        } else {
            old.hostname == machine::hostname()
        };
        let is_renamed = has_same_address && !old.is_clone();
        if is_renamed {
            self.check_non_voting()?;
        }

        let previous = is_renamed.then_some(old);
        let request = join::Request {
            name,
            address: options.address.or(previous.map(|old| old.address)),
            proxy: old.proxy.clone(),
            replaces: options.replace.or(previous.map(|old| old.name)),
        };
        let role = self.context.member.role(previous);
        role.check_programs(&self.config).map_err(role_failure)?;
        Ok(Procedure::Rejoin(Box::new(Rejoin { machine: self, token, request, role })))
    }

    /// Fails if the token belongs to another cluster.
    fn check_cluster(&self, token: &Invitation) -> Result<(), Failure> {
        let Self { config, name, .. } = self;
        let Context { options, layout, .. } = self.context;
        let keys = match &config.gossip.key_file {
            Some(file) => fs::read_to_string(file).unwrap_or_default(),
            None => String::new(),
        };

        if token.secret.expiry_minute(&parse_keys(&keys), SystemTime::now()).is_some() {
            // Clusters that share a key differ in their names.
            if self.knows_inviter(token)
                || join::fetch_status(token, &keys, options.proxy.as_deref())
                    .is_none_or(|inviter| inviter.cluster == config.cluster)
            {
                return Ok(());
            }
        } else if self.knows_inviter(token) {
            return Err(refuse(&format!(
                "this token is mistyped or has expired. {name} is already in that machine's cluster"
            )));
        }

        let state = match &self.running {
            Some(status) => describe_cluster(status),
            None => "its node is not running".to_owned(),
        };
        Err(refuse(&format!(
            "{name} belongs to another cluster, configured in {} ({state}). To leave that cluster, \
             run {} and repeat this command",
            layout.config.display(),
            layout.setup_hint("--remove --purge")
        )))
    }

    /// Returns whether the token names a member of this machine's cluster.
    fn knows_inviter(&self, token: &Invitation) -> bool {
        let mut members: Vec<String> =
            self.config.hosts.values().map(|host| host.address.to_string()).collect();
        if let Some(node) = &self.running {
            members.extend(node.all_peers.values().map(|peer| peer.host.clone()));
        }

        // A token has an IP address even if the file has host names.
        let mut addresses: Vec<SocketAddr> = Vec::new();
        if let Some(local) = &self.config.local {
            addresses.extend(local.seeds.values());
        }
        if let Some(node) = &self.running {
            for voter in node.voters.values() {
                addresses.extend(voter.address.parse::<SocketAddr>().ok());
            }
        }
        members.extend(addresses.iter().map(|address| address.ip().to_string()));

        let mut inviters = token.nodes.iter().filter_map(|node| NodeUrl::from_arg(node).ok());
        inviters.any(|url| members.iter().any(|host| host == url.host().trim_matches(['[', ']'])))
    }
}

/// A configured machine that joins its cluster under another name.
pub(super) struct Rejoin<'a> {
    machine: ExistingMachine<'a>,
    pub(super) token: &'a Invitation,
    pub(super) request: join::Request,
    role: Role,
}

impl Rejoin<'_> {
    pub(super) const fn old_name(&self) -> NodeId {
        self.machine.name
    }

    /// Fails if the data directory of the new name cannot be used.
    pub(super) fn check(&self) -> Result<(), Failure> {
        let ExistingMachine { context, config, .. } = &self.machine;
        if context.chosen_user.is_some_and(root_user::is_root) {
            root_user::check_links(
                &context.layout.data_dir(config.data_dir.as_deref(), self.request.name),
            )?;
        }
        Plan::new(self.request.name).schedule_replacement(self.request.replaces, *context, config)
    }

    /// Returns the part of the plan that is known without an admission.
    pub(super) fn preview(&self) -> Plan {
        Plan { replaces: self.request.replaces, ..Plan::new(self.request.name) }
    }

    /// Plans the files that give the machine its new identity. It keeps its configuration and keys.
    pub(super) fn plan(&self, admission: Admission) -> Result<Plan, Failure> {
        let Context { layout, manifest, .. } = self.machine.context;
        let config = &self.machine.config;
        if let Some(data) = KeptData::find(layout, config, self.request.name) {
            data.check_join(config, &admission.response.voters)?;
        }

        let mut local = LocalNode { witness: self.role == Role::Witness, ..admission.local };
        let mut plan = Plan::new(self.request.name);
        plan.set_address(&mut local, config);
        plan.schedule_replacement(self.request.replaces, self.machine.context, config)?;
        plan.steps.extend(local_files(layout, manifest, local, config)?);
        Ok(plan)
    }
}

/// A machine that `setup` has configured, and that does not need to join.
pub(super) struct Update<'a> {
    machine: ExistingMachine<'a>,
    /// The saved settings, with `--proxy` applied.
    saved: LocalNode,
    new_name: Option<NodeId>,
    pub(super) replacement: Replacement,
}

impl Update<'_> {
    /// Returns whether the machine bootstraps a new cluster, which is how a lone node is renamed.
    pub(super) const fn starts_over(&self) -> bool {
        self.new_name.is_some()
    }

    /// Returns the machine's settings with its new name and address.
    pub(super) fn local_node(&self) -> Result<LocalNode, Failure> {
        let mut local = self.saved.clone();
        match self.machine.context.options.address {
            Some(flag) => local.move_to(machine::address(Some(flag), None)?),
            None => local.follow_address_change(),
        }
        local.name = self.new_name.unwrap_or(self.machine.name);
        Ok(local)
    }

    /// Plans the files that change. `local` is the result of [`Self::local_node`].
    pub(super) fn plan(&self, mut local: LocalNode) -> Result<Plan, Failure> {
        let Context { options, member, layout, manifest, .. } = self.machine.context;
        let mut plan = Plan { replaces: self.replacement.pending(), ..Plan::new(local.name) };

        let mut config = self.machine.config.clone();
        let mut rewrite = None;
        if let Some(text) = self.rewritten_config(&local)? {
            config = config::parse(&text)?.config;
            rewrite = DesiredFile::new(&layout.config, text, 0o644).step(manifest)?;
        }
        if options.address.is_some() || local.address != self.saved.address {
            plan.set_address(&mut local, &config);
        }

        let role = member.role(Some(&self.saved));
        let is_witness = role == Role::Witness;
        if is_witness != self.saved.witness {
            role.check_programs(&config).map_err(role_failure)?;
            role.check_leader_remains(self.machine.name, self.machine.is_only_eligible_voter())
                .map_err(role_failure)?;
            local.witness = is_witness;
        }

        if let Some(new_name) = self.new_name {
            plan.steps.push(bootstrap_step(self.machine.context, new_name)?);
        }
        plan.steps.extend(local_files(layout, manifest, local, &config)?);
        plan.steps.extend(rewrite);
        Ok(plan)
    }

    /// Returns the new text of the configuration, or `None` if the file stays as it is.
    fn rewritten_config(&self, local: &LocalNode) -> Result<Option<String>, Failure> {
        let layout = self.machine.context.layout;
        let address = SocketAddr::new(local.address, DEFAULT_PORT);
        if self.starts_over() {
            let cluster = rebuild::unique_cluster_name()?;
            return Ok(Some(for_bootstrap_node(
                local.name,
                address,
                &layout.key_file,
                Some(&cluster),
                self.machine.config.election.voter_count,
            )));
        }

        // A rewrite would publish a private file, and `node.json` overrides its address anyway.
        if local.address != self.saved.address
            && self.machine.can_start_over()
            && !config::recorded_port::is_private(&layout.config)
        {
            let text = fs::read_to_string(&layout.config)?;
            return Ok(Some(config::generate::with_address(&text, local.name, address)));
        }
        Ok(None)
    }
}

/// A machine with the user's own configuration.
pub(super) struct Keep<'a> {
    machine: ExistingMachine<'a>,
    name_action: NameAction,
    pub(super) replacement: Replacement,
}

impl Keep<'_> {
    /// Plans the files that identify the machine.
    pub(super) fn plan(&self) -> Result<Plan, Failure> {
        let Context { options, layout, .. } = self.machine.context;
        let name = self.machine.name;
        let mut plan = Plan { replaces: self.replacement.pending(), ..Plan::new(name) };
        plan.listed_voters.clone_from(&self.machine.config.voters);
        if !layout.config.exists() {
            // The node will not read the file at its present path.
            plan.new_config = Some(Config { path: None, ..self.machine.config.clone() });
        }
        if let Some(url) = &options.proxy {
            plan.notes += &format!(
                "The proxy is not saved, because `setup` did not write this configuration: start \
                 the node with `--proxy {url}`.\n"
            );
        }

        saved_name::plan(&mut plan, self.name_action, self.machine.context, &self.machine.config)?;
        Ok(plan)
    }
}

/// Describes the cluster that this machine would leave.
fn describe_cluster(status: &StatusResponse) -> String {
    let others: Vec<String> =
        status.voters.keys().filter(|id| **id != status.node_id).cloned().collect();
    let mut text = match (&status.leader_id, others.as_slice()) {
        (Some(leader), []) if *leader == status.node_id => "it has been the only voter".to_owned(),
        (Some(leader), _) if *leader == status.node_id => "it has been the leader".to_owned(),
        (Some(leader), _) => format!("{leader} has been the leader"),
        (None, _) => "there is no leader".to_owned(),
    };

    if status.leader_id.is_some()
        && let Some(duration) = status.leader_for_seconds
    {
        text += &format!(" for {}", seconds(duration));
    }
    if !others.is_empty() {
        text += &format!("; other voters: {}", others.join(", "));
    }
    if status.work.is_some() {
        text += "; leader work is configured";
    }
    text
}

#[cfg(test)]
mod tests;
