//! What goes on beside the messages.

use std::{sync::atomic::Ordering::Relaxed, time::Duration};

use sprag_api::{OutboxResolution, Page, view::HealthCheck};
use sprag_core::{
    effect::StoreWrite,
    message::Message,
    run::{End, Outgoing, UnitOfWork},
    time::Timestamp,
};
use sprag_worker::InboxConfig;
use tokio::time::sleep;

use crate::world::{Bench, ENDPOINT, Setup, World, operator, simulated};

simulated! {
    an_inbox_is_measured_and_purged
    poison_shows_for_as_long_as_it_is_there
}

/// What a scraper is told of an inbox: how much is in it, how much was deleted, and since when nothing expired is left. Time itself is what this is
/// about; it passes at once.
async fn an_inbox_is_measured_and_purged() {
    let handle = |_, _| async { (End::Done, UnitOfWork::default()) };
    let mut world = World::build(Bench::Memory, Setup::default(), handle).await;
    let (retention, cleanup_interval) = (Duration::from_secs(600), Duration::from_secs(60));
    world.endpoint.inbox = Some(InboxConfig { retention, cleanup_interval, ..InboxConfig::default() });
    world.go().await;
    let counters = world.counters.of(&ENDPOINT.into());
    let told = || (counters.inbox_size.load(Relaxed), counters.purged.load(Relaxed));
    world.send_events("s", &["E1", "E2", "E3"]).await;
    world.until_idle().await;
    sleep(cleanup_interval * 2).await;
    assert_eq!(told(), (3, 0), "measured, and too young to go");
    sleep(retention).await;
    assert_eq!(told(), (0, 3), "gone, and measured again");
    let lag = sprag_clock::now().since(Timestamp(counters.purged_at.load(Relaxed)));
    assert!(lag <= cleanup_interval, "{lag:?}");
    world.end().await;
}

/// A message that was refused for good is tried no more, so no counter rises any more. It shows until an operator acts.
async fn poison_shows_for_as_long_as_it_is_there() {
    let world = World::start(Bench::Memory, Setup::default(), |_, _| End::Done).await;
    let counters = world.counters.of(&ENDPOINT.into());
    let told = || (counters.outbox_waiting.load(Relaxed), counters.outbox_poison.load(Relaxed));
    let check = async || -> HealthCheck {
        let health = world.operations.monitoring.health().await;
        assert!(health.ready, "{health:?}");
        let named = format!("outbox {ENDPOINT}");
        health.checks.into_iter().find(|check| check.name == named).expect("somebody has looked")
    };
    // As if its queue had been removed after the run.
    let outgoing = vec![Outgoing { entity: "nowhere".into(), message: Message::default() }];
    let unit = UnitOfWork { outgoing, ..UnitOfWork::default() };
    world.store.write(&ENDPOINT.into(), StoreWrite { unit, ..StoreWrite::default() }).await.expect("it is written");
    sleep(Duration::from_secs(60)).await;
    assert_eq!((told(), check().await.ok), ((1, 0), true), "it is tried again");
    sleep(Duration::from_secs(3_600)).await;
    let failed = counters.outbox_failed.load(Relaxed);
    sleep(Duration::from_secs(3_600)).await;
    assert_eq!((told(), counters.outbox_failed.load(Relaxed)), ((0, 1), failed));
    let shown = check().await;
    assert!(!shown.ok && !shown.needed && shown.reason.is_some_and(|why| why.contains("sprag outbox")));
    let row =
        world.operations.outbox.outbox(Default::default(), Page::default()).await.expect("a listing").items.remove(0);
    world.operations.outbox.resolve_outbox(row.id, OutboxResolution::Drop, &operator()).await.expect("it is dropped");
    sleep(Duration::from_secs(60)).await;
    assert_eq!((told(), check().await.ok), ((0, 0), true));
    world.end().await;
}
