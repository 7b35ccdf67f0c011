//! The two clusters, and clients that report when their commands run.

use core::time::Duration;
use std::fs;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::{SystemTime, UNIX_EPOCH};

use crate::spread::add_summary_row;
use support::etcd::Etcd;
use support::lab::{Lab, program};
use support::report::Report;
use support::wait_for;

/// The default of `etcdctl lock`.
pub const TTL: Duration = Duration::from_secs(10);

/// A script that records when it starts.
pub const RECORD_START_TIME: &str = r#"date +%s%N >"$0.start""#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Tool {
    Ringrift,
    Etcd,
}

impl Tool {
    pub fn label(self, name: &str) -> String {
        match self {
            Self::Ringrift => name.to_owned(),
            Self::Etcd => format!("{name}: etcdctl"),
        }
    }
}

/// Samples of one measurement.
#[derive(Default)]
pub struct Samples(Vec<(Tool, f64)>);

impl Samples {
    pub fn push(&mut self, tool: Tool, value: f64) {
        self.0.push((tool, value));
    }

    pub fn report(&self, report: &mut Report, name: &str, unit: &str) {
        for tool in [Tool::Ringrift, Tool::Etcd] {
            let values = self.0.iter().filter(|sample| sample.0 == tool).map(|sample| sample.1);
            add_summary_row(report, &tool.label(name), unit, values.collect());
        }
    }
}

/// Returns the time in seconds, on the clock that the scripts read.
pub fn now() -> f64 {
    SystemTime::now().duration_since(UNIX_EPOCH).expect("expected a time after 1970").as_secs_f64()
}

/// A running `lock` or `etcdctl lock`, which is killed when dropped.
pub struct Client {
    pub tool: Tool,
    child: Child,
    /// The prefix of the files that its script writes.
    files: PathBuf,
}

impl Client {
    pub fn read(&self, extension: &str) -> Option<String> {
        let text = fs::read_to_string(self.files.with_extension(extension)).ok()?;
        text.strip_suffix('\n').map(str::to_owned)
    }

    /// Waits for the script to record a time, and returns it.
    pub fn wait_for_timestamp(&self, event: &str) -> f64 {
        let name = self.tool.label(&format!("the {event} of {}", self.files.display()));
        wait_for(&name, || self.read(event)?.parse::<f64>().ok()) / 1e9
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let _ = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// The hosts, by their role in a measurement.
#[derive(Clone, Copy)]
pub struct Hosts {
    pub leader: usize,
    pub holder: usize,
    pub waiter: usize,
}

pub struct Testbed<'a> {
    pub lab: &'a Lab,
    pub etcd: Option<Etcd<'a>>,
}

/// Starts three nodes, which stop with the calling thread.
pub fn start_nodes() -> Lab {
    let mut lab = Lab::on_links(None, 3).expect("the lab should have network namespaces");
    (0..lab.len()).for_each(|node| lab.start(node));
    lab.wait_followed(|_| true);
    lab
}

impl<'a> Testbed<'a> {
    /// Starts etcd if it is installed, and warms both clusters up.
    pub fn new(lab: &'a Lab) -> Self {
        let testbed = Self { lab, etcd: Etcd::is_installed().then(|| Etcd::start(lab)) };
        let hosts = testbed.hosts();
        for tool in testbed.tools() {
            for host in [hosts.holder, hosts.waiter] {
                testbed
                    .lock(tool, host, &format!("warm-up-{host}"), RECORD_START_TIME)
                    .wait_for_timestamp("start");
            }
        }
        testbed
    }

    pub fn tools(&self) -> impl Iterator<Item = Tool> {
        [Tool::Ringrift].into_iter().chain(self.etcd.as_ref().map(|_| Tool::Etcd))
    }

    /// Waits for a leader, and moves etcd's to the same host.
    pub fn hosts(&self) -> Hosts {
        let leader = self.lab.wait_followed(|_| true);
        if let Some(etcd) = &self.etcd {
            etcd.make_lead(leader);
        }
        Hosts { leader, holder: (leader + 1) % 3, waiter: (leader + 2) % 3 }
    }

    /// Runs `script` under a lock on `host`. Each lock can be used once per tool and host.
    pub fn lock(&self, tool: Tool, host: usize, lock: &str, script: &str) -> Client {
        let net = self.lab.net(host).expect("the lab should have network namespaces");
        let mut command =
            net.command(if tool == Tool::Etcd { "etcdctl".to_owned() } else { program() });
        if tool == Tool::Etcd {
            // Given the other hosts' endpoints too, it can hang when one of them is lost.
            let endpoint = format!("http://{}:2379", self.lab.http(host).ip());
            command.env("ETCDCTL_API", "3").args(["--endpoints", &endpoint]);
        }
        let files = self.lab.path(&format!("{tool:?}-{lock}-{host}"));
        command.args(["lock", "--ttl", &TTL.as_secs().to_string(), lock, "--", "sh", "-c", script]);
        command.arg(&files).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        Client { tool, child: command.spawn().expect("spawn a client"), files }
    }
}
