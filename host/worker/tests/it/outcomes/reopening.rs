//! A resubmitted dead letter is an open event again: its retries and deadlines count.

use std::future::ready;

use sprag_core::{action::ActionKind, message::Body, outcome::Outcome, run::End};
use sprag_transport::Part;

use super::{assert_answer, call_or_send, effects, message, start};
use crate::world::{Bench, SOURCE, Setup, World, fails, on_every_bench, operator, retries, until, wish_for};

on_every_bench! {
    a_resubmitted_dead_letter_gets_all_its_retries
    a_replayed_dead_letter_keeps_its_handoff_deadline
    a_replay_keeps_an_operators_edit
}

fn dead_letter() -> End {
    End::DeadLetter { reason: "refused".into(), text: String::new() }
}

async fn until_dead_lettered(world: &World, attempts: u32) {
    until("the event is a dead letter", async || {
        let row = world.row("E1").await.map(|row| (row.outcome.outcome, row.outcome.attempts));
        row == Some((Outcome::DeadLettered, attempts)) && !world.peek(SOURCE, Part::DeadLetters).await.is_empty()
    })
    .await;
    world.until_idle().await;
}

async fn a_resubmitted_dead_letter_gets_all_its_retries(bench: Bench) {
    for (sessions, inbox) in [(true, true), (false, false)] {
        let setup = Setup { sessions, inbox, retry: retries(3), ..Setup::default() };
        let world = start(bench, setup.clone(), |_, number| {
            ready(match number {
                1 => dead_letter(),
                2 | 3 => fails("not yet"),
                _ => End::Done,
            })
        })
        .await;
        let mut call = call_or_send(&world, message(&setup, "E1")).await;
        until_dead_lettered(&world, 1).await;
        assert_answer(&mut call, "refused").await;
        world.act_and_wait(ActionKind::Resubmit, "E1").await;
        world.until_outcome("E1", Outcome::Completed).await;
        assert_answer(&mut call, "run 4").await;

        assert_eq!(world.replay().await.expect("the request is valid"), 0, "the dead letter is removed");
        world.until_idle().await;
        assert_eq!(effects(&world, "E1").await, [4]);
        assert_eq!(world.script.attempts("E1"), [1, 2, 3, 4]);
        world.end().await;
    }
}

/// The deadline then becomes the event's dead letter, and replaying that runs the event.
async fn a_replayed_dead_letter_keeps_its_handoff_deadline(bench: Bench) {
    let setup = Setup { sessions: false, ..Setup::default() };
    let world = start(bench, setup.clone(), |_, number| {
        ready(match number {
            1 => dead_letter(),
            2 => End::Handoff { reason: "job".into(), external_id: None, expected_by: Some(sprag_clock::now()) },
            _ => End::Done,
        })
    })
    .await;
    let mut call = call_or_send(&world, message(&setup, "E1")).await;
    until_dead_lettered(&world, 1).await;
    assert_eq!(world.replay().await.expect("it is resubmitted"), 1);
    until_dead_lettered(&world, 3).await;
    assert_answer(&mut call, "handoff-expired").await;
    assert_eq!(world.replay().await.expect("it is resubmitted"), 1);
    world.until_outcome("E1", Outcome::Completed).await;
    assert_answer(&mut call, "run 3").await;
    world.end().await;
}

async fn a_replay_keeps_an_operators_edit(bench: Bench) {
    let edit = || Body::Data("edited".into());
    let world = start(bench, Setup::default(), move |input, number| {
        ready(if number > 2 && input.message.body == edit() { End::Done } else { dead_letter() })
    })
    .await;
    world.send_events("s", &["E1"]).await;
    until_dead_lettered(&world, 1).await;
    let resubmission = wish_for(ActionKind::Resubmit, "E1", Some(edit()));
    world.operations.actions.act(resubmission, &operator()).await.expect("it is a dead letter");
    until_dead_lettered(&world, 2).await;
    world.replay().await.expect("the older letter is resubmitted");
    world.until_outcome("E1", Outcome::Completed).await;
    assert_eq!(effects(&world, "E1").await, [3]);
    world.end().await;
}
