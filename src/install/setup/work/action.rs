//! Decides what `setup` does with its drop-in.

use std::path::Path;

use super::drop_in::{self, DropIn};
use crate::install::setup::layout::Layout;
use crate::install::setup::options::SetupOptions;
use crate::install::setup::steps::Manifest;

/// The drop-in on this machine, compared with the manifest.
#[derive(Clone, Copy, Debug)]
pub(super) enum FileState {
    /// `setup` has never written it.
    Unlisted,
    Missing,
    Unmodified,
    Edited,
}

impl FileState {
    pub(super) fn read(layout: &Layout, manifest: &Manifest) -> Self {
        let path = Path::new(drop_in::PATH);
        if !layout.is_service() || !manifest.lists(path) {
            Self::Unlisted
        } else if !path.exists() {
            Self::Missing
        } else if manifest.is_unmodified(path) {
            Self::Unmodified
        } else {
            Self::Edited
        }
    }
}

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Action {
    /// Changes neither the drop-in nor the owner of the node's files.
    Leave,
    /// Returns to the service's own account, without a command.
    Remove,
    /// Writes the saved command and user in the form of this release.
    Refresh(DropIn),
    /// Saves the command or the user that the options name.
    Install,
}

impl Action {
    pub(super) fn choose(options: &SetupOptions, file: FileState, saved: Option<&DropIn>) -> Self {
        if options.user.is_some() || !options.command.is_empty() {
            return Self::Install;
        }

        match (file, saved) {
            (FileState::Unlisted, _) => Self::Leave,
            _ if options.no_command => Self::Remove,
            (FileState::Edited, _) => Self::Leave,
            (FileState::Unmodified, Some(saved)) => Self::Refresh(saved.clone()),
            (FileState::Unmodified, None) | (FileState::Missing, _) => Self::Remove,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::install::setup::fixtures::no_options;

    #[test]
    fn only_an_option_touches_an_edited_drop_in() {
        let saved = DropIn { command: vec!["/bin/app".to_owned()], user: None };
        let plain = no_options();
        let no_command = SetupOptions { no_command: true, ..no_options() };
        let new_user = SetupOptions { user: Some("ann".to_owned()), ..no_options() };

        for (options, file, expected) in [
            (&plain, FileState::Unlisted, Action::Leave),
            (&plain, FileState::Edited, Action::Leave),
            (&plain, FileState::Missing, Action::Remove),
            (&plain, FileState::Unmodified, Action::Refresh(saved.clone())),
            (&no_command, FileState::Unlisted, Action::Leave),
            (&no_command, FileState::Edited, Action::Remove),
            (&new_user, FileState::Unlisted, Action::Install),
        ] {
            assert_eq!(Action::choose(options, file, Some(&saved)), expected, "{file:?}");
        }
    }
}
