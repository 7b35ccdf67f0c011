//! Chooses how to set up this machine.

use super::configure::{Bootstrap, Join};
use super::plan::Context;
use super::reconfigure::{ExistingMachine, Keep, Rejoin, Update};
use super::supplied_file::check_for_unused_file;
use crate::exit::Failure;
use crate::peer::invitation::Invitation;

/// One way to set up a machine, with the decisions made so far.
///
/// Each variant has a `plan` method, which [`super::run`] calls after the phases that the variant
/// needs.
pub(super) enum Procedure<'a> {
    /// A new machine bootstraps a cluster.
    Bootstrap(Bootstrap<'a>),
    /// A new machine joins a cluster.
    Join(Join<'a>),
    /// A configured machine joins its cluster under another name.
    Rejoin(Box<Rejoin<'a>>),
    /// A machine that `setup` has configured applies the options that have changed.
    Update(Box<Update<'a>>),
    /// A machine uses the user's own configuration, which `setup` never edits.
    Keep(Box<Keep<'a>>),
}

impl<'a> Procedure<'a> {
    /// Inspects the machine, and chooses the procedure that the options call for.
    ///
    /// # Errors
    /// Exit status 64 if the options or the configuration are invalid, and 75 if the options
    /// conflict with the machine's state.
    pub(super) fn choose(
        context: Context<'a>,
        token: Option<&'a Invitation>,
    ) -> Result<Self, Failure> {
        if context.layout.config.exists() || context.supplied.is_some() {
            return ExistingMachine::inspect(context)?.choose_procedure(token);
        }
        match token {
            Some(token) => Join::new(context, token).map(Self::Join),
            None => {
                check_for_unused_file(context.options, context.layout)?;
                Bootstrap::new(context).map(Self::Bootstrap)
            }
        }
    }
}
