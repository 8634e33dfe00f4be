//! Changes variables while workflows are between the two rounds of a loop.

use serde_json::{Value, json};
use sprag_tests::host::{Host, PATIENCE, Place, until};

use super::{CONFIG, RELOADED, VALUES, call, change, send, wait_for_workflow, write};

const OLD_URL: &str = "https://old.invalid/orders/7";

fn build_and_check(language: &str, file: &str, source: &str) {
    let parent = tempfile::tempdir().expect("a temporary directory");
    Place::of(parent.path()).sprag(&["new", "work", "--lang", language, "--with", "state,config,http"]).done();
    let place = Place::of(&parent.path().join("work"));
    let config = CONFIG.replace("4MiB", "64MiB");
    for (name, text) in VALUES.into_iter().chain([("sprag.toml", config.as_str()), (file, source)]) {
        write(&place, name, text);
    }
    place.sprag(&["build"]).done();
    check(&place, &place.run());
}

pub(super) fn check(place: &Place, host: &Host) {
    let cases = [
        ("Members", "reordered"),
        ("Members", "shortened"),
        ("Members", "accepted"),
        ("Hidden", "hidden"),
        ("Pages", "resized"),
        ("Indexed", "indexed"),
        ("Mirrors", "swapped"),
        ("Copied", "copied"),
        ("Poll", "unrelated"),
        ("Poll", "corrected"),
    ];
    for (event_type, session) in cases {
        call(host, event_type, session, "1ms");
        wait_for_workflow(host, session, "waiting_for=receive+Next");
    }

    change(place, host, "catalog", "winter", RELOADED);
    send(host, "Next", "unrelated");
    assert_eq!(result(host, "Poll", "unrelated"), json!([OLD_URL, OLD_URL]));
    write(place, "catalog", "summer");

    write(place, "mirror", "https://old.invalid");
    change(place, host, "provider", "https://mirror.invalid", RELOADED);
    expect_stop(host, "swapped");
    write(place, "mirror", "https://mirror.invalid");

    write(place, "key", "key-hunter2-next");
    write(place, "level", "debug");
    change(place, host, "provider", "https://new.invalid", RELOADED);
    send(host, "Next", "corrected");
    assert_eq!(result(host, "Poll", "corrected"), json!([OLD_URL, "https://new.invalid/orders/7"]));

    change(place, host, "regions", "us,eu", RELOADED);
    send(host, "Next", "copied");
    assert_eq!(result(host, "Copied", "copied"), json!(["eu", "us"]));
    for session in ["reordered", "hidden", "accepted", "indexed"] {
        expect_stop(host, session);
    }
    let first_error = failure(host, "accepted");

    write(place, "size", "2");
    change(place, host, "regions", "us", RELOADED);
    expect_stop(host, "shortened");
    expect_stop(host, "resized");

    // A retry accepts only the values that the error was about.
    retry(place, &["--session", "accepted"]);
    until("it has stopped again", PATIENCE, || (failure(host, "accepted") != first_error).then_some(()));
    retry(place, &["--session", "accepted"]);
    assert_eq!(result(host, "Members", "accepted"), json!(["eu"]));

    // The key, the level and the provider keep their new values.
    write(place, "size", "1");
    change(place, host, "regions", "eu,us", RELOADED);
    retry(place, &[]);
    assert_eq!(result(host, "Mirrors", "swapped"), json!(["https://old.invalid", "https://mirror.invalid"]));
    for (event_type, session) in [cases[0], cases[1], cases[3], cases[4], cases[5]] {
        assert_eq!(result(host, event_type, session), json!(["eu", "us"]), "{session}");
    }
}

fn expect_stop(host: &Host, session: &str) {
    send(host, "Next", session);
    let error = failure(host, session);
    assert_eq!(error["kind"], "environment-changed", "{session}: {error}");
}

fn failure(host: &Host, session: &str) -> Value {
    wait_for_workflow(host, session, "status=failed")["error"].take()
}

fn retry(place: &Place, selection: &[&str]) {
    place.sprag(&[&["workflows", "retry", "--status", "failed", "--yes"], selection].concat()).done();
}

fn result(host: &Host, event_type: &str, session: &str) -> Value {
    wait_for_workflow(host, session, "status=completed");
    call(host, event_type, session, "50s").ok()
}

mod variants {
    use super::*;

    #[test]
    fn python() {
        build_and_check("python", "handler.py", include_str!("loops.py"));
    }

    #[test]
    fn rust() {
        build_and_check("rust", "src/lib.rs", include_str!("loops.rs"));
    }
}
