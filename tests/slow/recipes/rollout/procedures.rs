//! `rollout config` and `rollout key`.

use std::fs;

use super::{
    CONFIG, HEALTH_CHECK, SETUP, Site, attempt, documented, edit_copy, enable_ssh,
    start_coordinator, status_field, total_starts, wait_until_serving,
};
use support::bridge::SUBNET_PREFIX;
use support::harness::needs;
use support::releases::{PREVIOUS_RELEASE, previous_binary};

const NEW_SETTING: &str = "$a voters_replace_after: 20m";

#[test(part = "systemd")]
fn setting_and_key_reach_every_machine() {
    let site = Site::boot(3);
    start_coordinator(&site, HEALTH_CHECK);
    let [a, b, c] = &site.machines[..] else { unreachable!() };
    needs(&["setfacl"]);
    a.paste("printf 'Host c\\n  ProxyJump b\\n' >>.ssh/config");
    a.paste("printf '  ControlMaster auto\\n  ControlPath ~/.ssh/master\\n  ControlPersist 1m\\n' >>.ssh/config");
    c.run(&format!("chgrp coordinator {CONFIG}; chmod 640 {CONFIG}; rm ~admin/agents"));
    c.run(&format!("setfacl -m user:admin:r {CONFIG}"));
    let starts = total_starts(&site);

    edit_copy(a, "s/8000/8080/");
    let (status, output) = attempt(&site, &documented("rollout config", ""));
    assert!(status == 75 && output.contains("a: the new health check fails"), "{output}");
    site.run_everywhere(&format!(
        "grep 8000 {CONFIG}; ! ls -A /etc/ringrift | grep -E 'rollout|previous'"
    ));

    edit_copy(a, NEW_SETTING);
    a.paste("chmod 600 distributed_hosts.yaml");
    let (status, output) = attempt(&site, &documented("rollout config", ""));
    assert!(status == 75 && output.contains("every user on a and b could read it"), "{output}");

    a.paste("chmod o+r distributed_hosts.yaml");
    let (status, output) =
        attempt(&site, "ringrift-p2p rollout config <(cat distributed_hosts.yaml)");
    assert!(status == 75 && output.contains("every user on a and b could read it"), "{output}");

    a.paste(&format!("ssh-agent {}", documented("rollout config", "")));
    assert_eq!(total_starts(&site), starts + 1);
    site.run_everywhere(&format!("grep 20m {CONFIG}; ! grep 20m {CONFIG}.previous"));
    site.run_everywhere("! ls -A /etc/ringrift | grep rollout");
    assert_eq!(c.run(&format!("stat -c '%G %a' {CONFIG}; cat ~admin/agents")), "coordinator 640");
    c.run(&format!("getfacl {CONFIG} | grep -x user:admin:r--"));
    a.run("test ! -e ~admin/.ssh/master");

    let term = status_field(a, ".term");
    // The three sessions need more descriptors than this.
    let output = a.paste(&format!("ulimit -Sn 14\n{}", documented("rollout key", "a b c")));
    let key = a.run("tail -n 1 ~admin/new.key");
    assert!(!output.contains(&key), "{output}");
    for machine in &site.machines {
        assert_eq!(machine.run("grep -v '^#' /etc/ringrift/keys"), key);
        machine.run(&format!("! journalctl | grep {key}"));
        machine.wait_until("curl -s localhost:8770/status | jq -en 'input | .problems == []'");
    }
    assert_eq!((status_field(a, ".term"), total_starts(&site)), (term, starts + 1));

    for command in ["config", "key"] {
        b.wait_until(&format!(
            r#"[ $(journalctl -u ringrift-p2p | grep -c 'admin command.*rollout {command} .*user="admin"') = 1 ]"#
        ));
    }
}

#[test(part = "recipes")]
fn undo_can_be_repeated() {
    let site = Site::boot(3);
    site.create_cluster("", "");
    enable_ssh(&site);
    let a = &site.machines[0];
    edit_copy(a, "$a # unwanted");
    a.paste(&documented("rollout config distributed", ""));

    for _ in 0..2 {
        a.paste(&documented(".previous", ""));
        site.run_everywhere(&format!("grep unwanted {CONFIG}.undone; ! grep unwanted {CONFIG}"));
    }
}

#[test(part = "recipes")]
fn piped_secret_reaches_machines_whose_file_was_made_private() {
    let site = Site::boot(3);
    site.create_cluster("", "");
    enable_ssh(&site);
    let a = &site.machines[0];
    edit_copy(a, "$a # old secret");
    a.paste(&documented("rollout config distributed", ""));

    edit_copy(a, &format!("{NEW_SETTING} # new secret"));
    for machine in &site.machines {
        machine.paste(&documented("chgrp", ""));
    }
    a.paste("ringrift-p2p rollout config <(cat distributed_hosts.yaml)");
    site.run_everywhere(&format!("grep 'new secret' {CONFIG}; ringrift-p2p leader"));
    site.run_everywhere("! runuser -u admin -- grep -rs secret /etc/ringrift | grep .");
}

#[test(part = "recipes")]
fn file_that_does_harm_is_taken_back() {
    needs(&["setfacl"]);
    let site = Site::boot(3);
    start_coordinator(&site, HEALTH_CHECK);
    let [a, b, _] = &site.machines[..] else { unreachable!() };

    edit_copy(a, "s/8000/8080/");
    let (status, output) = attempt(&site, &documented("rollout config", "--force"));
    assert!(status == 69 && output.contains("The previous file is back"), "{output}");
    site.run_everywhere(&format!("grep 8000 {CONFIG}"));
    wait_until_serving(&site);

    // `check` cannot foresee this failure.
    b.run(&format!(
        "mkdir -p /etc/systemd/system/ringrift-p2p.service.d
         printf '[Service]\\nExecStartPre=sh -c \"! grep 20m {CONFIG}\"\\n' \\
             >/etc/systemd/system/ringrift-p2p.service.d/test.conf
         systemctl daemon-reload"
    ));
    b.run(&format!(
        "cd /etc/ringrift; echo '# secret' >old; chown coordinator old; chmod 600 old
         setfacl -m user:admin:r old; mv old {CONFIG}.previous"
    ));
    let describe_previous = format!("cat {CONFIG}.previous; getfacl -p {CONFIG}.previous");
    let previous = b.run(&describe_previous);
    edit_copy(a, NEW_SETTING);
    let (status, output) = attempt(&site, &documented("rollout config", ""));
    assert!(status == 69 && output.contains("b does not start"), "{output}");
    assert_eq!(b.run(&describe_previous), previous);
    site.run_everywhere(&format!("! grep 20m {CONFIG}"));
    site.run_everywhere("ringrift-p2p leader");
}

#[test(part = "recipes")]
fn killed_rollout_is_finished_and_a_service_keeps_its_holder() {
    let site = Site::boot(4);
    site.create_cluster("", "");
    enable_ssh(&site);
    let [a, b, c, d] = &site.machines[..] else { unreachable!() };
    for machine in [b, c] {
        machine.run("ringrift-p2p lock web --health true --install");
    }
    d.run("ringrift-p2p drain");
    a.wait_until("curl -s localhost:8770/locks | jq -en 'input | .services[0].successor'");

    // The second rollout starts while the first is suspended.
    edit_copy(a, NEW_SETTING);
    let command = documented("rollout config", "");
    let output = a.paste(&format!(
        "{command} >first 2>&1 &
         until grep -q drained first; do sleep 0.01; done
         kill -STOP $!
         {command} || echo \"second: $?\"
         kill -KILL $!"
    ));
    assert!(
        output.contains("another rollout is running") && output.contains("second: 75"),
        "{output}"
    );

    a.paste(&command);
    site.run_everywhere(&format!("grep 20m {CONFIG}; ! journalctl | grep 'lock expired'"));
    let drains = r#"[.problems[] | select(.code == "drained")] | length"#;
    assert_eq!([a, d].map(|machine| status_field(machine, drains)), ["0", "1"]);
}

#[test(part = "recipes")]
fn previous_release_is_encrypted_and_gets_a_command_as_its_check() {
    let site = Site::boot(3);
    let [a, b, _] = &site.machines[..] else { unreachable!() };
    let hosts = format!("a: {SUBNET_PREFIX}1, b: {SUBNET_PREFIX}2, c: {SUBNET_PREFIX}3");
    for machine in &site.machines {
        fs::copy(previous_binary(), machine.shared_path("previous")).unwrap();
        machine.run(&format!(
            "printf 'voters: [a, b, c]\\nhosts: {{{hosts}}}\\n' >/tmp/hosts.yaml
             echo \"SECRET='two words'\" >/etc/default/ringrift-p2p
             install -D previous /tmp/previous/ringrift-p2p
             /tmp/previous/ringrift-p2p setup --config /tmp/hosts.yaml"
        ));
    }
    enable_ssh(&site);
    site.wait_leader();
    let roll_out = |command: &str, arguments: &str| {
        let program = SETUP.trim_end_matches(" setup");
        attempt(
            &site,
            &documented(command, arguments)
                .replace("ringrift-p2p rollout", &format!("{program} rollout")),
        )
    };

    let (status, output) = roll_out("rollout key", "a b c");
    assert!(status == 0 && output.contains("not encrypted yet"), "{output}");
    for (_, settings) in output.lines().filter_map(|line| line.split_once(". gossip: ")) {
        edit_copy(a, &format!("1i gossip: {settings}\n/^gossip/d"));
        let (status, output) = roll_out("rollout config", "");
        assert_eq!(status, 0, "{output}");
    }
    assert_eq!(
        status_field(b, "[.version, .gossip.plaintext]"),
        format!(r#"["{PREVIOUS_RELEASE}","deny"]"#)
    );

    // The check must run with the node's user, variables and private /tmp.
    let check =
        r#"[ "$SECRET" = "two words" ] && [ "$(id -un)" = ringrift-p2p ] && [ ! -e /tmp/dist ]"#;
    for machine in &site.machines {
        machine.install("check", &format!("{check} && [ \"$1\" != \"$RINGRIFT_NODE_ID\" ]"));
    }
    edit_copy(a, "$a health.command: [/usr/local/bin/check, b]");
    let (status, output) = roll_out("rollout config", "");
    assert_eq!((status, output.matches("health check fails").count()), (75, 1), "{output}");
    edit_copy(a, "$a health.command: [/usr/local/bin/check]");
    let (status, output) = roll_out("rollout config", "");
    assert_eq!(status, 0, "{output}");
}
