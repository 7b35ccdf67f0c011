//! What the page offers to each kind of caller.

use std::net::Ipv4Addr;
use std::sync::Arc;

use super::browser::Browser;
use super::{assert_readable, enter_token, open, run_command};
use support::bridge::{Bridge, bridged_hosts};
use support::cluster::{Cluster, Host, PORT, Timing};
use support::harness::needs;
use support::net::Net;

const TOKEN_VARIABLE: &str = "RINGRIFT_CLUSTER_AUTH_TOKEN";
const TOKEN: &str = "the-admin-token-of-this-test";

/// Asserts that the page gives this reason for having no buttons, and mentions these remedies.
#[track_caller]
pub(super) fn assert_no_buttons(browser: &Browser, reason: &str, remedies: &[&str]) {
    browser.wait_text("commands-about", reason);
    for remedy in ["sudo ringrift-p2p"].iter().chain(remedies) {
        browser.wait_text("remedies", remedy);
    }
    assert_eq!(browser.evaluate("document.querySelectorAll('#buttons button').length"), 0);
    assert_eq!(browser.evaluate("document.getElementById('token').checkVisibility()"), false);
}

/// Creates a sole voter with the default rule for admins, and another machine on its network.
fn voter_and_neighbor() -> (Bridge, Cluster, Net) {
    needs(&["chromium-headless-shell", "curl"]);
    let (bridge, mut nets) = bridged_hosts(2);
    let neighbor = nets.pop().unwrap();
    let address = Ipv4Addr::new(10, 99, 0, 1);
    let host = Host { net: Arc::new(nets.pop().unwrap()), address, http: (address, PORT).into() };
    let cluster = Cluster::new(Timing::LONG, vec![host]);
    cluster.restrict_admins();
    (bridge, cluster, neighbor)
}

/// Starts or restarts the voter, with this value of the admin token's variable.
fn restart(cluster: &mut Cluster, token: Option<&str>) {
    if !cluster.running().is_empty() {
        cluster.kill(0);
    }
    let mut command = cluster.command(0);
    command.envs(token.map(|token| (TOKEN_VARIABLE, token)));
    cluster.start_with(0, command);
    cluster.wait_until_up(0);
}

#[test]
fn local_browser_is_told_how_to_get_buttons() {
    let (_bridge, mut cluster, _neighbor) = voter_and_neighbor();
    let browser = Browser::start(cluster.net(0), cluster.dir.path());
    let url = format!("http://localhost:{PORT}/");

    restart(&mut cluster, None);
    browser.open(&url);
    let remedies = [TOKEN_VARIABLE, "need that token", "http.admin_group: all", "Every process"];
    assert_no_buttons(&browser, "cannot tell which user", &remedies);
    assert_readable(&browser, "no-buttons");

    // The page stays open from here on.
    restart(&mut cluster, Some(""));
    assert_no_buttons(&browser, "token is empty", &[TOKEN_VARIABLE]);

    cluster.config.append("http.admin_group: all\n");
    restart(&mut cluster, None);
    browser.wait("document.querySelector('[data-verb=drain]:enabled') !== null");
}

#[test]
fn remote_browser_needs_the_token_and_learns_when_it_may_no_longer_read() {
    let (_bridge, mut cluster, neighbor) = voter_and_neighbor();
    let browser = Browser::start(&neighbor, cluster.dir.path());

    restart(&mut cluster, None);
    open(&cluster, &browser, 0);
    assert_no_buttons(&browser, "only from its own machine", &[TOKEN_VARIABLE]);

    restart(&mut cluster, Some(TOKEN));
    open(&cluster, &browser, 0);
    browser.wait_text("token-line", "Admin token");
    enter_token(&browser, TOKEN);
    run_command(&browser, "drain");
    browser.wait("document.querySelector('[data-verb=resume]') !== null");

    cluster.config.append("http.readers: []\n");
    restart(&mut cluster, None);
    browser.wait_text("lost", "http.readers");
    assert!(!browser.text("lost").contains("not responding"), "{}", browser.text("lost"));
    assert_readable(&browser, "refused");
}
