//! Patches response bodies.

use serde::Serialize;
use serde_json::Value;

pub(crate) fn merge(body: &impl Serialize) -> Value {
    serde_json::to_value(body).unwrap_or_default()
}
