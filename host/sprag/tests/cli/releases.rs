//! The output of `sprag deploy`, `rollback`, `promote` and `handlers history`, and their bad input.

use std::{fs, io::Write as _, path::Path};

use tempfile::TempDir;

use crate::support::{Host, Said, refused, sprag};

const CONFIG: &str = "[[queue]]\nname = 'work'\nrequires_session = false\n\
                      [[endpoint]]\nname = 'work'\nsource.queue = 'work'\ninbox = false\nhandlers = ['pay']\n\
                      [handler.pay]\ngrant = ['state']\n";

fn guest(name: &str) -> String {
    format!("{}/../../guests/out/test-{name}.wasm", env!("CARGO_MANIFEST_DIR"))
}

fn directory_with(files: &[(&str, &str)]) -> TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    for (name, content) in files {
        let file = directory.path().join(name);
        fs::create_dir_all(file.parent().expect("a parent")).expect("a directory");
        fs::write(file, content).expect("a file");
    }
    directory
}

fn run(directory: &Path, line: &str) -> Said {
    sprag(directory, &Vec::from_iter(line.split(' ')))
}

#[track_caller]
fn assert_prints(said: &Said, parts: &[&str]) {
    assert_eq!(said.exit, 0, "{said:?}");
    for part in parts {
        assert!(said.out.contains(part) || said.err.contains(part), "{part:?} is missing: {said:?}");
    }
}

#[test]
fn bad_deployments_are_rejected_before_a_host_is_contacted() {
    let header = "\0asm";
    let directory = directory_with(&[
        ("empty/.hidden.wasm", header),
        ("empty/notes.txt", header),
        ("a/pay.wasm", header),
        ("a/ship.wasm", header),
        ("b/pay.wasm", header),
        ("x,y.wasm", header),
        ("text.wasm", "text"),
    ]);
    for (name, size) in [("huge", (256 << 20) + 1), ("half-1", 256 << 20), ("half-2", 256 << 20)] {
        let mut file = fs::File::create(directory.path().join(format!("{name}.wasm"))).unwrap();
        file.write_all(header.as_bytes()).unwrap();
        file.set_len(size).unwrap();
    }
    for (arguments, error) in [
        ("empty", "empty has no .wasm files"),
        ("absent.wasm", "cannot read absent.wasm"),
        ("text.wasm", "text.wasm is not a WebAssembly component"),
        ("a --name pay", "--name needs a single component, but there are 2"),
        ("a b", "a/pay.wasm and b/pay.wasm are both the handler pay"),
        ("x,y.wasm", "without commas"),
        ("huge.wasm", "256 MiB"),
        ("b half-1.wasm half-2.wasm", "512 MiB per deployment"),
        ("b --canary 0.1", "not a percentage such as 10%"),
        ("b --canary 10% --shadow", "cannot be used with"),
    ] {
        refused(&run(directory.path(), &format!("deploy {arguments}")), 2, &[error]);
    }
    refused(&run(directory.path(), "deploy b --config absent.toml"), 78, &["absent.toml"]);
}

#[test]
fn each_step_of_a_release_prints_its_effect_and_the_next_command() {
    let host = Host::in_folder(directory_with(&[("sprag.toml", CONFIG)]));
    let first = host.run(&["deploy", &guest("noop"), "--name", "pay", "--label", "one\u{1b}[2J\ntwo"]);
    assert_prints(&first, &["pay: version 1 (", ") is live", "pay: version 1 serves on "]);

    let shadow = host.run(&["deploy", &guest("ledger"), "--name", "pay", "--shadow"]);
    assert_prints(&shadow, &["is on trial as a shadow; version 1 stays live", "`sprag handlers shadow pay`"]);
    let run = |line| run(host.folder.path(), line);
    assert_prints(&run("handlers shadow pay"), &["shadow trial of version 2", "no message has been compared yet"]);
    assert_prints(&run("handlers"), &["TRIAL", "shadow"]);
    assert_prints(&run("promote pay"), &["replaces version 1", "to undo: `sprag rollback pay`"]);
    assert_prints(&run("handlers history pay"), &["inactive  one [2J two", "live", "current"]);
    refused(&run("promote pay"), 1, &["pay"]);

    let rollback = run("rollback pay --json");
    assert_eq!((rollback.exit, rollback.err.as_str()), (0, ""));
    assert_eq!(rollback.json()["handlers"][0]["version"], 1);
    assert_eq!(run("handlers history pay --json").json()["hosts"][0]["version"], 1);
    refused(&run("handlers history absent"), 1, &["absent", "SPR0201"]);
}

#[test]
fn ci_deploys_with_an_address_and_a_token_but_no_secrets() {
    let host = Host::in_folder(directory_with(&[("sprag.toml", CONFIG)]));
    let file: serde_json::Value =
        serde_json::from_slice(&fs::read(host.path().join(".sprag/host.json")).unwrap()).unwrap();
    let checkout = directory_with(&[("sprag.toml", &format!("{CONFIG}config.key = 'env:UNSET_SECRET'\n"))]);
    let mut deploy = crate::support::command();
    deploy.current_dir(checkout.path()).args(["deploy", &guest("noop"), "--name", "pay"]);
    deploy.env("SPRAG_HOST", file["address"].as_str().unwrap()).env("SPRAG_TOKEN", file["token"].as_str().unwrap());
    assert_prints(&deploy.output().unwrap().into(), &["pay: version 1 serves on "]);
}

#[test]
fn check_accepts_a_host_without_components_only_if_they_are_deployed() {
    for files in [&[("sprag.toml", CONFIG)][..], &[("sprag.toml", CONFIG), ("handlers/.gitkeep", "")]] {
        let directory = directory_with(files);
        refused(&run(directory.path(), "check"), 1, &["add --deployed"]);
        let checked = run(directory.path(), "check --deployed");
        assert_prints(&checked, &["ok"]);
        assert!(!checked.err.contains("remove the section"), "{checked:?}");
    }
}
