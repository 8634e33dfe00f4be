//! Queries that wait for their answer to change.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

use std::thread;

use sprag_tests::host::{Host, PATIENCE, Place, until};

use super::{EMBEDDED, call, project};

const WAITING: &str = "sprag_queries_waiting";

/// The status, the tag and the body of a response.
type Response = (u16, String, String);

struct Watcher {
    url: String,
    token: String,
    script: String,
}

impl Watcher {
    fn new((place, host): (&Place, &Host), script: String) -> Self {
        let token = place.sprag(&["token", "create", "watcher", "--role", "app", "--entity", "shop"]).done().stdout;
        Self { url: format!("{}/api/query/shop?type=Read", host.address()), token: token.trim().to_owned(), script }
    }

    fn query(&self, parameters: &str, known: &str) -> Response {
        let agent: ureq::Agent = ureq::Agent::config_builder().http_status_as_error(false).proxy(None).build().into();
        let request = agent.post(format!("{}{parameters}", self.url)).header("if-none-match", known);
        let mut response =
            request.header("authorization", format!("Bearer {}", self.token)).send(&self.script).unwrap();
        let tag = response.headers().get("etag").map_or("", |tag| tag.to_str().unwrap()).to_owned();
        (response.status().as_u16(), tag, response.body_mut().read_to_string().unwrap())
    }
}

/// Commits go through the host of `writer`. It leaves no state key and no row behind.
pub(super) fn check_live_queries(writer: &Place, reader: (&Place, &Host), store: &str) {
    let watcher = Watcher::new(reader, format!("get stage\nselect {store} SELECT count(*) FROM item"));
    let (status, mut tag, body) = watcher.query("&session=live&wait=5m", "");
    assert_eq!((status, body.as_str()), (200, "none\n0"));
    for parameters in ["&session=live", "&session=live&wait=20ms"] {
        assert_eq!(watcher.query(parameters, &format!("W/{tag}")), (304, tag.clone(), String::new()));
    }
    for (script, expected) in [
        ("set stage paid".to_owned(), "paid\n0"),
        (format!("sql {store} INSERT INTO item VALUES (1)"), "paid\n1"),
        (format!("delete stage\nsql {store} DELETE FROM item"), "none\n0"),
    ] {
        let runs = reader.1.metric("sprag_queries_completed_total") as usize;
        let (status, next, body) = thread::scope(|scope| {
            // After 30 s it would run again without a notification.
            let waiting = scope.spawn(|| watcher.query("&session=live&wait=29s", &tag));
            reader.1.wait_for_metric("sprag_queries_completed_total", runs + 1);
            // This commit wakes the query, but leaves its answer as it is.
            call(writer, "live", "delete unrelated", &[]).done();
            reader.1.wait_for_metric("sprag_queries_completed_total", runs + 2);
            call(writer, "live", &script, &[]).done();
            waiting.join().unwrap()
        });
        assert_eq!((status, body.as_str()), (200, expected));
        tag = next;
    }
    assert_eq!(reader.1.metric(WAITING), 0.0);
}

#[test]
fn a_waiting_query_answers_when_a_commit_changes_its_reply() {
    let place = project("embedded", EMBEDDED, "", &[]);
    let host = place.run();
    check_live_queries(&place, (&place, &host), "embedded");
}

#[test]
fn waiting_queries_hold_no_slot_and_end_with_the_host() {
    let place = project("embedded", EMBEDDED, "", &[]);
    let host = place.run();
    let watcher = Watcher::new((&place, &host), "get stage".to_owned());
    for (parameters, cause) in [("&wait=1s", "needs `session`"), ("&session=s&wait=6m", "the maximum is 300s")] {
        let (status, _, body) = watcher.query(parameters, "*");
        assert!(status == 400 && body.contains(cause), "{status} {body}");
    }
    thread::scope(|scope| {
        // More than `query_concurrency`, and than the store's connections for queries.
        let waiting = Vec::from_iter((0..100).map(|_| scope.spawn(|| watcher.query("&session=s&wait=5m", "*"))));
        host.wait_for_metric("sprag_queries_completed_total", waiting.len());
        until("all of them wait", PATIENCE, || (host.metric(WAITING) == 100.0).then_some(()));
        assert_eq!(watcher.query("&session=s", "").0, 200);
        assert_eq!(host.stop(), Some(0));
        assert!(waiting.into_iter().all(|query| query.join().unwrap().0 == 304));
    });
}
