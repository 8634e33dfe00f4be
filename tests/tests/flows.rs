//! `sprag flow`, its route, and correlation ids, on the real host.
#![expect(clippy::unwrap_used, reason = "a malformed response in a helper fails the test")]

use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, until},
};

const CONFIG: &str = r#"
embedded = { listen = "off", administration = "off" }
queue = [
  { name = "orders", requires_session = true },
  { name = "paused", requires_session = true },
  { name = "front", forward_to = "orders" },
  { name = "unread" },
]
topic = [{ name = "news", subscriptions = [
  { name = "a", requires_session = false },
  { name = "b", requires_session = false },
  { name = "c", requires_session = false, filter = "region = 'c'" },
] }]
endpoint = [
  { name = "orders", source.queue = "orders", handlers = ["h"], inbox = {}, publish = ["news", "paused", "unread", "front"] },
  { name = "paused", source.queue = "paused", handlers = ["h"], inbox = false, retry = { base = "1h", max = "1h", attempts = 2, jitter = "none" } },
  { name = "a", source = { topic = "news", subscription = "a" }, handlers = ["h"], inbox = false, publish = ["unread", "paused"] },
  { name = "b", source = { topic = "news", subscription = "b" }, handlers = ["h"], inbox = false, publish = ["unread", "paused"] },
  { name = "c", source = { topic = "news", subscription = "c" }, handlers = ["h"], inbox = false },
]

[handler.h]
grant = ["state", "http:127.0.0.1"]
config = {}

[host]
console = "127.0.0.1:0"
"#;
const HANDLERS: &[(&str, &str)] = &[("conformance-rust", "h")];
const HOUR: u64 = 3_600_000;

fn start(database: Option<&str>) -> (Place, Host) {
    let on_postgres = "engine = 'db'\n[store.db]\nkind = 'postgres'\nurl = 'file:database.txt'\n";
    let config = database.map_or(CONFIG.to_owned(), |_| CONFIG.replace("embedded = {", "# {") + on_postgres);
    let place = Place::new(&config, HANDLERS);
    database.into_iter().for_each(|url| flow::set_url(&place, url));
    let host = place.run();
    (place, host)
}

/// A step of the conformance handler that sends a message, whose handler runs `steps`.
fn step(op: &str, steps: &[Value], fields: Value) -> Value {
    let mut step = json!({ "op": op, "event_type": "Conformance", "body": json!({ "steps": steps }).to_string() });
    step.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
    step
}

fn publish(entity: &str, steps: &[Value]) -> Value {
    step("publish", steps, json!({ "entity": entity }))
}

fn publish_as(id: &str, entity: &str, steps: &[Value]) -> Value {
    step("publish", steps, json!({ "entity": entity, "message_id": id }))
}

fn send(host: &Host, entity: &str, id: &str, steps: &[Value]) {
    let (body, correlation) = (json!({ "steps": steps }), format!("c-{id}"));
    let message = json!({
        "id": id, "type": "Conformance", "session": id, "body": body, "correlation_id": correlation, "reply_to": "unread",
    });
    host.send(entity, &[message]);
}

fn nodes(flow: &Value) -> &[Value] {
    flow["nodes"].as_array().unwrap()
}

/// One line per node: indentation, `>` if selected, kind, endpoint or entity, and outcome or state.
fn outline(flow: &Value) -> Vec<String> {
    let mut depths: Vec<usize> = Vec::new();
    let describe = |node: &Value| {
        let depth = node["parent"].as_u64().map_or(0, |parent| depths[usize::try_from(parent).unwrap()] + 1);
        depths.push(depth);
        format!(
            "{}{}{} {} {}{}",
            " ".repeat(depth),
            if node["selected"] == true { ">" } else { "" },
            node["kind"].as_str().unwrap_or("root"),
            node["endpoint"].as_str().or(node["entity"].as_str()).unwrap(),
            node["event"]["outcome"].as_str().or(node["state"].as_str()).unwrap(),
            if node["repeats"].is_null() { "" } else { " again" },
        )
    };
    nodes(flow).iter().map(describe).collect()
}

fn flow_of(host: &Host, id: &str) -> Value {
    host.get(&format!("/api/events/{id}/flow"))
}

fn wait_for_events(host: &Host, root: &str, count: usize) -> Vec<Value> {
    let path = format!("/api/events?correlation=c-{root}&limit=1000");
    until("the flow's events", PATIENCE, || Some(host.items(&path)).filter(|events| events.len() >= count))
}

fn follows_an_order(database: Option<&str>) {
    let (place, host) = start(database);
    place.sprag(&["endpoints", "pause", "paused", "--reason", "test"]).done();
    let failing = json!({ "end": { "as": "failed", "kind": "declined", "text": "no" } }).to_string();
    let steps = [
        publish("news", &[publish("unread", &[])]),
        step("publish", &[], json!({ "entity": "paused", "message_id": "held", "body": failing })),
        step("schedule", &[], json!({ "entity": "news", "at": 4_000_000_000_000_u64 })),
        step("set-timer", &[], json!({ "name": "later", "delay": HOUR })),
        step("set-timer", &[], json!({ "name": "dropped", "delay": HOUR })),
        publish("front", &[json!({ "op": "cancel-timer", "name": "dropped" })]),
        step("set-timer", &[], json!({ "name": "now", "delay": 1 })),
        step("reply", &[], json!({})),
    ];
    send(&host, "orders", "o1", &steps);
    send(&host, "orders", "o2", &[]);
    let events = wait_for_events(&host, "o1", 5);
    assert!(events.len() == 5 && events.iter().all(|event| event["correlation_id"] == "c-o1"), "{events:?}");

    let whole = flow_of(&host, "o1");
    let expected = [
        ">root orders completed",
        " message a completed",
        "  message unread no_endpoint",
        " message b completed",
        "  message unread no_endpoint",
        " message paused waiting",
        " scheduled news scheduled",
        " timer orders scheduled",
        " timer orders cancelled",
        " message orders completed",
        " timer orders completed",
        " reply unread no_endpoint",
    ];
    assert_eq!(outline(&whole), expected);
    assert_eq!(whole["notes"], json!([]));

    // The abbreviated id of a message to a topic selects its event at each subscription.
    let prefix = &nodes(&whole)[1]["event"]["event_id"].as_str().unwrap()[..12];
    let selected: Vec<String> = outline(&flow_of(&host, prefix)).into_iter().filter(|it| it.contains('>')).collect();
    assert_eq!(selected, [" >message a completed", " >message b completed"]);
    assert_eq!(host.get(&format!("/api/events/{prefix}?endpoint=b"))["endpoint"], "b");
    assert_eq!(host.api().get("/api/events/o").unwrap().status, 404);

    place.sprag(&["endpoints", "resume", "paused"]).done();
    host.outcome("held", "failed");
    let text = place.sprag(&["flow", "hel"]).done().stdout;
    let marked = text.lines().find(|line| line.starts_with("> ├ Conformance")).unwrap();
    assert!(["paused", "failed", "retry at", "declined: no"].iter().all(|part| marked.contains(part)), "{text}");
    assert_eq!(text.lines().count(), expected.len() + 1);

    let request = json!({ "name": "ann", "role": "reader", "endpoint": "a" });
    let token = host.api().post("/api/tokens", "key", &request).unwrap().ok();
    let reader = host.api().with_token(token["token"].as_str().unwrap());
    let restricted = reader.get(&format!("/api/events/{prefix}/flow")).unwrap().ok();
    assert_eq!(outline(&restricted), [">root a completed", " message unread no_endpoint"]);
    assert_eq!(reader.get("/api/events/o1/flow").unwrap().status, 404);
    assert_eq!(reader.get("/api/events/o1/flow?endpoint=orders").unwrap().status, 403);
}

#[test]
fn a_flow_has_every_kind_of_message_on_the_embedded_engine() {
    follows_an_order(None);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_flow_has_every_kind_of_message_on_postgresql() {
    let database = migrated_database().await;
    tokio::task::block_in_place(|| follows_an_order(Some(database.url())));
}

#[test]
fn cycles_calls_purges_and_restricted_tokens() {
    let (place, host) = start(None);
    send(&host, "orders", "loop", &[publish_as("back", "front", &[publish_as("loop", "front", &[])])]);
    host.outcome("back", "completed");
    let cycle = ["root orders completed", " >message orders completed", "  message orders completed again"];
    assert_eq!(outline(&flow_of(&host, "back")), cycle);

    let body = json!({ "steps": [step("reply", &[], json!({}))] }).to_string();
    place
        .sprag(&["call", "orders", "--id", "asked", "--session", "s", "--type", "Conformance", "--body", &body])
        .done();
    assert_eq!(outline(&flow_of(&host, "asked")), [">root orders completed", " reply $caller answered"]);

    send(&host, "news", "fan", &[publish("paused", &[])]);
    wait_for_events(&host, "fan", 4);
    let fan = flow_of(&host, "fan");
    let of_b = nodes(&fan)[3]["event"]["event_id"].as_str().unwrap();
    let from_b = ["root a completed", " message paused completed", "root b completed", " >message paused completed"];
    assert_eq!(outline(&flow_of(&host, of_b)), from_b);

    let request = json!({ "name": "ann", "role": "reader", "endpoint": "a" });
    let token = host.api().post("/api/tokens", "key", &request).unwrap().ok();
    let restricted = host.api().with_token(token["token"].as_str().unwrap()).get("/api/events/fan/flow").unwrap().ok();
    assert_eq!(outline(&restricted), [">root a completed", " message paused hidden"]);

    send(&host, "orders", "first", &[publish_as("second", "paused", &[])]);
    host.outcome("second", "completed");
    place.sprag(&["purge-events", "--endpoint", "orders", "--history", "--yes"]).done();
    let orphan = flow_of(&host, "second");
    assert_eq!(outline(&orphan), [">root paused completed"]);
    assert!(orphan["notes"][0].as_str().unwrap().contains("\"first\", which was purged"), "{orphan}");

    place.sprag(&["purge-events", "--endpoint", "paused", "--history", "--yes"]).done();
    let childless = flow_of(&host, "fan");
    assert_eq!(outline(&childless)[..2], [">root a completed", " message paused no_record"]);
    assert!(childless["notes"][0].as_str().unwrap().contains("purged"), "{childless}");
}

#[test]
fn a_large_flow_is_cut_and_keeps_the_requested_event() {
    let (_place, host) = start(None);
    let mut steps = vec![publish("unread", &[]); 104];
    steps.push(publish("paused", &[]));
    send(&host, "news", "wide", &steps);
    let events = wait_for_events(&host, "wide", 4);
    let mut senders = Vec::new();
    for unlisted in events.iter().filter(|event| event["endpoint"] == "paused") {
        let flow = flow_of(&host, unlisted["event_id"].as_str().unwrap());
        let selected = nodes(&flow).iter().find(|node| node["selected"] == true).unwrap();
        let sender = &nodes(&flow)[usize::try_from(selected["parent"].as_u64().unwrap()).unwrap()];
        assert_eq!(sender["omitted"], 4);
        assert_eq!(flow["notes"], json!(["The history lists only the first 100 messages of a run."]));
        senders.push(sender["endpoint"].as_str().unwrap().to_owned());
    }
    senders.sort();
    assert_eq!(senders, ["a", "b"]);

    let hundred = vec![publish("unread", &[]); 100];
    let mut steps = vec![publish("front", &hundred); 6];
    steps.push(publish_as("last", "front", &hundred));
    send(&host, "orders", "large", &steps);
    wait_for_events(&host, "large", 8);
    let flow = flow_of(&host, "last");
    let omitted: u64 = nodes(&flow).iter().map(|node| node["omitted"].as_u64().unwrap()).sum();
    assert_eq!((nodes(&flow).len(), omitted), (500, 208));
    assert!(nodes(&flow).iter().any(|node| node["selected"] == true && node["omitted"] == 0));
    assert!(flow["notes"][0].as_str().unwrap().contains("cut at 500"), "{}", flow["notes"]);
}
