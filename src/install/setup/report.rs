//! Tells the user what `setup` changes, and the outcome.

use core::net::SocketAddr;
use ringrift_wire::NodeId;
use std::io::{self, Write as _};
use std::time::SystemTime;

use super::layout::Layout;
use super::member_options::Member;
use super::options::SetupOptions;
use super::plan::Plan;
use super::{join_token, missing_voters, summary};
use crate::config;
use crate::exit::Failure;
use crate::terminal::print;

pub(super) struct Report {
    pub(super) plan: Plan,
    /// Describes a new command or account.
    pub(super) work_note: String,
    /// Explains why the service keeps running another binary.
    pub(super) package_note: Option<String>,
    pub(super) has_join_token: bool,
    /// Whether the node's configuration has changed.
    pub(super) needs_restart: bool,
    pub(super) is_up_to_date: bool,
}

impl Report {
    /// Prints what concerns the command and its user. This precedes the steps, because a run that
    /// completes an interrupted one no longer sees the difference.
    pub(super) fn announce(&self) {
        // A rejoin has stopped the node by now, so a closed terminal must not end the run.
        let _ = print(&self.work_note);
        for warning in &self.plan.warnings {
            let _ = writeln!(io::stderr(), "warning: {warning}");
        }
    }

    /// Prints the warnings and the notes, and then the state of the cluster once it has settled.
    /// `started` is the time of the first step.
    pub(super) fn print(
        &self,
        options: &SetupOptions,
        member: &Member,
        layout: &Layout,
        started: SystemTime,
    ) -> Result<(), Failure> {
        let plan = &self.plan;
        for warning in member.label_warnings(options, layout) {
            eprintln!("warning: {warning}");
        }
        if options.dry_run {
            let replace = plan.replaces.map(|old| format!("replace {old} with {}\n", plan.name));
            return print(&format!(
                "{}Dry run: nothing has changed.\n",
                replace.unwrap_or_default()
            ));
        }
        print_notes(options, plan, self.package_note.as_deref())?;

        let running = layout.running_node();
        let runs_under_planned_name =
            running.as_ref().is_some_and(|node| node.node_id == plan.name.as_str());
        let summary = if layout.is_service() || (runs_under_planned_name && !self.needs_restart) {
            self.wait_for_cluster(options, layout, started)?
        } else {
            let should_invite = !self.has_join_token && options.config.is_none();
            start_manually(layout, plan.name, running.is_some(), should_invite)?
        };
        let up_to_date_note = if self.is_up_to_date { "Already up to date.\n" } else { "" };
        print(&format!("{up_to_date_note}{summary}"))
    }

    /// Describes the settled cluster, or the next step if a new one lacks some of its voters.
    fn wait_for_cluster(
        &self,
        options: &SetupOptions,
        layout: &Layout,
        started: SystemTime,
    ) -> Result<String, Failure> {
        let plan = &self.plan;
        // A token or a replacement shows that the cluster exists. So does a plain `setup` on a worker.
        let may_be_new = plan.listed_voters.contains(&plan.name)
            || (options.config.is_some() && !plan.listed_voters.is_empty());
        if may_be_new && !self.has_join_token && options.replace.is_none() {
            let missing = missing_voters::wait(layout, &plan.listed_voters, started)?;
            if !missing.is_empty() {
                return Ok(missing_voters::next_step(plan.name, &missing, options, layout));
            }
        }
        summary::settle(layout, plan, options, self.has_join_token, started)
    }
}

/// Prints what the user should know once the steps have been executed.
fn print_notes(
    options: &SetupOptions,
    plan: &Plan,
    package_note: Option<&str>,
) -> Result<(), Failure> {
    print(&plan.notes)?;
    if options.replace == Some(plan.name) {
        eprintln!(
            "warning: wipe the old {} before it starts again. Because it has the same name, it would take \
             this machine's place whenever this one is down.",
            plan.name
        );
    }
    if let Some(note) = package_note {
        print(&format!("Note: {note}.\n"))?;
    }
    Ok(())
}

/// Returns instructions for starting the node on a machine without a service.
fn start_manually(
    layout: &Layout,
    name: NodeId,
    is_running: bool,
    should_invite: bool,
) -> Result<String, Failure> {
    let action = if is_running {
        "Its node is still running with the previous settings. Stop it, then start it again"
    } else {
        "No service was installed, so start the node manually"
    };
    let mut text = format!("{name} is set up. {action}:\n\n    {} run\n", layout.command());

    let mut config = config::load(&layout.config)?.config;
    config.merge_local_node(name);
    if should_invite
        && let Some(host) = config.hosts.get(&name)
        && let Some(ip) = host.address.ip()
        && let Ok(token) = join_token::token(&config, SocketAddr::new(ip, host.http_port))
    {
        text += "\nOnce it is running, you can add a machine: ";
        text += &join_token::default_instructions(&token);
    }
    Ok(text)
}
