//! Clients on a public network, against nodes with the default access settings.

use std::fs;
use std::net::Ipv4Addr;
use std::sync::Arc;

use support::cluster::{Cluster, Host, PORT, Timing};
use support::documents::Markdown;
use support::harness::needs;
use support::net::Net;
use support::network::Network;
use support::process::{Process, program};
use support::{NAMES, wait_for};

const READ_TOKEN: &str = "a-read-token-for-this-test";

/// Creates voters on the first hosts, at 198.51.100.N. Every host connects from another address,
/// 198.51.100.10N, because that was assigned first.
fn public_cluster(network: &Network, voters: usize) -> Cluster {
    let host = |(net, number): (&Arc<Net>, u8)| {
        let address = Ipv4Addr::new(198, 51, 100, number);
        net.ip(&format!("address add 198.51.100.10{number}/24 dev eth0"));
        net.ip(&format!("address add {address}/24 dev eth0"));
        Host { net: Arc::clone(net), address, http: (Ipv4Addr::LOCALHOST, PORT).into() }
    };
    let mut hosts: Vec<Host> = network.hosts().iter().zip(1..).map(host).collect();
    hosts.truncate(voters);
    let cluster = Cluster::new(Timing::STEADY, hosts);
    cluster.restrict_admins();
    cluster
}

/// Starts a leader at 198.51.100.1, and returns it with the machine of an outsider.
fn leader_and_outsider() -> (Cluster, Arc<Net>, Network) {
    let network = Network::new(2);
    let mut cluster = public_cluster(&network, 1);
    cluster.encrypt();
    let mut command = cluster.command(0);
    command.env("RINGRIFT_READ_TOKEN", READ_TOKEN);
    cluster.start_with(0, command);
    cluster.wait_agreed(&[0]);
    (cluster, Arc::clone(&network.hosts()[1]), network)
}

#[test]
fn haproxy_default_check_follows_leadership() {
    needs(&["haproxy"]);
    let (cluster, outsider, _network) = leader_and_outsider();
    let file = cluster.dir.path().join("haproxy.cfg");
    let backend = |name, path| {
        format!(
            "listen {name}\n bind abns@{name}\n option httpchk {path}\n option log-health-checks\n \
             server node 198.51.100.1:9000 check port {PORT} inter 500ms\n"
        )
    };
    let defaults = "defaults\n log stderr format raw daemon\n timeout connect 5s\n \
                    timeout client 5s\n timeout server 5s\n";
    let backends = backend("leader", "/leader") + &backend("holder", "/locks/free/leader");
    fs::write(&file, format!("{defaults}{backends}")).unwrap();
    let mut command = outsider.command("haproxy");
    command.args(["-db", "-f"]).arg(file);
    let haproxy = Process::start(command, cluster.dir.path(), "haproxy");
    for (server, code) in [("leader/node", "code: 200"), ("holder/node", "code: 503")] {
        let is_result = |line: &str| line.contains(server) && line.contains(code);
        wait_for(server, || haproxy.log().lines().any(is_result).then_some(()));
    }
}

#[test]
fn node_js_fetches_by_host_name() {
    needs(&["node"]);
    let (_cluster, outsider, _network) = leader_and_outsider();
    fs::write(outsider.hosts(), "198.51.100.1 host.docker.internal db.example\n").unwrap();
    let script = format!(
        "const headers = {{ authorization: 'Bearer {READ_TOKEN}' }};
         (async () => {{
             for (const host of ['host.docker.internal', 'db.example']) {{
                 const url = `http://${{host}}:{PORT}`;
                 console.log(
                     (await fetch(url + '/leader')).status,
                     (await fetch(url + '/status')).ok,
                     (await (await fetch(url + '/status', {{ headers }})).json()).node_id);
             }}
             const asProgram = {{ headers: {{ 'Sec-Fetch-Mode': 'cors' }} }};
             console.log((await fetch('http://db.example:{PORT}/status', asProgram)).status);
         }})()"
    );
    let output = outsider.command("node").args(["-e", &script]).output().unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let for_each_host = format!("200 false {}\n", NAMES[0]);
    assert_eq!(stdout, for_each_host.repeat(2) + "401\n", "{output:?}");
}

#[test]
fn prometheus_discovers_and_scrapes_with_the_read_token() {
    needs(&["prometheus", "curl"]);
    let (cluster, outsider, _network) = leader_and_outsider();
    let dir = cluster.dir.path();
    let jobs = Markdown::read("docs/http.md").block_with("yaml", "http_sd_configs");
    let jobs = jobs.replace("203.0.113.15", "198.51.100.1");
    let jobs = jobs.replace("/etc/prometheus", &dir.display().to_string());
    fs::write(dir.join("prometheus.yml"), format!("global: {{scrape_interval: 1s}}\n{jobs}"))
        .unwrap();
    fs::write(dir.join("ringrift-token"), format!("{READ_TOKEN}\n")).unwrap();
    let mut command = outsider.command("prometheus");
    command.args(["--config.file=prometheus.yml", "--storage.tsdb.path=metrics"]);
    command.arg("--web.listen-address=127.0.0.1:9090").current_dir(dir);
    let _prometheus = Process::start(command, dir, "prometheus");
    wait_for("a successful scrape", || {
        let mut curl = outsider.command("curl");
        let targets = curl.args(["-s", "127.0.0.1:9090/api/v1/targets"]).output().ok()?.stdout;
        String::from_utf8_lossy(&targets).contains(r#""health":"up""#).then_some(())
    });
}

/// Without a key, even the nodes' own reads are subject to `http.readers`.
#[test]
fn voter_reads_although_it_connects_from_another_address() {
    for has_key in [true, false] {
        let network = Network::new(2);
        let mut cluster = public_cluster(&network, 2);
        if has_key {
            cluster.encrypt();
        } else {
            cluster.config.append("allow_public_plaintext: true\n");
            for address in [0, 1].map(|node| cluster.address(node)) {
                let with_bind = format!("{address}\n    bind: {address}\n");
                cluster.config.replace(&format!("{address}\n"), &with_bind);
            }
        }
        cluster.start_all();
        let (leader, _) = cluster.wait_agreed(&[0, 1]);
        let url = cluster.address(leader).to_string();
        let run = |args: &[&str]| {
            let mut command = program(cluster.net(1 - leader));
            command.args(args).current_dir(cluster.dir.path()).output().unwrap()
        };
        for subcommand in ["status", "events"] {
            let output = run(&[subcommand, "--url", &url]);
            assert!(output.status.success(), "{subcommand}: {output:?}");
        }
        wait_for("the follower to read the leader's jobs", || {
            run(&["jobs"]).status.success().then_some(())
        });
        let check = run(&["check", "--net", "--node", NAMES[1 - leader]]);
        let report = String::from_utf8_lossy(&check.stdout);
        assert!(report.contains(NAMES[leader]), "{check:?}");
        assert!(!report.contains("http.readers") && !report.contains("in use"), "{report}");
    }
}
