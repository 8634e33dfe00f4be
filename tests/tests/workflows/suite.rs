//! Runs the scenarios in `guests/workflows`, and generated ones, against the handlers of each SDK.

use std::{
    fs,
    path::{Path, PathBuf},
};

use sprag_tests::{host::Place, random::is_soak};

/// CI runs each of these folders in one language. Every SDK also runs them on its test host, and in the soak.
const DIVIDED: [&str; 5] = ["calls", "cancellation", "results", "signals", "waits"];

#[test]
fn javascript_passes_the_suite() {
    run_suite(&["workflows-javascript", "workflows-javascript-sql"], &["cancellation"], "steps/sequence.toml");
}

#[test]
fn python_passes_the_suite() {
    run_suite(&["workflows-python", "workflows-python-sql"], &["signals"], "steps/sequence.toml");
}

#[test]
fn rust_passes_the_suite() {
    run_suite(&["workflows-rust"], &["calls", "results", "waits"], "cancellation/child.toml");
}

/// CI repeats the scenario `with_faults` with duplicates and crashes. The soak repeats all of them.
fn run_suite(components: &[&str], own_folders: &[&str], with_faults: &str) {
    let suite = Path::new(env!("CARGO_MANIFEST_DIR")).join("../guests/workflows");
    let config = fs::read_to_string(suite.join("sprag.toml")).expect("the suite has a configuration");
    let handlers: Vec<_> = components.iter().map(|name| (*name, *name)).collect();
    let place = Place::new(&config, &handlers);
    let scenarios = suite.join("scenarios");
    let generated = generate_scenarios(&place);
    if is_soak() {
        run_scenarios(&place, &[scenarios], &[]);
        run_scenarios(&place, &[generated], &["--no-faults"]);
        return;
    }
    run_scenarios(&place, &[scenarios.join(with_faults)], &[]);
    let mut folders = vec![generated];
    for entry in fs::read_dir(scenarios).expect("the suite has scenarios") {
        let folder = entry.expect("the suite is readable").path();
        let is_among = |names: &[&str]| names.iter().any(|name| folder.ends_with(name));
        if is_among(own_folders) || !is_among(&DIVIDED) {
            folders.push(folder);
        }
    }
    run_scenarios(&place, &folders, &["--no-faults"]);
}

/// Returns a folder of the reference model's scenarios, named after their seeds. `SPRAG_SEED` selects and prints one.
fn generate_scenarios(place: &Place) -> PathBuf {
    let folder = place.path().join("generated");
    fs::create_dir(&folder).expect("the project is writable");
    let selected = sprag_testkit::seed();
    let count = if selected.is_some() { 1 } else { sprag_testkit::soak_rounds(10, 500) };
    let scenarios = (selected.unwrap_or(0)..).filter_map(|seed| Some((seed, sprag_model::scenario::generate(seed)?)));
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
