//! Benchmark output: JSON lines in `target/bench/`, and Markdown tables on standard output.
//!
//! The first line of each file records the machine, the date, the load average and the CPU
//! utilization, which are needed to interpret the results.

use crate::target::Target;
use core::fmt::Write as _;
use serde_json::{Value, json};
use std::fs;
use std::path::PathBuf;

/// The sorted samples of one measurement.
#[derive(Clone, Debug)]
pub struct Spread {
    values: Vec<f64>,
}

impl Spread {
    /// Sorts `values`. Returns `None` if there are none.
    pub fn of(mut values: Vec<f64>) -> Option<Self> {
        values.sort_by(f64::total_cmp);
        (!values.is_empty()).then_some(Self { values })
    }

    pub fn min(&self) -> f64 {
        self.values[0]
    }

    pub fn median(&self) -> f64 {
        let half = self.values.len() / 2;
        let upper = self.values[half];
        if self.values.len() % 2 == 1 { upper } else { f64::midpoint(self.values[half - 1], upper) }
    }

    pub fn max(&self) -> f64 {
        self.values[self.values.len() - 1]
    }

    /// Returns the samples in ascending order.
    pub fn values(&self) -> &[f64] {
        &self.values
    }
}

/// The results of one benchmark.
pub struct Report {
    name: &'static str,
    lines: Vec<Value>,
    /// The Markdown tables so far.
    tables: String,
    cpu_at_start: CpuTime,
    failed_trials: usize,
}

impl Report {
    /// Creates an empty report whose table has these columns.
    pub fn new(name: &'static str, columns: &[&str]) -> Self {
        let mut report = Self::without_table(name);
        report.header(columns);
        report
    }

    /// Creates an empty report, to which [`Self::table`] adds tables.
    pub fn without_table(name: &'static str) -> Self {
        let (lines, cpu_at_start) = (vec![machine(name)], CpuTime::now());
        Self { name, lines, tables: String::new(), cpu_at_start, failed_trials: 0 }
    }

    /// Starts a table, to which the following rows are added.
    pub fn table(&mut self, title: &str, columns: &[&str]) {
        let _infallible = writeln!(self.tables, "\n**{title}.**");
        self.header(columns);
    }

    fn header(&mut self, columns: &[&str]) {
        let (names, rule) = (columns.join(" | "), "---|".repeat(columns.len()));
        let _infallible = writeln!(self.tables, "\n| {names} |\n|{rule}");
    }

    /// Records how many trials ran at a time, and how many gave no result.
    pub fn record_trials(&mut self, jobs: usize, failed: usize) {
        self.failed_trials += failed;
        self.lines[0]["jobs"] = json!(jobs);
        self.lines[0]["failed_trials"] = json!(self.failed_trials);
    }

    /// Adds a JSON line.
    pub fn line(&mut self, line: Value) {
        self.lines.push(line);
    }

    /// Adds a table row.
    pub fn row(&mut self, cells: impl IntoIterator<Item = String>) {
        let _infallible = writeln!(self.tables, "| {} |", Vec::from_iter(cells).join(" | "));
    }

    /// Prints the tables and writes the JSON file. Then panics if a trial has failed.
    pub fn finish(mut self) {
        let (load, busy_percent) = (load(), self.cpu_at_start.busy_percent_since().round());
        self.lines[0]["load_after"] = json!(load);
        self.lines[0]["cpu_busy_percent"] = json!(busy_percent);
        println!("{}", self.tables);
        let machine = self.lines[0]["machine"].as_str().unwrap_or_default();
        println!("{machine}, load {load}, CPUs {busy_percent}% busy");
        let mut text = String::new();
        for line in &self.lines {
            let _infallible = writeln!(text, "{line}");
        }
        let directory = PathBuf::from(Target::current().temp_dir).join("../bench");
        let file = directory.join(format!("{}.json", self.name));
        fs::create_dir_all(&directory)
            .and_then(|()| fs::write(&file, text))
            .expect("write to target/");
        println!("results: target/bench/{}.json", self.name);
        assert_eq!(self.failed_trials, 0, "trials failed, and are missing from the results");
    }
}

/// The time that all CPUs have spent since boot, in clock ticks.
struct CpuTime {
    busy: f64,
    total: f64,
}

impl CpuTime {
    fn now() -> Self {
        // The columns are user, nice, system, idle, iowait, irq, softirq and steal.
        let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
        let columns = stat.split_whitespace().skip(1).take(8);
        let ticks: Vec<f64> = columns.filter_map(|ticks| ticks.parse().ok()).collect();
        let total = ticks.iter().sum();
        Self { busy: total - ticks.iter().skip(3).take(2).sum::<f64>(), total }
    }

    fn busy_percent_since(&self) -> f64 {
        let now = Self::now();
        100.0 * (now.busy - self.busy) / (now.total - self.total)
    }
}

/// Returns the binary that `BENCH_PROGRAM` selects, if any.
pub(crate) fn other_program() -> Option<String> {
    std::env::var("BENCH_PROGRAM").ok().filter(|path| !path.is_empty())
}

/// Reads a positive integer from the environment variable `name`, or returns `default`.
pub fn setting(name: &str, default: usize) -> usize {
    let value = std::env::var(name).ok().and_then(|text| text.parse().ok());
    value.filter(|&number| number > 0).unwrap_or(default)
}

fn machine(bench: &str) -> Value {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let cpus = read("/proc/cpuinfo");
    let model = cpus.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let model = model.map_or("unknown processor", |(_, model)| model);
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let kernel = read("/proc/sys/kernel/osrelease");
    let machine = format!("{model}, {cores} cores, Linux {}", kernel.trim());
    let date = format!("{:.0}", jiff::Timestamp::now());
    json!({
        "bench": bench, "machine": machine, "date": date, "load_before": load(),
        "program": other_program(),
    })
}

/// Returns the one-minute load average.
fn load() -> String {
    let load = fs::read_to_string("/proc/loadavg").unwrap_or_default();
    load.split(' ').next().unwrap_or_default().to_owned()
}
