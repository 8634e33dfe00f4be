//! What operators see of workflows, and how they signal, cancel, retry and erase them.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

use std::{
    fs,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::SeqCst},
    },
};

use axum::{Router, http::StatusCode};
use serde_json::{Value, json};
use sprag_tests::{
    collector, flow,
    host::{Api, Host, PATIENCE, Place, until},
    receiver::{Receiver, SECRET},
};
use tokio::{net::TcpListener, runtime::Runtime};

use super::fixture::{call, go, is_on_disk, project, sprag, start};

const CARD: &str = "visa4111secret";
const API_KEY: &str = "k3y";

/// A fake provider that responds with 503 until it recovers.
struct Provider {
    address: String,
    has_recovered: Arc<AtomicBool>,
    _runtime: Runtime,
}

impl Provider {
    fn start() -> Self {
        let runtime = flow::runtime();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let has_recovered = Arc::new(AtomicBool::new(false));
        let shared = Arc::clone(&has_recovered);
        let respond = move || async move {
            let status = if shared.load(SeqCst) { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
            let body = json!({ "problem": "the depot is closed", "payer": format!("card {CARD}") });
            (status, [("set-cookie", "visit=abcdef123456")], body.to_string())
        };
        runtime.spawn(axum::serve(listener, Router::new().fallback(respond)).into_future());
        Self { address, has_recovered, _runtime: runtime }
    }
}

fn api_of(place: &Place, host: &Host, role: &str) -> Api {
    host.api().with_token(sprag(place, &format!("token create {role} --role {role}")).done().stdout.trim())
}

fn call_node(session: &str, script: &Value) -> Value {
    json!({ "call": "work", "type": "Script", "session": session, "json": script })
}

fn until_status(host: &Host, session: &str, status: &str) {
    until(&format!("{session} is {status}"), PATIENCE, || {
        host.items(&format!("/api/workflows?session={session}&status={status}")).pop()
    });
}

fn texts(items: &Value, name: &str) -> Vec<String> {
    items.as_array().unwrap().iter().map(|item| item[name].as_str().unwrap_or("-").to_owned()).collect()
}

#[test]
fn an_order_leads_to_the_response_on_which_its_shipment_keeps_failing() {
    let provider = Provider::start();
    let hooks = Receiver::new();
    let traces = collector::Receiver::start();
    let place = project(&format!(
        "host.mask = ['$.value.card']\ntelemetry = {{ otlp = '{}', metrics = false }}\n\
         webhook = [{{ name = 'alerts', url = 'file:url.txt', secret = 'file:secret.txt', signals = ['failed'] }}]",
        traces.url()
    ));
    let config = place.path().join("sprag.toml");
    let granted = fs::read_to_string(&config).unwrap().replace("http:127.0.0.1", &format!("http:{}", provider.address));
    fs::write(config, granted).unwrap();
    fs::write(place.path().join("url.txt"), hooks.url()).unwrap();
    fs::write(place.path().join("secret.txt"), SECRET).unwrap();
    let mut host = place.spawn_with(&["run"], [("OTEL_BSP_SCHEDULE_DELAY", "50")]);
    host.ready();
    let operator = api_of(&place, &host, "operator");
    let url = format!("http://{}/book?key={API_KEY}&pan={CARD}", provider.address);
    let order = call_node("o1/north", &json!({ "step": "book", "post": url, "value": { "card": CARD } }));
    call(&host, "o1", &order, "1ms");

    let retry = json!({ "filter": { "type": "Script" }, "confirm": true });
    let mut requests = 0;
    until("the step has failed four times", PATIENCE, || {
        requests += 1;
        operator.post("/api/workflows/retry", &requests.to_string(), &retry).unwrap().ok();
        (host.get("/api/overview")["total"]["failed"].as_u64() >= Some(2)).then_some(())
    });
    assert_eq!(host.metric("sprag_workflows_failing"), 1.0);
    assert_eq!(texts(&host.get("/api/workflows?status=failing")["items"], "session"), ["o1/north"]);
    let session = operator.get("/api/sessions/detail?session=o1").unwrap().ok();
    assert_eq!(texts(&session["waiting"], "kind"), ["failing-step", "call"]);
    let failure = &session["waiting"][0];
    assert_eq!(failure["session"], "o1/north");
    assert_eq!(failure["error_summary"], "step book: the server responded with 503");

    let event = failure["event_id"].as_str().unwrap();
    let detail = operator.get(&format!("/api/events/{event}")).unwrap().ok();
    let request = &detail["recording"]["http"][0];
    assert_eq!(request["url"], format!("http://{}/book?key=REDACTED&pan=***", provider.address));
    assert_eq!(request["response"]["body"]["text"], r#"{"payer":"card ***","problem":"the depot is closed"}"#);
    assert!(!detail.to_string().contains("abcdef123456"), "{detail}");
    let reader = api_of(&place, &host, "reader");
    assert_eq!(reader.get(&format!("/api/events/{event}")).unwrap().ok()["recording"], Value::Null);
    let printed = sprag(&place, &format!("events show {event}")).done().stdout;
    assert!(
        printed.contains("< 503") && printed.contains("the depot is closed") && !printed.contains(CARD),
        "{printed}"
    );
    let replay = sprag(&place, &format!("replay {event}"));
    assert!((replay.stdout + &replay.stderr).contains("a workflow's step cannot be replayed"));

    provider.has_recovered.store(true, SeqCst);
    sprag(&place, "workflows retry --session o1/north --yes");
    assert_eq!(call(&host, "o1", &order, "50s").ok(), json!({ "card": CARD }));
    assert_eq!(host.metric("sprag_workflows_failing"), 0.0);
    let step = &operator.get("/api/workflows/detail?session=o1%2Fnorth").unwrap().ok()["timeline"][0];
    assert_eq!(step["result"]["text"], r#"{"card":"***"}"#);
    let tries = step["tries"].as_array().unwrap().last().unwrap()["number"].as_u64().unwrap() as usize;
    let spans = traces.spans("each try has a span", tries, |span| span.name == "step book");
    assert_eq!(spans.iter().filter(|span| span.error.is_none()).count(), 1, "{spans:#?}");
    let turn = traces.spans("the first try has a parent", 1, |span| span.id == spans[0].parent);
    assert_eq!(turn[0].get("sprag.event.type"), "Script");

    // A stop sends the notifications that are still queued.
    assert_eq!(host.stop(), Some(0));
    let kinds = Vec::from_iter(hooks.taken().into_iter().map(|got| got.body["data"]["error"]["kind"].clone()));
    assert_eq!(kinds, ["step-failing"]);
}

#[test]
fn a_timeline_has_every_kind_of_operation_and_is_paged() {
    let place = project("");
    let host = place.run();
    let script = json!({ "seq": [
        { "step": "reserve", "value": 7 },
        { "try": { "step": "pay", "fail": "declined" }, "catch": { "sleep": 1 } },
        { "receive": ["Item"], "timeout": 1 },
        { "call": "work", "type": "Plain", "session": "stock", "json": { "value": "in stock" } },
        { "race": [go(), { "sleep": 3_600_000 }] },
        { "step": "pack" },
        { "sleep": 1 },
        { "step": "ship", "fail": "no-courier" },
    ] });
    start_at(&host, "a", &script, "receive Go");
    sprag(&place, "workflows signal Go --session a --body [1] --yes").done();
    until_status(&host, "a", "failed");
    let timeline = &host.get("/api/workflows/detail?session=a")["timeline"];
    let describe = |operation: &Value| {
        let text = |value: &Value| value.as_str().unwrap_or("-").to_owned();
        [&operation["name"], &operation["state"], &operation["result"]["text"], &operation["error"]["kind"]]
            .map(text)
            .join(", ")
    };
    let expected = [
        "step reserve, completed, 7, -",
        "step pay, failed, -, declined",
        "sleep, completed, -, -",
        "receive Item, timed-out, -, -",
        "call Plain at work, completed, \"in stock\", -",
        "receive Go, completed, [1], -",
        "sleep, abandoned, -, -",
        "step pack, completed, -, -",
        "sleep, completed, -, -",
        "step ship, failed, -, no-courier",
    ];
    assert_eq!(Vec::from_iter(timeline.as_array().unwrap().iter().map(describe)), expected);
    assert_eq!(timeline[4]["call"]["session"], "stock");
    for failed in [&timeline[1], &timeline[9]] {
        assert_eq!(failed["tries"].as_array().unwrap().len(), 1);
        for id in [&failed["event_id"], &failed["tries"][0]["event_id"]] {
            let event = host.get(&format!("/api/events/{}", id.as_str().unwrap()));
            assert!(event["recording"]["result"].as_str().unwrap().starts_with("failed"), "{event}");
        }
    }
    assert_eq!(texts(&host.get("/api/workflows?waiting_for=ship")["items"], "session"), ["a"]);
    let printed = sprag(&place, "sessions show a").done().stdout;
    assert!(printed.starts_with("Script has failed, and waits for an operator"), "{printed}");
    let retried = sprag(&place, "workflows retry --status failed --yes --json").done().json();
    assert_eq!(host.get(&format!("/api/actions/{}?wait=50", retried["items"][0]["action"]))["state"], "applied");
    sprag(&place, "workflows cancel --session a --force --reason test --yes").done();
    until_status(&host, "a", "skipped");

    start_at(&host, "long", &json!({ "seq": [{ "repeat": 1_004, "do": { "sleep": 0 } }, go()] }), "receive Go");
    let last = host.get("/api/workflows/detail?session=long");
    assert_eq!((&last["timeline"][999]["name"], &last["earlier"]), (&json!("receive Go"), &json!(6)));
    let first = host.get("/api/workflows/detail?session=long&before=6");
    assert_eq!(
        (texts(&first["timeline"], "state"), &first["earlier"]),
        (vec!["completed".to_owned(); 5], &Value::Null)
    );
}

fn start_at(host: &Host, session: &str, script: &Value, operation: &str) {
    call(host, session, script, "1ms");
    let path = format!("/api/workflows?session={session}&waiting_for={}", operation.replace(' ', "+"));
    until(&format!("{session} waits for {operation}"), PATIENCE, || host.items(&path).pop());
}

#[test]
fn a_group_action_has_a_preview_a_cut_off_and_an_audit_entry() {
    let place = project("");
    let host = place.run();
    let twice = json!({ "seq": [go(), { "receive": ["Go"], "timeout": 1 }] });
    // Sessions run concurrently, so only separate starts have a known order.
    start(&host, &[("a", twice.clone())]);
    start(&host, &[("b", twice.clone())]);
    start_at(&host, "other", &json!({ "receive": ["Stop"] }), "receive Stop");
    let listed = sprag(&place, "workflows").done().stdout;
    assert!(listed.starts_with("Script at work: 2 wait for Go, the oldest for "), "{listed}");
    assert_eq!(texts(&json!(host.all_items("/api/workflows?limit=1")), "session"), ["other", "b", "a"]);

    let preview = sprag(&place, "workflows signal Go --waiting-for Go --body 1 --json").done().json();
    assert_eq!((&preview["applied"], &preview["count"]), (&json!(false), &json!(2)));
    start(&host, &[("late", twice.clone())]);
    let filter = json!({ "waiting_for": "receive Go", "until": preview["cut_off"] });
    let signal =
        json!({ "filter": filter, "signal": "Go", "body": "1", "reason": "approved by phone", "confirm": true });
    for _ in 0..2 {
        assert_eq!(host.api().post("/api/workflows/signal", "same key", &signal).unwrap().ok()["count"], 2);
    }
    for session in ["a", "b"] {
        assert_eq!(call(&host, session, &twice, "50s").ok(), json!([1, null]), "{session} gets one signal");
    }
    let audit = host.items("/api/audit?verb=workflow-signal");
    assert_eq!((audit.len(), &audit[0]["count"], &audit[0]["reason"]), (1, &json!(2), &json!("approved by phone")));

    for (line, code, text) in [
        ("workflows cancel --reason all --yes", 2, "at least one condition"),
        ("workflows cancel --session late --yes", 2, "needs a `reason`"),
        ("workflows signal Go --session late --body {", 2, "the body is not JSON"),
        ("workflows signal Og --session late --yes", 1, "it receives Go, Stop, Item"),
        ("workflows signal Go --session a --yes", 1, "it is completed"),
        ("workflows retry --session late --yes", 1, "neither it nor one of its steps has failed"),
        ("workflows show nobody", 1, "has no workflow"),
    ] {
        let refused = sprag(&place, line);
        assert!(
            refused.code == Some(code) && format!("{}{}", refused.stdout, refused.stderr).contains(text),
            "{line}: {refused:?}"
        );
    }
    sprag(&place, "workflows cancel --waiting-for Go --reason sold-out --yes").done();
    assert_eq!(call(&host, "late", &twice, "50s").json["text"], "sold-out");
    until_status(&host, "other", "waiting");
}

#[test]
fn stored_counts_equal_those_of_the_records() {
    let place = project("");
    let host = place.run();
    let types = ["Go", "Stop", "Item"];
    let pairs = types.iter().flat_map(|a| types.iter().map(move |b| if a == b { vec![a] } else { vec![a, b] }));
    let receives = Vec::from_iter(pairs.map(|types| json!({ "receive": types })));
    // The index has no row for each of nine waits.
    for (session, waits) in [("one", 1), ("two", 2), ("nine", 9)] {
        start_at(&host, session, &json!({ "all": receives[..waits] }), "receive Go");
    }
    call(&host, "done", &json!({ "sleep": 0 }), "50s").ok();
    for (filter, total) in [
        ("type=Script", 4),
        ("status=completed", 1),
        ("waiting_for=Go", 3),
        ("waiting_for=Stop", 2),
        ("waiting_for=Item", 1),
        ("waiting_for=sleep", 0),
    ] {
        let stored = host.get(&format!("/api/workflows/counts?{filter}"));
        assert_eq!(stored["total"], total, "{filter}");
        assert_eq!(stored, host.get(&format!("/api/workflows/counts?{filter}&until=2999-01-01T00:00:00Z")), "{filter}");
        assert_eq!(host.all_items(&format!("/api/workflows?{filter}&limit=1")).len(), total, "{filter}");
    }
}

#[test]
fn an_operators_message_reaches_only_the_selected_workflow() {
    let place = project("");
    let host = place.run();
    let item = json!({ "receive": ["Item"] });
    start_at(&host, "a", &item, "receive Item");
    host.send("work", &[json!({ "id": "other", "session": "a", "type": "Other", "body": item })]);
    host.outcome("other", "completed");
    sprag(&place, "workflows signal Item --session a --type Other --body 1 --yes").done();
    until_status(&host, "a", "completed");
    assert_eq!(texts(&host.get("/api/workflows?status=waiting")["items"], "type"), ["Script"]);

    // The operator selects a workflow whose end and successor are already in the queue.
    sprag(&place, "endpoints pause work --reason test").done();
    let end = json!({ "id": "end", "session": "a", "type": "sprag.CancelWorkflow", "body": { "force": true } });
    host.send("work", &[end, json!({ "id": "next", "session": "a", "type": "Script", "body": item })]);
    sprag(&place, "workflows cancel --session a --type Script --reason late --yes").done();
    sprag(&place, "endpoints resume work").done();
    let skipped = until("it is skipped", PATIENCE, || host.items("/api/events?outcome=skipped&id=operator-").pop());
    assert_eq!(skipped["reason"], "the workflow that the operator selected has ended meanwhile");
    assert_eq!(host.get("/api/workflows/detail?session=a&type=Script")["cancelling"], false);
}

#[test]
fn forget_follows_calls_to_workflows_and_erases_their_session_state() {
    let place = project("");
    let host = place.run();
    let count = |key: &str| json!({ "step": "count", "sessionCount": key });
    let order = |id: &str| {
        let label = call_node(&format!("{id}/label"), &count(&format!("{id}@example.com")));
        let stock = json!({ "call": "work", "type": "Plain", "session": "stock", "json": { "value": 1 } });
        let warehouse = call_node("warehouse", &json!({ "step": "pick" }));
        json!({ "seq": [count("orders"), stock, warehouse, call_node(&format!("{id}/parcel"), &label)] })
    };
    for id in ["ada", "bob", "eve"] {
        call(&host, id, &order(id), "50s").ok();
    }
    let state = &host.get("/api/sessions/detail?session=ada%2Flabel")["state"]["items"];
    assert_eq!(texts(state, "key"), ["$session/ada%2Flabel/ada@example.com"]);

    let preview = sprag(&place, "forget --session ada --json").done().json();
    assert_eq!((&preview["sessions"], &preview["called"]), (&json!(["ada"]), &json!(["ada/label", "ada/parcel"])));
    let report = sprag(&place, "forget --session ada --follow-calls --reason request --yes --json").done().json();
    assert_eq!(report["sessions"], json!(["ada", "ada/label", "ada/parcel"]));
    assert_eq!((&report["counts"]["workflows"], &report["counts"]["state_keys"]), (&json!(3), &json!(2)));
    assert_eq!(texts(&report["related"], "session"), ["stock", "warehouse"]);
    assert!(texts(&report["not_reached"], "kind").contains(&"shared-callees".to_owned()), "{report}");
    assert!(
        !is_on_disk(&place, "ada@example.com")
            && !is_on_disk(&place, "workflow-callee/ada")
            && !is_on_disk(&place, "workflow-caller/ada")
    );
    assert_eq!(host.items("/api/audit?verb=forget").len(), 3);

    // Without the parcel's journal and events, as after their retention, the label's state is still found.
    sprag(&place, "forget --session bob/parcel --reason request --yes").done();
    assert!(is_on_disk(&place, "$session/bob%2Flabel/"));
    sprag(&place, "forget --session bob --follow-calls --reason request --yes").done();
    assert!(!is_on_disk(&place, "bob@example.com"));
    assert_eq!(host.items("/api/state?prefix=$session/").len(), 2, "the keys of eve remain");

    // Another order's call is parked in a session that only eve has used so far.
    host.send("work", &[json!({ "id": "block", "session": "eve/label", "type": "Plain", "body": { "fail": "bug" } })]);
    call(&host, "zoe", &call_node("eve/label", &count("zoe")), "1ms");
    until("the call is parked", PATIENCE, || host.items("/api/parked").pop());
    assert_eq!(sprag(&place, "forget --session eve --json").done().json()["called"], json!(["eve/parcel"]));
}
