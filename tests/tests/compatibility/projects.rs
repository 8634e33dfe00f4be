//! Projects of 0.5.0 still build, and their workflows behave as its manual says. `journals.py` describes them.
//!
//! - The language's own race works, and a receive that has lost one takes no signal.
//! - A cancellation is raised once, so a later step runs without `cancellable: false`.
//!
//! Sessions named `old-…` were started by 0.5.0, and continue on the rebuilt component.

use std::{env, fs, path::Path};

use serde_json::json;
use sprag_tests::host::{Ended, Host, PATIENCE, Place, until};

use super::{fixtures::Release, workflows::wait_for_status};

const HOUR_MS: u64 = 3_600_000;

fn build(place: &Place, flags: &[&str]) {
    let mut command = place.command(&["build", "approval", "--out", "handlers"]);
    if env::var_os("SPRAG_TOOLS").is_none() {
        command.env("SPRAG_TOOLS", Path::new(env!("CARGO_MANIFEST_DIR")).join("../.work/tools"));
    }
    command.args(flags);
    Ended::of(command).done();
}

fn wait_for_steps(host: &Host, session: &str, steps: &[&str]) {
    until(&format!("{session} has run the steps {steps:?}"), PATIENCE, || {
        let key = host.items(&format!("/api/state?endpoint=approval&prefix={session}")).pop()?;
        let logged: Vec<String> = serde_json::from_str(key["preview"].as_str().expect("text")).expect("a list");
        (logged == steps).then_some(())
    });
}

/// Waits until the workflow has run `steps` and is in its race.
fn wait_for_race(host: &Host, session: &str, steps: &[&str]) {
    wait_for_steps(host, session, steps);
    let waiting = format!("/api/workflows?session={session}&waiting_for=Approved");
    until(&format!("{session} waits for its approval"), PATIENCE, || host.items(&waiting).pop());
}

fn approve(host: &Host, session: &str, earlier_steps: &[&str]) {
    wait_for_race(host, session, earlier_steps);
    host.send("approval", &[json!({ "session": session, "type": "Approved", "body": "\"legal\"" })]);
    assert_eq!(wait_for_status(host, session, "completed")["output"]["text"], "\"legal\"", "{session}");
    wait_for_steps(host, session, &[earlier_steps, &["ship"]].concat());
}

fn cancel(host: &Host, session: &str) {
    wait_for_race(host, session, &["reserve"]);
    host.send("approval", &[json!({ "session": session, "type": "sprag.CancelWorkflow", "body": {} })]);
    wait_for_status(host, session, "cancelled");
    wait_for_steps(host, session, &["reserve", "release"]);
}

/// Top-level code that fails unless PBKDF2 gives the result of RFC 6070.
const DERIVE_IN_JAVASCRIPT: &str = r#"
import { pbkdf2Sync } from "node:crypto";
const derivedKey = pbkdf2Sync("password", "salt", 2, 20, "sha1").toString("hex");
if (derivedKey !== "ea6c014dc72d6f8ccd1ed92ace1d41f0d8de8957") throw new Error(derivedKey);
"#;
const DERIVE_IN_PYTHON: &str = r#"
import hashlib
assert hashlib.pbkdf2_hmac("sha1", b"password", b"salt", 2).hex() == "ea6c014dc72d6f8ccd1ed92ace1d41f0d8de8957"
"#;

fn build_and_run(language: &str, flags: &[&str]) {
    let place = Release::V0_5.unpack_project(language);
    // Key derivation needs an interface that the project's contract lacks.
    for (name, addition) in [("handler.js", DERIVE_IN_JAVASCRIPT), ("handler.py", DERIVE_IN_PYTHON)] {
        let file = place.path().join("approval").join(name);
        if file.exists() {
            let source = fs::read_to_string(&file).expect("the handler is readable");
            fs::write(&file, source + addition).expect("the handler is writable");
        }
    }
    build(&place, flags);
    let host = place.run();
    let new_workflows = [
        ("new-approved", json!([HOUR_MS])),
        ("new-reminded", json!([1, HOUR_MS])),
        ("new-cancelled", json!([HOUR_MS])),
    ];
    for (session, rounds) in new_workflows {
        host.send("approval", &[json!({ "session": session, "type": "Order", "body": rounds })]);
    }
    // The new workflows come first, because they wait until the rebuilt component is stored. The old ones need that.
    for age in ["new", "old"] {
        approve(&host, &format!("{age}-approved"), &["reserve"]);
        approve(&host, &format!("{age}-reminded"), &["reserve", "remind"]);
        cancel(&host, &format!("{age}-cancelled"));
    }
}

mod builds {
    use super::*;

    #[test]
    fn a_0_5_0_rust_project_runs_with_its_own_sdk() {
        build_and_run("rust", &[]);
    }

    #[test]
    fn a_0_5_0_rust_project_runs_with_the_updated_sdk() {
        build_and_run("rust", &["--update-sdk"]);
    }

    #[test]
    fn a_0_5_0_javascript_project_runs_with_its_own_sdk() {
        build_and_run("javascript", &[]);
    }

    #[test]
    fn a_0_5_0_javascript_project_runs_with_the_updated_sdk() {
        build_and_run("javascript", &["--update-sdk"]);
    }

    #[test]
    fn a_0_5_0_python_project_runs_with_its_own_sdk() {
        build_and_run("python", &[]);
    }

    #[test]
    fn a_0_5_0_python_project_runs_with_the_updated_sdk() {
        build_and_run("python", &["--update-sdk"]);
    }
}
