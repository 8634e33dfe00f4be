//! A session passes a message only if it succeeded, or its handler or an operator chose to pass it.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

use std::{fs, time::Duration};

use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    gate::Gate,
    host::{Ended, Host, PATIENCE, Place, guest, until},
};

const HOST: &str = "host.console = '127.0.0.1:0'\n";
const POSTGRES: &str = "host.engine = 'db'\nstore.db = { kind = 'postgres', url = 'file:database.txt' }\n";
/// The policy would retry any ordinary failure.
const ENDPOINT: &str = "endpoint = [{ name = 'work', retry = { attempts = 5 } }]\n";
const CONFORMANCE: &str = "handler.work = { limits.time = '1h', config = {}, grant = ['state', 'http:127.0.0.1:1'] }\n";
const DAY: Duration = Duration::from_secs(86_400);

fn conformance(language: &str, settings: &str) -> Place {
    Place::new(&format!("{HOST}{CONFORMANCE}{settings}"), &[(&format!("conformance-{language}"), "work")])
}

/// The handler may send requests to `service`.
fn workflows(service: &Gate, endpoint_keys: &str) -> Place {
    let origin = service.address();
    let config = format!(
        "{HOST}handler.work = {{ limits.time = '1h', grant = ['state', 'sql:embedded', 'http:{origin}'] }}\n\
         endpoint = [{{ name = 'work', inbox.mode = 'transaction', {endpoint_keys} }}]\n"
    );
    Place::new(&config, &[("workflows-rust", "work")])
}

fn on_both_engines(test: impl Fn(&Place, &Host)) {
    let database = flow::runtime().block_on(migrated_database());
    for engine in ["", POSTGRES] {
        let place = conformance("rust", &format!("{engine}{ENDPOINT}"));
        flow::set_url(&place, database.url());
        test(&place, &place.run());
    }
}

fn sprag(place: &Place, line: &str) -> Ended {
    place.sprag(&Vec::from_iter(line.split(' ')))
}

fn message(id: &str, session: &str, event_type: &str, body: Value) -> Value {
    json!({ "id": id, "session": session, "type": event_type, "body": body })
}

fn valid(id: &str, session: &str) -> Value {
    message(id, session, "Conformance", json!({}))
}

#[track_caller]
fn assert_fails_without_retry(host: &Host, id: &str, kind: &str) {
    let event = host.outcome(id, "failed");
    assert_eq!([&event["error"]["kind"], &event["attempts"]], [&json!(kind), &json!(1)], "{event}");
    assert!(event["history"].as_array().unwrap().iter().all(|line| line["retry_at"].is_null()), "{event}");
}

#[test]
fn an_unreadable_message_blocks_until_it_is_corrected_or_skipped() {
    on_both_engines(|place, host| {
        let body = message("body", "a", "Conformance", json!("{\"cents\": 5"));
        let envelope =
            json!({ "id": "envelope", "session": "b", "content_type": "application/cloudevents+json", "body": "{" });
        host.send("work", &[body, valid("a2", "a"), envelope, valid("b2", "b")]);
        for (id, next) in [("body", "a2"), ("envelope", "b2")] {
            assert_fails_without_retry(host, id, "bad-body");
            host.outcome(next, "deferred");
            assert_eq!(sprag(place, &format!("resubmit {id}")).code, Some(1));
            assert_eq!(host.get(&format!("/api/events/{next}"))["outcome"], "deferred");
        }
        assert_eq!(host.items("/api/dead-letters"), Vec::<Value>::new());

        sprag(place, "resubmit body --body {}").done();
        host.outcome("a2", "completed");
        sprag(place, "skip envelope --reason junk").done();
        host.outcome("b2", "completed");
    });
}

#[test]
fn an_unreadable_body_blocks_in_every_language() {
    for language in ["javascript", "python", "c"] {
        let place = conformance(language, ENDPOINT);
        let host = place.run();
        host.send("work", &[message("bad", "s", "Conformance", json!("{")), valid("next", "s")]);
        assert_fails_without_retry(&host, "bad", "bad-body");
        host.outcome("next", "deferred");
    }
}

#[test]
fn an_unknown_type_blocks_its_session_until_a_handler_takes_it() {
    on_both_engines(|place, host| {
        let sent = sprag(place, "send work --type probe --session s --id frozen --body ok --wait");
        assert!(sent.code == Some(1) && sent.stderr.contains("handles: Conformance"), "{sent:?}");
        host.send("work", &[valid("next", "s")]);
        assert_fails_without_retry(host, "frozen", "no-handler");
        host.outcome("next", "deferred");
        let listed = "queue \"work\" has received unsupported types: \"probe\" (1 event)";
        assert!(sprag(place, "check").done().stderr.contains(listed));

        let config = fs::read_to_string(place.path().join("sprag.toml")).unwrap();
        fs::write(place.path().join("sprag.toml"), config + "handler.probe.grant = ['state', 'config']\n").unwrap();
        fs::copy(guest("test-probe"), place.handler("probe")).unwrap();
        assert!(!sprag(place, "check").done().stderr.contains("unsupported types"));
    });
}

#[test]
fn a_deployed_handler_and_a_resubmission_repair_an_unknown_type() {
    let place = conformance("rust", &format!("{ENDPOINT}handler.probe.grant = ['state', 'config']\n"));
    let host = place.run();
    host.send("work", &[message("frozen", "s", "probe", json!("ok")), valid("next", "s")]);
    host.outcome("next", "deferred");
    fs::copy(guest("test-probe"), place.path().join("probe.wasm")).unwrap();
    sprag(&place, "deploy probe.wasm").done();
    sprag(&place, "resubmit frozen").done();
    host.outcome("frozen", "completed");
    host.outcome("next", "completed");
}

#[test]
fn a_source_with_other_subscribers_types_passes_only_unknown_ones() {
    let subscription = "topic = [{ name = 'shop', subscriptions = [{ name = 'work' }] }]\n\
                        endpoint = [{ name = 'work', source = { topic = 'shop', subscription = 'work' } }]\n";
    let forwarded = "topic = [{ name = 'shop', subscriptions = [{ name = 'work', forward_to = 'work' }] }]\n\
                     endpoint = [{ name = 'work' }]\n";
    for topology in [subscription, forwarded] {
        let place = conformance("rust", topology);
        let host = place.run();
        let unreadable = message("bad", "s", "Conformance", json!("{"));
        host.send("shop", &[message("other", "s", "Other", json!({})), unreadable, valid("next", "s")]);
        host.outcome("other", "unsupported");
        assert_fails_without_retry(&host, "bad", "bad-body");
        host.outcome("next", "deferred");
        assert!(!sprag(&place, "check").done().stderr.contains("unsupported types"));
    }
}

#[test]
fn a_call_and_a_handlers_own_dead_letter_block_nothing() {
    let place = conformance("rust", ENDPOINT);
    let host = place.run();
    assert_eq!(sprag(&place, "call work --type Other --session s --id unknown --body {}").code, Some(1));
    assert_eq!(sprag(&place, "call work --type Conformance --session s --id bad --body {").code, Some(1));
    let chosen = json!({ "end": { "as": "dead-letter", "reason": "fraud", "text": "no" } });
    host.send("work", &[message("chosen", "s", "Conformance", chosen), valid("next", "s")]);
    host.outcome("next", "completed");
    for (id, outcome) in [("unknown", "unsupported"), ("bad", "dead-lettered"), ("chosen", "dead-lettered")] {
        host.outcome(id, outcome);
    }
}

#[test]
fn a_scenario_blocks_as_the_real_source_does() {
    let kafka = "kafka.main.brokers = ['127.0.0.1:1']\n\
                 endpoint = [{ name = 'work', source = { transport = 'main', topic = 't', start = 'earliest' } }]\n";
    for (topology, outcome) in [(ENDPOINT, "failed"), (kafka, "unsupported")] {
        let place = conformance("rust", topology);
        let scenario = format!(
            "faults = []\n[[step]]\nsend = {{ type = 'Other', session = 'a' }}\n\
             expect.events = [{{ outcome = '{outcome}' }}]\n\
             [[step]]\nsend = {{ type = 'Conformance', session = 'b', body = 1 }}\n\
             expect.events = [{{ outcome = 'failed', error = 'bad-body' }}]\n"
        );
        fs::write(place.path().join("order.toml"), scenario).unwrap();
        sprag(&place, "test --no-build order.toml").done();
    }
}

#[test]
fn a_second_start_is_a_dead_letter_and_only_a_copy_is_a_duplicate() {
    let place = workflows(&Gate::closed(), "");
    let host = place.run();
    let start = |id: &str| {
        sprag(&place, &format!(r#"send work --type Script --session s --id {id} --body {{"receive":["Go"]}} --wait"#))
    };
    start("p1").done();
    start("p1").done();
    assert_eq!(start("p2").code, Some(1));
    assert_eq!(host.outcome("p2", "dead-lettered")["error"]["kind"], "still-running");

    // Once the inbox has forgotten the start, its workflow still recognises a copy.
    sprag(&place, "purge-inbox work --before 2100-01-01T00:00:00Z --yes").done();
    start("p1").done();
    assert_eq!(host.items("/api/dead-letters").len(), 1);

    host.send("work", &[message("go", "s", "Go", json!(1))]);
    until("the workflow completes", PATIENCE, || {
        (host.items("/api/workflows?status=completed").len() == 1).then_some(())
    });
    sprag(&place, "resubmit p2").done();
    host.outcome("p2", "completed");
}

#[test]
fn an_unreadable_start_blocks_and_an_unreadable_signal_does_not() {
    let place = workflows(&Gate::closed(), "");
    let host = place.run();
    host.send("work", &[message("start", "s", "Script", json!("{"))]);
    assert_fails_without_retry(&host, "start", "bad-body");
    sprag(&place, r#"resubmit start --body {"receive":["Go"]}"#).done();

    host.send("work", &[message("bad", "s", "Go", json!("{")), message("go", "s", "Go", json!(1))]);
    until("the workflow completes", PATIENCE, || {
        (host.items("/api/workflows?status=completed").len() == 1).then_some(())
    });
    let letter = until("the signal is a dead letter", PATIENCE, || host.items("/api/dead-letters").pop());
    assert_eq!(letter["reason"], "bad-body");
}

#[test]
fn an_unreadable_cancellation_blocks_until_it_is_corrected() {
    let place = workflows(&Gate::closed(), "");
    let host = place.run();
    let start = message("start", "s", "Script", json!({ "receive": ["Go"] }));
    let cancel = message("cancel", "s", "sprag.CancelWorkflow", json!("{"));
    host.send("work", &[start, cancel, message("go", "s", "Go", json!(1))]);
    assert_fails_without_retry(&host, "cancel", "bad-body");
    host.outcome("go", "deferred");
    sprag(&place, r#"resubmit cancel --body {"force":true}"#).done();
    until("the workflow is cancelled", PATIENCE, || host.items("/api/workflows?status=cancelled").pop());
}

#[test]
fn a_malformed_envelope_blocks_for_a_start_and_not_for_a_signal() {
    let place = workflows(&Gate::closed(), "");
    let host = place.run();
    let malformed = |id: &str, session: &str, event_type: &str| {
        let mut sent = message(id, session, event_type, json!("{"));
        sent["content_type"] = json!("application/cloudevents+json");
        sent
    };
    let start = message("start", "s", "Script", json!({ "receive": ["Go"] }));
    host.send("work", &[start, malformed("signal", "s", "Go"), message("go", "s", "Go", json!(1))]);
    host.outcome("signal", "unsupported");
    until("the workflow completes", PATIENCE, || host.items("/api/workflows?status=completed").pop());

    host.send("work", &[malformed("other", "t", "Script")]);
    assert_fails_without_retry(&host, "other", "bad-body");
}

#[test]
fn a_start_with_the_running_ones_id_and_another_payload_is_a_dead_letter() {
    let place = workflows(&Gate::closed(), "");
    let host = place.run();
    host.send("work", &[message("p1", "s", "Script", json!({ "receive": ["Go"] }))]);
    host.outcome("p1", "completed");
    sprag(&place, "purge-inbox work --before 2100-01-01T00:00:00Z --yes").done();
    let second = sprag(&place, r#"send work --type Script --session s --id p1 --body {"receive":["Go","Go"]} --wait"#);
    assert!(second.code == Some(1) && second.stdout.contains("still-running"), "{second:?}");
    let letter = until("the start is a dead letter", PATIENCE, || host.items("/api/dead-letters").pop());
    assert_eq!(letter["reason"], "still-running");
}

/// Sends a request, writes, and is refused its second request.
fn sweep(service: &Gate) -> Value {
    let post = json!({ "post": service.free_url() });
    json!([post, { "execute": "INSERT INTO sent VALUES (1)" }, post])
}

fn with_table(place: Place) -> Place {
    fs::create_dir(place.path().join("migrations")).unwrap();
    fs::write(place.path().join("migrations/0001_sent.sql"), "CREATE TABLE sent (n INTEGER)").unwrap();
    let config = fs::read_to_string(place.path().join("sprag.toml")).unwrap();
    fs::write(place.path().join("sprag.toml"), config + "host.migrations = 'migrations'\n").unwrap();
    sprag(&place, "migrate").done();
    place
}

#[test]
fn a_refusal_is_not_retried_in_a_message_or_a_step() {
    let (service, ungranted) = (Gate::closed(), Gate::closed());
    let place = with_table(workflows(&service, "retry = { attempts = 5 }"));
    let host = place.run();
    let denied = json!([{ "post": service.free_url() }, { "post": ungranted.free_url() }]);
    for (kind, actions) in [("request-after-write", sweep(&service)), ("http-denied", denied)] {
        let before = service.free_requests();
        host.send("work", &[message(kind, kind, "Plain", json!({ "actions": actions }))]);
        assert_fails_without_retry(&host, kind, kind);

        let step = json!({ "step": "sweep", "actions": actions });
        for (name, script) in [("step", step.clone()), ("wrapped", json!({ "try": step, "catch": { "throw": "own" } }))]
        {
            let session = format!("{name}-{kind}");
            host.send("work", &[message(&session, &session, "Script", script)]);
            let failed = format!("/api/events?session={session}&outcome=failed");
            let wake = until("the workflow fails", PATIENCE, || host.items(&failed).pop());
            assert_fails_without_retry(&host, &wake["event_id"].as_str().unwrap().replace('/', "%2F"), kind);
        }
        assert_eq!(service.free_requests() - before, 3, "{kind}");
    }
}

#[test]
fn a_refusal_is_retried_if_the_policy_names_its_kind() {
    let service = Gate::closed();
    let place = with_table(workflows(&service, "retry = { attempts = 2, base = '1ms', on = ['request-after-write'] }"));
    let host = place.run();
    host.send("work", &[message("sweep", "s", "Plain", json!({ "actions": sweep(&service) }))]);
    until("the retry has failed", PATIENCE, || (host.outcome("sweep", "failed")["attempts"] == 2).then_some(()));
    assert_eq!(service.free_requests(), 2);
}

#[test]
fn a_caught_refusal_to_publish_is_not_retried() {
    let place = conformance("rust", ENDPOINT);
    let host = place.run();
    let steps = json!([{ "op": "publish", "entity": "nowhere", "event_type": "A" }]);
    for end in [json!({ "as": "done" }), json!({ "as": "failed", "kind": "own", "text": "wrapped" })] {
        let id = end["as"].as_str().unwrap();
        host.send("work", &[message(id, id, "Conformance", json!({ "steps": steps, "end": end }))]);
        assert_fails_without_retry(&host, id, "publish-not-allowed");
    }
}

#[test]
fn a_retry_after_is_limited_to_a_day_and_a_resubmission_ends_it() {
    on_both_engines(|place, host| {
        let sent_at = sprag_clock::now();
        let end = json!({ "as": "transient", "text": "busy", "retry_after": 1_800_000_000_000_u64 });
        host.send("work", &[message("slow", "s", "Conformance", json!({ "end": end })), valid("next", "s")]);
        host.outcome("next", "deferred");
        let event = host.outcome("slow", "deferred");
        let reason = event["reason"].as_str().unwrap();
        assert!(reason.contains("a retry-after of 1800000000 s was limited to 24 h: busy"), "{reason}");
        let due = reason.split_once("next attempt at ").unwrap().1.split_once(": ").unwrap().0;
        let [earliest, latest] = [sent_at, sprag_clock::now()].map(|time| time.after(DAY).to_string());
        assert!((earliest.as_str()..=latest.as_str()).contains(&due), "{reason}");

        let edited = sprag(place, "resubmit slow --body {}");
        assert!(edited.code == Some(1) && edited.stderr.contains("resubmit it unchanged"), "{edited:?}");
        sprag(place, "resubmit slow --no-wait").done();
        until("the message runs again", PATIENCE, || {
            let event = host.get("/api/events/slow");
            let runs = event["history"].as_array().unwrap().iter().filter(|line| !line["started_at"].is_null());
            (runs.count() == 2).then_some(())
        });
        assert_eq!(host.get("/api/events/next")["outcome"], "deferred");
        sprag(place, "skip slow --reason test").done();
        host.outcome("next", "completed");
    });
}

#[test]
fn a_long_wait_without_sessions_has_a_reason_and_a_remedy() {
    let place = conformance("rust", &format!("{ENDPOINT}queue = [{{ name = 'work', requires_session = false }}]\n"));
    let host = place.run();
    let end = json!({ "as": "transient", "text": "busy", "retry_after": 1_800_000_000_000_u64 });
    host.send("work", &[json!({ "id": "slow", "type": "Conformance", "body": { "end": end } })]);
    let reason = host.outcome("slow", "pending")["reason"].to_string();
    assert!(reason.contains("next attempt at") && reason.contains("was limited to 24 h: busy"), "{reason}");

    let refused = sprag(&place, "resubmit slow");
    assert!(refused.code == Some(1) && refused.stderr.contains("--again and --body"), "{refused:?}");
    sprag(&place, "skip slow --reason test").done();
    sprag(&place, "resubmit slow --again --body {}").done();
    host.outcome("slow", "completed");
}
