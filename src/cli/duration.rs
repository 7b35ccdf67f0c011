//! Durations on the command line.

use core::time::Duration;

use crate::config::scalar::{self, MONTHS_HINT};

/// Parses the value of an option, and warns if it is in months.
pub(super) fn parse_duration(text: &str) -> Result<Duration, String> {
    let has_months = scalar::has_month_symbol(text);
    let duration = match scalar::parse_duration(text) {
        Ok(duration) => duration,
        Err(error) if has_months => return Err(error),
        Err(_) => return Err("expected a duration such as 10s, 5m or 2h".to_owned()),
    };
    if has_months {
        eprintln!("warning: in `{}`, {MONTHS_HINT}", scalar::strip_quotes(text));
    }
    Ok(duration)
}
