//! Refusals, rollbacks and the classes of errors.

use std::{sync::Arc, time::Duration};

use sprag_core::{run::End, timer};
use sprag_http::{connect::Connector, proxy::Settings};
use sprag_replay::{Recording, Verdict};
use sprag_runtime::{Handler, HandlerConfig, Limits, RunInput, RunMemos};

use crate::{
    fake_network::FakeNetwork,
    http::{Server, with},
    replay::{assert_reproduced, record, replay},
    support::*,
};

fn load_http(config: HandlerConfig) -> Arc<Handler> {
    load(&runtime(), "http", config)
}

fn granted(server: &Server) -> HandlerConfig {
    with(&[server.grant("127.0.0.1")], Limits { http_requests: 2, http_bytes: 1024, ..Limits::default() })
}

async fn script(handler: &Handler, commands: &str) -> End {
    run(handler, &format!("script {commands}")).await.end
}

#[tokio::test]
async fn a_caught_refusal_fails_the_run() {
    let server = Server::start().await;
    let get = format!("get {}", server.url("/text"));
    let handler = load_http(granted(&server));
    for (commands, kind, name) in [
        ("refuse socket:mail:25".to_owned(), "refused", "socket:mail:25"),
        ("get https://other.invalid/".to_owned(), "http-denied", "http:other.invalid"),
        (format!("{get}; {get}; {get}"), "http-too-much", "limits.http_requests"),
        (format!("get {}", server.url("/bytes/2000")), "http-too-much", "limits.http_bytes"),
    ] {
        for end in ["publish A", "transient", "fail"] {
            let output = run(&handler, &format!("script {commands}; {end}")).await;
            assert!(output.unit.outgoing.is_empty());
            let failure = failure(output.end);
            assert_eq!(failure.0, kind, "{commands}; {end}");
            assert!(failure.1.contains(&format!("[handler.http] ignore_refusals = [{name:?}]")), "{}", failure.1);
        }

        for pattern in [name.to_owned(), format!("{}*", &name[..5])] {
            let config = HandlerConfig { ignore_refusals: vec![pattern], ..granted(&server) };
            assert_eq!(script(&load_http(config), &commands).await, End::Done, "{commands}");
        }
    }
    assert_eq!(script(&handler, &get).await, End::Done);
}

#[tokio::test]
async fn a_run_that_is_going_to_fail_sends_no_further_request() {
    let server = Server::start().await;
    let handler = load_http(granted(&server));
    let end = script(&handler, &format!("refuse package:a; get {}", server.url("/text"))).await;
    let text = "there is no such API; use another. If the handler can do without it: [handler.http] ignore_refusals = \
                [\"package:a\"]";
    assert_eq!(failure(end), ("refused".to_owned(), text.to_owned()));
    assert_eq!(server.got(), [""; 0]);
}

#[tokio::test]
async fn only_the_handlers_own_error_is_credited_to_it() {
    let handler = load_http(with(&["http:a.invalid".into()], Limits::default()));
    let (_, returned) = failure(script(&handler, "refuse package:a; fail").await);
    assert!(returned.ends_with("; the handler reported: Failed query"), "{returned}");
    // The guest panics at an unknown command.
    let (_, trapped) = failure(script(&handler, "refuse package:a; unknown").await);
    assert!(trapped.contains("; the run then failed: ") && !trapped.contains("the handler reported"), "{trapped}");
}

/// A handler for which `local.example` resolves to a loopback address of a fake network.
fn with_local_name(grants: &[&str]) -> Arc<Handler> {
    let network = FakeNetwork::default();
    network.set_record("local.example", &["127.0.0.1"]);
    let connector = Connector::with_network(&[], Settings::default(), Arc::new(network)).unwrap();
    let grants = Vec::from_iter(grants.iter().chain(&["http:local.example:80"]).map(ToString::to_string));
    load_http(with(&grants, Limits::default())).with_connector(connector).unwrap()
}

#[tokio::test]
async fn a_replay_and_a_repeat_reproduce_the_refusals_that_depend_on_the_network() {
    let server = Server::start().await;
    for (handler, url, kind) in [
        (load_http(granted(&server)), server.url("/bytes/2000"), "http-too-much"),
        (with_local_name(&[]), "http://local.example/".to_owned(), "http-denied"),
    ] {
        for body in [format!("get {url}"), format!("script get {url}; publish A")] {
            let memos = Arc::new(RunMemos::default());
            let mut results = Vec::new();
            // The second run is the repeat after a conflict.
            for _ in 0..2 {
                let input = RunInput { memos: Some(Arc::clone(&memos)), ..input(&body) };
                let report = replay(&handler, &record(&handler, input).await, &body).await;
                assert_reproduced(&report);
                assert!(report.after.detail.starts_with(kind), "{body}: {}", report.after);
                results.push(report.before);
            }
            assert_eq!(results[0], results[1], "{body}");
        }
    }
    assert_eq!(server.got().len(), 2);
}

#[tokio::test]
async fn a_replay_applies_the_current_configuration_to_a_recorded_refusal() {
    let server = Server::start().await;
    let large = format!("script get {}", server.url("/bytes/2000"));
    let recording = record(&load_http(granted(&server)), input(&large)).await;
    let ignoring = HandlerConfig { ignore_refusals: vec!["limits.http_bytes".into()], ..granted(&server) };
    let report = replay(&load_http(ignoring), &recording, &large).await;
    assert_eq!((report.verdict, report.conclusive), (Verdict::Fixed, true));

    let raised = load_http(with(&[server.grant("127.0.0.1")], Limits::default()));
    let report = replay(&raised, &recording, &format!("get {}", server.url("/bytes/2000"))).await;
    assert_eq!((report.verdict, report.conclusive), (Verdict::GetsFurther, false));

    let local = "get http://local.example/";
    let recording = record(&with_local_name(&[]), input(local)).await;
    let report = replay(&with_local_name(&["http:127.0.0.1:80"]), &recording, local).await;
    assert_eq!(report.verdict, Verdict::GetsFurther);
    assert_eq!(report.unrecorded, ["HTTP GET http://local.example/ (not sent)"]);
}

#[tokio::test]
async fn a_large_response_replays_as_refused_although_its_recording_is_truncated() {
    let server = Server::start().await;
    let limits = Limits { http_bytes: 1 << 20, ..Limits::default() };
    let handler = load_http(with(&[server.grant("127.0.0.1")], limits));
    let body = format!("script get {}", server.url("/bytes/2000000"));
    let report = replay(&handler, &record(&handler, input(&body)).await, &body).await;
    assert!(report.after.detail.starts_with("http-too-much") && report.after == report.before, "{}", report.after);
    assert!(!report.conclusive);
}

#[tokio::test]
async fn a_refusal_adds_one_optional_field_to_a_recorded_request() {
    let handler = with_local_name(&[]);
    let recording = record(&handler, input("get http://local.example/")).await;
    let field = r#","refusal":{"addresses":["127.0.0.1"]}"#;
    let released = r#""response":{"Err":"address_prohibited"},"is_complete":true"#;
    assert!(recording.contains(&format!("{released}{field}}}")), "{recording}");
    let without = recording.replace(field, "");
    assert_eq!(serde_json::to_string(&Recording::decode(without.as_bytes()).unwrap()).unwrap(), without);
}

#[tokio::test]
async fn a_customers_private_address_stays_catchable() {
    let server = Server::start().await;
    let handler = load_http(with(&["http:*".into(), "http:*:*".into()], Limits::default()));
    assert_eq!(script(&handler, &format!("get {}", server.url("/text"))).await, End::Done);
    assert_eq!(server.got(), [""; 0]);
}

#[tokio::test]
async fn a_wrapper_hides_no_limit() {
    let server = Server::start().await;
    let handler = load_http(granted(&server));
    for end in ["fail", "transient"] {
        let (kind, text) = failure(script(&handler, &format!("get {}; {end}", server.url("/bytes/2000"))).await);
        assert_eq!(kind, "http-too-much");
        assert!(text.contains("limits.http_bytes") && text.ends_with("the handler reported: Failed query"), "{text}");
    }
}

#[tokio::test]
async fn a_socket_of_wasi_is_a_refusal() {
    let handler = wasi();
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
    let handler = load_http(with(&["http:a.invalid".into()], Limits::default()));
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
        assert_eq!(effects(&handler, commands).await, expected, "{commands}");
    }
    assert_eq!(effects(&handler, "mark; publish Dropped; set a=1; roll-back 0").await, "");
    assert_eq!(log.lines_with("has dropped messages of the type \"Dropped\", writes to state").len(), 1);
}

#[tokio::test]
async fn one_table_decides_which_responses_are_transient() {
    let server = Server::start().await;
    let handler = load_http(granted(&server));
    for (response, is_transient) in [
        ("408/X: y/", true),
        ("425/X: y/", true),
        ("429/X: y/", true),
        ("500/X: y/", true),
        ("403/Retry-After: 7/", true),
        ("403/X-RateLimit-Remaining: 0/", true),
        ("403/X: y/rateLimitExceeded", true),
        ("400/Stripe-Should-Retry: true/", true),
        ("400/X-Amzn-ErrorType: ThrottlingException/", true),
        ("401/X: y/", true),
        ("409/X: y/", true),
        ("400/X: y/rateLimit", false),
        ("403/X: y/", false),
        ("302/Retry-After: 7/", false),
    ] {
        let url = server.url(&format!("/status/{}", response.replace(' ', "")));
        match run(&handler, &format!("success {url}")).await.end {
            End::Transient { retry_after, .. } if is_transient => {
                assert_eq!(retry_after, response.contains("After").then_some(Duration::from_secs(7)));
            }
            End::Failed { failure, .. } if !is_transient => assert_eq!(failure.kind, "http-status"),
            other => panic!("{response}: {other:?}"),
        }
    }
}
