//! Splits the query of a URL into its parameters.

/// A query without its `?`. Neither names nor values are percent-decoded.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Query<'a>(&'a str);

impl<'a> Query<'a> {
    pub(crate) fn new(text: Option<&'a str>) -> Self {
        Self(text.unwrap_or_default())
    }

    /// Returns each parameter's name, and its value if it has a `=`.
    pub(crate) fn parameters(self) -> impl DoubleEndedIterator<Item = (&'a str, Option<&'a str>)> {
        self.0.split('&').map(|parameter| match parameter.split_once('=') {
            Some((name, value)) => (name, Some(value)),
            None => (parameter, None),
        })
    }

    /// Returns the values of the parameters called `name`, in order.
    pub(crate) fn values(self, name: &str) -> impl DoubleEndedIterator<Item = &'a str> {
        self.parameters().filter_map(move |(key, value)| if key == name { value } else { None })
    }

    pub(crate) fn first(self, name: &str) -> Option<&'a str> {
        self.values(name).next()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_need_the_whole_name_and_an_equals_sign() {
        let query = Query::new(Some("node&nodes=x&node=a=%62&&node="));
        assert_eq!(query.values("node").collect::<Vec<_>>(), ["a=%62", ""]);
        assert_eq!(query.parameters().next(), Some(("node", None)));
        assert_eq!(Query::new(None).first("node"), None);
    }
}
