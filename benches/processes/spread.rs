//! Reports repeated measurements as their minimum, median and maximum.

use serde_json::json;

use support::report::{Report, Spread};

/// The columns of a report whose rows come from [`add_summary_row`].
pub const SUMMARY_COLUMNS: [&str; 6] = ["measure", "unit", "min", "median", "max", "runs"];

/// Adds the table row and the JSON line of one measurement, unless it has no samples.
pub fn add_summary_row(report: &mut Report, label: &str, unit: &str, values: Vec<f64>) {
    let Some(spread) = Spread::of(values) else { return };
    let (min, median, max) = (spread.min(), spread.median(), spread.max());
    report.line(json!({
        "what": label, "unit": unit, "count": spread.values().len(), "min": min, "median": median,
        "max": max, "values": spread.values(),
    }));
    let digits = if median < 10.0 { 3 } else { 1 };
    let cell = |value: f64| format!("{value:.digits$}");
    let runs = spread.values().len().to_string();
    report.row([label.to_owned(), unit.to_owned(), cell(min), cell(median), cell(max), runs]);
}
