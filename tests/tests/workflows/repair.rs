//! An operator corrects or drops the signal on which a workflow has failed, names its failed steps, or cancels it.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

use serde_json::{Value, json};
use sprag_tests::host::{Host, PATIENCE, until};

use super::fixture::{
    Engine, Project, RUST, answer, call, call_node, count, go, progress, sprag, start_at, until_status,
};

const APPROVAL: &str = r#"{"by":"legal"}"#;

/// Fails on a `Go` without `by`.
fn approve() -> Value {
    json!({ "receive": ["Go"], "member": "by" })
}

fn with_compensation(node: &Value, mut compensation: Value) -> Value {
    compensation["cancellable"] = json!(false);
    json!({ "try": node, "only": "cancelled", "catch": compensation, "rethrow": true })
}

fn send(host: &Host, session: &str, event_type: &str, id: &str, body: &str) {
    host.send("work", &[json!({ "id": id, "session": session, "type": event_type, "body": body })]);
}

fn detail(host: &Host, session: &str) -> Value {
    host.get(&format!("/api/workflows/detail?session={session}"))
}

/// Waits for the workflow's failure, and returns its failed wake.
fn failed_wake(host: &Host, session: &str) -> String {
    until_status(host, session, "failed");
    detail(host, session)["event_id"].as_str().unwrap().to_owned()
}

/// Fails a workflow with the empty signal `SESSION-bad`, and returns its failed wake.
fn fail_on_signal(host: &Host, session: &str, script: &Value) -> String {
    start_at(host, session, script, "receive Go");
    send(host, session, "Go", &format!("{session}-bad"), "{}");
    failed_wake(host, session)
}

fn preview(project: &Project, arguments: &str) -> String {
    let result = sprag(project, &format!("workflows {arguments} --json")).done().json();
    result["items"][0]["text"].as_str().unwrap().to_owned()
}

fn assert_refused(project: &Project, command: &str, text: &str) {
    let refused = sprag(project, command);
    assert!(refused.code != Some(0) && refused.stderr.contains(text), "{command}: {refused:?}");
}

fn audited_reasons(host: &Host, verb: &str, target: &str) -> Vec<Value> {
    let entries = host.items(&format!("/api/audit?verb={verb}"));
    entries.iter().filter(|entry| entry["target"] == target).map(|entry| entry["reason"].clone()).collect()
}

fn a_body_for_the_wake_corrects_the_suspect(project: &Project, host: &Host) {
    let wake = fail_on_signal(host, "wake", &approve());
    assert_eq!(detail(host, "wake")["suspect_signal"], "wake-bad");
    let shown = sprag(project, "workflows show wake").done().stdout;
    for text in ["signal wake-bad", "sprag resubmit wake-bad --body", "sprag skip wake-bad", "Cancel with compensation"]
    {
        assert!(shown.contains(text), "{shown}");
    }
    assert!(preview(project, "retry --session wake").contains("signal wake-bad is unchanged"));
    sprag(project, &format!("resubmit {wake} --body {APPROVAL}")).done();
    assert_eq!(answer(host, "wake").ok(), json!({ "by": "legal" }));
    assert_refused(project, "skip wake-bad --reason late", "has been completed");
}

fn a_signal_can_be_corrected_twice(project: &Project, host: &Host) {
    fail_on_signal(host, "twice", &approve());
    assert_refused(project, "resubmit twice-bad", "--body");
    assert_refused(project, "resubmit twice-bad --body {} --header a=b", "only its body");
    assert_refused(project, r#"resubmit twice-bad --body {"from":"legal"}"#, "the workflow has failed");
    failed_wake(host, "twice");
    sprag(project, &format!("resubmit twice-bad --body {APPROVAL} --reason phoned")).done();
    assert_eq!(answer(host, "twice").ok(), json!({ "by": "legal" }));
    let reasons = audited_reasons(host, "resubmit", "twice-bad");
    assert_eq!(reasons, ["phoned (corrects signal twice-bad)", "corrects signal twice-bad"]);
}

fn a_dropped_signal_makes_way_for_the_next(project: &Project, host: &Host) {
    fail_on_signal(host, "drop", &approve());
    send(host, "drop", "Go", "drop-good", APPROVAL);
    host.outcome("drop-good", "deferred");
    sprag(project, "skip drop-bad --reason empty").done();
    assert_eq!(answer(host, "drop").ok(), json!({ "by": "legal" }));
    let letter = until("the signal is a dead letter", PATIENCE, || host.items("/api/dead-letters?session=drop").pop());
    assert_eq!((&letter["reason"], &letter["event_type"]), (&json!("dropped"), &json!("Go")));
    assert_eq!(audited_reasons(host, "skip", "drop-bad"), ["empty (drops signal drop-bad)"]);
}

fn an_earlier_signal_can_be_dropped(project: &Project, host: &Host) {
    start_at(host, "join", &json!({ "all": [{ "receive": ["Item"] }, approve()] }), "receive Go");
    send(host, "join", "Item", "join-item", "1");
    send(host, "join", "Go", "join-bad", "{}");
    failed_wake(host, "join");
    assert_refused(project, "skip join-item --reason wrong", "the workflow has failed");
    failed_wake(host, "join");
    sprag(project, &format!("resubmit join-bad --body {APPROVAL}")).done();
    send(host, "join", "Item", "join-next", "2");
    assert_eq!(answer(host, "join").ok(), json!([2, { "by": "legal" }]));
    let receive = &detail(host, "join")["timeline"][0];
    assert_eq!((&receive["retracted_signals"], &receive["event_id"]), (&json!(["join-item"]), &json!("join-next")));
}

fn a_failed_workflow_compensates(project: &Project, host: &Host) {
    let ship = json!({ "step": "ship", "fail": "no-courier" });
    let script = json!({ "seq": [{ "sleep": 1 }, { "step": "charge", "value": 7 }, ship] });
    call(host, "refunded", &with_compensation(&script, json!({ "step": "refund", "count": "refunds" })), "1ms");
    let wake = failed_wake(host, "refunded");
    assert_refused(project, &format!("resubmit {wake} --body {{}}"), "no signal");
    let effect = format!("its failed event {wake} is skipped, and it gets a cancellation");
    assert_eq!(preview(project, "cancel --session refunded"), effect);
    sprag(project, "workflows cancel --session refunded --reason withdrawn --yes").done();
    until_status(host, "refunded", "cancelled");
    assert_eq!(count(host, "refunds"), 1);
    let timeline = &detail(host, "refunded")["timeline"];
    let charge = &timeline[1];
    assert_eq!([&charge["state"], &charge["result"]["text"], &timeline[2]["state"]], ["completed", "7", "cancelled"]);
    assert_eq!(charge["tries"].as_array().unwrap().len(), 1);
}

fn a_failed_compensation_is_not_cancelled(project: &Project, host: &Host) {
    start_at(host, "stuck", &with_compensation(&go(), json!({ "step": "refund", "fail": "closed" })), "receive Go");
    sprag(project, "workflows cancel --session stuck --reason withdrawn --yes").done();
    failed_wake(host, "stuck");
    assert!(preview(project, "cancel --session stuck").starts_with("it has failed after its cancellation"));
    assert_eq!(detail(host, "stuck")["remedies"][1]["text"], "End without compensation");
}

fn previews_name_the_work_that_runs_again(project: &Project, host: &Host) {
    let ship = json!({ "seq": [{ "sleep": 1 }, { "step": "ship", "fail": "closed", "cancellable": false }] });
    call(host, "parent", &call_node("child", &ship), "1ms");
    failed_wake(host, "parent");
    assert!(preview(project, "retry --session parent").contains("failed child workflows"));
    assert!(preview(project, "cancel --session child").contains("step ship is not cancellable"));
}

fn a_wait_that_nothing_awaits_selects_its_workflow(host: &Host) {
    let script = json!({ "seq": [{ "open": { "receive": ["Stop"] }, "as": "stop" }, go(), { "await": "stop" }] });
    start_at(host, "idle", &script, "receive Go");
    assert_eq!(progress(host, "idle")["waitingFor"], json!(["receive Stop", "receive Go"]));
    assert_eq!(host.get("/api/workflows/counts?waiting_for=Stop")["total"], 1);
    send(host, "idle", "Stop", "idle-stop", "{}");
    until("it has taken Stop", PATIENCE, || host.items("/api/workflows?waiting_for=Stop").is_empty().then_some(()));
}

fn an_operator_names_a_tolerated_step(project: &Project, host: &Host) {
    let tolerated = json!({ "try": { "step": "mail", "fail": "bounced" }, "catch": { "status": "not sent" } });
    let script = json!({ "seq": [{ "settle": [tolerated, { "sleep": 1 }, go()] }, { "throw": "incomplete" }] });
    start_at(host, "named", &script, "receive Go");
    let mail = || detail(host, "named")["timeline"][0].clone();
    until("the step has failed", PATIENCE, || (mail()["state"] == "failed").then_some(()));
    assert!(preview(project, "retry --session named --step mail").contains("it has not failed"));
    send(host, "named", "Go", "named-go", "{}");
    let wake = failed_wake(host, "named");
    assert_refused(project, "resubmit named-go --step mail", "not the failed event of a running workflow");
    let error = || detail(host, "named")["error"].clone();

    sprag(project, &format!("resubmit {wake}"));
    assert!(error()["text"].as_str().unwrap().contains(&format!("sprag resubmit {wake} --step mail")), "{}", error());
    sprag(project, &format!("resubmit {wake} --step other"));
    assert_eq!(error()["kind"], "repair-refused");

    let ended_at = mail()["ended_at"].clone();
    assert!(ended_at.is_string(), "{}", mail());
    sprag(project, "workflows retry --session named --step mail --yes").done();
    until("the step has failed again", PATIENCE, || {
        (error()["kind"] == "incomplete" && mail()["ended_at"] != ended_at).then_some(())
    });
}

fn repair_workflows(engine: Engine) {
    let project = Project::new(engine, RUST, "");
    let host = project.run();
    a_body_for_the_wake_corrects_the_suspect(&project, &host);
    a_signal_can_be_corrected_twice(&project, &host);
    a_dropped_signal_makes_way_for_the_next(&project, &host);
    a_failed_workflow_compensates(&project, &host);
    a_failed_compensation_is_not_cancelled(&project, &host);
    previews_name_the_work_that_runs_again(&project, &host);
    an_earlier_signal_can_be_dropped(&project, &host);
    an_operator_names_a_tolerated_step(&project, &host);
    a_wait_that_nothing_awaits_selects_its_workflow(&host);
}

#[test]
fn on_the_embedded_engine() {
    repair_workflows(Engine::Embedded);
}

mod variants {
    use super::*;

    #[test]
    fn on_the_postgres_engine() {
        repair_workflows(Engine::Postgres);
    }
}
