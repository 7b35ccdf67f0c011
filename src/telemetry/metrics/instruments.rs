//! Lock-free counters and histograms, and their conversion to Prometheus samples.

use core::fmt::Display;
use core::sync::atomic::{AtomicU64, Ordering};
use core::time::Duration;
use prometheus::proto;
use ringrift_proto::time::nanos_u64;
use std::collections::BTreeMap;

/// An atomic counter or gauge.
#[derive(Debug, Default)]
pub struct AtomicValue(AtomicU64);

impl AtomicValue {
    pub fn add(&self, delta: u64) {
        self.0.fetch_add(delta, Ordering::Relaxed);
    }

    pub fn set(&self, value: u64) {
        self.0.store(value, Ordering::Relaxed);
    }

    #[must_use]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

/// A counter for each combination of label values. All of them exist from the start.
#[derive(Debug)]
pub struct CounterVec<const LABELS: usize>(BTreeMap<[&'static str; LABELS], AtomicValue>);

impl<const LABELS: usize> CounterVec<LABELS> {
    pub(crate) fn new(labels: impl IntoIterator<Item = [&'static str; LABELS]>) -> Self {
        Self(labels.into_iter().map(|labels| (labels, AtomicValue::default())).collect())
    }

    pub fn add(&self, labels: [&'static str; LABELS], delta: u64) {
        if let Some(count) = self.0.get(&labels) {
            count.add(delta);
        }
    }

    pub(crate) fn total(&self) -> u64 {
        self.0.values().map(AtomicValue::get).sum()
    }
}

/// A histogram of durations.
#[derive(Debug)]
pub struct Histogram {
    /// The upper bound of each bucket in seconds, with its cumulative count.
    buckets: Vec<(f64, AtomicValue)>,
    total: AtomicValue,
    sum_nanos: AtomicValue,
}

impl Histogram {
    pub(crate) fn new(bounds: &[f64]) -> Self {
        let buckets = bounds.iter().map(|&bound| (bound, AtomicValue::default())).collect();
        Self { buckets, total: AtomicValue::default(), sum_nanos: AtomicValue::default() }
    }

    pub fn observe(&self, duration: Duration) {
        let seconds = duration.as_secs_f64();
        for (bound, count) in &self.buckets {
            if seconds <= *bound {
                count.add(1);
            }
        }
        self.total.add(1);
        self.sum_nanos.add(nanos_u64(duration));
    }

    pub(crate) fn sample(&self, labels: &[&str]) -> Sample {
        let mut buckets = Vec::with_capacity(self.buckets.len());
        for (bound, count) in &self.buckets {
            let mut bucket = proto::Bucket::default();
            bucket.set_upper_bound(*bound);
            bucket.set_cumulative_count(count.get());
            buckets.push(bucket);
        }

        let mut metric = proto::Histogram::default();
        metric.set_bucket(buckets);
        metric.set_sample_count(self.total.get());
        metric.set_sample_sum(self.sum_nanos.get() as f64 / 1e9);
        Sample { histogram: Some(metric), ..Sample::new(labels, 0.0) }
    }
}

/// One series of a metric family.
#[derive(Clone, Debug)]
pub(crate) struct Sample {
    /// The label values.
    pub(crate) labels: Vec<String>,
    value: f64,
    /// Replaces `value` in a histogram family.
    histogram: Option<proto::Histogram>,
}

impl Sample {
    pub(crate) fn new(labels: &[&str], value: impl SampleValue) -> Self {
        let labels = labels.iter().map(|&label| label.to_owned()).collect();
        Self { labels, value: value.to_f64(), histogram: None }
    }

    pub(crate) fn metric(
        self,
        kind: proto::MetricType,
        labels: Vec<proto::LabelPair>,
    ) -> proto::Metric {
        let mut metric = proto::Metric::from_label(labels);
        match kind {
            proto::MetricType::HISTOGRAM => {
                metric.set_histogram(self.histogram.unwrap_or_default());
            }
            proto::MetricType::COUNTER => {
                let mut counter = proto::Counter::default();
                counter.set_value(self.value);
                metric.set_counter(counter);
            }
            _ => {
                let mut gauge = proto::Gauge::default();
                gauge.set_value(self.value);
                metric.set_gauge(gauge);
            }
        }
        metric
    }
}

/// Returns one sample for each value of a family's only label.
pub(crate) fn samples_by_label<L: Display, N: SampleValue>(
    values: impl IntoIterator<Item = (L, N)>,
) -> Vec<Sample> {
    values.into_iter().map(|(label, value)| Sample::new(&[&label.to_string()], value)).collect()
}

/// A type that converts to a sample value.
pub(crate) trait SampleValue {
    fn to_f64(self) -> f64;
}

macro_rules! impl_sample_value {
    ($($ty:ty: |$value:ident| $conversion:expr;)*) => {
        $(impl SampleValue for $ty {
            fn to_f64(self) -> f64 {
                let $value = self;
                $conversion
            }
        })*
    };
}

impl_sample_value! {
    f64: |value| value;
    u8: |value| value.into();
    u32: |value| value.into();
    u64: |value| value as f64;
    usize: |value| value as f64;
    bool: |value| u8::from(value).into();
    Duration: |value| value.as_secs_f64();
    &AtomicValue: |value| value.get() as f64;
}

/// A type that provides the samples of a metric family.
pub(crate) trait IntoSamples {
    fn samples(self) -> Vec<Sample>;
}

impl<N: SampleValue> IntoSamples for N {
    fn samples(self) -> Vec<Sample> {
        vec![Sample::new(&[], self)]
    }
}

/// `None` yields no sample.
impl IntoSamples for Option<f64> {
    fn samples(self) -> Vec<Sample> {
        match self {
            Some(value) => value.samples(),
            None => Vec::new(),
        }
    }
}

impl IntoSamples for Vec<Sample> {
    fn samples(self) -> Vec<Sample> {
        self
    }
}

impl<const LABELS: usize> IntoSamples for &CounterVec<LABELS> {
    fn samples(self) -> Vec<Sample> {
        self.0.iter().map(|(labels, count)| Sample::new(labels, count)).collect()
    }
}

impl IntoSamples for &Histogram {
    fn samples(self) -> Vec<Sample> {
        vec![self.sample(&[])]
    }
}
