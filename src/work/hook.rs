//! The hooks that a user can configure.

/// A hook, as opposed to the program that it runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Hook {
    Gain,
    LeaderChange,
    Lose,
}

impl Hook {
    /// Returns the hook's key in the configuration, which is also the value of `RINGRIFT_HOOK`.
    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Gain => "on_gain",
            Self::LeaderChange => "on_leader_change",
            Self::Lose => "on_lose",
        }
    }
}
