//! The real [`Environment`]: root shells over the user's `ssh`, and the terminal.
//!
//! Each machine gets one session for the whole rollout, which runs `session.sh`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use core::time::Duration;
use ringrift_client::api::{LocksResponse, StatusResponse, VotersResponse};
use ringrift_wire::NodeId;
use serde::de::DeserializeOwned;
use std::io::{self, BufRead as _, BufReader, IsTerminal as _, Read, Write as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::Instant;

use super::machine::{Access, Environment, Error, Request, Session};
use super::routes::Route;
use crate::config::Probe;
use crate::node_client::parse;
use crate::system::{entropy, scheduling};
use crate::terminal::text::{sanitize, shell_quoted};
use crate::terminal::{ScopedThread, print};

const SCRIPT: &str = include_str!("session.sh");

/// Starts a root shell that reads its standard input.
const ROOT_SHELL: &str = r#"if [ "$(id -u)" = 0 ]; then exec sh; else exec sudo -n sh; fi"#;

/// No agent, X11, terminal or prompt, and none of the user's port forwardings or remote commands. A
/// new master would pass these restrictions on to the user's later sessions.
const SSH_OPTIONS: [&str; 7] = [
    "-axT",
    "-oBatchMode=yes",
    "-oClearAllForwardings=yes",
    "-oRemoteCommand=none",
    "-oControlMaster=no",
    "-oServerAliveInterval=5",
    "-oServerAliveCountMax=6",
];

/// Ends a login that the user's own timeouts do not, such as one that waits for approval in a browser.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(60);

/// Well below the idle timeout in `session.sh`.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

/// How long `ssh` may take to print the reason for a failure, or to exit.
const EXIT_TIMEOUT: Duration = Duration::from_secs(1);

/// Reaches machines with the `ssh` in the user's `PATH`.
pub struct Ssh {
    started_at: Instant,
}

impl Ssh {
    pub fn start() -> Self {
        // Each machine takes three pipes.
        scheduling::raise_open_file_limit();
        Self { started_at: Instant::now() }
    }
}

impl Environment for Ssh {
    fn connect(&self, route: &Route) -> Result<Box<dyn Session>, Error> {
        let mut command = Command::new(if *route == Route::Local { "sh" } else { "ssh" });
        match route {
            // In the foreground, sudo might change the terminal's mode.
            Route::Local => command.args(["-c", ROOT_SHELL]).process_group(0),
            // The login shell need not be a POSIX shell.
            Route::Ssh(destination) => command
                .args(SSH_OPTIONS)
                .args(destination.arguments().map_err(Error::Disconnected)?)
                .arg(format!("sh -c '{ROOT_SHELL}'")),
        };

        let shell = Shell::start(command).map_err(|reason| {
            let test = match route {
                Route::Local => "sudo -n sh -c true".to_owned(),
                Route::Ssh(_) => format!("{route} sudo -n sh -c true"),
            };
            Error::Disconnected(format!("`{test}` must work without a prompt, but: {reason}"))
        })?;
        Ok(Box::new(Mutex::new(shell)))
    }

    fn elapsed(&self) -> Duration {
        self.started_at.elapsed()
    }

    fn sleep(&self, duration: Duration) {
        thread::sleep(duration);
    }

    fn print(&self, text: &str) {
        // A closed output must not interrupt the rollout.
        let _ = print(&format!("{text}\n"));
    }

    fn confirm(&self, question: &str) -> Option<bool> {
        if !io::stdin().is_terminal() {
            return None;
        }

        eprint!("{question} [y/N] ");
        let mut answer = String::new();
        let _ = io::stdin().read_line(&mut answer);
        Some(["y", "yes"].contains(&answer.trim().to_lowercase().as_str()))
    }
}

impl Session for Mutex<Shell> {
    fn send(&self, request: Request<'_>) -> Result<Vec<u8>, Error> {
        let output = execute(self, &command_line(request))?;
        if !matches!(request, Request::Read(_)) {
            return Ok(output.into_bytes());
        }

        BASE64
            .decode(output.replace('\n', ""))
            .map_err(|_| Error::Failed("the file was damaged in transit".to_owned()))
    }

    fn status(&self, node: Option<NodeId>) -> Result<StatusResponse, Error> {
        match node {
            Some(node) => query(self, &["status", &format!("--node={node}")]),
            None => query(self, &["status"]),
        }
    }

    fn voters(&self) -> Result<VotersResponse, Error> {
        query(self, &["voters"])
    }

    fn locks(&self) -> Result<LocksResponse, Error> {
        query(self, &["locks"])
    }
}

/// Runs a subcommand on the machine, and parses its JSON output.
fn query<T: DeserializeOwned>(shell: &Mutex<Shell>, arguments: &[&str]) -> Result<T, Error> {
    let output = execute(shell, &[&["ringrift-p2p"], arguments, &["--json"]].concat())?;
    parse(output.as_bytes())
        .map_err(|error| Error::Failed(format!("cannot parse the node's response: {error}")))
}

/// Runs a command on the machine, and returns its standard output. Each command has a timeout of its
/// own, and `ssh` detects a dead connection.
fn execute(shell: &Mutex<Shell>, command: &[impl AsRef<str>]) -> Result<String, Error> {
    let words: Vec<String> = command.iter().map(|word| shell_quoted(word.as_ref())).collect();
    let shell = shell.lock().unwrap_or_else(PoisonError::into_inner);
    write_line(&shell.input, &BASE64.encode(words.join(" ")));
    shell.read_reply(Duration::MAX)
}

/// Translates a request into a program or a function of `session.sh`, and its arguments.
fn command_line(request: Request<'_>) -> Vec<String> {
    let words = |words: &[&str]| words.iter().map(|&word| word.to_owned()).collect::<Vec<_>>();
    match request {
        Request::Lock => words(&["lock"]),
        Request::Record(command) => words(&["record", command]),
        Request::StepDown => words(&["ringrift-p2p", "step-down"]),
        Request::Drain => words(&["ringrift-p2p", "drain"]),
        Request::Resume => words(&["ringrift-p2p", "resume"]),
        Request::ReloadKeys => words(&["ringrift-p2p", "reload-keys"]),
        Request::Service => {
            words(&["systemctl", "show", "--property=ActiveState,MainPID", "ringrift-p2p"])
        }
        Request::Restart => words(&["restart"]),
        Request::Read(path) => words(&["read_file", path]),
        Request::Permissions(path) => words(&["permissions_of", path]),
        Request::SecondsSinceChange(path) => words(&["seconds_since_change", path]),
        Request::Write { path, contents, access } => {
            let (function, argument) = match access {
                Access::Like(model) => ("access_like", model.to_owned()),
                Access::Saved(permissions) => ("access_as", permissions.0.clone()),
                Access::UserOf(pid) => ("access_for_user_of", pid.to_string()),
            };
            words(&["write_file", path, &BASE64.encode(contents), function, &argument])
        }
        Request::Remove(path) => words(&["rm", "-f", "--", path]),
        Request::CheckWritable(path) => words(&["check_writable", path]),
        Request::CheckConfig { path, contents } => {
            words(&["check_config", path, &BASE64.encode(contents)])
        }
        Request::CheckHealth { check, node, pid } => {
            let seconds = check.interval.as_secs_f64().to_string();
            match &check.probe {
                Probe::Http(url) => words(&["check_url", &seconds, &url.unredacted()]),
                Probe::Command(command) => {
                    let mut line =
                        words(&["check_command", &seconds, node.as_str(), &pid.to_string()]);
                    line.extend_from_slice(command);
                    line
                }
            }
        }
    }
}

/// A running `session.sh`.
struct Shell {
    process: Child,
    /// `None` once the session is being closed.
    input: Arc<Mutex<Option<ChildStdin>>>,
    output: Receiver<String>,
    errors: Receiver<String>,
    /// Starts the last line of each reply. It is random, so that no output can contain it.
    boundary: String,
    keepalive: Option<ScopedThread>,
}

impl Shell {
    fn start(mut command: Command) -> Result<Self, String> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut shell = Self::spawn(&mut command)
            .map_err(|error| format!("cannot run {}: {error}", command.get_program().display()))?;

        write_line(&shell.input, &format!("boundary={}\n{SCRIPT}", shell.boundary));
        shell.read_reply(LOGIN_TIMEOUT).map_err(|error| error.to_string())?;

        let input = Arc::clone(&shell.input);
        let keepalive = ScopedThread::spawn(move |stopped| {
            while stopped.recv_timeout(KEEPALIVE_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                write_line(&input, "");
            }
        });
        shell.keepalive = Some(keepalive.map_err(|error| error.to_string())?);
        Ok(shell)
    }

    fn spawn(command: &mut Command) -> io::Result<Self> {
        let boundary = format!("{:016x}", entropy::random_u64()?);
        let mut process = command.spawn()?;
        Ok(Self {
            input: Arc::new(Mutex::new(process.stdin.take())),
            output: read_lines(process.stdout.take())?,
            errors: read_lines(process.stderr.take())?,
            process,
            boundary,
            keepalive: None,
        })
    }

    fn read_reply(&self, timeout: Duration) -> Result<String, Error> {
        let mut output = String::new();
        let trailer = loop {
            let Ok(line) = self.output.recv_timeout(timeout) else {
                return Err(Error::Disconnected(self.describe_failure()));
            };
            match line.strip_prefix(&self.boundary) {
                Some(trailer) => break trailer.trim().to_owned(),
                None => output += &format!("{line}\n"),
            }
        };

        let (status, errors) = trailer.split_once(' ').unwrap_or((&trailer, ""));
        if status == "0" {
            return Ok(output);
        }

        let errors = BASE64.decode(errors).unwrap_or_default();
        let errors = String::from_utf8_lossy(&errors);
        let lines: Vec<String> =
            errors.trim_start_matches("error: ").lines().map(sanitize).collect();
        if lines.is_empty() {
            return Err(Error::Failed(format!("a command has failed with status {status}")));
        }
        Err(Error::Failed(lines.join("\n")))
    }

    /// Returns what `ssh` or `sudo` has printed about the end of the session.
    fn describe_failure(&self) -> String {
        let mut lines = Vec::new();
        while let Ok(line) = self.errors.recv_timeout(EXIT_TIMEOUT) {
            lines.push(sanitize(&line));
        }
        if lines.is_empty() {
            return "the connection has ended or timed out".to_owned();
        }
        lines.join("\n")
    }
}

impl Drop for Shell {
    /// Waits for the shell to exit, so that a rollout that follows at once finds the machine unlocked.
    fn drop(&mut self) {
        self.keepalive = None;
        *self.input.lock().unwrap_or_else(PoisonError::into_inner) = None;
        while self.output.recv_timeout(EXIT_TIMEOUT).is_ok() {}

        // A local sudo cannot be killed, but it exits with its shell.
        if self.process.kill().is_ok() {
            let _ = self.process.wait();
        }
    }
}

/// Sends a line to a shell. If the shell is gone, reading its reply fails with the reason.
fn write_line(input: &Mutex<Option<ChildStdin>>, line: &str) {
    if let Some(input) = &mut *input.lock().unwrap_or_else(PoisonError::into_inner) {
        let _ = input.write_all(format!("{line}\n").as_bytes());
    }
}

/// Reads a pipe on another thread. That thread is never joined, because the master process for a
/// jump host may keep the pipe open.
fn read_lines(pipe: Option<impl Read + Send + 'static>) -> io::Result<Receiver<String>> {
    let pipe = pipe.ok_or(io::ErrorKind::BrokenPipe)?;
    let (sender, receiver) = channel();
    thread::Builder::new().spawn(move || {
        for line in BufReader::new(pipe).split(b'\n').map_while(Result::ok) {
            let _ = sender.send(String::from_utf8_lossy(&line).into_owned());
        }
    })?;
    Ok(receiver)
}
