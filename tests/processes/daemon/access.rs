//! Access control for each route of a node with its default restrictions, and with others.

use ringrift_p2p::internals::http::routes;
use rustix::process::{Gid, Uid};
use serde_json::{Value, json};
use socket2::{Domain, Socket, Type};
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::{self, UnixStream};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;

use support::cluster::{Cluster, Host, PORT, Timing, on_loopback};
use support::harness::{needs, needs_root, skip_for_lack_of};
use support::http::Client;
use support::net::Net;
use support::process::{Process, program};
use support::{NAMES, WAIT_TIMEOUT, wait_for};

/// These addresses are all assigned to the test's own loopback interface.
const NODE_IP: Ipv4Addr = Ipv4Addr::new(198, 51, 100, 1);
const PUBLIC_IP: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 9);
const PRIVATE_IP: Ipv4Addr = Ipv4Addr::new(10, 0, 0, 9);

const READ_TOKEN: &str = "a-read-token-for-this-test";
const PASSWORD: &str = "hunter2";

/// The routes open to unauthenticated clients. All others must refuse them, so a new public route
/// has to be added here.
const PROBE_ROUTES: [&str; 4] = ["/health", "/ready", "/leader", "/locks/NAME/leader"];

/// The routes that authenticate the body of a request.
const BODY_AUTHENTICATED_ROUTES: [&str; 2] = ["/command", "/join/v2"];

/// The routes to which any local user may POST.
const LOCAL_USER_ROUTES: [&str; 3] = ["/election/trigger", "/election/start", "/locks/NAME"];

#[derive(Clone, Copy, Debug)]
enum Caller {
    Tcp(Ipv4Addr),
    Unix {
        uid: u32,
        gid: u32,
    },
    /// An account that the user database lacks, with this supplementary group.
    DirectoryUser {
        group: u32,
    },
}

const ROOT: Caller = Caller::Unix { uid: 0, gid: 0 };
const USER: Caller = Caller::Unix { uid: 54_321, gid: 54_321 };
const LOCALHOST: Caller = Caller::Tcp(Ipv4Addr::LOCALHOST);

struct Response {
    status: u16,
    head: String,
    body: String,
}

impl Response {
    fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_default()
    }
}

/// A single-voter cluster with a gossip key. The arguments of its command and its hook include
/// [`PASSWORD`], so that tests can detect leaks.
struct Node(Cluster);

impl Node {
    fn start(settings: &str, script: &str) -> Self {
        Self::start_with_env(settings, script, &[])
    }

    fn start_with_env(settings: &str, script: &str, env: &[(&str, &str)]) -> Self {
        let net = Arc::new(Net::new(&[]));
        for address in [NODE_IP, PUBLIC_IP, PRIVATE_IP] {
            net.ip(&format!("address add {address}/32 dev lo"));
        }
        let host = Host { net, address: NODE_IP, http: (Ipv4Addr::LOCALHOST, PORT).into() };
        let mut cluster = Cluster::new(Timing::STEADY, vec![host]);
        cluster.encrypt();
        cluster.restrict_admins();
        let hook = format!("hooks: {{on_leader_change: ['false', {PASSWORD}]}}");
        cluster.config.append(&format!("{hook}\n{settings}\n"));
        let mut command = program(cluster.net(0));
        command.args(["exec", "--node", NAMES[0], "--", "sh", "-c", script, PASSWORD]);
        command.current_dir(cluster.dir.path()).env("RINGRIFT_READ_TOKEN", READ_TOKEN);
        command.envs(env.iter().copied());
        cluster.start_with(0, command);
        cluster.wait_agreed(&[0]);
        Self(cluster)
    }

    fn with_defaults() -> Self {
        Self::start("", "sleep 1000")
    }

    /// Starts a node that accepts reads only from private addresses, and admin commands only from
    /// the group `daemon`. That is user 1 and group 1 on Debian and its derivatives.
    fn restricted() -> Self {
        Self::start("http: {readers: [private], admin_group: daemon}", "sleep 1000")
    }

    fn connect(&self, caller: Caller) -> Socket {
        let connect = || {
            self.0.net(0).enter();
            match caller {
                Caller::Tcp(from) => {
                    let to = if from.is_loopback() { from } else { NODE_IP };
                    let socket =
                        Socket::new(Domain::IPV4, Type::STREAM, None).expect("create the socket");
                    socket
                        .bind(&SocketAddr::from((from, 0)).into())
                        .expect("bind the source address");
                    socket
                        .connect(&SocketAddr::from((to, PORT)).into())
                        .expect("connect to the node");
                    Some(socket)
                }
                Caller::Unix { uid, gid } => connect_unix(uid, gid, &[]),
                Caller::DirectoryUser { group } => {
                    connect_unix(54_321, 54_321, &[Gid::from_raw(group)])
                }
            }
        };
        let socket =
            std::thread::scope(|scope| scope.spawn(connect).join().expect("no thread panicked"));
        socket.unwrap_or_else(|| skip_for_lack_of("other users"))
    }

    /// Sends `request`, such as `GET /status`. For an event stream, only the head is read.
    fn send(&self, caller: Caller, request: &str, headers: &str, body: &str) -> Response {
        let mut socket = self.connect(caller);
        socket.set_read_timeout(Some(WAIT_TIMEOUT)).expect("set the timeout");
        let length = body.len();
        let request = format!(
            "{request} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\nContent-Length: {length}\r\n{headers}\r\n{body}"
        );
        socket.write_all(request.as_bytes()).expect("send the request");
        let (mut head, mut body) = (String::new(), String::new());
        while !head.ends_with("\r\n\r\n") {
            let mut byte = [0];
            socket.read_exact(&mut byte).expect("read the response");
            head.push(byte[0].into());
        }
        if !head.contains("text/event-stream") {
            socket.read_to_string(&mut body).expect("read the body");
        }
        Response { status: head[9..12].parse().expect("parse the status code"), head, body }
    }

    /// Sends a request to every route that does not authenticate its body, and returns each method,
    /// path and response. The body of a POST is invalid, so an authorized request gets 400 and
    /// changes nothing.
    fn request_every_route(
        &self,
        caller: Caller,
        headers: &str,
    ) -> Vec<(&'static str, &'static str, Response)> {
        let send = |(method, path): (&'static str, &'static str)| {
            let body = if method == "POST" { "[" } else { "" };
            let request = format!("{method} {}", path.replace("NAME", "x"));
            (method, path, self.send(caller, &request, headers, body))
        };
        routes().filter(|(_, path)| !BODY_AUTHENTICATED_ROUTES.contains(path)).map(send).collect()
    }

    /// Asserts that the caller can read everything, and can send exactly the commands for which
    /// `may_post` holds.
    #[track_caller]
    fn assert_reader(&self, caller: Caller, headers: &str, may_post: impl Fn(&str) -> bool) {
        for (method, path, response) in self.request_every_route(caller, headers) {
            let is_allowed = ![401, 403].contains(&response.status);
            assert_eq!(
                is_allowed,
                method == "GET" || may_post(path),
                "{caller:?} {method} {path}: {}",
                response.body
            );
        }
    }
}

/// Gives this thread the credentials, and connects to the Unix socket.
fn connect_unix(uid: u32, gid: u32, groups: &[Gid]) -> Option<Socket> {
    // An unprivileged user namespace forbids `setgroups`, and root's groups do not matter.
    if uid != 0 {
        rustix::thread::set_thread_groups(groups).ok()?;
    }
    rustix::thread::set_thread_gid(Gid::from_raw(gid)).ok()?;
    rustix::thread::set_thread_uid(Uid::from_raw(uid)).ok()?;
    let name = net::SocketAddr::from_abstract_name(format!("ringrift-p2p/{PORT}"));
    let stream = UnixStream::connect_addr(&name.expect("the socket name should fit"));
    Some(stream.expect("connect to the Unix socket").into())
}

/// Creates a shell script called `name`. Returns its directory, and a `PATH` that starts with it.
fn fake_program(name: &str, script: &str) -> (TempDir, String) {
    let dir = tempfile::tempdir().expect("create the directory");
    let (file, location) = (dir.path().join(name), dir.path().display());
    fs::write(&file, format!("#!/bin/sh\ncd '{location}'\n{script}\n")).expect("write the script");
    fs::set_permissions(file, fs::Permissions::from_mode(0o755)).expect("set permissions");
    let path = format!("{location}:{}", std::env::var("PATH").unwrap_or_default());
    (dir, path)
}

#[test]
fn outsider_gets_only_probe_status_codes() {
    let node = Node::with_defaults();
    wait_for("a lock", || {
        (node.send(LOCALHOST, "POST /locks/x", "", r#"{"ttl_seconds":600}"#).status == 200)
            .then_some(())
    });
    let proxy_header = "X-Forwarded-For: 203.0.113.9\r\n";
    let wrong_token_header = "Authorization: Bearer guess\r\n";
    for (caller, headers) in [
        (Caller::Tcp(PUBLIC_IP), wrong_token_header),
        (LOCALHOST, proxy_header),
        (Caller::Tcp(PRIVATE_IP), proxy_header),
        (ROOT, proxy_header),
    ] {
        for (method, path, Response { status, head, body }) in
            node.request_every_route(caller, headers)
        {
            let context = format!("{caller:?} {method} {path}: {head}{body}");
            assert!(
                !context.contains(NAMES[0]) && !context.contains(&NODE_IP.to_string()),
                "{context}"
            );
            if method == "GET" && PROBE_ROUTES.contains(&path) {
                assert!(status == 200 && !head.contains("x-lea"), "{context}");
                assert!(!body.contains(|c: char| c.is_ascii_digit()), "{context}");
                assert!(body.contains(r#""withheld":"#), "{context}");
            } else {
                assert!(
                    status == 403 || (status == 401 && head.contains("www-authenticate")),
                    "{context}"
                );
            }
        }
    }
    let send = |request: &str| node.send(Caller::Tcp(PUBLIC_IP), request, "", "");
    let not_held = send("GET /locks/free/leader");
    assert_eq!(not_held.status, 503);
    assert!(not_held.json()["withheld"].is_string(), "{}", not_held.body);
    for long_poll in ["GET /leader?wait=60s", "GET /locks/x/leader?wait=60s"] {
        assert_eq!(send(long_poll).status, 401);
    }
    for path in BODY_AUTHENTICATED_ROUTES {
        let response = send(&format!("POST {path}"));
        assert!(response.status >= 400 && !response.body.contains(NAMES[0]), "{}", response.body);
    }
    assert!(send("POST /join/v2").head.contains("www-authenticate"));
    let mut guesses = core::iter::repeat_with(|| send("POST /join/v2")).take(25);
    let rate_limited =
        guesses.find(|response| response.status == 429).expect("expected a rate limit");
    assert!(rate_limited.head.contains("retry-after: "), "{}", rate_limited.head);
}

#[test]
fn outsider_learns_that_a_node_is_not_ready() {
    let mut cluster = on_loopback(3, Timing::LONG);
    cluster.start(0);
    let proxy_header = "X-Forwarded-For: 203.0.113.9\r\n";
    let response =
        wait_for("a response", || cluster.request_with(0, "GET", "/ready", proxy_header));
    assert_eq!(response.status, 503);
    assert!(
        response.body.contains("NO_LEADER") && !response.body.contains(NAMES[1]),
        "{}",
        response.body
    );
}

#[test]
fn machine_reads_at_each_of_its_addresses() {
    let node = Node::with_defaults();
    let net = node.0.net(0);
    // A connection to the secondary IPv4 address originates from the primary one.
    net.ip("link add lan type veth peer name switch");
    net.ip("link set lan up");
    for address in ["192.0.2.1/24", "192.0.2.2/24", "2001:db8::1/64 nodad"] {
        net.ip(&format!("address add {address} dev lan"));
    }

    for address in ["192.0.2.1:8770", "192.0.2.2:8770", "[2001:db8::1]:8770"] {
        let status = |method, path| {
            let mut client = net.within(|| Client::connect(address.parse().unwrap())).unwrap();
            client.request(method, path, || false).unwrap().status
        };
        assert_eq!(status("GET", "/members"), 200, "{address}");
        assert_eq!(status("POST", "/election/trigger"), 401, "{address}");
    }
}

#[test]
fn readers_cannot_send_commands() {
    let node = Node::with_defaults();
    node.assert_reader(Caller::Tcp(PRIVATE_IP), "", |_| false);
    node.assert_reader(Caller::Tcp(NODE_IP), "", |_| false);
    let token = format!("Authorization: Bearer {READ_TOKEN}\r\n");
    node.assert_reader(Caller::Tcp(PUBLIC_IP), &token, |_| false);
    assert_eq!(
        node.send(Caller::Tcp(PUBLIC_IP), "GET /leader", &token, "").json()["leader_id"],
        NAMES[0]
    );
}

#[test]
fn unprivileged_user_can_only_lock_and_trigger() {
    needs_root();
    if !fs::read_to_string("/etc/passwd").is_ok_and(|users| users.contains("\ndaemon:x:1:1:")) {
        skip_for_lack_of("the user daemon with uid 1");
    }
    let node = Node::restricted();
    let move_lock = |caller| node.send(caller, "POST /locks/x", "", r#"{"move_to":"b"}"#).status;
    for caller in [USER, LOCALHOST] {
        node.assert_reader(caller, "", |path| LOCAL_USER_ROUTES.contains(&path));
        assert_eq!(move_lock(caller), 403);
        assert_eq!(node.send(caller, "POST /election/drain?node=b", "", "").status, 403);
        assert!(node.send(caller, "GET /", "", "").body.contains(r#"data-posts="unidentified""#));
    }
    // Admins: root, a process whose group is the admin group, and a user whom the user database
    // lists in that group.
    for admin in [ROOT, Caller::Unix { uid: 54_321, gid: 1 }, Caller::Unix { uid: 1, gid: 54_321 }]
    {
        node.assert_reader(admin, "", |_| true);
        assert_ne!(move_lock(admin), 403);
    }
}

#[test]
fn only_root_and_the_group_are_admins_by_default() {
    needs_root();
    let script = r#"[ "$*" = "group ringrift-admin" ] && echo ringrift-admin:*:7001:"#;
    let (_dir, path) = fake_program("getent", script);
    let node = Node::start_with_env("", "sleep 1000", &[("PATH", &path)]);
    for caller in [USER, LOCALHOST] {
        node.assert_reader(caller, "", |path| LOCAL_USER_ROUTES.contains(&path));
    }
    node.assert_reader(ROOT, "", |_| true);

    // On a machine where the service is installed, the group is in /etc/group.
    let group = nix::unistd::Group::from_name("ringrift-admin").expect("look up the group");
    let group = group.map_or(7_001, |group| group.gid.as_raw());
    node.assert_reader(Caller::DirectoryUser { group }, "", |_| true);
}

#[test]
fn all_lifts_the_restrictions() {
    needs_root();
    let node = Node::start("http: {readers: all, admin_group: all}", "sleep 1000");
    node.assert_reader(Caller::Tcp(PUBLIC_IP), "", |_| false);
    for caller in [USER, LOCALHOST] {
        node.assert_reader(caller, "", |_| true);
    }
}

#[test]
fn default_group_grants_nothing_beside_a_token() {
    let token = ("RINGRIFT_CLUSTER_AUTH_TOKEN", "an-admin-token-for-this-test");
    let node = Node::start_with_env("", "sleep 1000", &[token]);
    node.assert_reader(ROOT, "", |_| false);
}

/// Neither the user nor the group is in a file that the node can read.
#[test]
fn directory_user_is_admin_by_the_groups_of_the_process() {
    needs_root();
    let (_dir, path) =
        fake_program("getent", r#"[ "$*" = "group ldap-ops" ] && echo ldap-ops:*:7001:"#);
    let node =
        Node::start_with_env("http: {admin_group: ldap-ops}", "sleep 1000", &[("PATH", &path)]);
    let resume =
        |group| node.send(Caller::DirectoryUser { group }, "POST /election/resume", "", "");
    assert_eq!([resume(7_001).status, resume(7_002).status], [200, 403]);
}

#[test]
fn empty_settings_do_not_lift_restrictions() {
    let node = Node::start("http:\n  readers:\n  admin_group:", "sleep 1000");
    assert_eq!(node.send(Caller::Tcp(PRIVATE_IP), "GET /status", "", "").status, 401);
    node.assert_reader(LOCALHOST, "", |path| LOCAL_USER_ROUTES.contains(&path));
    node.assert_reader(ROOT, "", |_| true);
}

#[test]
fn empty_admin_token_does_not_lift_restrictions() {
    needs_root();
    for variable in [
        ("RINGRIFT_CLUSTER_AUTH_TOKEN", ""),
        ("RINGRIFT_CLUSTER_AUTH_TOKEN", "''"),
        ("RINGRIFT_CLUSTER_AUTH_TOKEN_FILE", ""),
    ] {
        let node = Node::start_with_env("", "sleep 1000", &[variable]);
        let header = format!("X-RingRift-Auth: {}\r\n", variable.1);
        for caller in [USER, LOCALHOST, Caller::Tcp(PRIVATE_IP)] {
            node.assert_reader(caller, &header, |_| false);
        }
        assert!(node.send(USER, "POST /locks/x", "", "").body.contains("token is empty"));
        node.assert_reader(ROOT, "", |_| true);
    }
}

#[test]
fn untrusted_localhost_is_an_outsider() {
    let node = Node::start("http: {readers: [127.0.0.1], trust_localhost: false}", "sleep 1000");
    node.assert_reader(LOCALHOST, "", |_| false);
    assert!(node.send(LOCALHOST, "POST /locks/x", "", "").body.contains("http.trust_localhost"));
    let unlisted = Caller::Tcp(Ipv4Addr::new(127, 0, 0, 2));
    assert_eq!(node.send(unlisted, "GET /status", "", "").status, 401);
    node.assert_reader(ROOT, "", |_| true);
}

#[test]
fn userspace_tailscale_is_detected_when_it_starts() {
    let (dir, path) = fake_program("tailscale", "cat status.json");
    let node = Node::start_with_env("http.admin_group: all", "sleep 1000", &[("PATH", &path)]);
    let resume = || node.send(LOCALHOST, "POST /election/resume", "", "").status;
    assert_eq!(resume(), 200);
    let status = include_str!("../../../src/net/tailscale/testdata/userspace.json");
    fs::write(dir.path().join("status.json"), status).expect("write the status");
    wait_for("localhost to be distrusted", || (resume() == 401).then_some(()));
}

/// A stopped daemon removes its address, and its command blocks.
#[test]
fn stopped_tailscale_leaves_localhost_local() {
    const TAILSCALE_IP: Ipv4Addr = Ipv4Addr::new(100, 64, 0, 1);
    let script = r#"[ "$3" = --peers=false ] && echo >>queries; exec sleep 60"#;
    let (dir, path) = fake_program("tailscale", script);
    let net = Arc::new(Net::new(&[]));
    net.ip(&format!("address add {TAILSCALE_IP}/32 dev lo"));
    let host = Host { net, address: TAILSCALE_IP, http: (Ipv4Addr::LOCALHOST, PORT).into() };
    let mut cluster = Cluster::new(Timing::STEADY, vec![host]);
    let mut command = cluster.command(0);
    command.env("PATH", path);
    cluster.start_with(0, command);
    cluster.wait_until_up(0);
    let (node, queries) = (Node(cluster), dir.path().join("queries"));
    let _may_not_exist = fs::remove_file(&queries);
    node.0.net(0).ip(&format!("address del {TAILSCALE_IP}/32 dev lo"));
    wait_for("a query", || queries.exists().then_some(()));
    assert_eq!(node.send(LOCALHOST, "POST /election/resume", "", "").status, 200);
}

#[test]
fn anonymous_run_does_not_suppress_root_job() {
    let node = Node::restricted();
    let acquire = |caller| {
        wait_for("a decision", || {
            let response =
                node.send(caller, "POST /locks/nightly", "", r#"{"once_within_seconds":600}"#);
            (response.status != 503).then(|| response.json())
        })
    };
    let grant = acquire(LOCALHOST);
    assert_eq!(grant["state"], "yours");
    let release = json!({ "attempt": grant["attempt"], "ended": true, "outcome": "finished" });
    node.send(LOCALHOST, "POST /locks/nightly", "", &release.to_string());
    assert_eq!(acquire(LOCALHOST)["run"]["user"], "anonymous");
    assert_eq!(acquire(ROOT)["state"], "yours");
}

#[test]
fn command_arguments_stay_local_by_default() {
    let node = Node::start("", "exit 3");
    let status = |caller| node.send(caller, "GET /status", "", "").body;
    wait_for("the crash loop to be reported", || status(LOCALHOST).contains("`sh` ").then_some(()));
    for caller in [Caller::Tcp(PRIVATE_IP), LOCALHOST] {
        for (method, path, response) in node.request_every_route(caller, "") {
            assert!(!response.body.contains(PASSWORD), "{method} {path}: {}", response.body);
        }
    }
    let run = |args: &[&str]| {
        let output = node.0.cli(0, args).output().expect("run the binary");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    assert!(!run(&["events", "--json", "-n", "1000"]).contains(PASSWORD));
    assert!(run(&["status"]).contains(PASSWORD), "the Unix socket shows the whole command");
}

#[test]
fn cli_explains_refused_read_and_sends_read_token() {
    let node = Node::start("http.trust_localhost: false", "sleep 1000");
    // A connection to this local address also originates from it, and might have been relayed.
    let url = PUBLIC_IP.to_string();
    for subcommand in ["status", "events", "locks", "jobs"] {
        let mut command = program(node.0.net(0));
        let without_token =
            command.args([subcommand, "--url", &url]).output().expect("run the binary");
        let error = String::from_utf8_lossy(&without_token.stderr);
        assert!(
            without_token.status.code() == Some(69) && error.contains("http.readers"),
            "{subcommand}: {error}"
        );
        let with_token =
            command.env("RINGRIFT_READ_TOKEN", READ_TOKEN).output().expect("run the binary");
        assert!(with_token.status.success(), "{subcommand}: {with_token:?}");
    }
}

#[test]
fn joining_node_inherits_restrictions() {
    needs(&["curl"]);
    let node = Node::restricted();
    let directory = node.0.dir.path();
    let mut command = program(node.0.net(0));
    command.args(["run", "--node", "late", "--join", &PUBLIC_IP.to_string()]);
    command
        .args(["--address", &format!("{PRIVATE_IP}:9770"), "--key-file"])
        .arg(directory.join("keys"));
    command.arg("--data-dir").arg(directory.join("late"));
    let _joining_node = Process::start(command, directory, "late");
    let status = || {
        let mut command = program(node.0.net(0));
        command
            .args(["status", "--json", "--url", "127.0.0.1:9770"])
            .output()
            .expect("run the binary")
    };
    let local_status = wait_for("the node to join", || {
        let local_status: Value = serde_json::from_slice(&status().stdout).ok()?;
        (local_status["leader_id"] == NAMES[0]).then_some(local_status)
    });
    assert_eq!(local_status["http"], json!({ "readers": ["private"], "admin_group": "daemon" }));

    let mut outsider = node.0.net(0).command("curl");
    outsider.args(["-s", "--noproxy", "*", "--interface", &PUBLIC_IP.to_string()]);
    let refusal = outsider.arg(format!("{NODE_IP}:9770/status")).output().expect("run curl");
    assert!(String::from_utf8_lossy(&refusal.stdout).contains("READ_RESTRICTED"), "{refusal:?}");
}

#[test]
fn joining_with_a_key_ignores_plaintext_responses() {
    let node = Node::restricted();
    let (net, directory) = (node.0.net(0), node.0.dir.path());
    let mut forged_status = node.0.status(0).0;
    forged_status.as_object_mut().expect("the value should be a JSON object").remove("http");
    let listener =
        net.within(|| std::net::TcpListener::bind("127.0.0.1:9000")).expect("bind the listener");
    std::thread::spawn(move || {
        let responses = [("404 Not Found", String::new()), ("200 OK", forged_status.to_string())];
        for (mut stream, (status, body)) in listener.incoming().flatten().zip(responses) {
            let response =
                format!("HTTP/1.1 {status}\r\nContent-Length: {}\r\n\r\n{body}", body.len());
            let _ =
                stream.read(&mut [0; 4_096]).and_then(|_| stream.write_all(response.as_bytes()));
        }
    });
    let mut command = program(net);
    command
        .args([
            "run",
            "--node",
            "late",
            "--join",
            &format!("127.0.0.1:9000,{PUBLIC_IP}"),
            "--key-file",
        ])
        .arg(directory.join("keys"));
    command
        .args(["--address", &format!("{PRIVATE_IP}:9770"), "--data-dir", "late"])
        .current_dir(directory);
    let mut joining_node = Process::start(command, directory, "late");
    let status: Value = wait_for("the node to start", || {
        assert!(joining_node.wait_timeout(Duration::ZERO).is_none(), "{}", joining_node.log());
        let output = program(net).args(["status", "--json", "--url", "127.0.0.1:9770"]).output();
        serde_json::from_slice(&output.ok()?.stdout).ok()
    });
    assert_eq!(status["http"], json!({ "readers": ["private"], "admin_group": "daemon" }));
}
