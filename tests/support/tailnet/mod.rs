//! A real tailnet in network namespaces that have no route out.
//!
//! `tests/tailnet/build` builds the released `tailscaled` and `tailscale`, and a hub with
//! Tailscale's own test coordination server, DERP relay and STUN server. The `N`th machine is
//! 192.168.N.10 behind a NAT router at 198.18.0.N, and gets the Tailscale address 100.64.0.N and
//! the name `NAME.test.ts.net`.
//!
//! The coordination server allows all traffic and is a millisecond away, so `tailscaled` restarts
//! in half a second unless a test keeps it down. Never start `tailscaled` outside of these
//! namespaces.

pub mod cluster;
pub mod two_paths;

use core::time::Duration;
use rustix::process::Signal;
use serde_json::Value;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{self, Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Instant;
use std::{env, fs};
use tempfile::TempDir;

use crate::bridge::Bridge;
use crate::documents::file;
use crate::harness::{needs, needs_root, skip_for_lack_of};
use crate::http::Client;
use crate::lab;
use crate::net::Net;
use crate::node::Node;
use crate::process::Process;
use crate::wait_for;

const HUB: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 254);
const CONTROL_PORT: u16 = 9911;

/// The SOCKS5 proxy of a machine in userspace mode.
pub const PROXY: &str = "socks5://localhost:1055";

/// Gives a machine its own host name and system directories, and keeps its namespaces alive.
const BOOT_SCRIPT: &str = r#"
hostname "$1"
mount -t tmpfs -o mode=755 none /run
# tailscaled looks up its interface there, so it must show this network namespace.
mount -t sysfs -o ro sysfs /sys
for dir in etc usr/local var/lib; do
    mkdir -p "root/$dir/upper" "root/$dir/work"
    mount -t overlay overlay -o "lowerdir=/$dir,upperdir=$PWD/root/$dir/upper,workdir=$PWD/root/$dir/work" "/$dir"
done
rm -rf /etc/{ringrift,resolv.conf,hosts,default/ringrift-p2p} /usr/local/bin/ringrift-p2p /var/lib/{ringrift-p2p,tailscale}
echo 'nameserver 127.0.0.1' >/etc/resolv.conf
echo '127.0.0.1 localhost' >/etc/hosts
echo ready
exec sleep infinity
"#;

const NAT_RULES: &str = "
table ip nat {
    chain out { type nat hook postrouting priority 100; oifname eth0 masquerade; }
    chain in { type filter hook input priority 0; iifname eth0 ct state new drop; }
}";

/// How `tailscaled` attaches to its machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mode {
    Kernel,
    /// Without a tun device, and with a proxy at [`PROXY`].
    Userspace,
}

/// The hub, and the machines `a`, `b`, `c` and so on.
pub struct Tailnet {
    pub machines: Vec<Machine>,
    _hub: Process,
    wan: Bridge,
    dir: TempDir,
}

/// A machine behind its own NAT router.
pub struct Machine {
    pub name: &'static str,
    pub mode: Mode,
    /// The working directory of its commands.
    pub dir: PathBuf,
    number: u8,
    tailscaled: Option<Process>,
    init: Process,
    pub net: Arc<Net>,
    router: Net,
}

/// Returns the directory that `tests/tailnet/build` has filled.
pub fn binaries_dir() -> PathBuf {
    let default = || file("target/tailnet");
    env::var_os("RINGRIFT_TAILNET").map_or_else(default, PathBuf::from)
}

/// Returns the command that registers a machine with the coordination server.
pub fn login_command() -> String {
    format!(
        "tailscale up --login-server=http://{HUB}:{CONTROL_PORT} --accept-dns=false \
         --advertise-tags=tag:server --timeout=60s"
    )
}

impl Tailnet {
    /// Starts one machine for each mode, and logs it in.
    pub fn new(modes: &[Mode]) -> Self {
        needs_root();
        needs(&["bash", "conntrack", "curl", "ip", "nft", "nsenter", "unshare"]);
        if !binaries_dir().join("tailscaled").exists() {
            skip_for_lack_of("Tailscale: tests/tailnet/build");
        }
        if !Path::new("/dev/net/tun").exists() {
            skip_for_lack_of("/dev/net/tun");
        }
        let dir = tempfile::tempdir().expect("failed to create a temporary directory");
        let wan = Bridge::new();
        wan.add_address(HUB);
        let mut hub = wan.net().command(binaries_dir().join("hub"));
        hub.args(["-ip", &HUB.to_string()]);
        let hub = Process::start(hub, dir.path(), "hub");
        let mut tailnet = Self { machines: Vec::new(), _hub: hub, wan, dir };
        wait_for("the hub", || tailnet.control("GET", "/generate_204").then_some(()));
        for ((number, name), &mode) in (1..).zip(["a", "b", "c", "d", "e", "f"]).zip(modes) {
            let mut machine = tailnet.boot(number, name, mode);
            machine.start_tailscaled();
            machine.log_in();
            tailnet.machines.push(machine);
        }
        tailnet
    }

    /// Creates an empty host with the public address 198.18.0.`number`.
    pub fn add_public_host(&self, number: u8) -> Net {
        let host = self.wan.add_host(number.into(), Ipv4Addr::new(198, 18, 0, number));
        host.ip(&format!("route add default via {HUB}"));
        host
    }

    /// Forwards or drops all traffic of the public address 198.18.0.`number`.
    pub fn set_connected(&self, number: u8, is_connected: bool) {
        self.wan.set_forwarding(number.into(), is_connected);
    }

    fn boot(&self, number: u8, name: &'static str, mode: Mode) -> Machine {
        let router = self.add_public_host(number);
        let net = router.add_routed_host("lan", Ipv4Addr::new(192, 168, number, 10));
        router.nft(NAT_RULES);

        let dir = self.dir.path().join(name);
        fs::create_dir(&dir).expect("failed to create the machine's directory");
        let mut init = net.command("unshare");
        init.args(["--uts", "bash", "-ec", BOOT_SCRIPT, "boot", name]).current_dir(&dir);
        let init = Process::start(init, &dir, "init");
        wait_for("a machine to boot", || {
            assert_eq!(init.log(), "");
            init.out().contains("ready").then_some(())
        });
        Machine { name, mode, dir, number, tailscaled: None, init, net: Arc::new(net), router }
    }

    /// Sends a request to the hub, and returns whether it succeeded. `hub/main.go` lists the
    /// routes.
    pub fn control(&self, method: &str, path: &str) -> bool {
        let hub = SocketAddr::new(HUB.into(), CONTROL_PORT);
        let mut curl = self.wan.net().command("curl");
        curl.args(["-sf", "-m", "5", "-X", method]).arg(format!("http://{hub}{path}"));
        curl.stdout(Stdio::null()).status().expect("failed to run curl").success()
    }

    /// Takes the coordination server down or brings it back. The relay stays up.
    pub fn set_control_up(&self, is_up: bool) {
        let rule = format!("tcp dport {CONTROL_PORT} reject with tcp reset");
        set_filter(self.wan.net(), "control", "input", (!is_up).then_some(&rule));
    }

    /// Returns a file that all machines can read and write.
    pub fn shared(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Waits until every pair of machines has a direct path.
    pub fn wait_direct(&self) {
        for from in &self.machines {
            for to in self.machines.iter().filter(|to| to.number != from.number) {
                from.wait_until(&format!("tailscale ping -c 1 --timeout 1s {}", to.ip()));
            }
        }
    }
}

/// Installs or removes a table with one rule.
fn set_filter(net: &Net, table: &str, hook: &str, rule: Option<&str>) {
    net.nft(&match rule {
        Some(rule) => {
            format!("table inet {table} {{ chain c {{ type filter hook {hook} priority 0; {rule}; }}; }}")
        }
        None => format!("delete table inet {table}"),
    });
}

impl Machine {
    /// Returns the Tailscale address of the machine's first registration.
    pub fn ip(&self) -> String {
        format!("100.64.0.{}", self.number)
    }

    /// Returns the address of the machine's router.
    pub fn public_ip(&self) -> String {
        format!("198.18.0.{}", self.number)
    }

    /// Makes the machine's router forward the node's port, as a cloud's one-to-one NAT does.
    pub fn publish_port(&self) {
        self.router.nft(&format!(
            "table ip nat {{ chain published {{ type nat hook prerouting priority -100; \
             iifname eth0 meta l4proto {{ tcp, udp }} th dport 8770 dnat to 192.168.{}.10; }}; }}",
            self.number
        ));
    }

    /// Makes the machine's router forward or drop the node's own datagrams.
    pub fn set_public_path(&self, is_up: bool) {
        set_filter(&self.router, "public", "forward", (!is_up).then_some("udp dport 8770 drop"));
    }

    /// Prepares a command on the machine. `ringrift-p2p` and `tailscale` are in its path.
    fn command(&self, program: &str) -> Command {
        let binary = path::absolute(lab::program()).expect("resolve the path of the binary");
        assert!(binary.ends_with("ringrift-p2p"), "BENCH_PROGRAM must be named ringrift-p2p");
        let binary_dir = binary.parent().expect("the binary has no parent directory");

        let system_path = env::var("PATH").unwrap_or_default();
        let mut command = self.net.command("nsenter");
        command.arg(format!("--target={}", self.init.pid().as_raw_nonzero()));
        command.args(["--mount", "--uts", "env", "-C"]).arg(&self.dir).arg(program);
        command.env(
            "PATH",
            format!("{}:{}:{system_path}", binary_dir.display(), binaries_dir().display()),
        );
        command.env("HOME", &self.dir).env_remove("XDG_RUNTIME_DIR");
        command.env("TS_NO_LOGS_NO_SUPPORT", "true").env("TS_PANIC_IF_HIT_MAIN_CONTROL", "1");
        command.env("TS_DEBUG_FIREWALL_MODE", "nftables");
        command
    }

    fn shell(&self, script: &str) -> Command {
        let mut command = self.command("bash");
        command.args(["-ec", script]);
        command
    }

    /// Starts a node, which logs to `node.log`.
    pub fn start_node(&self, node: Node) -> Process {
        Process::start(node.command(self.command("ringrift-p2p")), &self.dir, "node")
    }

    /// Starts a program in the background. Its output goes to files that are named after `name`.
    pub fn spawn(&self, name: &str, command_line: &str) -> Process {
        Process::start(self.shell(&format!("exec {command_line}")), &self.dir, name)
    }

    /// Runs a script, and returns whether it succeeded and its output, with white space collapsed.
    pub fn try_run(&self, script: &str) -> (bool, String) {
        let mut shell = self.shell(&format!("exec 2>&1\n{script}"));
        let output = shell.stdin(Stdio::null()).output().expect("failed to run bash");
        let text = String::from_utf8_lossy(&output.stdout);
        (output.status.success(), text.split_whitespace().collect::<Vec<_>>().join(" "))
    }

    /// Runs a script that must succeed, and returns its output.
    #[track_caller]
    pub fn run(&self, script: &str) -> String {
        let (succeeded, output) = self.try_run(script);
        assert!(succeeded, "{}: {script}\n{output}", self.name);
        output
    }

    /// Repeats a script until it succeeds.
    #[track_caller]
    pub fn wait_until(&self, script: &str) {
        let succeeds = || self.try_run(script).0.then_some(());
        if crate::poll_until(crate::WAIT_TIMEOUT, succeeds).is_none() {
            self.run(script);
        }
    }

    /// Sends a request to a port on the machine's localhost. Returns the JSON response, or `Null`
    /// if there is none.
    pub fn json(&self, method: &str, port: u16, path: &str) -> Value {
        let deadline = Instant::now() + Duration::from_secs(2);
        let request = || {
            let mut client = Client::connect(SocketAddr::from(([127, 0, 0, 1], port))).ok()?;
            let response = client.request(method, path, || Instant::now() > deadline).ok()?;
            serde_json::from_str(&response.body).ok()
        };
        self.net.within(request).unwrap_or_default()
    }

    /// Returns the `/status` of the machine's node.
    pub fn status(&self) -> Value {
        self.json("GET", 8770, "/status")
    }

    pub fn start_tailscaled(&mut self) {
        let mode = match self.mode {
            Mode::Kernel => "",
            Mode::Userspace => "--tun=userspace-networking --socks5-server=localhost:1055",
        };
        let command = format!("tailscaled --port=41641 --statedir=/var/lib/tailscale {mode}");
        self.tailscaled = Some(self.spawn("tailscaled", &command));
        self.wait_until("test -S /run/tailscale/tailscaled.sock");
    }

    /// Registers the machine with the coordination server.
    pub fn log_in(&self) {
        self.run(&login_command());
    }

    pub fn stop_tailscaled(&mut self) {
        let mut tailscaled = self.tailscaled.take().expect("tailscaled is not running");
        tailscaled.signal(Signal::TERM);
        tailscaled.wait();
    }

    /// Keeps `tailscaled` down for `downtime`, as an update does.
    pub fn restart_tailscaled(&mut self, downtime: Duration) {
        self.stop_tailscaled();
        std::thread::sleep(downtime);
        self.start_tailscaled();
    }

    /// Makes the machine's router forward or drop Tailscale's UDP. Without it, Tailscale falls back
    /// to the relay.
    pub fn set_direct(&self, is_up: bool) {
        set_filter(&self.router, "direct", "forward", (!is_up).then_some("udp dport != 8770 drop"));
    }

    /// Makes the machine's router forward or drop all traffic.
    pub fn set_uplink(&self, is_up: bool) {
        set_filter(&self.router, "uplink", "forward", (!is_up).then_some("drop"));
    }

    /// Makes the machine's router discard its UDP mappings and use `port` for Tailscale's new ones.
    pub fn remap(&self, port: u16) {
        self.router.nft(&format!(
            "insert rule ip nat out oifname eth0 udp dport != 8770 masquerade to :{port}"
        ));
        let deleted = self.router.command("conntrack").args(["-D", "-p", "udp"]).output();
        assert!(deleted.expect("failed to run conntrack").status.success(), "there was no mapping");
    }
}
