//! The contract's own `http` interface, which the JavaScript and Python SDKs use. It has the rules of `wasi:http`.

use serde_json::{Value, json};
use sprag_core::run::End;
use sprag_runtime::{Interruption, Limits, RunInput, RunMode};

use crate::{
    http::Server,
    replay::{assert_reproduced, record, replay},
    restore::{conformance, conformance_ignoring, results},
    support::*,
};

/// Python code that calls the interface without the SDK's client.
fn python(code: &str) -> Value {
    let prelude = "from wit_world.imports import http as host\n\
                   def request(url): return host.Request('GET', url, [], None, host.Negotiation.RAW, None, None)";
    json!({"op": "eval", "code": format!("{prelude}\n{code}")})
}

fn step(method: &str, url: &str, headers: Value) -> Value {
    json!({"op": "http", "method": method, "url": url, "headers": headers})
}

fn command(step: Value) -> String {
    json!({"steps": [step], "report": "reports"}).to_string()
}

#[tokio::test]
async fn requests_arrive_whole_even_if_they_exceed_one_host_call() {
    // `limits.body` and 2 MiB can be passed at once.
    let size = Limits::default().body + (2 << 20) + 1;
    for (language, code) in [
        ("javascript", "return http.put('URL', { body: new Uint8Array(SIZE) }).json()"),
        ("python", "return http.put('URL', body=bytes(SIZE)).json()"),
    ] {
        let server = Server::start().await;
        let handler = conformance(language, &[server.grant("127.0.0.1")]);
        let code = code.replace("URL", &server.url("/length")).replace("SIZE", &size.to_string());
        let steps =
            json!([step("POST", &server.url("/text?a#b"), json!({"X-Key": "é"})), {"op": "eval", "code": code}]);
        assert_eq!(results(&handler, steps).await, json!([{"status": 200, "body": "\"hello\""}, size]), "{language}");

        let first = server.got().remove(0);
        let start = format!("POST /text?a HTTP/1.1\r\nhost: {}\r\n", server.url("").trim_start_matches("http://"));
        assert!(first.starts_with(&start) && !first.contains("sprag-decompress"), "{language}: {first}");
        for line in ["x-key: é", "content-length: 0", "accept: */*", "accept-encoding: gzip, deflate, br"] {
            assert_eq!(first.lines().filter(|other| *other == line).count(), 1, "{language}, {line}: {first}");
        }
    }
}

#[tokio::test]
async fn invalid_ungranted_and_surplus_requests_are_not_sent() {
    let (server, other) = (Server::start().await, Server::start().await);
    let refusals = [&other.grant("127.0.0.1"), "limits.http_bytes", "limits.http_requests"];
    let handler = conformance_ignoring("python", &[server.grant("127.0.0.1")], &refusals);
    let url = server.url("/text");
    let invalid = [
        step("GET", &url, json!({"Host": "other"})),
        step("GET", &url, json!({"Transfer-Encoding": "chunked"})),
        step("GET", &url, json!({"Content-Length": "5"})),
        step("GET", &url, json!({"X-Key": "a\r\nb: c"})),
        step("GET", &url, json!({"a: b": "c"})),
        step("GET", &url, json!({"X-Key": "x".repeat(32 << 10)})),
        step("CONNECT", &url, json!({})),
        step("A B", &url, json!({})),
        step("GET", &url.replace("//", "//user@"), json!({})),
        step("GET", &server.url("/a b"), json!({})),
    ];
    assert_eq!(results(&handler, json!(invalid)).await, json!(vec![json!({"error": "invalid"}); invalid.len()]));
    let denied = json!([step("GET", &other.url("/text"), json!({}))]);
    assert_eq!(results(&handler, denied).await, json!([{"error": "denied"}]));
    assert!(server.got().is_empty() && other.got().is_empty());

    let Limits { http_requests, http_bytes, .. } = Limits::default();
    let mut steps = vec![step("GET", &server.url(&format!("/bytes/{}", http_bytes + 1)), json!({}))];
    steps.extend(vec![step("GET", &url, json!({})); http_requests as usize]);
    let outcomes = results(&handler, json!(steps)).await;
    assert_eq!([&outcomes[0], &outcomes[steps.len() - 1]], [&json!({"error": "too-much"}); 2]);
    assert_eq!(server.got().len(), http_requests as usize);
}

#[tokio::test]
async fn started_requests_are_concurrent_and_end_when_cancelled_or_with_the_run() {
    let server = Server::start().await;
    let handler = conformance("python", &[server.grant("127.0.0.1")]);
    // The server never finishes the response to `/half`.
    let code = format!(
        "host.start(1, request('{half}'))\n\
         host.start(2, request('{text}'))\n\
         def read(id, length):\n \
             parts = []\n \
             while sum(len(part.body) for part in parts) < length: parts += host.wait([id], None)\n \
             return [parts[0].head.headers, b''.join(part.body for part in parts).decode(), parts[-1].is_last]\n\
         seen = [read(2, 7), read(1, 4), host.wait([1], 0), host.wait([1], 1), host.wait([], None)]",
        half = server.url("/half"),
        text = server.url("/text"),
    );
    let expected =
        json!([["content-length: 7\r\n", "\"hello\"", true], ["content-length: 100\r\n", "half", false], [], [], []]);
    assert_eq!(results(&handler, json!([python(&format!("{code}\nreturn seen"))])).await[0], expected);
    tokio::time::timeout(HANG_GUARD, server.left.notified()).await.expect("the run's end closes the connection");

    let cancel = format!("{code}\nhost.cancel(1)\nreturn [part.error.code for part in host.wait([1], None)]");
    assert_eq!(results(&handler, json!([python(&cancel)])).await[0], json!(["connection-terminated"]));
}

#[tokio::test]
async fn speculative_runs_queries_and_replays_send_no_forbidden_request() {
    let server = Server::start().await;
    let handler = conformance("python", &[server.grant("127.0.0.1")]);
    let url = server.url("/text");
    let start =
        "it = request('URL')\nit.method = 'METHOD'\nhost.start(1, it)\nwhile not host.wait([1], None)[0].is_last: pass";
    let started = |method: &str| command(python(&start.replace("URL", &url).replace("METHOD", method)));
    let sent = |method: &str| command(step(method, &url, json!({})));
    let input = |body: &str| RunInput { event_type: "Conformance".into(), ..input(body) };
    for post in [sent("POST"), started("POST")] {
        let earlier = server.got().len();
        let aborted = handler.run(RunInput { mode: RunMode::Speculative, ..input(&post) }).await;
        assert_eq!(aborted.interruption, Some(Interruption::Batch), "{aborted:?}");
        let (_, text) = failure(handler.run(RunInput { mode: RunMode::Query, ..input(&post) }).await.end);
        assert!(text.starts_with("a query cannot send an HTTP request other than GET or HEAD"), "{text}");

        let recording = record(&handler, input(&post)).await;
        assert!(recording.contains(&url), "{recording}");
        assert_reproduced(&replay(&handler, &recording, &post).await);
        assert_eq!(server.got().len(), earlier + 1);
    }
    let get = json!({"steps": [step("GET", &url, json!({}))]}).to_string();
    assert_eq!(handler.run(RunInput { mode: RunMode::Query, ..input(&get) }).await.end, End::Done);
    assert_eq!(server.got().len(), 3);
}

#[tokio::test]
async fn one_call_returns_a_small_response_and_leaves_a_slow_one_open() {
    let server = Server::start().await;
    let handler = conformance("python", &[server.grant("127.0.0.1")]);
    let code = "def first(id, path, timeout):\n \
            part = host.start_and_wait(id, request('URL' + path), timeout)\n \
            return part and [part.head.status, part.body.decode(), part.is_last]\n\
        seen = [first(1, '/text', 60000), first(2, '/chunks', 60000), first(3, '/half', 60000), first(4, '/never', 0)]\n\
        late = host.start_and_wait(5, request('URL/text'), 0) or host.wait([5], None)[0]\n\
        return [*seen, late.head.status, host.wait([3, 4], 0)]";
    let expected = json!([[200, "\"hello\"", true], [200, "abc", true], [200, "half", false], null, 200, []]);
    assert_eq!(results(&handler, json!([python(&code.replace("URL", &server.url("")))])).await[0], expected);
}
