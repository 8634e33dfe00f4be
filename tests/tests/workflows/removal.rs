//! A workflow continues when its callee, its call, its answer or its wake is removed.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

use std::fs;

use serde_json::{Value, json};
use sprag_tests::host::{Host, PATIENCE, Place, until};

use super::fixture::{
    Engine, Project, RUST, answer, call, call_node, count, go, is_on_disk, original, sprag, until_status,
};

/// CI runs each scenario on the given engine, and the soak on the other.
macro_rules! on_both_engines {
    ($($name:ident: $engine:ident, $other:ident;)*) => {
        mod in_ci {
            $(#[test] fn $name() { super::$name(super::Engine::$engine) })*
        }
        mod variants {
            $(#[test] fn $name() { super::$name(super::Engine::$other) })*
        }
    };
}

on_both_engines! {
    erasing_a_callee_fails_its_call: Embedded, Postgres;
    erasure_finds_results_without_their_events: Embedded, Postgres;
    dropping_a_dead_letter_ends_its_call: Embedded, Postgres;
    deleting_a_queue_fails_its_calls: Embedded, Postgres;
    removed_messages_are_recovered: Postgres, Embedded;
}

const DEPOT: &str = "{ name = 'depot', handlers = ['work'], inbox.mode = 'transaction' }, ";

/// Has a second endpoint, `depot`. Hosts search for removed messages only if `settings` shortens `stall_after`.
fn project_with_depot(engine: Engine, settings: &str) -> Project {
    let stall_after = if settings.contains("stall_after") { "" } else { "host.stall_after = '1h'\n" };
    let project = Project::new(engine, RUST, &format!("{stall_after}{settings}"));
    project.configure("endpoint = [{", &format!("endpoint = [{DEPOT}{{ handlers = ['work'],"));
    project
}

fn plain(entity: &str, session: &str, body: &Value) -> Value {
    json!({ "call": entity, "type": "Plain", "session": session, "json": body })
}

fn with_refund(node: &Value) -> Value {
    json!({ "try": node, "catch": { "step": "refund", "count": "refunds" } })
}

/// Starts a workflow whose call stays repairable after a failure, because the failure waits for a running try.
fn call_beside_a_try(project: &Project, host: &Host, session: &str, node: &Value) {
    project.provider.hold(session);
    let step = json!({ "step": "wait", "post": project.provider.url(session) });
    call(host, session, &with_refund(&json!({ "later": node, "after": step })), "1ms");
    project.provider.wait_for_requests(session, 1);
}

fn until_listed(host: &Host, path: &str) -> Value {
    until(&format!("{path} lists an item"), PATIENCE, || host.items(path).pop())
}

fn until_event(host: &Host, session: &str, outcome: &str) -> Value {
    until_listed(host, &format!("/api/events?session={session}&outcome={outcome}"))
}

fn execute(project: &Project, sql: &str) {
    let database = project.database.as_ref().unwrap();
    project.runtime.block_on(async { database.client().await.batch_execute(sql).await }).unwrap();
}

fn erasing_a_callee_fails_its_call(engine: Engine) {
    let project = project_with_depot(engine, "");
    let host = project.run();
    sprag(&project, "endpoints pause depot --reason test").done();
    call(&host, "a", &with_refund(&call_node("running", &go())), "1ms");
    until_status(&host, "running", "waiting");
    let failing = json!({ "seq": [{ "sleep": 1 }, { "step": "ship", "fail": "closed" }] });
    call_beside_a_try(&project, &host, "b", &call_node("failed", &failing));
    until_status(&host, "failed", "failed");
    call(&host, "c", &with_refund(&plain("work", "failed", &json!({}))), "1ms");
    until_event(&host, "failed", "deferred");
    call(&host, "d", &with_refund(&plain("depot", "queued", &json!({}))), "1ms");
    until_listed(&host, "/api/peek?entity=depot");
    call(&host, "e", &call_node("begun", &json!({ "seq": [{ "step": "pay", "count": "paid" }, go()] })), "1ms");
    until_status(&host, "begun", "waiting");

    let command = "forget --session running --session failed --session queued --session begun --force --json";
    let callers = [("a", "running"), ("b", "failed"), ("c", "failed"), ("d", "queued"), ("e", "begun")]
        .map(|(own, called)| json!({ "endpoint": "work", "session": own, "type": "Script", "called_session": called }));
    assert_eq!(sprag(&project, command).done().json()["callers"], json!(callers));
    assert_eq!(sprag(&project, &format!("{command} --reason test --yes")).done().json()["callers"], json!(callers));
    project.provider.accept("b");
    for session in ["a", "b", "c", "d"] {
        assert_eq!(answer(&host, session).ok()["error"], "call-removed", "{session}");
    }
    assert_eq!(count(&host, "refunds"), 4);

    until_status(&host, "e", "failed");
    sprag(&project, "workflows retry --session e --yes").done();
    until("the retry fails too", PATIENCE, || (until_event(&host, "e", "failed")["attempts"] == 2).then_some(()));
    assert_eq!(count(&host, "paid"), 1, "the erased workflow does not start again");
    assert!(host.items("/api/events?session=begun").is_empty());
}

fn erasure_finds_results_without_their_events(engine: Engine) {
    const SECRET: &str = "13-Elm-Street";
    let project = Project::new(engine, RUST, "");
    let host = project.run();
    let script = json!({ "step": "look up", "value": SECRET });
    // The second workflow replaces the record of the first.
    for (id, event_type) in [("first", "Script"), ("second", "Script"), ("plain", "Plain")] {
        let path = format!("/api/call/work?type={event_type}&session=ann&id={id}&timeout=50s");
        assert_eq!(host.api().post(&path, id, &script).unwrap().ok(), SECRET);
    }
    assert_eq!(call(&host, "ben", &json!({ "step": "look up", "value": "kept" }), "50s").ok(), "kept");
    sprag(&project, "purge-events --history --yes").done();
    assert!(host.items("/api/events?session=ann").is_empty());

    for flags in ["", " --reason test --yes"] {
        let report = sprag(&project, &format!("forget --session ann --json{flags}")).done().json();
        assert_eq!(report["counts"]["call_answers"], 3);
    }
    for id in ["first", "second", "plain"] {
        let found = host.api().get(&format!("/api/call/work?id={id}&timeout=1ms")).unwrap();
        assert!(!found.json.to_string().contains(SECRET), "{found:?}");
    }
    assert_eq!(host.get("/api/call/work?id=ben"), "kept");
    assert!(!is_on_disk(&project, SECRET));
}

fn dropping_a_dead_letter_ends_its_call(engine: Engine) {
    let project = project_with_depot(engine, "");
    let host = project.run();
    call(&host, "a", &plain("depot", "parcel", &json!({ "deadLetter": "no-address" })), "1ms");
    until_status(&host, "a", "failed");
    sprag(&project, "workflows retry --session a --yes").done();
    until_status(&host, "a", "waiting");

    sprag(&project, "dead-letters drop depot --all --reason test").done();
    until_status(&host, "a", "failed");
    assert!(answer(&host, "a").json.to_string().contains("no-address"));
    let event = until_event(&host, "parcel", "skipped");
    let refused = sprag(&project, &format!("resubmit {}", event["event_id"].as_str().unwrap()));
    assert!(refused.stderr.contains("dead letter was dropped"), "{refused:?}");
}

fn deleting_a_queue_fails_its_calls(engine: Engine) {
    let project = project_with_depot(engine, "host.shutdown_grace = '200ms'\nqueue = [{ name = 'unread' }]");
    let host = project.run();
    assert_eq!(call(&host, "a", &with_refund(&plain("unread", "s", &json!({}))), "50s").ok()["error"], "call-refused");
    let child = json!({ "call": "depot", "type": "Script", "session": "running", "json": go() });
    call(&host, "b", &with_refund(&child), "1ms");
    until_status(&host, "running", "waiting");
    call_beside_a_try(&project, &host, "c", &plain("depot", "failed", &json!({ "fail": "closed" })));
    until_event(&host, "failed", "failed");
    call(&host, "d", &with_refund(&plain("depot", "failed", &json!({}))), "1ms");
    until_event(&host, "failed", "deferred");
    assert_eq!(host.stop(), Some(0));

    project.configure(DEPOT, "");
    let host = project.run();
    let refused = sprag(&project, "entities delete depot --yes");
    assert!(refused.stderr.contains("endpoint depot has running workflows"), "{refused:?}");
    sprag(&project, "forget --session running --force --reason test --yes").done();
    sprag(&project, "entities delete depot --yes").done();
    assert_eq!(answer(&host, "b").ok()["error"], "call-removed");
    project.provider.accept("c");
    assert_eq!(answer(&host, "c").ok()["error"], "closed");
    assert_eq!(answer(&host, "d").ok()["error"], "call-removed");
}

fn removed_messages_are_recovered(engine: Engine) {
    let queues = "queue = [{ name = 'work', forward_dead_letters_to = 'dead' }, { name = 'dead' }]";
    let project = project_with_depot(engine, &format!("host.stall_after = '1s'\n{queues}"));
    let host = project.run();
    host.send("depot", &[json!({ "id": "a", "session": "a", "type": "Script", "body": call_node("child", &go()) })]);
    until_status(&host, "child", "waiting");
    sprag(&project, "endpoints pause depot --reason test").done();
    host.send("work", &[json!({ "id": "go", "session": "child", "type": "Go", "body": { "label": 7 } })]);
    until_listed(&host, "/api/peek?entity=depot&session=a");
    call(&host, "b", &with_refund(&plain("depot", "queued", &json!({}))), "1ms");
    until_listed(&host, "/api/peek?entity=depot&session=queued");
    project.provider.hold("pay");
    call(&host, "c", &json!({ "step": "pay", "post": project.provider.url("pay"), "value": "paid" }), "1ms");
    project.provider.wait_for_requests("pay", 1);

    // Workflows are checked in the order of their sessions, so this also shows that queued messages are left alone.
    call_beside_a_try(&project, &host, "d", &plain("work", "forwarded", &json!({ "deadLetter": "no-address" })));
    until_event(&host, "forwarded", "skipped");
    project.provider.accept("d");
    assert_eq!(answer(&host, "d").ok()["error"], "no-address");
    assert_eq!(host.items("/api/peek?entity=depot").len(), 2);
    assert_eq!(host.items("/api/peek?entity=work&session=c").len(), 1);
    assert_eq!(count(&host, "refunds"), 1);

    host.kill();
    project.provider.accept("pay");
    match engine {
        Engine::Postgres => execute(&project, "DELETE FROM sprag_message; DELETE FROM sprag_lane"),
        Engine::Embedded => {
            rusqlite::Connection::open(project.database()).unwrap().execute_batch("DELETE FROM message").unwrap();
        }
    }
    let host = project.run();
    sprag(&project, "endpoints resume depot").done();
    until_status(&host, "a", "completed");
    assert_eq!(answer(&host, "b").ok()["error"], "call-removed");
    assert_eq!(answer(&host, "c").ok(), "paid");
}

#[test]
fn a_call_reaches_an_endpoint_of_another_host() {
    let project = project_with_depot(Engine::Postgres, "queue = [{ name = 'depot', requires_session = true }]");
    let other = Place::new(&fs::read_to_string(project.path().join("sprag.toml")).unwrap(), &[(RUST, "work")]);
    fs::copy(project.path().join("database.txt"), other.path().join("database.txt")).unwrap();
    project.configure(DEPOT, "");
    let host = project.run();
    let script = with_refund(&plain("depot", "parcel", &json!({ "value": "shipped" })));
    assert_eq!(call(&host, "a", &script, "50s").ok()["error"], "call-refused");

    assert_eq!(other.run().stop(), Some(0));
    call(&host, "b", &script, "1ms");
    until_listed(&host, "/api/peek?entity=depot");
    let _restarted = other.run();
    assert_eq!(answer(&host, "b").ok(), "shipped");
}

mod stress {
    use super::*;

    #[test]
    fn starts_wait_visibly_while_a_component_is_stored_in_chunks() {
        let project = Project::new(Engine::Postgres, RUST, "");
        let mut component = original();
        // A custom section of 1 MiB.
        component.extend([0, 0x80, 0x80, 0x40, 1, b'p']);
        component.resize(component.len() + (1 << 20) - 2, 0);
        fs::write(project.handler("work"), component).unwrap();
        let second_chunk = "part <> 1";
        execute(&project, &format!("ALTER TABLE sprag_component ADD CONSTRAINT refuse CHECK ({second_chunk})"));
        let host = project.run();
        call(&host, "a", &json!({ "step": "pay", "value": "paid" }), "1ms");
        let has_check = |text: &str| host.get("/api/health").to_string().contains(text);
        let text = "new workflows wait until component";
        until("health and the log name the cause", PATIENCE, || {
            (has_check(text) && has_check("cannot record the handler files") && host.log().contains(text)).then_some(())
        });

        // The upload can finish only if its first chunk has committed by itself.
        let first_chunk = "part <> 0";
        execute(
            &project,
            &format!("ALTER TABLE sprag_component DROP CONSTRAINT refuse, ADD CHECK ({first_chunk}) NOT VALID"),
        );
        assert_eq!(answer(&host, "a").ok(), "paid");
        until("the check recovers", PATIENCE, || (!has_check(text)).then_some(()));
    }
}
