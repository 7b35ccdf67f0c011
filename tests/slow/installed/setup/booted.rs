//! `setup` under a real systemd.

use std::fs;
use tempfile::TempDir;

use super::{CONFIG, PROGRAM, require_tools};
use support::bridge::bridged_hosts;
use support::documents::Markdown;
use support::releases::previous_binary;
use support::systemd::machine::Machine;

pub(super) const SETUP: &str = "/tmp/dist/ringrift-p2p setup";

/// Creates the contents of `/tmp/dist`, with the binary under test.
pub(super) fn binaries() -> TempDir {
    require_tools();
    let directory = tempfile::tempdir().unwrap();
    fs::copy(PROGRAM, directory.path().join("ringrift-p2p")).unwrap();
    directory
}

/// Like [`binaries`], and adds the previous release as `old`.
pub(super) fn binaries_with_previous_release() -> TempDir {
    let directory = binaries();
    fs::copy(previous_binary(), directory.path().join("old")).unwrap();
    directory
}

#[test(part = "systemd")]
fn hardened_machine_is_repaired_and_purged() {
    let (binaries, (_hub, nets)) = (binaries(), bridged_hosts(1));
    let a = Machine::boot("a", &nets[0], binaries.path());
    a.run("echo 'Defaults secure_path = /sbin:/bin:/usr/sbin:/usr/bin' >/etc/sudoers");
    let find_leftovers =
        "find /etc /usr/bin /usr/local /var/lib /run -name '*ringrift*' -o -name 'p2p_*'
                  ! grep ringrift /etc/passwd /etc/group";
    assert_eq!(a.run(find_leftovers), "");
    assert!(
        a.run(&format!("umask 027; {SETUP}")).contains("a is the leader of a single-node cluster")
    );
    a.run("PATH=/sbin:/bin:/usr/sbin:/usr/bin ringrift-p2p invite");
    assert!(a.run(SETUP).starts_with("Already up to date."));

    // Root can read the key, but the service cannot.
    a.run("chown root /etc/ringrift/keys");
    a.assert_fails("ringrift-p2p check", "/etc/ringrift/keys");
    a.assert_fails(&format!("systemctl stop ringrift-p2p; {SETUP}"), "/etc/ringrift/keys");
    a.run(&format!("chown ringrift-p2p /etc/ringrift/keys; {SETUP}; ringrift-p2p check"));
    let unprivileged = "setpriv --reuid nobody --regid nogroup --clear-groups ringrift-p2p";
    assert!(a.run(&format!("cd /; {unprivileged} check")).contains("was not checked"));
    a.assert_fails(&format!("cd /; {unprivileged} setup"), "run the command with sudo");
    a.install("no-op", "");
    let install_hook = format!("cp /usr/local/bin/no-op /root/hook; cp {CONFIG} /root; cd /root");
    let edit_config = "echo 'hooks: {on_gain: [/root/hook]}' >>distributed_hosts.yaml";
    a.assert_fails(
        &format!("{install_hook}; {edit_config}; ringrift-p2p check -c distributed_hosts.yaml"),
        "ProtectHome",
    );

    // The documented procedure refuses the file with the unreachable hook, and applies it once the
    // hook is corrected.
    let procedure = Markdown::read("docs/changes.md").block_with("sh", "check --config");
    let procedure = format!(
        "umask 027; cd /root
{procedure}"
    );
    a.assert_fails(&procedure, "ProtectHome");
    a.run(&format!("! grep /root/hook {CONFIG}"));
    a.run("sed -i 's,/root/hook,/bin/true,' /root/distributed_hosts.yaml");
    a.run(&format!("{procedure} cmp {CONFIG} distributed_hosts.yaml"));
    assert!(!a.run("ringrift-p2p status").contains("has changed"));

    a.run(
        "mkdir /etc/systemd/system/ringrift-p2p.service.d
         ringrift-p2p example run-as-root.conf >/etc/systemd/system/ringrift-p2p.service.d/root.conf
         systemctl daemon-reload; systemctl restart ringrift-p2p",
    );
    a.wait_until("ringrift-p2p leader");

    a.run("ringrift-p2p setup --remove --purge");
    assert_eq!(a.run(find_leftovers), "");
}

#[test(part = "systemd")]
fn purge_stops_the_address_helper_and_can_be_repeated() {
    let (binaries, (_hub, nets)) = (binaries(), bridged_hosts(1));
    let a = Machine::boot("a", &nets[0], binaries.path());
    // Two services of the node's user: a stand-in for the helper, and one unknown to `setup`.
    a.run(
        "cd /etc/systemd/system
         printf '[Service]\\nUser=ringrift-p2p\\nType=exec\\nExecStart=/bin/sleep 600\\n' >other.service
         printf '[Install]\\nWantedBy=multi-user.target\\n' | cat other.service - >ringrift-address@.service
         systemctl daemon-reload",
    );
    assert!(!a.run(SETUP).contains("ringrift-address"), "the administrator's helper is kept");
    a.run("systemctl enable --now ringrift-address@10.99.0.100; systemctl start other");
    a.assert_fails("ringrift-p2p setup --remove --purge", "run the same command to continue");
    a.run("systemctl stop other; mv /usr/sbin/userdel /root");
    a.assert_fails("ringrift-p2p setup --remove --purge", "cannot run userdel");

    // A plain `su` keeps the user's PATH.
    a.run("mv /root/userdel /usr/sbin");
    a.run("PATH=/usr/local/bin:/usr/bin:/bin ringrift-p2p setup --remove --purge");
    let leftovers = a.run(
        "find /etc /usr/bin /usr/local /var/lib -name '*ringrift*'
         ! grep ringrift /etc/passwd /etc/group",
    );
    assert_eq!(leftovers, "/etc/systemd/system/ringrift-address@.service");
}

#[test(part = "systemd")]
fn upgraded_machine_holds_the_leaders_address_with_one_binary() {
    let (binaries, (_hub, nets)) = (binaries_with_previous_release(), bridged_hosts(1));
    let a = Machine::boot("a", &nets[0], binaries.path());
    a.run("/tmp/dist/old setup");
    let install = "/tmp/dist/ringrift-p2p lock idle --install -- sleep 600";
    a.run(&format!("echo 'address: 10.99.0.100' >>{CONFIG}; {SETUP}; {install}"));
    a.run("systemctl enable --now ringrift-address@10.99.0.100");
    a.wait_until("ip address show eth0 | grep 10.99.0.100");
    a.run("systemctl reload ringrift-p2p");

    // The next upgrade restarts the helper, but not the locks.
    let pid = |unit| a.run(&format!("systemctl show -P MainPID ringrift-{unit}"));
    let lock = pid("lock@idle");
    a.run(&format!("echo >>/tmp/dist/ringrift-p2p; {SETUP}"));
    a.run(&format!("cmp /proc/{}/exe /tmp/dist/ringrift-p2p", pid("address@10.99.0.100")));
    a.wait_until("ip address show eth0 | grep 10.99.0.100");
    assert_eq!(pid("lock@idle"), lock);

    a.run("ringrift-p2p setup --remove; ! ip address show eth0 | grep 10.99.0.100");
    assert_eq!(a.run("find /etc/systemd /usr/local -name '*ringrift*'"), "");
}

#[test(part = "systemd")]
fn setup_upgrades_what_install_sh_has_installed() {
    let (binaries, (_hub, nets)) = (binaries_with_previous_release(), bridged_hosts(1));
    let a = Machine::boot("a", &nets[0], binaries.path());
    // The files of `install.sh`.
    a.run(
        "/tmp/dist/old setup
         mv /usr/local/bin/ringrift-p2p /usr/bin
         sed -i s,/usr/local/bin/ringrift-p2p,/usr/bin/ringrift-p2p, /etc/systemd/system/ringrift-*.service
         rm /etc/ringrift/made-by-setup
         systemctl daemon-reload; systemctl restart ringrift-p2p",
    );
    a.run(SETUP);
    a.run("cmp /proc/$(systemctl show -P MainPID ringrift-p2p)/exe /tmp/dist/ringrift-p2p");
    a.assert_fails(&format!("{SETUP} --address 10.99.0.9"), "change `hosts.a.address` there");
}

#[test(part = "systemd")]
fn one_command_replaces_a_leader_renames_a_voter_or_adds_a_clone() {
    let (binaries, (_hub, nets)) = (binaries(), bridged_hosts(4));
    let [a, b, c, d] = [0, 1, 2, 3]
        .map(|index| Machine::boot(["a", "b", "c", "d"][index], &nets[index], binaries.path()));
    let join = |inviter: &Machine| {
        format!("{SETUP} --join {}", inviter.run("ringrift-p2p invite --quiet"))
    };
    a.run(SETUP);
    b.run(&join(&a));
    assert!(c.run(&format!("{} --witness", join(&a))).contains("c never leads"));
    let replaced = d.run(&format!("{} --replace a", join(&b)));
    assert!(
        replaced
            .contains("d has replaced a. The voters are b, c and d: the cluster survives the loss"),
        "{replaced}"
    );
    assert!(a.run("ringrift-p2p setup --remove --purge").contains("remove the user"));
    b.wait_until("! curl -s localhost:8770/sd | grep 10.99.0.1");

    let renamed = d.run(&format!("{} --node e", join(&b)));
    assert!(renamed.contains("e has replaced d. The voters are b, c and e:"), "{renamed}");
    assert!(!c.run(&format!("{SETUP} --witness=false")).contains("never leads"));

    // A clone of b's image, whose machine ID was regenerated.
    let image = b.run("tar -cz -C / etc/ringrift var/lib/ringrift-p2p 2>/dev/null | base64 -w0");
    a.run(&format!("echo {image} | base64 -d | tar -xz -C /; hostname f"));
    a.run("sed -i 's/\"machine_id\": \"./\"machine_id\": \"x/' /etc/ringrift/node.json");
    a.assert_fails("/tmp/dist/ringrift-p2p run", "this disk was set up on another machine");
    a.run("systemd-sysusers - <<<'u ringrift-p2p -'; chown ringrift-p2p /etc/ringrift/keys");
    assert!(a.run(&join(&b)).contains("f has joined. The voters are b, c and e:"));
}

/// A witness cannot succeed the leader, so nobody carries out the leader's removal.
#[test(part = "systemd")]
fn pending_removal_is_not_reported_as_a_replacement() {
    let (binaries, (_hub, nets)) = (binaries(), bridged_hosts(2));
    let a = Machine::boot("a", &nets[0], binaries.path());
    let b = Machine::boot("b", &nets[1], binaries.path());
    a.run(&format!("{SETUP} --new-cluster"));

    let token = a.run("ringrift-p2p invite --quiet");
    let output = b.run(&format!("{SETUP} --join {token} --witness --replace a"));
    assert!(output.contains("The voters are a and b"), "{output}");
    assert!(output.contains("the removal of a is pending"), "{output}");
    assert!(!output.contains("has replaced"), "{output}");
}

#[test(part = "systemd")]
fn check_and_setup_see_the_labels_of_the_service() {
    let (binaries, (_hub, nets)) = (binaries(), bridged_hosts(1));
    let a = Machine::boot("a", &nets[0], binaries.path());
    let set = |line: &str| a.run(&format!("echo '{line}' >>/etc/default/ringrift-p2p"));
    set("RINGRIFT_LABELS=role=old zone=x");
    let output = a.run(&format!("{SETUP} --new-cluster --label role=new 2>&1"));
    assert!(output.contains("starts with RINGRIFT_LABELS"), "{output}");
    assert!(a.run("RINGRIFT_LABELS=in-shell ringrift-p2p check").contains("the label `role`"));

    set("RINGRIFT_LABELS=gpu-type=a100");
    a.assert_fails("ringrift-p2p check", "gpu-type");
    set("RINGRIFT_OPTIONS=--label role=new");
    a.run("ringrift-p2p check");
    assert!(!a.run(&format!("{SETUP} --label role=new 2>&1")).contains("no effect"));
    set("RINGRIFT_OPTIONS=--label cpu-type=arm");
    a.assert_fails("ringrift-p2p check", "cpu-type");
}

#[test(part = "systemd")]
fn check_accepts_labels_in_any_syntax_of_systemd() {
    let (binaries, (_hub, nets)) = (binaries(), bridged_hosts(1));
    let a = Machine::boot("a", &nets[0], binaries.path());
    a.run(&format!("{SETUP} --new-cluster; mkdir /etc/systemd/system/ringrift-p2p.service.d"));

    for (variables, options) in [
        ("RINGRIFT_LABELS=role=worker,\\\ngpu=h100", ""),
        ("RINGRIFT_LABELS=\"role=worker,\n  gpu=h100\"", ""),
        ("RINGRIFT_OPTIONS=--label \\\ngpu=h100", "$RINGRIFT_OPTIONS"),
        ("LABEL=gpu=h100", "--label=${LABEL}"),
        ("KEY=gpu\nVALUE=h100", "--label ${KEY}=${VALUE}"),
        ("", "--label \"owner=Bob's lab\" --label gpu=h100"),
    ] {
        a.run(&format!(
            "cat >/etc/default/ringrift-p2p <<'END'\n{variables}\nEND
             cat >/etc/systemd/system/ringrift-p2p.service.d/labels.conf <<'END'
             [Service]
             ExecStart=
             ExecStart=/usr/local/bin/ringrift-p2p run {options}\nEND
             systemctl daemon-reload; systemctl restart ringrift-p2p"
        ));
        a.wait_until("ringrift-p2p members --label gpu=h100 | grep h100");

        let output = a.run("ringrift-p2p check");
        let is_checked = !options.contains("--label");
        assert_eq!(
            !output.contains("were not checked"),
            is_checked,
            "{variables} {options}: {output}"
        );
    }
}

/// The part `debian-13` repeats this with a newer systemd.
#[test(part = "systemd")]
fn check_warns_of_the_variables_that_systemd_ignores() {
    const VARIABLES: &str = "\u{feff}TEST_MARKED=secret
TEST_QUOTED='secret
export TEST_INSIDE=secret'
TEST_CONTINUED=secret\\
export TEST_JOINED=secret
export TEST_EXPORTED=secret
export PATH=$PATH:/opt/bin";
    let (binaries, (_hub, nets)) = (binaries(), bridged_hosts(1));
    let a = Machine::boot("a", &nets[0], binaries.path());
    a.run(&format!("{SETUP} --new-cluster"));
    a.run(&format!("cat >/etc/default/ringrift-p2p <<'END'\n{VARIABLES}\nEND"));

    let received = a.run(
        "systemctl restart ringrift-p2p
         grep -zo '^TEST_[A-Z]*' /proc/$(systemctl show -P MainPID ringrift-p2p)/environ | sort -z | xargs -0",
    );
    assert_eq!(received, "TEST_CONTINUED TEST_QUOTED");

    let assert_warns = |output: &str| {
        let warnings = output.split("systemd ignores ").skip(1);
        let names: Vec<_> = warnings.filter_map(|text| text.split_whitespace().next()).collect();
        assert_eq!(names, ["TEST_MARKED", "TEST_EXPORTED", "PATH"], "{output}");
        assert!(!output.contains("secret") && output.contains("expand"), "{output}");
        assert!(output.contains("`lock` first, and the node last"), "{output}");
    };
    assert_warns(&a.run("ringrift-p2p check"));

    // The ignored PATH is the reason why this hook is not found.
    a.run(&format!(
        "install -D /bin/sh /opt/bin/hook
         {{ cat {CONFIG}; echo 'hooks: {{on_gain: [hook]}}'; }} >/tmp/new.yaml"
    ));
    assert_warns(&a.run("ringrift-p2p check -c /tmp/new.yaml && exit 1; [ $? = 64 ]"));

    // A unit that does not name the file may source it instead.
    a.run(
        "mkdir /etc/systemd/system/ringrift-p2p.service.d
         printf '[Service]\\nEnvironmentFile=\\n' >/etc/systemd/system/ringrift-p2p.service.d/own.conf
         systemctl daemon-reload",
    );
    assert!(!a.run("ringrift-p2p check").contains("systemd ignores"));
}
