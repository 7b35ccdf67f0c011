//! Applies each recipe from the manual, and then does what an administrator does on every machine:
//! restarts, reboots, overrides, reverts and reinstalls. The work must still run exactly once, keep
//! its data and fail over, except where the recipe's page states a limit.
//!
//! [`routine`] has those steps. The tests named `*_converts_*` apply a recipe as an earlier release
//! printed it, upgrade the machines, and run the current recipe on one after another. [`pasting`] covers
//! what can go wrong while a recipe is applied.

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

use std::fs;

use super::site::{SETUP, Site};
use support::documents::Markdown;
use support::releases::released_binary;

/// Returns all the commands in a section of a page.
fn commands(page: &Markdown, heading: &str) -> String {
    page.section(heading).blocks("sh").concat()
}

/// Returns all the commands of a recipe in `docs/recipes.md`.
fn recipe_commands(heading: &str) -> String {
    commands(&Markdown::read("docs/recipes.md"), heading)
}

/// Reads a page or an example of an earlier release.
fn old_file(release: &str, name: &str) -> String {
    fs::read_to_string(released_binary(&format!("{release}-{name}"))).unwrap()
}

fn old_page(release: &str, name: &str) -> Markdown {
    Markdown::new(name, old_file(release, name))
}

/// Like [`recipe_commands`], as an earlier release printed them.
fn old_recipe_commands(release: &str, heading: &str) -> String {
    commands(&old_page(release, "recipes.md"), heading)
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

/// Like [`cluster`], but the machines run an earlier release until [`upgrade`].
fn old_cluster(release: &str) -> Site {
    let site = Site::boot_with(3, &[("old", &released_binary(release))]);
    let a = &site.machines[0];
    a.run("/tmp/dist/old setup --new-cluster");

    let token = a.run("ringrift-p2p invite --quiet");
    for machine in &site.machines[1..] {
        machine.run(&format!("/tmp/dist/old setup --join {token}"));
    }
    site
}

fn upgrade(site: &Site) {
    for machine in &site.machines {
        machine.run(SETUP);
        machine.wait_until("ringrift-p2p leader");
    }
}
