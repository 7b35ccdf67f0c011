//! The service's environment file, which belongs to the administrator.

use std::collections::BTreeMap;

use crate::config::scalar::strip_quotes;

pub(in crate::cli) const PATH: &str = "/etc/default/ringrift-p2p";

/// Parses assignments of the form `NAME=VALUE`. As in systemd, the last one wins.
pub(in crate::cli) fn parse<'a>(lines: impl Iterator<Item = &'a str>) -> BTreeMap<String, String> {
    let assignments = lines.map(str::trim).filter(|line| !line.starts_with(['#', ';']));
    let pairs = assignments.filter_map(|line| line.split_once('='));
    pairs
        .map(|(name, value)| (name.trim().to_owned(), strip_quotes(value.trim()).to_owned()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keeps_empty_values_and_skips_comments() {
        let variables = parse("#A=1\n ;A=2\nB=x\nB=\r\nC=\"a=b\"".lines());
        let expected = [("B", ""), ("C", "a=b")].map(|(name, value)| (name.into(), value.into()));
        assert_eq!(variables, expected.into());
    }
}
