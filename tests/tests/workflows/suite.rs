//! Runs the scenarios in `guests/workflows`, and generated ones, against the handlers of each SDK.

use std::{
    fs,
    path::{Path, PathBuf},
};

use sprag_model::scenario;
use sprag_tests::{host::Place, random::is_soak};

use super::fixture::{JAVASCRIPT, JAVASCRIPT_2027, PYTHON, PYTHON_2027, RUST, RUST_2027};

/// One language in one edition. Paths are below `guests/workflows/scenarios`.
struct Suite {
    components: &'static [&'static str],
    edition: &'static str,
    /// The topics that do not apply to the language.
    excluded: &'static [&'static str],
    /// What CI runs. Every SDK also runs all topics on its test host, and in the soak.
    selection: &'static [&'static str],
    /// What CI repeats with duplicates and crashes. The soak repeats everything.
    with_faults: Option<&'static str>,
}

const JAVASCRIPT_2026_SUITE: Suite = Suite {
    components: &[JAVASCRIPT, "workflows-javascript-sql"],
    edition: "2026",
    excluded: &[],
    selection: &["2026/cancellation", "both/sql"],
    with_faults: None,
};
const PYTHON_2026_SUITE: Suite = Suite {
    components: &[PYTHON, "workflows-python-sql"],
    edition: "2026",
    excluded: &[],
    selection: &["2026/determinism", "2026/overlap", "2026/signals", "both/sql"],
    with_faults: None,
};
const RUST_2026_SUITE: Suite = Suite {
    components: &[RUST],
    edition: "2026",
    excluded: &[],
    selection: &["2026/calls", "2026/waits", "both/determinism"],
    with_faults: None,
};
const JAVASCRIPT_2027_SUITE: Suite = Suite {
    components: &[JAVASCRIPT_2027],
    edition: "2027",
    excluded: &["2027/rust", "both/sql"],
    selection: &[
        "2027/branches",
        "2027/cancellation",
        "2027/locks",
        "2027/memory",
        "2027/scripts",
        "both/determinism",
        "both/mistakes",
        "both/steps",
    ],
    with_faults: Some("both/steps/sequence.toml"),
};
const PYTHON_2027_SUITE: Suite = Suite {
    components: &[PYTHON_2027],
    edition: "2027",
    excluded: &["2027/rust", "both/sql"],
    selection: &["2027/memory", "2027/scopes", "2027/scripts", "both/determinism", "both/mistakes", "both/signals"],
    with_faults: Some("2027/scopes/undo-list.toml"),
};
const RUST_2027_SUITE: Suite = Suite {
    components: &[RUST_2027],
    edition: "2027",
    excluded: &["2027/scripts"],
    selection: &[
        "2027/calls",
        "2027/failures",
        "2027/memory",
        "2027/rust",
        "2027/signals",
        "both/calls",
        "both/cancellation",
        "both/overlap",
        "both/plain",
        "both/results",
        "both/sql",
        "both/waits",
    ],
    with_faults: Some("2027/cancellation/child.toml"),
};

#[test]
fn javascript_passes_the_suite() {
    run_suite(&JAVASCRIPT_2027_SUITE);
}

#[test]
fn python_passes_the_suite() {
    run_suite(&PYTHON_2027_SUITE);
}

#[test]
fn rust_passes_the_suite() {
    run_suite(&RUST_2027_SUITE);
}

#[test]
fn javascript_passes_the_suite_of_2026() {
    run_suite(&JAVASCRIPT_2026_SUITE);
}

#[test]
fn python_passes_the_suite_of_2026() {
    run_suite(&PYTHON_2026_SUITE);
}

#[test]
fn rust_passes_the_suite_of_2026() {
    run_suite(&RUST_2026_SUITE);
}

#[test]
fn ci_runs_every_topic() {
    let suites = [
        JAVASCRIPT_2026_SUITE,
        PYTHON_2026_SUITE,
        RUST_2026_SUITE,
        JAVASCRIPT_2027_SUITE,
        PYTHON_2027_SUITE,
        RUST_2027_SUITE,
    ];
    for topic in list_topics(&["both", "2026", "2027"]) {
        assert!(suites.iter().any(|suite| suite.selection.contains(&topic.as_str())), "no language runs {topic}");
    }
}

fn suite_path(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../guests/workflows").join(name)
}

fn scenario_path(name: &str) -> PathBuf {
    suite_path("scenarios").join(name)
}

fn list_topics(folders: &[&str]) -> Vec<String> {
    let mut topics = Vec::new();
    for folder in folders {
        for entry in fs::read_dir(scenario_path(folder)).expect("the suite has scenarios") {
            topics.push(format!("{folder}/{}", entry.expect("the suite is readable").file_name().display()));
        }
    }
    topics
}

fn run_suite(suite: &Suite) {
    let config = fs::read_to_string(suite_path("sprag.toml")).expect("the suite has a configuration");
    let handlers: Vec<_> = suite.components.iter().map(|name| (*name, *name)).collect();
    let place = Place::new(&config, &handlers);
    let mut without_faults = vec![generate_scenarios(&place, suite.edition)];
    if is_soak() {
        let mut topics = list_topics(&["both", suite.edition]);
        topics.retain(|topic| !suite.excluded.contains(&topic.as_str()));
        run_scenarios(&place, &Vec::from_iter(topics.iter().map(|topic| scenario_path(topic))), &[]);
    } else {
        without_faults.extend(suite.selection.iter().map(|topic| scenario_path(topic)));
        if let Some(scenario) = suite.with_faults {
            run_scenarios(&place, &[scenario_path(scenario)], &[]);
        }
    }
    run_scenarios(&place, &without_faults, &["--no-faults"]);
}

/// Returns a folder of the reference model's scenarios, named after their seeds. `SPRAG_SEED` selects and prints one.
fn generate_scenarios(place: &Place, edition: &str) -> PathBuf {
    let folder = place.path().join("generated");
    fs::create_dir(&folder).expect("the project is writable");
    let selected = sprag_testkit::seed();
    let is_current = edition == "2027";
    let in_ci = if is_current { 7 } else { 3 };
    let generate = if is_current { scenario::generate_2027 } else { scenario::generate };
    let count = if selected.is_some() { 1 } else { sprag_testkit::soak_rounds(in_ci, 500) };
    let scenarios = (selected.unwrap_or(0)..).filter_map(|seed| Some((seed, generate(seed)?)));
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
