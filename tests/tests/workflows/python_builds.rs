//! Python's sets keep their order when a workflow moves to a build with another interpreter.

use std::{fs, path::Path};

use serde_json::json;
use sprag_tests::host::{Host, Place};

use super::fixture::{Engine, PYTHON, Project, deploy, finish, start_at};

const SETS: [&str; 9] =
    ["strings", "literal", "tuples", "enums", "dataclasses", "objects", "functions", "classes", "library"];

/// A world with a WASI package of its own needs its own interpreter.
const OWN_WASI: &str = "package wasi:random@0.2.0; interface insecure { get-insecure-random-u64: func() -> u64; }";

fn build(imports: &str, has_own_interpreter: bool) -> Vec<u8> {
    let parent = tempfile::tempdir().expect("a temporary directory");
    Place::of(parent.path()).sprag(&["new", "work", "--lang", "python", "--with", imports]).done();
    let project = Place::of(&parent.path().join("work"));
    let source = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/workflows/python_builds/handler.py");
    fs::copy(source, project.path().join("handler.py")).expect("the source file is copied");
    if has_own_interpreter {
        fs::write(project.path().join("wit/deps/random.wit"), OWN_WASI).expect("the package is written");
    }
    project.sprag(&["build"]).done();
    fs::read(project.handler("work")).expect("the build has written the component")
}

fn sets_keep_their_order_across_a_deployment(project: &Project, host: &Host, component: &[u8]) {
    for name in SETS {
        start_at(host, name, &json!({ "set": name }), "receive Go");
    }
    start_at(host, "arguments", &json!({ "arguments": true }), "receive Go");
    let report = deploy(project, component, &[]).done().stdout;
    assert!(report.contains("running workflows: 10 move to this version"), "{report}");
    for name in SETS {
        let pairs: Vec<(String, String)> = serde_json::from_value(finish(host, name)).expect("a list of pairs");
        assert_eq!(pairs.len(), 8, "{name}");
        assert!(pairs.iter().all(|(member, paid)| member == paid), "{name}: {pairs:?}");
    }
    assert_eq!(finish(host, "arguments"), json!([8, "lamp", "arguments"]));
}

mod variants {
    use super::*;

    #[test]
    fn on_both_engines() {
        let first = build("state,config,http", false);
        let second = build("sql,config", true);
        for (engine, database) in [(Engine::Embedded, "embedded"), (Engine::Postgres, "db")] {
            let project = Project::new(engine, PYTHON, "");
            project.configure("grant = [", &format!("grant = ['sql:{database}', "));
            fs::remove_file(project.handler("work")).unwrap();
            fs::write(project.handler("work"), &first).unwrap();
            let host = project.run();
            sets_keep_their_order_across_a_deployment(&project, &host, &second);
        }
    }
}
