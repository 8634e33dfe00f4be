//! Steps that share a commit in real components, which scenarios do not do.

use std::{fs, path::Path};

use serde_json::{Value, json};
use sprag_tests::{
    gate::Gate,
    host::{Host, PATIENCE, Place, until},
};

use super::fixture::call;

#[test]
fn in_javascript() {
    share_commits("workflows-javascript");
}

#[test]
fn in_python() {
    share_commits("workflows-python");
}

#[test]
fn in_rust() {
    share_commits("workflows-rust");
}

fn count(host: &Host, key: &str) -> Value {
    host.get(&format!("/api/state/value?endpoint=work&key={key}"))["value"].clone()
}

/// Three steps that add 1 to `key`. The second has these further actions.
fn script(key: &str, mut second: Value) -> Value {
    second["step"] = json!("second");
    second["count"] = json!(key);
    json!({ "seq": [{ "step": "first", "count": key }, second, { "step": "third", "count": key, "value": key }] })
}

/// Runs workflows until one has needed a single commit. A step that a busy machine delays does not share one.
fn train(host: &Host, prefix: &str) {
    let mut number = 0;
    until("a workflow has one event", PATIENCE, || {
        number += 1;
        let session = format!("{prefix}{number}");
        assert_eq!(call(host, &session, &script(&session, json!({})), "50s").ok(), json!([null, null, session]));
        assert_eq!(count(host, &session), "3", "each step has seen the writes of those before it");
        (host.items(&format!("/api/events?session={session}")).len() == 1).then_some(())
    });
}

fn share_commits(component: &str) {
    let gate = Gate::closed();
    let suite = Path::new(env!("CARGO_MANIFEST_DIR")).join("../guests/workflows/sprag.toml");
    let config = fs::read_to_string(suite).expect("the suite has a configuration");
    let url = gate.held_url();
    let authority = url.split('/').nth(2).expect("the URL has a host");
    let config = format!("host.console = '127.0.0.1:0'\n{}", config.replace("api.invalid", authority));
    let place = Place::new(&config, &[(component, component)]);
    let host = place.run();

    // The step is tried again after a failure that did not count, and the function catches the second.
    train(&host, "a");
    let failing = json!({ "try": script("failing", json!({ "fail": "declined" })), "catch": { "step": "undo" } });
    assert_eq!(call(&host, "failing", &failing, "50s").ok(), json!({ "error": "declined", "then": null }));
    assert_eq!(count(&host, "failing"), "1");

    train(&host, "b");
    let posting = script("posting", json!({ "post": url }));
    assert_eq!(call(&host, "posting", &posting, "1ms").status, 202);
    gate.wait_for_request();
    assert_eq!(count(&host, "posting"), "1", "the first step has committed");
    gate.open();
    assert_eq!(call(&host, "posting", &posting, "50s").ok(), json!([null, null, "posting"]));
    assert_eq!(count(&host, "posting"), "3");
    assert!(!host.log().contains("a step has failed"), "{}", host.log());
}
