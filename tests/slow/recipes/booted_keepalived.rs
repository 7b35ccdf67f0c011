//! Follows the migration from keepalived in `docs/keepalived.md` verbatim, under systemd.

use core::time::Duration;
use std::fs;

use support::bridge::bridged_hosts;
use support::documents::Markdown;
use support::harness::{needs, needs_root};
use support::net::Net;
use support::systemd::machine::Machine;
use support::{WAIT_TIMEOUT, poll_until};

/// Starts nginx now and at boot, serving the host name.
pub const START_NGINX: &str = r"
mkdir /etc/systemd/system/nginx.service.d
printf '[Service]\nLogsDirectory=nginx\n' >/etc/systemd/system/nginx.service.d/logs.conf
hostname >/var/www/html/index.html
systemctl daemon-reload
systemctl enable --now nginx
";

/// Returns the code blocks below a heading, with the addresses of the test's subnet.
fn blocks(page: &str, heading: &str) -> Vec<String> {
    let page = Markdown::read(page).replace("10.0.0.", "10.99.0.");
    page.section(heading).code_blocks().into_iter().map(|block| block.code).collect()
}

/// Waits until `holder` alone has the address, serves the client, and has run the right script.
#[track_caller]
fn assert_holds(client: &Net, holder: &Machine, other: &Machine) {
    let is_served = || {
        std::thread::sleep(Duration::from_millis(250));
        let mut curl = client.command("curl");
        let output = curl.args(["-s", "--noproxy", "*", "-m", "1", "http://10.99.0.100/"]).output();
        (output.unwrap().stdout.trim_ascii() == holder.name.as_bytes()).then_some(())
    };
    let log = || holder.try_run("ringrift-p2p status; journalctl -n 30").1;
    assert!(poll_until(WAIT_TIMEOUT, is_served).is_some(), "{}", log());
    holder.wait_until("grep -x master /dev/shm/state");
    other.wait_until("grep -x backup /dev/shm/state");
    other.wait_until("! ip address | grep 10.99.0.100");
}

#[test(part = "recipes")]
fn keepalived_pair_is_migrated_and_restored() {
    needs_root();
    needs(&["curl", "keepalived", "nginx", "nsenter", "setpriv", "systemd-analyze", "unshare"]);
    let [config, disable, install, move_to_b, uninstall, enable] =
        blocks("docs/keepalived.md", "Migrate two servers").try_into().unwrap();
    let binaries = tempfile::tempdir().unwrap();
    fs::copy(env!("CARGO_BIN_EXE_ringrift-p2p"), binaries.path().join("ringrift-p2p")).unwrap();
    let (hub, nets) = bridged_hosts(3);
    hub.add_address([10, 99, 0, 254].into());
    let client = hub.net();
    let [mut a, mut b, w] = [0, 1, 2].map(|index| {
        Machine::boot_with_disk(["a", "b", "w"][index], &nets[index], binaries.path())
    });
    for (server, priority) in [(&a, "150"), (&b, "100")] {
        server.install("check-nginx", "pidof nginx");
        server.install("on-master", "echo master >/dev/shm/state");
        server.install("on-backup", "echo backup >/dev/shm/state");
        let config = config.replace("150", priority);
        server.run(&format!("cat >/etc/keepalived/keepalived.conf <<'EOF'\n{config}EOF"));
        server.run(&format!("{START_NGINX}{enable}"));
    }
    a.run("/tmp/dist/ringrift-p2p setup --new-cluster");
    let join =
        format!("/tmp/dist/ringrift-p2p setup --join {}", a.run("ringrift-p2p invite --quiet"));
    b.run(&join);
    w.run(&format!("{join} --witness"));
    let wait_for_voters = |machine: &Machine| {
        machine.wait_until("sleep 0.3; ringrift-p2p voters | grep 'survives 1 more failure'");
    };
    wait_for_voters(&a);
    assert_holds(client, &a, &b);

    for server in [&b, &a] {
        server.run(&format!("{disable}rm /dev/shm/state"));
    }
    let [without_root] = blocks("docs/services.md", "Run without root").try_into().unwrap();
    b.run(&format!(
        "useradd myapp; cd /etc/systemd/system; mkdir ringrift-lock@web.service.d
         echo '{without_root}' >ringrift-lock@web.service.d/override.conf"
    ));
    a.run(&install);
    b.run(&install);
    assert_holds(client, &a, &b);
    a.wait_until("ringrift-p2p status | grep -E 'web .* a +passing +to b'");
    a.run(&move_to_b);
    assert_holds(client, &b, &a);
    b.run("systemctl stop nginx");
    assert_holds(client, &a, &b);
    b.run("systemctl start nginx");

    a.power_off();
    a.power_on();
    assert_holds(client, &b, &a);
    wait_for_voters(&a);
    b.power_off();
    b.power_on();
    assert_holds(client, &a, &b);

    for server in [&b, &a] {
        server.run(&format!("{uninstall}grep -x backup /dev/shm/state; rm /dev/shm/state"));
    }
    a.run(&enable);
    b.run(&enable);
    assert_holds(client, &a, &b);
}
