//! Runs the shared scenarios on the SDK's test host, so that it follows the same rules as the real host.

mod matching;
mod runner;

use std::fs;
use std::panic::catch_unwind;
use std::path::Path;

use serde_json::Value;

/// Scenarios of behaviour that the test host does not have, by reason.
const INAPPLICABLE: &[(&str, &[&str])] = &[
    (
        "a callee is a stub, whose failed event is neither dismissed nor cancelled",
        &[
            "calls/child-fails-at-the-start",
            "calls/child-is-nondeterministic",
            "calls/dead-lettered",
            "calls/child-fails-to-compensate",
            "calls/failed-child",
            "calls/failed-grandchild",
            "calls/failed-handler",
            "calls/same-child-twice",
            "calls/settled-child-is-caught",
            "cancellation/failed-parent-and-child",
        ],
    ),
    ("it has no queues", &["calls/no-destination", "plain/reply-address"]),
    (
        "it neither redelivers nor retries an event",
        &["calls/transient-handler", "plain/delivery-count", "steps/failed-event-continues"],
    ),
    ("it has no database", &["sql/failed-step", "sql/failed-try"]),
    ("kept signals do not expire", &["signals/never-started"]),
    ("native code gets its random numbers from the machine", &["determinism/hash-order", "determinism/random-numbers"]),
    ("the function never continues in the run that tried a step", &["determinism/variable-set-in-a-step"]),
];

#[test]
fn the_test_host_passes_the_shared_scenarios() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../scenarios");
    let directories = fs::read_dir(&root).unwrap().map(|entry| entry.unwrap().path());
    let mut files: Vec<_> = directories.flat_map(|it| fs::read_dir(it).unwrap()).map(|it| it.unwrap().path()).collect();
    files.sort();
    for (reason, names) in INAPPLICABLE {
        for name in *names {
            let position = files.iter().position(|file| *file == root.join(name).with_extension("toml"));
            files.remove(position.unwrap_or_else(|| panic!("{name} is listed as inapplicable, but does not exist")));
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
