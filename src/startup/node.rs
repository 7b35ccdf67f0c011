//! Starts a node: loads its configuration, validates it for this machine, and runs the driver.

use ringrift_wire::{Labels, NodeId};
use rustix::process::{Signal, getppid, set_parent_process_death_signal};
use std::io;
use std::path::{Path, PathBuf};
use tracing::{debug, info, warn};

use super::join::JoinSettings;
use super::role::{self, Role, RoleError};
use super::{labels, preflight, trust};
use crate::config::identity::IdentityError;
use crate::config::member_options::MemberOptions;
use crate::config::programs::why_not_executable;
use crate::config::{self, Config, Env, LoadedConfig, Warning, token};
use crate::driver;
use crate::driver::start::{self, ShadowOptions, StartOptions};
use crate::exit::{Exit, Failure};
use crate::net::advertise_addr::AdvertiseAddr;
use crate::net::bind_addr;
use crate::peer::dial::Proxy;
use crate::peer::endpoint::Endpoint;
use crate::store;
use crate::telemetry::log_queue::FlushGuard;
use crate::work::WorkCommand;
use crate::work::supervisor::SupervisorLink;

/// The options of `run` and `exec`, as the user has given them.
pub struct NodeOptions<'a> {
    pub config: Option<&'a Path>,
    pub node: Option<&'a str>,
    pub data_dir: Option<&'a Path>,
    pub labels: &'a [String],
    pub non_voting: bool,
    pub promise_in_data_dir: bool,
    pub join: JoinSettings,
    /// The command to run while the node is the leader.
    pub command: Option<WorkCommand>,
}

/// The steps of a startup that higher layers supply, in the order in which they are called.
pub trait Launcher {
    /// Adapts `config` if the node is a shadow, and returns the orchestrators to compare with.
    fn apply_shadow(
        &self,
        config: &mut Config,
        me: NodeId,
        proxy: Option<&Proxy>,
    ) -> Result<Option<Vec<Endpoint>>, Failure>;

    /// Returns the address to advertise, and any warnings about the orchestrator's options.
    fn apply_orchestrator_options(
        &self,
        config: &Config,
        me: NodeId,
    ) -> Result<(Option<AdvertiseAddr>, Vec<String>), Failure>;

    /// Called once the configuration has been accepted, just before the driver starts.
    fn before_start(&self, config: &Config, me: NodeId, data_dir: &Path) -> io::Result<()>;
}

/// Runs a node in this process, whose standard input must be the supervisor's socket. Returns the
/// exit status of the command, if its exit is what stopped the node.
///
/// # Errors
/// See [`Exit`].
pub fn run(
    options: NodeOptions<'_>,
    env: &Env,
    log: &FlushGuard,
    launcher: &impl Launcher,
) -> Result<Option<u8>, Failure> {
    let labels = labels::given(options.labels, env)?;
    let loaded = options.load_config(env)?;
    let mut config = loaded.config;
    let me = identify(&options, env, &config)?;

    // Record these before the configuration is adapted to this machine.
    let settings = if config.path.is_some() { config.settings_digests() } else { Vec::new() };
    let saved_ip = config.local.as_ref().map(|local| local.address);

    if let Some(local) = &mut config.local {
        local.follow_address_change();
    }
    config.merge_local_node(me);
    let saved_proxy = config.local.as_ref().and_then(|local| local.proxy.as_deref());
    let proxy = options.join.proxy(saved_proxy)?;
    let file_config = config.clone();
    let endpoints = launcher.apply_shadow(&mut config, me, proxy.as_ref())?;
    let shadow = endpoints.map(|endpoints| ShadowOptions { endpoints, file_config });

    options.check_machine(&config, me, env)?;
    let member = options.load_member_options(&config, labels, env)?;
    if !loaded.unknown_keys.is_empty() {
        let keys = loaded.unknown_keys.join(", ");
        debug!(keys, "unknown keys in the configuration");
    }

    let data_dir = options.resolve_data_dir(&config, me, env)?;
    options
        .check_role(&config, me, &data_dir)
        .map_err(|error| Failure::usage(error.to_string()))?;
    let promise_file = if options.promise_in_data_dir {
        Some(data_dir.join("promise"))
    } else {
        config::promise_file(&data_dir, me, env)
    };

    let (advertise_addr, option_warnings) = launcher.apply_orchestrator_options(&config, me)?;
    for advice in loaded.warnings.iter().filter(|warning| warning.is_advice()) {
        info!(%advice, "configuration");
    }
    let mut warnings = describe_warnings(&loaded.warnings, config.path.as_deref());
    warnings.extend(preflight::access_warnings(&config, Some(me), env));
    warnings.extend(option_warnings);

    let token = token::find(env)?;
    launcher.before_start(&config, me, &data_dir)?;
    let supervisor = SupervisorLink::from_stdin().map_err(driver::Error::Descriptor)?;
    // A program may need time to save its state, whereas scripts expect `run` to exit within a second.
    let planned_shutdown = env.planned_shutdown.unwrap_or(options.command.is_some());
    let start_options = StartOptions {
        config,
        me,
        settings,
        member,
        advertise_addr,
        saved_ip,
        data_dir,
        promise_file,
        token,
        read_token: token::find_read_token(env).map_err(Failure::usage)?,
        has_empty_token: token::is_empty(env),
        warnings,
        log: Some(log.queue()),
        command: options.command,
        planned_shutdown,
        supervisor,
        shadow,
        proxy,
    };
    Ok(start::run(start_options)?)
}

impl NodeOptions<'_> {
    fn load_config(&self, env: &Env) -> Result<LoadedConfig, Failure> {
        let loaded = self.join.config(self.config, self.node, self.data_dir, env)?;
        if self.command.is_some()
            && let Some(problem) = loaded.config.hooks.grace_error(&loaded.config.election)
        {
            return Err(Failure::usage(format!(
                "{problem}; lower hooks.grace, or raise election.lease"
            )));
        }
        Ok(loaded)
    }

    /// Fails if the hooks cannot be trusted, or this machine lacks something that the node needs.
    fn check_machine(&self, config: &Config, me: NodeId, env: &Env) -> Result<(), Failure> {
        trust::may_run_hooks(config, self.config, env)?;
        let errors = preflight::startup_errors(config, Some(me), env);
        if !errors.is_empty() {
            return Err(Failure::usage(errors.join("; ")));
        }
        Ok(())
    }

    /// Overrides the saved member options with the given ones, and logs any likely mistakes.
    fn load_member_options(
        &self,
        config: &Config,
        labels: Option<Labels>,
        env: &Env,
    ) -> Result<MemberOptions, Failure> {
        let mut member = MemberOptions::load(config.path.as_deref())?;
        if let Some(labels) = labels {
            member.labels = labels;
        }
        member.non_voting |= self.non_voting;

        // These are only logged: a value that is intended must not become a permanent problem.
        for warning in labels::warnings(&member.labels) {
            warn!(warning, "configuration");
        }

        // In a cluster that chooses its own voters, a missing program does not prevent startup.
        if config.election.voter_count > 0 && !member.non_voting {
            for problem in preflight::program_errors(config, env) {
                warn!(problem, "this node could not take over as leader");
            }
        }
        if let Some(command) = &self.command
            && let Some(program) = command.argv.first()
            && let Some(reason) = why_not_executable(program)
        {
            let problem = format!("cannot run the command of `exec`: {reason}");
            warn!(problem, "this node could not take over as leader");
        }
        Ok(member)
    }

    fn resolve_data_dir(&self, config: &Config, me: NodeId, env: &Env) -> Result<PathBuf, Failure> {
        config::data_dir(self.data_dir, config.data_dir.as_deref(), me, env)
            .and_then(|dir| std::path::absolute(dir).ok())
            .ok_or_else(|| {
                Failure::usage("this user has no home directory for the vote store; set --data-dir")
            })
    }

    fn check_role(&self, config: &Config, me: NodeId, data_dir: &Path) -> Result<(), RoleError> {
        // A saved option is not checked: a voter that an operator has added since must still start.
        if !self.non_voting {
            return Ok(());
        }

        let is_witness = config.local.as_ref().is_some_and(|local| local.witness);
        Role::new(is_witness, self.non_voting)?
            .check_voter(me, || role::is_voter(config, me, data_dir))
    }
}

fn identify(options: &NodeOptions<'_>, env: &Env, config: &Config) -> Result<NodeId, Failure> {
    let identified = bind_addr::identify(options.node, env, config);

    // Only this command knows about a vote store under `--data-dir`.
    if let Err(IdentityError::NameTaken { name, .. }) = identified
        && let Ok(data_dir) = options.resolve_data_dir(config, name, env)
        && store::stored_voters(&data_dir, name).is_ok_and(|voters| !voters.is_empty())
    {
        return Ok(name);
    }

    identified.map_err(|error| {
        let exit = match error {
            // The address may appear once the network is up, so a restart may succeed.
            IdentityError::NotFound { .. } => Exit::Unavailable,
            _ => Exit::Usage,
        };

        // Name the file, because it may not be the one that the user has just edited.
        match &config.path {
            Some(path) => Failure::new(exit, format!("{}: {error}", path.display())),
            None => Failure::new(exit, error.to_string()),
        }
    })
}

/// Formats the warnings about the configuration in `file`, except for mere advice.
fn describe_warnings(warnings: &[Warning], file: Option<&Path>) -> Vec<String> {
    warnings
        .iter()
        .filter(|warning| !warning.is_advice())
        .map(|warning| match (file, warning) {
            (Some(path), Warning::Key(_)) => format!("{}, {warning}", path.display()),
            _ => warning.to_string(),
        })
        .collect()
}

/// Requests SIGTERM from the kernel when the parent exits. Fails if the parent has already exited.
pub fn die_with_parent(parent: i32) -> Result<(), Failure> {
    set_parent_process_death_signal(Some(Signal::TERM)).map_err(io::Error::from)?;
    if getppid().map(|pid| pid.as_raw_nonzero().get()) == Some(parent) {
        return Ok(());
    }
    Err(Failure::unavailable(format!("the parent process {parent} has exited")))
}

impl From<driver::Error> for Failure {
    fn from(error: driver::Error) -> Self {
        let exit = match error {
            driver::Error::Bind(_)
            | driver::Error::BindAddr(_)
            | driver::Error::Descriptor(_)
            | driver::Error::NameTaken { .. } => Exit::Unavailable,
            driver::Error::Keyring(_) | driver::Error::Clone(_) => Exit::Usage,
            driver::Error::Store(_) => Exit::VoteStore,
            driver::Error::Invariant(_) => Exit::Invariant,
        };
        Self::new(exit, error.to_string())
    }
}
