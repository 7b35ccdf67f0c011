//! `setup [--user NAME] -- COMMAND`: makes the service run a command while its node is the leader.
//!
//! Like the other planners, this one changes nothing. Its steps run while the service is stopped, so
//! that the node creates no file as its previous user, and an interrupted run is not mistaken for a
//! complete one.
//!
//! | Module | Purpose |
//! |---|---|
//! | `action` | decides whether to write, remove or leave the drop-in |
//! | `drop_in` | renders and reads the drop-in |
//! | `settings` | combines it with the unit and with the administrator's drop-ins |
//! | `user_change` | finds what would stop working under another user |
//! | `ownership` | hands the key and the data to that user |
//! | `volumes` | keeps systemd from handing over mounted volumes too |
//! | `root_user` | protects the data directory if that user is root |

mod action;
mod drop_in;
mod ownership;
pub(super) mod root_user;
mod settings;
mod user_change;
pub(super) mod volumes;

use ringrift_wire::NodeId;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::{self, Path};

use self::action::{Action, FileState};
pub use self::drop_in::{DropIn, PATH as DROP_IN_PATH};
use self::ownership::OwnedPath;
pub(super) use self::settings::Settings;
use super::install::unit_text;
use super::layout::Layout;
use super::options::SetupOptions;
use super::plan::Context;
use super::remove::dispose;
use super::service::property;
use super::steps::{DesiredFile, Manifest, Step};
use super::{environment_file, refuse};
use crate::config::programs::locate;
use crate::config::{Config, SERVICE_USER};
use crate::exit::Failure;
use crate::install::environment::Environment;
use crate::install::launch::container_warnings;
use crate::install::quoting::as_text;
use crate::install::sandbox::Sandbox;
use crate::process::container::command_line::AttachedRun;
use crate::startup::role::Role;
use crate::system::accounts::{find_user, uid_and_gid};

/// The settings that no other drop-in may override. Overriding any other only draws a warning,
/// because that can be deliberate.
const ESSENTIAL_SETTINGS: [&str; 4] = ["ExecStart", "User", "Group", "WorkingDirectory"];

/// The command and the user that the service is to have.
pub(super) struct WorkPlan {
    /// `None` if there is to be no drop-in.
    drop_in: Option<DropIn>,
    /// The text of `drop_in`.
    text: Option<String>,
    /// The user who will run the node, unless the administrator has chosen one.
    pub(super) user: Option<String>,
    is_new_user: bool,
    sandbox: Sandbox,
    warnings: Vec<String>,
    /// Tells the user about a new command or account. It is empty if neither changes.
    pub(super) note: String,
}

impl WorkPlan {
    /// Applies the command line to the installed drop-in. Returns `None` if `setup` has never run a
    /// command on this machine and is not asked to, or if it has to leave the drop-in alone.
    ///
    /// # Errors
    /// Exit status 64 if the user or the command is invalid, and 75 if they conflict with the
    /// machine's state.
    pub(super) fn resolve(
        options: &SetupOptions,
        role: Role,
        layout: &Layout,
        manifest: &Manifest,
    ) -> Result<Option<Self>, Failure> {
        let saved = DropIn::installed();
        let action = Action::choose(options, FileState::read(layout, manifest), saved.as_ref());
        let drop_in = match &action {
            Action::Leave => return Ok(None),
            Action::Remove => None,
            Action::Refresh(saved) => Some(saved.clone()),
            Action::Install => Some(requested_drop_in(options, role, layout, saved.as_ref())?),
        };

        let unit = unit_text(layout);
        let text = drop_in.as_ref().and_then(|drop_in| drop_in.render(&unit));
        match (&action, &text) {
            (Action::Install, None) => {
                return Err(refuse(
                    "the service's unit has an `ExecStart=` that `setup` cannot extend: restore \
                     the unit, or use `exec` there",
                ));
            }
            (Action::Refresh(_), None) => return Ok(None),
            _ => {}
        }

        let settings = Settings::read(unit, text.clone().unwrap_or_default());
        let current_user = property("User");
        let mut plan = Self::new(drop_in, text, &settings, &current_user);
        if plan.drop_in != saved || plan.is_new_user {
            plan.note = describe(plan.drop_in.as_ref(), &settings.value("User"), &current_user);
        }

        // An upgrade must not fail over a program that is being deployed, or a deliberate override.
        if action == Action::Install
            && let Some(drop_in) = &plan.drop_in
        {
            plan.warnings = check_overrides(&settings)?;
            check_program(drop_in, &plan.sandbox)?;
            check_restart_policy(drop_in, saved.as_ref())?;
        }

        if action == Action::Remove && !settings.value("ExecStart").contains(" exec ") {
            check_options_without_command()?;
        }

        plan.check_user(layout)?;
        if plan.is_new_user {
            plan.warnings.extend(user_change::home_token_warning(&plan.sandbox));
        }
        if action == Action::Remove
            && !options.no_command
            && plan.has_traces_of_another_user(layout)
        {
            plan.warnings.push(format!(
                "the saved command and user are gone, because {DROP_IN_PATH} was deleted, as by \
                 `systemctl revert`. This node runs no command until you restore them with {}",
                layout.setup_hint("--user NAME -- COMMAND")
            ));
        }
        Ok(Some(plan))
    }

    fn new(
        drop_in: Option<DropIn>,
        text: Option<String>,
        settings: &Settings,
        current_user: &str,
    ) -> Self {
        let user = drop_in.as_ref().map_or(SERVICE_USER, DropIn::account);
        let is_our_choice = settings.value("User") == user;
        Self {
            user: is_our_choice.then(|| user.to_owned()),
            is_new_user: is_our_choice && current_user != user,
            drop_in,
            text,
            sandbox: Sandbox::new(|key| settings.value(key)),
            warnings: Vec::new(),
            note: String::new(),
        }
    }

    /// Returns whether the node last ran as someone other than the chosen user. The manifest cannot
    /// show that, because it still lists the drop-in after `--no-command`.
    fn has_traces_of_another_user(&self, layout: &Layout) -> bool {
        let Some(Ok((uid, _))) = self.user.as_deref().map(uid_and_gid) else { return false };
        fs::metadata(&layout.key_file).is_ok_and(|key| key.uid() != uid && key.uid() != 0)
            || environment_file::records_other_user(uid)
    }

    /// Returns the warnings for a node that runs with `config`.
    pub(super) fn warnings(&self, config: &Config) -> Vec<String> {
        let mut warnings = self.warnings.clone();
        if let Some(drop_in) = &self.drop_in {
            warnings.extend(container_warnings(&drop_in.command, config));
        }
        warnings
    }

    /// Fails if the chosen user does not exist, or would not have the node's admin token.
    fn check_user(&self, layout: &Layout) -> Result<(), Failure> {
        let Some(user) = &self.user else { return Ok(()) };
        if user != SERVICE_USER && find_user(user).is_err() {
            return Err(refuse(&format!(
                "cannot find the service's user, {user}. A static binary cannot see LDAP or SSSD \
                 accounts. If the account was deleted, pass `--user NAME` or `--no-command`"
            )));
        }
        if !self.is_new_user {
            return Ok(());
        }

        let is_installed = layout.config.exists() && property("LoadState") == "loaded";
        let current = is_installed.then(|| Sandbox::new(property));
        user_change::check_token(user, &self.sandbox, current.as_ref())
    }

    /// Fails with exit status 75 if the node `name` could not use `config` after the change.
    pub(super) fn check(
        &self,
        context: Context<'_>,
        config: &Config,
        name: Option<NodeId>,
    ) -> Result<(), Failure> {
        if self.drop_in.is_some()
            && let Some(problem) = config.hooks.grace_error(&config.election)
        {
            return Err(refuse(&format!("{problem}; lower hooks.grace, or raise election.lease")));
        }

        if self.is_new_user
            && let Some(user) = &self.user
        {
            let owned = ownership::owned_paths(context.layout, config, name);
            user_change::check_locations(config, name)?;
            user_change::check_config(user, &self.sandbox, config, context, &owned)?;
        }
        Ok(())
    }

    /// Returns the steps that apply this to the node `name`, whose service must be stopped for them.
    ///
    /// # Errors
    /// Exit status 75 if the drop-in was edited, or if a path cannot be given to the user.
    pub(super) fn steps(
        &self,
        layout: &Layout,
        manifest: &Manifest,
        config: &Config,
        name: Option<NodeId>,
    ) -> Result<Vec<Step>, Failure> {
        let path = Path::new(drop_in::PATH);
        let drop_in_step = match &self.text {
            // systemd shows the arguments to every user, and warns about a private file.
            Some(text) => DesiredFile::new(path, text.as_str(), 0o644).step(manifest)?,
            None if path.exists() => Some(dispose(path, layout, manifest, false)),
            None => None,
        };
        let Some(user) = &self.user else { return Ok(Vec::from_iter(drop_in_step)) };

        let owned = ownership::owned_paths(layout, config, name);
        let mut steps = ownership::steps(&owned, user)?;
        if self.is_new_user && root_user::is_root(user) {
            // The drop-in goes last. Otherwise a start after an interrupted run would make systemd
            // hand the state directory to root, together with its links.
            if let Some(name) = name {
                let data_dir = layout.data_dir(config.data_dir.as_deref(), name);
                steps.push(root_user::check(data_dir, &owned)?);
            }
            steps.extend(drop_in_step.map(Step::required_for_start));
        } else if let Some(step) = drop_in_step {
            // The drop-in goes first, so that a plain `setup` completes an interrupted run.
            steps.insert(0, step);
        }
        Ok(steps)
    }
}

/// Returns the settings that the service will have once `work` has been applied.
pub(super) fn planned_settings(layout: &Layout, work: Option<&WorkPlan>) -> Settings {
    let drop_in = match work {
        Some(work) => work.text.clone(),
        None => fs::read_to_string(DROP_IN_PATH).ok(),
    };
    Settings::read(unit_text(layout), drop_in.unwrap_or_default())
}

/// Describes the command and its account. `previous_account` is empty on a new machine.
fn describe(drop_in: Option<&DropIn>, account: &str, previous_account: &str) -> String {
    let command = drop_in.map_or_else(|| "none".to_owned(), DropIn::quoted_command);
    let mut text = format!("Command: {command}\nAccount: {account}");
    if !previous_account.is_empty() && previous_account != account {
        text += &format!(", instead of {previous_account}");
    }
    text + "\n"
}

/// Explains why the user of the installed drop-in could not hold the virtual IP of `config`.
pub fn virtual_ip_error(config: &Config) -> Option<String> {
    user_change::virtual_ip_error(&DropIn::installed()?.user?, config)
}

/// Returns the steps that give the data back to the service's own account before a removal.
pub(super) fn restore_owner(layout: &Layout) -> Vec<Step> {
    if DropIn::installed().is_none_or(|drop_in| drop_in.user.is_none()) {
        return Vec::new();
    }
    let Some((config, name)) = layout.installed_node() else { return Vec::new() };

    // Neither a symbolic link nor a wrong path may prevent the removal.
    let mut owned = ownership::owned_paths(layout, &config, name);
    owned.retain(OwnedPath::can_be_handed_over);
    ownership::steps(&owned, SERVICE_USER).unwrap_or_default()
}

/// Validates `--user` and the command. With `--user` alone, the installed command is kept.
fn requested_drop_in(
    options: &SetupOptions,
    role: Role,
    layout: &Layout,
    saved: Option<&DropIn>,
) -> Result<DropIn, Failure> {
    if !layout.is_service() {
        return Err(refuse(
            "--user and a command need a service, which requires sudo and systemd. Without one, \
             start the node with `ringrift-p2p exec -- COMMAND`",
        ));
    }
    if role != Role::Ordinary {
        return Err(usage(
            "only the leader runs the command, and a witness or a non-voting machine never leads: \
             omit --user and the command",
        ));
    }

    let user = match &options.user {
        Some(name) => {
            Some(find_user(name).map_err(|error| usage(&format!("--user: {error}")))?.name)
        }
        None => None,
    };
    // The drop-in records the name without escapes.
    if user.as_ref().is_some_and(|name| name.contains('%')) {
        return Err(usage(
            "--user: systemd would expand the `%` in that name: choose another account",
        ));
    }

    let Some((program, arguments)) = options.command.split_first() else {
        return match saved {
            Some(saved) => Ok(DropIn { user, command: saved.command.clone() }),
            None => Err(usage("--user needs a command: add `-- COMMAND`")),
        };
    };

    // The service has another PATH and another directory. Links are left for it to follow, because a
    // deployment may change them, and because a virtualenv's Python depends on its link.
    let program = locate(program.as_ref())
        .map_err(|reason| usage(&format!("cannot run the command: {reason}")))?;
    let program = path::absolute(program)?;

    let mut command = Vec::new();
    for word in [program.as_os_str()].into_iter().chain(arguments.iter().map(AsRef::as_ref)) {
        let word = as_text(word).ok_or_else(|| usage("the command must be valid UTF-8"))?;
        command.push(word.to_owned());
    }
    Ok(DropIn { command, user })
}

/// Fails if another drop-in overrides an essential setting. Returns a warning for any other.
fn check_overrides(settings: &Settings) -> Result<Vec<String>, Failure> {
    let mut conflicts = Vec::new();
    let mut warnings = Vec::new();
    for (key, path) in settings.overrides() {
        let assignment = format!("`{key}=` in {}", path.display());
        if ESSENTIAL_SETTINGS.contains(&key) {
            conflicts.push(assignment);
        } else {
            warnings.push(format!("{assignment} overrides the value that `setup` has chosen"));
        }
    }

    if !conflicts.is_empty() {
        return Err(refuse(&format!(
            "a drop-in would override that of `setup`: remove {}, and run the same command again",
            conflicts.join(", ")
        )));
    }
    Ok(warnings)
}

/// Refuses a new command whose container Docker's daemon would start again on its own.
fn check_restart_policy(drop_in: &DropIn, saved: Option<&DropIn>) -> Result<(), Failure> {
    let is_new = saved.is_none_or(|saved| saved.command != drop_in.command);
    let conflict = AttachedRun::parse(&drop_in.command).and_then(AttachedRun::restart_conflict);
    match conflict {
        Some(conflict) if is_new && conflict.is_refused => {
            Err(Failure::usage(conflict.explanation).nothing_changed())
        }
        _ => Ok(()),
    }
}

/// Fails if the service has an option that only `exec` accepts.
fn check_options_without_command() -> Result<(), Failure> {
    let environment = Environment::installed();
    let options = environment.get("RINGRIFT_OPTIONS").unwrap_or_default();
    if options.split_whitespace().any(|word| word.starts_with("--restart")) {
        return Err(refuse(
            "the node would not start without a command: remove `--restart` from RINGRIFT_OPTIONS",
        ));
    }
    Ok(())
}

fn check_program(drop_in: &DropIn, sandbox: &Sandbox) -> Result<(), Failure> {
    let Some(program) = drop_in.command.first() else { return Ok(()) };
    let Some(reason) = sandbox.why_not_runnable(Path::new(program)) else { return Ok(()) };
    Err(usage(&match &drop_in.user {
        Some(user) => format!("{user} cannot run the command: {reason}"),
        None => format!(
            "cannot run the command in the service's sandbox: {reason}. If it needs a user's \
             files, add `--user NAME`"
        ),
    }))
}

fn usage(reason: &str) -> Failure {
    Failure::usage(reason).nothing_changed()
}
