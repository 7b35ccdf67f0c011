//! Selects members by label and state, for the HTTP API and the `members` command.

use core::str::FromStr;
use ringrift_client::api::MemberInfo;
use ringrift_proto::membership::Health;
use ringrift_wire::Labels;
use std::collections::BTreeMap;

/// Matches the members that have all of `labels` and are in any of `states`. An empty list matches
/// every member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct MemberFilter {
    pub(crate) labels: Vec<LabelSelector>,
    pub(crate) states: Vec<StateSelector>,
}

impl MemberFilter {
    /// Reads the `label` and `state` parameters of a URL query, and ignores any others.
    pub(crate) fn from_query(query: &str) -> Result<Self, String> {
        let mut filter = Self::default();
        for (name, value) in form_urlencoded::parse(query.as_bytes()) {
            match &*name {
                "label" => filter.labels.push(value.parse()?),
                "state" => filter.states.push(value.parse()?),
                _ => {}
            }
        }
        Ok(filter)
    }

    pub(crate) fn matches(&self, state: &str, labels: &BTreeMap<String, String>) -> bool {
        self.labels.iter().all(|selector| selector.matches(labels))
            && (self.states.is_empty()
                || self.states.iter().any(|selector| selector.matches(state)))
    }

    /// Returns a warning for each selector that looks mistyped and matches none of `members`.
    pub(crate) fn warnings<'a>(
        &self,
        members: impl Iterator<Item = &'a MemberInfo> + Clone,
    ) -> Vec<String> {
        let mut warnings = Vec::new();
        for selector in &self.labels {
            if let Some((key, value)) = selector.doubtful_label()
                && !members.clone().any(|member| selector.matches(&member.labels))
            {
                warnings.push(format!(
                    "no member matches the label `{key}` with the value {value:?}; to select by \
                     several labels, write KEY=VALUE,KEY=VALUE (there is no `!=`)"
                ));
            }
        }
        warnings
    }
}

/// A comma-separated list of `KEY`, `KEY=VALUE` or `KEY==VALUE`.
///
/// A value may itself contain `,` and `=`, as in `gpus=0,1`, so the text can have two readings. The
/// selector matches if either of them does.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LabelSelector {
    literal: Option<Requirement>,
    list: Option<Vec<Requirement>>,
}

impl LabelSelector {
    fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        if let Some(literal) = &self.literal
            && literal.matches(labels)
        {
            return true;
        }
        let Some(list) = &self.list else { return false };
        list.iter().all(|requirement| requirement.matches(labels))
    }

    /// Returns the key and the value of a requirement whose value seems to contain more selectors.
    fn doubtful_label(&self) -> Option<(&str, &str)> {
        for requirement in self.list.as_deref().unwrap_or(self.literal.as_slice()) {
            let Some(value) = &requirement.value else { continue };
            // Lists such as `0,1` and the padding of Base64 are ordinary values.
            if value.ends_with(',')
                || value.contains(",!")
                || value.trim_end_matches('=').contains('=')
            {
                return Some((&requirement.key, value));
            }
        }
        None
    }
}

impl FromStr for LabelSelector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let list = text.split(',').map(Requirement::parse_list_item).collect();
        match (Requirement::parse(text), list) {
            (Err(_), Err(error)) => Err(error),
            (literal, list) => Ok(Self { literal: literal.ok(), list: list.ok() }),
        }
    }
}

/// `KEY=VALUE`, or `KEY` for any value.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Requirement {
    key: String,
    value: Option<String>,
}

impl Requirement {
    fn parse(text: &str) -> Result<Self, String> {
        let (key, value) = match text.split_once('=') {
            Some((key, value)) => (key, Some(value.to_owned())),
            None => (text, None),
        };
        Labels::check_key(key).map_err(|error| error.to_string())?;
        Ok(Self { key: key.to_owned(), value })
    }

    fn parse_list_item(text: &str) -> Result<Self, String> {
        let Self { key, value } = Self::parse(text.trim_start())?;
        let value = value.map(|value| value.strip_prefix('=').unwrap_or(&value).to_owned());
        Ok(Self { key, value })
    }

    fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        let Some(actual) = labels.get(&self.key) else { return false };
        self.value.as_ref().is_none_or(|value| value == actual)
    }
}

/// The name of a member state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StateSelector(Health);

impl StateSelector {
    /// Also matches suspects, because most suspicions are refuted.
    pub(crate) const ALIVE: Self = Self(Health::Alive);

    pub(crate) fn matches(self, state: &str) -> bool {
        match parse_state(state) {
            Some(Health::Suspect) if self == Self::ALIVE => true,
            state => state == Some(self.0),
        }
    }
}

impl FromStr for StateSelector {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse_state(text).map(Self).ok_or_else(|| {
            format!("invalid state {text:?}: expected alive, suspect, dead, left or unknown")
        })
    }
}

fn parse_state(name: &str) -> Option<Health> {
    [Health::Alive, Health::Suspect, Health::Dead, Health::Left, Health::Unknown]
        .into_iter()
        .find(|state| state.into_str() == name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn query_selects_by_label_and_state() {
        let labels = Labels::new([("gpu", "RTX 4090"), ("tags", "a=b&c+é")]).unwrap();
        for (query, state, expected) in [
            ("", "dead", true),
            ("other=1&label=gpu", "dead", true),
            ("label=gpu=RTX+4090&label=tags%3Da%3Db%26c%2B%C3%A9", "alive", true),
            ("label=gpu=RTX", "alive", false),
            ("label=gpu=", "alive", false),
            ("label=gpu=%ff", "alive", false),
            ("label=gpu&label=role", "alive", false),
            ("state=alive", "suspect", true),
            ("state=suspect", "alive", false),
            ("label=gpu&state=alive", "left", false),
            ("state=dead&state=left", "left", true),
        ] {
            let filter = MemberFilter::from_query(query).unwrap();
            assert_eq!(filter.matches(state, labels.as_map()), expected, "{query}, {state}");
        }
    }

    #[test]
    fn invalid_query_is_rejected() {
        for query in ["label", "label=", "label=a-b", "label=%ff", "state=", "state=up"] {
            assert!(MemberFilter::from_query(query).is_err(), "{query}");
        }
    }

    #[test]
    fn selector_matches_as_a_list_or_literally() {
        let pairs = [("a", "1"), ("b", "2"), ("gpus", "0,1"), ("dn", "x,ou=y"), ("op", "=1")];
        let labels = Labels::new(pairs).unwrap();
        let matches = |text: &str| text.parse::<LabelSelector>().unwrap().matches(labels.as_map());
        for text in ["a=1,b=2", "a==1", "a==1, b", "a,b=2", "gpus=0,1", "dn=x,ou=y", "op==1"] {
            assert!(matches(text), "{text}");
        }
        for text in ["a=1,b=3", "a==2", "a,c", "a=1,2", "gpus=0", "dn=x"] {
            assert!(!matches(text), "{text}");
        }
    }
}
