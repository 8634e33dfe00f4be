//! Responses keep the JSON fields and types that `fields.txt` records.

use serde_json::{Value, json};
use sprag_tests::host::{PATIENCE, until};

use super::{Fixture, message, text};

/// Responses under their names in `fields.txt`. A name can have several, which together set its nullable fields.
fn collect_responses(fixture: &Fixture) -> Vec<(&'static str, Value)> {
    let owner = &fixture.owner;
    let get = |path: &str| owner.get(&format!("/api/{path}")).body;
    let post = |path: &str, body: Value| owner.post(&format!("/api/{path}"), body).body;
    let mut live = owner.live();
    let sent = post("send", json!({ "entity": "orders", "messages": [message("new", "new", "Order", "ok")] }));
    let completed = live.find(|event| event["event_id"] == "new" && event["kind"] == "completed").unwrap();
    // A replay leaves the dead letter of a reused id where it is.
    post("send", json!({ "entity": "orders", "messages": [message("new", "new", "Order", "another body")] }));
    owner.wait_for_items("/api/dead-letters?session=new", 1);
    until("the relay has tried to send", PATIENCE, || get("outbox")["items"][0]["error"].is_string().then_some(()));
    let consequence = get("events?endpoint=shipping&session=carl")["items"][0]["event_id"].take();
    let mut file = post("events/dead-3/export", json!({}));
    file["message"]["session"] = json!("imported");
    file["message"]["headers"]["copies"] = json!({ "type": "int", "value": 2 });
    let imported = post("import", json!({ "file": file }));
    let imported_id = text(&imported["event_id"]);
    fixture.host.outcome(imported_id, "dead-lettered");
    let group = format!("groups/{}/resubmit", fixture.group_of("failed"));
    let mut responses = vec![
        ("send", sent),
        ("live", completed),
        ("events", get("events?limit=1")),
        ("problem-ambiguous", get("events/twice")),
        ("sessions-blocked", get("sessions/blocked")),
        ("parked-check", get("parked/failed/check")),
        ("peek", get("peek?entity=orders&part=dead-letters")),
        ("export", post(&format!("events/{imported_id}/export"), json!({}))),
        ("token", post("tokens", json!({ "name": "ann", "role": "reader" }))),
        ("backup", post("backup", json!({ "file": fixture.place.path().join("backup.db") }))),
        // From here on, billing's actions stay open and its messages stay queued.
        ("endpoint-turned", post("endpoints/billing/pause", json!({ "reason": "r" }))),
        ("skip-session", post("sessions/anna/skip", json!({ "endpoint": "billing", "reason": "r", "dry_run": true }))),
        ("group", post(&group, json!({}))),
        ("group", post(&group, json!({}))),
        ("action", get(&format!("actions/{}", post("events/dead-1/resubmit", json!({}))["id"]))),
        ("import", imported),
    ];
    let events =
        ["twice?endpoint=billing", "dead-1", "retrying", "publisher", "shop%2Fbilling%2317", text(&consequence)];
    responses.extend(events.map(|id| ("event", get(&format!("events/{id}")))));
    let listings = "events groups sessions parked scheduled dead-letters inbox outbox audit handlers endpoints tokens";
    responses.extend(listings.split(' ').chain(["health", "overview", "me"]).map(|path| (path, get(path))));
    post("send", json!({ "entity": "small", "messages": [{ "body_base64": "/w==" }] }));
    responses.extend([
        ("peek", get("peek?entity=small")),
        ("replayed", post("dead-letters/replay", json!({ "entity": "orders", "all": true }))),
        ("done", post("dead-letters/drop", json!({ "entity": "parcels", "all": true, "reason": "r" }))),
        ("copied", post("events/failed/resubmit", json!({ "to": "shipping" }))),
    ]);
    responses
}

fn has_type(value: &Value, name: &str) -> bool {
    match value {
        Value::Null => false,
        Value::Bool(_) => name == "boolean",
        Value::Number(_) => name == "number",
        Value::String(_) => name == "string",
        Value::Object(_) => name == "object",
        Value::Array(items) => match name.strip_prefix('[').and_then(|name| name.strip_suffix(']')) {
            Some(element) => items.iter().all(|item| has_type(item, element)),
            None => name == "array",
        },
    }
}

/// The non-null values one step below `parents`.
fn descend<'a>(parents: Vec<&'a Value>, step: &str) -> Vec<&'a Value> {
    let children = parents.into_iter().flat_map(|parent| match step {
        "*" => parent.as_array().unwrap_or_else(|| panic!("not an array: {parent}")).iter().collect(),
        name => vec![parent.get(name).unwrap_or_else(|| panic!("{name} is missing: {parent}"))],
    });
    children.filter(|child| !child.is_null()).collect()
}

#[test]
fn responses_keep_their_released_fields() {
    let responses = collect_responses(&Fixture::populated());
    let recorded = include_str!("fields.txt").replace("\n ", "");
    let mut failures = Vec::new();
    for line in recorded.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let (path, fields) = line.split_once(' ').unwrap();
        let mut steps = path.split('/');
        let name = steps.next().unwrap();
        let roots = responses.iter().filter(|(other, _)| *other == name).map(|(_, body)| body).collect();
        let objects = steps.fold(roots, descend);
        assert!(!objects.is_empty(), "no response has {path}");
        for field in fields.split(' ') {
            let (name, expected) = field.split_once(':').unwrap_or((field, ""));
            let values = descend(objects.clone(), name);
            let is_typed = values.iter().all(|value| has_type(value, expected.trim_end_matches('?')));
            if !expected.is_empty() && (!is_typed || values.is_empty() && !expected.ends_with('?')) {
                failures.push(format!("{path}/{name} should be {expected}, but its non-null values are {values:?}"));
            }
        }
    }
    assert!(failures.is_empty(), "{failures:#?}");
}
