//! Presents the results of a network check as a table, as JSON, and as advice.

use core::fmt::{self, Write as _};
use core::time::Duration;
use ringrift_wire::MAX_DATAGRAM;
use serde_json::{Value, json};
use std::io;

use super::disk::WriteLatency;
use super::probe::{Responder, SHORT_PROBES, VoterResult};
use crate::config::{Config, is_tailscale};
use crate::diagnosis::advice::REBUILD_REMEDY;
use crate::net::tailscale::{Tailscale, outage_advice};
use crate::node_client::read_advice;
use crate::telemetry::tailscale::Outage;
use crate::terminal::text::{or_dash, sanitize, wrap};
use crate::terminal::{Painter, Style, table_lines, with_header};

// The cells that have a colour.
const OK: &str = "ok";
const LOST: &str = "lost";
const CLOSED: &str = "closed";
const TIMEOUT: &str = "timeout";
const STALLS: &str = "stalls";
const DIFFER: &str = "differ";

/// The results for this machine.
#[derive(Debug)]
pub(super) struct LocalHost {
    pub(super) node: String,
    /// The UDP port on which other checks probe this one.
    pub(super) port: u16,
    /// The errors from binding the check's ports.
    pub(super) bind_errors: Vec<String>,
    pub(super) disk: io::Result<WriteLatency>,
    pub(super) tailscale: Option<Tailscale>,
    pub(super) outage: Option<Outage>,
    /// The version and hash of the voter list.
    pub(super) voters_hash: String,
}

/// The complete results of a check.
pub(super) struct Report<'a> {
    pub(super) config: &'a Config,
    pub(super) local: LocalHost,
    pub(super) findings: Vec<VoterResult>,
}

impl VoterResult {
    /// Returns whether our datagrams reach the voter, if that is known.
    fn outbound(&self) -> Option<bool> {
        self.arrived.map(|arrived| arrived > 0)
    }

    /// Returns whether a check or node responded over TCP, which nodes fall back to without UDP.
    const fn has_tcp(&self) -> bool {
        matches!(self.responder, Responder::Check | Responder::Node)
    }

    /// Returns the packet loss in percent: round trip if any probe was echoed, and outbound
    /// otherwise.
    fn loss(&self) -> u16 {
        let delivered = if self.echoed > 0 { self.echoed } else { self.arrived.unwrap_or(0) };
        100 - 100 * delivered.min(self.sent.max(1)) / self.sent.max(1)
    }
}

impl Report<'_> {
    /// Returns one sentence for each problem, with its remedy: first for each voter, then for this
    /// machine.
    pub(super) fn advice(&self) -> Vec<String> {
        // Advice about ports and firewalls would mislead while Tailscale is down.
        let unexplained = self.findings.iter().filter(|finding| !self.is_in_outage(finding));
        let mut advice: Vec<String> =
            unexplained.flat_map(|finding| self.voter_advice(finding)).collect();
        advice.extend(self.local_advice());
        advice
    }

    /// Returns whether a Tailscale outage on this machine explains why the voter is unreachable.
    fn is_in_outage(&self, finding: &VoterResult) -> bool {
        self.local.outage.is_some()
            && !finding.has_tcp()
            && finding.inbound != Some(true)
            && finding.address.is_none_or(|address| is_tailscale(address.ip()))
    }

    /// Returns the reachable voters whose traffic Tailscale sends through a DERP relay.
    fn relayed(&self) -> Vec<&str> {
        let is_relayed = |finding: &&VoterResult| {
            let path = self.local.tailscale.as_ref().zip(finding.address);
            (finding.has_tcp() || finding.inbound == Some(true))
                && path.is_some_and(|(tailscale, address)| tailscale.is_relayed(address.ip()))
        };
        self.findings.iter().filter(is_relayed).map(|finding| finding.id.as_str()).collect()
    }

    fn voter_advice(&self, finding: &VoterResult) -> Vec<String> {
        let VoterResult { id, port, .. } = finding;
        if finding.responder == Responder::Untested {
            let advice = format!(
                "{id}: Tailscale runs in userspace mode here, so only a running node can test the \
                 connection, and no local node reaches this voter: start tailscaled with \
                 --socks5-server=localhost:1055, and the node with --proxy socks5://localhost:1055"
            );
            return (finding.inbound != Some(true)).then_some(advice).into_iter().collect();
        }
        let Some(address) = finding.address else {
            return vec![format!(
                "{id}: its name does not resolve to a usable address: configure an IP address, \
                 or add the name to DNS"
            )];
        };
        if let Some(actual) = &finding.moved_to {
            return vec![format!(
                "{id}: configured at {}, but responds at {}: correct its address under `hosts` on \
                 every machine",
                address.ip(),
                sanitize(actual.as_str())
            )];
        }
        let mut advice = Vec::new();
        let mut add = |text: String| advice.push(format!("{id}: {text}"));
        if finding.has_tcp() {
            for ip in &finding.failed_fallbacks {
                add(format!(
                    "responds at {}, but not at {ip}, which is also in its address list: allow TCP \
                     and UDP {port} there, and do not set `bind`",
                    address.ip()
                ));
            }
        }
        if !finding.unresponsive_addresses.is_empty() {
            let addresses: Vec<String> =
                finding.unresponsive_addresses.iter().map(ToString::to_string).collect();
            add(format!(
                "responds at {}, but not at {}, to which its name also resolves: allow TCP and \
                 UDP {port} there, or remove that address from DNS; nodes try each address in turn",
                address.ip(),
                addresses.join(", ")
            ));
        }
        let remedy = format!(
            "run `ringrift-p2p check --net --listen --port {}` there, and check again",
            self.local.port
        );
        match &finding.responder {
            Responder::Check | Responder::Node | Responder::Untested => {}
            Responder::Restricted => {
                add(format!(
                    "cannot test its node, which restricts read access: {}",
                    read_advice()
                ));
            }
            Responder::Other(detail) => {
                add(format!("no check or node responds on TCP {port}: {detail}; {remedy}"));
            }
            Responder::Closed if finding.echoed == 0 => {
                add(format!("nothing is listening on TCP {port}; {remedy}"));
            }
            Responder::Unresponsive if finding.echoed == 0 && finding.inbound == Some(true) => {
                add(format!(
                    "inbound datagrams arrive, but outbound traffic appears to be blocked: allow \
                     TCP and UDP {port} inbound there and outbound here"
                ));
            }
            Responder::Unresponsive if finding.echoed == 0 => add(format!(
                "no response from {address} over TCP or UDP: make sure that the host is up and \
                 that TCP and UDP {port} are open, then {remedy}"
            )),
            Responder::Closed | Responder::Unresponsive => add(format!(
                "UDP works, but TCP {port} is blocked: open it for curl, Prometheus and scripts"
            )),
        }
        if finding.loses_large_packets {
            add(format!(
                "short responses arrive on TCP {port}, but long ones time out, so large packets are \
                 being lost (an MTU black hole): lower the MTU of the network interface on both \
                 machines, or run `sudo sysctl net.ipv4.tcp_mtu_probing=1` on both"
            ));
        }
        if !finding.has_tcp()
            && let Some(text) = self.udp_problem(finding)
        {
            add(text);
        }
        if finding.outbound() == Some(true) {
            let loss = finding.loss();
            if loss > 10 && finding.inbound != Some(false) {
                add(format!(
                    "{loss} % of {SHORT_PROBES} datagrams were lost: check the network path"
                ));
            }
            if let Some(longest) = finding.longest_probe.filter(|&longest| longest < MAX_DATAGRAM) {
                add(format!(
                    "only datagrams of up to {longest} bytes get through, but {MAX_DATAGRAM} are \
                     needed: raise the path MTU to 1280"
                ));
            }
        }
        self.settings_advice(finding, &mut add);
        advice
    }

    /// Describes the direction in which UDP to or from a voter is blocked, if any.
    fn udp_problem(&self, finding: &VoterResult) -> Option<String> {
        let udp = finding.address?.port();
        match (finding.outbound(), finding.inbound) {
            (Some(false), Some(true)) => Some(format!(
                "outbound datagrams are lost, although inbound ones arrive: allow UDP {udp} \
                 inbound there and outbound here"
            )),
            (Some(false), _) => Some(format!(
                "outbound datagrams are lost: allow UDP {udp} inbound there and outbound here"
            )),
            (Some(true), Some(false)) => Some(format!(
                "inbound datagrams are lost, although outbound ones arrive: allow UDP {} inbound \
                 here and outbound there",
                self.local.port
            )),
            _ => None,
        }
    }

    /// Returns notes on voters that are reachable over TCP only. That works, but UDP would be
    /// better.
    pub(super) fn remarks(&self) -> Vec<String> {
        let tcp_voters = self.findings.iter().filter(|finding| finding.has_tcp());
        let remark =
            |finding: &VoterResult| Some(format!("{}: {}", finding.id, self.udp_problem(finding)?));
        tcp_voters.filter_map(remark).collect()
    }

    fn settings_advice(&self, finding: &VoterResult, add: &mut impl FnMut(String)) {
        if let Some(reported_name) =
            finding.reported_name.as_ref().filter(|reported_name| **reported_name != finding.id)
        {
            add(format!(
                "{} responds at its address: correct the address under `hosts`",
                sanitize(reported_name.as_str())
            ));
        }
        let cluster = &self.config.cluster;
        if let Some(other) = finding.cluster.as_ref().filter(|other| *other != cluster) {
            let other = sanitize(other.as_str());
            add(format!(
                "belongs to cluster {other}, not {cluster}. {REBUILD_REMEDY}. Otherwise use the \
                 same file on both machines"
            ));
        }
        // Only compare with checks, because a running cluster may have changed its voters.
        let is_check = matches!(finding.responder, Responder::Check);
        if is_check
            && finding.voters_hash.as_ref().is_some_and(|theirs| *theirs != self.local.voters_hash)
        {
            add("its file lists different voters: bootstrap needs the same file everywhere"
                .to_owned());
        }
        let lease = self.config.max_lease();
        if let Some(rtt) = finding.round_trip.filter(|rtt| *rtt > lease / 8) {
            add(format!(
                "a round-trip time of {} is too long for a lease of {lease:?}: raise \
                 election.lease",
                millis(rtt)
            ));
        }
        let drift = f64::from(self.config.election.clock_drift_ppm) / 1e6;
        if let Some((rate, error)) =
            finding.clock_drift.filter(|(rate, error)| rate.abs() - error > drift)
        {
            add(format!(
                "its clock drifts by {:.2} % (± {:.2}) from this machine's, which exceeds \
                 election.clock_drift: check its time synchronization before it votes",
                rate * 100.0,
                error * 100.0
            ));
        }
    }

    fn local_advice(&self) -> Vec<String> {
        let mut advice: Vec<String> = Vec::new();
        advice.extend(self.local.bind_errors.iter().map(|error| {
            format!(
                "{error}: other checks cannot probe this machine; use the same free --port \
                everywhere"
            )
        }));
        let lease = self.config.max_lease();
        match &self.local.disk {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => advice.push(format!(
                "cannot test the disk of the vote store: {error}; run this command with sudo, or as the node's user"
            )),
            Err(error) => advice.push(format!(
                "cannot write the vote store: {error}; set data_dir to a writable directory"
            )),
            Ok(writes) if writes.longest > lease / 8 => advice.push(format!(
                "a durable write in {} took up to {}, which is too long for a lease of {lease:?}, \
                 since every vote waits for one: use a faster disk, or raise election.lease",
                writes.directory.display(),
                millis(writes.longest)
            )),
            Ok(_) => {}
        }
        advice.extend(self.local.tailscale.iter().flat_map(Tailscale::advice));
        if self.local.tailscale.is_none()
            && self.findings.iter().any(|voter| self.is_in_outage(voter))
        {
            advice.extend(self.local.outage.map(outage_advice));
        }
        advice
    }

    /// Writes the table of voters, the results for this machine, and the advice.
    pub(super) fn render(&self, out: &mut String, painter: Painter) -> fmt::Result {
        let header =
            ["VOTER", "FOUND", "UDP OUT", "UDP IN", "RTT", "MAX SIZE", "TCP", "VOTERS", "DRIFT"];
        let rows = with_header(header, self.findings.iter().map(|finding| self.row(finding)));
        // Use `columns` rather than `table`, which would move the last column to its own line,
        // without a heading.
        let lines =
            table_lines(&rows, painter, |column, row| match (column, row[column].as_str()) {
                (2 | 3 | 6, OK) => Some(Style::Good),
                (2 | 3, LOST) | (6, CLOSED | TIMEOUT | STALLS) => Some(Style::Bad),
                (2 | 3, text) if text.ends_with('%') => Some(Style::Warn),
                (7, DIFFER) => Some(Style::Bad),
                _ => None,
            });
        lines.iter().try_for_each(|line| writeln!(out, "{line}"))?;
        out.push('\n');
        match &self.local.disk {
            Ok(writes) => writeln!(
                out,
                "disk       durable write latency: median {}, maximum {} (20 samples)",
                millis(writes.median),
                millis(writes.longest)
            )?,
            Err(error) => {
                writeln!(out, "disk       {}: {error}", painter.paint(Style::Bad, "not writable"))?;
            }
        }
        match &self.local.tailscale {
            Some(tailscale) => {
                let addresses: Vec<String> =
                    tailscale.addresses.iter().map(ToString::to_string).collect();
                let mode = match tailscale.has_interface {
                    Some(true) => "kernel mode",
                    Some(false) => "userspace mode",
                    None => "unknown mode",
                };
                let state = sanitize(tailscale.state.as_str());
                writeln!(out, "tailscale  {state}, {mode}: {}", addresses.join(", "))?;
            }
            None => writeln!(out, "tailscale  not installed, or not responding")?,
        }
        let relayed = self.relayed();
        if !relayed.is_empty() {
            let text = format!(
                "Tailscale reaches {} only through a relay, which works but adds latency: \
                 `tailscale netcheck` shows why",
                relayed.join(", ")
            );
            writeln!(out, "\n{}", wrap(&text, 0))?;
        }
        let untested_inbound = self.untested_inbound();
        if !untested_inbound.is_empty() {
            let text = format!(
                "Inbound UDP from {} was not tested. To test it, run a node on this machine with \
                 the cluster's key, or run a check in place of the node there.",
                untested_inbound.join(", ")
            );
            writeln!(out, "\n{}", wrap(&text, 0))?;
        }
        let differing_files = self.differing_files();
        if !differing_files.is_empty() {
            let text = format!(
                "The configuration files here and on {} list different voters. The list is used \
                 only to bootstrap a cluster, but must then match everywhere: \
                 `ringrift-p2p voters export` prints the current one.",
                differing_files.join(", ")
            );
            writeln!(out, "\n{}", wrap(&text, 0))?;
        }
        let remarks = self.remarks();
        if !remarks.is_empty() {
            writeln!(
                out,
                "\nNodes fall back to TCP on these links. UDP would be faster and cheaper:"
            )?;
            remarks.iter().try_for_each(|text| writeln!(out, "  - {}", wrap(text, 4)))?;
        }
        let advice = self.advice();
        if advice.is_empty() {
            let is_complete = untested_inbound.is_empty() && differing_files.is_empty();
            let verdict = if is_complete { "no problems found" } else { "no other problems found" };
            return writeln!(out, "\n{}", painter.paint(Style::Good, verdict));
        }
        writeln!(out, "\nproblems:")?;
        advice.iter().try_for_each(|text| {
            writeln!(out, "  {} {}", painter.paint(Style::Warn, "-"), wrap(text, 4))
        })
    }

    /// Returns the running nodes whose file lists different voters than the local file.
    fn differing_files(&self) -> Vec<&str> {
        if self.config.election.voter_count > 0 {
            // The cluster manages its own voters, so each file only reflects when its machine
            // joined.
            return Vec::new();
        }
        let differs = |finding: &&VoterResult| {
            finding.voters_hash.as_ref().is_some_and(|theirs| *theirs != self.local.voters_hash)
        };
        let running =
            self.findings.iter().filter(|finding| matches!(finding.responder, Responder::Node));
        running.filter(differs).map(|finding| finding.id.as_str()).collect()
    }

    /// Returns the responding voters for which inbound UDP could not be tested.
    fn untested_inbound(&self) -> Vec<&str> {
        let responds = |finding: &&VoterResult| {
            matches!(finding.responder, Responder::Check | Responder::Node)
        };
        let untested_inbound =
            self.findings.iter().filter(responds).filter(|finding| finding.inbound.is_none());
        untested_inbound
            .filter(|finding| finding.outbound() != Some(false))
            .map(|finding| finding.id.as_str())
            .collect()
    }

    fn row(&self, finding: &VoterResult) -> [String; 9] {
        let cell = |is_delivered: Option<bool>, loss: u16| match is_delivered {
            None => String::from("?"),
            Some(false) => String::from(LOST),
            Some(true) if loss > 10 => format!("loss {loss} %"),
            Some(true) => String::from(OK),
        };
        let (responder, tcp) = match finding.responder {
            Responder::Check => ("check", OK),
            Responder::Node | Responder::Restricted => ("node", OK),
            Responder::Other(_) => ("other", OK),
            Responder::Closed => ("none", CLOSED),
            Responder::Unresponsive => ("none", TIMEOUT),
            Responder::Untested if finding.inbound == Some(true) => ("node", "proxy"),
            Responder::Untested => ("?", "proxy"),
        };
        // A running node reports the current voters, whereas a check reports those in its file.
        let same = finding.voters_hash.as_ref().map(|theirs| {
            *theirs == self.local.voters_hash || *theirs == self.config.voters_hash()
        });
        let voters = same.map_or("-", |same| if same { "same" } else { DIFFER });
        let loss = finding.loss();
        [
            finding.id.clone(),
            String::from(responder),
            cell(finding.outbound(), if finding.echoed == 0 { loss } else { 0 }),
            cell(
                finding.inbound.filter(|_| finding.responder != Responder::Untested),
                if finding.echoed > 0 { loss } else { 0 },
            ),
            or_dash(finding.round_trip.map(millis)),
            or_dash(finding.longest_probe),
            String::from(if finding.loses_large_packets { STALLS } else { tcp }),
            String::from(voters),
            or_dash(finding.clock_drift.map(|(rate, _)| format!("{:+.2} %", rate * 100.0))),
        ]
    }

    /// Returns the report as JSON.
    pub(super) fn to_json(&self) -> Value {
        let voters = self.findings.iter().map(|finding| {
            json!({
                "node_id": finding.id,
                "address": finding.address,
                "silent_addresses": finding.unresponsive_addresses,
                "answers": match &finding.responder {
                    Responder::Check => "check", Responder::Node => "node", Responder::Other(_) => "other",
                    Responder::Closed => "closed", Responder::Unresponsive => "silent", Responder::Untested => "untested",
                    Responder::Restricted => "restricted",
                },
                "tcp_port": finding.port,
                "loses_large_packets": finding.loses_large_packets,
                "named": finding.reported_name,
                "udp_sent": finding.sent,
                "udp_arrived": finding.arrived,
                "udp_answered": finding.echoed,
                "udp_comes": finding.inbound,
                "longest_bytes": finding.longest_probe,
                "rtt_ms": finding.round_trip.map(|rtt| rtt.as_secs_f64() * 1e3),
                "voter_config_hash": finding.voters_hash,
                "clock_rate": finding.clock_drift.map(|(rate, _)| rate),
                "clock_rate_error": finding.clock_drift.map(|(_, error)| error),
            })
        });
        json!({
            "node_id": self.local.node,
            "port": self.local.port,
            "voters": voters.collect::<Vec<_>>(),
            "fsync_ms": self.local.disk.as_ref().ok().map(|writes| writes.median.as_secs_f64() * 1e3),
            "fsync_longest_ms": self.local.disk.as_ref().ok().map(|writes| writes.longest.as_secs_f64() * 1e3),
            "tailscale": self.local.tailscale.as_ref().map(|tailscale| json!({
                "state": tailscale.state, "interface": tailscale.has_interface, "addresses": tailscale.addresses,
            })),
            "relayed": self.relayed(),
            "unknown": self.untested_inbound(),
            "remarks": self.remarks(),
            "advice": self.advice(),
        })
    }
}

fn millis(duration: Duration) -> String {
    let ms = duration.as_secs_f64() * 1e3;
    if ms < 10.0 { format!("{ms:.2} ms") } else { format!("{ms:.0} ms") }
}
