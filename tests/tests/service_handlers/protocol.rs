//! The events of `run` frames, and the effects of results.

use serde_json::{Value, json};
use sprag_tests::{
    host::{PATIENCE, until},
    service::{FakeWorker, done},
};

use super::{DEFAULTS, ONE_DELIVERY, assert_contains, completing_worker, job, project};

#[test]
fn a_payload_arrives_unchanged_in_its_event() {
    const EXACT: &str = r#"{"id": 820982911946154508123,  "net":19.90}"#;
    let place = project(DEFAULTS, "");
    let host = place.run();
    let worker = completing_worker(&host);
    let cases = [
        (json!({ "body": EXACT, "content_type": "application/json" }), format!(r#""data":{EXACT}}}"#)),
        (json!({ "body_base64": "WzEuNTBd" }), r#""application/json","data":[1.50]}"#.to_owned()),
        (
            json!({ "body": "[1.50]", "content_type": "Application/X+JSON; v=2" }),
            r#""Application/X+JSON; v=2","datacontenttype":"application/json","data":[1.50]}"#.to_owned(),
        ),
        (json!({ "body": "12", "content_type": "text/plain" }), r#""text/plain","data":"12"}"#.to_owned()),
        (
            json!({ "body": "é\"", "content_type": "Note" }),
            r#""Note","datacontenttype":"text/plain","data":"é\""}"#.to_owned(),
        ),
        (json!({ "body": "{", "content_type": "application/json" }), r#""data_base64":"ew=="}"#.to_owned()),
        (json!({ "body_base64": "/wA=" }), r#""application/octet-stream","data_base64":"/wA="}"#.to_owned()),
    ];
    for (number, (mut message, ending)) in cases.into_iter().enumerate() {
        let id = format!("m{number}");
        let fields = json!({ "id": id, "session": "Zoë 7", "correlation_id": "c", "headers": { "n": 1, "t": "x" } });
        message.as_object_mut().unwrap().extend(fields.as_object().unwrap().clone());
        host.send("jobs", &[message]);
        host.outcome(&id, "completed");
        let run = worker.run_of(&id);
        assert_contains(&run.text, &ending);
        let names = ["source", "type", "spragsession", "correlationid", "spragattempt", "spragproperties"];
        let expected = json!(["/endpoints/jobs", "sprag.untyped", "Zoë 7", "c", 1, r#"{"n":1,"t":"x"}"#]);
        assert_eq!(Value::from_iter(names.map(|name| run.event[name].clone())), expected);
    }
    assert!(!host.log().contains("ERROR"), "{}", host.log());
}

#[test]
fn each_result_has_the_outcome_that_the_protocol_states() {
    let place = project(ONE_DELIVERY, "");
    let host = place.run();
    let _worker = FakeWorker::build("billing").answer(|run| Some(run.event["data"].clone())).connect(&host);
    let publish = |message: Value| json!({ "result": "done", "publish": [message] });
    // With one delivery, a transient result fails as `deliveries-exhausted`.
    let cases = [
        (done(), "completed", ""),
        (json!({ "result": "done", "reply": { "type": "Unexpected" } }), "completed", ""),
        (json!({ "result": "discard", "reason": "paid" }), "skipped", "paid"),
        (json!({ "result": "handoff", "reason": "bank", "external_id": "b9" }), "handoff", "b9"),
        (json!({ "result": "dead-letter", "reason": "fraud" }), "dead-lettered", "fraud"),
        (json!({ "result": "failed", "kind": "no-account", "stack": "at pay (a.js:7)" }), "failed", "a.js:7"),
        (json!({ "result": "transient", "text": "busy" }), "failed", "deliveries-exhausted"),
        (json!({}), "failed", "missing field `result`"),
        (json!({ "result": "done", "published": [] }), "failed", "unknown field `published`"),
        (publish(json!({ "entity": "out" })), "failed", "lacks `type`"),
        (publish(json!({ "entity": "out", "type": "T", "delay_ms": 5 })), "failed", "`delay_ms` does not belong"),
        (publish(json!({ "entity": "out", "type": "T", "data": 1, "text": "1" })), "failed", "only one of"),
        (publish(json!({ "entity": "out", "type": "T", "at": "2027-01-04T09:00" })), "failed", "RFC 3339"),
        (publish(json!({ "entity": "out", "type": "T", "id": " " })), "failed", "publish-invalid"),
        (publish(json!({ "entity": "missing", "type": "T" })), "failed", "publish-not-allowed"),
    ];
    for (number, (body, outcome, part)) in cases.into_iter().enumerate() {
        let id = format!("m{number}");
        host.send("jobs", &[json!({ "id": id, "session": id, "type": "Job", "body": body })]);
        assert_contains(host.outcome(&id, outcome), part);
    }
    assert_eq!(place.sprag(&["peek", "out", "--json"]).done().json()["items"], json!([]));
}

#[test]
fn a_reply_messages_and_timers_commit_with_the_record() {
    const RESULT: &str = r#"{
        "result": "done",
        "reply": { "type": "Receipt", "data": {"net": 19.90} },
        "publish": [{ "entity": "out", "type": "Paid", "data": null, "properties": { "n": 9007199254740993 } }],
        "timers": [{ "name": "a", "delay_ms": 0, "type": "Cancelled" }, { "name": "a", "cancel": true },
                   { "name": "b", "delay_ms": 1, "type": "Due", "text": "now" }]
    }"#;
    let place = project(DEFAULTS, "");
    let host = place.run();
    let worker = FakeWorker::build("billing").answer(|run| (run.event["type"] != "Pay").then(done)).connect(&host);
    let call = || place.sprag(&["call", "jobs", "--type", "Pay", "--session", "s", "--id", "p", "--body", "{}"]);
    let first = std::thread::scope(|scope| {
        scope.spawn(|| worker.finish(&worker.run_of("p"), RESULT));
        call()
    });
    for called in [first, call()] {
        assert_eq!(called.done().stdout.trim(), r#"{"net": 19.90}"#);
    }
    let types = || Vec::from_iter(worker.runs().iter().map(|run| run.event["type"].clone()));
    until("the timer fires", PATIENCE, || (types().len() > 1).then_some(()));
    host.send("jobs", &[job("last", "s")]);
    host.outcome("last", "completed");
    assert_eq!(types(), ["Pay", "Due", "Job"]);
    let published = place.sprag(&["peek", "out", "--json"]).done().json()["items"].clone();
    assert_eq!(published.as_array().unwrap().len(), 1);
    assert_contains(&published, "9007199254740993");
}

#[test]
fn only_a_deliberate_new_run_gets_another_key() {
    let topology = "queue = [{ name = 'jobs', requires_session = true }]\n\
                    endpoint = [{ name = 'jobs', source = { queue = 'jobs' }, inbox = false, \
                    retry = { base = '10ms', attempts = 2 } }]";
    let place = project(topology, "");
    let host = place.run();
    let worker = FakeWorker::build("billing").answer(|_| Some(json!({ "result": "failed" }))).connect(&host);
    host.send("jobs", &[job("m", "s")]);
    worker.runs_of("m", 2);
    until("the retry has failed", PATIENCE, || (host.get("/api/events/m")["attempts"] == 2).then_some(()));
    worker.answer(|_| Some(done()));
    place.sprag(&["resubmit", "m"]).done();
    place.sprag(&["resubmit", "m", "--again"]).done();
    host.send("jobs", &[job("m", "s")]);
    let runs = worker.runs_of("m", 5);
    let key = |index: usize| runs[index].event["spragkey"].as_str().unwrap();
    assert_eq!([1, 2, 3, 4].map(|index| key(index) == key(0)), [true, true, false, true]);
    assert!(key(0).len() == 64 && key(0).bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'a'..=b'f')));
    assert!(runs.is_sorted_by_key(|it| it.event["spragdispatched"].as_str().unwrap().parse::<i64>().unwrap()));
}
