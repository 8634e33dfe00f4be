//! Sessions whose state the host has not written and cannot read: they stand still until an operator has it made anew (P32).

use std::time::Duration;

use sprag_api::{Error, Page, RepairSession, SessionFilter, SkipSession, view};
use sprag_core::{
    action::{ActionKind, ActionState},
    ids::SessionId,
    outcome::Outcome,
    run::End,
};

use crate::world::{Bench, HANG_GUARD, SOURCE, Setup, World, fails, on_every_bench, operator, until};

on_every_bench! { remote in variants:
    a_session_stands_still_until_it_is_mended
    a_mended_session_keeps_its_block_and_its_order
}

const STRANGE: &[u8] = b"\x00\xffwritten by somebody else";

/// As any client may do that receives from the queue.
async fn write_strange_state(world: &World, session: &str) {
    let held = world.transport.accept(&SOURCE.into(), &session.into(), HANG_GUARD).await.expect("free");
    held.set_state(Some(STRANGE.into())).await.expect("it is held");
    held.release(Duration::ZERO).await.expect("it is held");
}

async fn line(world: &World, session: &str) -> Option<view::SessionLine> {
    let filter = SessionFilter { session: Some(session.into()), ..SessionFilter::default() };
    world
        .operations
        .sessions
        .sessions(filter, Page::default())
        .await
        .expect("the others are not hidden by it")
        .items
        .pop()
}

async fn until_unreadable(world: &World, session: &str) {
    until("it is listed as unreadable", async || {
        let block = line(world, session).await.and_then(|line| line.blocked_by);
        block.is_some_and(|block| (block.event_id, &*block.kind) == (None, "unreadable"))
    })
    .await;
}

async fn mend(world: &World, session: &str) -> Result<view::Action, Error> {
    let request = RepairSession { endpoint: None, reason: "left by the old consumer".to_owned() };
    world.operations.sessions.repair_session(&session.into(), request, &operator()).await
}

async fn a_session_stands_still_until_it_is_mended(bench: Bench) {
    let world = World::start(bench, Setup::default(), |_, _| End::Done).await;
    write_strange_state(&world, "s").await;
    world.send_events("s", &["E1", "E2"]).await;
    world.send_events("t", &["F1"]).await;
    world.until_outcome("F1", Outcome::Completed).await;
    until_unreadable(&world, "s").await;
    let blocked = SessionFilter { blocked: true, ..SessionFilter::default() };
    let blocked = world.operations.sessions.sessions(blocked, Page::default()).await.expect("a listing").items;
    assert_eq!(blocked.iter().map(|line| line.session.as_str()).collect::<Vec<_>>(), ["s"]);
    assert_eq!(world.raw_state_now("s").await.as_deref(), Some(STRANGE), "nobody has wished for anything");

    let session = SessionId::from("s");
    let skip = SkipSession { endpoint: None, reason: "all of it".into(), dry_run: false, previewed: None };
    let refused = world.operations.sessions.skip_session(&session, skip, &operator()).await;
    assert!(matches!(&refused, Err(Error::Conflict(text)) if text.contains("repair-session")), "{refused:?}");
    assert!(matches!(mend(&world, "nobody").await, Err(Error::NotFound(_))));
    assert_eq!(world.script.began(), ["F1"]);

    let action = mend(&world, "s").await.expect("it is accepted");
    assert!(matches!(world.answered(action.id).await, ActionState::Applied { .. }));
    world.until_outcomes(&["E1", "E2"], Outcome::Completed).await;
    assert_eq!(world.script.began(), ["F1", "E1", "E2"]);
    world.until_idle().await;
    assert_eq!(world.raw_state("s").await, None);
    world.end().await;
}

/// What was written over is made anew: the event that blocks, its attempt, and how much is parked. So nothing overtakes anything (P16, P17).
async fn a_mended_session_keeps_its_block_and_its_order(bench: Bench) {
    let world =
        World::start(
            bench,
            Setup::default(),
            |input, _| {
                if input.event_id.as_str() == "E1" { fails("no") } else { End::Done }
            },
        )
        .await;
    world.send_events("s", &["E1", "E2", "E3"]).await;
    world.until_outcome("E3", Outcome::Deferred).await;
    world.until_idle_but_blocked("s").await;
    let before = world.state("s").await;
    assert!(matches!(mend(&world, "s").await, Err(Error::Conflict(_))), "its state can be read");
    write_strange_state(&world, "s").await;
    world.send_events("s", &["E4"]).await;
    until_unreadable(&world, "s").await;

    let action = mend(&world, "s").await.expect("it is accepted");
    let answer = world.answered(action.id).await;
    assert!(matches!(&answer, ActionState::Applied { text, .. } if text.contains("E1 blocks it")), "{answer:?}");
    world.until_outcome("E4", Outcome::Deferred).await;
    world.until_idle_but_blocked("s").await;
    let after = world.state("s").await;
    assert_eq!((after.block, after.next_sequence), (before.block, before.next_sequence + 1));
    assert_eq!(world.script.began(), ["E1"]);
    world.act_and_wait(ActionKind::Skip, "E1").await;
    world.until_outcomes(&["E2", "E3", "E4"], Outcome::Completed).await;
    assert_eq!(world.script.began(), ["E1", "E2", "E3", "E4"]);
    world.until_idle().await;
    assert_eq!(world.raw_state("s").await, None);
    world.end().await;
}
