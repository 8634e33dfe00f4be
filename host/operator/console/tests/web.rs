//! The web console's files as a browser gets them. What they do there is tested in a browser: `tests/browser`.

#[expect(dead_code, reason = "a part of it is for the tests of the API")]
mod support;

use support::{ask, serve};

const PAGE_POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self'; img-src 'self' data:; \
                           frame-ancestors 'none'; base-uri 'none'; form-action 'none'";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_need_no_token_and_have_a_policy_of_their_own() {
    let host = serve().await;
    for (path, kind) in [
        ("/", "text/html; charset=utf-8"),
        ("/app/app.js", "text/javascript; charset=utf-8"),
        ("/app/pages/events.js", "text/javascript; charset=utf-8"),
        ("/app/style.css", "text/css; charset=utf-8"),
        ("/app/icon.svg", "image/svg+xml"),
    ] {
        let answer = ask(host.address, "HEAD", path, &[("authorization", "")], None).await;
        assert_eq!((answer.status, answer.headers["content-type"].as_str()), (200, kind), "{path}");
        assert_eq!(answer.headers["content-security-policy"], PAGE_POLICY);
        assert_eq!(answer.headers["cache-control"], "no-cache", "asked for each time");
        let known = [("authorization", ""), ("if-none-match", answer.headers["etag"].as_str())];
        assert_eq!(ask(host.address, "HEAD", path, &known, None).await.status, 304, "{path}");
    }
    let api = ask(host.address, "GET", "/api/events", &[], None).await;
    assert_eq!(
        api.headers["content-security-policy"], "default-src 'none'; frame-ancestors 'none'",
        "answers keep theirs"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_else_is_served_and_not_under_another_name() {
    let host = serve().await;
    for path in ["/app/", "/app/nothing.js", "/app/../src/web.rs", "/app/%2e%2e/src/web.rs", "/index.html"] {
        let answer = ask(host.address, "GET", path, &[("authorization", "")], None).await;
        assert_eq!((answer.status, answer.body["code"].as_str()), (404, Some("SPR0214")), "{path}");
    }
    let answer = ask(host.address, "GET", "/", &[("host", "evil.example"), ("authorization", "")], None).await;
    assert_eq!((answer.status, answer.body["code"].as_str()), (421, Some("SPR0211")), "DNS rebinding");
}
