//! Steps that stay in one delivery in real components, which scenarios do not do.

use std::{fs, path::Path};

use serde_json::{Value, json};
use sprag_tests::{
    gate::Gate,
    host::{Host, Place},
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

fn share_commits(component: &str) {
    let gate = Gate::closed();
    let suite = Path::new(env!("CARGO_MANIFEST_DIR")).join("../guests/workflows/sprag.toml");
    let config = fs::read_to_string(suite).expect("the suite has a configuration");
    let url = gate.held_url();
    let authority = url.split('/').nth(2).expect("the URL has a host");
    let config = format!("host.console = '127.0.0.1:0'\n{}", config.replace("api.invalid", authority));
    let place = Place::new(&config, &[(component, component)]);
    let host = place.run();

    assert_eq!(call(&host, "local", &script("local", json!({})), "50s").ok(), json!([null, null, "local"]));
    assert_eq!(count(&host, "local"), "3", "each step has seen the writes of those before it");

    let failing = json!({ "try": script("failing", json!({ "fail": "declined" })), "catch": { "step": "undo" } });
    assert_eq!(call(&host, "failing", &failing, "50s").ok(), json!({ "error": "declined", "then": null }));
    assert_eq!(count(&host, "failing"), "1");

    let posting = script("posting", json!({ "post": url }));
    assert_eq!(call(&host, "posting", &posting, "1ms").status, 202);
    gate.wait_for_request();
    assert_eq!(count(&host, "posting"), "1", "the first step has committed");
    gate.open();
    assert_eq!(call(&host, "posting", &posting, "50s").ok(), json!([null, null, "posting"]));
    assert_eq!(count(&host, "posting"), "3");
    for session in ["local", "posting"] {
        assert_eq!(host.items(&format!("/api/events?session={session}")).len(), 1, "{session}");
    }
    assert!(!host.log().contains("a step has failed"), "{}", host.log());
}
