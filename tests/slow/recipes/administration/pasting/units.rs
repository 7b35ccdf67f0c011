//! The recipe "Units on the leader".

use super::super::units::RECIPE;
use super::super::{package, recipe_commands};
use super::{
    Recipe, assert_refused, boot_with_mount, fail_each_command, reboot_with_mount, single_node,
    wait_until,
};
use crate::recipes::site::{CONFIG, SETUP, Site};
use support::systemd::machine::Machine;

fn recipe() -> Recipe {
    Recipe { blocks: vec![recipe_commands(RECIPE)], assert_complete: assert_restricted }
}

/// Boots a machine that already follows the recipe.
fn restricted_node() -> Site {
    let site = single_node();
    package::install(&site);
    site.paste_everywhere(&recipe_commands(RECIPE));
    site
}

/// Stops the node, runs `script`, and checks that no unit is left. The node must then start again.
fn assert_stopped_without_node(machine: &Machine, script: &str) {
    machine.run(&format!(
        "systemctl stop ringrift-p2p
         {script}
         if systemctl is-active myapp worker; then false; fi
         systemctl start ringrift-p2p"
    ));
}

fn assert_restricted(machine: &Machine) {
    wait_until(machine, "systemctl is-active myapp; systemctl is-active worker");
    assert_stopped_without_node(machine, "systemctl start myapp worker");
    wait_until(machine, "systemctl is-active myapp");
}

#[test(part = "recipes")]
fn units_survive_failed_commands() {
    let site = single_node();
    package::install(&site);
    site.run_everywhere("systemctl disable --now myapp");
    fail_each_command(site, &recipe(), |machine| {
        assert_stopped_without_node(machine, "");
        wait_until(machine, "ringrift-p2p status --check; ringrift-p2p check");
    });
}

/// The second run releases `worker`, which must not be left running.
#[test(part = "recipes")]
fn changed_units_survive_failed_commands() {
    let recipe = Recipe {
        blocks: vec![recipe_commands(RECIPE).replace("myapp worker", "myapp")],
        assert_complete: |machine| {
            wait_until(machine, "systemctl is-active myapp");
            machine.assert_fails("systemctl is-active worker", "inactive");
            assert_eq!(machine.run("systemctl show -P DropInPaths worker"), "");
        },
    };
    fail_each_command(restricted_node(), &recipe, |machine| {
        assert_stopped_without_node(machine, "systemctl start myapp");
        wait_until(machine, "systemctl is-active myapp");
    });
}

#[test(part = "recipes")]
fn units_survive_a_reboot_with_a_mount() {
    let site = boot_with_mount("/usr/local");
    site.run_everywhere(&format!("{SETUP} --new-cluster"));
    package::install(&site);
    reboot_with_mount(site, &recipe());
}

#[test(part = "recipes")]
fn script_refuses_a_node_with_its_own_user() {
    let site = Site::boot(1);
    let machine = &site.machines[0];
    package::install(&site);
    machine.run("install /tmp/dist/ringrift-p2p /usr/bin");
    assert_refused(machine, &recipe_commands(RECIPE), "no node");

    machine
        .run(&format!("rm /usr/bin/ringrift-p2p; {SETUP} --new-cluster --user admin -- sleep 600"));
    assert_refused(machine, &recipe_commands(RECIPE), "Give each unit a lock");
}

#[test(part = "recipes")]
fn script_refuses_units_that_it_cannot_restrict() {
    let site = restricted_node();
    let machine = &site.machines[0];
    machine.run(
        r"cd /etc/systemd/system
          printf '[Service]\nExecStart=/bin/true\n' | tee /srv/linked.service /srv/linked@.service >early.service
          printf '[Unit]\nBefore=network.target\n' >>early.service
          printf '[Socket]\nListenStream=/run/early\n' >early.socket
          systemctl link /srv/linked.service /srv/linked@.service
          systemctl mask masked
          systemctl add-wants multi-user.target early.service
          systemctl daemon-reload",
    );

    for (unit, remedy) in [
        ("missing", "correct its name"),
        ("masked", "unmask"),
        ("--help", "correct its name"),
        ("linked", "Replace it with a copy"),
        ("linked@1", "Replace it with a copy"),
        ("early.socket", "starts before the node"),
        ("early", "starts before the node"),
    ] {
        assert_refused(machine, &recipe_commands(RECIPE).replace("worker", unit), remedy);
    }

    machine.run("echo 'logger started' >>/usr/local/bin/leader-units");
    assert_refused(machine, &recipe_commands(RECIPE), "logger started");
    assert_restricted(machine);
}

#[test(part = "recipes")]
fn script_refuses_other_hooks_until_they_call_it() {
    let site = single_node();
    let machine = &site.machines[0];
    package::install(&site);
    machine.run(&format!("cp {CONFIG} /tmp/plain.yaml"));
    let set_hooks = |hooks: &str| {
        machine.run(&format!("cat /tmp/plain.yaml - >{CONFIG} <<'END'\n{hooks}\nEND"));
    };

    for hooks in [
        "hooks: {on_gain: [/bin/true]}",
        "hooks.on_gain: [/usr/local/bin/leader-units, start]",
        "hooks:\n  on_gain:\n  - systemctl\n  - start\n  - myapp\n  on_lose: [systemctl, stop, myapp]",
        "hooks:\n  on_gain: [systemctl, start, myapp, worker, other]\n  on_lose: [systemctl, stop, myapp, worker, other]",
        "hooks: {on_gain: [/usr/local/bin/ringrift-p2p, status], on_lose: [/usr/local/bin/ringrift-p2p, status]}",
    ] {
        set_hooks(hooks);
        assert_refused(
            machine,
            &recipe_commands(RECIPE),
            "on_lose: [/usr/local/bin/leader-units, stop]",
        );
    }

    machine.install("own-hook", "exec /usr/local/bin/leader-units $1");
    for hooks in [
        "hooks:\n  on_gain: [/usr/local/bin/leader-units, start]\n  on_lose: [sh, -c, \"echo\\nleader-units stop\"]",
        "hooks: {on_gain: [/usr/local/bin/own-hook, start], on_lose: [own-hook, stop]}",
        "hooks:\n  grace: 2s",
    ] {
        set_hooks(hooks);
        recipe().apply(machine);
    }
}

#[test(part = "recipes")]
fn script_keeps_edits_of_root_conf() {
    const DROP_IN: &str = "systemd/system/ringrift-p2p.service.d/root.conf";
    let site = restricted_node();
    let machine = &site.machines[0];
    machine.run(&format!(
        "install -D -m 644 /usr/local/lib/{DROP_IN} /etc/{DROP_IN}
         echo ProtectHome=no >>/etc/{DROP_IN}"
    ));

    // The first run moves the copy from `/etc`, and the second finds it in its new place.
    for _ in 0..2 {
        recipe().apply(machine);
        assert_eq!(machine.run("systemctl show -P ProtectHome ringrift-p2p"), "no");
    }
}

/// The refusal of a unit that starts before the node recommends these settings.
#[test(part = "recipes")]
fn script_accepts_a_mount_and_a_socket_that_follow_its_advice() {
    let mut site = single_node();
    package::install(&site);
    let machine = &mut site.machines[0];
    machine.run(
        r"cd /etc/systemd/system
          printf '[Mount]\nWhat=tmpfs\nWhere=/data\nType=tmpfs\n' >data.mount
          printf '[Socket]\nListenStream=/run/myapp\n' >myapp.socket
          systemctl daemon-reload",
    );
    let commands = recipe_commands(RECIPE).replace("myapp worker", "data.mount myapp.socket myapp");

    assert_refused(machine, &commands, "nofail");
    machine.run("echo Options=nofail >>/etc/systemd/system/data.mount; systemctl daemon-reload");
    assert_refused(machine, &commands, "DefaultDependencies=no");
    machine.run(
        r"printf '[Unit]\nDefaultDependencies=no\n' >>/etc/systemd/system/myapp.socket
          systemctl daemon-reload",
    );
    machine.paste(&commands);

    let all_active =
        "mountpoint /data; systemctl is-active myapp.socket; systemctl is-active myapp";
    wait_until(machine, all_active);
    machine.reboot();
    wait_until(machine, all_active);
    machine.run("systemctl stop ringrift-p2p; ! systemctl is-active data.mount myapp.socket myapp");
}
