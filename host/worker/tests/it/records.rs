//! A deferred event whose message may be missing (seed 003): found, nowhere, or unknown; and the skip of its record.

use std::time::Duration;

use sprag_api::{
    Error,
    record::{MOST_LOOKED_AT, Presence, SkipRecord, UNCHANGED_FOR},
};
use sprag_core::{
    action::ActionKind,
    effect::{HistoryKind, HistoryLine, OutcomeGuard, OutcomeWrite, StoreWrite},
    outcome::Outcome,
    run::End,
    time::Timestamp,
};
use sprag_store::query;
use sprag_testkit::memory_transport::Call;

use crate::world::{Bench, ENDPOINT, Setup, World, event, fails, on_every_store, operator, simulated, until};

simulated! {
    what_was_not_looked_at_to_its_end_is_unknown
}

on_every_store! { remote in variants:
    a_message_that_waits_is_found
    a_record_without_a_message_is_skipped_alone
    a_message_that_reappears_after_its_skip_does_not_run
}

/// The record of an event that was deferred so long ago, and has no message anywhere.
async fn lost(world: &World, id: &str, ago: Duration) {
    let at = sprag_clock::now().before(ago);
    let outcome = OutcomeWrite {
        event_id: id.into(),
        message_id: Some(format!("m-{id}").into()),
        source_id: Some(format!("m-{id}").into()),
        session: Some("s".into()),
        event_type: "Order".into(),
        correlation_id: None,
        payload_digest: None,
        outcome: Outcome::Deferred,
        guard: OutcomeGuard::Newer,
        reason: Some("waits for E1".into()),
        reason_kind: None,
        error: None,
        attempts: 0,
        handler: None,
        digest: None,
        enqueued_at: at,
        at,
        keep: None,
    };
    let line = |outcome: Outcome, kind: HistoryKind, at: Timestamp| HistoryLine {
        message_id: Some(format!("m-{id}").into()),
        outcome: Some(outcome),
        attempt: 1,
        ..HistoryLine::new(id.into(), kind, at)
    };
    let before = StoreWrite { history: Some(line(Outcome::Failed, HistoryKind::Run, at)), ..StoreWrite::default() };
    world.store.write(&ENDPOINT.into(), before).await.expect("the store takes it");
    let history = Some(line(Outcome::Deferred, HistoryKind::Parked, at));
    let write = StoreWrite { outcome: Some(outcome), history, ..StoreWrite::default() };
    world.store.write(&ENDPOINT.into(), write).await.expect("the store takes it");
}

/// One that waits behind its session's block is where it was parked, and its record is left alone.
async fn a_message_that_waits_is_found(bench: Bench) {
    let world = World::start(bench, Setup::default(), |_, _| fails("no")).await;
    world.send_events("s", &["E1", "E2", "E3"]).await;
    world.until_outcome("E3", Outcome::Deferred).await;
    world.until_idle_but_blocked("s").await;
    let check = world.operations.records.check_record("E3", None).await.expect("it is looked for");
    assert_eq!((check.message, check.can_skip), (Presence::Found, false), "{check:?}");
    assert_eq!(check.places.iter().filter(|place| place.found.is_some()).count(), 1, "{check:?}");
    assert!(check.places.len() >= 4, "{check:?}");
    let refused = world
        .operations
        .records
        .skip_record("E3", SkipRecord { endpoint: None, reason: "gone".into() }, &operator())
        .await;
    assert!(matches!(&refused, Err(Error::Conflict(text)) if text.contains("its message exists")), "{refused:?}");
    assert_eq!(world.outcome("E3").await, Some(Outcome::Deferred));
    let detail = world.detail("E3").await;
    let message = detail.message.expect("what waits can be looked at");
    assert_eq!((message.body.as_deref(), detail.why_no_message), (Some("body of E3"), None));
    let failed = world.operations.records.check_record("E1", None).await.expect("it is looked for");
    assert!(failed.why_not.expect("a reason").contains("is failed, not deferred"));
    world.end().await;
}

/// Only the record changes, only after it has rested, and only for who has a reason.
async fn a_record_without_a_message_is_skipped_alone(bench: Bench) {
    let world = World::start(bench, Setup::default(), |_, _| fails("no")).await;
    world.send_events("s", &["E1", "E2"]).await;
    world.until_outcome("E2", Outcome::Deferred).await;
    world.until_idle_but_blocked("s").await;
    lost(&world, "old", UNCHANGED_FOR + Duration::from_secs(1)).await;
    lost(&world, "young", UNCHANGED_FOR - Duration::from_secs(60)).await;
    let young = world.operations.records.check_record("young", None).await.expect("it is looked for");
    assert_eq!((young.message, young.can_skip), (Presence::NotFound, false), "{young:?}");
    assert!(young.why_not.expect("a reason").contains("changed 14 minutes ago"));
    let old =
        world.operations.records.check_record("m-old", None).await.expect("it is looked for, by its message's id, too");
    assert_eq!((old.message, old.can_skip), (Presence::NotFound, true), "{old:?}");
    let detail = world.detail("old").await;
    let why = detail.why_no_message.expect("a reason");
    assert_eq!(
        (detail.message, why.as_str()),
        (None, "the event is deferred, and its message was not found in the queue")
    );
    let recorded = old.recorded.expect("an earlier attempt failed");
    assert_eq!((recorded.outcome, recorded.is_overtaken), (Outcome::Failed, true));

    let skip = |id: &'static str, reason: &'static str| {
        let operations = &world.operations;
        async move {
            operations.records.skip_record(id, SkipRecord { endpoint: None, reason: reason.into() }, &operator()).await
        }
    };
    assert!(matches!(skip("young", "gone").await, Err(Error::Conflict(_))));
    assert!(matches!(skip("old", " ").await, Err(Error::Invalid(_))));
    let state = world.state("s").await;
    let skipped = skip("old", "purged by hand").await.expect("it is skipped");
    assert_eq!((skipped.event.outcome, skipped.audit_error), (Outcome::Skipped, None));
    assert!(matches!(skip("old", "again").await, Err(Error::Conflict(_))));
    assert_eq!(world.outcome("old").await, Some(Outcome::Skipped));
    assert_eq!(world.history_kinds("old").await, [HistoryKind::Run, HistoryKind::Parked, HistoryKind::Action]);
    assert_eq!(world.state("s").await, state, "the session is as it was");
    let audit = world.store.audit(&Default::default(), &query::Page::default()).await.expect("the store answers").items;
    let line = audit.iter().find(|row| row.entry.verb == "skip-record").expect("it is audited");
    assert_eq!((line.entry.target.as_str(), line.entry.reason.as_deref()), ("old", Some("purged by hand")));
    world.end().await;
}

/// Whether the message was still parked, or is sent again.
async fn a_message_that_reappears_after_its_skip_does_not_run(bench: Bench) {
    let world = World::start(bench, Setup::default(), |input, _| match input.event_id.as_str() {
        "E1" => fails("no"),
        _ => End::Done,
    })
    .await;
    world.send_events("s", &["E1", "E2"]).await;
    world.until_outcome("E2", Outcome::Deferred).await;
    world.until_idle_but_blocked("s").await;
    let seen = world.row("E2").await.expect("it is known").outcome;
    let line = HistoryLine {
        outcome: Some(Outcome::Skipped),
        kind: HistoryKind::Action,
        ..world.history("E2").await.remove(0)
    };
    let skip = sprag_core::machine::skip_lost_event(&seen, line);
    world.store.write(&ENDPOINT.into(), skip).await.expect("the store answers");
    assert_eq!(world.outcome("E2").await, Some(Outcome::Skipped));
    world.act_and_wait(ActionKind::Skip, "E1").await;
    world.send_events("s", &["E2", "E3"]).await;
    world.until_outcome("E3", Outcome::Completed).await;
    assert_eq!((world.outcome("E2").await, world.script.runs_of("E2")), (Some(Outcome::Skipped), 0));
    world.until_idle().await;
    world.end().await;
}

/// An error and a scan that is not whole are no proof of absence.
async fn what_was_not_looked_at_to_its_end_is_unknown() {
    let world = World::build(Bench::Memory, Setup::default(), |_, _| async { (End::Done, Default::default()) }).await;
    lost(&world, "old", UNCHANGED_FOR * 2).await;
    let check = async || world.operations.records.check_record("old", None).await.expect("it is looked for");
    assert_eq!(check().await.message, Presence::NotFound);
    let memory = &world.memory().transport;
    memory.faults().fail(Call::Look, 2, sprag_transport::Error::Unavailable("the line is cut".into()));
    let found = check().await;
    assert_eq!((found.message, found.can_skip), (Presence::Unknown, false), "{found:?}");
    assert!(found.places[1].unknown.as_ref().is_some_and(|why| why.contains("the line is cut")));

    // Others of the same session, one more than is looked at; the one that is looked for is behind them.
    let many = (0..MOST_LOOKED_AT).map(|n| event("s", &format!("E{n}")));
    world.send(many.chain([event("s", "old")]).collect()).await;
    let found = check().await;
    assert_eq!((found.message, found.places[0].messages), (Presence::Unknown, MOST_LOOKED_AT as u64), "{found:?}");
    until("the store is as it was", async || world.outcome("old").await == Some(Outcome::Deferred)).await;
}
