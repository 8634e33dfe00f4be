//! The HTTP layer over operations that answer from a table: shapes, refusals, keys.

mod support;

use std::{
    sync::Arc,
    time::{Duration, Instant},
};

use serde_json::{Value, json};
use sprag_console::Metrics;
use support::{Answer, TOKEN, ask, get, post, serve, serve_with};

const HANG_GUARD: Duration = Duration::from_secs(60);

/// The JSON of a listing is a promise: what is in `golden` may only grow with a reason. `SPRAG_WRITE_GOLDEN=1` writes the files again.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shapes_stay() {
    let host = serve().await;
    for (path, name) in [
        ("/api/events", "events"),
        ("/api/events/order-1", "event"),
        ("/api/groups", "groups"),
        ("/api/sessions", "sessions"),
        ("/api/sessions/blocked", "sessions-blocked"),
        ("/api/parked", "parked"),
        ("/api/scheduled", "scheduled"),
        ("/api/dead-letters", "dead-letters"),
        ("/api/inbox", "inbox"),
        ("/api/audit", "audit"),
        ("/api/outbox", "outbox"),
        ("/api/handlers", "handlers"),
        ("/api/endpoints", "endpoints"),
        ("/api/peek?entity=orders&part=dead-letters", "peek"),
        ("/api/actions/7", "action"),
        ("/api/health", "health"),
        ("/api/overview", "overview"),
        ("/api/me", "me"),
        ("/api/parked/order-1/check", "parked-check"),
        ("/api/events/twice", "problem-ambiguous"),
    ] {
        golden(name, &get(host.address, path).await.body);
    }
    let sent = post(host.address, "/api/send", &json!({ "entity": "orders", "messages": [{ "id": "m1" }] })).await;
    golden("send", &sent.body);
    golden("export", &post(host.address, "/api/events/order-1/export", &json!({})).await.body);
    golden("group", &post(host.address, "/api/groups/g/resubmit", &json!({})).await.body);
    golden(
        "skip-session",
        &post(host.address, "/api/sessions/s/skip", &json!({ "reason": "r", "dry_run": true })).await.body,
    );
}

/// As [`shapes_stay`], of what changes something and answers at once.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn shapes_of_what_was_done_stay() {
    let host = serve().await;
    let file = post(host.address, "/api/events/order-1/export", &json!({})).await.body;
    let letters = json!({ "entity": "orders", "sequence_numbers": [14], "reason": "r" });
    for (path, body, name) in [
        ("/api/backup", json!({ "file": "/backups/monday" }), "backup"),
        ("/api/import", json!({ "file": file }), "import"),
        ("/api/endpoints/billing/pause", json!({ "reason": "r" }), "endpoint-turned"),
        ("/api/dead-letters/drop", letters.clone(), "done"),
        ("/api/dead-letters/replay", letters, "replayed"),
        ("/api/events/order-1/resubmit", json!({ "to": "shipping" }), "copied"),
    ] {
        golden(name, &post(host.address, path, &body).await.body);
    }
    let mut made = post(host.address, "/api/tokens", &json!({ "name": "ann", "role": "reader" })).await.body;
    assert!(made["token"].as_str().is_some_and(|token| token.len() > 32), "{made}");
    made["token"] = json!("a secret");
    golden("token", &made);
    golden("tokens", &get(host.address, "/api/tokens").await.body);
}

fn golden(name: &str, got: &Value) {
    let file = std::path::Path::new(env!("CARGO_MANIFEST_DIR")).join(format!("tests/golden/{name}.json"));
    if std::env::var_os("SPRAG_WRITE_GOLDEN").is_some() {
        std::fs::write(&file, format!("{got:#}\n")).expect("written");
    }
    let text = std::fs::read_to_string(&file).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    let expected: Value = serde_json::from_str(&text).expect("a golden file is JSON");
    assert_eq!(*got, expected, "the shape of {name} has changed; it is now\n{got:#}");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn who_may_come_in() {
    let host = serve().await;
    for (header, value, status, code) in [
        ("authorization", "Bearer wrong", 401, "SPR0210"),
        ("authorization", "", 401, "SPR0210"),
        ("authorization", "Basic a-token", 401, "SPR0210"),
        ("host", "evil.example", 421, "SPR0211"),
    ] {
        let answer = ask(host.address, "GET", "/api/events", &[(header, value)], None).await;
        assert_eq!((answer.status, answer.body["code"].as_str()), (status, Some(code)), "{header}: {value}");
        assert_eq!(answer.headers["content-type"], "application/problem+json");
        assert_eq!(answer.headers["x-content-type-options"], "nosniff");
        assert_eq!(answer.headers["cache-control"], "no-store");
    }
    let answer = ask(host.address, "GET", "/api/events", &[("authorization", "")], None).await;
    assert_eq!(answer.headers["www-authenticate"], "Bearer");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn health_needs_no_token_and_gives_reasons() {
    let host = serve().await;
    let alive = ask(host.address, "GET", "/healthz", &[("authorization", "")], None).await;
    assert_eq!(alive.status, 200);
    let ready = ask(host.address, "GET", "/readyz", &[("authorization", "")], None).await;
    assert_eq!((ready.status, &ready.body["checks"][0]["reason"]), (503, &json!("not loaded: payment")));
}

/// Whoever reaches the host may ask, as often as they like: its sources and stores are looked at ten times a second at most for all of them.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn many_who_ask_for_health_cause_few_looks() {
    let mut host = serve().await;
    let (began, address) = (Instant::now(), host.address);
    let asking: Vec<_> = (0..50).map(|_| tokio::spawn(async move { get(address, "/readyz").await.status })).collect();
    for answer in asking {
        assert_eq!(answer.await.expect("an answer"), 503);
    }
    let most = 1 + began.elapsed().as_millis() / 100;
    let looks = std::iter::from_fn(|| host.asked.try_recv().ok()).count() as u128;
    assert!((1..=most).contains(&looks), "{looks} looks in {:?}", began.elapsed());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn metrics_are_what_the_host_makes_of_them() {
    let text = || Box::pin(async { "figure 1\n".to_owned() }) as _;
    let host = serve_with(Some(Metrics { content_type: "text/figures", text: Arc::new(text) })).await;
    let figures = get(host.address, "/metrics").await;
    assert_eq!((figures.status, &figures.body), (200, &json!("figure 1\n")));
    assert_eq!(figures.headers["content-type"], "text/figures");
    assert_eq!(figures.headers["x-content-type-options"], "nosniff");
    // This host may be called by a name, so from elsewhere. One on loopback alone asks for no token: `tests/tests/telemetry.rs`.
    let stranger = ask(host.address, "GET", "/metrics", &[("authorization", "")], None).await;
    assert_eq!((stranger.status, &stranger.body["code"]), (401, &json!("SPR0210")));
    let rebound = ask(host.address, "GET", "/metrics", &[("host", "evil.example")], None).await;
    assert_eq!(
        (rebound.status, &rebound.body["code"]),
        (421, &json!("SPR0211")),
        "another site's page may not read it"
    );
    let posted = ask(host.address, "POST", "/metrics", &[], None).await;
    assert_eq!((posted.status, &posted.body["code"]), (405, &json!("SPR0215")));
    let without = serve().await;
    assert_eq!(ask(without.address, "GET", "/metrics", &[], None).await.status, 404, "a console without metrics");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_wrong_request_has_one_clear_problem() {
    let host = serve().await;
    for (method, path, body, status, code, text) in [
        ("GET", "/api/nothing", "", 404, "SPR0214", "no route matches"),
        ("DELETE", "/api/events", "", 405, "SPR0215", "DELETE is not allowed"),
        ("GET", "/api/events?limit=0", "", 400, "SPR0213", "`limit` must be 1 to 1000"),
        ("GET", "/api/events?limit=x", "", 400, "SPR0213", "limit"),
        ("GET", "/api/events?outcome=lost", "", 400, "SPR0213", "unknown outcome \"lost\""),
        ("GET", "/api/events?since=yesterday", "", 400, "SPR0213", "is not a time like"),
        ("GET", "/api/events?sesion=a", "", 400, "SPR0213", "unknown field `sesion`"),
        ("GET", "/api/events/gone", "", 404, "SPR0201", "there is no event"),
        ("GET", "/api/events/twice", "", 300, "SPR0202", "billing, shipping"),
        ("POST", "/api/events/skipped/resubmit", "{}", 409, "SPR0203", "is skipped since then"),
        ("POST", "/api/events/a/skip", "{\"again\":true}", 400, "SPR0213", "only valid for a resubmission"),
        ("POST", "/api/send", "{", 400, "SPR0213", "EOF"),
        ("POST", "/api/send", "{\"entity\":\"q\",\"messages\":[]}", 400, "SPR0213", "1 to 1000 messages"),
        (
            "POST",
            "/api/send",
            "{\"entity\":\"q\",\"messages\":[{},{\"id\":\" \"}]}",
            400,
            "SPR0213",
            "message 2: `id` is blank",
        ),
        ("POST", "/api/send", "{\"entity\":\"full\",\"messages\":[{}]}", 507, "SPR0206", "the disk is full"),
        ("POST", "/api/sessions/s/skip", "{}", 400, "SPR0213", "missing field `reason`"),
        ("POST", "/api/sessions/s/mend", "{}", 400, "SPR0213", "missing field `reason`"),
        (
            "POST",
            "/api/dead-letters/replay",
            "{\"entity\":\"q\"}",
            400,
            "SPR0213",
            "either `sequence_numbers` or `all`",
        ),
    ] {
        let answer = ask(host.address, method, path, &[], Some(body.as_bytes().to_vec())).await;
        let detail = answer.body["detail"].as_str().unwrap_or_default().to_owned();
        assert_eq!((answer.status, answer.body["code"].as_str()), (status, Some(code)), "{method} {path}: {detail}");
        assert!(detail.contains(text), "{method} {path}: {detail}");
        assert_eq!(answer.body["type"], format!("urn:sprag:error:{code}"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn bytes_that_are_no_text_and_too_many_bytes() {
    let host = serve().await;
    let answer = ask(host.address, "POST", "/api/send", &[], Some(vec![b'"', 0xff, b'"'])).await;
    assert_eq!((answer.status, answer.body["code"].as_str()), (400, Some("SPR0213")));
    let answer = ask(host.address, "POST", "/api/send", &[], Some(vec![b' '; sprag_console::MAX_REQUEST + 1])).await;
    assert_eq!((answer.status, answer.body["code"].as_str()), (413, Some("SPR0212")));
}

/// Ids may hold anything that a path must not.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_id_with_slashes_is_one_part_of_the_path() {
    let mut host = serve().await;
    let answer = post(host.address, "/api/events/shop%2Fbilling%2317/skip", &json!({ "reason": "r" })).await;
    assert_eq!(answer.status, 202);
    assert_eq!(answer.headers["location"], "/api/actions/7");
    assert!(host.asked.recv().await.expect("asked").starts_with("skip shop/billing#17 by tester"));
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn filters_reach_the_operations() {
    let mut host = serve().await;
    let path = "/api/events?endpoint=billing&session=c%201&type=T&outcome=failed,dead-lettered&since=2026-11-29T12:00:00Z&after=c1&limit=5";
    assert_eq!(get(host.address, path).await.status, 200);
    let asked = host.asked.recv().await.expect("asked");
    for part in
        ["\"billing\"", "\"c 1\"", "[Failed, DeadLettered]", "since: Some(Timestamp(", "after: Some(\"c1\"), limit: 5"]
    {
        assert!(asked.contains(part), "{asked}");
    }
}

/// Spec 9: by endpoint, session, type, time, where they make sense; what makes none is refused and not ignored.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_listing_has_its_filters() {
    let mut host = serve().await;
    let since = "since=2026-11-29T12:00:00Z&until=2026-11-30T12:00:00Z";
    for (path, parts) in [
        (
            "audit?endpoint=billing&by=ada&verb=skip&target=order-1",
            &["\"billing\"", "by: Some(\"ada\")", "verb: Some(\"skip\")", "target: Some(\"order-1\")"][..],
        ),
        ("parked?type=T&session=s", &["event_type: Some(\"T\")", "session: Some(\"s\")"]),
        ("outbox?endpoint=billing&poison=true", &["\"billing\"", "poison: true"]),
        ("inbox?message_id=m", &["message_id: Some(\"m\")"]),
        ("groups?session=s&digest=ab&limit=5&after=c", &["digest: Some(\"ab\")", "after: Some(\"c\"), limit: 5"]),
    ] {
        let answer = get(host.address, &format!("/api/{path}&{since}")).await;
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        let asked = host.asked.recv().await.expect("asked");
        for part in parts.iter().chain(&["since: Some(Timestamp(", "until: Some(Timestamp("]) {
            assert!(asked.contains(part), "{path}: {part} is not in {asked}");
        }
    }
    for path in ["/api/parked?blocked=true", "/api/scheduled?blocked=true", "/api/dead-letters?blocked=true"] {
        assert_eq!(get(host.address, path).await.status, 400, "{path}");
    }
    let handlers = |query: &'static str| get(host.address, query);
    assert_eq!(handlers("/api/handlers?endpoint=billing&type=OrderPlaced").await.body["items"][0]["name"], "payment");
    assert_eq!(handlers("/api/handlers?endpoint=shipping").await.body["items"], json!([]));

    let part = json!({ "session": "s", "digest": "ab", "since": "2026-11-29T12:00:00Z", "dry_run": true });
    assert_eq!(post(host.address, "/api/groups/g/resubmit", &part).await.status, 200);
    let asked = host.asked.recv().await.expect("asked");
    assert!(asked.contains("session: Some(\"s\"), digest: Some(\"ab\"), since: Some("), "{asked}");
}

/// The context of a request goes with its messages; what is none is nobody's.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_send_takes_the_context_of_its_request() {
    let mut host = serve().await;
    let body = json!({ "entity": "orders", "messages": [{ "id": "m1" }] }).to_string().into_bytes();
    const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
    for (context, asked) in [
        (format!("00-{TRACE}-b7ad6b7169203331-01"), format!("send 1 to orders within {TRACE}")),
        ("what-ever".to_owned(), "send 1 to orders".to_owned()),
    ] {
        let sent = ask(host.address, "POST", "/api/send", &[("traceparent", &context)], Some(body.clone())).await;
        assert_eq!((sent.status, host.asked.recv().await), (200, Some(asked)), "{context}");
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_action_is_accepted_and_can_be_waited_for() {
    let host = serve().await;
    let open =
        post(host.address, "/api/events/order-1/resubmit", &json!({ "body": { "total": 4 }, "again": true })).await;
    assert_eq!((open.status, &open.body["state"]), (202, &json!("open")));
    let ended = post(host.address, "/api/events/order-1/resubmit?wait=5s", &json!({})).await;
    assert_eq!((ended.status, &ended.body["state"]), (200, &json!("applied")));
    let no_number = get(host.address, "/api/actions/seven").await;
    assert_eq!((no_number.status, no_number.body["code"].as_str()), (400, Some("SPR0213")), "{no_number:?}");
    let wrong = get(host.address, "/api/actions/7?wait=soon").await;
    assert_eq!((wrong.status, wrong.body["code"].as_str()), (400, Some("SPR0213")));
}

/// The stop of the host is not held up by somebody who waits for an action.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopping_ends_the_waits() {
    let mut host = serve().await;
    let address = host.address;
    let waiting = tokio::spawn(async move { get(address, "/api/actions/9?wait=60s").await });
    assert_eq!(host.asked.recv().await.as_deref(), Some("action 9 wait 60s"));
    host.stop.send(()).expect("the host listens");
    let answer = tokio::time::timeout(HANG_GUARD, waiting).await.expect("the wait ends").expect("an answer");
    assert_eq!((answer.status, &answer.body["state"]), (200, &json!("open")));
    tokio::time::timeout(HANG_GUARD, host.served).await.expect("the host ends").expect("no panic");
}

#[tokio::test]
async fn a_taken_port_and_an_open_address_are_refused() {
    let host = serve().await;
    let config = |listen: std::net::SocketAddr| sprag_console::Config {
        listen,
        names: Vec::new(),
        token: String::new(),
        operator: String::new(),
        tokens: None,
        clock: || sprag_core::time::Timestamp(0),
    };
    let taken = sprag_console::Console::bind(config(host.address)).await.err().expect("taken").to_string();
    assert_eq!(taken, format!("cannot listen on {}: another program uses the port", host.address));
    let open = sprag_console::Console::bind(config("0.0.0.0:0".parse().expect("an address")))
        .await
        .err()
        .expect("refused")
        .to_string();
    assert!(open.contains("console_names"), "{open}");
}

/// The support file's `ask`, with another token.
async fn with(token: &str, address: std::net::SocketAddr, method: &str, path: &str, body: &Value) -> Answer {
    let bearer = format!("Bearer {token}");
    let body = (method != "GET").then(|| body.to_string().into_bytes());
    ask(address, method, path, &[("authorization", bearer.as_str())], body).await
}

async fn token(address: std::net::SocketAddr, input: Value) -> String {
    let made = post(address, "/api/tokens", &input).await;
    assert_eq!(made.status, 200, "{made:?}");
    made.body["token"].as_str().expect("a token").to_owned()
}

/// Spec 6: reader, operator, owner. Each place is tried with each role; what is refused says which role it needs.
#[tokio::test]
async fn roles_open_what_is_theirs() {
    let host = serve().await;
    let reader = token(host.address, json!({ "name": "ann", "role": "reader" })).await;
    let operator = token(host.address, json!({ "name": "bob", "role": "operator" })).await;
    let send = json!({ "entity": "orders", "messages": [{ "type": "t" }] });
    let purge = json!({ "endpoint": "billing", "before": "2026-11-29T12:00:00Z" });
    let another = json!({ "name": "carl", "role": "reader" });
    for (method, path, body, needs) in [
        ("GET", "/api/events", &json!({}), "reader"),
        ("GET", "/api/me", &json!({}), "reader"),
        ("POST", "/api/events/order-1/skip", &json!({ "reason": "r" }), "operator"),
        ("POST", "/api/send", &send, "operator"),
        ("POST", "/api/outbox/1/drop", &json!({}), "operator"),
        ("GET", "/api/parked/order-1/check", &json!({}), "reader"),
        ("POST", "/api/parked/order-1/skip-record", &json!({ "reason": "r" }), "operator"),
        ("POST", "/api/events/order-1/export", &json!({}), "reader"),
        ("POST", "/api/events/order-1/export", &json!({ "unmasked": true }), "owner"),
        ("POST", "/api/inbox/purge", &purge, "owner"),
        ("POST", "/api/storage/purge", &json!({}), "owner"),
        ("GET", "/api/tokens", &json!({}), "owner"),
        ("POST", "/api/tokens", &another, "owner"),
        ("POST", "/api/links", &json!({}), "owner"),
        ("DELETE", "/api/tokens/carl", &json!({}), "owner"),
        ("POST", "/api/backup", &json!({ "file": "/tmp/b" }), "owner"),
        ("GET", "/api/backup", &json!({}), "owner"),
    ] {
        for (role, token, may) in [
            ("reader", &reader, needs == "reader"),
            ("operator", &operator, needs != "owner"),
            ("owner", &TOKEN.to_owned(), true),
        ] {
            let answer = with(token, host.address, method, path, body).await;
            assert_eq!(answer.status < 300, may, "{role}: {method} {path}: {answer:?}");
            if !may {
                assert_eq!((answer.status, answer.body["code"].as_str()), (403, Some("SPR0219")));
                assert!(answer.body["detail"].as_str().expect("a text").contains(needs), "{answer:?}");
            }
        }
    }
    let me = with(&operator, host.address, "GET", "/api/me", &json!({})).await;
    let expected = json!({ "name": "bob", "role": "operator", "endpoint": null, "expires_at": null, "link": null });
    assert_eq!(me.body, expected);
}

/// Spec 6: who, when, why. What has no reason of its own takes one all the same.
#[tokio::test]
async fn every_action_can_say_why() {
    let mut host = serve().await;
    let numbers = json!({ "entity": "q", "sequence_numbers": [1], "reason": "r" });
    for (path, body, asked) in [
        ("/api/send", json!({ "entity": "q", "messages": [{}], "reason": "r" }), "send 1 to q because r"),
        ("/api/scheduled/cancel", json!({ "entity": "q", "sequence_number": 1, "reason": "r" }), "cancel because r"),
        ("/api/dead-letters/replay", numbers.clone(), "replay because r"),
        ("/api/dead-letters/drop", numbers, "drop because r"),
        ("/api/outbox/1/retry", json!({ "reason": "r" }), "Retry because r"),
        ("/api/outbox/1/drop", json!({}), "Drop"),
        (
            "/api/inbox/purge",
            json!({ "endpoint": "billing", "before": "2026-11-29T12:00:00Z", "reason": "r" }),
            "purge because r",
        ),
        ("/api/events/e/resubmit", json!({ "to": "shipping", "reason": "r" }), "copy e to shipping because r"),
    ] {
        let answer = post(host.address, path, &body).await;
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        assert_eq!(host.asked.recv().await.as_deref(), Some(asked));
    }
    let unsaid = post(host.address, "/api/dead-letters/drop", &json!({ "entity": "q", "all": true })).await;
    assert_eq!(unsaid.status, 400, "what is gone for good needs a reason");
}

/// What gives something up, or keeps others waiting, cannot be asked for without a reason, and the document says so. That a given one is not blank is for
/// the operations to see (`host/worker/tests/it/asking.rs`).
#[tokio::test]
async fn the_document_says_what_needs_a_reason() {
    let host = serve().await;
    let document = get(host.address, "/api/openapi.json").await.body;
    let needing: Vec<&str> = document["paths"]
        .as_object()
        .expect("paths")
        .iter()
        .filter(|(_, methods)| {
            let body = &methods["post"]["requestBody"];
            let schema = &body["content"]["application/json"]["schema"]["$ref"];
            let Some(pointer) = schema.as_str().map(|reference| reference.trim_start_matches('#')) else {
                return false;
            };
            let required = document.pointer(pointer).expect("it leads somewhere")["required"].as_array();
            let needed = required.is_some_and(|names| names.contains(&json!("reason")));
            assert!(!needed || body["required"] == true, "{body}");
            needed
        })
        .map(|(path, _)| path.as_str())
        .collect();
    assert_eq!(
        needing,
        [
            "/api/dead-letters/drop",
            "/api/endpoints/{name}/pause",
            "/api/events/{id}/skip",
            "/api/groups/{key}/skip",
            "/api/parked/{id}/skip-record",
            "/api/sessions/{session}/mend",
            "/api/sessions/{session}/skip",
        ]
    );
}

#[tokio::test]
async fn a_session_is_mended_under_the_name_of_who_asks() {
    let mut host = serve().await;
    let wish = json!({ "endpoint": "billing", "reason": "left over" });
    let answer = post(host.address, "/api/sessions/a%2Fb/mend", &wish).await;
    assert_eq!((answer.status, &answer.body["kind"]), (202, &json!("mend-session")), "{answer:?}");
    let asked = host.asked.recv().await.expect("asked");
    assert_eq!(asked, "mend a/b of billing by tester because left over");
}

/// A resubmission may change headers, but none that is the host's (P31).
#[tokio::test]
async fn a_resubmission_may_change_headers() {
    let mut host = serve().await;
    let path = "/api/events/e/resubmit";
    assert_eq!(post(host.address, path, &json!({ "headers": { "tenant": "acme" } })).await.status, 202);
    let asked = host.asked.recv().await.expect("asked");
    assert!(asked.contains("body None headers {\"tenant\": String(\"acme\")}"), "{asked}");
    let refused = post(host.address, path, &json!({ "headers": { "InboxMessageId": "m" } })).await;
    assert_eq!(refused.status, 400, "{refused:?}");
    let skip = json!({ "reason": "r", "headers": { "tenant": "acme" } });
    assert_eq!(post(host.address, "/api/events/e/skip", &skip).await.status, 400);
}

/// Actions are audited under the name that was authenticated, not under one that the request gives.
#[tokio::test]
async fn a_tokens_name_is_who_acted() {
    let mut host = serve().await;
    let operator = token(host.address, json!({ "name": "bob", "role": "operator" })).await;
    assert_eq!(host.asked.recv().await.as_deref(), Some("token-create bob by tester"));
    with(&operator, host.address, "POST", "/api/events/order-1/skip", &json!({ "reason": "r" })).await;
    let asked = host.asked.recv().await.expect("asked");
    assert!(asked.contains("skip order-1 by bob"), "{asked}");
}

/// `sprag token create --endpoint` limits a token to one.
#[tokio::test]
async fn a_token_for_one_endpoint_touches_no_other() {
    let mut host = serve().await;
    let own = token(host.address, json!({ "name": "bob", "role": "owner", "endpoint": "billing" })).await;
    let ask = |method: &'static str, path: &'static str, body: Value| {
        let (own, address) = (own.clone(), host.address);
        async move { with(&own, address, method, path, &body).await }
    };
    while host.asked.try_recv().is_ok() {}
    assert_eq!(ask("GET", "/api/events", json!({})).await.status, 200);
    let asked = host.asked.recv().await.expect("asked");
    assert!(asked.contains("endpoint: Some(\"billing\")"), "the listing is of its endpoint: {asked}");
    let overview = ask("GET", "/api/overview", json!({})).await.body;
    assert_eq!(overview["total"]["completed"], 3, "others' counts are others': {overview}");
    let parts = overview["endpoints"].clone();
    assert_eq!(parts, json!([{ "endpoint": "billing", "completed": [3], "failed": [0], "parked": [0] }]));
    for (method, path, body) in [
        ("GET", "/api/events?endpoint=shipping", json!({})),
        ("GET", "/api/overview?endpoint=shipping", json!({})),
        ("GET", "/api/audit?endpoint=shipping", json!({})),
        ("POST", "/api/events/order-1/skip", json!({ "reason": "r", "endpoint": "shipping" })),
        ("POST", "/api/events/order-1/resubmit", json!({ "to": "shipping" })),
        ("POST", "/api/send", json!({ "entity": "parcels", "messages": [{ "type": "t" }] })),
        ("POST", "/api/outbox/1/drop", json!({})),
        ("POST", "/api/storage/purge", json!({ "endpoint": "shipping" })),
        ("POST", "/api/inbox/purge", json!({ "endpoint": "shipping", "before": "2026-11-29T12:00:00Z" })),
        ("GET", "/api/tokens", json!({})),
        ("POST", "/api/tokens", json!({ "name": "eve", "role": "owner" })),
        ("POST", "/api/backup", json!({ "file": "/tmp/b" })),
        ("GET", "/api/backup", json!({})),
        ("GET", "/api/peek?entity=parcels", json!({})),
    ] {
        let answer = ask(method, path, body).await;
        assert_eq!(
            (answer.status, answer.body["code"].as_str()),
            (403, Some("SPR0219")),
            "{method} {path}: {answer:?}"
        );
    }
    let none =
        post(host.address, "/api/tokens", &json!({ "name": "x", "role": "reader", "endpoint": "nowhere" })).await;
    assert_eq!(none.status, 400, "{none:?}");
}

#[tokio::test]
async fn a_revoked_token_and_a_used_link_open_nothing() {
    let host = serve().await;
    let reader = token(host.address, json!({ "name": "ann", "role": "reader" })).await;
    assert_eq!(with(&reader, host.address, "GET", "/api/me", &json!({})).await.status, 200);
    // Its answer was not remembered: a repeat of the request shows no token.
    let key = [("idempotency-key", "k")];
    let body = || Some(json!({ "name": "once", "role": "reader" }).to_string().into_bytes());
    assert_eq!(ask(host.address, "POST", "/api/tokens", &key, body()).await.status, 200);
    assert_eq!(ask(host.address, "POST", "/api/tokens", &key, body()).await.status, 409);
    let listed = get(host.address, "/api/tokens").await;
    assert!(!listed.body.to_string().contains(&reader) && listed.body["items"][0]["name"] == "ann", "{listed:?}");
    let revoked = ask(host.address, "DELETE", "/api/tokens/ann", &[], None).await;
    assert_eq!((revoked.status, revoked.body), (200, json!({ "count": 1, "made": [], "audit_error": null })));
    assert_eq!(ask(host.address, "DELETE", "/api/tokens/ann", &[], None).await.status, 404);
    assert_eq!(with(&reader, host.address, "GET", "/api/me", &json!({})).await.status, 401);

    let ticket = ticket(&post(host.address, "/api/links", &json!({})).await);
    let browser = sign_in(host.address, &ticket).await.body["token"].as_str().expect("a token").to_owned();
    assert_eq!(with(&browser, host.address, "GET", "/api/me", &json!({})).await.body["role"], "owner");
    assert_eq!(sign_in(host.address, &ticket).await.status, 401, "the second time");
    assert_eq!(sign_in(host.address, "guess").await.status, 401);
}

/// What the link that was answered carries.
fn ticket(link: &Answer) -> String {
    let url = link.body["url"].as_str().expect("a link");
    assert!(!url.contains('?'), "nothing secret stands in a query: {url}");
    url.split_once("#ticket=").expect("a ticket").1.to_owned()
}

async fn sign_in(address: std::net::SocketAddr, ticket: &str) -> Answer {
    let body = json!({ "ticket": ticket }).to_string().into_bytes();
    ask(address, "POST", "/api/session", &[("authorization", "")], Some(body)).await
}

/// A link is its maker's: what is done by it is done under their name, within their limits, and ends with their token. The audit has who made it and that it
/// was used.
#[tokio::test]
async fn a_link_is_its_makers() {
    let mut host = serve().await;
    let ann = token(host.address, json!({ "name": "ann", "role": "owner", "endpoint": "billing" })).await;
    let link = with(&ann, host.address, "POST", "/api/links", &json!({})).await;
    let signed_in = sign_in(host.address, &ticket(&link)).await;
    let browser = signed_in.body["token"].as_str().expect("a token").to_owned();
    let me = with(&browser, host.address, "GET", "/api/me", &json!({})).await.body;
    let name = me["link"].as_str().expect("the link's name");
    let expected = json!({ "name": "ann", "role": "owner", "endpoint": "billing", "expires_at": "2026-11-30T13:01:01.007Z", "link": name });
    assert_eq!(me, expected);
    let skip = json!({ "reason": "r" });
    assert_eq!(with(&browser, host.address, "POST", "/api/events/order-1/skip", &skip).await.status, 202);
    for expected in
        ["token-create ann by tester", &format!("link-create {name} by ann"), &format!("link-use {name} by ann")]
    {
        assert_eq!(host.asked.recv().await.as_deref(), Some(expected));
    }
    assert!(host.asked.recv().await.expect("asked").starts_with("skip order-1 by ann"));

    let program = json!({ "name": "nightly", "role": "owner" });
    assert_eq!(with(&browser, host.address, "POST", "/api/tokens", &program).await.status, 403, "within her limits");
    let unused = ticket(&with(&browser, host.address, "POST", "/api/links", &json!({})).await);
    assert_eq!(ask(host.address, "DELETE", "/api/tokens/ann", &[], None).await.status, 200);
    assert_eq!(with(&browser, host.address, "POST", "/api/events/order-1/skip", &skip).await.status, 401);
    assert_eq!(sign_in(host.address, &unused).await.status, 401);
}

/// Whoever guesses is held up; whoever has a token is not.
#[tokio::test]
async fn guessing_is_slow() {
    let host = serve().await;
    let mut held_up = None;
    for _ in 0..10_000 {
        let answer = with("guess", host.address, "GET", "/api/events", &json!({})).await;
        if answer.status == 429 {
            held_up = Some(answer);
            break;
        }
        assert_eq!(answer.status, 401);
    }
    let answer = held_up.expect("a limit");
    assert_eq!(answer.body["code"], "SPR0218");
    assert!(answer.headers["retry-after"].parse::<u64>().expect("seconds") >= 1);
    assert_eq!(get(host.address, "/api/events").await.status, 200);
}

#[tokio::test]
async fn what_has_not_changed_is_not_sent_again() {
    let host = serve().await;
    let first = get(host.address, "/api/events").await;
    let tag = first.headers["etag"].clone();
    let again = ask(host.address, "GET", "/api/events", &[("if-none-match", tag.as_str())], None).await;
    assert_eq!((again.status, &again.body), (304, &json!("")));
    let other = ask(host.address, "GET", "/api/events", &[("if-none-match", "\"other\"")], None).await;
    assert_eq!((other.status, &other.headers["etag"]), (200, &tag));
}

/// Server-sent events; a stop of the host ends them, and a token for one endpoint hears that one.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_happens_is_heard_live() {
    let mut host = serve().await;
    let address = host.address;
    let own = token(address, json!({ "name": "bob", "role": "reader", "endpoint": "billing" })).await;
    let all = tokio::spawn(async move { get(address, "/api/live").await });
    let only = tokio::spawn(async move { with(&own, address, "GET", "/api/live", &json!({})).await });
    let heard = |answer: &Answer| {
        let text = answer.body.as_str().expect("a stream").to_owned();
        ["order-2", "order-1", "order-0"].map(|id| text.contains(id))
    };
    let mut heard_by = 0;
    while heard_by < 2 {
        heard_by += u32::from(host.asked.recv().await.expect("asked") == "heard");
    }
    host.stop.send(()).expect("the host listens");
    let (all, only) = (all.await.expect("an answer"), only.await.expect("an answer"));
    assert_eq!(all.headers["content-type"], "text/event-stream");
    assert_eq!(heard(&all), [true, true, true]);
    assert_eq!(heard(&only), [true, true, false]);
    let first = all.body.as_str().and_then(|text| text.lines().find_map(|line| line.strip_prefix("data: ")));
    golden("live", &serde_json::from_str(first.expect("an event")).expect("JSON"));
}

/// The document is made of the same table as the routes; what it says is there answers, and what answers is in it.
#[tokio::test]
async fn the_document_describes_what_is_there() {
    let host = serve().await;
    let answer = ask(host.address, "GET", "/api/openapi.json", &[("authorization", "")], None).await;
    assert_eq!(answer.status, 200);
    let document = answer.body;
    assert_eq!(document["openapi"], "3.1.0");
    let paths = document["paths"].as_object().expect("paths");
    for (path, methods) in paths {
        for method in methods.as_object().expect("methods").keys() {
            let filled = path.replace("{number}", "7").replace(['{', '}'], "");
            if filled == "/api/live" {
                continue;
            }
            let answer = ask(host.address, &method.to_uppercase(), &filled, &[], Some(b"{}".to_vec())).await;
            assert!(
                answer.status != 404 || answer.body["code"] != "SPR0214" || path.contains("tokens/"),
                "{path}: {answer:?}"
            );
            assert_ne!(answer.status, 405, "{method} {path}");
        }
    }
    // Every reference leads somewhere.
    let text = document.to_string();
    for reference in text.split("\"$ref\":\"#").skip(1) {
        let pointer = reference.split('"').next().expect("a pointer");
        assert!(document.pointer(pointer).is_some(), "{pointer}");
    }
    let mut ids: Vec<&str> = paths
        .values()
        .flat_map(|methods| methods.as_object().expect("methods").values())
        .map(|operation| operation["operationId"].as_str().expect("an id"))
        .collect();
    let count = ids.len();
    ids.sort_unstable();
    ids.dedup();
    assert_eq!(ids.len(), count, "ids are unique");
}

/// What is exported can be imported as it is, and a file with more in it is refused.
#[tokio::test]
async fn an_event_goes_into_a_file_and_out_of_it() {
    let mut host = serve().await;
    let file = post(host.address, "/api/events/order-1/export", &json!({})).await.body;
    assert_eq!(host.asked.recv().await.as_deref(), Some("export order-1 None unmasked false by tester"));
    let imported = post(host.address, "/api/import", &json!({ "file": file, "to": "shipping" })).await;
    assert_eq!((imported.status, &imported.body["endpoint"]), (200, &json!("shipping")));
    assert_eq!(
        host.asked.recv().await.as_deref(),
        Some("import order-1 to Some(\"shipping\") by tester who sees None")
    );
    let mut more = file.clone();
    more["message"]["action"] = json!(1);
    let refused = post(host.address, "/api/import", &json!({ "file": more })).await;
    assert_eq!((refused.status, refused.body["code"].as_str()), (400, Some("SPR0213")), "{refused:?}");
    let own = token(host.address, json!({ "name": "bob", "role": "owner", "endpoint": "billing" })).await;
    let elsewhere = with(&own, host.address, "POST", "/api/import", &json!({ "file": file, "to": "shipping" })).await;
    assert_eq!(elsewhere.status, 403, "to another endpoint than the token's");
    while host.asked.try_recv().is_ok() {}
    assert_eq!(with(&own, host.address, "POST", "/api/import", &json!({ "file": file })).await.status, 200);
    let asked = host.asked.recv().await.expect("asked");
    assert!(asked.ends_with("by bob who sees Some(\"billing\")"), "{asked}");
}

/// A token for one endpoint is not told what became of messages elsewhere.
#[tokio::test]
async fn relations_stay_within_what_a_token_sees() {
    let host = serve().await;
    let own = token(host.address, json!({ "name": "bob", "role": "reader", "endpoint": "billing" })).await;
    let seen = with(&own, host.address, "GET", "/api/events/order-1", &json!({})).await.body;
    assert_eq!((&seen["elsewhere"], &seen["cause"]["events"]), (&json!([]), &json!([])));
    let became = seen["history"][0]["published"][0]["events"].as_array().expect("a list");
    assert_eq!(became.len(), 1, "{became:?}");
}

/// A backup comes as it is, however long; its length tells whether it is whole.
#[tokio::test]
async fn a_backup_is_taken_away() {
    let host = serve().await;
    let taken = get(host.address, "/api/backup").await;
    let expected = support::backup();
    assert_eq!((taken.status, &taken.headers["content-length"]), (200, &expected.len().to_string()));
    assert_eq!(taken.headers["content-type"], "application/octet-stream");
    assert_eq!(taken.headers["sprag-audit-error"], "the disk is full");
    assert!(taken.body.as_str() == Some(&expected));
}

/// An audit line that could not be written is told beside the success.
#[tokio::test]
async fn what_was_done_without_an_audit_line_says_so() {
    let host = serve().await;
    let purge = json!({ "endpoint": "billing", "before": "2026-11-29T12:00:00Z" });
    let done = post(host.address, "/api/inbox/purge", &purge).await;
    assert_eq!((done.status, done.body), (200, json!({ "count": 5, "audit_error": "the disk is full" })));
    let send = json!({ "entity": "orders", "messages": [{}], "reason": "r" });
    assert_eq!(post(host.address, "/api/send", &send).await.body["audit_error"], "the disk is full");
}

/// Two callers may use one key: each has the answer to its own request.
#[tokio::test]
async fn a_key_is_its_senders_own() {
    let mut host = serve().await;
    let bob = token(host.address, json!({ "name": "bob", "role": "operator" })).await;
    while host.asked.try_recv().is_ok() {}
    let body = json!({ "reason": "r" }).to_string().into_bytes();
    let bearer = format!("Bearer {bob}");
    ask(host.address, "POST", "/api/events/a/skip", &[("idempotency-key", "k")], Some(body.clone())).await;
    let headers = [("idempotency-key", "k"), ("authorization", bearer.as_str())];
    ask(host.address, "POST", "/api/events/a/skip", &headers, Some(body)).await;
    let (first, second) = (host.asked.recv().await.expect("asked"), host.asked.recv().await.expect("asked"));
    assert!(first.contains("by tester") && second.contains("by bob"), "{first} {second}");
}

/// Spec 9: an endpoint is paused with a reason, and resumed with or without one; both answer with the endpoint.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn endpoints_are_paused_and_resumed() {
    let mut host = serve().await;
    for (path, body, status, asked) in [
        ("/api/endpoints/billing/pause", json!({ "reason": "r" }), 200, Some("pause billing \"r\" by tester")),
        ("/api/endpoints/billing/resume", json!({}), 200, Some("resume billing None by tester")),
        ("/api/endpoints/a%2Fb/resume", json!({ "reason": "r" }), 200, Some("resume a/b Some(\"r\") by tester")),
        ("/api/endpoints/billing/pause", json!({}), 400, None),
        ("/api/endpoints/billing/resume", json!({ "why": "r" }), 400, None),
    ] {
        let answer = post(host.address, path, &body).await;
        assert_eq!(answer.status, status, "{path} {body}: {:?}", answer.body);
        if let Some(asked) = asked {
            assert_eq!(answer.body["endpoint"], "billing");
            assert_eq!(host.asked.recv().await.as_deref(), Some(asked));
        }
    }
    assert!(host.asked.try_recv().is_err(), "what is wrong is asked of nobody");
}
