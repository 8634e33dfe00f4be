//! Runs with requests that compete for a key. `simulation/conflicts.rs` has the same handler under load and faults.

pub(crate) mod handler;

use std::{
    sync::{Arc, atomic::AtomicU8},
    time::Duration,
};

use sprag_core::{outcome::Outcome, workflow::CANCEL_TYPE};
use sprag_split::SplitEngine;
use sprag_testkit::faulty_store::Call;
use tokio::time::sleep;

use self::handler::Actions;
use crate::{
    fake_workflow::{FakeHandlers, INVOICE, ORDER, message},
    world::{Bench, ENDPOINT, SOURCE, Setup, World, simulated, until},
};

simulated! {
    a_changed_request_gets_new_random_numbers
    a_forced_cancellation_ends_the_wait_for_a_key
    a_host_that_is_alone_locks_keys_without_a_call_to_the_store
    a_shutdown_ends_the_wait_for_a_key
    a_shutdown_lets_a_run_that_has_sent_a_request_wait_for_its_key
    runs_that_lock_in_opposite_orders_both_finish
}

struct Fixture {
    world: World,
    actions: Arc<Actions>,
}

impl Fixture {
    async fn start() -> Self {
        Self::start_on(Bench::Embedded, |_| {}).await
    }

    async fn start_on(bench: Bench, configure: impl FnOnce(&mut World)) -> Self {
        let actions = Arc::<Actions>::default();
        let plain = Arc::clone(&actions);
        let mut world =
            World::build(bench, Setup::default(), move |input, _| Arc::clone(&plain).run_plain(input)).await;
        configure(&mut world);
        let handlers = FakeHandlers::new(actions.clone(), Arc::clone(&world.script), Arc::new(AtomicU8::new(1)));
        world.try_go_with(Arc::new(handlers)).await.expect("the worker starts");
        Self { world, actions }
    }

    /// Returns once the message's run has reached its first long wait.
    async fn begin(&self, id: &str, event_type: &str, actions: &str) {
        let before = *self.actions.runs.lock();
        self.world.send(vec![message(id, id, event_type, actions)]).await;
        until("the run has begun", async || *self.actions.runs.lock() > before).await;
        sleep(Duration::from_millis(50)).await;
    }

    async fn end(self) -> Vec<String> {
        self.world.end().await;
        self.actions.requests.lock().clone()
    }
}

async fn a_changed_request_gets_new_random_numbers() {
    let fixture = Fixture::start().await;
    fixture.begin("reader", INVOICE, "post:0 random get:token post:1000").await;
    fixture.begin("writer", INVOICE, "add:token").await;
    fixture.world.until_outcome("reader", Outcome::Completed).await;
    let last_run = *fixture.actions.runs.lock();
    let renewed = format!("reader/0 random={last_run} token=1");
    assert_eq!(fixture.end().await, ["reader/0", "reader/0 random=1 token=0", &renewed]);
}

async fn a_forced_cancellation_ends_the_wait_for_a_key() {
    let fixture = Fixture::start().await;
    fixture.begin("holder", INVOICE, "add:a post:8000").await;
    fixture.begin("waiter", ORDER, "add:a post:0").await;
    fixture.world.send(vec![message("waiter", "cancel", CANCEL_TYPE, r#"{"force":true}"#)]).await;
    fixture.world.until_outcome("cancel", Outcome::Completed).await;
    assert_ne!(fixture.world.outcome("holder").await, Some(Outcome::Completed));
    fixture.begin("next", INVOICE, "add:a post:0").await;
    fixture.world.until_outcome("next", Outcome::Completed).await;
    assert_eq!(fixture.end().await, ["holder/0 a=0", "next/0 a=1"]);
}

async fn a_host_that_is_alone_locks_keys_without_a_call_to_the_store() {
    let fixture = Fixture::start_on(Bench::Memory, |world| {
        world.endpoint.engine = Arc::new(SplitEngine::new(sprag_split::Parts {
            endpoint: ENDPOINT.into(),
            source: SOURCE.into(),
            transport: Arc::clone(&world.transport),
            store: Arc::clone(&world.store),
            expected: None,
            is_shared: true,
            external: Default::default(),
            endpoint_fence: Default::default(),
        }));
    })
    .await;
    let world = &fixture.world;
    let calls = || [Call::State, Call::Write].map(|call| world.memory().store.faults().calls(call));
    let mut costs = Vec::new();
    // On virtual time, all of these end before the host's first periodic call.
    for (id, actions) in [
        ("first", "add:a post:0"),
        ("no request", "add:b"),
        ("known key", "add:a post:0"),
        ("new key", "add:c post:0"),
        ("after the request", "post:0 add:d"),
    ] {
        let before = calls();
        fixture.begin(id, INVOICE, actions).await;
        let after = calls();
        assert_eq!(world.outcome(id).await, Some(Outcome::Completed));
        costs.push([after[0] - before[0], after[1] - before[1]]);
    }
    assert_eq!(costs[2..], [costs[1]; 3], "{costs:?}");
    assert_eq!(*fixture.actions.runs.lock(), 5, "no run is repeated");
    fixture.end().await;
}

async fn a_shutdown_ends_the_wait_for_a_key() {
    let fixture = Fixture::start().await;
    fixture.begin("holder", INVOICE, "add:a post:1000").await;
    fixture.begin("waiter", INVOICE, "add:a post:0").await;
    assert!(fixture.world.stop().await.is_empty());
    assert_eq!(*fixture.actions.requests.lock(), ["holder/0 a=0"]);
    fixture.world.go().await;
    fixture.world.until_outcome("waiter", Outcome::Completed).await;
    assert_eq!(fixture.end().await, ["holder/0 a=0", "waiter/0 a=1"]);
}

async fn a_shutdown_lets_a_run_that_has_sent_a_request_wait_for_its_key() {
    let fixture = Fixture::start().await;
    fixture.begin("holder", INVOICE, "add:a post:1000").await;
    fixture.begin("waiter", INVOICE, "post:0 add:a post:0").await;
    assert_eq!(fixture.end().await, ["holder/0 a=0", "waiter/0", "waiter/0 a=1"]);
}

async fn runs_that_lock_in_opposite_orders_both_finish() {
    let fixture = Fixture::start().await;
    fixture.begin("first", INVOICE, "add:a add:b post:0").await;
    fixture.begin("one", INVOICE, "add:a post:1000 add:b post:0").await;
    fixture.begin("other", INVOICE, "add:b post:1000 add:a post:0").await;
    fixture.world.until_outcomes(&["one", "other"], Outcome::Completed).await;
    assert_eq!(fixture.end().await.len(), 6, "only one of the two repeats its first request, with the new value");
}
