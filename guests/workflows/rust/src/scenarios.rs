//! Runs the shared scenarios on the SDK's test host, so that it follows the same rules as the real host.

mod matching;
mod runner;

use std::fs;
use std::panic::catch_unwind;
use std::path::Path;

use serde_json::Value;

#[test]
fn the_test_host_passes_the_shared_scenarios() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios");
    let topics = ["both", "2026"].into_iter().flat_map(|edition| fs::read_dir(root.join(edition)).unwrap());
    let directories = topics.map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = directories.flat_map(|it| fs::read_dir(it).unwrap()).map(|it| it.unwrap().path()).collect();
    files.sort();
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
    assert!(!files.is_empty());
    let mut failed = Vec::new();
    for file in &files {
        let name = file.strip_prefix(&root).unwrap();
        println!("running {}", name.display());
        let scenario: Value = toml::from_str(&fs::read_to_string(file).unwrap()).unwrap();
        if catch_unwind(|| runner::run(&scenario)).is_err() {
            failed.push(name);
        }
    }
    assert!(failed.is_empty(), "these scenarios failed: {failed:#?}");
}
