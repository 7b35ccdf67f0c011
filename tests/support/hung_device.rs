//! A file that behaves like a hung GPU or disk: a process that opens it blocks in the kernel, where
//! not even SIGKILL ends it.
//!
//! The file is a FUSE mount. The kernel does not abandon a request that its server has already read.

use core::time::Duration;
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use std::ffi::CString;
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::fd::AsRawFd as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::thread;

use crate::harness::skip_for_lack_of;
use crate::systemd::machine::Machine;
use crate::{net, wait_for};

// The operations in `linux/fuse.h` that need special treatment.
const FORGET: u32 = 2;
const OPEN: u32 = 14;
const INIT: u32 = 26;
const INTERRUPT: u32 = 36;
const BATCH_FORGET: u32 = 42;

const REQUEST_HEADER_LEN: usize = 40;
const REPLY_HEADER_LEN: usize = 16;

const EIO: i32 = 5;
const ENOSYS: i32 = 38;

/// The mounted file. Dropping it frees every process that is blocked.
pub struct HungDevice {
    path: PathBuf,
    server: Arc<Server>,
}

struct Server {
    connection: File,
    /// The IDs of the `open` calls that are blocked, or `None` once the device has recovered.
    blocked: Mutex<Option<Vec<u64>>>,
    exit_delay: Option<Duration>,
}

impl HungDevice {
    /// Creates the file, or skips the test if FUSE is unavailable. With an `exit_delay`, a process
    /// is freed that long after its first signal. Otherwise it stays until [`Self::recover`].
    pub fn mount(path: &Path, exit_delay: Option<Duration>) -> Self {
        Self::mount_with(connect(), path, exit_delay)
    }

    /// Creates the file on a booted machine. A process stays blocked until [`Self::recover`].
    pub fn mount_on(machine: &Machine, path: &Path) -> Self {
        let connection = connect();
        let init_pid = machine.init_pid();
        let inside = || {
            net::enter_mounts_of(init_pid).expect("enter the machine");
            Self::mount_with(connection, path, None)
        };
        thread::scope(|scope| scope.spawn(inside).join()).expect("mount the device")
    }

    fn mount_with(connection: File, path: &Path, exit_delay: Option<Duration>) -> Self {
        File::create(path).expect("create the mount point");
        let fd = connection.as_raw_fd();
        let options = format!("fd={fd},rootmode=100666,user_id=0,group_id=0,allow_other");
        let options = CString::new(options).expect("the options have no NUL");
        mount("hung", path, "fuse", MountFlags::empty(), &*options).expect("mount the device");

        let blocked = Mutex::new(Some(Vec::new()));
        let server = Arc::new(Server { connection, blocked, exit_delay });
        let shared = Arc::clone(&server);
        thread::spawn(move || shared.serve());
        Self { path: path.to_owned(), server }
    }

    /// Waits until a process is blocked.
    #[track_caller]
    pub fn wait_until_blocked(&self) {
        wait_for("a process to open the device", || {
            self.server.blocked.lock().unwrap().as_ref()?.first().copied()
        });
    }

    /// Makes the blocked calls fail, and all later ones too.
    pub fn recover(&self) {
        for id in self.server.blocked.lock().unwrap().take().unwrap_or_default() {
            self.server.reply(id, EIO, &[]);
        }
    }
}

impl Drop for HungDevice {
    fn drop(&mut self) {
        self.recover();
        // On a booted machine, this fails, and the mount ends with the machine.
        let _ = unmount(&self.path, UnmountFlags::DETACH);
    }
}

impl Server {
    /// Handles requests until the file is unmounted.
    fn serve(self: Arc<Self>) {
        let mut request = vec![0; 1 << 16];
        while (&self.connection).read(&mut request).is_ok() {
            let operation = u32::from_ne_bytes(request[4..8].try_into().unwrap());
            let id = read_u64(&request[8..]);
            match operation {
                // Protocol version 7.22, no options, and writes of at most a page.
                INIT => self.reply(id, 0, &[7, 22, 0, 0, 0, 4096].map(u32::to_ne_bytes).concat()),
                OPEN => match &mut *self.blocked.lock().unwrap() {
                    Some(blocked) => blocked.push(id),
                    None => self.reply(id, EIO, &[]),
                },
                INTERRUPT => self.on_signal(read_u64(&request[REQUEST_HEADER_LEN..])),
                FORGET | BATCH_FORGET => {}
                _ => self.reply(id, ENOSYS, &[]),
            }
        }
    }

    fn on_signal(self: &Arc<Self>, id: u64) {
        let Some(delay) = self.exit_delay else { return };
        let server = Arc::clone(self);
        thread::spawn(move || {
            thread::sleep(delay);
            server.reply(id, EIO, &[]);
        });
    }

    fn reply(&self, id: u64, errno: i32, body: &[u8]) {
        let length = (REPLY_HEADER_LEN + body.len()) as u32;
        let reply = [&length.to_ne_bytes()[..], &(-errno).to_ne_bytes(), &id.to_ne_bytes(), body];
        // The request may have been answered already.
        let _ = (&self.connection).write(&reply.concat());
    }
}

fn connect() -> File {
    let connection = File::options().read(true).write(true).open("/dev/fuse");
    connection.unwrap_or_else(|_| skip_for_lack_of("access to /dev/fuse"))
}

fn read_u64(bytes: &[u8]) -> u64 {
    u64::from_ne_bytes(bytes[..8].try_into().unwrap())
}
