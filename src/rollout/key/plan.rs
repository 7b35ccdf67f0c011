//! Decides which keys each machine has in each phase of a rotation.
//!
//! A node encrypts with the first key of its ring, and decrypts with any. Keys are identified by
//! their public IDs here, so this module never sees a secret.

/// The phases of a rotation. Each is completed on every machine before the next begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// The node also accepts the new key.
    Accept,
    /// The node encrypts with the new key, and still accepts the old ones.
    Switch,
    /// The node has only the new key.
    Retire,
}

impl Phase {
    pub(super) const ALL: [Self; 3] = [Self::Accept, Self::Switch, Self::Retire];

    /// Returns whether a node with this ring has completed the phase.
    pub(super) fn is_complete(self, ring: &[String], new_key: &str) -> bool {
        match self {
            Self::Accept => ring.iter().any(|key| key == new_key),
            Self::Switch => ring.first().is_some_and(|key| key == new_key),
            Self::Retire => ring == [new_key],
        }
    }

    /// Returns a node's ring in this phase, given the result of [`old_keys`].
    pub(super) fn ring(
        self,
        current: &[String],
        old_keys: &[String],
        new_key: &str,
    ) -> Vec<String> {
        let mut ring = if self == Self::Retire { Vec::new() } else { old_keys.to_vec() };
        let keeps_sending_key = self == Self::Accept && current.first() == ring.first();
        let position = if keeps_sending_key { ring.len() } else { 0 };
        ring.insert(position, new_key.to_owned());
        ring
    }
}

/// Returns the keys of the ring `own` that its node needs until the last phase. `others` are the rings
/// of all other nodes that take part.
///
/// A node never gains an old key. That key may have leaked, and a machine that has missed a rotation
/// must not reopen the cluster to it.
pub(super) fn old_keys(own: &[String], others: &[&[String]], new_key: &str) -> Vec<String> {
    let may_switch = others.iter().all(|ring| Phase::Accept.is_complete(ring, new_key));
    let mut needed = Vec::new();
    for key in own {
        let is_received = others.iter().any(|ring| ring.first() == Some(key));
        let is_sent = own.first() == Some(key) && !may_switch;
        if key != new_key && (is_received || is_sent) {
            needed.push(key.clone());
        }
    }
    needed
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the rings of the first node in each phase. Each letter is a key, and `n` is the new one.
    fn phases(rings: &[&str]) -> [String; 3] {
        let rings: Vec<Vec<String>> =
            rings.iter().map(|ring| ring.chars().map(String::from).collect()).collect();
        let others: Vec<&[String]> = rings[1..].iter().map(Vec::as_slice).collect();
        let old_keys = old_keys(&rings[0], &others, "n");
        Phase::ALL.map(|phase| phase.ring(&rings[0], &old_keys, "n").concat())
    }

    #[test]
    fn key_is_accepted_then_used_then_alone() {
        assert_eq!(phases(&["o", "o", "o"]), ["on", "no", "n"]);
    }

    #[test]
    fn interrupted_rotation_never_goes_back() {
        assert_eq!(phases(&["on", "o"]), ["on", "no", "n"]);
        assert_eq!(phases(&["no", "on"]), ["no", "no", "n"]);
        assert_eq!(phases(&["on", "no"]), ["n", "n", "n"]);
        assert_eq!(phases(&["no", "n"]), ["n", "n", "n"]);
    }

    #[test]
    fn unused_keys_make_room_for_the_new_one() {
        assert_eq!(phases(&["opqr", "po"]), ["opn", "nop", "n"]);
    }

    #[test]
    fn machine_that_missed_the_rotation_reopens_nothing() {
        assert_eq!(phases(&["n", "n", "o"]), ["n", "n", "n"]);
        assert_eq!(phases(&["o", "n", "n"]), ["n", "n", "n"]);
    }
}
