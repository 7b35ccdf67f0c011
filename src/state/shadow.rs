//! The `shadow` object in `/status`: compares this node's view with the Python orchestrator that it
//! will replace.

use ringrift_client::api::{ComparedField, ShadowInfo};
use ringrift_proto::time::Instant;
use ringrift_wire::NodeId;
use serde_json::Value;

/// The latest comparison with the orchestrator, published by the driver.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Shadow {
    pub url: String,
    /// When the request for the compared response was sent.
    pub compared_at: Option<Instant>,
    /// Why the latest request failed, if it did.
    pub error: Option<String>,
    pub fields: Vec<ShadowField>,
    /// The orchestrator processes that claim to be the leader, sorted.
    pub leaders: Vec<NodeId>,
}

/// One field of `/status`, as reported by both processes.
#[derive(Clone, Debug, PartialEq)]
pub struct ShadowField {
    pub name: &'static str,
    pub ours: Value,
    /// The orchestrator's value, or null if it lacks the field.
    pub theirs: Value,
    /// When the values began to differ; `None` while they agree.
    pub differs_since: Option<Instant>,
}

impl Shadow {
    /// Converts to the API type. `age` returns the seconds elapsed since an instant.
    pub(crate) fn to_api(&self, age: impl Fn(Instant) -> f64) -> ShadowInfo {
        let fields = self.fields.iter().map(|field| (field.name.to_owned(), field.to_api(&age)));
        ShadowInfo {
            url: self.url.clone(),
            compared_seconds_ago: self.compared_at.map(&age),
            error: self.error.clone(),
            fields: fields.collect(),
            leaders: self.leaders.iter().map(ToString::to_string).collect(),
        }
    }
}

impl ShadowField {
    fn to_api(&self, age: impl Fn(Instant) -> f64) -> ComparedField {
        ComparedField {
            ours: self.ours.clone(),
            theirs: self.theirs.clone(),
            agrees: self.differs_since.is_none(),
            disagrees_seconds: self.differs_since.map(age),
        }
    }
}
