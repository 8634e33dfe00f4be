//! Indexes and stored counts agree with the events that an earlier release has written without them.

use serde_json::{Value, json};
use sprag_tests::host::{Host, PATIENCE, until};

use super::fixtures::next_number;

const SESSIONS: [&str; 2] = ["plain", "handoff"];
const GROUPED_OUTCOMES: [&str; 3] = ["failed", "dead-lettered", "unsupported"];

#[derive(Debug, PartialEq)]
struct Answers {
    session_pages: [Vec<String>; 2],
    events_to_erase: usize,
    grouped_failures: usize,
    /// The events of the group that `plain-2` is in until its repair.
    outage_group: Vec<String>,
    blocked_sessions: usize,
}

fn sorted_ids<'a>(events: impl IntoIterator<Item = &'a Value>) -> Vec<String> {
    let mut ids = Vec::from_iter(events.into_iter().map(|event| event["event_id"].to_string()));
    ids.sort();
    ids
}

fn number(value: &Value) -> usize {
    serde_json::from_value(value.clone()).expect("a count")
}

fn compute(events: &[Value]) -> Answers {
    let session_pages = SESSIONS.map(|session| sorted_ids(events.iter().filter(|it| it["session"] == session)));
    let failures =
        Vec::from_iter(events.iter().filter(|it| GROUPED_OUTCOMES.iter().any(|name| it["outcome"] == *name)));
    let is_outage = |event: &&Value| event["event_type"] == "Order" && event["error"]["kind"] == "fail";
    Answers {
        events_to_erase: session_pages.iter().map(Vec::len).sum(),
        session_pages,
        grouped_failures: failures.len(),
        outage_group: sorted_ids(failures.into_iter().filter(is_outage)),
        blocked_sessions: events.iter().filter(|it| it["outcome"] == "failed" || it["outcome"] == "handoff").count(),
    }
}

fn preview_erasure(host: &Host, sessions: &[&str]) -> Value {
    let key = format!("preview-{}", next_number());
    let response = host.api().post("/api/forget", &key, &json!({ "sessions": sessions, "all_endpoints": true }));
    response.expect("the host responds").ok()["counts"].take()
}

fn query(host: &Host) -> Answers {
    let session_page = |session| {
        let page = host.get(&format!("/api/sessions/detail?session={session}"));
        sorted_ids(page["events"]["items"].as_array().expect("events"))
    };
    let members = |group: &Value| host.items(&format!("/api/events?group={}", group["key"].as_str().expect("a key")));
    let groups = host.items(&format!("/api/groups?endpoint=orders&outcome={}", GROUPED_OUTCOMES.join(",")));
    let outage = groups.iter().find(|group| group["event_type"] == "Order" && group["kind"] == "fail");
    let blocked = host.items("/api/sessions/blocked");
    Answers {
        session_pages: SESSIONS.map(session_page),
        events_to_erase: number(&preview_erasure(host, &SESSIONS)["events"]),
        grouped_failures: groups.iter().map(|group| number(&group["count"])).sum(),
        outage_group: sorted_ids(&outage.map(members).unwrap_or_default()),
        blocked_sessions: blocked.iter().filter(|it| it["endpoint"] == "orders").map(|it| number(&it["count"])).sum(),
    }
}

/// The listing of all events uses none of the indexes. Overdue work may still change it.
pub(super) fn check(host: &Host) {
    let list = || host.all_items("/api/events?endpoint=orders");
    let (events, answers) = until("the events stop changing", PATIENCE, || {
        let events = list();
        let answers = query(host);
        (list() == events).then_some((events, answers))
    });
    assert_eq!(answers, compute(&events));
    assert_eq!(answers.events_to_erase, 8);
}

pub(super) fn check_call_answer(host: &Host) {
    assert_eq!(preview_erasure(host, &["calls-completed"])["call_answers"], 1);
}
