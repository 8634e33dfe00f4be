//! Python workflows of edition 2026 that the suite's scripts cannot express, and a deployment of a build with another
//! interpreter.

use std::{fs, path::Path};

use serde_json::json;
use sprag_tests::host::{Host, Place};

use super::fixture::{Engine, PYTHON, Project, call, deploy, finish, message, progress, start_at, until_status};

const SETS: [&str; 9] =
    ["strings", "literal", "tuples", "enums", "dataclasses", "objects", "functions", "classes", "library"];

fn build(imports: &str) -> Vec<u8> {
    let parent = tempfile::tempdir().expect("a temporary directory");
    Place::of(parent.path()).sprag(&["new", "work", "--lang", "python", "--with", imports]).done();
    let project = Place::of(&parent.path().join("work"));
    for (directory, file) in
        [("tests/workflows/python_builds", "handler.py"), ("../guests/testing", "test_cancellation_cases.py")]
    {
        let source = Path::new(env!("CARGO_MANIFEST_DIR")).join(directory).join(file);
        fs::copy(source, project.path().join(file)).expect("the source file is copied");
    }
    fs::write(project.path().join("pyproject.toml"), "[tool.sprag]\nedition = '2026'").expect("the edition is set");
    project.sprag(&["build", "--update-sdk"]).done();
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

fn a_fan_out_of_closures_names_its_loop_variable(host: &Host) {
    let error = call(host, "fan-out", &json!({ "closures": ["a", "b", "c"] }), "50s").json.to_string();
    // The two steps with an outdated value run in parallel, so either can fail first.
    let names = |step| error.contains(&format!("rebound-variable: step pay {step}: the variable `account`"));
    assert!(names("a") || names("b"), "{error}");
}

fn a_cancelled_workflow_runs_only_its_compensation(host: &Host) {
    let cases = call(host, "cases", &json!({}), "50s").ok();
    for (name, steps) in cases.as_object().expect("the steps of each case") {
        let start = message(name, "Script", json!({ "cancel": name }));
        host.send("work", &[start, message(name, "sprag.CancelWorkflow", json!({}))]);
        until_status(host, name, "cancelled");
        assert_eq!(progress(host, name)["status"], *steps, "{name}");
    }
}

mod variants {
    use super::*;

    #[test]
    fn on_both_engines() {
        // Each set of imports has an interpreter of its own.
        let first = build("state,config,http");
        let second = build("sql,config");
        for (engine, database) in [(Engine::Embedded, "embedded"), (Engine::Postgres, "db")] {
            let project = Project::new(engine, PYTHON, "");
            project.configure("grant = [", &format!("grant = ['sql:{database}', "));
            fs::remove_file(project.handler("work")).unwrap();
            fs::write(project.handler("work"), &first).unwrap();
            let host = project.run();
            sets_keep_their_order_across_a_deployment(&project, &host, &second);
            a_fan_out_of_closures_names_its_loop_variable(&host);
            a_cancelled_workflow_runs_only_its_compensation(&host);
        }
    }
}
