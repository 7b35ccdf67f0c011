//! Reads this node's labels from `--label` or the environment.

use ringrift_wire::Labels;

use crate::config::Env;
use crate::config::scalar::strip_quotes;
use crate::exit::Failure;

/// Returns the labels given with `--label`, or else those in `RINGRIFT_LABELS`, or else `None`.
///
/// # Errors
/// Exit status 64 if a label is invalid.
pub fn given(flags: &[String], env: &Env) -> Result<Option<Labels>, Failure> {
    let (origin, parsed) = if !flags.is_empty() {
        ("--label", parse(flags.iter().map(String::as_str)))
    } else if let Some(list) = &env.labels {
        ("RINGRIFT_LABELS", parse(strip_quotes(list).split(',').map(str::trim)))
    } else {
        return Ok(None);
    };
    parsed.map(Some).map_err(|error| Failure::usage(format!("{origin}: {error}")))
}

/// Parses assignments, skipping empty ones so that `--label ''` means no labels.
fn parse<'a>(assignments: impl Iterator<Item = &'a str>) -> Result<Labels, String> {
    let mut pairs = Vec::new();
    for text in assignments.filter(|text| !text.is_empty()) {
        let Some(pair) = text.split_once('=') else {
            return Err(format!("expected KEY=VALUE, got {text:?}"));
        };
        pairs.push(pair);
    }
    Labels::new(pairs).map_err(|error| error.to_string())
}

/// Returns a warning for each label that is valid, but probably mistyped.
pub fn warnings(labels: &Labels) -> Vec<String> {
    let mut warnings = Vec::new();
    for (key, value) in labels.as_map() {
        if let Some(mistake) = likely_mistake(value) {
            warnings.push(format!("the label `{key}` has the value {value:?}, {mistake}"));
        }
    }
    warnings
}

fn likely_mistake(value: &str) -> Option<&'static str> {
    if value.split([',', ';', ' ']).skip(1).any(is_label) {
        Some(
            "which seems to contain another label: repeat --label for each, or separate them with \
             commas in RINGRIFT_LABELS",
        )
    } else if value.trim() != value {
        Some("including the outer spaces")
    } else if strip_quotes(value) != value {
        Some("including the quotes")
    } else {
        None
    }
}

fn is_label(word: &str) -> bool {
    word.split_once('=').is_some_and(|(key, _)| Labels::check_key(key).is_ok())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(flags: &[&str], variable: Option<&str>) -> Result<Option<Labels>, Failure> {
        let flags: Vec<String> = flags.iter().map(ToString::to_string).collect();
        given(&flags, &Env { labels: variable.map(str::to_owned), ..Env::default() })
    }

    #[test]
    fn flags_replace_the_variable() {
        let variable = Some("\"a=1, b=x y\"\r");
        assert_eq!(read(&[], None), Ok(None));
        assert_eq!(read(&[], variable), Ok(Labels::new([("a", "1"), ("b", "x y")]).ok()));
        assert_eq!(read(&["c=1,d=2"], variable), Ok(Labels::new([("c", "1,d=2")]).ok()));
        assert_eq!(read(&[""], variable), Ok(Some(Labels::default())));
    }

    #[test]
    fn error_names_the_source_and_the_label() {
        let error = read(&["gpu"], None).unwrap_err().message;
        assert!(error.starts_with("--label") && error.contains("gpu"), "{error}");
        let error = read(&[], Some("a=1,gpu-type=x")).unwrap_err().message;
        assert!(error.starts_with("RINGRIFT_LABELS") && error.contains("gpu-type"), "{error}");
    }

    #[test]
    fn only_likely_mistakes_draw_a_warning() {
        for value in
            ["h100,role=worker", "h100 role=worker", "\"h100\"", "'h100'", "h100 ", " h100"]
        {
            assert!(likely_mistake(value).is_some(), "{value:?}");
        }
        for value in ["", "0,1", "RTX 4090", "YQ==", "http://a/?b=c", "19\""] {
            assert_eq!(likely_mistake(value), None, "{value:?}");
        }
    }
}
