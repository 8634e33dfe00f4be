//! Replies, timers and expiring keys, through each SDK.

use std::{
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use serde_json::{Value as Json, json};
use sprag_core::{
    message::{Body, IdKind, Message, Value, property},
    run::{End, Outgoing},
    timer::Timer,
};
use sprag_runtime::RunOutput;

use super::{Guest, results};

pub(super) async fn check(guest: &Guest) {
    replies(guest).await;
    timers(guest).await;
    expiring_keys(guest).await;
}

async fn run(guest: &Guest, steps: &[Json], change: impl FnOnce(&mut Message)) -> RunOutput {
    let mut input = guest.input(json!({ "steps": steps, "report": "reports" }));
    change(Arc::make_mut(&mut input.message));
    guest.handler.run(input).await
}

pub(super) fn set_timer(name: &str, delay: u64) -> Json {
    json!({ "op": "set-timer", "name": name, "delay": delay, "event_type": "Due", "body": delay.to_string() })
}

pub(super) fn cancel_timer(name: &str) -> Json {
    json!({ "op": "cancel-timer", "name": name })
}

pub(super) fn set_with_ttl(key: &str, ttl: Option<u64>) -> Json {
    json!({ "op": "state-set", "key": key, "value": "1", "ttl": ttl })
}

/// From "Message routing and correlation" in the Service Bus documentation, and section 3.2 of AMQP Management.
async fn replies(guest: &Guest) {
    let steps = [json!({ "op": "reply", "event_type": "Quote", "body": "7" })];
    for (reply_to, session, correlation, expected) in [
        ("replies", None, None, ["replies", "s-1", "m-1"]),
        ("/eu/replies", Some("client"), None, ["eu/replies", "client", "m-1"]),
        ("sb://shop.servicebus.windows.net/replies?type=topic", None, Some("c-1"), ["replies", "s-1", "c-1"]),
    ] {
        let output = run(guest, &steps, |request| {
            request.reply_to = Some(reply_to.into());
            request.reply_to_session_id = session.map(Into::into);
            request.correlation_id = correlation.map(Into::into);
        })
        .await;
        let [Outgoing { entity, message }, report] = &output.unit.outgoing[..] else { panic!("{output:?}") };
        let session = message.session_id.as_ref().unwrap().as_str();
        assert_eq!([entity.as_str(), session, message.correlation_id.as_deref().unwrap()], expected);
        assert_eq!((message.subject.as_deref(), &message.body), (Some("Quote"), &Body::Data("7".into())));
        assert_eq!(report.message.correlation_id.as_deref(), correlation);
    }
    let retry = run(guest, &steps, |request| {
        request.reply_to = Some("replies".into());
        request.rare_mut().message_id_kind = IdKind::Uuid;
        request.set_property(property::INBOX_MESSAGE_ID, Value::string("m-0"));
    })
    .await;
    let reply = &retry.unit.outgoing[0].message;
    assert_eq!(reply.correlation_id.as_deref(), Some("m-0"));
    assert_eq!(reply.rare.as_ref().unwrap().correlation_id_kind, IdKind::Uuid);
    for reply_to in [None, Some(" "), Some("sb://namespace"), Some("secrets")] {
        let output = run(guest, &steps, |request| request.reply_to = reply_to.map(Into::into)).await;
        assert_eq!(results(&output), [json!({ "error": "invalid" })], "{reply_to:?}");
    }
}

async fn timers(guest: &Guest) {
    let scan = json!({ "op": "state-scan", "prefix": "$", "limit": 10 });
    let steps = [set_timer("a", 5), set_timer("b", 5), set_timer("a", 60_000), cancel_timer("b"), scan];
    let now = || i64::try_from(UNIX_EPOCH.elapsed().unwrap().as_millis()).unwrap();
    let before = now();
    let output = run(guest, &steps, |message| message.correlation_id = Some("c-1".into())).await;
    assert_eq!(results(&output)[4], json!({ "ok": [] }));
    let [Outgoing { entity, message }, _report] = &output.unit.outgoing[..] else { panic!("{output:?}") };
    assert_eq!((entity.as_str(), &message.session_id), ("secrets", &Some("s-1".into())));
    assert_eq!((message.correlation_id.as_deref(), &message.body), (Some("c-1"), &Body::Data("60000".into())));
    assert!((before..=now()).contains(&(message.scheduled_for.unwrap().0 - 60_000)));
    let id = Timer::of(message).unwrap().id.as_bytes();
    let writes: Vec<_> = output.unit.writes.iter().map(|write| (write.key.as_str(), write.value.as_deref())).collect();
    assert_eq!(writes, [("$sprag/timer/s-1/a", Some(id)), ("$sprag/timer/s-1/b", None)]);

    // A timestamp in place of a delay is a likely mistake.
    let invalid = [set_timer("a", 1_800_000_000_000), set_timer("", 1), cancel_timer(&"n".repeat(129))];
    assert_eq!(results(&run(guest, &invalid, |_| {}).await), vec![json!({ "error": "invalid" }); 3]);

    let mut input = guest.input(json!({ "steps": [set_timer("a", 5)], "report": "reports" }));
    input.session = None;
    Arc::make_mut(&mut input.message).session_id = None;
    assert_eq!(results(&guest.handler.run(input).await), [json!({ "error": "invalid" })], "a timer needs a session");

    for (delay, hops) in [(999, None), (1000, Some(&Value::Long(0)))] {
        let mut input = guest.input(json!({ "steps": [set_timer("tick", delay)] }));
        Arc::make_mut(&mut input.message).set_property(property::HOP_COUNT, Value::Long(32));
        let output = guest.handler.run(input).await;
        assert_eq!(output.end == End::Done, hops.is_some(), "{:?}", output.end);
        assert_eq!(output.unit.outgoing.first().and_then(|it| it.message.property(property::HOP_COUNT)), hops);
    }
}

async fn expiring_keys(guest: &Guest) {
    let steps = [("a", Some(1500)), ("b", Some(1)), ("b", None), ("c", Some(0)), ("$sprag/timer/s-1/a", None)];
    let output = run(guest, &steps.map(|(key, ttl)| set_with_ttl(key, ttl)), |_| {}).await;
    assert_eq!(results(&output)[3..], vec![json!({ "error": "invalid" }); 2]);
    let writes: Vec<_> = output.unit.writes.iter().map(|write| (write.key.as_str(), write.ttl)).collect();
    assert_eq!(writes, [("a", Some(Duration::from_millis(1500))), ("b", None)]);
}
