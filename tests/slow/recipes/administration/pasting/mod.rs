//! Pastes each recipe that writes a drop-in or can lose data, on one machine where something is amiss.
//!
//! - [`fail_each_command`] makes each command that changes the machine fail in turn.
//! - [`reboot_with_mount`] makes `/usr/local` a mount, which systemd lacks when it loads units at boot.
//!
//! The modules also test what their recipe refuses.

mod containers;
mod firewall;
mod locks;
mod orchestrator;
mod redis;
mod units;

use super::single_node;
use crate::recipes::site::Site;
use support::systemd::machine::Machine;

/// Puts `shim.sh` in front of every program, except shells and those that only read.
const INSTALL_SHIMS: &str = "
chmod 755 /opt/shim.sh
mkdir /opt/shims
cd /opt/shims
shopt -s nullglob
for program in /usr/{,local/}{,s}bin/*; do
    [ -L ${program##*/} ] || ln -s /opt/shim.sh ${program##*/}
done
rm -f bash sh sudo
rm -f basename cut findmnt grep id realpath redis-check-rdb sed sleep tail test tr
";

/// Lists the files that recipes write, with their modes and checksums.
const LIST_FILES: &str = r"
find /etc/{needrestart,redis,ringrift,systemd/system} /usr/local/{bin,lib/systemd} /home/coordinator \
    ! -type d -size -100k -printf '%p %m %u %l' -exec sh -c 'cksum <$0 || echo' {} \; 2>/dev/null | sort
";

/// Lists the drop-ins that exist in both directories.
const LIST_DUPLICATES: &str = "
find {/etc,/usr/local/lib}/systemd/system -name '*.conf' -printf '%P\n' 2>/dev/null | sort | uniq -d
";

/// A recipe, and what it must achieve.
struct Recipe {
    blocks: Vec<String>,
    /// Checks that the work runs under the recipe's control.
    assert_complete: fn(&Machine),
}

impl Recipe {
    #[track_caller]
    fn apply(&self, machine: &Machine) {
        machine.paste(&self.blocks.concat());
        (self.assert_complete)(machine);
        assert_eq!(machine.run(LIST_DUPLICATES), "", "these drop-ins exist twice");
    }

    /// Pastes every block, whatever the previous one printed, and makes the call `failing` fail.
    /// Returns the calls that can change the machine, each after the number of its occurrence.
    fn paste_with_shims(&self, machine: &Machine, failing: &str) -> Vec<String> {
        machine.run(&format!(
            "install -D -m 666 /dev/null /run/shims/calls
             echo Defaults secure_path=/opt/shims:/usr/local/bin:/usr/sbin:/usr/bin >/etc/sudoers.d/shims
             cat >/run/shims/failing <<'END'\n{failing}\nEND"
        ));
        let (succeeded, output) =
            machine.try_paste(&format!("PATH=/opt/shims:$PATH\n{}", self.blocks.concat()));
        assert!(succeeded || !failing.is_empty(), "{output}");

        machine.run("rm /etc/sudoers.d/shims");
        let calls = machine.run("awk '{ print ++count[$0], $0 }' /run/shims/calls");
        calls.lines().map(str::to_owned).collect()
    }
}

/// Boots a machine on which `directory` is a mount, as `/usr/local` is on openSUSE.
pub(super) fn boot_with_mount(directory: &str) -> Site {
    let site = Site::boot(1);
    site.machines[0].run(&format!(
        "mkdir -p /var/local-mount/{{bin,lib}}
         echo '/var/local-mount {directory} none bind 0 0' >/etc/fstab
         systemctl daemon-reload
         systemctl start $(systemd-escape --path --suffix mount {directory})"
    ));
    site
}

/// After each failure, `assert_safe` must hold as it did before, also after a reboot. Pasting the recipe
/// again must then leave the same files as an undisturbed run.
fn fail_each_command(mut site: Site, recipe: &Recipe, assert_safe: fn(&Machine)) {
    let machine = &mut site.machines[0];
    machine
        .run(&format!("cat >/opt/shim.sh <<'END'\n{}END{INSTALL_SHIMS}", include_str!("shim.sh")));
    machine.save_snapshot();

    machine.boot_snapshot();
    assert_safe(machine);
    let calls = recipe.paste_with_shims(machine, "");
    assert!(calls.len() >= 3, "the shims have missed the recipe: {calls:?}");
    (recipe.assert_complete)(machine);
    let expected_files = machine.run(LIST_FILES);

    for call in &calls {
        eprintln!("{}: failing {call}", std::thread::current().name().unwrap_or_default());
        machine.power_off();
        machine.boot_snapshot();
        assert_safe(machine);

        assert!(recipe.paste_with_shims(machine, call).contains(call), "{call} did not run");
        assert_safe(machine);
        machine.reboot();
        assert_safe(machine);

        recipe.apply(machine);
        assert_eq!(machine.run(LIST_FILES), expected_files, "after a failure of {call}");
    }

    // The recipe must also run again after it has succeeded.
    recipe.apply(machine);
    assert_eq!(machine.run(LIST_FILES), expected_files);
}

/// Applies a recipe on a machine from [`boot_with_mount`], once as it is, and once after a run that
/// saw no mount, whose drop-ins systemd no longer finds after a reboot.
fn reboot_with_mount(mut site: Site, recipe: &Recipe) {
    let machine = &mut site.machines[0];
    machine.save_snapshot();

    for was_applied_before_mount in [false, true] {
        machine.boot_snapshot();
        if was_applied_before_mount {
            machine.install("findmnt", "echo /");
            machine.paste(&recipe.blocks.concat());
            machine.run("rm /usr/local/bin/findmnt; ls /usr/local/lib/systemd/system/*.d/*.conf");
            machine.reboot();
        }

        recipe.apply(machine);
        machine.reboot();
        (recipe.assert_complete)(machine);
        machine.power_off();
    }
}

/// Like [`Machine::wait_until`], but polls slowly, because these tests wait for hundreds of elections.
#[track_caller]
fn wait_until(machine: &Machine, script: &str) {
    machine.wait_until(&format!("trap 'sleep 0.4' ERR\n{script}"));
}

/// Pastes commands that must fail with `remedy` in their output, and change no file.
#[track_caller]
fn assert_refused(machine: &Machine, commands: &str, remedy: &str) {
    let files = machine.run(LIST_FILES);
    let (succeeded, output) = machine.try_paste(commands);
    assert!(!succeeded && output.contains(remedy), "{commands}\n{output}");
    assert_eq!(machine.run(LIST_FILES), files, "{output}");
}
