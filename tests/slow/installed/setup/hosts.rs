//! `setup` on typical cloud machines: NAT, IPv6, several interfaces, hardening and clones.

use std::fs;

use super::super::run_checked;
use super::machine::{Machine, stop};
use super::{CONFIG, require_tools};
use support::bridge::bridged_hosts;
use support::net::Net;

fn sysctl(net: &Net, key: &str, value: u8) {
    run_checked(net.command("sh").arg("-c").arg(format!("echo {value} >/proc/sys/net/{key}")));
}

#[test]
fn three_machines_behind_one_to_one_nat_form_a_cluster() {
    require_tools();
    let router = Net::new(&[]);
    let nets =
        [1, 2, 3].map(|site| router.add_routed_host(&format!("h{site}"), [10, site, 0, 5].into()));
    router.nft(
        "table ip nat {
           chain private { type filter hook prerouting priority -300; ip daddr 10.0.0.0/8 reject\n }
           chain in { type nat hook prerouting priority -100
             dnat to ip daddr map { 203.0.113.1 : 10.1.0.5, 203.0.113.2 : 10.2.0.5, 203.0.113.3 : 10.3.0.5 }\n }
           chain out { type nat hook postrouting priority 100
             snat to ip saddr map { 10.1.0.5 : 203.0.113.1, 10.2.0.5 : 203.0.113.2, 10.3.0.5 : 203.0.113.3 }\n }
         }",
    );
    let [a, b, c] = [0, 1, 2].map(|index| Machine::new(["a", "b", "c"][index], &nets[index]));
    let mut node_a = a.set_up("--new-cluster --address 203.0.113.1");
    let _node_b = b.set_up(&format!("{} --address 203.0.113.2", a.join_option()));
    // `c` does not know its public address, and learns it from the inviting node.
    let _node_c = c.set_up(&b.join_option());
    assert!(c.join_option().starts_with("--join 203.0.113.3/"));
    c.wait_output("ringrift-p2p voters", "survives 1 more failure");
    stop(&mut node_a);
    c.wait_leader("b\n");
}

#[test]
fn ipv6_only_machines_use_their_permanent_addresses() {
    require_tools();
    let (_hub, nets) = bridged_hosts(2);
    sysctl(&nets[1], "ipv6/conf/eth0/accept_dad", 0);
    sysctl(&nets[1], "ipv6/conf/eth0/use_tempaddr", 2);
    for (net, address) in nets.iter().zip(["2001:db8::5/64", "2001:db8::7/64 mngtmpaddr"]) {
        net.ip("-4 addr flush dev eth0");
        net.ip(&format!("addr add {address} nodad dev eth0"));
        net.ip("link add docker0 type bridge");
        net.ip("addr add 172.17.0.1/16 dev docker0");
        net.ip("link set docker0 up");
    }
    let [a, b] = [("a", &nets[0]), ("b", &nets[1])].map(|(name, net)| Machine::new(name, net));
    b.wait_output("ip -6 addr show temporary -tentative", "2001:db8:");
    let _node_a = a.set_up("--new-cluster");
    assert!(a.join_option().starts_with("--join [2001:db8::5]/"));
    let _node_b = b.set_up(&a.join_option());
    assert!(b.join_option().starts_with("--join [2001:db8::7]/"));
    a.wait_output("curl -s localhost:8770/sd", "[2001:db8::7]:8770");
}

#[test]
fn hardened_machine_is_set_up_and_purged() {
    require_tools();
    let (_hub, nets) = bridged_hosts(1);
    nets[0].ip("addr add 10.99.0.9/24 dev eth0");
    let a = Machine::new("a", &nets[0]);
    a.run_ok("mount --bind -o ro /usr /usr");
    let written_files = || a.run_ok("find /mnt/up/upper -type f -newer /mnt/pid");
    let before = written_files();
    let setup =
        a.run_ok("sh -c 'umask 077; ./ringrift-p2p setup --new-cluster --address 10.99.0.9'");
    assert!(setup.contains("/opt/bin/ringrift-p2p run") && !setup.contains("NAT"), "{setup}");
    assert_eq!(a.run_ok("stat -c %a /etc/ringrift /opt/bin"), "755\n755\n");
    let mut node = a.start(&setup);
    a.wait_leader("a\n");
    assert!(a.join_option().starts_with("--join 10.99.0.9/"), "a secondary address");

    a.assert_refused("./ringrift-p2p setup --remove --purge", "the node is still running");
    stop(&mut node);
    // Simulate the temporary file that an interrupted `setup` leaves behind.
    a.run_ok("cp /etc/ringrift/keys /etc/ringrift/.keys.4711");
    let removed = a.run_ok("./ringrift-p2p setup --remove");
    assert!(removed.contains("data is kept in /var/lib/ringrift-p2p"), "{removed}");
    assert!(!removed.contains("gossip key"), "{removed}");
    assert!(!a.run("ls /etc/ringrift").0);
    a.run_ok("./ringrift-p2p setup --remove --purge");
    assert_eq!(written_files(), before);
}

#[test]
fn removal_names_each_key_that_it_leaves() {
    require_tools();
    let (_hub, nets) = bridged_hosts(1);
    let a = Machine::new("a", &nets[0]);
    let run = |script: &str| a.run_ok(&format!("sh -ec 'umask 077; {script}'"));
    let assert_names = |options: &str, key: &str| {
        let output = run(&format!("./ringrift-p2p setup --remove {options}"));
        assert!(output.contains(&format!("gossip key is kept in {key}. ")), "{output}");
        assert_eq!(output.matches("gossip key").count(), 1, "{output}");
        run(&format!("rm {key}; rm -rf /etc/ringrift /var/lib/ringrift-p2p"));
    };
    let install_with_key = |key: &str| {
        run(&format!(
            r#"printf "voters: [a]\nhosts: {{a: 10.99.0.1}}\ngossip.key_file: {key}\n" >own.yaml
               ./ringrift-p2p setup --config own.yaml"#
        ));
    };

    run("./ringrift-p2p setup --new-cluster; ./ringrift-p2p keygen >/etc/ringrift/keys");
    assert_names("", "/etc/ringrift/keys.old");

    run("mkdir /etc/ringrift; ./ringrift-p2p keygen >/etc/ringrift/keys");
    install_with_key("/etc/ringrift/keys");
    assert_names("", "/etc/ringrift/keys");

    run("./ringrift-p2p keygen >/etc/own-key");
    install_with_key("/etc/own-key");
    assert_names("--purge", "/etc/own-key");

    run(
        "./ringrift-p2p keygen >/etc/own-key; mkdir /etc/ringrift; ln -s /etc/own-key /etc/ringrift/keys",
    );
    install_with_key("/etc/ringrift/keys");
    assert_names("--purge", "/etc/own-key");
}

#[test]
fn options_are_corrected_addresses_change_and_a_clone_joins() {
    require_tools();
    let (_hub, nets) = bridged_hosts(3);
    // As under Vagrant, every machine has the same address on its default route.
    for net in &nets {
        net.ip("link add nat type veth peer name host");
        net.ip("addr add 10.0.2.15/24 dev nat");
        net.ip("link set nat up");
        net.ip("link set host up");
        net.ip("route add default via 10.0.2.2");
    }
    let [a, b, c] = [0, 1, 2].map(|index| Machine::new(["vagrant", "b", "c"][index], &nets[index]));
    let mut node_a = a.set_up("--new-cluster");
    b.assert_refused(
        &format!("./ringrift-p2p setup {}", a.join_option()),
        "this machine's own address",
    );
    a.run_ok("./ringrift-p2p setup --node a");
    a.restart(&mut node_a);
    a.wait_leader("a\n");
    a.run_ok("./ringrift-p2p setup --address 10.99.0.1");
    a.restart(&mut node_a);
    a.wait_output("ringrift-p2p voters", "10.99.0.1:8770");
    assert!(a.run_ok(&format!("cat {CONFIG}")).contains("a: {address: 10.99.0.1}"));

    let mut node_b = b.set_up(&a.join_option());
    stop(&mut node_b);
    nets[1].ip("addr del 10.99.0.2/24 dev eth0");
    nets[1].ip("addr add 10.99.0.77/24 dev eth0");
    let _node_b = b.start("ringrift-p2p run");
    a.wait_output("ringrift-p2p members", "10.99.0.77");
    assert!(b.join_option().starts_with("--join 10.99.0.77/"));

    b.run_ok("tar -cf /mnt/disk.tar -C / etc/ringrift var/lib/ringrift-p2p");
    fs::copy(b.shared_path("disk.tar"), c.shared_path("disk.tar")).unwrap();
    c.run_ok("tar -xf /mnt/disk.tar -C /");
    c.assert_refused(&format!("./ringrift-p2p setup {}", a.join_option()), "If this is a clone");
    let _node_c = c.set_up(&format!("{} --node c", a.join_option()));
    c.wait_output(
        "ringrift-p2p setup",
        "voters are a, b and c: the cluster survives the loss of one",
    );
}

#[test]
fn clone_of_the_only_voter_does_not_start_beside_the_original() {
    require_tools();
    let (_hub, nets) = bridged_hosts(3);
    let [original, clone, backup] = [0, 1, 2].map(|index| Machine::new("a", &nets[index]));
    let mut original_node = original.set_up("--new-cluster");
    original.run_ok("tar -cf /mnt/disk.tar -C / etc/ringrift var/lib/ringrift-p2p");
    for machine in [&clone, &backup] {
        fs::copy(original.shared_path("disk.tar"), machine.shared_path("disk.tar")).unwrap();
        machine.run_ok("tar -xf /mnt/disk.tar -C /");
    }

    let refusal = "clone of a, which is running at 10.99.0.1:8770";
    let output = clone.command("timeout 20 ./ringrift-p2p run").output().unwrap();
    assert_eq!(output.status.code(), Some(64), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains(refusal), "{output:?}");
    clone.assert_refused("./ringrift-p2p setup", refusal);

    let mut clone_node = clone.set_up(&format!("{} --node b", original.join_option()));
    clone.wait_leader("a");
    stop(&mut clone_node);

    // A node of another cluster is not the original, even with the same name and address.
    stop(&mut original_node);
    original.run_ok("./ringrift-p2p setup --remove --purge");
    let _namesake = original.set_up("--new-cluster");
    let _restored = backup.start("./ringrift-p2p run");
    backup.wait_leader("a");
}

#[test]
fn founder_on_tailscale_is_told_about_the_lease_memory() {
    require_tools();
    let (_hub, nets) = bridged_hosts(1);
    nets[0].ip("addr add 100.64.0.1/32 dev lo");
    nets[0].ip("addr add 100.70.0.1/24 dev eth0");
    let a = Machine::new("a", &nets[0]);
    for (address, is_told) in [("10.99.0.1", false), ("100.70.0.1", false), ("100.64.0.1", true)] {
        let output = a.run_ok(&format!("./ringrift-p2p setup --new-cluster --address {address}"));
        assert_eq!(output.contains("`election.lease_memory: long`"), is_told, "{output}");
        a.run_ok("./ringrift-p2p setup --remove --purge");
    }
}
