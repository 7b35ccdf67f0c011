//! Reads the parameters of a request's query. One without a `=` has an empty value.

use std::borrow::Cow;

/// Returns the decoded values of the parameters called `name`, in order.
pub(super) fn values<'a>(query: Option<&'a str>, name: &str) -> impl Iterator<Item = Cow<'a, str>> {
    let parameters = form_urlencoded::parse(query.unwrap_or_default().as_bytes());
    parameters.filter(move |(key, _)| key == name).map(|(_, value)| value)
}

pub(super) fn first<'a>(query: Option<&'a str>, name: &str) -> Option<Cow<'a, str>> {
    values(query, name).next()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_need_the_whole_name_and_are_decoded() {
        let query = Some("nodes=x&node=a=%62+c&&n%6fde=&node");
        assert_eq!(values(query, "node").collect::<Vec<_>>(), ["a=b c", "", ""]);
        assert_eq!(first(None, "node"), None);
    }
}
