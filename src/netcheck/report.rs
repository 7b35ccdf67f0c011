//! Presents the results of a network check as a table, as JSON, and as advice.

use core::fmt::{self, Write as _};
use core::net::SocketAddr;
use core::time::Duration;
use ringrift_wire::MAX_DATAGRAM;
use serde_json::{Value, json};
use std::io;

use super::disk::WriteLatency;
use super::keys::LocalKeys;
use super::probe::{Responder, SHORT_PROBES, VoterResult};
use crate::config::{Config, is_tailscale};
use crate::diagnosis::advice::rebuild_remedy;
use crate::net::tailscale::{Tailscale, outage_advice};
use crate::node_client::read_advice;
use crate::telemetry::tailscale::Outage;
use crate::terminal::text::{or_dash, sanitize, wrap};
use crate::terminal::{Cell, Painter, Style, table_lines, with_header};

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
    pub(super) keys: LocalKeys,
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

    /// Reports the voter's other addresses that fail, although `address` works.
    fn address_advice(&self, address: SocketAddr, advice: &mut Vec<String>) {
        let port = self.port;
        if self.has_tcp() {
            for ip in &self.failed_fallbacks {
                advice.push(format!(
                    "responds at {}, but not at {ip}, which is also in its address list: allow TCP \
                     and UDP {port} there, and do not set `bind`",
                    address.ip()
                ));
            }
        }

        if !self.unresponsive_addresses.is_empty() {
            let addresses: Vec<String> =
                self.unresponsive_addresses.iter().map(ToString::to_string).collect();
            advice.push(format!(
                "responds at {}, but not at {}, to which its name also resolves: allow TCP and \
                 UDP {port} there, or remove that address from DNS; nodes try each address in turn",
                address.ip(),
                addresses.join(", ")
            ));
        }
    }
}

impl Report<'_> {
    /// Returns one sentence for each problem, with its remedy: first for each voter, then for this
    /// machine.
    pub(super) fn advice(&self) -> Vec<String> {
        let mut advice = Vec::new();
        for finding in &self.findings {
            // Advice about ports and firewalls would mislead while Tailscale is down.
            if self.is_in_outage(finding) {
                continue;
            }
            for text in self.voter_advice(finding) {
                advice.push(format!("{}: {text}", finding.id));
            }
        }

        advice.extend(self.key_advice());
        advice.extend(self.local_advice());
        advice
    }

    fn key_advice(&self) -> Option<String> {
        let voters: Vec<&str> = self
            .findings
            .iter()
            .filter(|finding| finding.has_other_key(&self.local.keys))
            .map(|finding| finding.id.as_str())
            .collect();
        if voters.is_empty() { None } else { Some(self.local.keys.advice(&voters)) }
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
        let Some(tailscale) = &self.local.tailscale else { return Vec::new() };
        self.findings
            .iter()
            .filter(|finding| finding.has_tcp() || finding.inbound == Some(true))
            .filter(|finding| finding.address.is_some_and(|addr| tailscale.is_relayed(addr.ip())))
            .map(|finding| finding.id.as_str())
            .collect()
    }

    fn voter_advice(&self, finding: &VoterResult) -> Vec<String> {
        if finding.responder == Responder::Untested {
            if finding.inbound == Some(true) {
                return Vec::new();
            }
            let text = "Tailscale runs in userspace mode here, so only a running node can test the \
                connection, and no local node reaches this voter: start tailscaled with \
                --socks5-server=localhost:1055, and the node with --proxy socks5://localhost:1055";
            return vec![text.to_owned()];
        }

        let Some(address) = finding.address else {
            let text = "its name does not resolve to a usable address: configure an IP address, \
                or add the name to DNS";
            return vec![text.to_owned()];
        };
        if let Some(actual) = &finding.moved_to {
            return vec![format!(
                "configured at {}, but responds at {}: correct its address under `hosts` on \
                 every machine",
                address.ip(),
                sanitize(actual.as_str())
            )];
        }

        let mut advice = Vec::new();
        finding.address_advice(address, &mut advice);
        self.tcp_advice(finding, address, &mut advice);
        self.udp_advice(finding, &mut advice);
        self.settings_advice(finding, &mut advice);
        advice
    }

    fn tcp_advice(&self, finding: &VoterResult, address: SocketAddr, advice: &mut Vec<String>) {
        let port = finding.port;
        let remedy = format!(
            "run `ringrift-p2p check --net --listen --port {}` there, and check again",
            self.local.port
        );

        match &finding.responder {
            Responder::Check | Responder::Node | Responder::Untested => {}
            Responder::Restricted => {
                advice.push(format!(
                    "cannot test its node, which restricts read access: {}",
                    read_advice()
                ));
            }
            Responder::Other(detail) => {
                advice.push(format!("no check or node responds on TCP {port}: {detail}; {remedy}"));
            }
            Responder::Closed if finding.echoed == 0 => {
                advice.push(format!("nothing is listening on TCP {port}; {remedy}"));
            }
            Responder::Unresponsive if finding.echoed == 0 && finding.inbound == Some(true) => {
                advice.push(format!(
                    "inbound datagrams arrive, but outbound traffic appears to be blocked: allow \
                     TCP and UDP {port} inbound there and outbound here"
                ));
            }
            Responder::Unresponsive if finding.echoed == 0 => advice.push(format!(
                "no response from {address} over TCP or UDP: make sure that the host is up and \
                 that TCP and UDP {port} are open, then {remedy}"
            )),
            Responder::Closed | Responder::Unresponsive => advice.push(format!(
                "UDP works, but TCP {port} is blocked: open it for curl, Prometheus and scripts"
            )),
        }

        if finding.loses_large_packets {
            advice.push(format!(
                "short responses arrive on TCP {port}, but long ones time out, so large packets are \
                 being lost (an MTU black hole): lower the MTU of the network interface on both \
                 machines, or run `sudo sysctl net.ipv4.tcp_mtu_probing=1` on both"
            ));
        }
    }

    fn udp_advice(&self, finding: &VoterResult, advice: &mut Vec<String>) {
        if !finding.has_tcp()
            && let Some(text) = self.udp_problem(finding)
        {
            advice.push(text);
        }
        if finding.outbound() != Some(true) {
            return;
        }

        let loss = finding.loss();
        if loss > 10 && finding.inbound != Some(false) {
            advice.push(format!(
                "{loss} % of {SHORT_PROBES} datagrams were lost: check the network path"
            ));
        }
        if let Some(longest) = finding.longest_probe
            && longest < MAX_DATAGRAM
        {
            advice.push(format!(
                "only datagrams of up to {longest} bytes get through, but {MAX_DATAGRAM} are \
                 needed: raise the path MTU to 1280"
            ));
        }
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
        let mut remarks = Vec::new();
        for finding in &self.findings {
            if finding.has_tcp()
                && let Some(problem) = self.udp_problem(finding)
            {
                remarks.push(format!("{}: {problem}", finding.id));
            }
        }
        remarks
    }

    fn settings_advice(&self, finding: &VoterResult, advice: &mut Vec<String>) {
        if let Some(reported_name) = &finding.reported_name
            && *reported_name != finding.id
        {
            advice.push(format!(
                "{} responds at its address: correct the address under `hosts`",
                sanitize(reported_name.as_str())
            ));
        }

        let cluster = &self.config.cluster;
        if let Some(other) = &finding.cluster
            && other != cluster
        {
            let other = sanitize(other.as_str());
            advice.push(format!(
                "belongs to cluster {other}, not {cluster}. {}. Otherwise use the same file on \
                 both machines",
                rebuild_remedy()
            ));
        }

        // Only compare with checks, because a running cluster may have changed its voters.
        if finding.responder == Responder::Check && self.lists_other_voters(finding) {
            let text = "its file lists different voters: bootstrap needs the same file everywhere";
            advice.push(text.to_owned());
        }

        let lease = self.config.max_lease();
        if let Some(rtt) = finding.round_trip
            && rtt > lease / 8
        {
            advice.push(format!(
                "a round-trip time of {} is too long for a lease of {lease:?}: raise \
                 election.lease",
                millis(rtt)
            ));
        }

        let drift = f64::from(self.config.election.clock_drift_ppm) / 1e6;
        if let Some((rate, error)) = finding.clock_drift
            && rate.abs() - error > drift
        {
            advice.push(format!(
                "its clock drifts by {:.2} % (± {:.2}) from this machine's, which exceeds \
                 election.clock_drift: check its time synchronization before it votes",
                rate * 100.0,
                error * 100.0
            ));
        }
    }

    fn local_advice(&self) -> Vec<String> {
        let mut advice: Vec<String> = Vec::new();
        for error in &self.local.bind_errors {
            advice.push(format!(
                "{error}: other checks cannot probe this machine; use the same free --port \
                everywhere"
            ));
        }

        let lease = self.config.max_lease();
        match &self.local.disk {
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => advice.push(format!(
                "cannot test the disk of the vote store: {error}; run this command with sudo, or \
                 as the node's user"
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

        if let Some(tailscale) = &self.local.tailscale {
            advice.extend(tailscale.advice());
        } else if let Some(outage) = self.local.outage
            && self.findings.iter().any(|voter| self.is_in_outage(voter))
        {
            advice.push(outage_advice(outage));
        }
        advice
    }

    /// Writes the table of voters, the results for this machine, and the advice.
    pub(super) fn render(&self, out: &mut String, painter: Painter) -> fmt::Result {
        self.render_table(out, painter)?;
        out.push('\n');
        self.render_local_host(out, painter)?;
        self.render_notes(out)?;
        self.render_verdict(out, painter)
    }

    fn render_table(&self, out: &mut String, painter: Painter) -> fmt::Result {
        let header =
            ["VOTER", "FOUND", "UDP OUT", "UDP IN", "RTT", "MAX SIZE", "TCP", "VOTERS", "DRIFT"];
        let rows = with_header(header, self.findings.iter().map(|finding| self.row(finding)));

        // Use `table_lines` rather than `table`, which would move the last column to its own line,
        // without a heading.
        for line in table_lines(&rows, painter, Cell::own_style) {
            writeln!(out, "{line}")?;
        }
        Ok(())
    }

    fn render_local_host(&self, out: &mut String, painter: Painter) -> fmt::Result {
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
        Ok(())
    }

    /// Writes the findings that do not count as problems.
    fn render_notes(&self, out: &mut String) -> fmt::Result {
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

        let differing = self.nodes_with_other_voters();
        if !differing.is_empty() {
            let text = format!(
                "This machine's file does not list the voters that are in effect on {}. Its list is \
                 used only to bootstrap a cluster, but must then match everywhere: \
                 `ringrift-p2p voters export` prints the current one.",
                differing.join(", ")
            );
            writeln!(out, "\n{}", wrap(&text, 0))?;
        }

        let remarks = self.remarks();
        if !remarks.is_empty() {
            writeln!(
                out,
                "\nNodes fall back to TCP on these links. UDP would be faster and cheaper:"
            )?;
            for text in &remarks {
                writeln!(out, "  - {}", wrap(text, 4))?;
            }
        }
        Ok(())
    }

    fn render_verdict(&self, out: &mut String, painter: Painter) -> fmt::Result {
        let advice = self.advice();
        if advice.is_empty() {
            let is_complete =
                self.untested_inbound().is_empty() && self.nodes_with_other_voters().is_empty();
            let verdict = if is_complete { "no problems found" } else { "no other problems found" };
            return writeln!(out, "\n{}", painter.paint(Style::Good, verdict));
        }

        writeln!(out, "\nproblems:")?;
        for text in &advice {
            writeln!(out, "  {} {}", painter.paint(Style::Warn, "-"), wrap(text, 4))?;
        }
        Ok(())
    }

    /// Returns the running nodes whose current voters are not those in the local file.
    fn nodes_with_other_voters(&self) -> Vec<&str> {
        if self.config.election.voter_count > 0 {
            // The cluster manages its own voters, so each file only reflects when its machine
            // joined.
            return Vec::new();
        }

        self.findings
            .iter()
            .filter(|finding| {
                finding.responder == Responder::Node && self.lists_other_voters(finding)
            })
            .map(|finding| finding.id.as_str())
            .collect()
    }

    fn lists_other_voters(&self, finding: &VoterResult) -> bool {
        finding.voters_hash.as_ref().is_some_and(|theirs| *theirs != self.local.voters_hash)
    }

    /// Returns the responding voters for which inbound UDP could not be tested.
    fn untested_inbound(&self) -> Vec<&str> {
        self.findings
            .iter()
            .filter(|finding| finding.has_tcp() && finding.inbound.is_none())
            .filter(|finding| finding.outbound() != Some(false))
            .map(|finding| finding.id.as_str())
            .collect()
    }

    fn row(&self, finding: &VoterResult) -> [Cell; 9] {
        let responder = match finding.responder {
            Responder::Check => "check",
            Responder::Node | Responder::Restricted => "node",
            Responder::Other(_) => "other",
            Responder::Closed | Responder::Unresponsive => "none",
            Responder::Untested if finding.inbound == Some(true) => "node",
            Responder::Untested => "?",
        };

        // A running node reports the current voters, whereas a check reports those in its file.
        let voters = match &finding.voters_hash {
            None => Cell::plain("-"),
            Some(theirs) if *theirs == self.local.voters_hash => Cell::plain("same"),
            Some(theirs) if *theirs == self.config.voters_hash() => Cell::plain("same"),
            Some(_) => Cell::styled(Style::Bad, "differ"),
        };

        let loss = finding.loss();
        let inbound = if finding.responder == Responder::Untested { None } else { finding.inbound };
        let drift = finding.clock_drift.map(|(rate, _)| format!("{:+.2} %", rate * 100.0));
        [
            Cell::plain(&finding.id),
            Cell::plain(responder),
            udp_cell(finding.outbound(), if finding.echoed == 0 { loss } else { 0 }),
            udp_cell(inbound, if finding.echoed > 0 { loss } else { 0 }),
            Cell::plain(or_dash(finding.round_trip.map(millis))),
            Cell::plain(or_dash(finding.longest_probe)),
            tcp_cell(finding),
            voters,
            Cell::plain(or_dash(drift)),
        ]
    }

    /// Returns the report as JSON.
    pub(super) fn to_json(&self) -> Value {
        let voters: Vec<Value> = self.findings.iter().map(voter_json).collect();
        json!({
            "node_id": self.local.node,
            "port": self.local.port,
            "voters": voters,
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

fn voter_json(finding: &VoterResult) -> Value {
    let answers = match &finding.responder {
        Responder::Check => "check",
        Responder::Node => "node",
        Responder::Other(_) => "other",
        Responder::Closed => "closed",
        Responder::Unresponsive => "silent",
        Responder::Untested => "untested",
        Responder::Restricted => "restricted",
    };

    json!({
        "node_id": finding.id,
        "address": finding.address,
        "silent_addresses": finding.unresponsive_addresses,
        "answers": answers,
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
}

fn udp_cell(is_delivered: Option<bool>, loss: u16) -> Cell {
    match is_delivered {
        None => Cell::plain("?"),
        Some(false) => Cell::styled(Style::Bad, "lost"),
        Some(true) if loss > 10 => Cell::styled(Style::Warn, format!("loss {loss} %")),
        Some(true) => Cell::styled(Style::Good, "ok"),
    }
}

fn tcp_cell(finding: &VoterResult) -> Cell {
    if finding.loses_large_packets {
        return Cell::styled(Style::Bad, "stalls");
    }
    match finding.responder {
        Responder::Check | Responder::Node | Responder::Restricted | Responder::Other(_) => {
            Cell::styled(Style::Good, "ok")
        }
        Responder::Closed => Cell::styled(Style::Bad, "closed"),
        Responder::Unresponsive => Cell::styled(Style::Bad, "timeout"),
        Responder::Untested => Cell::plain("proxy"),
    }
}

fn millis(duration: Duration) -> String {
    let ms = duration.as_secs_f64() * 1e3;
    if ms < 10.0 { format!("{ms:.2} ms") } else { format!("{ms:.0} ms") }
}
