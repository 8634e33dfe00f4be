//! Masks, roles, revocations and the audit log cover the data and the requests of workflows.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

mod crawl;

use std::{
    io::{BufRead as _, BufReader},
    thread,
};

use serde_json::{Value, json};
use sprag_tests::host::{Host, PATIENCE, until};

use self::crawl::Crawler;
use super::fixture::{Engine, Project, RUST, call, call_node, go, sprag, start_at, until_status};

/// Every masked value starts with this, and ends with the name of its input.
const MASKED: &str = "zqx";
/// A child's result that no mask covers. Only readers must not see it.
const RESULT: &str = "zresult";
const MASKS: &str = "host.mask = ['$.card', '$.reason', '$.text', '$.details']";

fn create_token(project: &Project, arguments: &str) -> String {
    sprag(project, &format!("token create {arguments}")).done().stdout.trim().to_owned()
}

fn agent() -> ureq::Agent {
    ureq::Agent::config_builder().proxy(None).http_status_as_error(false).timeout_global(Some(PATIENCE)).build().into()
}

fn live_events(host: &Host, token: &str) -> impl Iterator<Item = String> + use<> {
    let request = agent().get(format!("{}/api/live", host.address()));
    let response = request.header("authorization", format!("Bearer {token}")).call().unwrap();
    assert_eq!(response.status(), 200);
    BufReader::new(response.into_body().into_reader()).lines().map(Result::unwrap)
}

/// Starts a workflow with a masked `card`. The script stands for code that copies values, so its markers are written
/// with a JSON escape, and a search does not find them in the start message.
fn start(project: &Project, session: &str, nodes: &Value) {
    let body = format!(r#"{{"card":"zqxstart","seq":{}}}"#, nodes.to_string().replace('z', "\\u007a"));
    let arguments = format!("call work --type Script --session {session} --id {session} --timeout 1ms --body");
    project.sprag(&Vec::from_iter(arguments.split(' ').chain([body.as_str()])));
}

fn send(host: &Host, id: &str, session: &str, event_type: &str, body: &Value) {
    host.send("work", &[json!({ "id": id, "session": session, "type": event_type, "body": body })]);
}

fn wait_for_item(host: &Host, listing: &str) -> Value {
    until(listing, PATIENCE, || host.items(&format!("/api/{listing}")).pop())
}

/// Copies the start message, a signal, a result and an error's data into names, errors, a key and the status.
fn plant_in_running_workflow(project: &Project, host: &Host) {
    let declined = json!({ "step": "pay", "fail": "declined", "text": "zqxerror", "details": { "card": "zqxerror" } });
    let key = json!({ "receive": ["Item"], "key": { "payer": "zqxstart", "role": "legal" } });
    let nodes = json!([
        { "step": "mail zqxstart", "value": { "card": "zqxstep" } },
        go(),
        { "try": declined, "catch": { "status": "zqxsignal zqxstep" } },
        { "all": [key, { "step": "notify zqxsignal zqxstep zqxerror", "errors": 1_000 }] },
    ]);
    start(project, "running", &nodes);
    send(host, "signal", "running", "Go", &json!({ "card": "zqxsignal" }));
    wait_for_item(host, "workflows?session=running&waiting_for=Item");
    send(host, "kept", "running", "Stop", &json!({ "card": "zqxkept" }));
    // The handler reads the progress, and then fails because the message has no reply address.
    send(host, "progress", "running", "Progress", &json!({}));
    host.outcome("progress", "failed");
}

fn plant_in_failed_workflows(project: &Project, host: &Host) {
    start(project, "failed", &json!([go(), { "step": "bill zqxstart", "fail": "declined", "text": "zqxearly" }]));
    send(host, "early", "failed", "Go", &json!({ "card": "zqxearly" }));
    until_status(host, "failed", "failed");

    // The child's answer has its error in the property `SpragWorkflow`.
    let child = json!({ "step": "ship", "fail": "closed", "text": "zqxchild", "details": { "to": "zqxchilddata" } });
    start(project, "parent", &json!([call_node("child", &child)]));
    until_status(host, "parent", "failed");

    start(project, "corrected", &json!([{ "receive": ["Go"], "member": "zqxcorrection" }]));
    send(host, "bad", "corrected", "Go", &json!({ "card": "zqxcorrection zqxbad" }));
    until_status(host, "corrected", "failed");
    let corrected = sprag(project, r#"resubmit bad --body {"card":"zqxcorrection"}"#);
    assert!(corrected.stderr.contains("the workflow has failed"), "{corrected:?}");
}

fn plant_in_ended_workflows(project: &Project, host: &Host) {
    let data = json!({ "card": "zqxletter" });
    let envelope = json!({ "specversion": "1.0", "type": "Stop", "source": "/shop", "id": "unreceived", "data": data });
    start(project, "ended", &json!([go(), { "step": "copy", "value": "zqxstart" }]));
    send(host, "unreceived", "ended", "Stop", &envelope);
    send(host, "end", "ended", "Go", &json!({}));
    wait_for_item(host, "dead-letters?session=ended");

    start(project, "cancelled", &json!([go()]));
    send(host, "cancel", "cancelled", "sprag.CancelWorkflow", &json!({ "reason": "zqxreason" }));
    until_status(host, "cancelled", "cancelled");

    // Its events outlive the journal that had the masked value.
    start(project, "restarted", &json!([{ "step": "mail zqxstart" }, { "restart": go() }]));
    wait_for_item(host, "workflows?session=restarted&waiting_for=Go");
}

/// The calls have the value of the first workflow's `card` under paths that no mask covers.
fn plant_in_callees(project: &Project, host: &Host) {
    let plain = json!({ "call": "work", "type": "Plain", "session": "helper", "json": { "discard": "no zqxstart" } });
    let grandchild = json!({ "all": [{ "step": "text zqxstart", "errors": 1_000 }, go()] });
    let child = json!({ "seq": [{ "try": plain, "catch": { "sleep": 0 } }, call_node("grandchild", &grandchild)] });
    start(project, "grandparent", &json!([call_node("middle", &child)]));
    wait_for_item(host, "workflows?session=grandchild&waiting_for=Go");
}

/// Parks a child's answer, and returns its event.
fn plant_in_parked_answer(project: &Project, host: &Host, session: &str, result: &str) -> String {
    let child = format!("{session}-child");
    start(project, session, &json!([call_node(&child, &json!({ "card": "zqxstart", "receive": ["Go"] }))]));
    until_status(host, &child, "waiting");
    send(host, &format!("{session}-block"), session, "Plain", &json!({ "fail": "bug" }));
    let body = json!(result).to_string().replace('z', "\\u007a");
    send(host, &format!("{session}-go"), &child, "Go", &json!(body));
    wait_for_item(host, &format!("parked?session={session}"))["event_id"].as_str().unwrap().to_owned()
}

fn check_masked_views(host: &Host, operator: &str) {
    let api = host.api().with_token(operator);
    let get = |path: &str| api.get(&format!("/api/{path}")).unwrap().ok();
    let timeline = &get("workflows/detail?session=running")["timeline"];
    assert_eq!(timeline[0]["name"], "step mail ***");
    assert!(timeline[2]["error_data"]["text"].as_str().unwrap().contains("***"), "{timeline}");
    assert_eq!(timeline[3]["key"]["text"], r#"{"payer":"***","role":"legal"}"#);
    assert!(get("events?session=running").to_string().contains("step mail ***: done; "));
    assert_eq!(get("workflows?session=grandchild")["items"][0]["waiting_for"][0], "step text ***");
    let discarded = &get("events?session=helper")["items"][0];
    assert_eq!(discarded["reason"], "no ***");
    let message = &get(&format!("events/{}", discarded["event_id"].as_str().unwrap()))["message"];
    assert_eq!([&message["body"], &message["masked"][0]], [r#"{"discard":"no ***"}"#, "$.discard"]);
    assert_eq!(get("events/progress")["recording"]["state"], json!([]));
    let progress = api.post("/api/query/work?type=Progress&session=ended", "query", &json!({})).unwrap().ok();
    assert_eq!([&progress["output"][1], &get("call/work?id=ended")[1]], ["***", "***"]);
    for (name, matches) in [("bill ***", 1), ("bill zqxstart", 0)] {
        assert_eq!(get(&format!("workflows/counts?waiting_for={}", name.replace(' ', "+")))["total"], matches);
        let preview = api.post(
            "/api/workflows/retry",
            &format!("preview-{matches}"),
            &json!({ "filter": { "waiting_for": name } }),
        );
        assert_eq!(preview.unwrap().ok()["count"], matches);
    }
    assert_eq!(host.get("/api/workflows/detail?session=running")["timeline"][0]["name"], "step mail zqxstart");
}

fn no_route_shows_a_marker(engine: Engine) {
    let project = Project::new(engine, RUST, MASKS);
    project.configure("name = 'work',", "name = 'work', keep_bodies = true,");
    let host = project.run();
    let reader = create_token(&project, "reader --role reader --rate 100000");
    let operator = create_token(&project, "operator --role operator --rate 100000");
    let live = live_events(&host, &reader);
    plant_in_running_workflow(&project, &host);
    plant_in_failed_workflows(&project, &host);
    plant_in_ended_workflows(&project, &host);
    plant_in_callees(&project, &host);
    plant_in_parked_answer(&project, &host, "copied", "zqxstart");
    let answer = plant_in_parked_answer(&project, &host, "parked", RESULT);
    send(&host, "last-event", "last", "Plain", &json!({}));
    for line in live.take_while(|line| !line.contains("last-event")) {
        assert!(!line.contains(MASKED), "{line}");
    }

    check_masked_views(&host, &operator);
    let event = host.api().with_token(&operator).get(&format!("/api/events/{answer}")).unwrap().ok();
    assert_eq!(event["message"]["body"], json!(RESULT).to_string());
    let crawler = Crawler::new(&host);
    let found = [crawler.search(&reader, &[MASKED, RESULT]), crawler.search(&operator, &[MASKED])].concat();
    assert!(found.is_empty(), "{}", found.join("\n"));
    assert!(!host.scrape().text.contains(MASKED));

    sprag(&project, "purge-events --history --reason test --yes").done();
    assert_eq!(host.api().with_token(&operator).get("/api/call/work?id=ended").unwrap().ok(), "***");
}

#[test]
fn the_words_of_a_reason_decide_neither_its_mask_nor_its_label() {
    let project = Project::new(Engine::Embedded, RUST, MASKS);
    let host = project.run();
    let reader = host.api().with_token(&create_token(&project, "reader --role reader"));
    let name = "a try failed, and the next is at noon";
    start_at(&host, "worded", &json!({ "seq": [{ "step": name }, go()] }), "receive Go");
    start_at(&host, "retried", &json!({ "seq": [{ "step": "pay", "errors": 1 }, go()] }), "receive Go");
    let events = |session: &str| {
        let listing = reader.get(&format!("/api/events?session={session}")).unwrap().ok();
        listing["items"].as_array().unwrap().clone()
    };

    let worded = events("worded");
    assert!(worded.iter().all(|event| event["failed_try"] == false), "{worded:?}");
    assert!(worded.iter().any(|event| event["reason"].to_string().contains(name)), "{worded:?}");
    let failed = Vec::from_iter(events("retried").into_iter().filter(|event| event["failed_try"] == true));
    assert!(matches!(&failed[..], [event] if event["reason"].as_str().unwrap().starts_with("***")), "{failed:?}");
}

/// The caller's journal is larger than the budget of a failure group, and smaller than that of a listing.
#[test]
fn a_text_is_hidden_if_its_mask_exceeds_the_budget() {
    let project = Project::new(Engine::Embedded, RUST, MASKS);
    let host = project.run();
    let reader = host.api().with_token(&create_token(&project, "reader --role reader"));
    let plain = json!({ "call": "work", "type": "Plain", "session": "helper", "json": { "fail": "bug" } });
    call(&host, "large", &json!({ "seq": [{ "step": "load", "value": "x".repeat(600_000) }, plain] }), "1ms");
    let failed = wait_for_item(&host, "events?session=helper&outcome=failed");
    let first = |listing: &str| reader.get(&format!("/api/{listing}?type=Plain")).unwrap().ok()["items"][0].take();
    assert!(first("groups")["first_line"].as_str().unwrap().starts_with("***"));
    assert_eq!(first("events")["error"], failed["error"]);
}

#[test]
fn no_route_shows_a_marker_on_the_embedded_engine() {
    no_route_shows_a_marker(Engine::Embedded);
}

/// Each request would wait for longer than its client does.
fn held_requests_end_with_their_token(project: &Project, host: &Host) {
    start_at(host, "watched", &go(), "receive Go");
    let token = create_token(project, "held --role operator");
    let post = |path: &str| {
        agent().post(format!("{}/api/{path}", host.address())).header("authorization", format!("Bearer {token}"))
    };
    let query = "query/work?type=Progress&session=watched&wait=300s";
    let tag = post(query).send_empty().unwrap().headers()["etag"].clone();
    let live = live_events(host, &token);
    thread::scope(|scope| {
        let query = scope.spawn(|| post(query).header("if-none-match", tag).send_empty());
        let call = scope.spawn(|| post("call/work?type=Script&session=held&timeout=300s").send_json(go()));
        host.wait_for_metric("sprag_queries_waiting", 1);
        until_status(host, "held", "waiting");
        sprag(project, "token revoke held").done();
        for request in [query, call] {
            let mut response = request.join().unwrap().unwrap();
            assert_eq!(response.status(), 401);
            assert!(response.body_mut().read_to_string().unwrap().contains("during the request"));
        }
    });
    send(host, "after-revocation", "last", "Plain", &json!({}));
    assert_eq!(live.filter(|line| line.contains("after-revocation")).count(), 0);

    let expiring = host.api().with_token(&create_token(project, "brief --role app --entity work --expires 1s"));
    assert_eq!(expiring.get("/api/call/work?id=watched&timeout=300s").unwrap().status, 401);
}

fn cancellations_are_audited(project: &Project, host: &Host) {
    let shop = host.api().with_token(&create_token(project, "shop --role app --entity work"));
    for session in ["forced", "called", "wrapped"] {
        call(host, session, &go(), "1ms");
    }
    let cancel = "sprag.CancelWorkflow";
    let envelope = json!({ "specversion": "1.0", "type": cancel, "source": "/shop", "id": "envelope", "data": {} });
    let messages = json!([
        { "session": "forced", "type": cancel, "body": { "force": true } },
        { "session": "wrapped", "body": envelope },
        { "session": "plain", "type": "Plain", "body": { "value": cancel } },
    ]);
    for _ in 0..2 {
        shop.post("/api/send/work", "send", &messages).unwrap().ok();
        shop.post(&format!("/api/call/work?type={cancel}&session=called"), "call", &json!({})).unwrap().ok();
    }
    until_status(host, "wrapped", "cancelled");
    let mut entries = until("the entries are written", PATIENCE, || {
        let entries = host.items("/api/audit").into_iter().filter(|entry| entry["by"] == "shop");
        let describe = |entry: Value| [&entry["verb"], &entry["target"]].map(|text| text.as_str().unwrap()).join(" ");
        Some(Vec::from_iter(entries.map(describe))).filter(|entries| entries.len() >= 3)
    });
    entries.sort();
    let expected = [
        "workflow-cancel workflows, session called",
        "workflow-cancel workflows, session wrapped",
        "workflow-terminate workflows, session forced",
    ];
    assert_eq!(entries, expected);
}

fn a_forced_cancellation_from_a_handler_is_audited(project: &Project, host: &Host) {
    start_at(host, "target", &go(), "receive Go");
    let body = json!({ "force": true, "reason": "personal" });
    let cancel = json!({ "call": "work", "type": "sprag.CancelWorkflow", "session": "target", "json": body });
    call(host, "sender", &cancel, "1ms");
    until_status(host, "target", "cancelled");
    until_status(host, "forced", "cancelled");
    // This command has its own entry.
    sprag(project, "workflows cancel --session watched --force --reason stuck --yes").done();
    until_status(host, "watched", "cancelled");
    let entries = host.items("/api/audit?verb=workflow-terminated");
    let mut targets = Vec::from_iter(entries.iter().map(|entry| entry["target"].as_str().unwrap()));
    targets.sort_unstable();
    assert_eq!(targets, ["workflow Script, session forced", "workflow Script, session target"]);
    assert!(entries.iter().all(|entry| entry["reason"].as_str().unwrap().starts_with("forced by event ")));
}

fn tokens_are_enforced_and_audited(engine: Engine) {
    let project = Project::new(engine, RUST, "");
    let host = project.run();
    held_requests_end_with_their_token(&project, &host);
    cancellations_are_audited(&project, &host);
    a_forced_cancellation_from_a_handler_is_audited(&project, &host);
}

#[test]
fn tokens_are_enforced_and_audited_on_the_embedded_engine() {
    tokens_are_enforced_and_audited(Engine::Embedded);
}

mod variants {
    use super::*;

    #[test]
    fn no_route_shows_a_marker_on_postgres() {
        no_route_shows_a_marker(Engine::Postgres);
    }

    #[test]
    fn tokens_are_enforced_and_audited_on_postgres() {
        tokens_are_enforced_and_audited(Engine::Postgres);
    }
}
