//! The plan for configuring a machine, which `configure` and `reconfigure` build.

use ringrift_wire::NodeId;

use super::layout::Layout;
use super::marker::Marker;
use super::member_options::Member;
use super::options::SetupOptions;
use super::replace;
use super::steps::{Manifest, Step};
use super::supplied_file::SuppliedFile;
use crate::config::local::LocalNode;
use crate::config::local_addrs::machine_has;
use crate::config::{Config, in_tailscale_range};
use crate::exit::Failure;

/// The inputs that every planner reads.
#[derive(Clone, Copy)]
pub(super) struct Context<'a> {
    pub(super) options: &'a SetupOptions,
    pub(super) member: &'a Member,
    pub(super) layout: &'a Layout,
    pub(super) manifest: &'a Manifest,
    /// The file of `--config`.
    pub(super) supplied: Option<&'a SuppliedFile>,
    /// The user who is to run the service, if `setup` decides that. See `work`.
    pub(super) chosen_user: Option<&'a str>,
}

impl Context<'_> {
    /// Returns whether the machine has a configuration that `setup` has generated or received.
    pub(super) fn is_managed(&self) -> bool {
        self.layout.config.exists() && self.manifest.has_generated(&self.layout.config)
    }

    /// Returns the owner of the node's key and data, or `None` for the current user.
    pub(super) fn file_owner(&self) -> Option<String> {
        self.layout.file_owner(self.chosen_user)
    }
}

/// The steps that configure this machine, and the actions that follow them.
pub(super) struct Plan {
    pub(super) name: NodeId,
    pub(super) steps: Vec<Step>,
    /// The machine that this one replaces.
    pub(super) replaces: Option<NodeId>,
    /// The configuration of a machine that has none yet.
    pub(super) new_config: Option<Config>,
    /// Whether that configuration comes from a node on which not every user can read it.
    pub(super) is_config_private: bool,
    /// The voters in the user's own file, who may not all be set up yet.
    pub(super) listed_voters: Vec<NodeId>,
    /// Whether the machine's files appear to come from a backup.
    pub(super) is_restored: bool,
    /// Text to print before the summary.
    pub(super) notes: String,
    pub(super) warnings: Vec<String>,
}

impl Plan {
    pub(super) const fn new(name: NodeId) -> Self {
        Self {
            name,
            steps: Vec::new(),
            replaces: None,
            new_config: None,
            is_config_private: false,
            listed_voters: Vec::new(),
            is_restored: false,
            notes: String::new(),
            warnings: Vec::new(),
        }
    }

    /// Updates the NAT flag and the former addresses in `local` after its address has been chosen.
    pub(super) fn set_address(&mut self, local: &mut LocalNode, config: &Config) {
        let address = local.address;
        if let Some(host) = config.hosts.get(&local.name)
            && let Some(ip) = host.address.ip()
            && ip != address
            && !local.former_addresses.contains(&ip)
        {
            local.former_addresses.push(ip);
        }

        local.nat = !machine_has(address);
        if local.nat && !in_tailscale_range(address) {
            self.notes += &format!(
                "No interface has {address}, so it has to be forwarded to this machine (NAT).\n"
            );
        }
    }

    /// Makes the node replace `old` once it is running. If both have the same name, the cluster
    /// does that automatically.
    pub(super) fn schedule_replacement(
        &mut self,
        old: Option<NodeId>,
        context: Context<'_>,
        config: &Config,
    ) -> Result<(), Failure> {
        let Some(old) = old.filter(|old| *old != self.name) else { return Ok(()) };
        self.replaces = Some(old);

        let marker = Marker {
            data_dir: context.layout.data_dir(config.data_dir.as_deref(), self.name),
            name: replace::MARKER,
            contents: old.to_string(),
            owner: context.file_owner(),
        };
        self.steps.push(marker.step(format!("mark {} to replace {old}", self.name))?);
        Ok(())
    }
}
