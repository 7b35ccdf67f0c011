//! Recognizes the user ID that the kernel reports for users outside this user namespace.

use std::fs;
use std::sync::LazyLock;

/// The kernel's default for `/proc/sys/kernel/overflowuid`, which a sandbox may hide.
const DEFAULT_OVERFLOW_UID: u32 = 65_534;

/// The UID under which unmapped users appear, or `None` if every user is mapped.
static OVERFLOW_UID: LazyLock<Option<u32>> = LazyLock::new(|| {
    let uid_map = fs::read_to_string("/proc/self/uid_map").unwrap_or_default();
    let setting = fs::read_to_string("/proc/sys/kernel/overflowuid").unwrap_or_default();
    overflow_uid(&uid_map, &setting)
});

/// Returns whether a UID that the kernel reported belongs to exactly one user.
///
/// In a user namespace, all unmapped users share the overflow UID; see user_namespaces(7). Where
/// every UID is mapped, as on a host, that number is just the account `nobody`.
#[must_use]
pub fn identifies_user(uid: u32) -> bool {
    Some(uid) != *OVERFLOW_UID
}

fn overflow_uid(uid_map: &str, setting: &str) -> Option<u32> {
    let mapped: u64 = uid_map.lines().filter_map(range_length).sum();
    if mapped >= u64::from(u32::MAX) {
        return None;
    }
    Some(setting.trim().parse().unwrap_or(DEFAULT_OVERFLOW_UID))
}

/// Returns the number of UIDs that a line of `uid_map` maps.
fn range_length(line: &str) -> Option<u64> {
    line.split_whitespace().nth(2)?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overflow_uid_is_a_user_only_if_all_are_mapped() {
        assert_eq!(overflow_uid("         0          0 4294967295\n", "65534\n"), None);
        assert_eq!(overflow_uid("0 1000 1\n1 100000 65536\n", "4242\n"), Some(4_242));
        assert_eq!(overflow_uid("", ""), Some(65_534), "/proc is not mounted");
    }
}
