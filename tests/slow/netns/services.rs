//! Services: `lock --address`, `--health` and `--prefer` on three machines.
//!
//! Throughout each test, the hosts are sampled to check that an address never has two owners.

mod congestion;

use core::time::Duration;
use rustix::process::{Pid, Signal, kill_process};
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread::{self, JoinHandle};

use super::virtual_ip::{IP, IP6};
use super::{Links, Network};
use support::cluster::{Cluster, Timing};
use support::harness::needs;
use support::lan::{self, Lan};
use support::net::Net;
use support::process::Process;
use support::{NAMES, WAIT_TIMEOUT, poll_until, wait_for};

const TIMING: Timing = Timing { heartbeat_ms: 100, lease_ms: 1_500 };

/// For tests that expect the lock to stay where it is, even on a busy machine.
const LONG_TTL: &str = "--ttl=20s";

/// Passes unless the host's `.down` file exists, and counts its runs.
const CHECK: &str = "--health=echo >>$HOST.runs; test ! -e $HOST.down";

/// Records whether the address was present when it started, and then idles.
const PROGRAM: &str = "ip -o address >$HOST.new; mv $HOST.new $HOST.started; exec sleep 600";

/// Records its variables, and how many virtual IPs the host has.
const NOTIFY: &str = "--notify=echo $RINGRIFT_STATE $RINGRIFT_CAUSE $RINGRIFT_LOCK \
    $RINGRIFT_NODE_ID $RINGRIFT_READ_TOKEN $(ip -o address | grep -c /32) >>$HOST.notified";

/// What the sampler has seen.
#[derive(Default)]
struct Samples {
    overlaps: AtomicUsize,
    /// The number of samples in which no host had the address.
    gaps: AtomicUsize,
    is_done: AtomicBool,
}

struct Fixture {
    ip: IpAddr,
    locks: [Option<Process>; 3],
    cluster: Cluster,
    network: Network,
    samples: Arc<Samples>,
    sampler: Option<JoinHandle<()>>,
}

impl Fixture {
    fn new(ip: IpAddr) -> Self {
        let mut fixture = Self::without_nodes(ip);
        fixture.cluster.start_all();
        fixture.cluster.wait_settled();
        fixture
    }

    fn without_nodes(ip: IpAddr) -> Self {
        Self::on(Network::new(3), TIMING, ip)
    }

    fn on(network: Network, timing: Timing, ip: IpAddr) -> Self {
        let samples = Arc::<Samples>::default();
        let (hosts, shared) = (network.hosts().to_vec(), Arc::clone(&samples));
        let sampler = Some(thread::spawn(move || sample(&hosts, ip, &shared)));
        Self {
            ip,
            locks: [None, None, None],
            cluster: network.cluster(timing),
            network,
            samples,
            sampler,
        }
    }

    /// Starts `lock web --address IP ARGUMENTS` on a host.
    fn start(&mut self, node: usize, arguments: &[&str]) {
        self.start_under(node, &[], arguments);
    }

    /// Like [`Self::start`], as the child of the command `wrapper`.
    fn start_under(&mut self, node: usize, wrapper: &[&str], arguments: &[&str]) {
        // In a background job SIGINT is ignored, which `lock` would inherit.
        let mut command = self.cluster.net(node).command("env");
        command.arg("--default-signal").args(wrapper).arg(env!("CARGO_BIN_EXE_ringrift-p2p"));
        command.args(["lock", "web", "--address", &self.ip.to_string()]);
        command.args(["--url", &format!("http://{}", self.cluster.http(node))]);
        let dir = self.cluster.dir.path();
        command.args(arguments).current_dir(dir).env("HOST", NAMES[node]);
        command.env("RINGRIFT_READ_TOKEN", "withheld-from-every-child");
        let _ = fs::remove_file(self.file(node, "started"));
        self.locks[node] = Some(Process::start(command, dir, &format!("lock-{node}")));
    }

    /// Starts a holder, and then a waiter.
    fn start_pair(&mut self, [holder, waiter]: [usize; 2], arguments: &[&str]) {
        self.start(holder, arguments);
        self.wait_for_owner(holder);
        self.start(waiter, arguments);
        self.wait_for_waiter(waiter);
    }

    fn lock(&mut self, node: usize) -> &mut Process {
        self.locks[node].as_mut().expect("`lock` was started")
    }

    fn file(&self, node: usize, extension: &str) -> PathBuf {
        self.cluster.dir.path().join(format!("{}.{extension}", NAMES[node]))
    }

    fn set_healthy(&self, node: usize, is_healthy: bool) {
        let file = self.file(node, "down");
        let result = if is_healthy { fs::remove_file(file) } else { fs::write(file, "") };
        result.expect("change the file");
    }

    /// Waits until the health check of `node` has run `count` more times.
    fn wait_for_checks(&self, node: usize, count: u64) {
        let runs = || fs::metadata(self.file(node, "runs")).map_or(0, |file| file.len());
        let target = runs() + count;
        self.wait("more checks", || runs() >= target);
    }

    /// Waits until the host has recorded exactly these states and causes.
    #[track_caller]
    fn wait_for_notifications(&self, node: usize, expected: &[&str]) {
        let read = || fs::read_to_string(self.file(node, "notified")).unwrap_or_default();
        self.wait("a notification", || read().lines().count() >= expected.len());
        let recorded = read();
        let states = recorded.lines().map(|line| line.split(" web ").next().unwrap_or(line));
        assert_eq!(states.collect::<Vec<_>>(), expected);
    }

    fn owners(&self, ip: IpAddr) -> Vec<usize> {
        (0..3).filter(|&node| self.cluster.net(node).within(|| has(ip))).collect()
    }

    #[track_caller]
    fn wait(&self, what: &str, mut is_done: impl FnMut() -> bool) {
        if poll_until(WAIT_TIMEOUT, || is_done().then_some(())).is_none() {
            let logs: Vec<_> = self.locks.iter().flatten().map(Process::log).collect();
            panic!(
                "timed out waiting for {what}:\n{}\n{}",
                logs.join("--\n"),
                self.cluster.views()
            );
        }
    }

    #[track_caller]
    fn wait_for_owner(&self, node: usize) {
        self.wait(&format!("{} to have the address", NAMES[node]), || {
            self.owners(self.ip) == [node]
        });
    }

    #[track_caller]
    fn wait_for_waiter(&self, node: usize) {
        self.wait(&format!("{} to wait", NAMES[node]), || {
            let body = self.cluster.request(node, "GET", "/locks").map(|response| response.body);
            let table: serde_json::Value =
                serde_json::from_str(&body.unwrap_or_default()).unwrap_or_default();
            let waiting = table["locks"][0]["waiting"].as_array();
            waiting.is_some_and(|waiting| waiting.iter().any(|name| name == NAMES[node]))
        });
    }

    #[track_caller]
    fn wait_for_log(&self, node: usize, text: &str) {
        self.wait(text, || self.locks[node].as_ref().is_some_and(|lock| lock.log().contains(text)));
    }

    #[track_caller]
    fn operate(&self, node: usize, arguments: &[&str]) {
        let output = self.cluster.cli(node, arguments).output().expect("run the command");
        assert!(output.status.success(), "{arguments:?}: {output:?}");
    }

    /// Returns the process on a host whose last argument is `argument`.
    fn process(&self, node: usize, argument: &str) -> Pid {
        let suffix = format!("\0{argument}\0");
        let matches = |pid: &i32| {
            fs::read_to_string(format!("/proc/{pid}/cmdline"))
                .is_ok_and(|line| line.ends_with(&suffix))
        };
        wait_for(argument, || {
            self.cluster.net(node).pids().into_iter().find(matches).and_then(Pid::from_raw)
        })
    }

    fn helper(&self, node: usize) -> Pid {
        self.process(node, "--private")
    }

    /// Waits until the killed `lock` of `node` has left no helper behind.
    fn wait_for_exit(&mut self, node: usize, helper: Pid) {
        self.lock(node).wait();
        let helper = helper.as_raw_pid();
        self.wait("the helper to exit", || !self.cluster.net(node).pids().contains(&helper));
    }
}

impl Drop for Fixture {
    fn drop(&mut self) {
        self.samples.is_done.store(true, Ordering::Relaxed);
        let sampled = self.sampler.take().map(JoinHandle::join);
        if !thread::panicking() {
            assert!(matches!(sampled, Some(Ok(()))), "the sampler failed");
            assert_eq!(
                self.samples.overlaps.load(Ordering::Relaxed),
                0,
                "two hosts had the address"
            );
        }
    }
}

fn has(ip: IpAddr) -> bool {
    UdpSocket::bind((ip, 0)).is_ok()
}

fn sample(hosts: &[Arc<Net>], ip: IpAddr, samples: &Samples) {
    let is_owner = |host: &&Arc<Net>| {
        host.enter();
        has(ip)
    };
    while !samples.is_done.load(Ordering::Relaxed) {
        match hosts.iter().filter(is_owner).collect::<Vec<_>>()[..] {
            [] => _ = samples.gaps.fetch_add(1, Ordering::Relaxed),
            // The address may have moved between the samples of the two hosts.
            [first, _, ..] if is_owner(&first) => {
                _ = samples.overlaps.fetch_add(1, Ordering::Relaxed);
            }
            _ => {}
        }
        thread::sleep(Duration::from_millis(2));
    }
}

fn signal(pid: Pid, signal: Signal) {
    kill_process(pid, signal).expect("signal the process");
}

#[test]
fn both_addresses_follow_the_healthy_machine() {
    let mut fixture = Fixture::new(IP);
    for (node, net) in fixture.network.hosts().iter().enumerate() {
        net.ip(&format!("address add fd00:77::{}/64 dev eth0 nodad", node + 1));
    }
    fixture.start_pair([0, 1], &["--address", &IP6.to_string(), CHECK, LONG_TTL]);
    // The second round returns to a machine that has only just recovered.
    for (from, to) in [(0, 1), (1, 0)] {
        fixture.set_healthy(from, false);
        fixture.wait_for_owner(to);
        fixture.wait("the IPv6 address", || fixture.owners(IP6) == [to]);
        fixture.wait_for_log(from, "handing over the lock");
        fixture.set_healthy(from, true);
    }
    fixture.lock(0).signal(Signal::TERM);
    assert_eq!(fixture.lock(0).wait().code(), Some(143));
    assert!(!fixture.owners(IP).contains(&0) && !fixture.owners(IP6).contains(&0));
    fixture.wait_for_owner(1);
}

#[test]
fn unhealthy_holder_yields_to_neither_a_failing_nor_a_flapping_waiter() {
    let mut fixture = Fixture::new(IP);
    fixture.set_healthy(0, false);
    fixture.start(0, &[CHECK, LONG_TTL]);
    fixture.wait_for_owner(0);
    // Fails on every second run, starting with the first.
    let flapping = "--health=echo >>$HOST.runs; n=$(wc -l <$HOST.runs); test $((n % 2)) = 0";
    fixture.start(1, &[flapping, LONG_TTL]);
    fixture.wait_for_waiter(1);
    fixture.wait_for_checks(1, 6);
    assert_eq!(fixture.owners(IP), [0]);
    assert!(!fixture.lock(1).log().contains("acquired"), "{}", fixture.lock(1).log());
}

#[test]
fn service_that_a_check_has_started_keeps_running() {
    let mut fixture = Fixture::new(IP);
    // The service logs to the standard error that it has inherited from the check.
    let service = "while [ ! -e $HOST.down ]; do echo log >&2; echo >>$HOST.runs; sleep 0.1; done";
    fixture.start(0, &[&format!("--health=! mkdir $HOST.once || {{ {service}; }} & sleep 0.1")]);
    fixture.wait_for_checks(0, 25);
    fixture.set_healthy(0, false);
}

#[test]
fn leftovers_of_only_sixteen_checks_keep_running() {
    let mut fixture = Fixture::new(IP);
    let check = "--health=sleep 600 & echo $! >>$HOST.pids; echo >>$HOST.runs";
    fixture.start(0, &[LONG_TTL, check, "--health-interval=200ms"]);
    let file = fixture.file(0, "pids");
    let running = || {
        let pids = fs::read_to_string(&file).unwrap_or_default();
        pids.lines().filter(|pid| PathBuf::from(format!("/proc/{pid}/exe")).exists()).count()
    };
    fixture.wait("the limit", || running() >= 16);
    fixture.wait_for_checks(0, 4);
    fixture.wait("further leftovers to be killed", || running() == 16);
    assert_eq!(fixture.lock(0).log().matches("leaving processes behind").count(), 1);
}

#[test]
fn checks_leave_no_zombies_if_lock_is_pid_1() {
    needs(&["unshare"]);
    let mut fixture = Fixture::new(IP);
    let container = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"];
    let check = "--health=sleep 0.1 & grep -l '^State:.Z' /proc/*/status >$HOST.new; mv $HOST.new $HOST.zombies; echo >>$HOST.runs";
    fixture.start_under(0, &container, &[check, "--health-interval=500ms"]);
    fixture.wait_for_checks(0, 4);
    assert_eq!(fs::read_to_string(fixture.file(0, "zombies")).expect("read the file"), "");
}

#[test]
fn notifications_follow_the_address() {
    let mut fixture = Fixture::new(IP);
    fixture.start_pair([0, 1], &[NOTIFY, CHECK, LONG_TTL]);
    let mut expected = vec!["standby started", "holding assigned"];
    fixture.wait_for_notifications(0, &expected);
    fixture.wait_for_notifications(1, &expected[..1]);
    fixture.set_healthy(0, false);
    fixture.wait_for_notifications(1, &expected);
    expected.push("standby unhealthy");
    fixture.wait_for_notifications(0, &expected);

    // `lock` dies of SIGINT, but only after the notification.
    fixture.lock(1).signal(Signal::INT);
    fixture.lock(1).wait();
    let recorded = fs::read_to_string(fixture.file(1, "notified")).expect("read the file");
    let last = format!("holding assigned web {0} 1\nstandby stopped web {0} 0\n", NAMES[1]);
    assert!(recorded.ends_with(&last), "{recorded}");
    expected.push("holding assigned");
    fixture.wait_for_notifications(0, &expected);
    fixture.network.bridge().set_cable(0, false);
    expected.push("standby address_lost");
    fixture.wait_for_notifications(0, &expected);
}

#[test]
fn hanging_or_failing_notification_does_not_delay_a_handover() {
    let mut fixture = Fixture::new(IP);
    let hanging = format!("{NOTIFY}; sleep 600 & echo $! >>$HOST.pids; wait");
    fixture.start(0, &[&hanging, LONG_TTL]);
    fixture.wait_for_owner(0);
    let failing = format!("{NOTIFY}; sleep 20 & echo $! >>$HOST.pids; echo no mail >&2; exit 3");
    fixture.start(1, &[&failing, LONG_TTL]);
    fixture.wait_for_waiter(1);
    fixture.wait_for_log(1, "exit status 3: no mail");

    fixture.lock(0).signal(Signal::TERM);
    fixture.wait_for_owner(1);
    assert!(fixture.lock(0).wait_timeout(Duration::ZERO).is_none(), "it released only on exit");
    let exit = fixture.lock(0).wait_timeout(Duration::from_secs(15));
    assert_eq!(exit.and_then(|status| status.code()), Some(143));
    fixture.wait_for_notifications(0, &["standby started", "standby stopped"]);
    let descendants = |node| {
        let pids = fs::read_to_string(fixture.file(node, "pids")).expect("read the file");
        let running = fixture.cluster.net(node).pids().into_iter();
        running.filter(|pid| pids.lines().any(|line| line == pid.to_string())).count()
    };
    fixture.wait("the descendants to be killed", || descendants(0) == 0);
    assert_eq!(descendants(1), 2);
}

#[test]
fn address_leaves_a_link_without_carrier() {
    let mut fixture = Fixture::new(Ipv4Addr::new(10, 79, 0, 100).into());
    for (node, net) in fixture.network.hosts().iter().enumerate() {
        net.ip("link add eth1 type veth peer name cable");
        net.ip(&format!("address add 10.79.0.{}/24 dev eth1", node + 1));
        net.ip("link set eth1 up");
        net.ip("link set cable up");
    }
    fixture.start_pair([0, 1], &[LONG_TTL]);
    fixture.cluster.net(0).ip("link set cable down");
    fixture.wait_for_owner(1);
    fixture.wait_for_log(0, "carrier");
    fixture.cluster.net(1).ip("link set cable down");
    fixture.wait("no owner", || fixture.owners(fixture.ip).is_empty());
    fixture.cluster.net(0).ip("link set cable up");
    fixture.wait_for_owner(0);
}

#[test]
fn standby_reports_an_unreachable_address_and_moves_nothing() {
    let mut fixture = Fixture::new(lan::address(100).into());
    let lan = Lan::new([0, 1].map(|node| &**fixture.cluster.net(node)));
    fixture.start_pair([0, 1], &[LONG_TTL]);
    let unreachable = |fixture: &Fixture| {
        let body = fixture.cluster.request(2, "GET", "/locks")?.body;
        let table: serde_json::Value = serde_json::from_str(&body).ok()?;
        Some(table["services"][0]["candidates"][1]["unreachable"].as_array()?.len())
    };
    // The holder's port keeps its carrier.
    lan.switch.set_forwarding(0, false);
    let cut_at = std::time::Instant::now();
    let is_reported = || unreachable(&fixture).filter(|&count| count == 1);
    assert!(poll_until(2 * WAIT_TIMEOUT, is_reported).is_some(), "{}", fixture.lock(1).log());
    assert!(cut_at.elapsed() > Duration::from_secs(13), "fewer than four requests were missed");
    lan.switch.set_forwarding(0, true);
    fixture.wait("the report to end", || unreachable(&fixture) == Some(0));
    let log = fixture.lock(1).log();
    assert!(!log.contains("acquired") && !log.contains("unable to hold"), "{log}");
}

#[test]
fn address_has_one_owner_when_processes_are_killed() {
    let mut fixture = Fixture::new(IP);
    fixture.start_pair([0, 1], &[]);
    let helper = fixture.helper(0);
    fixture.lock(0).kill();
    fixture.wait_for_owner(1);
    fixture.wait_for_exit(0, helper);
    fixture.start(0, &[]);
    fixture.wait_for_waiter(0);

    // Only the kernel is left to remove the address.
    let helper = fixture.helper(1);
    fixture.lock(1).signal(Signal::STOP);
    signal(helper, Signal::KILL);
    fixture.lock(1).kill();
    fixture.wait_for_owner(0);

    // A helper that is killed alone is restarted.
    let helper = fixture.helper(0);
    signal(helper, Signal::KILL);
    fixture.wait("a new helper", || fixture.helper(0) != helper);
    fixture.wait_for_owner(0);
}

#[test]
fn address_has_one_owner_when_frozen_or_partitioned() {
    let mut fixture = Fixture::new(IP);
    fixture.start_pair([0, 1], &[]);
    signal(fixture.helper(0), Signal::STOP);
    fixture.lock(0).signal(Signal::STOP);
    fixture.wait_for_owner(1);
    signal(fixture.helper(0), Signal::CONT);
    fixture.lock(0).signal(Signal::CONT);
    fixture.wait_for_log(0, "lost the lock");
    fixture.wait_for_waiter(0);

    fixture.network.set(&Links::groups(&[&[1], &[0, 2]]));
    fixture.wait_for_owner(0);
    fixture.network.heal();
    fixture.wait_for_waiter(1);

    // The lock must not be released while the helper cannot remove the address.
    signal(fixture.helper(0), Signal::STOP);
    fixture.lock(0).signal(Signal::TERM);
    fixture.wait_for_owner(1);
}

#[test]
fn address_survives_the_loss_of_the_leader() {
    let mut fixture = Fixture::new(IP);
    let (leader, _) = fixture.cluster.wait_agreed(&[0, 1, 2]);
    let servers = [1, 2].map(|offset| (leader + offset) % 3);
    fixture.start_pair(servers, &[]);
    let gaps = fixture.samples.gaps.load(Ordering::Relaxed);
    fixture.cluster.kill(leader);
    fixture.cluster.wait_agreed(&servers);
    fixture.wait_for_waiter(servers[1]);
    assert_eq!(fixture.owners(IP), [servers[0]]);
    assert_eq!(
        fixture.samples.gaps.load(Ordering::Relaxed),
        gaps,
        "{}",
        fixture.lock(servers[0]).log()
    );
}

#[test]
fn preference_drain_and_move_choose_the_holder() {
    let mut fixture = Fixture::without_nodes(IP);
    fixture.cluster.config.append("forward: {16379: web:6379}\n");
    fixture.cluster.start_all();
    fixture.cluster.wait_settled();
    let prefer = format!("--prefer={},{},absent", NAMES[0], NAMES[2]);
    fixture.start_pair([0, 1], &[&prefer, LONG_TTL]);
    fixture.wait_for_log(0, "--prefer lists absent");
    assert_eq!(fixture.lock(0).log().matches("--prefer lists").count(), 1);
    fixture.start(2, &[&prefer, LONG_TTL]);
    fixture.wait_for_waiter(2);

    fixture.operate(0, &["drain"]);
    fixture.wait_for_owner(2);
    fixture.operate(1, &["locks", "move", "web", NAMES[1]]);
    fixture.wait_for_owner(1);

    let listener = fixture.cluster.net(1).within(|| std::net::TcpListener::bind("0.0.0.0:6379"));
    let listener = listener.expect("bind the port");
    listener.set_nonblocking(true).expect("configure the listener");
    let mut clients = Vec::new();
    fixture.wait("a forwarded connection", || {
        let forwarded = SocketAddr::from((Ipv4Addr::LOCALHOST, 16_379));
        clients.push(fixture.cluster.net(2).within(|| std::net::TcpStream::connect(forwarded)));
        listener.accept().is_ok()
    });
}

#[test]
fn command_runs_only_with_its_address() {
    let mut fixture = Fixture::new(IP);
    let arguments = ["--ttl=6s", "--", "sh", "-c", PROGRAM];
    let wait_for_start = |fixture: &Fixture, node| {
        let file = fixture.file(node, "started");
        fixture.wait("the command", || file.exists());
        let addresses = fs::read_to_string(file).expect("read the file");
        assert!(addresses.contains(&IP.to_string()), "{addresses}");
    };
    fixture.start_pair([0, 1], &arguments);
    wait_for_start(&fixture, 0);
    fixture.operate(1, &["locks", "move", "web", NAMES[1]]);
    assert_eq!(fixture.lock(0).wait().code(), Some(75));
    wait_for_start(&fixture, 1);

    // Neither `lock` nor the watchdog may release the lock while the helper is frozen.
    for (holder, waiter, kills_watchdog) in [(1, 0, true), (0, 1, false)] {
        fixture.start(waiter, &arguments);
        fixture.wait_for_waiter(waiter);
        let helper = fixture.helper(holder);
        let watchdog = fixture.process(holder, "--watchdog");
        signal(helper, Signal::STOP);
        signal(if kills_watchdog { watchdog } else { fixture.lock(holder).pid() }, Signal::KILL);
        wait_for_start(&fixture, waiter);
        let _may_be_gone = kill_process(helper, Signal::CONT);
        fixture.wait_for_exit(holder, helper);
    }
}

#[test]
fn command_outlasts_a_stall_of_the_helper() {
    let mut fixture = Fixture::new(IP);
    fixture.start_pair([0, 1], &[LONG_TTL, "--", "sh", "-c", PROGRAM]);
    fixture.wait("the command", || fixture.file(0, "started").exists());
    let helper = fixture.helper(0);
    signal(helper, Signal::STOP);
    // Changes of links, as on a host with containers, cause extra checks.
    thread::scope(|scope| {
        scope.spawn(|| {
            thread::sleep(Duration::from_secs(4));
            signal(helper, Signal::CONT);
        });
        for mtu in 1_400..1_406 {
            fixture.cluster.net(0).ip(&format!("link set eth0 mtu {mtu}"));
            thread::sleep(Duration::from_millis(400));
        }
    });
    let exit = fixture.lock(0).wait_timeout(Duration::from_secs(2));
    let log = fixture.lock(0).log();
    assert!(exit.is_none() && !log.contains("unable to hold"), "{log}");
    fixture.wait_for_owner(0);
}

#[test]
fn unhealthy_command_is_stopped_for_an_unchecked_waiter() {
    let mut fixture = Fixture::new(IP);
    fixture.start_pair([0, 1], &[CHECK, "--", "sh", "-c", PROGRAM]);
    fixture.wait_for_log(0, "health check is passing");
    assert!(!fixture.file(1, "runs").exists(), "the waiter was checked");
    fixture.set_healthy(0, false);
    fixture.wait_for_owner(1);
    assert_eq!(fixture.lock(0).wait().code(), Some(75));
}

#[test]
fn unusable_address_is_reported() {
    needs(&["setpriv"]);
    let mut fixture = Fixture::new(IP);
    fixture.cluster.net(2).ip(&format!("address add {IP}/32 dev eth0"));
    fixture.start(2, &[]);
    assert_eq!(fixture.lock(2).wait().code(), Some(64));
    fixture.wait_for_log(2, "already assigned to this machine");
    assert_eq!(fixture.owners(IP), [2]);

    let own_ip = fixture.cluster.address(0).to_string();
    let output = fixture.cluster.cli(0, &["lock", "web", "--address", &own_ip]).output();
    let log = String::from_utf8(output.expect("run the command").stderr).unwrap();
    assert!(log.contains("this machine's node") && !log.contains("ip address del"), "{log}");

    let broadcast = fixture.cluster.cli(0, &["lock", "web", "--address", "10.77.0.255"]).output();
    let output = broadcast.expect("run the command");
    assert_eq!(output.status.code(), Some(64), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("broadcast"), "{output:?}");

    let mut unprivileged = fixture.cluster.net(0).command("setpriv");
    unprivileged.args([
        "--bounding-set=-all",
        "--inh-caps=-all",
        env!("CARGO_BIN_EXE_ringrift-p2p"),
    ]);
    unprivileged.args(["lock", "web", "--address", &IP.to_string(), "--url", "127.0.0.1"]);
    let output = unprivileged.output().expect("run the command");
    assert_eq!(output.status.code(), Some(64), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("CAP_NET_ADMIN"), "{output:?}");

    fixture.start(1, &["-n", "--", "sh", "-c", PROGRAM]);
    assert_eq!(fixture.lock(1).wait().code(), Some(75));
    fixture.start(0, &["--", "sh", "-c", PROGRAM]);
    fixture.wait_for_log(0, "in use by another host");
    // The first holder hands over and waits again, but does not get the lock back.
    fixture.start(1, &["--", "sh", "-c", PROGRAM]);
    fixture.wait("both machines to be unable", || {
        let table = fixture.cluster.request(0, "GET", "/locks").map(|response| response.body);
        let table = table.unwrap_or_default().replace(' ', "");
        [0, 1]
            .iter()
            .all(|&node| table.contains(&format!(r#""node":"{}","health":"unable""#, NAMES[node])))
    });
    assert!(!fixture.file(0, "started").exists() && !fixture.file(1, "started").exists());
    fixture.cluster.net(2).ip(&format!("address del {IP}/32 dev eth0"));
    fixture.wait("the command", || (0..2).any(|node| fixture.file(node, "started").exists()));
    assert!((0..2).all(|node| fixture.lock(node).wait_timeout(Duration::ZERO).is_none()));
}

#[test]
fn ttl_that_cannot_outlast_the_lease_draws_a_warning() {
    let mut fixture = Fixture::on(Network::new(3), Timing { lease_ms: 5_000, ..TIMING }, IP);
    fixture.cluster.start_all();
    fixture.cluster.wait_settled();
    fixture.start(0, &["--ttl=8s"]);
    fixture.wait_for_owner(0);
    fixture.start(1, &["--ttl=6s"]);
    fixture.wait_for_log(1, "cannot outlast the leader's lease");
    assert!(!fixture.lock(0).log().contains("cannot outlast"));

    // A plain lock warns in the journal, but not from cron, which may inherit the variable.
    let journal = "$(stat -L -c %d:%i /dev/stderr)";
    for (holder, stream, warns) in
        [("lock", journal, true), ("once", journal, true), ("lock", "8:1", false)]
    {
        let script = format!(
            "JOURNAL_STREAM={stream} \"$0\" {holder} --url {} --ttl 6s backup -- sleep 1",
            fixture.cluster.http(2)
        );
        let mut shell = fixture.cluster.net(2).command("sh");
        let output =
            shell.args(["-c", &script, env!("CARGO_BIN_EXE_ringrift-p2p")]).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(String::from_utf8_lossy(&output.stderr).contains("cannot outlast"), warns);
    }
}

#[test]
fn failed_claim_hands_over_to_a_machine_that_claims_after_its_assignment() {
    let claim = "--claim=test ! -e $HOST.down && ip -o address >$HOST.claimed";
    let mut fixture = Fixture::new(IP);
    fixture.set_healthy(0, false);
    fixture.start(0, &[LONG_TTL, claim]);
    fixture.wait_for_owner(0);
    fixture.start(1, &[LONG_TTL, claim]);
    fixture.wait_for_log(1, "claim succeeded");
    assert!(fixture.lock(0).log().matches("claim failed").count() >= 3);
    assert!(fs::read_to_string(fixture.file(1, "claimed")).unwrap().contains(&IP.to_string()));
    let problem = "ringrift_p2p_problem{problem=\"service_claim_failing\"}";
    fixture.wait("the problem", || (0..3).all(|node| fixture.cluster.metric(node, problem) > 0.0));
}
