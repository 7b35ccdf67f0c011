//! A node's member list, filtered by the client.
//!
//! The warnings about a filter that matches nothing need the whole list.

use ringrift_client::api::MemberInfo;
use serde::Deserialize as _;
use serde_json::{Map, Value};

use crate::exit::Failure;
use crate::node_client::NodeUrl;
use crate::state::member_filter::MemberFilter;
use crate::state::member_version::{FETCH_TIMEOUT, QUEUE_TIMEOUT};

/// The response to `GET /members`. It keeps the JSON, so that printing it loses no fields.
#[derive(Clone, Debug)]
pub struct MemberList {
    body: Map<String, Value>,
    pub(super) members: Vec<Member>,
}

/// One member, both parsed and as JSON.
#[derive(Clone, Debug)]
pub(super) struct Member {
    pub(super) info: MemberInfo,
    pub(super) json: Value,
}

impl MemberList {
    pub fn fetch(node: &NodeUrl) -> Result<Self, Failure> {
        let (_, body) = node.read("/members")?;
        Self::from_response(node, body)
    }

    /// Fetches the list with the version of each member, for which the node asks the members.
    pub fn fetch_with_versions(node: &NodeUrl) -> Result<Self, Failure> {
        let (_, body) =
            node.read_delayed("/members?versions=true", QUEUE_TIMEOUT + FETCH_TIMEOUT)?;
        Self::from_response(node, body)
    }

    fn from_response(node: &NodeUrl, body: Map<String, Value>) -> Result<Self, Failure> {
        Self::parse(body).map_err(|error| {
            Failure::unavailable(format!("invalid member list from {}: {error}", node.authority()))
        })
    }

    pub(super) fn parse(mut body: Map<String, Value>) -> serde_json::Result<Self> {
        let entries = body.get_mut("members").map(Value::take).unwrap_or_default();
        let mut members = Vec::new();
        for json in Vec::<Value>::deserialize(entries)? {
            members.push(Member { info: MemberInfo::deserialize(&json)?, json });
        }
        Ok(Self { body, members })
    }

    /// Returns whether the node has heard from another member since it started.
    pub(super) fn has_contact(&self) -> bool {
        self.members().any(|member| !member.is_self && member.last_seen_seconds.is_some())
    }

    /// Returns the [warnings](MemberFilter::warnings) about `filter`.
    pub fn warnings(&self, filter: &MemberFilter) -> Vec<String> {
        filter.warnings(self.members())
    }

    pub fn filtered(mut self, filter: &MemberFilter) -> Self {
        self.members.retain(|member| filter.matches(&member.info.state, &member.info.labels));
        self
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &MemberInfo> + Clone {
        self.members.iter().map(|member| &member.info)
    }

    pub fn into_json(mut self) -> String {
        let members = self.members.into_iter().map(|member| member.json).collect();
        self.body.insert("members".to_owned(), members);
        format!("{}\n", Value::Object(self.body))
    }
}
