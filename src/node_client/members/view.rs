//! The watcher's view of the cluster, which outlasts a restart of its node.
//!
//! A node that has just started knows neither the members nor their labels. Passing on its list
//! would, for example, remove every backend from a load balancer.

use ringrift_client::api::MemberState;
use std::collections::BTreeMap;

use super::list::{Member, MemberList};
use crate::state::member_filter::StateSelector;

/// The lowest uptime at which a node's list is taken to be complete, in seconds.
const GRACE_SECONDS: f64 = 15.0;

/// How long a node gets to learn the members and labels after its first contact, in seconds.
const CATCH_UP_SECONDS: f64 = 5.0;

/// How long the first list must be unchanged to count as complete before that, in seconds.
const SETTLE_SECONDS: f64 = 2.0;

/// The properties of a member whose change runs the command.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct WatchedFields {
    name: String,
    address: Option<String>,
    labels: BTreeMap<String, String>,
    is_alive: bool,
}

pub(super) fn watched_fields(list: &MemberList) -> Vec<WatchedFields> {
    list.members
        .iter()
        .map(|member| WatchedFields {
            name: member.info.node_id.clone(),
            address: member.info.address.clone(),
            labels: member.info.labels.clone(),
            is_alive: StateSelector::ALIVE.matches(&member.info.state),
        })
        .collect()
}

#[derive(Debug, Default)]
pub(super) struct View {
    /// The members that [`Self::update`] last returned.
    previous: Option<Vec<Member>>,
    /// Until there are any: the node's latest list.
    settling: Vec<WatchedFields>,
    /// The node's uptime when `settling` last changed.
    changed_at: f64,
    /// The node's uptime when it was last seen isolated.
    isolated_at: f64,
}

impl View {
    /// Takes the node's unfiltered list, and returns the one to act on. Returns `None` if the list
    /// may be incomplete and there is no earlier one to complete it from.
    ///
    /// A node is isolated if it has yet to hear from another member, and does not lead.
    pub(super) fn update(&mut self, mut list: MemberList, is_isolated: bool) -> Option<MemberList> {
        let local = list.members.iter().find(|member| member.info.is_self)?;
        let uptime = local.info.since_seconds;
        let has_restarted = uptime < self.isolated_at;
        if is_isolated || has_restarted {
            self.isolated_at = uptime;
        }

        if uptime < GRACE_SECONDS.max(self.isolated_at + CATCH_UP_SECONDS) {
            if let Some(previous) = self.previous.take() {
                list.members = fill_gaps(list.members, previous);
            } else if is_isolated || !self.settle(&list, uptime) {
                return None;
            }
        }

        self.previous = Some(list.members.clone());
        Some(list)
    }

    /// Records a new node's list, and returns whether the node appears to have caught up.
    fn settle(&mut self, list: &MemberList, uptime: f64) -> bool {
        let fields = watched_fields(list);
        if fields != self.settling {
            self.settling = fields;
            self.changed_at = uptime;
        }
        let has_synced = list.members.len() > 1 && !list.members.iter().any(is_unknown);
        has_synced && uptime - self.changed_at >= SETTLE_SECONDS
    }
}

/// Adds what the node has not learned yet from `previous`. Whatever it does know takes precedence.
fn fill_gaps(mut members: Vec<Member>, previous: Vec<Member>) -> Vec<Member> {
    let mut previous: BTreeMap<String, Member> =
        previous.into_iter().map(|member| (member.info.node_id.clone(), member)).collect();
    for member in &mut members {
        let Some(earlier) = previous.remove(&member.info.node_id) else { continue };
        if is_unknown(member) {
            *member = earlier;
        } else if member.info.labels.is_empty() && !member.info.is_self {
            member.json["labels"] = serde_json::json!(earlier.info.labels);
            member.info.labels = earlier.info.labels;
        }
    }
    members.extend(previous.into_values());

    // Restore the node's order.
    members.sort_by_cached_key(|member| (!member.info.is_self, member.info.node_id.clone()));
    members
}

fn is_unknown(member: &Member) -> bool {
    member.info.state() == Some(MemberState::Unknown)
}

#[cfg(test)]
mod tests {
    use super::*;
    use ringrift_client::api::MemberInfo;
    use serde_json::json;

    /// Builds the list of a node with this uptime. Each other member is `NAME STATE [GPU]`.
    fn list(uptime: f64, others: &[&str]) -> MemberList {
        let mut members = Vec::new();
        for text in ["local alive"].iter().chain(others) {
            let mut words = text.split(' ').map(str::to_owned);
            let member = MemberInfo {
                is_self: members.is_empty(),
                since_seconds: uptime,
                node_id: words.next().unwrap(),
                state: words.next().unwrap(),
                labels: words.map(|gpu| ("gpu".to_owned(), gpu)).collect(),
                ..MemberInfo::default()
            };
            members.push(member);
        }
        MemberList::parse([("members".to_owned(), json!(members))].into_iter().collect()).unwrap()
    }

    fn fields(others: &[&str]) -> Vec<WatchedFields> {
        watched_fields(&list(0.0, others))
    }

    /// Returns the fields in the JSON that the command would get.
    fn update(view: &mut View, uptime: f64, others: &[&str]) -> Option<Vec<WatchedFields>> {
        let json = view.update(list(uptime, others), false)?.into_json();
        Some(watched_fields(&MemberList::parse(serde_json::from_str(&json).unwrap()).unwrap()))
    }

    #[test]
    fn suspicion_is_not_a_change() {
        assert_eq!(fields(&["a alive x"]), fields(&["a suspect x"]));
        for changed in ["a dead x", "a alive y", "b alive x"] {
            assert_ne!(fields(&["a alive x"]), fields(&[changed]));
        }
    }

    #[test]
    fn restarted_node_drops_nothing_for_fifteen_seconds() {
        let mut view = View::default();
        let complete = ["a alive x", "b alive x", "c alive x"];
        let partial = ["b unknown", "c alive"];
        assert_eq!(update(&mut view, 100.0, &complete), Some(fields(&complete)));
        assert_eq!(update(&mut view, 0.1, &[]), Some(fields(&complete)));
        assert_eq!(update(&mut view, 14.9, &partial), Some(fields(&complete)));
        assert_eq!(update(&mut view, 15.0, &partial), Some(fields(&partial)));
    }

    #[test]
    fn news_is_not_delayed_after_a_restart() {
        let mut view = View::default();
        update(&mut view, 100.0, &["a alive x", "b alive x"]);
        let news = ["a left x", "b alive y", "c alive x"];
        assert_eq!(update(&mut view, 1.0, &news), Some(fields(&news)));
    }

    #[test]
    fn first_list_of_a_new_node_must_settle() {
        let mut view = View::default();
        for (uptime, others) in [
            (0.0, &[][..]),
            (3.0, &[]),
            (4.0, &["a unknown"]),
            (7.0, &["a unknown"]),
            (8.0, &["a alive"]),
            (9.0, &["a alive x"]),
            (10.0, &["a alive x"]),
        ] {
            assert_eq!(update(&mut view, uptime, others), None, "after {uptime} s");
        }
        assert!(update(&mut view, 11.0, &["a alive x"]).is_some());
    }

    #[test]
    fn isolated_node_yields_no_first_list() {
        let mut view = View::default();
        for uptime in [1.0, 15.0, 600.0] {
            assert!(view.update(list(uptime, &["a dead"]), true).is_none());
        }
        assert_eq!(update(&mut view, 600.5, &["a alive"]), None);
        assert_eq!(update(&mut view, 601.0, &["a alive x"]), None);
        assert_eq!(update(&mut view, 603.0, &["a alive x"]), Some(fields(&["a alive x"])));
    }

    #[test]
    fn isolated_node_drops_nothing_until_it_has_caught_up() {
        let mut view = View::default();
        let complete = ["a alive x", "b alive x"];
        update(&mut view, 100.0, &complete);
        let kept = view.update(list(600.0, &["a unknown"]), true).unwrap();
        assert_eq!(watched_fields(&kept), fields(&complete));
        assert_eq!(update(&mut view, 604.0, &["a alive"]), Some(fields(&complete)));
        assert_eq!(update(&mut view, 605.0, &["a alive"]), Some(fields(&["a alive"])));

        // The extension does not carry over to the node's next start.
        update(&mut view, 1.0, &[]);
        assert_eq!(update(&mut view, 15.0, &[]), Some(fields(&[])));
    }
}
