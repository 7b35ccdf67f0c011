//! `setup`: turns a machine into a node of a new or existing cluster.
//!
//! The planners, `configure` and `reconfigure`, only read and decide. They may query a node, but
//! print nothing and change nothing. [`run`] performs every action, in these phases:
//!
//! | Phase | Precondition | On failure |
//! |---|---|---|
//! | choose a procedure | | Nothing has changed. |
//! | listen for a cluster | The machine is about to bootstrap one, without `--new-cluster`. | Nothing has changed. |
//! | stop the service | The machine rejoins under another name. | A stopped service is started again. |
//! | join | The machine is new or rejoins, and the node's ports are free. | The same. |
//! | plan the steps | A machine that joins has been admitted. | The same. |
//! | prepare the steps | The plan is complete. | The same. |
//! | execute the steps | Every file has been staged. | Earlier steps remain in effect. A stopped service is started again if its files are consistent, and otherwise reported as down. |
//! | wait for the cluster | The node is a service, or is running and up to date. | The machine remains set up. |
//!
//! `--dry-run` prints the steps instead of executing them, and never stops the service. It still
//! listens, and a new machine still requests admission, because its steps depend on the response.
//!
//! | Module | Purpose |
//! |---|---|
//! | `options` | the options that the user has given |
//! | `procedure` | chooses how to set up this machine |
//! | `plan` | collects the configuration steps |
//! | `layout` | decides where files go and what runs the node |
//! | `machine` | detects this machine's name and address |
//! | `proxy` | chooses the proxy and the address under Tailscale's userspace mode |
//! | `install` | plans the binary, the units and the user |
//! | `environment_file` | amends the service's environment file |
//! | `configure`, `reconfigure` | plan the configuration of a new machine, and changes to an existing one |
//! | `supplied_file` | validates the file of `--config`, and plans its installation |
//! | `saved_name` | saves or changes the name of a machine with such a file |
//! | `member_options` | resolves the labels and the role, and plans `member.json` |
//! | `work` | plans the command that runs on the leader, and its user |
//! | `rebuild` | keeps a reinstalled machine from founding a rival of its own cluster |
//! | `kept_data` | refuses the data of another cluster |
//! | `join_token`, `keygen` | create join tokens and gossip keys |
//! | `join` | requests the configuration and the keys from a node of the cluster |
//! | `steps` | writes files, runs commands, and keeps a manifest of the files |
//! | `private_file` | keeps the copy of a private file private |
//! | `marker` | leaves an instruction for the node in its data directory |
//! | `node_files` | recognizes the files that may be given away or deleted |
//! | `node_guard`, `signals` | keep a failure or a signal from leaving the node stopped |
//! | `service` | controls the systemd service, and reads its errors |
//! | `replace` | takes the place of another machine |
//! | `report`, `advice` | tell the user what changes, the outcome, and what to do next |
//! | `missing_voters` | waits for the other voters of a new cluster from the user's file |
//! | `summary` | waits until the cluster has settled, and describes it |
//! | `leader_view` | asks the leader which nodes it may promote |
//! | `restore` | recognizes a restore from a backup, and names its next step |
//! | `remove` | undoes all of this |

mod advice;
mod configure;
pub mod environment_file;
#[cfg(test)]
mod fixtures;
mod install;
mod join;
pub mod join_token;
mod kept_data;
pub mod keygen;
mod layout;
mod leader_view;
mod machine;
mod marker;
mod member_options;
mod missing_voters;
mod node_files;
mod node_guard;
mod options;
mod plan;
mod private_file;
mod procedure;
mod proxy;
mod rebuild;
mod reconfigure;
mod remove;
pub mod replace;
mod report;
mod restore;
mod saved_name;
pub mod service;
mod signals;
pub mod steps;
mod summary;
mod supplied_file;
pub(super) mod work;

use std::time::SystemTime;

use self::layout::{Layout, StartMethod};
use self::member_options::Member;
use self::node_guard::NodeGuard;
pub use self::options::SetupOptions;
use self::plan::{Context, Plan};
use self::procedure::Procedure;
use self::reconfigure::Replacement;
use self::report::Report;
use self::steps::{Aborted, Manifest, Outcome, Step, execute, preview};
use self::supplied_file::SuppliedFile;
use self::work::WorkPlan;
use super::durable::sync_paths;
use super::environment::Environment;
use super::staged_file::reset_umask;
use crate::config::local::LocalNode;
use crate::config::{self, Env};
use crate::exit::Failure;
use crate::peer::invitation::Invitation;
use crate::startup::exposure;
use crate::terminal::print;

/// Returns whether `setup` would treat this machine as a new installation.
pub fn is_new_installation() -> bool {
    Layout::find().is_ok_and(|layout| layout.is_new_installation())
}

/// Sets up this machine, or removes it with `--remove`.
///
/// # Errors
/// Exit status 64 if the machine's name or address cannot be determined, 69 if a step fails or a
/// node is unreachable, and 75 if `setup` refuses to proceed, in which case nothing has changed.
pub fn run(options: &SetupOptions) -> Result<(), Failure> {
    let layout = Layout::find()?;
    if layout.start_method != StartMethod::User {
        reset_umask();
    }

    let mut manifest = Manifest::read(&layout.manifest);
    if options.remove {
        return remove::run(&layout, manifest, options);
    }

    proxy::check_can_be_saved(options)?;
    let options =
        &SetupOptions { proxy: proxy::choose(options.proxy.as_deref())?, ..options.clone() };
    let token = join_token::read_token(options.join.as_deref())?;
    if token.is_some() {
        check_join_options(options)?;
    }
    let supplied = match &options.config {
        Some(path) => Some(SuppliedFile::read(path, &layout)?),
        None => None,
    };
    let member = Member::resolve(options, &layout)?;
    let saved_node = LocalNode::load(&layout.config)?;
    let work = WorkPlan::resolve(options, member.role(saved_node.as_ref()), &layout, &manifest)?;
    let context = Context {
        options,
        member: &member,
        layout: &layout,
        manifest: &manifest,
        supplied: supplied.as_ref(),
        chosen_user: work.as_ref().and_then(|work| work.user.as_deref()),
    };

    let mut guard = NodeGuard::new(&layout);
    let (steps, report) = match plan_changes(context, token.as_ref(), work.as_ref(), &mut guard) {
        Ok(changes) => changes,
        Err(failure) => return Err(guard.recover(Aborted { failure, outcome: Outcome::Unchanged })),
    };

    if !options.dry_run && !steps.is_empty() {
        guard.arm(context.chosen_user)?;
    }
    report.announce();

    let started = SystemTime::now();
    if options.dry_run {
        preview(&steps)?;
    } else if let Err(aborted) = execute(steps, &mut manifest) {
        return Err(guard.recover(aborted));
    } else {
        sync_paths(&layout.changed_paths())?;
    }
    guard.disarm()?;

    report.print(options, &member, &layout, started)
}

/// Returns all the steps, and what to tell the user about them.
fn plan_changes(
    context: Context<'_>,
    token: Option<&Invitation>,
    work: Option<&WorkPlan>,
    guard: &mut NodeGuard<'_>,
) -> Result<(Vec<Step>, Report), Failure> {
    let Context { options, member, layout, manifest, .. } = context;
    let (mut steps, package_note) = install::steps(context)?;
    let member_step = member.step(layout, manifest)?;
    let (mut plan, mut work_steps) = plan_with_work(context, token, work, guard)?;
    if let Some(file) = context.supplied {
        file.complete(&mut plan, context, work)?;
    }
    let installed = config::load(&layout.config).ok().map(|loaded| loaded.config);
    if let Some(config) = plan.new_config.as_ref().or(installed.as_ref()) {
        if config.forbids_public_voters() && layout.is_new_installation() {
            exposure::check_new_node(config, plan.name, &Env::from_process())
                .map_err(Failure::nothing_changed)?;
        }
        work_steps.extend(work::volumes::steps(layout, work, config, plan.name)?);
        let is_private = plan.is_config_private || private_file::is_private_copy(context);
        if layout.start_method != StartMethod::User && is_private {
            steps.extend(private_file::port_step(context, config, plan.name)?);
            work_steps.extend(private_file::group_step(context, work)?);
        }
    }
    if let Some(step) = member_step {
        // This goes first, so that an interrupted run cannot leave a node without its options.
        plan.steps.insert(0, step);
    }
    if layout.is_service() {
        // An upgrade must go ahead, so only `check` fails for a lost token.
        plan.warnings.extend(Environment::installed().losses.tokens);
    }
    if options.non_voting == Some(true) {
        plan.notes +=
            &format!("{} is non-voting: it is never promoted automatically.\n", plan.name);
    }
    plan.is_restored = token.is_none() && restore::is_restored(context, plan.name);

    if let Some(owner) = context.file_owner()
        && (package_note.is_none() || context.chosen_user.is_some())
    {
        // Clients trust the recorded user, so it must not change before the node's own does.
        let phase = if work_steps.is_empty() { &mut steps } else { &mut work_steps };
        phase.extend(environment_file::record_node_user(owner));
    }

    let needs_restart = !plan.steps.is_empty();
    steps.append(&mut plan.steps);
    let steps = service::with_start(layout, steps, work_steps);
    let is_up_to_date = steps.is_empty() && plan.replaces.is_none();
    if is_up_to_date && let Some(note) = &package_note {
        return Err(refuse(note));
    }
    if plan.is_restored && !is_up_to_date {
        plan.notes += &restore::note(plan.name);
    }

    let report = Report {
        work_note: work.map(|work| work.note.clone()).unwrap_or_default(),
        plan,
        package_note,
        has_join_token: token.is_some(),
        needs_restart,
        is_up_to_date,
    };
    Ok((steps, report))
}

fn refuse(reason: &str) -> Failure {
    Failure::refused(reason).nothing_changed()
}

/// Refuses the options that do not apply to a machine that joins with a token.
fn check_join_options(options: &SetupOptions) -> Result<(), Failure> {
    if options.config.is_some() {
        return Err(Failure::usage(
            "--config cannot be used with a join token: unset RINGRIFT_JOIN_TOKEN",
        )
        .nothing_changed());
    }
    if options.new_cluster {
        return Err(Failure::usage(
            "--new-cluster cannot be used with a join token: unset RINGRIFT_JOIN_TOKEN",
        )
        .nothing_changed());
    }
    if options.voters.is_some() {
        return Err(Failure::usage(
            "--voters is only for the first machine: one that has a join token inherits the \
             number",
        )
        .nothing_changed());
    }
    Ok(())
}

/// Plans the configuration, and returns it with the steps of `work`.
fn plan_with_work(
    context: Context<'_>,
    token: Option<&Invitation>,
    work: Option<&WorkPlan>,
    guard: &mut NodeGuard<'_>,
) -> Result<(Plan, Vec<Step>), Failure> {
    let Context { layout, manifest, .. } = context;
    let Some(work) = work else {
        return Ok((plan_configuration(context, token, guard)?, Vec::new()));
    };

    // An existing machine is checked first, because a rejoin stops its service.
    if let Some((config, name)) = layout.installed_node() {
        work.check(context, &config, name)?;
        let steps = work.steps(layout, manifest, &config, name)?;
        let mut plan = plan_configuration(context, token, guard)?;
        plan.warnings.extend(work.warnings(&config));
        return Ok((plan, steps));
    }

    let mut plan = plan_configuration(context, token, guard)?;
    let Some(config) = &plan.new_config else { return Ok((plan, Vec::new())) };
    work.check(context, config, Some(plan.name))?;
    let steps = work.steps(layout, manifest, config, Some(plan.name))?;
    plan.warnings.extend(work.warnings(config));
    Ok((plan, steps))
}

/// Chooses a procedure, performs the phases that its plan depends on, and returns that plan.
fn plan_configuration(
    context: Context<'_>,
    token: Option<&Invitation>,
    guard: &mut NodeGuard<'_>,
) -> Result<Plan, Failure> {
    let Context { options, layout, .. } = context;
    match Procedure::choose(context, token)? {
        Procedure::Bootstrap(bootstrap) => {
            let (socket, _) = machine::reserve_ports(bootstrap.address)?;
            // Refuse a leftover vote store before spending seconds on listening.
            let marker = configure::bootstrap_step(context, bootstrap.name)?;
            rebuild::check_for_gossip(socket, options, layout)?;
            bootstrap.plan(marker)
        }
        Procedure::Join(join) => {
            let admission = join::request_admission(join.token, &join.request, options, layout)?;
            join.plan(admission)
        }
        Procedure::Rejoin(rejoin) if options.dry_run => {
            print(&format!("stop {}, and join as {}\n", rejoin.old_name(), rejoin.request.name))?;
            Ok(rejoin.preview())
        }
        Procedure::Rejoin(rejoin) => {
            rejoin.check()?;

            // Stop the service first: the inviting node connects back to the node's port, so
            // `setup` must be able to bind it.
            guard.arm(context.chosen_user)?;
            service::stop(layout)?;
            rejoin.plan(join::request_admission(rejoin.token, &rejoin.request, options, layout)?)
        }
        Procedure::Update(update) => {
            report_skipped(update.replacement)?;
            let local = update.local_node()?;

            // The files may come from a backup. If the port is taken, the node is running without
            // peers.
            if update.starts_over()
                && let Ok((socket, _)) = machine::reserve_ports(local.address)
            {
                rebuild::check_for_gossip(socket, options, layout)?;
            }
            update.plan(local)
        }
        Procedure::Keep(keep) => {
            report_skipped(keep.replacement)?;
            keep.plan()
        }
    }
}

/// Tells the user if `--replace` has nothing to replace.
fn report_skipped(replacement: Replacement) -> Result<(), Failure> {
    match replacement {
        Replacement::NotAMember(old) => print(&format!("{old} is not a member of the cluster.\n")),
        Replacement::NotRequested | Replacement::Pending(_) => Ok(()),
    }
}
