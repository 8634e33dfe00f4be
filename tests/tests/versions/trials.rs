//! Shadow and canary trials on the embedded engine.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use sprag_tests::{
    host::{Host, Place},
    orders::order,
};

use super::{
    CONFIG, HISTORY, SHADOW_REPORT, array, audit_verbs, completed_by, deploy, difference, differences, digest,
    in_order, project, release, run, session_state, states, wait_for,
};

/// Sends orders until the shadow report has compared one, because a busy host may drop shadow runs. Each order has its
/// own session.
fn send_until_compared(host: &Host, prefix: &str, body: &Value) -> Value {
    let count = |value: &Value| value.as_u64().unwrap_or(0);
    let compared = |report: &Value| count(&report["types"][0]["compared"]);
    let sampled = |report: &Value| compared(report) + count(&report["dropped"]);
    let mut report = host.get(SHADOW_REPORT);
    let target = compared(&report) + 1;
    while compared(&report) < target {
        let before = sampled(&report);
        let id = format!("{prefix}{before}");
        host.send("orders", &[json!({ "id": id, "session": id, "type": "Order", "body": body })]);
        report = wait_for(host, SHADOW_REPORT, |report| sampled(report) > before);
    }
    report
}

#[test]
fn a_shadow_report_counts_only_messages_that_differ_and_outlives_its_trial() {
    let place = project(CONFIG);
    let host = place.run();
    assert_eq!(deploy(&place, "round-up", "--shadow")["state"], "shadow");
    let report = send_until_compared(&host, "even", &json!({ "position": 1, "mills": 2000 }));
    assert!(report["types"][0]["different"] == 0 && differences(&report).is_empty(), "{report}");
    let report = send_until_compared(&host, "odd", &json!({ "position": 1, "mills": 1995 }));
    assert!(report["types"][0]["compared"] == 2 && report["types"][0]["different"] == 1, "{report}");
    assert_eq!(difference(&report, "published")["count"], 1);

    let ended = release(&place, "rollback orders");
    assert!(ended["version"] == 1 && ended["withdrawn"] == 2, "{ended}");
    let history = host.get(HISTORY);
    assert_eq!(states(&history), "2 withdrawn, 1 live");
    assert!(history["trial"].is_null() && history["versions"][0]["runs"] == 0, "{history}");
    assert_eq!(host.get(SHADOW_REPORT), report);
    assert_eq!(run(&place, "promote orders").code, Some(1), "there is no candidate");
}

/// Erases, through the host of `place`, the only session that has differed in a trial of `round-up`.
pub(super) fn check_erasure_of_headings(host: &Host, place: &Place) {
    let before = send_until_compared(host, "ada", &json!({ "position": 1, "mills": 1995 }));
    assert_eq!(differences(&before), ["published total", "state total"], "{before}");
    let session = difference(&before, "state")["examples"][0]["session"].as_str().unwrap();
    let erased = run(place, &format!("forget --session {session} --reason requested --yes")).done().json();
    assert_eq!(erased["counts"]["shadow_examples"], 2, "{erased}");
    let after = host.get(SHADOW_REPORT);
    for area in ["published", "state"] {
        let expected = json!({ "area": area, "subject": "(erased)", "field": null, "count": 1, "examples": [] });
        assert_eq!(*difference(&after, area), expected);
    }
}

#[test]
fn forget_erases_the_headings_of_a_shadow_report() {
    let place = project(CONFIG);
    let host = place.run();
    deploy(&place, "round-up", "--shadow");
    check_erasure_of_headings(&host, &place);
}

#[test]
fn a_shadow_report_is_masked() {
    let place = project(&format!("{CONFIG}mask = ['$.card', '$.total']"));
    let host = place.run();
    // This version copies the masked field to one that `mask` does not name.
    deploy(&place, "copy-card", "--shadow");
    let body = json!({ "position": 1, "mills": 987_654_321, "card": "secretcard" });
    let report = send_until_compared(&host, "a", &body);
    assert_eq!(differences(&report), ["published note"]);
    assert!(!report.to_string().contains("secretcard"), "{report}");

    deploy(&place, "round-up", "--shadow");
    let report = send_until_compared(&host, "b", &body);
    assert!(!differences(&report).is_empty() && !report.to_string().contains("9876543"), "{report}");
}

const SESSIONS: usize = 100;

/// Processes one order in each session, and returns the sessions that the version `round-up` got.
fn canary_sessions(host: &Host, position: usize) -> BTreeSet<String> {
    let orders: Vec<_> = (0..SESSIONS).map(|session| order(&format!("s{session}"), position)).collect();
    host.send("orders", &orders);
    let completed = "/api/events?outcome=completed&limit=1000";
    let events = wait_for(host, completed, |events| array(&events["items"]).len() == SESSIONS * position);
    let (suffix, canary) = (format!("-{position}"), digest("round-up"));
    let on_canary = array(&events["items"]).iter().filter(|event| event["digest"] == canary);
    on_canary.filter_map(|event| event["event_id"].as_str()?.strip_suffix(&suffix)).map(str::to_owned).collect()
}

#[test]
fn a_healthy_canary_keeps_its_sessions_when_restarted_and_widened() {
    let place = project(CONFIG);
    let host = place.run();
    assert_eq!(deploy(&place, "round-up", "--canary 25%")["state"], "canary");
    // Each range is five standard deviations to either side of the share.
    let first = canary_sessions(&host, 1);
    assert!((3..=47).contains(&first.len()), "{first:?}");

    assert_eq!(host.stop(), Some(0));
    let host = place.run();
    assert_eq!(canary_sessions(&host, 2), first);

    assert_eq!(deploy(&place, "round-up", "--canary 75% --no-wait")["version"], 2);
    let widening = canary_sessions(&host, 3);
    wait_for(&host, HISTORY, |history| {
        let trial = &history["trial"];
        trial["percent"] == 75.0 && trial["is_active"] == true && history["hosts"][0]["is_current"] == true
    });
    let widened = canary_sessions(&host, 4);
    assert!(first.is_subset(&widening) && widening.is_subset(&widened), "{first:?} {widening:?} {widened:?}");
    assert!((53..=97).contains(&widened.len()), "{widened:?}");

    release(&place, "promote orders");
    assert_eq!(canary_sessions(&host, 5).len(), SESSIONS);
    assert_eq!(audit_verbs(&host), ["deploy-canary", "deploy-canary", "promote"]);
}

#[test]
fn ending_a_canary_resubmits_the_events_that_failed_on_it() {
    let place = project(CONFIG);
    let host = place.run();
    host.send("orders", &[json!({ "id": "invalid", "session": "x", "type": "Order", "body": {} })]);
    host.outcome("invalid", "failed");
    deploy(&place, "round-up", "");

    // These canaries get practically all sessions. One failure is too few for an automatic withdrawal.
    deploy(&place, "fail", "--canary 99.99999%");
    host.send("orders", &[1, 2, 3].map(|position| order("a", position)));
    host.outcome("a-1", "failed");
    host.outcome("a-3", "deferred");
    let ended = release(&place, "rollback orders");
    assert!(ended["version"] == 2 && ended["withdrawn"] == 3, "a rollback only ends the trial: {ended}");
    assert_eq!(completed_by(&host, "a-3"), digest("round-up"));
    assert_eq!(session_state(&host, "a"), in_order(3, 600));

    deploy(&place, "dead-letter", "--canary 99.99999%");
    host.send("orders", &[order("b", 1)]);
    host.outcome("b-1", "dead-lettered");
    assert_eq!(deploy(&place, "copy-card", "")["withdrawn"], 4);
    assert_eq!(completed_by(&host, "b-1"), digest("copy-card"));
    // As after any resubmission, the dead letter stays in its queue. Replaying it must not apply the order again.
    place.sprag(&["dead-letters", "replay", "orders", "--all"]).done();
    host.send("orders", &[order("b", 2)]);
    host.outcome("b-2", "completed");
    assert_eq!(session_state(&host, "b"), in_order(2, 398));
    assert_eq!(host.outcome("invalid", "failed")["attempts"], 1, "it did not fail on a canary");
}
