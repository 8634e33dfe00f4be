//! Runs the shared scenarios on the SDK's test host, so that it follows the same rules as the real host.

mod matching;
mod runner;

use std::fs;
use std::panic::catch_unwind;
use std::path::{Path, PathBuf};

use serde_json::Value;
use sprag_handler::testing::SqlResult;

/// A test is native code, in which `HashSet` and `rand` get their seeds from the operating system.
const NEEDS_COMPONENT: [&str; 2] = ["determinism/hash-order.toml", "determinism/random-numbers.toml"];

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios")
}

fn list_scenarios(edition: &str) -> Vec<PathBuf> {
    let topics = ["both", edition].into_iter().flat_map(|folder| fs::read_dir(root().join(folder)).unwrap());
    let directories = topics.map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = directories.flat_map(|it| fs::read_dir(it).unwrap()).map(|it| it.unwrap().path()).collect();
    files.sort();
    files
}

/// `sprag` checks the expectations, with the effects that the test host reports.
#[test]
fn edition_2027_passes_the_shared_scenarios() {
    let mut files = list_scenarios("2027");
    files.retain(|file| !file.parent().unwrap().ends_with("scripts"));
    files.retain(|file| !NEEDS_COMPONENT.iter().any(|name| file.ends_with(name)));
    run_all(&files, |file, scenario| {
        let mut host = runner::create_host(scenario);
        host.edition = 2027;
        host.sql(|_| SqlResult::Changed(1));
        host.__run_scenario(file, &root().join("../sprag.toml"));
    });
}

#[test]
fn edition_2026_passes_the_shared_scenarios() {
    let root = root();
    let mut files = list_scenarios("2026");
    let skips: Value = toml::from_str(&fs::read_to_string(root.join("../skipped-scenarios.toml")).unwrap()).unwrap();
    for skip in skips["skip"].as_array().unwrap() {
        if !skip["languages"].as_array().unwrap().contains(&Value::from("rust")) {
            continue;
        }
        let reason = skip["reason"].as_str().unwrap();
        for name in skip["scenarios"].as_array().unwrap() {
            let name = name.as_str().unwrap();
            let position = files.iter().position(|file| file.ends_with(format!("{name}.toml")));
            files.remove(position.unwrap_or_else(|| panic!("{name} is listed as skipped, but does not exist")));
            println!("skipping {name}: {reason}");
        }
    }
    run_all(&files, |_, scenario| runner::run(scenario));
}

fn run_all(files: &[PathBuf], run: fn(&Path, &Value)) {
    assert!(!files.is_empty());
    let mut failed = Vec::new();
    for file in files {
        let name = file.strip_prefix(root()).unwrap();
        println!("running {}", name.display());
        let scenario: Value = toml::from_str(&fs::read_to_string(file).unwrap()).unwrap();
        if catch_unwind(|| run(file, &scenario)).is_err() {
            failed.push(name);
        }
    }
    assert!(failed.is_empty(), "these scenarios failed: {failed:#?}");
}
