//! Figures as they are printed and as they go into a file, the same as in the other benchmarks.

use std::{collections::BTreeMap, fmt, fs, io::ErrorKind, path::Path};

use serde_json::{Value, json};

/// Where a figure was measured: a number without it means nothing.
pub(crate) fn machine(data: &Path) -> String {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let processor = read("/proc/cpuinfo");
    let processor = processor.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": "));
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let mounts = read("/proc/self/mounts");
    let mounts = mounts.lines().filter_map(|line| {
        let mut words = line.split(' ').skip(1);
        Some((words.next()?, words.next()?))
    });
    let (_, data) = mounts.filter(|(at, _)| data.starts_with(at)).max_by_key(|(at, _)| at.len()).unwrap_or(("", "?"));
    let load = read("/proc/loadavg");
    format!(
        "{}, {cores} cores, Linux {}, data on {data}, load before {}",
        processor.map_or("?", |(_, name)| name),
        read("/proc/sys/kernel/osrelease").trim(),
        load.split(' ').next().unwrap_or("?"),
    )
}

#[derive(Default)]
pub(crate) struct Report(BTreeMap<String, Value>);

impl Report {
    pub(crate) fn put(&mut self, name: &str, value: impl Into<Value>) {
        self.0.insert(name.into(), value.into());
    }

    /// Writes the file, with what is in it already.
    pub(crate) fn add_to(self, file: &str, machine: String) {
        let mut all: BTreeMap<String, Value> = match fs::read_to_string(file) {
            Ok(text) => serde_json::from_str(&text).unwrap_or_else(|error| panic!("{file} is no report: {error}")),
            Err(error) if error.kind() == ErrorKind::NotFound => BTreeMap::new(),
            Err(error) => panic!("{file}: {error}"),
        };
        all.extend(self.0);
        all.entry("machine".to_owned()).or_insert_with(|| machine.into());
        let text = serde_json::to_string_pretty(&all).expect("numbers and texts are JSON");
        fs::write(file, text + "\n").unwrap_or_else(|error| panic!("{file}: {error}"));
    }
}

/// Median, and the two ends.
pub(crate) struct Spread {
    pub(crate) low: f64,
    pub(crate) median: f64,
    pub(crate) high: f64,
}

impl Spread {
    pub(crate) fn of(mut values: Vec<f64>) -> Self {
        values.sort_unstable_by(f64::total_cmp);
        Self { low: values[0], median: values[values.len() / 2], high: values[values.len() - 1] }
    }

    pub(crate) fn json(&self) -> Value {
        json!({ "min": self.low, "median": self.median, "max": self.high })
    }
}

impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let digits = f.precision().unwrap_or(0);
        write!(f, "{:.*} ({:.*} to {:.*})", digits, self.median, digits, self.low, digits, self.high)
    }
}

pub(crate) fn verdict(met: bool) -> &'static str {
    if met { "met" } else { "MISSED" }
}
