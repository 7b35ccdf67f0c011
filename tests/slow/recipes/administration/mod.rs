//! Applies each recipe from the manual, and then does what an administrator does on every machine:
//! restarts, reboots, overrides, reverts and reinstalls. The work must still run exactly once, keep
//! its data and fail over, except where the recipe's page states a limit.
//!
//! [`routine`] has those steps. [`pasting`] covers what can go wrong while a recipe is applied.

mod anacron;
mod containers;
mod copies;
mod fleet;
mod locks;
mod orchestrator;
mod package;
mod pasting;
mod redis;
mod redis_recovery;
mod routine;
mod units;

use super::site::{SETUP, Site};
use support::documents::Markdown;

/// Returns all the commands in a section of a page.
fn commands(page: &Markdown, heading: &str) -> String {
    page.section(heading).blocks("sh").concat()
}

/// Returns all the commands of a recipe in `docs/recipes.md`.
fn recipe_commands(heading: &str) -> String {
    commands(&Markdown::read("docs/recipes.md"), heading)
}

/// Returns a cluster of three voters without leader work.
fn cluster() -> Site {
    let site = Site::boot(3);
    site.create_cluster("", "");
    site
}

/// Boots a machine that is the only voter of its cluster.
fn single_node() -> Site {
    let site = Site::boot(1);
    site.machines[0].run(&format!("{SETUP} --new-cluster"));
    site
}
