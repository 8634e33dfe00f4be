//! Selects a test's seeds and runs each in a new process of this binary. [`determinism`] says why.

use std::{
    collections::BTreeMap,
    env, fs,
    ops::Range,
    panic::{AssertUnwindSafe, catch_unwind},
    process::Command,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{
    cluster::Topology,
    determinism,
    driver::{self, Scenario},
    faults, logs,
    trace::Trace,
};
use crate::waiting::soak_size;

/// Tells a process that it is a seed's own, and where to write its report.
const REPORT_PATH: &str = "SPRAG_SIMULATION_REPORT";

#[derive(Serialize, Deserialize)]
struct Report {
    trace: String,
    violations: Vec<String>,
    occurrences: BTreeMap<String, u32>,
}

/// One family of scenarios in one topology.
pub(super) struct Suite {
    /// The name of its test.
    name: &'static str,
    topology: Topology,
    short_seeds: usize,
    soak_seeds: usize,
    simulate: fn(Topology, u64) -> Report,
    expected: fn(Topology) -> Vec<&'static str>,
}

impl Suite {
    pub(super) const fn new<S: Scenario>(
        name: &'static str,
        topology: Topology,
        short_seeds: usize,
        soak_seeds: usize,
    ) -> Self {
        Self { name, topology, short_seeds, soak_seeds, simulate: simulate::<S>, expected: S::expected_occurrences }
    }

    pub(super) fn test(&self) {
        match (sprag_testkit::seed(), env::var_os(REPORT_PATH), selected_range()) {
            (Some(seed), Some(path), _) => {
                let report = serde_json::to_vec(&(self.simulate)(self.topology, seed)).expect("it has only text");
                fs::write(path, report).expect("the folder is writable");
            }
            (Some(seed), None, _) => println!("{}", self.assert_passes(seed).trace),
            (None, _, Some(seeds)) => self.survey(seeds),
            (None, _, None) => self.run_default_seeds(),
        }
    }

    pub(super) fn assert_repeatable(&self) {
        let first = sprag_testkit::seed().unwrap_or(0);
        for seed in selected_range().unwrap_or(first..first + soak_size(1, 10)) {
            let [one, other] = [(); 2].map(|()| self.run_in_new_process(seed).trace);
            let difference = one.lines().zip(other.lines()).find(|(one, other)| one != other);
            assert!(one == other, "{one}\nseed {seed} of {} does not repeat: {difference:#?}", self.name);
        }
    }

    fn run_default_seeds(&self) {
        // A few seeds cannot produce the rare cases.
        let all = [faults::names(self.topology), (self.expected)(self.topology)].concat();
        let mut missing = soak_size(vec![faults::FaultKind::Crash.name()], all);
        let mut totals = BTreeMap::new();
        let count = sprag_testkit::soak_rounds(self.short_seeds, self.soak_seeds) as u64;
        // Any change to the product moves the rare cases to other seeds, so further seeds run until each has occurred.
        for seed in 0..5 * count {
            if seed >= count && missing.is_empty() {
                break;
            }
            add_occurrences(&mut totals, self.assert_passes(seed));
            missing.retain(|kind| !totals.contains_key(*kind));
        }
        println!("{totals:#?}");
        assert!(missing.is_empty(), "no seed produced {missing:?}");
    }

    /// Continues after a failure, and prints only the violations.
    fn survey(&self, seeds: Range<u64>) {
        let mut totals = BTreeMap::new();
        let mut failed = Vec::new();
        for seed in seeds {
            let report = self.run_in_new_process(seed);
            if !report.violations.is_empty() {
                println!("{}", describe_failure(seed, &report));
                failed.push(seed);
            }
            add_occurrences(&mut totals, report);
        }
        println!("{totals:?}");
        assert!(failed.is_empty(), "{} seeds of {} failed: {failed:?}", failed.len(), self.name);
    }

    fn assert_passes(&self, seed: u64) -> Report {
        let report = self.run_in_new_process(seed);
        assert!(
            report.violations.is_empty(),
            "{}\n{}\nrerun it with: SPRAG_SEED={seed} ./x test simulation::{}",
            report.trace,
            describe_failure(seed, &report),
            self.name,
        );
        report
    }

    fn run_in_new_process(&self, seed: u64) -> Report {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let path = dir.path().join("report.json");
        let mut command = Command::new(env::current_exe().expect("the test binary has a path"));
        command.args(["--exact", &format!("core::simulation::{}", self.name), "--nocapture"]);
        command.env("SPRAG_SEED", seed.to_string()).env(REPORT_PATH, &path).env("TMPDIR", dir.path());
        let output = command.output().expect("the test binary starts");
        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "seed {seed} of {} ended with {}:\n{errors}", self.name, output.status);
        serde_json::from_slice(&fs::read(path).expect("the process wrote a report")).expect("the report is valid")
    }
}

/// The range in `SPRAG_SEEDS`.
fn selected_range() -> Option<Range<u64>> {
    let text = env::var("SPRAG_SEEDS").ok()?;
    let range = text.split_once("..").and_then(|(start, end)| Some(start.parse().ok()?..end.parse().ok()?));
    Some(range.filter(|range| !range.is_empty()).expect("SPRAG_SEEDS is a range such as 100..200"))
}

fn add_occurrences(totals: &mut BTreeMap<String, u32>, report: Report) {
    for (kind, count) in report.occurrences {
        *totals.entry(kind).or_default() += count;
    }
}

fn describe_failure(seed: u64, report: &Report) -> String {
    format!("seed {seed} failed:\n- {}", report.violations.join("\n- "))
}

fn simulate<S: Scenario>(topology: Topology, seed: u64) -> Report {
    determinism::on_seeded_thread(seed, || {
        let trace = Arc::new(Trace::default());
        let _capture = logs::capture(&trace);
        let run = || determinism::simulate(seed, driver::run::<S>(topology, Arc::clone(&trace)));
        let mut violations = catch_unwind(AssertUnwindSafe(run)).unwrap_or_default();
        violations.extend(logs::take_panics());
        Report { trace: trace.text(), violations, occurrences: trace.occurrences() }
    })
}
