//! Operating a cluster that `setup` created: changing its configuration, and replacing a machine.

use super::machine::{Machine, stop};
use super::{CONFIG, require_tools};
use support::bridge::bridged_hosts;
use support::wait_for;

/// What `voters` prints once all three voters are healthy.
const SURVIVES_ONE_FAILURE: &str = "survives 1 more failure";

#[test]
fn two_servers_and_a_witness_share_one_file() {
    require_tools();
    let (_hub, nets) = bridged_hosts(3);
    let [a, b, w] = [0, 1, 2].map(|index| Machine::new(["a", "b", "w"][index], &nets[index]));
    a.assert_refused("./ringrift-p2p setup --witness", "--witness needs a cluster to join");
    let mut node_a = a.set_up("--new-cluster");
    a.assert_refused("./ringrift-p2p setup --witness", "no other voter can lead");
    // Only the servers have this program.
    for server in [&a, &b] {
        server.install_no_op("/usr/local/bin/work");
    }
    a.run_ok(&format!("sed -i '$a hooks: {{on_gain: [/usr/local/bin/work]}}' {CONFIG}"));
    a.restart(&mut node_a);
    a.wait_leader("a\n");
    let mut node_b = b.set_up(&a.join_option());
    b.wait_output("ringrift-p2p setup", "--witness");
    w.assert_refused(&format!("./ringrift-p2p setup {}", b.join_option()), "hooks.on_gain");
    let _node_w = w.set_up(&format!("{} --witness", b.join_option()));
    w.wait_output("ringrift-p2p setup", "survives the loss of one machine. w never leads.");

    let config = a.run_ok(&format!("cat {CONFIG}"));
    assert!(config.contains("failback: false"), "{config}");
    for (machine, role) in [(&b, "b (voter), 10.99.0.2"), (&w, "w (witness), 10.99.0.3")] {
        assert_eq!(machine.run_ok(&format!("cat {CONFIG}")), config);
        let check = machine.run_ok("ringrift-p2p check");
        assert!(check.contains("2 of 3 voters; 1 may be down") && check.contains(role), "{check}");
        assert!(!check.contains("warning"), "{check}");
    }
    let timing = |machine: &Machine| {
        let check = machine.run_ok("ringrift-p2p check");
        let is_timing = |line: &&str| line.starts_with("lease") || line.starts_with("failover");
        check.lines().filter(is_timing).map(str::to_owned).collect::<Vec<_>>()
    };
    assert_eq!(timing(&w), timing(&b));
    let status = w.run_ok("ringrift-p2p status");
    assert!(!status.contains("differ") && !status.contains("has changed"), "{status}");
    assert!(!a.run("ringrift-p2p transfer --to w").0);

    b.run_ok(&format!("sed -i '$a forward: {{16379: 6379}}' {CONFIG}"));
    b.restart(&mut node_b);
    a.wait_output("ringrift-p2p status", "The settings of b differ from those of a in `forward`");
    b.run_ok(&format!("sed -i '$d' {CONFIG}"));
    stop(&mut node_b);
    assert!(b.run_ok("ringrift-p2p check").contains("2 of 3 voters"), "from the vote store");
    b.run_ok("mv /etc/ringrift/keys /mnt");
    let (succeeded, check) = b.run("ringrift-p2p check");
    assert!(!succeeded && check.contains("would not start") && check.contains("keys"), "{check}");
    b.run_ok("mv /mnt/keys /etc/ringrift");
    let _node_b = b.start("ringrift-p2p run");
    a.wait_output("ringrift-p2p voters", SURVIVES_ONE_FAILURE);
    wait_for("the warning to clear", || {
        (!a.run_ok("ringrift-p2p status").contains("differ")).then_some(())
    });

    node_a.kill();
    w.wait_leader("b\n");
}

#[test]
fn every_machine_is_checked_for_its_programs_and_starts_without_them() {
    require_tools();
    let (_hub, nets) = bridged_hosts(3);
    let [a, b, w] = [0, 1, 2].map(|index| Machine::new(["a", "b", "w"][index], &nets[index]));
    let mut node_a = a.set_up("--new-cluster");
    let mut node_b = b.set_up(&a.join_option());
    let _node_w = w.set_up(&format!("{} --witness", a.join_option()));
    a.wait_output("ringrift-p2p voters", SURVIVES_ONE_FAILURE);
    for machine in [&a, &b, &w] {
        machine.run_ok(&format!("sed -i '$a hooks.on_gain: [/usr/local/bin/work]' {CONFIG}"));
        machine.run_ok(&format!("sed -i '$a address: 10.99.0.100' {CONFIG}"));
    }
    assert!(!w.run_ok("ringrift-p2p check").contains("warning"), "a witness needs neither");
    for (machine, node) in [(&a, &mut node_a), (&b, &mut node_b)] {
        let check = machine.command("ringrift-p2p check").output().unwrap();
        let errors = String::from_utf8_lossy(&check.stderr);
        assert_eq!(check.status.code(), Some(64), "{errors}");
        assert!(errors.contains("could not take over") && errors.contains("on_gain"), "{errors}");
        // The cluster still needs this node's vote.
        machine.restart(node);
        machine.wait_output("ringrift-p2p voters --json | tr -d ' '", "\"quorum_tolerance\":1");
        machine.install_no_op("/usr/local/bin/work");
        let check = machine.run_ok("ringrift-p2p check");
        assert!(check.contains("ringrift-address@10.99.0.100"), "{check}");
    }

    // Without a running node, the voters come from the vote store.
    stop(&mut node_a);
    let (_, network) = a.run("ringrift-p2p check --net --json --wait 0");
    assert!(network.contains("10.99.0.2:8770") && network.contains("10.99.0.3:8770"), "{network}");
    a.run_ok("ringrift-p2p setup --witness --dry-run");
    for name in ["a", "b", "w"] {
        a.run_ok(&format!("sed -i '$a hosts.{name}.priority: never' {CONFIG}"));
    }
    let (succeeded, check) = a.run("ringrift-p2p check");
    assert!(!succeeded && check.contains("no node could lead"), "{check}");
}

/// The machines have no DNS names. `b` is a voter, and `d` is an observer.
#[test]
fn host_settings_keep_the_addresses_of_joined_machines() {
    require_tools();
    let (_hub, nets) = bridged_hosts(4);
    let machines =
        [0, 1, 2, 3].map(|index| Machine::new(["a", "b", "c", "d"][index], &nets[index]));
    let [a, b, c, d] = &machines;
    let mut nodes = vec![a.set_up("--new-cluster")];
    nodes.extend([b, c].map(|machine| machine.set_up(&a.join_option())));
    a.wait_output("ringrift-p2p voters", SURVIVES_ONE_FAILURE);
    nodes.push(d.set_up(&a.join_option()));
    for (machine, node) in machines.iter().zip(&mut nodes) {
        for line in ["hosts.b.priority: 1", "hosts.d: {standby: false}", "forward.19000: 8770"] {
            machine.run_ok(&format!("sed -i '$a {line}' {CONFIG}"));
        }
        machine.restart(node);
        machine.wait_output("ringrift-p2p voters", SURVIVES_ONE_FAILURE);
    }
    for machine in &machines {
        for (name, target) in [("b", "10.99.0.2:8770"), ("d", "10.99.0.4:8770")] {
            machine.wait_output("curl -s localhost:8770/sd", target);
            for options in [String::new(), format!("--config {CONFIG}")] {
                let status = machine.run_ok(&format!("ringrift-p2p status {name} {options}"));
                assert!(status.contains(&format!("{name} (")), "{status}");
                assert!(!status.contains("host name"), "{status}");
            }
        }
        assert!(!machine.run_ok("ringrift-p2p voters").contains("standbys: d"));
    }

    // The priority applies too: `b` outranks the first machine.
    let transfer = |name: &str| {
        wait_for("the transfer", || {
            c.run(&format!("ringrift-p2p transfer --to {name}"));
            (c.run("ringrift-p2p leader").1.trim() == name).then_some(())
        });
    };
    transfer("b");
    d.wait_output("curl -s localhost:19000/health", "\"b\"");
    c.wait_output("ringrift-p2p status --why", "configured order 1");
}

#[test]
fn replaced_bootstrap_node_stays_removed() {
    require_tools();
    let (_hub, nets) = bridged_hosts(4);
    let [a, b, c, d] =
        [0, 1, 2, 3].map(|index| Machine::new(["old", "b", "c", "old"][index], &nets[index]));
    let mut node_a = a.set_up("--new-cluster");
    let [mut node_b, _node_c] = [&b, &c].map(|machine| machine.set_up(&a.join_option()));
    b.wait_output("ringrift-p2p voters", SURVIVES_ONE_FAILURE);
    stop(&mut node_a);
    b.wait_output("ringrift-p2p voters", "cannot survive another failure");

    // The new machine has the same host name.
    let join = format!("./ringrift-p2p setup {}", b.join_option());
    d.assert_refused(&join, "That machine is down; to replace it, also add `--replace old`");
    d.assert_refused(&format!("{join} --replace old"), "A replacement needs a name of its own");
    d.assert_refused(&format!("{join} --node d --replace odl"), "there is no member named odl");
    let _node_d = d.set_up(&format!("{} --node d --replace old", b.join_option()));
    d.wait_output("ringrift-p2p voters", SURVIVES_ONE_FAILURE);
    let wait_forgotten = |machine: &Machine| {
        for path in ["members", "sd", "metrics", "status"] {
            wait_for(&format!("/{path} to omit the old machine"), || {
                let (succeeded, page) = machine.run(&format!("curl -sf localhost:8770/{path}"));
                (succeeded && !page.contains("\"old\"")).then_some(())
            });
        }
    };
    [&b, &c, &d].into_iter().for_each(wait_forgotten);
    // The configuration file still lists the replaced machine, which must not reappear after a
    // restart.
    b.restart(&mut node_b);
    wait_forgotten(&b);
    assert_eq!(d.run_ok(&format!("cat {CONFIG}")), a.run_ok(&format!("cat {CONFIG}")));

    let _node_a = a.start("ringrift-p2p run");
    a.wait_output("ringrift-p2p status --why", "an operator removed old from the voters");
    for machine in [&b, &c, &d] {
        machine.wait_output("ringrift-p2p members", "old");
        let voters = machine.run_ok("ringrift-p2p voters");
        assert!(!voters.contains("old") && !voters.contains("lists different voters"), "{voters}");
    }
    for command in ["status", "check"] {
        a.wait_output(&format!("ringrift-p2p {command}"), "This node, old, was replaced");
        assert!(!d.run_ok(&format!("ringrift-p2p {command}")).contains("was replaced"));
    }
    assert!(!a.run_ok("ringrift-p2p voters").contains("standbys"));
    a.run_ok("mkdir -p /etc/cron.d");
    a.run_ok("echo '@daily root ringrift-p2p once job -- true' >/etc/cron.d/job");
    let removed = a.run_ok("./ringrift-p2p setup --remove");
    assert!(removed.contains("    /etc/cron.d/job\n"), "{removed}");
    assert!(removed.contains("already") && !removed.contains("voters remove"), "{removed}");
}

#[test]
fn first_machine_chooses_the_number_of_voters() {
    require_tools();
    let (_hub, nets) = bridged_hosts(5);
    let [a, others @ ..] =
        [0, 1, 2, 3, 4].map(|index| Machine::new(["a", "b", "c", "d", "e"][index], &nets[index]));
    for count in ["0", "4", "11", "a,b,c"] {
        let (succeeded, output) = a.run(&format!("./ringrift-p2p setup --voters {count}"));
        assert!(!succeeded && output.contains("an odd number"), "{output}");
    }

    let _node_a = a.set_up("--new-cluster --voters 5");
    let join = a.join_option();
    others[0].assert_refused(&format!("./ringrift-p2p setup --voters 5 {join}"), "first machine");
    let _nodes = others.each_ref().map(|machine| machine.set_up(&join));
    a.wait_output("ringrift-p2p voters", "survives 2 more failures");
}

#[test]
fn fourth_machine_is_standby_with_custom_http_port() {
    require_tools();
    let (_hub, nets) = bridged_hosts(4);
    let [a, b, c, d] =
        [0, 1, 2, 3].map(|index| Machine::new(["a", "b", "c", "d"][index], &nets[index]));
    let _node_a = a.set_up("--new-cluster");
    let _voters = [&b, &c].map(|machine| machine.set_up(&a.join_option()));
    a.wait_output("ringrift-p2p voters", SURVIVES_ONE_FAILURE);
    let mut node_d = d.set_up(&a.join_option());
    d.wait_output("ringrift-p2p setup", "d is a standby");
    for machine in [&a, &b, &d] {
        machine.wait_output("ringrift-p2p voters", "standbys: d\n");
    }

    d.run_ok(&format!("sed -i 's/^http: {{/&port: 9770, /; s/^http:$/&\\n  port: 9770/' {CONFIG}"));
    d.restart(&mut node_d);
    d.wait_output("curl -s localhost:9770/voters", "standbys");
    // The other nodes still dial and publish the gossip port.
    a.wait_output("curl -s localhost:8770/sd", "10.99.0.4:8770");
    a.wait_output("ringrift-p2p status 10.99.0.4:8770", "d (observer)");

    a.run_ok("ringrift-p2p voters replace c d");
    c.wait_output("ringrift-p2p status", "This node, c, was replaced");
    let status = c.run_ok("ringrift-p2p status");
    assert!(!status.contains("missed the latest change"), "{status}");

    d.run_ok(&format!("sed -i '$a voters: [a]' {CONFIG}"));
    d.wait_output("curl -s localhost:9770/status", "would fail to restart");
}
