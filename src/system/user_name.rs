//! Converts a login to the name under which its jobs are recorded.

use ringrift_wire::UserName;
use sha2::{Digest as _, Sha256};

/// Marks a name as an escaped login.
const ESCAPE_PREFIX: &str = "x--";

/// How much of an overlong name is kept. The rest of its 63 bytes holds a digest.
const TRUNCATED_LENGTH: usize = 29;

/// Interprets an operator's `text`, which is either a recorded name or the corresponding login.
#[must_use]
pub fn recorded_user(text: &str) -> UserName {
    text.parse().unwrap_or_else(|_| recorded_name(text))
}

/// Returns the name for an unprivileged user's login. Different logins get different names.
///
/// A login is escaped if it is not a valid name, or could be mistaken for a name with a special
/// meaning: `svc@corp.example` becomes `x--svc_40corp.example`.
pub fn recorded_name(login: &str) -> UserName {
    let is_reserved = [UserName::ROOT.as_str(), UserName::ANONYMOUS.as_str()].contains(&login)
        || login.starts_with(ESCAPE_PREFIX)
        || login.strip_prefix("uid-").is_some_and(|uid| uid.parse::<u32>().is_ok());
    if !is_reserved && let Ok(name) = login.parse() {
        return name;
    }

    let mut name = ESCAPE_PREFIX.to_owned();
    for byte in login.bytes() {
        if byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'-') {
            name.push(byte.into());
        } else {
            name += &format!("_{byte:02x}");
        }
    }
    if let Ok(name) = name.parse() {
        return name;
    }

    // The name is too long. No escaped login contains `_-`, so the result cannot collide with a
    // shorter one.
    name.truncate(TRUNCATED_LENGTH);
    name += "_-";
    name += &hex::encode(&Sha256::digest(login)[..16]);
    name.parse().expect("the name has 63 valid bytes")
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn ordinary_login_is_unchanged() {
        for login in ["postgres", "_apt", "ec2-user", "ann.lee", "uid-admin"] {
            assert_eq!(recorded_name(login).as_str(), login);
        }
        assert_eq!(recorded_name("svc@corp.example").as_str(), "x--svc_40corp.example");
    }

    #[test]
    fn different_logins_get_different_names() {
        let long = |last: char| format!("{}{last}", "é".repeat(40));
        let logins = ["a@b", "a_40b", "x--a_40b", "a\\b", "", "root", "anonymous", "uid-7"];
        let logins = logins.map(String::from).into_iter().chain([long('a'), long('b')]);
        let mut names =
            BTreeSet::from([UserName::ROOT, UserName::ANONYMOUS, UserName::from_uid(7)]);
        for login in logins {
            assert!(names.insert(recorded_name(&login)), "{login}");
        }
    }
}
