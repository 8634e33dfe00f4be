//! An operator is warned about a message that is settled although its work has never succeeded (P43).

use sprag_core::{action::ActionKind, message::Message, outcome::Outcome, run::End};

use crate::{
    bench::on_bench,
    collisions::record_without_digest,
    warnings::Warnings,
    world::{Bench, Setup, World, event, event_of, fails},
};

on_bench! { embedded Embedded in core: only_the_duplicate_of_a_success_is_silent }
on_bench! { service_bus ServiceBus: only_the_duplicate_of_a_success_is_silent }

async fn only_the_duplicate_of_a_success_is_silent(bench: Bench) {
    let warnings = Warnings::capture();
    let world = World::start(bench, Setup::default(), |input, _| match input.event_id.as_str() {
        "dead" => End::DeadLetter { reason: "bad".into(), text: String::new() },
        "failed" => fails("no"),
        _ => End::Done,
    })
    .await;
    // With a digest, a message that differs would be a dead letter.
    for id in ["done", "dead"] {
        record_without_digest(&world, id, &event("s", id)).await;
    }
    world.send_events("s", &["done", "dead", "failed", "failed", "parked"]).await;
    world.until_outcome("parked", Outcome::Deferred).await;
    assert_eq!(warnings.count("a copy of the message that blocks"), 1);
    world.act_and_wait(ActionKind::Skip, "parked").await;
    world.act_and_wait(ActionKind::Skip, "failed").await;
    let with_id_of = |original: &str, message| Message { message_id: event("s", original).message_id, ..message };
    world.send(vec![event("s", "done"), with_id_of("done", event("s", "copy"))]).await;
    world.until_idle().await;
    assert_eq!(warnings.count("settled without running"), 0);

    for (message, reason) in [
        (event("s", "dead"), "is dead-lettered"),
        (with_id_of("dead", event("s", "resent")), "is dead-lettered"),
        (event("s", "failed"), "is skipped"),
        (event_of("s", "done", "Refund"), "another type or session"),
        (event("t", "done"), "another type or session"),
        (with_id_of("done", event_of("s", "other", "Refund")), "another type or session"),
    ] {
        let before = warnings.count(reason);
        world.send(vec![message.clone()]).await;
        world.until_idle().await;
        assert_eq!(warnings.count(reason), before + 1, "{message:?}");
    }
    // The original of so many copies is cached, and still tells a duplicate from a different message.
    let before = warnings.count("settled without running");
    world.send((0..20).map(|number| with_id_of("done", event("s", &format!("copy-{number}")))).collect()).await;
    world.send(vec![with_id_of("done", event_of("s", "last", "Refund"))]).await;
    world.until_idle().await;
    assert_eq!(warnings.count("settled without running"), before + 1);
    assert_eq!(world.script.began(), ["done", "dead", "failed"]);
    world.end().await;
}
