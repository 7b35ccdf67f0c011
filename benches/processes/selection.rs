//! The command line: the name of a part, followed by filters for its measurements.

use std::env;

/// Returns the arguments, without the flag that Cargo adds.
fn arguments() -> impl Iterator<Item = String> {
    env::args().skip(1).filter(|argument| argument != "--bench")
}

/// Returns the name of the part to run.
pub fn part() -> Option<String> {
    arguments().next()
}

/// Returns whether the filters select this measurement: by its name, its group or one of its cases.
/// Without filters, everything is selected.
pub fn is_selected(name: &str) -> bool {
    let mut filters = arguments().skip(1).peekable();
    filters.peek().is_none()
        || filters.any(|filter| name.starts_with(&filter) || filter.starts_with(name))
}
