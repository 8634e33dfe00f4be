//! Runs the scenarios in `guests/workflows`, and generated ones, against the handlers of each SDK.

use std::{
    fs,
    path::{Path, PathBuf},
};

use sprag_model::scenario;
use sprag_tests::{host::Place, random::is_soak};

use super::fixture::{JAVASCRIPT, PYTHON, RUST};

/// The handlers and scenarios of one language. Paths are below `guests/workflows/scenarios`.
struct Suite {
    components: &'static [&'static str],
    /// The topics that do not apply to the language.
    excluded: &'static [&'static str],
    /// What CI runs. Every SDK also runs all topics on its test host, and in the soak.
    selection: &'static [&'static str],
    /// What CI repeats with duplicates and crashes. The soak repeats everything.
    with_faults: &'static str,
}

const JAVASCRIPT_SUITE: Suite = Suite {
    components: &[JAVASCRIPT, "workflows-javascript-sql"],
    excluded: &["rust"],
    selection: &[
        "branches",
        "cancellation",
        "determinism",
        "locks",
        "memory",
        "mistakes",
        "scripts",
        "sql",
        "steps",
        "undo",
    ],
    with_faults: "steps/sequence.toml",
};
const PYTHON_SUITE: Suite = Suite {
    components: &[PYTHON, "workflows-python-sql"],
    excluded: &["rust"],
    selection: &["determinism", "memory", "mistakes", "overlap", "scopes", "scripts", "signals", "sql", "undo"],
    with_faults: "scopes/undo-list.toml",
};
const RUST_SUITE: Suite = Suite {
    components: &[RUST],
    excluded: &["scripts"],
    selection: &[
        "calls",
        "cancellation",
        "determinism",
        "failures",
        "memory",
        "overlap",
        "plain",
        "results",
        "rust",
        "signals",
        "sql",
        "undo",
        "waits",
    ],
    with_faults: "cancellation/child.toml",
};

#[test]
fn javascript_passes_the_suite() {
    run_suite(&JAVASCRIPT_SUITE);
}

#[test]
fn python_passes_the_suite() {
    run_suite(&PYTHON_SUITE);
}

#[test]
fn rust_passes_the_suite() {
    run_suite(&RUST_SUITE);
}

#[test]
fn ci_runs_every_topic() {
    let suites = [JAVASCRIPT_SUITE, PYTHON_SUITE, RUST_SUITE];
    for topic in list_topics() {
        assert!(suites.iter().any(|suite| suite.selection.contains(&topic.as_str())), "no language runs {topic}");
    }
}

fn suite_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../guests/workflows").join(name)
}

fn scenario_path(name: &str) -> PathBuf {
    suite_path("scenarios").join(name)
}

fn list_topics() -> Vec<String> {
    let entries = fs::read_dir(suite_path("scenarios")).expect("the suite has scenarios");
    entries.map(|entry| entry.expect("the suite is readable").file_name().display().to_string()).collect()
}

fn run_suite(suite: &Suite) {
    let config = fs::read_to_string(suite_path("sprag.toml")).expect("the suite has a configuration");
    let handlers: Vec<_> = suite.components.iter().map(|name| (*name, *name)).collect();
    let place = Place::new(&config, &handlers);
    let mut without_faults = vec![generate_scenarios(&place)];
    if is_soak() {
        let mut topics = list_topics();
        topics.retain(|topic| !suite.excluded.contains(&topic.as_str()));
        run_scenarios(&place, &Vec::from_iter(topics.iter().map(|topic| scenario_path(topic))), &[]);
    } else {
        without_faults.extend(suite.selection.iter().map(|topic| scenario_path(topic)));
        run_scenarios(&place, &[scenario_path(suite.with_faults)], &[]);
    }
    run_scenarios(&place, &without_faults, &["--no-faults"]);
}

/// Returns a folder of the reference model's scenarios, named after their seeds. `SPRAG_SEED` selects and prints one.
fn generate_scenarios(place: &Place) -> PathBuf {
    let folder = place.path().join("generated");
    fs::create_dir(&folder).expect("the project is writable");
    let selected = sprag_testkit::seed();
    let count = if selected.is_some() { 1 } else { sprag_testkit::soak_rounds(7, 500) };
    let scenarios = (selected.unwrap_or(0)..).filter_map(|seed| Some((seed, scenario::generate(seed)?)));
    for (seed, text) in scenarios.take(count) {
        if selected.is_some() {
            println!("{text}");
        }
        fs::write(folder.join(format!("seed-{seed}.toml")), text).expect("the project is writable");
    }
    folder
}

/// `sprag test` fails if a scenario does, or if a path has none.
fn run_scenarios(place: &Place, paths: &[PathBuf], options: &[&str]) {
    let mut arguments = vec!["test", "--no-build", "--config", "sprag.toml"];
    arguments.extend(options);
    arguments.extend(paths.iter().map(|path| path.to_str().expect("the repository's path is UTF-8")));
    let ended = place.sprag(&arguments);
    assert_eq!(ended.code, Some(0), "{}{}", ended.stdout, ended.stderr);
}
