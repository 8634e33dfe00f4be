//! The rules that need both the host and an SDK, in each language and on both engines.

use serde_json::{Value, json};
use sprag_tests::host::{Host, PATIENCE, until};

use super::fixture::{
    Engine, JAVASCRIPT, PYTHON, Project, RUST, answer, call, call_node, count, dead_letters, go, message, progress,
    sprag, start, until_status,
};

const HOUR: u64 = 3_600_000;

fn check_rules(engine: Engine, component: &str) {
    let project = Project::new(engine, component, "");
    let host = project.run();
    signals_of_one_send_keep_their_order(&host);
    a_timed_out_receive_leaves_the_approval(&host);
    the_invalid_signal_of_a_join_is_rejected(&project, &host);
    an_unawaited_wait_does_not_use_up_a_cancellation(&project, &host);
    a_restart_ends_a_cancelled_workflow(&host);
    a_retried_parent_continues_its_child(&project, &host);
    a_caught_error_keeps_its_text_and_data(&host);
    each_step_of_a_fan_out_gets_its_arguments(&host);
    a_loop_over_a_set_pays_each_member_once(&host);
    values_just_under_the_limits_pass(&host);
    the_most_operations_can_wait_for_the_longest_time(&host);
}

fn cancel(host: &Host, session: &str, reason: &str) {
    host.send("work", &[message(session, "sprag.CancelWorkflow", json!({ "reason": reason }))]);
}

fn signals_of_one_send_keep_their_order(host: &Host) {
    let types = ["Item", "Stop", "Item", "Go", "Item", "Stop"];
    let receives = types.map(|_| json!({ "receive": ["Go", "Stop", "Item"] }));
    call(host, "cart", &json!({ "seq": receives }), "1ms");
    let signals = types.iter().enumerate().map(|(number, event_type)| message("cart", event_type, json!(number)));
    host.send("work", &Vec::from_iter(signals));
    assert_eq!(answer(host, "cart").ok(), json!([0, 1, 2, 3, 4, 5]));
}

fn a_timed_out_receive_leaves_the_approval(host: &Host) {
    let round = |delay: u64| json!({ "receive": ["Go"], "timeout": delay });
    let script = json!({ "seq": [round(1), { "step": "remind", "count": "reminders" }, round(HOUR)] });
    call(host, "request", &script, "1ms");
    until("the reminder is sent", PATIENCE, || (count(host, "reminders") == 1).then_some(()));
    host.send("work", &[message("request", "Go", json!({ "approved": true }))]);
    assert_eq!(answer(host, "request").ok(), json!([null, null, { "approved": true }]));
}

fn the_invalid_signal_of_a_join_is_rejected(project: &Project, host: &Host) {
    call(host, "join", &json!({ "parseLater": ["Go", "Stop"] }), "1ms");
    host.send("work", &[message("join", "Go", json!("not JSON")), message("join", "Stop", json!(2))]);
    let letter = dead_letters(host, "join", 1).remove(0);
    assert_eq!([&letter["event_type"], &letter["reason"]], ["Go", "bad-body"]);
    project.sprag(&["resubmit", letter["event_id"].as_str().expect("an id"), "--body", "1"]).done();
    assert_eq!(answer(host, "join").ok(), json!([1, 2]));
}

fn an_unawaited_wait_does_not_use_up_a_cancellation(project: &Project, host: &Host) {
    let deadline = json!({ "open": { "sleep": HOUR }, "as": "deadline" });
    let loser = json!({ "seq": [{ "spawn": { "sleep": HOUR }, "as": "slow" }, { "wait": ["slow"], "timeout": 1 }] });
    for (session, unawaited) in [("deadline", deadline), ("loser", loser)] {
        let step = |name: &str| project.step(session, name);
        let script = json!({ "seq": [unawaited, step("reserve"), step("charge")] });
        let reserve = format!("{session}/reserve");
        project.provider.hold(&reserve);
        call(host, session, &script, "1ms");
        project.provider.wait_for_requests(&reserve, 1);
        cancel(host, session, "withdrawn");
        project.provider.accept(&reserve);
        assert_eq!(answer(host, session).json["text"], "withdrawn", "{session}");
        assert!(project.provider.keys(&format!("{session}/charge")).is_empty(), "{session}");
    }
}

fn a_restart_ends_a_cancelled_workflow(host: &Host) {
    let script = json!({ "seq": [{ "try": go(), "catch": { "seq": [] } }, { "restart": { "sleep": HOUR } }] });
    start(host, &[("perpetual", script)]);
    cancel(host, "perpetual", "withdrawn");
    until_status(host, "perpetual", "cancelled");
    assert_eq!(answer(host, "perpetual").json["text"], "withdrawn");
}

fn a_retried_parent_continues_its_child(project: &Project, host: &Host) {
    let north = json!({ "seq": [project.step("north", "charge"), project.step("north", "ship")] });
    project.provider.refuse("north/ship");
    call(host, "parent", &json!({ "all": [call_node("north", &north), call_node("south", &go())] }), "1ms");
    until_status(host, "north", "failed");
    until_status(host, "parent", "failed");
    // The parent is only suspended, so its other child continues.
    host.send("work", &[message("south", "Go", json!(1))]);
    until_status(host, "south", "completed");

    project.provider.accept("north/ship");
    sprag(project, "workflows retry --session parent --yes").done();
    until_status(host, "parent", "completed");
    assert_eq!(answer(host, "parent").ok(), json!([[null, null], 1]));
    assert_eq!((project.provider.keys("north/charge").len(), count(host, "north/charge")), (1, 1));
    let keys = project.provider.keys("north/ship");
    assert_eq!(keys, [keys[0].as_str(); 2]);
}

fn a_caught_error_keeps_its_text_and_data(host: &Host) {
    let text = r#"{"code":51}"#;
    let details = json!({ "code": 51, "nearTheLimit": "x".repeat(16_000) });
    let step = json!({ "step": "charge", "fail": "declined", "text": text, "details": details });
    let expected = json!({ "error": "declined", "text": text, "details": details, "then": null });
    for (session, failing) in [("call-error", call_node("declined", &step)), ("step-error", step)] {
        let script = json!({ "try": failing, "catch": { "sleep": 1 }, "inspect": true });
        assert_eq!(call(host, session, &script, "50s").ok(), expected, "{session}");
    }
}

fn each_step_of_a_fan_out_gets_its_arguments(host: &Host) {
    let steps = ["a", "b", "c"].map(|account| json!({ "step": "pay", "args": [account, 100] }));
    let result = call(host, "fan-out", &json!({ "seq": [{ "all": steps }, { "sleep": 1 }] }), "50s").ok();
    assert_eq!(result[0], json!([["a", 100], ["b", 100], ["c", 100]]));
}

fn a_loop_over_a_set_pays_each_member_once(host: &Host) {
    let sellers = Vec::from_iter((0..12).map(|number| format!("seller-{number}")));
    call(host, "payout", &json!({ "set": sellers }), "1ms");
    until_status(host, "payout", "completed");
    assert_eq!(Vec::from_iter(sellers.iter().map(|seller| count(host, seller))), [1; 12]);
}

/// The script takes the rest of the start message's 1 MiB. Each value also passes through a replay.
fn values_just_under_the_limits_pass(host: &Host) {
    let large = Value::from("x".repeat((1 << 20) - 512));
    let status = "s".repeat((64 << 10) - 16);
    host.send("work", &[message("large-signal", "Go", json!(large.to_string()))]);
    for (session, node) in [
        ("large-result", json!({ "step": "render", "value": large })),
        ("large-call", json!({ "call": "work", "type": "Plain", "session": "echo", "json": { "value": large } })),
        ("large-signal", go()),
    ] {
        let result = call(host, session, &json!({ "seq": [node, { "sleep": 1 }] }), "50s").ok();
        assert!(result[0] == large, "{session}: {:.200}", result.to_string());
    }
    start(host, &[("large-status", json!({ "seq": [{ "status": status }, go()] }))]);
    assert!(progress(host, "large-status")["status"] == status);
}

fn the_most_operations_can_wait_for_the_longest_time(host: &Host) {
    let open = |number: u32| json!({ "open": { "sleep": 3_650 * 24 * HOUR }, "as": number.to_string() });
    let mut waits = Vec::from_iter((0..999).map(open));
    waits.push(go());
    host.send("work", &[message("wide", "Go", json!(1))]);
    assert_eq!(call(host, "wide", &json!({ "seq": waits }), "50s").ok()[999], 1);
}

mod core {
    use super::*;

    #[test]
    fn javascript_on_the_embedded_engine() {
        check_rules(Engine::Embedded, JAVASCRIPT);
    }

    #[test]
    fn rust_on_postgresql() {
        check_rules(Engine::Postgres, RUST);
    }
}

mod variants {
    use super::*;

    #[test]
    fn javascript_on_postgresql() {
        check_rules(Engine::Postgres, JAVASCRIPT);
    }

    #[test]
    fn python_on_the_embedded_engine() {
        check_rules(Engine::Embedded, PYTHON);
    }

    #[test]
    fn python_on_postgresql() {
        check_rules(Engine::Postgres, PYTHON);
    }

    #[test]
    fn rust_on_the_embedded_engine() {
        check_rules(Engine::Embedded, RUST);
    }
}
