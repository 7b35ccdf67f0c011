//! The coordinator of `docs/fleet.md`, which runs under `setup --user NAME -- COMMAND`.

use super::copies::{Copies, process_file};
use super::locks::undo_edit;
use super::package::{self, MYAPP};
use super::routine::{Administrator, Placement, Program, add_override};
use crate::recipes::site::{SETUP, Site};
use support::documents::Markdown;
use support::systemd::coordinator::{self, SETUP_ARGUMENTS};

const START: &str = "/home/coordinator/start";

fn is_coordinator(pid: u32) -> bool {
    process_file(pid, "cmdline").ends_with("coordinator.py\0")
}

#[test(part = "recipes")]
fn coordinator_survives_administration() {
    let site = Site::boot(3);
    for machine in &site.machines {
        coordinator::install(machine);
        // Without a network, the coordinator has less than a second to save.
        machine.run("sed -i s/SAVE_SECONDS=2/SAVE_SECONDS=0/ /home/coordinator/.env");
    }
    package::install_running(&site, &format!("runuser -u coordinator {START}"));
    site.paste_everywhere(&Markdown::read("docs/recipes.md").block_with("sh", "systemctl mask"));
    site.create_cluster(SETUP_ARGUMENTS, "");

    let copies = Copies::watch(&site, is_coordinator);
    let mut administrator = Administrator::new(site, copies, Placement::Leader);
    administrator.run_routine(&Program { command: START, ..MYAPP });
    administrator.restart("ringrift-p2p");
    administrator.run(SETUP);

    administrator.run(&add_override("ringrift-p2p", "Environment=DEBUG=1"));
    administrator.run(&undo_edit("ringrift-p2p"));

    // The manual states this limit, and its repair.
    administrator.site.run_everywhere("systemctl revert ringrift-p2p");
    administrator.run(&format!("{SETUP} {SETUP_ARGUMENTS}"));
    administrator.fail_over();
}
