//! Exit statuses, the error type of all subcommands, and termination signals.

use core::fmt;
use ringrift_client::api::ErrorCode;
use std::io;
use std::process::ExitCode;
use tokio::signal::unix::{Signal, SignalKind, signal};

use crate::config::ConfigErrors;
use crate::config::identity::IdentityError;
use crate::config::token::TokenError;

/// Starts the report of a [`Failure`]. `setup` looks for it in the service's journal.
pub(crate) const ERROR_PREFIX: &str = "error: ";

/// An exit status. The values follow `sysexits.h`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    /// 0: the command succeeded, or the node shut down cleanly.
    Success,
    /// 1: there is no leader, or there is another critical problem. Only `leader`, `status --check`
    /// and `work` use this.
    NoLeader,
    /// 64: the arguments or the configuration are invalid, so a restart will not help.
    Usage,
    /// 69: the node cannot bind its address, or another running node has its name. For client
    /// commands: the node is unreachable, its response is invalid, or the command has failed but may
    /// have changed something.
    Unavailable,
    /// 70: an invariant was violated, which is a bug.
    Invariant,
    /// 74: the vote store cannot be locked, read or written.
    VoteStore,
    /// The exit status of a child process, or 128 plus the number of the signal that killed it.
    Propagated(u8),
    /// 75: the request was refused. Nothing has changed, and a retry may succeed.
    Refused,
}

impl Exit {
    /// Returns the numeric exit status.
    #[must_use]
    pub const fn code(self) -> u8 {
        match self {
            Self::Success => 0,
            Self::NoLeader => 1,
            Self::Usage => 64,
            Self::Unavailable => 69,
            Self::Invariant => 70,
            Self::VoteStore => 74,
            Self::Propagated(code) => code,
            Self::Refused => 75,
        }
    }
}

/// A listener for SIGTERM, SIGINT and SIGHUP.
pub(crate) struct Signals([Signal; 3]);

impl Signals {
    pub(crate) fn listen() -> io::Result<Self> {
        Ok(Self([
            signal(SignalKind::terminate())?,
            signal(SignalKind::interrupt())?,
            signal(SignalKind::hangup())?,
        ]))
    }

    /// Waits for a signal, and returns 128 plus its number.
    pub(crate) async fn next(&mut self) -> u8 {
        let [terminate, interrupt, hang_up] = &mut self.0;
        tokio::select! {
            _ = terminate.recv() => 143,
            _ = interrupt.recv() => 130,
            _ = hang_up.recv() => 129,
        }
    }
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        Self::from(exit.code())
    }
}

/// The error of a subcommand.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The status to exit with.
    pub exit: Exit,
    /// The text to print to standard error after `error: `. It starts in lowercase.
    pub message: String,
    /// The error code with which a node refused the request.
    pub(crate) error_code: Option<ErrorCode>,
}

impl Failure {
    /// Creates a failure with the given exit status and message.
    #[must_use]
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into(), error_code: None }
    }

    /// Returns whether a node refused the request with this error code.
    pub(crate) fn has_code(&self, code: ErrorCode) -> bool {
        self.error_code == Some(code)
    }

    /// Creates a failure for invalid arguments or configuration (status 64).
    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }

    /// Creates a failure for an unavailable node or system resource (status 69).
    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(Exit::Unavailable, message)
    }

    /// Creates a failure for a request that was refused without changing anything (status 75).
    pub(crate) fn refused(message: impl Into<String>) -> Self {
        Self::new(Exit::Refused, message)
    }

    /// Tells the user that the command failed before it changed anything.
    pub(crate) fn nothing_changed(mut self) -> Self {
        self.message += ". Nothing has changed";
        self
    }

    /// Tells the user that the command may have taken effect, and which subcommand shows whether it
    /// has (status 69).
    pub(crate) fn outcome_unknown(mut self, listing: &str) -> Self {
        self.exit = Exit::Unavailable;
        self.message +=
            &format!(". The command may still have taken effect: check `ringrift-p2p {listing}`");
        self
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        Self::unavailable(error.to_string())
    }
}

impl From<fmt::Error> for Failure {
    fn from(error: fmt::Error) -> Self {
        Self::new(Exit::Invariant, error.to_string())
    }
}

impl From<TokenError> for Failure {
    fn from(error: TokenError) -> Self {
        Self::usage(error.to_string())
    }
}

impl From<ConfigErrors> for Failure {
    fn from(errors: ConfigErrors) -> Self {
        Self::new(Exit::Usage, errors.to_string())
    }
}

impl From<IdentityError> for Failure {
    fn from(error: IdentityError) -> Self {
        Self::new(Exit::Usage, error.to_string())
    }
}
