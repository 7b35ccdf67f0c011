//! The private address helper of `lock`, which is this same binary under another name.

use core::net::IpAddr;
use core::time::Duration;
use nix::sys::signal::{SigSet, SigmaskHow};
use ringrift_p2p_address::{PRIVATE, PROGRAM, Problem, Refusal};
use std::io::{self, BufRead as _, BufReader, ErrorKind};
use std::net::Shutdown;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::thread;

use crate::process::SELF_EXE;

/// The delay before a helper that has died is restarted, as in `ringrift-address@.service`.
const RESTART_DELAY: Duration = Duration::from_millis(100);

/// The delay after a restart has failed.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// How long dropping a [`Helper`] waits for its process to exit.
const EXIT_TIMEOUT: Duration = Duration::from_millis(500);

/// A helper process for one address, which is restarted if it dies.
///
/// The process exits once this handle is dropped or its owner is dead, and no client is connected.
#[derive(Debug)]
pub struct Helper {
    /// The socket to the current process, or `None` once the handle is dropped.
    socket: Arc<Mutex<Option<UnixStream>>>,
    /// Disconnects when the last process has exited.
    exited: mpsc::Receiver<()>,
}

impl Helper {
    /// Starts the helper, and waits until it accepts connections.
    ///
    /// # Errors
    /// This process lacks the privileges ([`ErrorKind::PermissionDenied`]), or another helper on
    /// this machine manages the address.
    pub fn spawn(ip: IpAddr) -> io::Result<Self> {
        let mut process = Process::start(ip)?;
        let socket = Arc::new(Mutex::new(Some(process.socket.try_clone()?)));
        let (running, exited) = mpsc::channel();
        let shared = Arc::clone(&socket);

        // `lock` reads its signals from a signalfd, so they must be blocked in every thread.
        let mask = SigSet::all().thread_swap_mask(SigmaskHow::SIG_SETMASK)?;
        let spawned = thread::Builder::new().name("address-helper".into()).spawn(move || {
            let _running = running;
            supervise(ip, &mut process, &shared);
        });
        mask.thread_set_mask()?;
        spawned?;
        Ok(Self { socket, exited })
    }
}

/// Waits for the process to exit, so that the next `lock` for the same address can start its own.
impl Drop for Helper {
    fn drop(&mut self) {
        let socket = self.socket.lock().unwrap_or_else(PoisonError::into_inner).take();
        if let Some(socket) = socket {
            let _ = socket.shutdown(Shutdown::Write);
        }
        let _ = self.exited.recv_timeout(EXIT_TIMEOUT);
    }
}

/// Restarts the process whenever it exits, until the [`Helper`] takes the socket out of `shared`.
fn supervise(ip: IpAddr, process: &mut Process, shared: &Mutex<Option<UnixStream>>) {
    let mut delay = RESTART_DELAY;
    loop {
        process.wait();
        if shared.lock().unwrap_or_else(PoisonError::into_inner).is_none() {
            return;
        }
        thread::sleep(delay);

        let mut current = shared.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(socket) = current.as_mut() else { return };
        if let Ok(restarted) = Process::start(ip)
            && let Ok(new_socket) = restarted.socket.try_clone()
        {
            *socket = new_socket;
            *process = restarted;
            delay = RESTART_DELAY;
        } else {
            delay = RETRY_DELAY;
        }
    }
}

struct Process {
    /// `None` once it has been reaped.
    child: Option<Child>,
    /// The other end of the process's standard input.
    socket: UnixStream,
}

impl Process {
    fn start(ip: IpAddr) -> io::Result<Self> {
        let (socket, theirs) = UnixStream::pair()?;
        let mut command = Command::new(SELF_EXE);
        command.arg0(PROGRAM).args([&ip.to_string(), PRIVATE]).stdin(OwnedFd::from(theirs));
        // Writing to a full pipe or a paused terminal would block the helper.
        command.stdout(Stdio::null()).stderr(Stdio::null());
        crate::system::remove_private_variables(&mut command);
        let mut process = Self { child: Some(command.spawn()?), socket };
        // The command keeps the other end open.
        drop(command);

        let mut line = String::new();
        BufReader::new(&process.socket).read_line(&mut line)?;
        let refusal = match line.as_str() {
            "\n" => return Ok(process),
            "" => Refusal::Other("the address helper exited at startup".to_owned()),
            line => Refusal::parse(line.trim_end()),
        };

        process.wait();
        let kind = match refusal {
            Refusal::Unprivileged(_) => ErrorKind::PermissionDenied,
            _ => ErrorKind::Other,
        };
        Err(io::Error::new(kind, Problem { ip, refusal }.to_string()))
    }

    fn wait(&mut self) {
        if let Some(mut child) = self.child.take() {
            // This fails if `lock` has reaped the process along with its command's orphans.
            let _ = child.wait();
        }
    }
}
