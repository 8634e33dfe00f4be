//! Refusals, rollbacks and the classes of errors, in both editions.

use std::{sync::Arc, time::Duration};

use sprag_core::{run::End, timer};
use sprag_runtime::{
    Edition::{self, E2026, E2027},
    Handler, HandlerConfig, Limits, RunInput, RunMemos,
};

use crate::{
    http::{Server, with},
    support::*,
};

fn load_as(edition: Edition, name: &str, config: HandlerConfig) -> Arc<Handler> {
    let mut bytes = component(name);
    edition.write_into(&mut bytes);
    runtime().load(&bytes, untimed(config), |_| {}).unwrap()
}

fn granted(server: &Server) -> HandlerConfig {
    with(&[server.grant("127.0.0.1")], Limits { http_requests: 2, http_bytes: 1024, ..Limits::default() })
}

async fn script(handler: &Handler, commands: &str) -> End {
    run(handler, &format!("script {commands}")).await.end
}

#[tokio::test]
async fn a_caught_refusal_fails_the_run_in_2027_and_warns_in_2026() {
    let log = log();
    let server = Server::start().await;
    let get = format!("get {}", server.url("/text"));
    let old = load_as(E2026, "http", granted(&server));
    let new = load_as(E2027, "http", granted(&server));
    for (commands, kind, name) in [
        ("refuse socket:mail:25".to_owned(), "refused", "socket:mail:25"),
        ("get https://other.invalid/".to_owned(), "http-denied", "http:other.invalid"),
        (format!("{get}; {get}; {get}"), "http-too-much", "limits.http_requests"),
        (format!("get {}", server.url("/bytes/2000")), "http-too-much", "limits.http_bytes"),
    ] {
        let warnings = log.lines_with("In edition 2027, the run fails").len();
        assert_eq!(script(&old, &commands).await, End::Done, "{commands}");
        assert_eq!(log.lines_with("In edition 2027, the run fails").len(), warnings + 1, "{commands}");

        for end in ["publish A", "transient", "fail"] {
            let output = run(&new, &format!("script {commands}; {end}")).await;
            assert!(output.unit.outgoing.is_empty());
            let failure = failure(output.end);
            assert_eq!(failure.0, kind, "{commands}; {end}");
            assert!(failure.1.contains(&format!("[handler.http] ignore_refusals = [{name:?}]")), "{}", failure.1);
        }

        for pattern in [name.to_owned(), format!("{}*", &name[..5])] {
            let config = HandlerConfig { ignore_refusals: vec![pattern], ..granted(&server) };
            assert_eq!(script(&load_as(E2027, "http", config), &commands).await, End::Done, "{commands}");
        }
    }
    assert_eq!(script(&new, &get).await, End::Done);
}

#[tokio::test]
async fn a_run_that_is_going_to_fail_sends_no_further_request() {
    let server = Server::start().await;
    let handler = load_as(E2027, "http", granted(&server));
    let end = script(&handler, &format!("refuse package:a; get {}", server.url("/text"))).await;
    assert_eq!(failure(end).0, "refused");
    assert_eq!(server.got(), [""; 0]);
}

#[tokio::test]
async fn a_repeat_after_a_conflict_keeps_the_refusal_of_a_response() {
    let server = Server::start().await;
    let handler = load_as(E2027, "http", granted(&server));
    let commands = format!("script get {}", server.url("/bytes/2000"));
    let memos = Arc::new(RunMemos::default());
    for _ in 0..2 {
        let output = handler.run(RunInput { memos: Some(Arc::clone(&memos)), ..input(&commands) }).await;
        assert_eq!(failure(output.end).0, "http-too-much");
    }
    assert_eq!(server.got().len(), 1);
}

#[tokio::test]
async fn a_customers_private_address_stays_catchable() {
    let server = Server::start().await;
    let handler = load_as(E2027, "http", with(&["http:*".into(), "http:*:*".into()], Limits::default()));
    assert_eq!(script(&handler, &format!("get {}", server.url("/text"))).await, End::Done);
    assert_eq!(server.got(), [""; 0]);
}

#[tokio::test]
async fn a_wrapper_hides_no_limit_in_2026() {
    let server = Server::start().await;
    let handler = load_as(E2026, "http", granted(&server));
    for end in ["fail", "transient"] {
        let (kind, text) = failure(script(&handler, &format!("get {}; {end}", server.url("/bytes/2000"))).await);
        assert_eq!(kind, "http-too-much");
        assert!(text.contains("limits.http_bytes") && text.ends_with("the handler reported: Failed query"), "{text}");
    }
}

#[tokio::test]
async fn a_socket_of_wasi_is_a_refusal() {
    let handler = load_as(E2027, "wasi", HandlerConfig::named("wasi"));
    let (kind, text) = failure(run(&handler, "connect").await.end);
    assert!(kind == "refused" && text.contains("no sockets"), "{kind}: {text}");
}

/// The types of the messages, and then the writes.
async fn effects(handler: &Handler, commands: &str) -> String {
    let output = run(handler, &format!("script {commands}")).await;
    assert_eq!(output.end, End::Done);
    let types = output.unit.outgoing.iter().map(|outgoing| outgoing.message.event_type().to_string());
    let writes = output.unit.writes.iter().map(|write| match &write.value {
        _ if timer::is_key(&write.key) => format!("timer={}", write.value.is_some()),
        Some(value) => format!("{}={}{}", write.key, value.escape_ascii(), if write.ttl.is_some() { "!" } else { "" }),
        None => format!("{}=", write.key),
    });
    Vec::from_iter(types.chain(writes)).join(" ")
}

#[tokio::test]
async fn a_rollback_drops_the_effects_since_its_mark() {
    let log = log();
    let config = || with(&["http:a.invalid".into()], Limits::default());
    let new = load_as(E2027, "http", config());
    for (commands, expected) in [
        ("mark; publish A; release 0; mark; publish B; roll-back 1; release 1; mark; publish C", "A C"),
        ("set a=1; mark; set a=2; set b=2; set a=3; roll-back 0", "a=1"),
        ("expire a; mark; set a=2; expire b; roll-back 0; set b=3", "a=short! b=3"),
        ("mark; set a=1; mark; set a=2; publish B; roll-back 1; set a=3; roll-back 1; publish C", "C a=1"),
        ("mark; publish A; mark; set a=2; release 1; roll-back 0", ""),
        ("mark; publish A; mark; roll-back 0; publish B; roll-back 1; publish C", "C"),
        ("mark; publish A; release 0; roll-back 0", "A"),
        ("publish A; timer Old; publish B; mark; timer New; cancel; publish C; roll-back 0", "A Old B timer=true"),
        ("mark; timer New; roll-back 0", ""),
    ] {
        assert_eq!(effects(&new, commands).await, expected, "{commands}");
    }
    let old = load_as(E2026, "http", config());
    assert_eq!(effects(&old, "mark; publish Kept; set a=1; roll-back 0").await, "Kept a=1");
    assert_eq!(log.lines_with("keeps messages of the type \"Kept\", writes to state").len(), 1);
}

#[tokio::test]
async fn one_table_decides_which_responses_are_transient() {
    let server = Server::start().await;
    let transient = [true, true];
    for (response, expected) in [
        ("408/X: y/", transient),
        ("425/X: y/", transient),
        ("429/X: y/", transient),
        ("500/X: y/", transient),
        ("403/Retry-After: 7/", transient),
        ("403/X-RateLimit-Remaining: 0/", transient),
        ("403/X: y/rateLimitExceeded", transient),
        ("400/Stripe-Should-Retry: true/", transient),
        ("400/X-Amzn-ErrorType: ThrottlingException/", transient),
        ("401/X: y/", [false, true]),
        ("409/X: y/", [false, true]),
        ("400/X: y/rateLimit", [false, false]),
        ("403/X: y/", [false, false]),
        ("302/Retry-After: 7/", [false, false]),
    ] {
        for (edition, is_transient) in [E2026, E2027].into_iter().zip(expected) {
            let handler = load_as(edition, "http", granted(&server));
            let url = server.url(&format!("/status/{}", response.replace(' ', "")));
            match run(&handler, &format!("success {url}")).await.end {
                End::Transient { retry_after, .. } if is_transient => {
                    assert_eq!(retry_after, response.contains("After").then_some(Duration::from_secs(7)));
                }
                End::Failed { failure, .. } if !is_transient => assert_eq!(failure.kind, "http-status"),
                other => panic!("{response} in {edition}: {other:?}"),
            }
        }
    }
}
