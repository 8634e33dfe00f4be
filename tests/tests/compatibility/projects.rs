//! Source projects of earlier releases, each with its own copy of the SDK.
//!
//! Release 0.6.0 has recorded the project `checkout` in both editions. Release 0.5.0 has recorded `approval`, together
//! with three running workflows. Those take a list of durations in milliseconds. After the step `reserve`, they race
//! the signal `Approved` against each duration in turn:
//!
//! - If the signal wins, the workflow runs `ship`, and returns the signal's body.
//! - If the timer wins, it runs `remind`, and starts the next round.
//! - If it is cancelled, it runs `release`, which the recorded source does not shield.

use std::{collections::BTreeMap, env, fs, path::Path};

use serde_json::json;
use sprag_tests::host::{Ended, Host, PATIENCE, Place, until};

use super::{
    fixtures::{Release, fixture, read},
    upgrading::{apply, report, sessions_with},
    workflows::{approve, provider::Provider, wait_for_status},
};

#[derive(Clone, Copy)]
struct Language {
    name: &'static str,
    source: &'static str,
    manifest: &'static str,
    /// A part of the manifest, and its replacement with the entry that the build asks for.
    entry: [&'static str; 2],
}

const RUST: Language = Language {
    name: "rust",
    source: "src/lib.rs",
    manifest: "Cargo.toml",
    entry: ["[package.metadata.sprag]", "[package.metadata.sprag]\nedition = \"2027\""],
};
const JAVASCRIPT: Language = Language {
    name: "javascript",
    source: "handler.js",
    manifest: "package.json",
    entry: ["\"main\":", "\"sprag\": { \"edition\": \"2027\" },\n  \"main\":"],
};
const PYTHON: Language = Language {
    name: "python",
    source: "handler.py",
    manifest: "pyproject.toml",
    entry: ["[tool.sprag]", "[tool.sprag]\nedition = \"2027\""],
};

fn unpack(release: Release, language: Language) -> Place {
    let place = Place::new(&read(&fixture("workflows.toml")), &[]);
    release.unpack_projects(language.name, &place);
    place
}

fn build(place: &Place, project: &str, flags: &[&str]) -> Ended {
    let mut command = place.command(&["build", project, "--out", "handlers"]);
    if env::var_os("SPRAG_TOOLS").is_none() {
        command.env("SPRAG_TOOLS", Path::new(env!("CARGO_MANIFEST_DIR")).join("../.work/tools"));
    }
    command.args(flags);
    Ended::of(command)
}

fn read_tree(directory: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).expect("a directory") {
        let path = entry.expect("a readable directory").path();
        if path.is_dir() {
            files.extend(read_tree(&path));
        } else {
            files.insert(path.display().to_string(), fs::read(&path).expect("a readable file"));
        }
    }
    files
}

#[test]
fn a_project_without_the_entry_is_neither_built_nor_updated() {
    for (release, project) in [(Release::V0_5, "approval"), (Release::V0_6, "2026/checkout")] {
        for language in [RUST, JAVASCRIPT, PYTHON] {
            let place = unpack(release, language);
            let before = read_tree(place.path());
            for flags in [&[][..], &["--update-sdk"]] {
                let refused = build(&place, project, flags);
                let has_steps = ["shield", "2027", language.manifest].iter().all(|it| refused.stderr.contains(it));
                assert!(refused.code != Some(0) && has_steps, "{refused:?}");
            }
            assert!(read_tree(place.path()) == before, "the {} project of {release:?} has changed", language.name);
        }
    }
}

/// A workflow completes, and a cancelled one runs its refund.
fn check_checkout(place: &Place) {
    let provider = Provider::start(place);
    let host = place.run();
    for session in ["shipped", "refunded"] {
        host.send("checkout", &[json!({ "session": session, "type": "Checkout", "body": ["refundable", "ship"] })]);
        wait_for_receive(&host, session);
    }
    approve(&host, "shipped");
    assert_eq!(wait_for_status(&host, "shipped", "completed")["output"]["text"], r#"["approved","new ship"]"#);
    host.send("checkout", &[json!({ "session": "refunded", "type": "sprag.CancelWorkflow", "body": {} })]);
    wait_for_status(&host, "refunded", "cancelled");
    let steps = Vec::from_iter(provider.requests().into_iter().map(|(step, _)| step));
    assert_eq!(steps, ["shipped/ship", "refunded/refund"]);
}

fn wait_for_receive(host: &Host, session: &str) {
    let waiting = format!("/api/workflows?session={session}&waiting_for=Approved");
    until(&format!("{session} waits for its approval"), PATIENCE, || host.items(&waiting).pop());
}

fn build_edition_2027(language: Language, flags: &[&str]) {
    let place = unpack(Release::V0_6, language);
    build(&place, "2027/checkout", flags).done();
    check_checkout(&place);
}

fn add_entry(place: &Place, project: &str, language: Language) {
    let manifest = place.path().join(project).join(language.manifest);
    let [part, with_entry] = language.entry;
    // A project of 0.5.0 has no TOML table for the entry, and in Python no manifest.
    let text = if manifest.exists() { read(&manifest) } else { String::new() };
    let text = if text.contains(part) { text.replacen(part, with_entry, 1) } else { format!("{text}\n{with_entry}\n") };
    fs::write(manifest, text).expect("a writable directory");
}

/// The source of edition 2027 differs only in its shield.
fn upgrade_edition_2026(language: Language) {
    let place = unpack(Release::V0_6, language);
    let source = |edition: &str| place.path().join(edition).join("checkout").join(language.source);
    fs::copy(source("2027"), source("2026")).expect("a writable directory");
    add_entry(&place, "2026/checkout", language);
    build(&place, "2026/checkout", &["--update-sdk"]).done();
    check_checkout(&place);
}

fn wait_for_steps(host: &Host, session: &str, steps: &[&str]) {
    until(&format!("{session} has run the steps {steps:?}"), PATIENCE, || {
        let key = host.items(&format!("/api/state?endpoint=approval&prefix={session}")).pop()?;
        let logged: Vec<String> = serde_json::from_str(key["preview"].as_str().expect("text")).expect("a list");
        (logged == steps).then_some(())
    });
}

/// `tests/compatibility/approval` has the sources with a shield, and without the races of JavaScript and Python.
fn upgrade_0_5_0(language: Language) {
    let place = unpack(Release::V0_5, language);
    let source = place.path().join("approval").join(language.source);
    let corrected = fixture("approval").join(source.file_name().expect("a file"));
    fs::copy(corrected, source).expect("a writable directory");
    add_entry(&place, "approval", language);
    build(&place, "approval", &["--update-sdk"]).done();

    // In this workflow, a receive has already lost a race.
    let report = report(&place);
    assert_eq!(sessions_with(&report, "needs-review"), ["old-reminded"], "{report:#}");
    assert_eq!(sessions_with(&report, "continues"), ["old-approved", "old-cancelled"], "{report:#}");
    apply(&place, &["--hold"]);

    let host = place.run();
    wait_for_status(&host, "old-reminded", "failed");
    place.sprag(&["workflows", "retry", "--session", "old-reminded", "--yes"]).done();
    for (session, steps) in
        [("old-approved", &["reserve", "ship"][..]), ("old-reminded", &["reserve", "remind", "ship"])]
    {
        host.send("approval", &[json!({ "session": session, "type": "Approved", "body": "\"legal\"" })]);
        assert_eq!(wait_for_status(&host, session, "completed")["output"]["text"], "\"legal\"", "{session}");
        wait_for_steps(&host, session, steps);
    }
    host.send("approval", &[json!({ "session": "old-cancelled", "type": "sprag.CancelWorkflow", "body": {} })]);
    wait_for_status(&host, "old-cancelled", "cancelled");
    wait_for_steps(&host, "old-cancelled", &["reserve", "release"]);
}

mod builds {
    use super::*;

    #[test]
    fn a_0_6_0_rust_project_runs_with_its_own_sdk() {
        build_edition_2027(RUST, &[]);
    }

    #[test]
    fn a_0_6_0_javascript_project_runs_with_its_own_sdk() {
        build_edition_2027(JAVASCRIPT, &[]);
    }

    #[test]
    fn a_0_6_0_python_project_runs_with_its_own_sdk() {
        build_edition_2027(PYTHON, &[]);
    }

    #[test]
    fn a_0_5_0_rust_project_resumes_after_the_upgrade_steps() {
        upgrade_0_5_0(RUST);
    }

    #[test]
    fn a_0_5_0_javascript_project_resumes_after_the_upgrade_steps() {
        upgrade_0_5_0(JAVASCRIPT);
    }

    #[test]
    fn a_0_5_0_python_project_resumes_after_the_upgrade_steps() {
        upgrade_0_5_0(PYTHON);
    }

    mod variants {
        use super::*;

        #[test]
        fn a_0_6_0_rust_project_runs_with_the_updated_sdk() {
            build_edition_2027(RUST, &["--update-sdk"]);
        }

        #[test]
        fn a_0_6_0_javascript_project_runs_with_the_updated_sdk() {
            build_edition_2027(JAVASCRIPT, &["--update-sdk"]);
        }

        #[test]
        fn a_0_6_0_python_project_runs_with_the_updated_sdk() {
            build_edition_2027(PYTHON, &["--update-sdk"]);
        }

        #[test]
        fn a_0_6_0_rust_project_without_the_entry_runs_after_the_upgrade_steps() {
            upgrade_edition_2026(RUST);
        }

        #[test]
        fn a_0_6_0_javascript_project_without_the_entry_runs_after_the_upgrade_steps() {
            upgrade_edition_2026(JAVASCRIPT);
        }

        #[test]
        fn a_0_6_0_python_project_without_the_entry_runs_after_the_upgrade_steps() {
            upgrade_edition_2026(PYTHON);
        }
    }
}
