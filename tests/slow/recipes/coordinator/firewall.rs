//! The firewall of `docs/fleet.md`, on a machine that also uses `nftables.service`.

use core::net::Ipv4Addr;
use core::time::Duration;
use std::io::ErrorKind;
use std::net::TcpStream;

use super::disaster::address;
use super::{SETUP, Site};
use support::documents::Markdown;
use support::harness::needs;

#[test(part = "systemd")]
fn port_stays_closed_when_nftables_starts_reloads_restarts_or_stops() {
    needs(&["nft"]);
    let site = Site::boot(1);
    site.bridge.add_address(Ipv4Addr::new(10, 99, 0, 254));
    let a = &site.machines[0];
    a.run(&format!("{SETUP} --new-cluster"));
    let port = format!("{}:8770", address(a)).parse().unwrap();
    let connect = |timeout| site.bridge.net().within(|| TcpStream::connect_timeout(&port, timeout));
    connect(support::WAIT_TIMEOUT).expect("the port should be open without the firewall");

    let guide = Markdown::read("docs/fleet.md");
    a.run(&format!("cat >/etc/ringrift.nft <<'END'\n{}END", guide.block("nft")));
    a.paste(&guide.block_with("sh", "ringrift-firewall"));

    for action in ["start", "reload", "restart", "stop"] {
        // The table `other` shows that the service has flushed the rules.
        a.run(&format!("nft add table inet other; systemctl {action} nftables"));
        a.assert_fails("nft list table inet other", "No such file");

        let error = connect(Duration::from_millis(300)).expect_err(action);
        assert_eq!(error.kind(), ErrorKind::TimedOut, "{action}");
    }

    // Nothing listens on the coordinator's port, so without its rule the connection would be refused.
    let coordinator = format!("{}:8000", address(a)).parse().unwrap();
    let timeout = Duration::from_millis(300);
    let result = site.bridge.net().within(|| TcpStream::connect_timeout(&coordinator, timeout));
    assert_eq!(result.unwrap_err().kind(), ErrorKind::TimedOut);

    // A mistake in these rules must not take down the machine's other rules.
    a.run("echo mistake >>/etc/ringrift.nft");
    a.run("systemctl restart nftables; systemctl reload nftables; nft list table inet filter");

    a.run("sed -i '$d' /etc/ringrift.nft; systemctl restart ringrift-firewall");
    let output = a.run("ringrift-p2p setup --remove --purge");
    assert!(!output.contains("ringrift-firewall"), "{output}");
    a.paste(&guide.section("Remove the fleet").block("sh"));
    a.run("nft list table inet filter; ! nft list ruleset | grep ringrift");
    assert_eq!(a.run("find /etc /usr/local -name '*ringrift*'"), "");
}
