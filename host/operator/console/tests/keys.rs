//! What a repeat with the same `Idempotency-Key` is answered.

#[expect(dead_code, reason = "a part of it is for the other tests of the API")]
mod support;

use serde_json::json;
use support::{ask, serve};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_mutation_with_a_key_happens_once() {
    let mut host = serve().await;
    let body = json!({ "entity": "orders", "messages": [{ "id": "m1" }] }).to_string().into_bytes();
    let key = [("idempotency-key", "k1")];
    let first = ask(host.address, "POST", "/api/send", &key, Some(body.clone())).await;
    let second = ask(host.address, "POST", "/api/send", &key, Some(body.clone())).await;
    assert_eq!((first.status, &first.body), (second.status, &second.body));
    assert_eq!(host.asked.recv().await.as_deref(), Some("send 1 to orders"));
    assert!(host.asked.try_recv().is_err(), "the second was answered from memory");
    let other = json!({ "entity": "invoices", "messages": [{ "id": "m1" }] }).to_string().into_bytes();
    let reused = ask(host.address, "POST", "/api/send", &key, Some(other)).await;
    assert_eq!((reused.status, reused.body["code"].as_str()), (422, Some("SPR0216")));
    let fresh = ask(host.address, "POST", "/api/send", &[("idempotency-key", "k2")], Some(body)).await;
    assert_eq!(fresh.status, 200);
    assert_eq!(host.asked.recv().await.as_deref(), Some("send 1 to orders"));
}

/// A failure of the host is no answer to keep: the repeat may do better.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_failed_mutation_with_a_key_can_be_repeated() {
    let mut host = serve().await;
    let body = json!({ "entity": "full", "messages": [{}] }).to_string().into_bytes();
    for _ in 0..2 {
        assert_eq!(
            ask(host.address, "POST", "/api/send", &[("idempotency-key", "k")], Some(body.clone())).await.status,
            507
        );
        assert_eq!(host.asked.recv().await.as_deref(), Some("send 1 to full"));
    }
}

/// What changes nothing may be large, and may be a payload: it is answered, and is not kept for a repeat.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn exports_and_dry_runs_are_not_kept() {
    let mut host = serve().await;
    for (path, body) in [
        ("/api/events/large/export", json!({ "unmasked": true })),
        ("/api/events/order-1/export", json!({})),
        ("/api/groups/g/resubmit", json!({ "dry_run": true })),
    ] {
        for _ in 0..2 {
            let body = Some(body.to_string().into_bytes());
            let answer = ask(host.address, "POST", path, &[("idempotency-key", path)], body).await;
            assert_eq!(answer.status, 200, "{path}: {:?}", answer.body["detail"]);
            if path.contains("large") {
                assert_eq!(answer.body["message"]["body"].as_str().map(str::len), Some(5 << 20));
            }
            assert!(host.asked.try_recv().is_ok(), "{path}: the repeat asks again");
        }
    }
}
