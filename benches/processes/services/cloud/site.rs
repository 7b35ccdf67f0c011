//! Three servers and a client, with every contender running on them.

use core::time::Duration;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;

use crate::keepalived::Keepalived;
use support::lab::{ALL, Lab, program};
use support::process::Process;
use support::{probe, wait_for};

pub const SERVERS: [usize; 3] = [0, 1, 2];
pub const HOLDER: usize = SERVERS[0];
pub const CLIENT: usize = 3;

pub const WEB_PORT: u16 = 18_080;
pub const SHORT_PORT: u16 = 18_081;
const HAPROXY_PORT: u16 = 8_080;

const LOCKS: [&str; 2] = ["web", "short"];

const RESPONSE_TIMEOUT: Duration = Duration::from_millis(250);

const fn address(server: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, 0, server as u8 + 1)
}

/// How a client reaches the service.
#[derive(Clone, Copy)]
pub enum Route {
    Forward(u16),
    /// A floating IP of the mock provider, which leads to the server in the file of this name.
    Provider(&'static str),
    Haproxy,
}

impl Route {
    /// Requests the page on a new connection, and returns the server that has responded.
    pub fn request(self, directory: &Path) -> Option<usize> {
        let (ip, port, timeout) = match self {
            // A forwarded connection waits for the next holder.
            Self::Forward(port) => (Ipv4Addr::LOCALHOST, port, super::WINDOW),
            Self::Haproxy => (Ipv4Addr::LOCALHOST, HAPROXY_PORT, RESPONSE_TIMEOUT),
            Self::Provider(name) => {
                let server = fs::read_to_string(directory.join(name)).ok()?.trim().parse().ok()?;
                (address(server), 80, RESPONSE_TIMEOUT)
            }
        };
        let mut stream =
            TcpStream::connect_timeout(&SocketAddr::from((ip, port)), probe::INTERVAL).ok()?;
        stream.set_read_timeout(Some(timeout)).ok()?;
        stream.write_all(b"GET / HTTP/1.0\r\n\r\n").ok()?;
        let mut response = String::new();
        stream.read_to_string(&mut response).ok()?;
        response.split_once("\r\n\r\n")?.1.parse().ok()
    }
}

pub struct Site {
    // Fields are dropped in this order, so that processes exit before their hosts are removed.
    nginx: [Option<Process>; 3],
    processes: Vec<Process>,
    keepalived: Vec<Keepalived>,
    pub lab: Lab,
}

impl Site {
    pub fn start() -> Self {
        let mut lab = Lab::in_memory(CLIENT + 1).expect("the lab should have network namespaces");
        (lab.supervised, lab.program) = (true, program());
        lab.config.replace(&format!("  - {}\n", ALL[CLIENT]), "");
        let forward = format!("forward: {{{WEB_PORT}: 'web:80', {SHORT_PORT}: 'short:80'}}");
        lab.config
            .replace("hosts:\n", &format!("{forward}\nelection: {{failback: false}}\nhosts:\n"));
        (0..lab.len()).for_each(|host| lab.start(host));
        lab.wait_followed(|_| true);
        let mut site =
            Self { nginx: Default::default(), processes: Vec::new(), keepalived: Vec::new(), lab };
        for server in SERVERS {
            site.start_nginx(server);
            site.start_keepalived(server);
            site.start_locks(server);
        }
        site.start_haproxy();
        site
    }

    /// Moves the locks to [`HOLDER`], and waits until every route leads there.
    pub fn return_to_holder(&self, routes: &[Route]) {
        // A keepalived that stayed the master while another was cut off does not notify again.
        self.write("notify", &HOLDER.to_string());
        wait_for("every route to lead to the holder", || {
            for lock in LOCKS {
                let mut command = self.lab.command(HOLDER, &self.lab.program);
                command.args(["locks", "move", lock, ALL[HOLDER]]).output().ok()?;
            }
            self.lab.enter(CLIENT);
            routes
                .iter()
                .all(|route| route.request(&self.lab.path("")) == Some(HOLDER))
                .then_some(())
        });
    }

    pub fn lose_holder(&self) {
        self.lab.bridge().set_forwarding(HOLDER, false);
    }

    pub fn stop_nginx(&mut self, server: usize) {
        self.nginx[server] = None;
    }

    /// Writes a file in the lab's directory, and returns its path.
    fn write(&self, name: &str, text: &str) -> String {
        let path = self.lab.path(name);
        fs::write(&path, text).expect("write the file");
        path.display().to_string()
    }

    fn spawn(&self, host: usize, name: &str, program: &str, arguments: &[&str]) -> Process {
        let mut command = self.lab.command(host, program);
        command.args(arguments);
        Process::start(command, &self.lab.path(""), &format!("{name}-{host}"))
    }

    /// Returns a command that points the floating IP `name` at `server`.
    fn provider_call(&self, name: &str, server: usize) -> String {
        let script = format!("echo {server} >'{}'\n", self.lab.path(name).display());
        format!("/bin/sh '{}'", self.write(&format!("{name}-{server}.sh"), &script))
    }

    fn start_nginx(&mut self, server: usize) {
        let config = format!(
            "daemon off; master_process off; pid nginx-{server}.pid; error_log stderr; events {{}}\n\
             http {{ access_log off; server {{ listen 80; return 200 '{server}'; }} }}\n"
        );
        let path = self.write(&format!("nginx-{server}.conf"), &config);
        let prefix = self.lab.path("").display().to_string();
        self.nginx[server] = Some(self.spawn(
            server,
            "nginx",
            "nginx",
            &["-e", "stderr", "-p", &prefix, "-c", &path],
        ));
        self.lab.enter(server);
        wait_for("nginx", || probe::request(Ipv4Addr::LOCALHOST).ok()?.then_some(()));
    }

    fn start_locks(&mut self, server: usize) {
        let (claim, prefer) = (self.provider_call("claim", server), ALL[..CLIENT].join(","));
        for (lock, [option, value]) in LOCKS.into_iter().zip([["--claim", &claim], ["--ttl", "2s"]])
        {
            let arguments =
                ["lock", lock, "--health", "http://localhost/", "--prefer", &prefer, option, value];
            self.processes.push(self.spawn(server, lock, &self.lab.program, &arguments));
        }
    }

    fn start_keepalived(&mut self, server: usize) {
        let others = SERVERS.into_iter().filter(|&other| other != server);
        let peers: Vec<_> = others.map(|other| address(other).to_string()).collect();
        let config = format!(
            r#"global_defs {{
    script_user root
}}
vrrp_script nginx {{
    script "/usr/bin/curl --fail --silent --output /dev/null http://localhost/"
    interval 1
    fall 3
    rise 2
}}
vrrp_instance web {{
    interface eth0
    virtual_router_id 51
    priority {priority}
    advert_int 1
    unicast_peer {{
        {peers}
    }}
    virtual_ipaddress {{
        192.0.2.1/32
    }}
    track_script {{
        nginx
    }}
    notify_master "{notify}"
}}
"#,
            priority = 150 - 50 * server,
            peers = peers.join("\n"),
            notify = self.provider_call("notify", server),
        );
        self.keepalived.push(Keepalived::start(
            &self.lab,
            server,
            &format!("keepalived-{server}"),
            &config,
        ));
    }

    fn start_haproxy(&mut self) {
        let [a, b, c] = SERVERS.map(address);
        let config = format!(
            "listen web
    bind 127.0.0.1:{HAPROXY_PORT}
    maxconn 500
    timeout connect 5s
    timeout client 30s
    timeout server 30s
    server a {a}:80 check
    server b {b}:80 check backup
    server c {c}:80 check backup
"
        );
        let path = self.write("haproxy.cfg", &config);
        self.processes.push(self.spawn(
            CLIENT,
            "haproxy",
            "haproxy",
            &["-db", "-n", "500", "-f", &path],
        ));
    }
}
