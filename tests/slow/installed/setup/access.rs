//! Access control on a multi-user machine that `setup` has configured.

use ringrift_p2p::internals::peer::invitation::{Invitation, parse_keys, unix_minute};
use std::fs;
use std::time::SystemTime;

use super::machine::Machine;
use super::{CONFIG, PROGRAM, require_tools};
use support::bridge::bridged_hosts;
use support::harness::needs;
use support::systemd;

/// Runs a command as `nobody`, without any supplementary group.
const AS_NOBODY: &str = "env HOME=/tmp setpriv --reuid 65534 --regid 65534 --clear-groups";

#[test]
fn token_stays_off_the_command_line_and_admin_needs_the_group() {
    require_tools();
    needs(&["groupadd", "setpriv", "usermod"]);
    let (_hub, nets) = bridged_hosts(2);
    let [a, b] = [("a", &nets[0]), ("b", &nets[1])].map(|(name, net)| Machine::new(name, net));
    let _node_a = a.start(&a.run_ok("./ringrift-p2p setup --new-cluster"));
    a.wait_leader("a");

    let token = a.run_ok("ringrift-p2p invite --quiet --ttl 5m");
    let (keys, now) = (parse_keys(&a.run_ok("cat /etc/ringrift/keys")), SystemTime::now());
    let expiry = token.parse::<Invitation>().unwrap().secret.expiry_minute(&keys, now);
    assert!((4..=5).contains(
        &(expiry.expect("the token should be derived from the cluster key") - unix_minute(now))
    ));
    assert!(!a.run("ringrift-p2p invite --ttl 2h").0);

    // A missing token must not bootstrap a second cluster.
    for line in [
        "./ringrift-p2p setup --join - </dev/null",
        "env RINGRIFT_JOIN_TOKEN= ./ringrift-p2p setup",
    ] {
        assert!(!b.run(line).0, "{line}");
    }
    fs::write(b.shared_path("token"), token).unwrap();
    b.run_ok("env RINGRIFT_JOIN_TOKEN=$(cat token) ./ringrift-p2p setup --dry-run");
    let _node_b = b.start(&b.run_ok("./ringrift-p2p setup --join - <token"));
    b.wait_leader("a");
    let events = a.run_ok("ringrift-p2p events -n 1000");
    assert_eq!(events.matches("b at 10.99.0.2:8770 presented a join token").count(), 2, "{events}");

    assert!(b.run_ok(&format!("cat {CONFIG}")).contains("readers: [private]"));
    let resume = format!("{AS_NOBODY} ringrift-p2p resume --node a");
    let (succeeded, refusal) = b.run(&resume);
    assert!(
        !succeeded && refusal.contains("`sudo /usr/local/bin/ringrift-p2p resume --node a`"),
        "{refusal}"
    );
    assert!(refusal.contains("sudo usermod -aG ringrift-admin"), "{refusal}");
    b.wait_output(&format!("{AS_NOBODY} ringrift-p2p lock x -- echo locked"), "locked");
    b.run_ok("groupadd -f --system ringrift-admin");
    b.run_ok("usermod -aG ringrift-admin nobody");
    b.wait_output(&resume, "a may lead again");
}

#[test]
fn user_config_overrides_system_config() {
    require_tools();
    needs(&["setpriv"]);
    let (_hub, nets) = bridged_hosts(1);
    let a = Machine::new("a", &nets[0]);
    a.run_ok("./ringrift-p2p setup --new-cluster");
    a.run_ok("rm -f /etc/ringrift/node-id");
    let staging = "voters: [a]\nhosts: {a: {address: 127.0.0.1, port: 9770}}\n";
    fs::create_dir(a.shared_path("config")).unwrap();
    fs::write(a.shared_path("config/distributed_hosts.yaml"), staging).unwrap();
    assert!(a.run_ok("ringrift-p2p check --node a").contains("port 9770"));
    assert!(a.run_ok("ringrift-p2p check").contains("which does not list this node"));

    a.run_ok("install -D -m 644 config/distributed_hosts.yaml /var/tmp/u/.config/ringrift/distributed_hosts.yaml");
    a.run_ok("chmod 700 /etc/ringrift");
    let check = a.run_ok(&format!("{AS_NOBODY} env -C / HOME=/var/tmp/u ringrift-p2p check"));
    assert!(check.contains("/var/tmp/u/.config"), "{check}");
}

#[test(part = "systemd")]
fn booted_service_identifies_users_from_its_sandbox() {
    require_tools();
    let (binaries, (_hub, nets)) = (tempfile::tempdir().unwrap(), bridged_hosts(1));
    fs::copy(PROGRAM, binaries.path().join("ringrift-p2p")).unwrap();
    let a = systemd::machine::Machine::boot("a", &nets[0], binaries.path());
    a.run("/tmp/dist/ringrift-p2p setup --new-cluster");
    a.run("systemctl reload ringrift-p2p; ringrift-p2p reload-keys");
    a.run("cd /; runuser -u ringrift-p2p -- ringrift-p2p resume");
    let resume = format!("cd /; {AS_NOBODY} ringrift-p2p resume");
    let (succeeded, refusal) = a.try_run(&resume);
    assert!(!succeeded && refusal.contains("To join it, run `sudo usermod"), "{refusal}");
    a.run("usermod -aG ringrift-admin nobody");
    a.run(&resume);
    assert!(!a.try_run("runuser -u nobody -- cat /etc/ringrift/keys").0);
    a.run("curl -fsS -X POST http://localhost:8770/locks/x");
}

#[test]
fn check_warns_about_a_world_readable_token() {
    require_tools();
    let (_hub, nets) = bridged_hosts(1);
    let a = Machine::new("a", &nets[0]);
    a.run_ok("./ringrift-p2p setup --new-cluster");
    a.run_ok("echo RINGRIFT_CLUSTER_AUTH_TOKEN=made-up >/etc/default/ringrift-p2p");
    for (mode, is_exposed) in [("644", true), ("600", false)] {
        a.run_ok(&format!("chmod {mode} /etc/default/ringrift-p2p"));
        let check = a.run_ok("ringrift-p2p check");
        assert_eq!(check.contains("/etc/default/ringrift-p2p"), is_exposed, "{check}");
    }
}
