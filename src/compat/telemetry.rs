//! Legacy metric and label names, which are exported alongside the current ones for dashboards
//! written for the first 0.1.0 release.

use prometheus::proto::{MetricFamily, MetricType};

use crate::compat::names::{LABELS, METRICS, WORDS};
use crate::telemetry::metrics::build_family;
use crate::telemetry::metrics::families::{FAMILIES, Scrape};
use crate::telemetry::metrics::instruments::Sample;

/// Adds the legacy alias of each renamed label.
pub(crate) fn add_labels(family: &str, labels: &mut Vec<(&str, &str)>) {
    for (metric, legacy, current) in LABELS {
        if metric == family
            && let Some(&(_, value)) = labels.iter().find(|(label, _)| *label == current)
        {
            labels.push((legacy, value));
        }
    }
}

/// Returns the renamed and removed families under their legacy names.
pub(crate) fn families(scrape: &Scrape<'_>) -> impl Iterator<Item = MetricFamily> {
    METRICS.iter().map(|(legacy, current)| {
        let Some(family) = FAMILIES.iter().find(|family| Some(family.name) == *current) else {
            let is_counter = legacy.ends_with("_total");
            let kind = if is_counter { MetricType::COUNTER } else { MetricType::GAUGE };
            return build_family(legacy, kind, "Always 0.", &[], vec![Sample::new(&[], 0.0)]);
        };

        let mut samples = (family.samples)(scrape);
        for label in samples.iter_mut().flat_map(|sample| &mut sample.labels) {
            if let Some((legacy_value, _)) = WORDS.iter().find(|(_, current)| current == label) {
                *label = (*legacy_value).to_owned();
            }
        }

        let help = format!("Alias of {}.", family.name);
        build_family(legacy, family.kind, &help, family.labels, samples)
    })
}
