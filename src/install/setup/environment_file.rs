//! The service's environment file, which belongs to the administrator.

use rustix::fs::{FallocateFlags, OFlags, fallocate};
use rustix::io::Errno;
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::layout::is_read_only;
use super::steps::Step;
use crate::config::scalar::strip_quotes;
use crate::config::token;
use crate::system::accounts::uid_and_gid;
use crate::system::entry::Entry;

pub const PATH: &str = "/etc/default/ringrift-p2p";

/// Tells clients which user's listener may receive the admin token.
const USER_VARIABLE: &str = "RINGRIFT_NODE_USER";

/// Precedes a value that `setup` has recorded, as opposed to one that the administrator has chosen.
const COMMENT: &str = "# The UID of the node on this machine, recorded by `ringrift-p2p setup`.";

/// Enough bytes for the comment and the assignment.
const RECORD_LEN: u64 = 128;

/// Parses assignments of the form `NAME=VALUE`. As in systemd, the last one wins.
pub fn parse<'a>(lines: impl Iterator<Item = &'a str>) -> BTreeMap<String, String> {
    let mut variables = BTreeMap::new();
    for line in lines.map(str::trim) {
        if !line.starts_with(['#', ';'])
            && let Some((name, value)) = line.split_once('=')
        {
            variables.insert(name.trim().to_owned(), strip_quotes(value.trim()).to_owned());
        }
    }
    variables
}

/// Returns whether systemd may read a value differently than [`parse`] has, because it has an
/// escape or continues on the next line.
pub fn is_unclear(value: &str) -> bool {
    value.contains('\\') || value.starts_with(['"', '\''])
}

/// Returns a warning if the environment file at `path` has a token that every user can read.
/// Access for a group is taken to be deliberate.
pub fn exposed_token_warning(path: &Path) -> Option<String> {
    if fs::metadata(path).ok()?.permissions().mode() & 0o004 == 0 {
        return None;
    }

    let variables = parse(String::from_utf8_lossy(&fs::read(path).ok()?).lines());
    let name = [token::VARIABLE, token::READ_VARIABLE]
        .into_iter()
        .find(|name| variables.get(*name).is_some_and(|value| !value.is_empty()))?;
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
        Ok(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Err(error) if error.kind() == ErrorKind::NotFound => String::new(),
        Err(_) => return None,
    };

    let uid = uid_and_gid(&user).ok().map(|(uid, _)| uid);
    if !needs_record(&text, uid) || is_read_only(path) {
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
    let text = fs::read_to_string(PATH).unwrap_or_default();
    parse(text.lines()).contains_key(USER_VARIABLE) && needs_record(&text, Some(uid))
}

/// Returns whether `text` names no user, or has a recorded UID other than `uid`, as it may if it was
/// copied from another machine.
fn needs_record(text: &str, uid: Option<u32>) -> bool {
    let variables = parse(text.lines());
    let Some(value) = variables.get(USER_VARIABLE) else { return true };
    text.contains(&format!("{COMMENT}\n{USER_VARIABLE}={value}\n")) && value.parse().ok() != uid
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
fn append(mut file: File, text: &str, lines: &str) -> io::Result<()> {
    let separator = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
    file.write_all(format!("{separator}{lines}\n").as_bytes())?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_empty_values_and_skips_comments() {
        let variables = parse("#A=1\n ;A=2\nB=x\nB=\r\nC=\"a=b\"".lines());
        let expected = [("B", ""), ("C", "a=b")].map(|(name, value)| (name.into(), value.into()));
        assert_eq!(variables, expected.into());
    }

    #[test]
    fn only_a_recorded_uid_is_corrected() {
        let recorded = format!("{COMMENT}\n{USER_VARIABLE}=994\n");
        assert!(needs_record("#RINGRIFT_NODE_USER=1\n", Some(994)));
        assert!(!needs_record(&recorded, Some(994)));
        assert!(needs_record(&recorded, Some(995)));
        assert!(!needs_record(&format!("{recorded}{USER_VARIABLE}=tunnel\n"), Some(995)));
    }

    #[test]
    fn appending_keeps_the_contents_and_the_mode() {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(&file, "TOKEN=secret").unwrap();
        fs::set_permissions(&file, fs::Permissions::from_mode(0o640)).unwrap();
        append(open_for_record(file.path()).unwrap(), "TOKEN=secret", "USER=1").unwrap();
        assert_eq!(fs::read_to_string(&file).unwrap(), "TOKEN=secret\nUSER=1\n");
        assert_eq!(fs::metadata(&file).unwrap().permissions().mode() & 0o777, 0o640);
    }

    #[test]
    fn new_file_is_private() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("ringrift-p2p");
        append(open_for_record(&path).unwrap(), "", "USER=1").unwrap();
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
