//! Runs scenario files for `sprag test`.
//!
//! A scenario runs once against its expectations, and then once per fault schedule. Every execution has a new embedded
//! engine and the real worker, which gets one claim at a time so that the order of runs is reproducible.

mod calls;
mod claims;
mod comparison;
mod effects;
mod execution;
mod expect;
mod file;
mod handlers;
mod http;
mod journal;
pub mod junit;
mod matching;
mod numbers;
mod postgres;
mod problem;
mod project;
mod queries;
mod recurring;
mod schedule;
mod serials;
mod service_stub;
mod services;
mod simulator;
pub mod test_host;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use crate::{file::Scenario, schedule::Schedule};
pub use crate::{
    journal::Warnings,
    problem::Problem,
    project::{Project, ProjectError},
};

pub struct Report {
    pub file: PathBuf,
    /// Executions that were started, including the one without faults.
    pub schedules: usize,
    pub took: Duration,
    pub result: Result<(), Problem>,
    pub warnings: Warnings,
}

/// Environment variables by handler and name.
pub type Variables = BTreeMap<String, BTreeMap<String, String>>;

/// The scenario's `given.env`. The caller loads the project with it, because top-level code may fail without it.
pub fn variables(file: &Path) -> Result<Variables, Problem> {
    let mut variables = Variables::new();
    for (handler, given) in &Scenario::load(file)?.given.env {
        let values = given.iter().map(|(name, value)| (name.clone(), value.text())).collect();
        variables.insert(handler.get_ref().clone(), values);
    }
    Ok(variables)
}

/// Runs one scenario file, and stops at the first schedule that fails. Must not be called from async code.
pub fn run(project: &dyn Project, file: &Path, with_faults: bool) -> Report {
    let started = sprag_clock::real::instant();
    let (mut schedules, mut warnings) = (0, Warnings::new());
    let result = Scenario::load(file).and_then(|scenario| {
        let components = Arc::new(handlers::configure(project.registry(), &scenario)?);
        let mut execute = |schedule| {
            schedules += 1;
            execution::execute(project, Arc::clone(&components) as _, &scenario, schedule, &mut warnings)
        };
        let (expected, baseline) = execute(Schedule::Baseline)?;
        for (schedule, description) in baseline.schedules(if with_faults { &scenario.faults } else { &[] }) {
            let (actual, journal) = execute(schedule)
                .map_err(|problem| Problem { text: format!("with {description}: {}", problem.text), ..problem })?;
            let differences = expected.differences(&actual);
            if !differences.is_empty() {
                let text = format!("the effects differ with {description}\n{}", differences.join("\n"));
                return Err(Problem { trace: journal.trace, ..Problem::failure(text) });
            }
        }
        Ok(())
    });
    Report { file: file.to_owned(), schedules, took: started.elapsed(), result, warnings }
}
