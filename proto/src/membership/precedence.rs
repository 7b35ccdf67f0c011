//! Orders two updates about the same member.
//!
//! Updates can be reordered and duplicated. For all nodes to converge on the same view, the newer
//! update must win regardless of arrival order.
//!
//! # Invariants
//!
//! 1. The boot sequence is compared first, then the incarnation and the state.
//! 2. Nodes that receive the same updates in any order end up with the same record, apart from the
//!    accusers.
//! 3. Only a member can raise its own incarnation, so an `Alive` update needs a higher incarnation
//!    than the accusation that it refutes.

use ringrift_wire::{MemberState, Update};

/// The incarnation limit. Refutations do not reach it in practice: at one accusation per
/// millisecond, that would take 24 days.
pub(super) const MAX_INCARNATION: u32 = 1 << 31;

/// An update without the member's name and address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Claim {
    pub(super) sequence: u64,
    pub(super) incarnation: u32,
    pub(super) state: MemberState,
}

impl From<&Update> for Claim {
    fn from(update: &Update) -> Self {
        Self { sequence: update.sequence, incarnation: update.incarnation, state: update.state }
    }
}

/// How an incoming update compares with the current record.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Precedence {
    /// The update is no newer than the record.
    Stale,
    /// The update repeats the current accusation, possibly with another accuser.
    Confirms,
    /// The update replaces the record.
    Wins,
}

/// Applies the precedence rules of [SWIM §4.2], with boot sequences ranking above incarnations
/// (invariant 1).
///
/// Unlike in SWIM, a member that is dead or has left can return, because an `Alive` update with a
/// higher incarnation can only have come later, from the member itself. A leaving process raises
/// its incarnation one last time, so that no earlier update outranks the leave.
pub(super) fn compare(current: Claim, incoming: Claim) -> Precedence {
    use MemberState::{Alive, Dead, Left, Suspect};
    if incoming.sequence != current.sequence {
        return wins_if(incoming.sequence > current.sequence);
    }

    let is_newer = incoming.incarnation > current.incarnation;
    let is_not_older = incoming.incarnation >= current.incarnation;
    match (current.state, incoming.state) {
        (Alive | Suspect { .. } | Dead { .. } | Left, Alive)
        | (Dead { .. } | Left, Suspect { .. } | Dead { .. })
        | (Left, Left) => wins_if(is_newer),
        (Alive, Suspect { .. } | Dead { .. } | Left)
        | (Suspect { .. }, Dead { .. } | Left)
        | (Dead { .. }, Left) => wins_if(is_not_older),
        (Suspect { .. }, Suspect { .. }) if is_not_older && !is_newer => Precedence::Confirms,
        (Suspect { .. }, Suspect { .. }) => wins_if(is_newer),
    }
}

const fn wins_if(wins: bool) -> Precedence {
    if wins { Precedence::Wins } else { Precedence::Stale }
}

#[cfg(test)]
mod tests {
    use super::*;
    use MemberState::{Alive, Dead, Left, Suspect};
    use Precedence::{Confirms, Stale, Wins};
    use proptest::prelude::*;
    use ringrift_wire::NodeId;

    fn node(name: &str) -> NodeId {
        NodeId::from_bytes(name.as_bytes()).expect("valid node ID")
    }

    /// Checks every pair of states with a lower, equal and higher incarnation (invariant 1).
    #[test]
    fn precedence_table() {
        let suspect = Suspect { by: node("a") };
        let dead = Dead { by: node("a") };
        let table = [
            (Alive, Alive, [Stale, Stale, Wins]),
            (Alive, suspect, [Stale, Wins, Wins]),
            (Alive, dead, [Stale, Wins, Wins]),
            (Alive, Left, [Stale, Wins, Wins]),
            (suspect, Alive, [Stale, Stale, Wins]),
            (suspect, suspect, [Stale, Confirms, Wins]),
            (suspect, dead, [Stale, Wins, Wins]),
            (suspect, Left, [Stale, Wins, Wins]),
            (dead, Alive, [Stale, Stale, Wins]),
            (dead, suspect, [Stale, Stale, Wins]),
            (dead, dead, [Stale, Stale, Wins]),
            (dead, Left, [Stale, Wins, Wins]),
            (Left, Alive, [Stale, Stale, Wins]),
            (Left, suspect, [Stale, Stale, Wins]),
            (Left, dead, [Stale, Stale, Wins]),
            (Left, Left, [Stale, Stale, Wins]),
        ];
        for (current, incoming, expected) in table {
            for (incarnation, result) in [4, 5, 6].into_iter().zip(expected) {
                let current = Claim { sequence: 1, incarnation: 5, state: current };
                let incoming = Claim { sequence: 1, incarnation, state: incoming };
                assert_eq!(compare(current, incoming), result, "{current:?} then {incoming:?}");
            }
        }
    }

    #[test]
    fn boot_sequence_takes_precedence() {
        let states = [Alive, Suspect { by: node("a") }, Dead { by: node("a") }, Left];
        for current in states {
            for incoming in states {
                let current = Claim { sequence: 7, incarnation: 5, state: current };
                let newer = Claim { sequence: 8, incarnation: 0, state: incoming };
                let older = Claim { sequence: 6, incarnation: u32::MAX, state: incoming };
                assert_eq!(compare(current, newer), Wins);
                assert_eq!(compare(current, older), Stale);
            }
        }
    }

    /// Of two different claims exactly one wins, so arrival order cannot matter (invariant 2).
    #[test]
    fn precedence_is_antisymmetric() {
        let states = [Alive, Suspect { by: node("a") }, Dead { by: node("a") }, Left];
        let claims = states.into_iter().flat_map(|state| {
            [1, 2].into_iter().flat_map(move |sequence| {
                [0, 1, u32::MAX].map(|incarnation| Claim { sequence, incarnation, state })
            })
        });
        let claims: Vec<Claim> = claims.collect();
        for &left in &claims {
            for &right in &claims {
                let results = (compare(left, right), compare(right, left));
                let tied = left == right;
                assert_eq!(tied, !matches!(results, (Wins, Stale) | (Stale, Wins)), "{results:?}");
            }
        }
    }

    fn any_claim() -> impl Strategy<Value = Claim> {
        let state = prop_oneof![
            Just(Alive),
            prop_oneof![Just("a"), Just("b")].prop_map(|name| Suspect { by: node(name) }),
            prop_oneof![Just("a"), Just("b")].prop_map(|name| Dead { by: node(name) }),
            Just(Left),
        ];
        let sequence = prop_oneof![0..3u64, Just(u64::MAX)];
        let incarnation = prop_oneof![0..3u32, Just(u32::MAX)];
        (sequence, incarnation, state).prop_map(|(sequence, incarnation, state)| Claim {
            sequence,
            incarnation,
            state,
        })
    }

    proptest! {
        #[test]
        fn update_order_does_not_matter(
            claims in prop::collection::vec(any_claim(), 1..6), seed: u64,
        ) {
            let winner = |claims: &[Claim]| {
                claims.iter().copied().reduce(|current, incoming| {
                    if compare(current, incoming) == Wins { incoming } else { current }
                })
            };
            let mut shuffled = [claims.clone(), claims.clone()].concat();
            crate::rng::Rng::new(seed).shuffle(&mut shuffled);
            let summary = |claim: Option<Claim>| {
                claim.map(|claim| {
                    let state = match claim.state {
                        Alive => 0,
                        Suspect { .. } => 1,
                        Dead { .. } => 2,
                        Left => 3,
                    };
                    (claim.sequence, claim.incarnation, state)
                })
            };
            prop_assert_eq!(summary(winner(&claims)), summary(winner(&shuffled)));
        }
    }
}
