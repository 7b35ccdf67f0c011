//! The service's environment file, which belongs to the administrator.

use rustix::fs::{FallocateFlags, OFlags, fallocate};
use rustix::io::Errno;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::layout::is_read_only;
use super::steps::Step;
use crate::config::token;
use crate::install::environment::parse;
use crate::system::accounts::uid_and_gid;
use crate::system::entry::Entry;

pub use ringrift_client::environment_file::PATH;

/// Tells clients which user's listener may receive the admin token.
const USER_VARIABLE: &str = "RINGRIFT_NODE_USER";

/// Precedes a value that `setup` has recorded, as opposed to one that the administrator has chosen.
const COMMENT: &str = "# The UID of the node on this machine, recorded by `ringrift-p2p setup`.";

/// Enough bytes for the comment and the assignment.
const RECORD_LEN: u64 = 128;

/// Returns a warning if the environment file at `path` has a token that every user can read.
/// Access for a group is taken to be deliberate.
pub fn exposed_token_warning(path: &Path) -> Option<String> {
    if fs::metadata(path).ok()?.permissions().mode() & 0o004 == 0 {
        return None;
    }

    // A token is exposed even if systemd ignores its line.
    let assignments = parse(&fs::read(path).ok()?).assignments;
    let name = [token::VARIABLE, token::READ_VARIABLE].into_iter().find(|name| {
        assignments.iter().any(|line| line.name.ends_with(name) && !line.value.is_empty())
    })?;
    Some(format!(
        "every user of this machine can read {name} in {0}: run `sudo chmod 600 {0}`, and consider \
         changing the token",
        path.display()
    ))
}

/// Returns the step that records the UID of the service's `user`, unless the administrator has named one.
///
/// A client in a container gets this file with the admin token, but cannot look up the host's
/// accounts.
pub(super) fn record_node_user(user: String) -> Option<Step> {
    let path = Path::new(PATH);
    let text = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
        Err(_) => return None,
    };

    let uid = uid_and_gid(&user).ok().map(|(uid, _)| uid);
    if !needs_record(&text, uid) || !can_take_record(&text) || is_read_only(path) {
        return None;
    }

    Some(Step::staged(format!("record {USER_VARIABLE} in {PATH}"), move |_| {
        let file = open_for_record(path)?;
        Ok(move || {
            // On a new machine, the account does not exist until an earlier step has run.
            let (uid, _) = uid_and_gid(&user)?;
            append(file, &text, &format!("{COMMENT}\n{USER_VARIABLE}={uid}"))
        })
    }))
}

/// Returns whether `setup` has recorded a UID other than `uid`.
pub(super) fn records_other_user(uid: u32) -> bool {
    let text = fs::read(PATH).unwrap_or_default();
    parse(&text).get(USER_VARIABLE).is_some() && needs_record(&text, Some(uid))
}

/// Returns whether `text` names no user, or has a recorded UID other than `uid`, as it may if it was
/// copied from another machine.
fn needs_record(text: &[u8], uid: Option<u32>) -> bool {
    let file = parse(text);
    let Some(value) = file.get(USER_VARIABLE) else { return true };
    let record = format!("{COMMENT}\n{USER_VARIABLE}={value}\n");
    String::from_utf8_lossy(text).contains(&record) && value.parse().ok() != uid
}

/// Returns whether a record after `text` would take effect without changing any value. After an open
/// quote it would not, and each run of `setup` would append another.
fn can_take_record(text: &[u8]) -> bool {
    let extended = parse(&[text, separator(text).as_bytes(), b"A=0"].concat());
    let is_accepted = extended.accepted().next_back().is_some_and(|last| last.name == "A");
    is_accepted && extended.assignments.len() > parse(text).assignments.len()
}

/// Returns what ends the last line of `text`, unless it has ended.
fn separator(text: &[u8]) -> &'static str {
    if text.is_empty() || text.ends_with(b"\n") { "" } else { "\n" }
}

/// Opens the file for appending, which keeps its mode, its owner and any link to it, and reserves
/// the space for a record. A new file is private, because the administrator may add a token later.
fn open_for_record(path: &Path) -> io::Result<File> {
    Entry::create_parents(path, 0o755)?;
    let file =
        Entry::resolve_target(path)?.open(OFlags::WRONLY | OFlags::APPEND | OFlags::CREATE)?;

    match fallocate(&file, FallocateFlags::KEEP_SIZE, file.metadata()?.len(), RECORD_LEN) {
        Err(error @ (Errno::NOSPC | Errno::DQUOT)) => Err(error.into()),
        // Not every file system can reserve space.
        Ok(()) | Err(_) => Ok(file),
    }
}

/// Appends lines to a file that contains `text`.
fn append(mut file: File, text: &[u8], lines: &str) -> io::Result<()> {
    file.write_all(format!("{}{lines}\n", separator(text)).as_bytes())?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_recorded_uid_is_corrected() {
        let recorded = format!("{COMMENT}\n{USER_VARIABLE}=994\n");
        assert!(needs_record(b"#RINGRIFT_NODE_USER=1\n", Some(994)));
        assert!(!needs_record(recorded.as_bytes(), Some(994)));
        assert!(needs_record(recorded.as_bytes(), Some(995)));
        assert!(!needs_record(format!("{recorded}{USER_VARIABLE}=tunnel\n").as_bytes(), Some(995)));
    }

    #[test]
    fn record_never_becomes_part_of_a_value() {
        let texts = [&b""[..], b"B=1", b"# Z\xfcrich\n", b"A='open\n", b"B=1\\\n", b"B=\xfc\n"];
        assert_eq!(texts.map(can_take_record), [true, true, true, false, false, false]);
    }

    #[test]
    fn appending_keeps_the_contents_and_the_mode() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "TOKEN=secret").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
        append(open_for_record(file.path()).unwrap(), b"TOKEN=secret", "USER=1").unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "TOKEN=secret\nUSER=1\n");
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o640);
    }

    #[test]
    fn new_file_is_private() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ringrift-p2p");
        append(open_for_record(&path).unwrap(), b"", "USER=1").unwrap();
        assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn warns_only_about_a_token_that_everyone_can_read() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for (text, mode, is_exposed) in [
            ("RINGRIFT_CLUSTER_AUTH_TOKEN=secret", 0o644, true),
            ("RINGRIFT_READ_TOKEN=secret", 0o644, true),
            ("RINGRIFT_CLUSTER_AUTH_TOKEN=secret", 0o640, false),
            ("RINGRIFT_CLUSTER_AUTH_TOKEN=", 0o644, false),
            ("RINGRIFT_CLUSTER_AUTH_TOKEN_FILE=/etc/token", 0o644, false),
        ] {
            fs::write(&file, text).unwrap();
            fs::set_permissions(&file, fs::Permissions::from_mode(mode)).unwrap();
            let warning = exposed_token_warning(file.path());
            assert_eq!(warning.is_some(), is_exposed, "{text} with mode {mode:o}");
            assert!(!warning.unwrap_or_default().contains("secret"));
        }
    }
}
