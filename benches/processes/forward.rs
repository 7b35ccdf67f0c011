//! Measures connections to the leader's service through `forward`, with and without a gossip key.
//! The baselines are a direct connection and a pair of HAProxy instances, with and without TLS.
//!
//! All paths are measured in turn, several times, so that noise affects them alike. Each figure is
//! the median of the rounds.

use core::time::Duration;
use serde_json::json;
use std::fs::{self};
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::thread;
use std::time::Instant;

use super::metrics::{bench_duration, counts, lateness};
use support::config::{KEY, write_key_file};
use support::lab::{ALL, Lab, TIMING, VOTERS};
use support::report::{Report, Spread};
use support::wait_for;

const SERVICE_PORT: u16 = 6_379;
const FORWARDED_PORT: u16 = 16_379;

const ROUNDS: u32 = 5;
const ROUND_TRIPS: usize = 2_000;
const CONNECTIONS: usize = 200;

/// The results of one path, one value for each round.
#[derive(Default)]
struct Samples {
    megabytes_per_second: Vec<f64>,
    round_trip_us: Vec<f64>,
    setup_us: Vec<f64>,
    /// The nodes' event loop deadlines during bulk transfer.
    deadlines: f64,
    /// Those that were missed by more than 10 ms.
    late_deadlines: f64,
    leader_changes: f64,
}

struct Haproxy(Child);

/// A cluster in its own namespace, and the paths to the service on its leader.
struct Site {
    service: SocketAddr,
    /// The name and the address of each path through proxies.
    paths: Vec<(&'static str, SocketAddr)>,
    _proxies: Option<(Haproxy, Haproxy)>,
    lab: Lab,
}

pub fn run() {
    let columns = [
        "connection",
        "MB/s",
        "round trip, us",
        "connect and first round trip, us",
        "deadlines late by > 10 ms, per mille",
        "leader changes",
    ];
    let mut report = Report::new("forward", &columns);
    let directory = tempfile::tempdir().expect("create the directory");
    let certificate = certificate(directory.path());
    let encrypted = write_key_file(directory.path(), KEY);
    let sites = Site::start("", None).zip(Site::start(&encrypted, certificate.as_deref()));
    let Some((plain, encrypted)) = sites else {
        println!("not run: needs root, for network namespaces");
        return;
    };

    let mut paths = vec![("direct", plain.service, &plain.lab, Samples::default())];
    for site in [&plain, &encrypted] {
        paths
            .extend(site.paths.iter().map(|&(name, to)| (name, to, &site.lab, Samples::default())));
    }
    for _ in 0..ROUNDS {
        for (_, to, lab, samples) in &mut paths {
            samples.measure(lab, *to).expect("measure the path");
        }
    }
    for (name, _, _, samples) in paths {
        samples.report(&mut report, name);
    }
    report.finish();
}

impl Site {
    /// Starts `forward` with these settings, and two HAProxy instances, which use TLS if given a
    /// certificate. Returns `None` without root.
    fn start(settings: &str, certificate: Option<&str>) -> Option<Self> {
        let mut lab = Lab::with_names(TIMING, ALL.into_iter().take(VOTERS).map(str::to_owned))?;
        let forward =
            format!("cluster: bench\nforward: {{{FORWARDED_PORT}: {SERVICE_PORT}}}\n{settings}");
        lab.config.replace("cluster: bench\n", &forward);
        (0..VOTERS).for_each(|node| lab.start(node));
        let leader = lab.wait_settled();
        let service = SocketAddr::new(lab.http(leader).ip(), SERVICE_PORT);
        let listener = TcpListener::bind(service).expect("bind the port");
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                thread::spawn(move || serve(stream));
            }
        });
        let follower_addr = SocketAddr::new(lab.http((leader + 1) % VOTERS).ip(), FORWARDED_PORT);
        let name =
            if settings.is_empty() { "`forward` without a key" } else { "`forward` with a key" };
        let mut paths = vec![(name, follower_addr)];

        let [client_proxy, server_proxy] =
            [8, 9].map(|last_octet| SocketAddr::from(([127, 0, 0, last_octet], FORWARDED_PORT)));
        let (name, bind, server) = match certificate {
            Some(pem) => {
                let server = format!("ssl verify required ca-file {pem}");
                ("two HAProxies with TLS", format!("ssl crt {pem}"), server)
            }
            None => ("two HAProxies", String::new(), String::new()),
        };
        let proxies = Haproxy::start(server_proxy, &bind, service, "").zip(Haproxy::start(
            client_proxy,
            "",
            server_proxy,
            &server,
        ));
        match proxies {
            Some(_) => paths.push((name, client_proxy)),
            None => println!("not run: haproxy is not installed"),
        }
        Some(Self { service, paths, _proxies: proxies, lab })
    }
}

/// Creates a self-signed ECDSA certificate, and returns the path of a file with it and its key.
fn certificate(directory: &Path) -> Option<String> {
    let pem = directory.join("tls.pem").display().to_string();
    let mut command = Command::new("openssl");
    command.args(["req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1"]);
    command.args(["-nodes", "-subj", "/CN=bench", "-keyout", &pem, "-out", &pem]);
    command.stderr(Stdio::null()).status().ok()?.success().then_some(pem)
}

/// Echoes its input, or sends endlessly if the first byte is `s`.
fn serve(mut stream: TcpStream) {
    let mut buffer = vec![0; 1 << 16];
    while let Ok(length @ 1..) = stream.read(&mut buffer) {
        if buffer.first() == Some(&b's') {
            while stream.write_all(&buffer).is_ok() {}
            return;
        }
        if stream.write_all(&buffer[..length]).is_err() {
            return;
        }
    }
}

impl Haproxy {
    /// Starts a TCP proxy from `listen_addr` to `to`, with default settings apart from these
    /// options.
    fn start(listen_addr: SocketAddr, bind: &str, to: SocketAddr, server: &str) -> Option<Self> {
        let file = tempfile::NamedTempFile::new().expect("create the file");
        let text = format!(
            "defaults\n mode tcp\n timeout connect 1s\n timeout client 60s\n timeout server 60s\n\
             listen leader\n bind {listen_addr} {bind}\n server leader {to} {server}\n"
        );
        fs::write(file.path(), text).expect("write the file");
        let mut command = Command::new("haproxy");
        command.arg("-f").arg(file.path()).stdout(Stdio::null()).stderr(Stdio::null());
        let proxy = Self(command.spawn().ok()?);
        wait_for("haproxy", || TcpStream::connect(listen_addr).ok());
        Some(proxy)
    }
}

impl Drop for Haproxy {
    fn drop(&mut self) {
        let _may_have_exited = self.0.kill().and_then(|()| self.0.wait());
    }
}

impl Samples {
    fn measure(&mut self, lab: &Lab, to: SocketAddr) -> io::Result<()> {
        lab.enter(0);
        let mut stream = connect(to)?;
        self.round_trip_us.push(median_us(ROUND_TRIPS, || round_trip(&mut stream))?);
        self.setup_us.push(median_us(CONNECTIONS, || round_trip(&mut connect(to)?))?);
        let ([total_before, on_time_before, ..], counts_before) = (lateness(lab), counts(lab));
        self.megabytes_per_second.push(throughput(to, bench_duration() / ROUNDS)?);
        let ([total_after, on_time_after, ..], counts_after) = (lateness(lab), counts(lab));
        let (total, on_time) = (total_after - total_before, on_time_after - on_time_before);
        self.deadlines += total;
        self.late_deadlines += total - on_time;
        self.leader_changes += counts_after.changes - counts_before.changes;
        Ok(())
    }

    fn report(self, report: &mut Report, name: &str) {
        let [rate, round_trip, setup] =
            [self.megabytes_per_second, self.round_trip_us, self.setup_us].map(median);
        let (late_per_mille, changes) =
            (self.late_deadlines / self.deadlines.max(1.0) * 1e3, self.leader_changes);
        report.line(json!({
            "connection": name, "mb_per_s": rate, "round_trip_us": round_trip, "setup_us": setup,
            "late_10_ms": late_per_mille, "leader_changes": changes,
        }));
        report.row([
            name.to_owned(),
            format!("{rate:.0}"),
            format!("{round_trip:.0}"),
            format!("{setup:.0}"),
            format!("{late_per_mille:.2}"),
            format!("{changes:.0}"),
        ]);
    }
}

fn median(values: Vec<f64>) -> f64 {
    Spread::of(values).expect("there are samples").median()
}

/// Returns the median duration of an operation, in microseconds.
fn median_us(repetitions: usize, mut operation: impl FnMut() -> io::Result<()>) -> io::Result<f64> {
    let time = |_| {
        let started_at = Instant::now();
        operation().map(|()| started_at.elapsed().as_secs_f64() * 1e6)
    };
    (0..repetitions).map(time).collect::<io::Result<_>>().map(median)
}

fn connect(to: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect(to)?;
    stream.set_nodelay(true)?;
    Ok(stream)
}

fn round_trip(stream: &mut TcpStream) -> io::Result<()> {
    let mut message = [b'e'; 64];
    stream.write_all(&message)?;
    stream.read_exact(&mut message)
}

/// Returns the download rate in megabytes per second.
fn throughput(to: SocketAddr, duration: Duration) -> io::Result<f64> {
    let mut stream = TcpStream::connect(to)?;
    stream.write_all(b"s")?;
    let (started_at, mut bytes) = (Instant::now(), 0_u64);
    let mut buffer = vec![0; 1 << 18];
    while started_at.elapsed() < duration {
        bytes += stream.read(&mut buffer)? as u64;
    }
    Ok(bytes as f64 / 1e6 / started_at.elapsed().as_secs_f64())
}
