//! `ringrift-address` in isolation: when it acquires the virtual IP and when it releases it. The
//! tests speak its protocol in place of a node.

use core::time::Duration;
use ringrift_p2p::internals::system::{Clock as _, SystemClock};
use ringrift_proto::time::Instant;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use socket2::{Domain, Protocol, Socket, Type};
use std::fs::File;
use std::io::ErrorKind::ConnectionRefused;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpStream, UdpSocket};
use std::os::fd::OwnedFd;
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{self, UnixStream};
use std::process::Stdio;
use std::thread;

use super::virtual_ip::{IP, IP6, hold, holder_command};
use support::cluster::{Cluster, Timing};
use support::harness::{needs, skip_for_lack_of};
use support::net::Net;
use support::network::Network;
use support::process::Process;
use support::wait_for;

const SECOND: Duration = Duration::from_secs(1);

/// The MAC addresses of the two hosts.
const MACS: [&str; 2] = ["02:00:00:00:00:01", "02:00:00:00:00:02"];
const THIRD_MAC: &str = "02:00:00:00:00:03";

/// A connection to an address holder.
struct Client(BufReader<UnixStream>);

impl Client {
    fn connect(net: &Net, ip: IpAddr) -> Self {
        let name = net::SocketAddr::from_abstract_name(format!("ringrift-address/{ip}"))
            .expect("the socket name should fit");
        let connect = || net.within(|| UnixStream::connect_addr(&name).ok());
        Self(BufReader::new(wait_for("the holder to listen", connect)))
    }

    /// Sends a request, and returns the response, which is empty on success.
    fn request(&mut self, line: &str) -> String {
        writeln!(self.0.get_mut(), "{line}").expect("send the input");
        let mut response = String::new();
        self.0.read_line(&mut response).expect("read the response");
        response.trim_end().to_owned()
    }

    fn check(&mut self) -> String {
        self.request(&format!("check {}", SystemClock.now().as_nanos()))
    }

    fn hold(&mut self, until: Instant) -> String {
        self.request(&format!("hold {}", until.as_nanos()))
    }
}

/// An address holder on the first of two hosts, and a connection to it.
struct Fixture {
    ip: IpAddr,
    client: Client,
    holder: Process,
    cluster: Cluster,
    network: Network,
}

impl Fixture {
    fn new(ip: IpAddr) -> Self {
        needs(&["ip"]);
        let network = Network::new(2);
        let cluster = network.cluster(Timing::AUTO);
        for (host, mac) in MACS.iter().enumerate() {
            cluster.net(host).ip(&format!("link set eth0 address {mac}"));
            cluster.net(host).ip(&format!("address add fd00:77::{}/64 dev eth0 nodad", host + 1));
        }
        // New links take a moment to come up.
        let closed_port = SocketAddr::new(cluster.address(1).into(), 9);
        let is_refused = || {
            TcpStream::connect(closed_port).is_err_and(|error| error.kind() == ConnectionRefused)
        };
        wait_for("the other host", || cluster.net(0).within(is_refused).then_some(()));
        let holder = hold(&cluster, 0, ip);
        let client = Client::connect(cluster.net(0), ip);
        Self { ip, client, holder, cluster, network }
    }

    /// Returns the address's remaining lifetime in seconds, or `None` if it is not assigned.
    fn lifetime(&self) -> Option<u64> {
        self.lifetime_of(self.ip)
    }

    fn lifetime_of(&self, ip: IpAddr) -> Option<u64> {
        let interfaces = self.query(0, &format!("address show to {ip}"));
        // Other interfaces and other addresses are empty objects.
        let addresses = interfaces.iter().filter_map(|interface| interface["addr_info"].as_array());
        addresses.flatten().find_map(|address| address["valid_life_time"].as_u64())
    }

    /// Returns the MAC address to which `host` would send packets for the virtual IP.
    fn cached_mac(&self, host: usize) -> Option<String> {
        self.cached_mac_of(host, self.ip)
    }

    fn cached_mac_of(&self, host: usize, ip: IpAddr) -> Option<String> {
        let entries = self.query(host, &format!("neighbor show {ip}"));
        Some(entries.first()?["lladdr"].as_str()?.to_owned())
    }

    /// Makes the second host believe that a third one has `ip`.
    fn misdirect(&self, ip: IpAddr) {
        let net = self.cluster.net(1);
        net.ip("ntable change name arp_cache dev eth0 locktime 0");
        net.ip(&format!("neighbor replace {ip} lladdr {THIRD_MAC} nud stale dev eth0"));
    }

    /// Waits for the next announcement of `ip`, which follows a search for a duplicate.
    fn wait_for_announcement(&self, ip: IpAddr) {
        self.misdirect(ip);
        wait_for("an announcement", || self.cached_mac_of(1, ip).filter(|mac| mac == MACS[0]));
    }

    fn query(&self, host: usize, args: &str) -> Vec<Value> {
        let mut command = self.cluster.net(host).command("ip");
        let json = command.arg("-j").args(args.split(' ')).output().expect("run ip").stdout;
        serde_json::from_slice(&json).expect("parse the JSON")
    }

    /// Holds the address, checks it, releases it, and returns the interface that it was on.
    #[track_caller]
    fn chosen_interface(&mut self) -> String {
        wait_for("the carrier", || self.client.check().is_empty().then_some(()));
        assert_eq!(self.client.hold(in_seconds(60)), "");
        assert_eq!(self.client.check(), "");
        let interfaces = self.query(0, &format!("address show to {}", self.ip));
        let name = interfaces.iter().find_map(|interface| interface["ifname"].as_str());
        self.client = Client::connect(self.cluster.net(0), self.ip);
        assert_eq!(self.client.request("release"), "");
        name.expect("the address should be assigned").to_owned()
    }

    /// Adds `eth1` to the first host. Its peer, `cable`, controls its carrier.
    fn add_interface(&self) {
        self.cluster.net(0).ip("link add eth1 type veth peer name cable");
        self.cluster.net(0).ip("link set eth1 up");
        self.cluster.net(0).ip("link set cable up");
    }

    /// Adds or deletes the virtual IP on the second host, as an administrator would.
    fn on_other_host(&self, action: &str) {
        let length = if self.ip.is_ipv4() { "24" } else { "64 nodad" };
        self.cluster.net(1).ip(&format!("address {action} {}/{length} dev eth0", self.ip));
    }

    #[track_caller]
    fn assert_refused_as_duplicate(&mut self) {
        let refusal = self.client.hold(in_seconds(60));
        let expected =
            format!("{} is in use by another host, with MAC address {}", self.ip, MACS[1]);
        assert!(refusal.starts_with(&expected), "{refusal}\n{}", self.holder.log());
        assert_eq!(self.lifetime(), None);
        assert_eq!(self.client.check(), refusal, "the node must be reported as unhealthy");
    }
}

/// Returns a socket in `net` that is connected to `ip`.
fn socket_to(net: &Net, ip: IpAddr) -> UdpSocket {
    let any = if ip.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
    let socket = net.within(|| UdpSocket::bind(any)).expect("bind a socket");
    socket.connect((ip, 9)).expect("find a route");
    socket
}

/// Returns a socket that receives the ARP frames in `net`, and times out after two seconds.
fn capture_arp(net: &Net) -> Socket {
    let arp = Protocol::from(i32::from(0x0806_u16.to_be()));
    let open = || Socket::new(Domain::PACKET, Type::RAW, Some(arp));
    let capture = net.within(open).expect("open a packet socket");
    capture.set_read_timeout(Some(SECOND * 2)).expect("set the timeout");
    capture
}

fn arp_target(frame: &[u8]) -> IpAddr {
    IpAddr::from(*frame[38..].first_chunk::<4>().expect("the target"))
}

fn in_seconds(seconds: u32) -> Instant {
    SystemClock.now() + SECOND * seconds
}

/// Kernel timers get coarser with longer lifetimes. If the address's lifetime matched a 30 s lease,
/// it would expire seconds late, so the holder keeps renewing a short one.
#[test]
fn lifetime_is_capped_at_four_seconds() {
    let mut fixture = Fixture::new(IP);
    assert_eq!(fixture.client.hold(in_seconds(60)), "");
    let end = in_seconds(6);
    while SystemClock.now() < end {
        let lifetime = fixture.lifetime();
        assert!(lifetime.is_some_and(|lifetime| lifetime <= 4), "{lifetime:?}");
        thread::sleep(Duration::from_millis(50));
    }
}

/// A holder that is stopped by SIGSTOP must resume to remove the address itself, because the
/// kernel's own expiry timer does not wake an idle CPU.
#[test]
fn stopped_holder_resumes_at_lease_expiry() {
    let mut fixture = Fixture::new(IP);
    let until = in_seconds(3);
    assert_eq!(fixture.client.hold(until), "");
    fixture.holder.signal(Signal::STOP);
    let stat = format!("/proc/{}/stat", fixture.holder.pid().as_raw_nonzero());
    let is_stopped = || std::fs::read_to_string(&stat).expect("read from /proc").contains(") T ");
    wait_for("the signal to arrive", || is_stopped().then_some(()));
    wait_for("the holder to resume", || (!is_stopped()).then_some(()));
    assert!(SystemClock.now() >= until);
    wait_for("the address to be gone", || fixture.lifetime().is_none().then_some(()));
}

#[test]
fn address_conflict_is_refused() {
    for ip in [IP, IP6] {
        let mut fixture = Fixture::new(ip);
        fixture.on_other_host("add");
        fixture.assert_refused_as_duplicate();
        fixture.on_other_host("del");
        assert_eq!(fixture.client.check(), "");
        assert_eq!(fixture.client.hold(in_seconds(10)), "");
    }
}

/// The node's and the holder's clocks can differ in a container with a time namespace. If this went
/// undetected, the node would lead, but clients could not reach it.
#[test]
fn clock_mismatch_is_detected() {
    let mut fixture = Fixture::new(IP);
    let mut check =
        |timestamp: Instant| fixture.client.request(&format!("check {}", timestamp.as_nanos()));
    assert_eq!(check(SystemClock.now()), "");
    for skewed_time in [in_seconds(1_000), SystemClock.now() - SECOND * 10] {
        let response = check(skewed_time);
        assert!(response.contains("different clocks"), "{response}");
    }
    assert_eq!(fixture.client.check(), "", "the timestamp is optional");
}

/// The switch's table still names the previous holder, as it does until the next announcement.
#[test]
fn reply_from_a_switch_is_not_a_duplicate() {
    for ip in [IP, IP6] {
        let mut fixture = Fixture::new(ip);
        let switch = fixture.network.bridge();
        switch.net().ip(&format!("neighbor add {ip} lladdr {} dev bridge", MACS[1]));
        switch.suppress_arp(1);
        let socket = socket_to(fixture.cluster.net(0), ip);
        wait_for("the switch to reply", || {
            let _ = socket.send(b"?");
            fixture.cached_mac(0).filter(|mac| mac == MACS[1])
        });

        fixture.cluster.net(1).nft(
            "add table inet quiet\nadd chain inet quiet input { type filter hook input priority 0; }\n\
             add rule inet quiet input icmpv6 type != echo-request accept\n\
             add rule inet quiet input drop\n",
        );
        fixture.on_other_host("add");
        fixture.assert_refused_as_duplicate();

        fixture.on_other_host("del");
        assert_eq!(fixture.client.check(), "");
        assert_eq!(fixture.client.hold(in_seconds(60)), "");
        assert!(fixture.lifetime().is_some());
    }
}

/// A switch does not flood multicast advertisements to a host behind another switch.
#[test]
fn duplicate_is_found_from_behind_a_suppressing_port() {
    for ip in [IP, IP6] {
        let mut fixture = Fixture::new(ip);
        fixture.network.bridge().suppress_arp(0);
        fixture.on_other_host("add");
        fixture.assert_refused_as_duplicate();
    }
}

/// With `accept_local`, the second port answers the holder's own requests.
#[test]
fn second_port_of_the_holder_is_not_a_duplicate() {
    let mut fixture = Fixture::new(IP);
    let (switch, host) = (fixture.network.bridge(), fixture.cluster.net(0));
    switch.net().ip(&format!("link add spare type veth peer name eth1 netns {}", host.path()));
    switch.net().ip("link set spare master bridge up");
    host.ip("link set eth1 up");
    let accept_local = || std::fs::write("/proc/sys/net/ipv4/conf/eth1/accept_local", "1");
    host.within(accept_local).expect("change the setting");
    wait_for("the port", || {
        (fixture.query(0, "link show eth1")[0]["operstate"] == "UP").then_some(())
    });
    assert_eq!(fixture.client.hold(in_seconds(60)), "");
    fixture.wait_for_announcement(IP);
    assert_eq!(fixture.client.check(), "");
}

/// The machine has no address of its own in this subnet to send requests from.
#[test]
fn probes_do_not_claim_another_virtual_ip() {
    let [first, second] = [100, 101].map(|last| IpAddr::from([10, 79, 0, last]));
    let mut fixture = Fixture::new(first);
    fixture.cluster.net(0).ip("route add 10.79.0.0/24 dev eth0");
    assert_eq!(fixture.client.hold(in_seconds(60)), "");
    // As after a new DHCP lease, the virtual IP is now the interface's first address.
    for action in ["del", "add"] {
        let own = fixture.cluster.address(0);
        fixture.cluster.net(0).ip(&format!("address {action} {own}/24 dev eth0"));
    }
    let _holder = hold(&fixture.cluster, 0, second);
    let mut client = Client::connect(fixture.cluster.net(0), second);
    assert_eq!(client.hold(in_seconds(60)), "");

    assert_eq!(Client::connect(fixture.cluster.net(0), first).request("release"), "");
    fixture.misdirect(first);
    fixture.wait_for_announcement(second);
    assert_eq!(fixture.cached_mac(1).as_deref(), Some(THIRD_MAC));
}

/// This happens in a migration from keepalived, too quickly for a check to see the address unused.
#[test]
fn duplicate_clears_when_its_host_is_granted_the_address() {
    for ip in [IP, IP6] {
        let mut fixture = Fixture::new(ip);
        fixture.on_other_host("add");
        fixture.assert_refused_as_duplicate();
        fixture.on_other_host("del");
        let _holder = hold(&fixture.cluster, 1, ip);
        let mut other = Client::connect(fixture.cluster.net(1), ip);
        assert_eq!(other.hold(in_seconds(60)), "");
        wait_for("the check to pass", || fixture.client.check().is_empty().then_some(()));

        // A hold that overlaps this machine's lease belongs to another cluster or lock.
        wait_for("the check to keep failing", || {
            let refusal = fixture.client.hold(in_seconds(60));
            assert!(refusal.contains("in use by another host"), "{refusal}");
            (fixture.client.check() == refusal).then_some(())
        });
    }
}

#[test]
fn address_is_assigned_only_with_a_carrier() {
    for ip in [IP, IP6] {
        let mut fixture = Fixture::new(ip);
        assert_eq!(fixture.client.hold(in_seconds(600)), "");
        fixture.network.bridge().set_cable(0, false);
        wait_for("the removal, without a request", || fixture.lifetime().is_none().then_some(()));
        assert_eq!(fixture.client.check(), "eth0 has no carrier");
        assert_eq!(fixture.client.hold(in_seconds(600)), "eth0 has no carrier");
        assert_eq!(fixture.lifetime(), None);

        let stale_entry =
            format!("neighbor replace {ip} lladdr 02:00:00:00:00:99 nud stale dev eth0");
        fixture.cluster.net(1).ip(&stale_entry);
        fixture.network.bridge().set_cable(0, true);
        wait_for("the carrier", || fixture.client.hold(in_seconds(600)).is_empty().then_some(()));
        wait_for("an announcement", || fixture.cached_mac(1).filter(|mac| mac == MACS[0]));
    }
}

#[test]
fn ipv6_announcement_says_whether_the_machine_forwards() {
    let mut fixture = Fixture::new(IP6);
    for is_router in [true, false] {
        let value = u8::from(is_router).to_string();
        let set = || std::fs::write("/proc/sys/net/ipv6/conf/eth0/forwarding", value);
        fixture.cluster.net(0).within(set).expect("change the setting");
        fixture.client = Client::connect(fixture.cluster.net(0), IP6);
        assert_eq!(fixture.client.request("release"), "");
        assert_eq!(fixture.client.hold(in_seconds(60)), "");
        fixture.wait_for_announcement(IP6);
        let entry = &fixture.query(1, &format!("neighbor show {IP6}"))[0];
        assert_eq!(entry.get("router").is_some(), is_router, "{entry}");
    }
}

/// A standby's request, retries against a duplicate, and two takeovers follow each other at once.
#[test]
fn at_most_seven_arp_packets_are_sent_in_a_second() {
    let mut fixture = Fixture::new(IP);
    let capture = capture_arp(fixture.cluster.net(1));
    let arrivals = thread::spawn(move || {
        let (mut frame, mut arrivals) = ([0; 64], Vec::new());
        while (&capture).read(&mut frame).is_ok() {
            if arp_target(&frame) == IP {
                arrivals.push(SystemClock.now());
            }
        }
        arrivals
    });
    fixture.on_other_host("add");
    assert_eq!(fixture.client.request("reach"), "");
    assert_eq!(fixture.client.check(), "", "an answer is not a duplicate");
    (0..2).for_each(|_| fixture.assert_refused_as_duplicate());
    fixture.on_other_host("del");
    for _ in 0..2 {
        fixture.client = Client::connect(fixture.cluster.net(0), IP);
        assert_eq!(fixture.client.request("release"), "");
        assert_eq!(fixture.client.hold(in_seconds(60)), "");
    }
    let arrivals = arrivals.join().expect("capture the packets");
    assert!(arrivals.len() >= 17, "{arrivals:?}");
    assert!(arrivals.windows(8).all(|eight| eight[7].since(eight[0]) > SECOND), "{arrivals:?}");
}

/// Another probe would wait for the rate limit, and so miss its deadline too.
#[test]
fn retry_after_a_missed_deadline_does_not_probe_again() {
    let mut fixture = Fixture::new(IP);
    let capture = capture_arp(fixture.cluster.net(1));
    assert_ne!(fixture.client.hold(in_seconds(2)), "");
    assert_eq!(fixture.client.hold(in_seconds(60)), "");
    let (mut frame, mut requests) = ([0; 64], 0);
    // An announcement has the virtual IP as its sender.
    while frame[28..32] != frame[38..42] || arp_target(&frame) != IP {
        requests += u32::from(arp_target(&frame) == IP);
        assert_ne!((&capture).read(&mut frame).expect("capture a packet"), 0);
    }
    assert_eq!(requests, 3);
}

#[test]
fn probe_is_not_reused_after_a_release() {
    let mut fixture = Fixture::new(IP);
    assert_ne!(fixture.client.hold(in_seconds(2)), "");
    assert_eq!(fixture.client.request("release"), "");
    fixture.on_other_host("add");
    fixture.assert_refused_as_duplicate();
}

#[test]
fn uplink_of_a_bridge_is_its_carrier() {
    let mut fixture = Fixture::new([10, 79, 0, 100].into());
    fixture.add_interface();
    for command in [
        "link add vmbr0 up type bridge",
        // A veth would count as the port of a guest.
        "link add uplink link eth1 master vmbr0 up type macvlan",
        "link add guest0 master vmbr0 up type veth peer name guest",
        "link set guest up",
        // A VLAN is stacked on a bridge in the same way, but not every kernel has them.
        "link add stacked link vmbr0 up type macvlan",
    ] {
        fixture.cluster.net(0).ip(command);
    }
    for interface in ["vmbr0", "stacked"] {
        fixture.cluster.net(0).ip(&format!("address add 10.79.0.1/24 dev {interface}"));
        wait_for("the carrier", || fixture.client.hold(in_seconds(600)).is_empty().then_some(()));
        fixture.cluster.net(0).ip("link set cable down");
        wait_for("the removal, without a request", || fixture.lifetime().is_none().then_some(()));
        assert_eq!(fixture.client.check(), "uplink, the uplink of vmbr0, has no carrier");
        fixture.cluster.net(0).ip("link set cable up");
        fixture.cluster.net(0).ip(&format!("address flush dev {interface}"));
    }
}

#[test]
fn interface_has_the_most_specific_direct_route() {
    if File::options().read(true).write(true).open("/dev/net/tun").is_err() {
        skip_for_lack_of("access to /dev/net/tun");
    }

    for (ip, family, subnet, half, gateway) in [
        (IP, "-4", "10.77.0.0/24", "10.77.0.0/25", "10.77.0.2"),
        (IP6, "-6", "fd00:77::/64", "fd00:77::/65", "fd00:77::2"),
    ] {
        let mut fixture = Fixture::new(ip);
        fixture.add_interface();
        // Linux deletes an interface's routes along with its last IPv4 address.
        fixture.cluster.net(0).ip("address add 10.80.0.1/24 dev eth1");
        fixture.cluster.net(0).ip("tuntap add vpn mode tun");
        fixture.cluster.net(0).ip("link set vpn up");
        for (command, expected) in [
            (format!("route add {half} via {gateway}"), "eth0"),
            (format!("route add {ip} dev eth1"), "eth1"),
            // Like Tailscale, when it accepts a route to the machine's own subnet.
            (format!("route add {subnet} dev vpn table 52"), "eth1"),
            ("rule add priority 5270 table 52".to_owned(), "eth1"),
            (format!("route del {ip} dev eth1"), "eth0"),
        ] {
            fixture.cluster.net(0).ip(&format!("{family} {command}"));
            assert_eq!(fixture.chosen_interface(), expected, "after `{command}`");
        }
    }
}

#[test]
fn interface_is_found_under_policy_routing() {
    for (selector, has_own_address) in [("from", true), ("to", false)] {
        let mut fixture = Fixture::new([10, 79, 0, 100].into());
        fixture.add_interface();
        let net = fixture.cluster.net(0);
        if has_own_address {
            net.ip("address add 10.79.0.1/24 dev eth1 noprefixroute");
        }
        net.ip("route add default via 10.77.0.2");
        net.ip("route add 10.79.0.0/24 dev eth1 table 7");
        net.ip(&format!("rule add {selector} 10.79.0.0/24 table 7"));
        assert_eq!(fixture.chosen_interface(), "eth1");
    }
}

#[test]
fn direct_route_is_found_behind_a_gateway_on_the_same_link() {
    for (ip, family, block, gateway) in [
        ("192.0.2.7", "-4", "192.0.2.0/29", "10.77.0.2"),
        ("2001:db8::7", "-6", "2001:db8::/64", "fd00:77::2"),
    ] {
        let mut fixture = Fixture::new(ip.parse().expect("a valid address"));
        let refusal = fixture.client.check();
        assert!(refusal.starts_with("no interface"), "{refusal}");
        for command in [
            format!("route add {block} dev eth0"),
            format!("route add default via {gateway} table 7"),
            "rule add priority 77 table 7".to_owned(),
            format!("route add {ip} via {gateway}"),
            "rule del priority 77".to_owned(),
        ] {
            fixture.cluster.net(0).ip(&format!("{family} {command}"));
            assert_eq!(fixture.chosen_interface(), "eth0", "after `{command}`");
        }
    }
}

#[test]
fn interface_is_found_among_many_routes() {
    let mut fixture = Fixture::new(IP6);
    let route = |n: u32| format!("route add 2001:db8:{n:x}::/64 via fd00:77::2\n");
    let batch = fixture.cluster.dir.path().join("routes");
    std::fs::write(&batch, (0..50_000).map(route).collect::<String>()).expect("write the file");
    fixture.cluster.net(0).ip(&format!("-batch {}", batch.display()));
    // Behind the host route, the helper has to list the routes.
    for action in ["add", "del"] {
        fixture.cluster.net(0).ip(&format!("route {action} {IP6} via fd00:77::2"));
        // A client gives up after this time.
        let deadline = in_seconds(2);
        assert_eq!(fixture.client.check(), "");
        assert!(SystemClock.now() < deadline);
    }
}

#[test]
fn check_fails_once_the_machine_has_left_the_subnet() {
    let mut fixture = Fixture::new(IP);
    assert_eq!(fixture.client.hold(in_seconds(60)), "");
    fixture.cluster.net(0).ip("address del 10.77.0.1/24 dev eth0");
    let refusal = fixture.client.check();
    assert!(refusal.starts_with("no interface"), "{refusal}");
}

#[test]
fn addresses_in_one_subnet_are_independent() {
    for (ip, others) in [
        (IP, ["10.77.0.101", "10.77.0.1", "10.77.0.2"]),
        (IP6, ["fd00:77::3", "fd00:77::1", "fd00:77::2"]),
    ] {
        let [second_ip, own, neighbor] = others.map(|ip| ip.parse().expect("a valid address"));
        let mut fixture = Fixture::new(ip);
        let _holder = hold(&fixture.cluster, 0, second_ip);
        let mut second = Client::connect(fixture.cluster.net(0), second_ip);
        assert_eq!(fixture.client.hold(in_seconds(60)), "");
        assert_eq!(second.hold(in_seconds(60)), "");
        // Of the IPv6 addresses, the second is the closest to the neighbor's.
        let source = socket_to(fixture.cluster.net(0), neighbor).local_addr();
        assert_eq!(source.expect("read the source address").ip(), own);

        assert_eq!(Client::connect(fixture.cluster.net(0), ip).request("release"), "");
        assert_eq!(fixture.lifetime(), None);
        assert!(fixture.lifetime_of(second_ip).is_some() && fixture.lifetime_of(own).is_some());
    }
}

/// keepalived assigns its addresses with a host prefix too.
#[test]
fn address_of_another_program_is_left_alone() {
    for ip in [IP, IP6] {
        let mut fixture = Fixture::new(ip);
        fixture.holder.kill();
        fixture.cluster.net(0).ip(&format!("address add {ip} dev eth0"));
        let _holder = hold(&fixture.cluster, 0, ip);
        let mut client = Client::connect(fixture.cluster.net(0), ip);
        for response in [client.check(), client.hold(in_seconds(60))] {
            assert!(response.contains("already assigned to this machine"), "{response}");
        }
        assert_eq!(fixture.lifetime(), Some(u32::MAX.into()));
    }
}

/// The watchdog of `lock` may outlive it, and must be able to remove the address.
#[test]
fn private_holder_outlives_its_parent_until_the_last_client_leaves() {
    let mut fixture = Fixture::new(IP);
    let start = |cluster: &Cluster| {
        let (parent, stdin) = UnixStream::pair().expect("create a socket pair");
        let mut command = holder_command(cluster, 0, IP);
        let child =
            command.arg("--private").stdin(OwnedFd::from(stdin)).stderr(Stdio::null()).spawn();
        let mut report = String::new();
        BufReader::new(&parent).read_line(&mut report).expect("read the report");
        (child.expect("start the holder"), parent, report)
    };
    let (mut rejected, _, report) = start(&fixture.cluster);
    assert!(report.contains("already manages"), "{report}");
    assert!(!rejected.wait().expect("wait for the holder").success());

    fixture.holder.kill();
    let (mut holder, parent, report) = start(&fixture.cluster);
    assert_eq!(report, "\n");
    let mut client = Client::connect(fixture.cluster.net(0), IP);
    assert_eq!(client.hold(in_seconds(600)), "");
    drop(parent);
    kill_process(Pid::from_child(&holder), Signal::TERM).expect("send the signal");
    assert!(fixture.lifetime().is_some());
    assert_eq!(client.hold(in_seconds(600)), "");
    drop(client);
    assert!(wait_for("the holder to exit", || holder.try_wait().expect("poll it")).success());
    assert_eq!(fixture.lifetime(), None);
}

/// An unable holder would hand the lock over, and stop its command.
#[test]
fn restart_of_a_private_holder_does_not_make_the_machine_unable() {
    let network = Network::new(3);
    let mut cluster = network.cluster(Timing { heartbeat_ms: 100, lease_ms: 1_500 });
    cluster.start_all();
    cluster.wait_settled();
    let command = cluster.cli(0, &["lock", "web", "--address", &IP.to_string(), "--ttl=20s"]);
    let lock = Process::start(command, cluster.dir.path(), "lock");
    let wait_for_assignments = |count| {
        let assignments = || lock.log().matches("assigned the addresses").count();
        wait_for("the address", || (assignments() >= count).then_some(()));
    };
    wait_for_assignments(1);
    let is_holder = |pid: &i32| {
        let line = std::fs::read_to_string(format!("/proc/{pid}/cmdline"));
        line.is_ok_and(|line| line.ends_with("\0--private\0"))
    };
    let holder = cluster.net(0).pids().into_iter().find(is_holder).and_then(Pid::from_raw);
    kill_process(holder.expect("find the holder"), Signal::KILL).expect("kill the holder");
    wait_for_assignments(2);
    assert!(!lock.log().contains("unable to hold"), "{}", lock.log());
}
