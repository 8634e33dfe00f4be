//! How long the inbox remembers, what happens when it has forgotten, and who forgets.

use std::time::Duration;

use sprag_api::{PurgeInbox, time::Time, view};
use sprag_clock::VirtualClock;
use sprag_core::{
    action::{ActionKind, ActionState},
    effect::{HistoryKind, OutcomeWrite, StoreWrite},
    message::Message,
    outcome::Outcome,
    run::End,
    time::Timestamp,
};
use sprag_store::Error;
use sprag_testkit::faulty_store::Call;
use sprag_worker::InboxConfig;
use tokio::time::sleep;

use crate::{
    bench::on_bench,
    world::{Bench, ENDPOINT, Setup, World, event, fails, operator, simulated, until},
};

simulated! {
    an_original_comes_after_a_late_resubmission
    a_duplicate_that_waits_beyond_the_retention_is_detected
    health_shows_a_purge_that_fails
    a_host_that_is_ahead_purges_nothing_young
    a_host_that_does_not_purge
}

on_bench! { embedded Embedded in core:
    two_parked_copies_run_once
    a_copy_that_was_due_in_time_is_a_duplicate
    a_copy_that_reached_a_connectors_broker_in_time_is_a_duplicate
    a_message_runs_again_after_an_operator_purges_its_record
    a_purged_message_runs_again_however_long_its_copy_waits
}

on_bench! { service_bus ServiceBus:
    two_parked_copies_run_once
    a_duplicate_that_waits_on_a_remote_broker_is_detected
    a_purged_message_runs_again_however_long_its_copy_waits
    a_purge_does_not_cover_the_messages_that_complete_after_it
}

const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);

/// Remembers for ten minutes, and looks each minute for what is older.
fn short() -> Setup {
    let remembers = InboxConfig { retention: 10 * MINUTE, cleanup_interval: MINUTE, ..InboxConfig::default() };
    Setup { remembers, ..Setup::default() }
}

/// A62: the operator comes back after three times the retention. The resubmission's record counts from when it succeeded: until that is forgotten the
/// original is a duplicate, afterwards it runs once more.
async fn an_original_comes_after_a_late_resubmission() {
    let world =
        World::start(Bench::Memory, short(), |_, number| if number == 1 { fails("no") } else { End::Done }).await;
    world.send_events("s", &["E"]).await;
    world.until_outcome("E", Outcome::Failed).await;
    sleep(30 * MINUTE).await;
    assert!(matches!(world.act_and_wait(ActionKind::Resubmit, "E").await, ActionState::Applied { .. }));
    world.until_outcome("E", Outcome::Completed).await;
    world.until_idle().await;
    world.send_events("s", &["E"]).await;
    until("the original is a duplicate", async || world.count(|counters| &counters.duplicates) == 1).await;
    assert_eq!(world.script.runs_of("E"), 2);

    sleep(12 * MINUTE).await;
    assert!(!world.is_recorded("m-E").await, "it is forgotten");
    world.send_events("s", &["E"]).await;
    world.until_began("E", 3).await;
    world.until_idle().await;
    assert_eq!(world.outcome("E").await, Some(Outcome::Completed));
    world.end().await;
}

async fn a_duplicate_that_waits_beyond_the_retention_is_detected() {
    let world = World::start(Bench::Memory, short(), |_, _| End::Done).await;
    world.send_events("s", &["old"]).await;
    world.until_outcome("old", Outcome::Completed).await;
    sleep(9 * MINUTE).await;
    world.send_events("s", &["E"]).await;
    world.until_outcome("E", Outcome::Completed).await;
    world.pause("maintenance").await.expect("it is paused");
    sleep(5 * MINUTE).await;
    world.send_events("s", &["E"]).await;

    sleep(60 * MINUTE).await;
    assert!(!world.is_recorded("m-old").await, "it had expired before the backlog began");
    assert!(world.is_recorded("m-E").await, "the waiting message may be its duplicate");
    let checks = world.operations.monitoring.health().await.checks;
    let check = checks.iter().find(|check| check.name == "purge billing").expect("there is an inbox");
    assert!(check.reason.as_ref().is_some_and(|reason| reason.contains("has waited since")), "{check:?}");
    world.resume().await;
    world.until_idle().await;
    assert_eq!(world.script.runs_of("E"), 1);
    sleep(2 * MINUTE).await;
    assert!(!world.is_recorded("m-E").await, "the purge catches up after the backlog");
    assert!(purge_check(&world).await.expect("there is an inbox").ok);
    world.end().await;
}

/// Records expire within the limit of a wait.
fn ten_second_retention() -> Setup {
    let remembers = InboxConfig { retention: 10 * SECOND, cleanup_interval: SECOND, ..InboxConfig::default() };
    Setup { remembers, ..Setup::default() }
}

/// Returns once E has completed and its session is released.
async fn start_and_complete(bench: Bench, setup: Setup) -> World {
    let world = World::start(bench, setup, |_, _| End::Done).await;
    world.send_events("s", &["E"]).await;
    world.until_outcome("E", Outcome::Completed).await;
    world.until_idle().await;
    world
}

async fn until_purged(world: &World) {
    until("the record of E is purged", async || !world.is_recorded("m-E").await).await;
}

async fn until_duplicate(world: &World) {
    until("a copy of E is a duplicate", async || world.history_kinds("E").await.contains(&HistoryKind::Duplicate))
        .await;
    assert_eq!(world.script.runs_of("E"), 1);
}

async fn two_parked_copies_run_once(bench: Bench) {
    let world = World::start(bench, ten_second_retention(), |input, number| {
        if number == 1 && input.event_id.as_str() != "E" { fails("no") } else { End::Done }
    })
    .await;
    world.send_events("s", &["first", "E", "second", "E"]).await;
    world.until_outcome("second", Outcome::Deferred).await;
    assert!(matches!(world.act_and_wait(ActionKind::Resubmit, "first").await, ActionState::Applied { .. }));
    world.until_outcome("second", Outcome::Failed).await;
    assert_eq!(world.outcome("E").await, Some(Outcome::Completed));

    until_purged(&world).await;
    assert!(matches!(world.act_and_wait(ActionKind::Resubmit, "second").await, ActionState::Applied { .. }));
    until_duplicate(&world).await;
    world.end().await;
}

async fn a_duplicate_that_waits_on_a_remote_broker_is_detected(bench: Bench) {
    let world = start_and_complete(bench, ten_second_retention()).await;
    world.pause("maintenance").await.expect("it is paused");
    world.send_events("s", &["E"]).await;
    until_purged(&world).await;
    world.resume().await;
    until_duplicate(&world).await;

    sleep(SECOND).await;
    world.send_events("s", &["E"]).await;
    world.until_began("E", 2).await;
    world.until_idle().await;
    world.end().await;
}

async fn a_copy_that_reached_a_connectors_broker_in_time_is_a_duplicate(bench: Bench) {
    let mut setup = ten_second_retention();
    setup.remembers.has_broker_times = true;
    let world = start_and_complete(bench, setup).await;
    let completed_at = world.row("E").await.expect("it has completed").outcome.at;
    until_purged(&world).await;
    world.send(vec![Message { first_stored_at: Some(completed_at), ..event("s", "E") }]).await;
    until_duplicate(&world).await;

    world.send(vec![Message { first_stored_at: Some(completed_at.after(11 * SECOND)), ..event("s", "E") }]).await;
    world.until_began("E", 2).await;
    world.until_idle().await;
    world.end().await;
}

/// A due time in the past stands for a message that was enqueued late because all hosts were down.
async fn a_copy_that_was_due_in_time_is_a_duplicate(bench: Bench) {
    let world = start_and_complete(bench, ten_second_retention()).await;
    let completed_at = world.row("E").await.expect("it has completed").outcome.at;
    until_purged(&world).await;
    world.send(vec![Message { scheduled_for: Some(completed_at.after(SECOND)), ..event("s", "E") }]).await;
    until_duplicate(&world).await;

    world.send(vec![Message { scheduled_for: Some(Timestamp(0)), ..event("s", "E") }]).await;
    world.until_began("E", 2).await;
    world.until_idle().await;
    world.end().await;
}

async fn a_message_runs_again_after_an_operator_purges_its_record(bench: Bench) {
    let world = start_and_complete(bench, Setup::default()).await;
    let before = sprag_clock::now().after(SECOND);
    assert_eq!(world.store.purge_inbox(&ENDPOINT.into(), before, 10).await.expect("the store answers"), 1);
    world.send_events("s", &["E"]).await;
    world.until_began("E", 2).await;
    world.until_idle().await;
    world.end().await;
}

async fn purge_everything(world: &World) -> u64 {
    let before = Time(sprag_clock::now().after(60 * MINUTE));
    let request = PurgeInbox { endpoint: ENDPOINT.into(), before, reason: None };
    world.operations.inboxes.purge_inbox(request, &operator()).await.expect("the store answers").count
}

async fn a_purged_message_runs_again_however_long_its_copy_waits(bench: Bench) {
    let world = start_and_complete(bench, ten_second_retention()).await;
    world.pause("maintenance").await.expect("it is paused");
    assert_eq!(purge_everything(&world).await, 1);
    world.send_events("s", &["E"]).await;
    sleep(20 * SECOND).await;
    world.resume().await;
    world.until_began("E", 2).await;
    world.until_idle().await;
    world.end().await;
}

async fn a_purge_does_not_cover_the_messages_that_complete_after_it(bench: Bench) {
    let world = World::start(bench, ten_second_retention(), |_, _| End::Done).await;
    assert_eq!(purge_everything(&world).await, 0);
    sleep(SECOND).await;
    world.send_events("s", &["E"]).await;
    world.until_outcome("E", Outcome::Completed).await;
    world.until_idle().await;
    world.pause("maintenance").await.expect("it is paused");
    world.send_events("s", &["E"]).await;
    until_purged(&world).await;
    world.resume().await;
    until_duplicate(&world).await;
    world.end().await;
}

async fn purge_check(world: &World) -> Option<view::HealthCheck> {
    let health = world.operations.monitoring.health().await;
    assert!(health.ready, "what stays costs room and nothing else: {health:?}");
    health.checks.into_iter().find(|check| check.name == "purge billing")
}

/// A53: health says that old records stay, and says no more once they have gone.
async fn health_shows_a_purge_that_fails() {
    let world = World::start(Bench::Memory, short(), |_, _| End::Done).await;
    until("purges have begun", async || purge_check(&world).await.is_some_and(|check| check.ok)).await;
    let faults = world.memory().store.faults();
    for nth in 1..=30 {
        faults.fail(Call::Purge, nth, Error::Unavailable("may not delete".into()));
    }
    sleep(5 * MINUTE).await;
    let check = purge_check(&world).await.expect("there is an inbox");
    assert!(!check.ok && check.reason.as_ref().is_some_and(|reason| reason.contains("purges failed")), "{check:?}");
    sleep(20 * MINUTE).await;
    assert!(purge_check(&world).await.expect("there is an inbox").ok);
    world.end().await;
}

/// P33: a host whose clock is ahead by more than anything is kept deletes nothing that is young by the store's clock: no record, and no event of another
/// host's.
async fn a_host_that_is_ahead_purges_nothing_young() {
    let store_clock = VirtualClock::running(sprag_clock::now(), 0);
    let _for_the_store = store_clock.clone().inject();
    let remembers = InboxConfig { retention: 180 * MINUTE, ..short().remembers };
    let setup = Setup { remembers, ..Setup::default() };
    let world = World::start(Bench::Memory, setup, |_, _| End::Done).await;
    let _for_the_host = VirtualClock::running(store_clock.now().after(400 * 24 * 60 * MINUTE), 0).inject();
    world.send_events("s", &["E"]).await;
    world.until_outcome("E", Outcome::Completed).await;
    let own = world.row("E").await.expect("it is there").outcome;
    let others = OutcomeWrite { event_id: "F".into(), at: store_clock.now(), ..own };
    let write = StoreWrite { outcome: Some(others), ..StoreWrite::default() };
    world.store.write(&ENDPOINT.into(), write).await.expect("it is written");
    sleep(150 * MINUTE).await;
    assert!(world.memory().store.faults().calls(Call::Purge) > 100, "it has purged");
    assert!(world.is_recorded("m-E").await);
    assert_eq!(world.outcome("F").await, Some(Outcome::Completed));
    sleep(60 * MINUTE).await;
    assert!(!world.is_recorded("m-E").await, "it goes in its time");
    world.end().await;
}

/// A49: one host can leave purging to the others.
async fn a_host_that_does_not_purge() {
    let world = World::start(Bench::Memory, Setup { purges: false, ..short() }, |_, _| End::Done).await;
    world.send_events("s", &["E"]).await;
    world.until_outcome("E", Outcome::Completed).await;
    sleep(120 * MINUTE).await;
    assert!(world.is_recorded("m-E").await);
    assert_eq!((world.memory().store.faults().calls(Call::Purge), purge_check(&world).await), (0, None));
    world.end().await;
}
