//! `cluster`: runs every voter of a configuration on this machine, as a demo.
//!
//! Each voter is a child process that runs exactly as it would on its own machine. Only its address
//! and data directory are overridden. `child` manages the processes, `output` reads what the leader's
//! command prints, and `view` displays both.

mod child;
mod output;
mod view;

use core::time::Duration;
use std::fs::{self, DirBuilder};
use std::io::{self, BufRead as _, IsTerminal as _, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};
use tokio::sync::mpsc;

use self::child::{Launcher, StatusPoll, Voter};
use self::view::{ClusterTable, Screen};
use crate::config::local_addrs::machine_has;
use crate::config::{self, Address, Config, Env, Layout};
use crate::exit::{Exit, Failure, Signals};
use crate::net::ports::{self, BindError};
use crate::node_client::block_on;
use crate::startup::trust;
use crate::system::entropy;
use crate::terminal::ColorMode;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);

/// How long the voters may take to stop before they are killed, besides their work's grace period.
const STOP_GRACE: Duration = Duration::from_secs(5);

const STOP_CHECK_INTERVAL: Duration = Duration::from_millis(10);

const INPUT_HELP: &str = "`restart NAME` restarts a dead voter; `quit` or Ctrl-C stops the cluster";

/// Runs every voter as a child process, until the user quits or a termination signal arrives. The
/// leader runs the command `work`, unless that is empty.
///
/// # Errors
/// See [`Exit`].
pub fn run(
    config_file: Option<&Path>,
    data_dir: Option<&Path>,
    work: &[String],
) -> Result<(), Failure> {
    let loaded = match config_file {
        Some(path) => config::load(path)?,
        None if work.is_empty() => config::loopback()?,
        None => config::loopback_for_work()?,
    };
    trust::may_run_hooks(&loaded.config, config_file, &Env::default())?;
    for warning in &loaded.warnings {
        eprintln!("warning: {warning}");
    }

    let has_loopback_range = machine_has([127, 0, 0, 2].into());
    let layout = if has_loopback_range { Layout::Addresses } else { Layout::Ports };
    let config = config::on_loopback(&loaded.config, layout);
    check_ports(&config)?;

    let directory = Directory::create(data_dir).map_err(directory_failure)?;
    let result = run_voters(&config, &directory, work);
    directory.clean_up(matches!(result, Ok(true)));
    result.map(|_| ())
}

/// Fails if any port is in use, so that nothing is started in that case.
fn check_ports(config: &Config) -> Result<(), Failure> {
    // Keep the UDP and TCP sockets open, so that two voters with the same port are detected too.
    let mut tcp_listeners = Vec::new();
    let mut udp_sockets = Vec::new();
    for host in config.hosts.values() {
        let Address::Ip(ip) = host.address else { continue };
        udp_sockets.push(ports::bind_udp(Some(ip), host.port).map_err(port_failure)?);
        tcp_listeners.push(ports::bind_tcp(Some(ip), host.http_port).map_err(port_failure)?);
    }
    Ok(())
}

fn port_failure(error: BindError) -> Failure {
    Failure::unavailable(format!("{error}; nothing was started"))
}

fn directory_failure(error: io::Error) -> Failure {
    Failure::new(Exit::VoteStore, format!("cannot use the data directory: {error}"))
}

/// The directory of vote stores and logs.
struct Directory {
    path: PathBuf,
    is_temporary: bool,
}

impl Directory {
    fn create(path_flag: Option<&Path>) -> io::Result<Self> {
        let mut builder = DirBuilder::new();
        builder.mode(0o700);
        if let Some(path) = path_flag {
            let path = std::path::absolute(path)?;
            builder.recursive(true).create(&path)?;
            return Ok(Self { path, is_temporary: false });
        }

        let name = format!("ringrift-p2p-{:016x}", entropy::random_u64()?);
        let path = std::env::temp_dir().join(name);
        builder.create(&path)?;
        Ok(Self { path, is_temporary: true })
    }

    /// Removes a temporary directory, unless its logs may explain an error.
    fn clean_up(self, succeeded: bool) {
        if !self.is_temporary {
            return;
        }
        if succeeded {
            let _ = fs::remove_dir_all(&self.path);
        } else {
            eprintln!("logs are kept in {}", self.path.display());
        }
    }
}

/// Runs the cluster until it is stopped. Returns `true` if no voter exited with an error.
fn run_voters(config: &Config, directory: &Directory, work: &[String]) -> Result<bool, Failure> {
    let file = directory.path.join("cluster.yaml");
    let yaml = config.to_yaml();
    fs::write(&file, yaml).map_err(directory_failure)?;

    let result = block_on(async {
        let (sender, output) = mpsc::channel(64);
        let launcher = Launcher::new(file, directory.path.clone(), work, sender)?;
        let voters = config
            .voters
            .iter()
            .filter_map(|id| Voter::new(config, *id, &directory.path))
            .collect();
        let cluster = Cluster { launcher, voters, directory: directory.path.clone(), output };
        let work_grace = if work.is_empty() { None } else { Some(config.planned_stop_time()) };
        cluster.run(work_grace).await
    });
    result.flatten().map_err(|error| Failure::new(Exit::Invariant, error.to_string()))
}

/// The running voters.
struct Cluster {
    launcher: Launcher,
    voters: Vec<Voter>,
    directory: PathBuf,
    /// The lines that the leader's command prints.
    output: mpsc::Receiver<String>,
}

impl Cluster {
    /// Runs the cluster until it is stopped. Returns `true` if no voter exited with an error.
    /// `work_grace` is set if the leader runs a command.
    async fn run(mut self, work_grace: Option<Duration>) -> io::Result<bool> {
        let mut signals = Signals::listen()?;
        let on_terminal = io::stdout().is_terminal();
        let mut input = read_lines(on_terminal)?;
        let (poll_tx, mut poll_rx) = mpsc::channel(self.voters.len().max(1));
        let mut ticks = tokio::time::interval(CHECK_INTERVAL);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut screen = Screen::new(on_terminal, ColorMode::Auto.painter(), work_grace.is_some());

        for voter in &mut self.voters {
            voter.start(&self.launcher)?;
        }

        let mut reply = INPUT_HELP.to_owned();
        loop {
            let table = ClusterTable::new(&self.voters, &self.directory, &reply);
            if screen.show(&table).is_err() {
                // Standard output is closed.
                break;
            }

            tokio::select! {
                _ = signals.next() => break,
                _ = ticks.tick() => {
                    for voter in &mut self.voters {
                        voter.reap();
                        voter.poll_status(&poll_tx);
                    }
                }
                Some(poll) = poll_rx.recv() => self.handle_poll(poll),
                Some(line) = self.output.recv() => {
                    if screen.add_output(line).is_err() {
                        break;
                    }
                }
                Some(line) = input.recv() => match self.execute(line.trim()) {
                    Some(text) => {
                        if !on_terminal && !text.is_empty() {
                            println!("{text}");
                        }
                        reply = text;
                        screen.invalidate();
                    }
                    None => break,
                },
            }
        }

        screen.leave();
        self.stop(STOP_GRACE + work_grace.unwrap_or_default()).await;
        Ok(!self.voters.iter().any(Voter::has_failed))
    }

    fn handle_poll(&mut self, poll: StatusPoll) {
        if let Some(voter) = self.voters.iter_mut().find(|voter| voter.id == poll.id) {
            voter.handle_poll(poll);
        }
    }

    /// Executes a line of input and returns the reply, or `None` to quit.
    fn execute(&mut self, line: &str) -> Option<String> {
        let mut words = line.split_ascii_whitespace();
        let reply = match (words.next(), words.next(), words.next()) {
            (None, _, _) => String::new(),
            (Some("quit" | "exit"), None, _) => return None,
            (Some("help"), None, _) => INPUT_HELP.to_owned(),
            (Some("restart"), Some(name), None) => self.restart(name),
            _ => format!("unknown command: {line}; {INPUT_HELP}"),
        };
        Some(reply)
    }

    fn restart(&mut self, name: &str) -> String {
        let Some(voter) = self.voters.iter_mut().find(|voter| voter.id.as_str() == name) else {
            let names: Vec<&str> = self.voters.iter().map(|voter| voter.id.as_str()).collect();
            return format!("unknown voter {name}; the voters are {}", names.join(", "));
        };

        voter.reap();
        if voter.pid().is_some() {
            let pid = match voter.node_pid() {
                Some(pid) => pid.to_string(),
                None => "PID".to_owned(),
            };
            return format!("{name} is still running; use `kill -9 {pid}` to simulate a crash");
        }

        match voter.start(&self.launcher) {
            Ok(()) => format!("restarted {name}"),
            Err(error) => format!("cannot start {name}: {error}"),
        }
    }

    /// Sends SIGTERM to all voters, and kills those that have not exited after `grace`.
    async fn stop(&mut self, grace: Duration) {
        for voter in &mut self.voters {
            voter.terminate();
        }

        let all_exited = async {
            loop {
                match tokio::time::timeout(STOP_CHECK_INTERVAL, self.output.recv()).await {
                    // The voters must stop even if standard output is closed.
                    Ok(Some(line)) => _ = writeln!(io::stdout(), "{line}"),
                    _ if self.voters.iter_mut().any(Voter::is_running) => {}
                    _ => return,
                }
            }
        };
        if tokio::time::timeout(grace, all_exited).await.is_err() {
            for voter in &mut self.voters {
                voter.kill().await;
            }
        }

        let _ = writeln!(io::stdout(), "all voters have stopped");
    }
}

/// Reads lines from standard input on a dedicated thread, since a read can block indefinitely.
///
/// End of input counts as `quit` only on a terminal. Otherwise, standard input may have been closed
/// from the start.
fn read_lines(on_terminal: bool) -> io::Result<mpsc::Receiver<String>> {
    let (sender, lines) = mpsc::channel(16);
    let quit_on_eof = on_terminal && io::stdin().is_terminal();

    std::thread::Builder::new().name("input".into()).spawn(move || {
        for line in io::stdin().lock().lines().map_while(Result::ok) {
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
        if quit_on_eof {
            let _ = sender.blocking_send("quit".to_owned());
        }
    })?;
    Ok(lines)
}

#[cfg(test)]
mod tests {
    use super::*;
    use core::net::{IpAddr, Ipv4Addr};

    fn cluster() -> Cluster {
        let config = config::on_loopback(&config::loopback().unwrap().config, Layout::Addresses);
        let directory = PathBuf::from("/nowhere");
        let (sender, output) = mpsc::channel(1);
        let launcher =
            Launcher::new(directory.join("cluster.yaml"), directory.clone(), &[], sender).unwrap();
        let voters = config.voters.iter().filter_map(|id| Voter::new(&config, *id, &directory));
        Cluster { launcher, voters: voters.collect(), directory, output }
    }

    #[test]
    fn executes_or_rejects_input() {
        let mut cluster = cluster();
        assert_eq!(cluster.execute("quit"), None);
        assert_eq!(cluster.execute("").as_deref(), Some(""));
        assert_eq!(cluster.execute("help").as_deref(), Some(INPUT_HELP));
        assert!(cluster.execute("restart nobody").unwrap().contains("a, b, c, d, e"));
        assert!(cluster.execute("restart").unwrap().starts_with("unknown command"));
        assert!(cluster.execute("quit now").unwrap().starts_with("unknown command"));
        // The log directory does not exist.
        assert!(cluster.execute("restart c").unwrap().contains("cannot start c"));
    }

    #[test]
    fn port_in_use_prevents_start() {
        let loopback = IpAddr::V4(Ipv4Addr::LOCALHOST);
        for taken_by_tcp in [false, true] {
            let (udp, tcp) =
                (ports::bind_udp(Some(loopback), 0), ports::bind_tcp(Some(loopback), 0));
            let (udp, tcp) = (udp.unwrap(), tcp.unwrap());
            let mut config = config::loopback().unwrap().config;
            config.hosts.retain(|id, _| id.as_str() == "c");
            for host in config.hosts.values_mut() {
                host.address = Address::Ip(loopback);
                (host.port, host.http_port) = (0, 0);
                if taken_by_tcp {
                    host.http_port = tcp.local_addr().unwrap().port();
                } else {
                    host.port = udp.local_addr().unwrap().port();
                }
            }
            let failure = check_ports(&config).unwrap_err();
            assert_eq!(failure.exit, Exit::Unavailable);
            assert!(failure.message.contains("is in use by"), "{failure}");
        }
    }

    #[test]
    fn only_temporary_directory_is_removed() {
        let temporary = Directory::create(None).unwrap();
        let path = temporary.path.clone();
        assert!(path.is_dir());
        temporary.clean_up(true);
        assert!(!path.exists());
        let dir = tempfile::tempdir().unwrap();
        let named = Directory::create(Some(&dir.path().join("a/b"))).unwrap();
        let path = named.path.clone();
        named.clean_up(true);
        assert!(path.is_dir());
    }
}
