//! Once an erasure has begun or a lock is lost, the worker starts no run and writes nothing.

#![expect(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicI32, Ordering},
    },
    time::Duration,
};

use sprag_api::{
    CancelScheduled,
    erasure::{Forget, NotReached},
};
use sprag_core::{
    action::ActionKind,
    call,
    effect::HistoryKind,
    message::{Message, Value, property},
    outcome::Outcome,
    run::{End, StateWrite, UnitOfWork},
};
use sprag_engine::{Eraser, Selection};
use sprag_macros::async_trait;
use sprag_operations::{
    OperationsConfig,
    erasure::{ErasureConfig, Remnants},
};
use sprag_store::{
    Store,
    query::{EventFilter, Page},
};
use sprag_testkit::faulty_store::{Call, FaultyStore, Interceptor, Reply};
use sprag_transport::{Part, Settlement};
use sprag_worker::{EndpointConfig, Named, dead_letters, signal::Signals};

use crate::{
    assembly,
    bench::on_bench,
    limits::limits,
    outcomes::slow_retries,
    waiting::is_time_virtual,
    world::{
        Bench, ENDPOINT, Gate, HANG_GUARD, HOUR, SOURCE, STORE_FAILED, Setup, World, event, fails, on_every_bench,
        operator, until,
    },
};

macro_rules! on_both_engines {
    ($($name:ident)*) => {
        on_bench! { own_embedded Embedded: $($name)* }
        on_bench! { own_postgres PostgresEngine: $($name)* }
    };
}

on_both_engines! {
    fetched_and_batched_messages_do_not_run
    parked_messages_do_not_run
    a_message_that_waits_for_its_next_try_does_not_delay_the_erasure
    a_run_that_outlives_the_erasure_writes_nothing
    an_erased_dead_letter_is_not_tracked
    a_run_that_overlaps_an_erasure_of_state_stores_no_recording
    a_cancellation_that_an_erasure_overtakes_writes_nothing
}
on_bench! { slow_embedded Embedded:
    messages_that_a_limit_holds_back_do_not_run_and_leave_no_key
    a_resubmission_at_any_step_of_an_erasure_leaves_nothing
}
on_bench! { slow_postgres PostgresEngine in variants:
    messages_that_a_limit_holds_back_do_not_run_and_leave_no_key
    a_resubmission_at_any_step_of_an_erasure_leaves_nothing
}
on_every_bench! { a_run_that_lost_its_lock_adds_no_note }

const ADA: &str = "ada";

pub(crate) struct NoRemnants;

#[async_trait]
impl Remnants for NoRemnants {
    fn check_room(&self) -> sprag_api::Result<()> {
        Ok(())
    }

    async fn remove(&self) -> sprag_api::Result<()> {
        Ok(())
    }

    fn not_reached(&self) -> sprag_api::Result<Vec<NotReached>> {
        Ok(Vec::new())
    }
}

/// Holds one store call back while another operation runs.
struct Pause {
    kind: Call,
    /// The calls of that kind that pass first.
    passing: AtomicI32,
    reached: Gate,
    resumed: Gate,
}

impl Pause {
    fn before(kind: Call, passing: i32) -> Arc<Self> {
        Arc::new(Self { kind, passing: passing.into(), reached: Gate::new(), resumed: Gate::new() })
    }

    /// Returns false if `paused` has ended without making that call, so that `meanwhile` has not run.
    async fn run(&self, paused: impl Future<Output = ()>, meanwhile: impl Future<Output = ()>) -> bool {
        let mut paused = pin!(paused);
        tokio::select! {
            () = &mut paused => return false,
            () = self.reached.pass() => {}
        }
        meanwhile.await;
        self.resumed.open();
        paused.await;
        true
    }
}

#[async_trait]
impl Interceptor for Pause {
    async fn before(&self, call: Call) -> Result<Reply, sprag_store::Error> {
        if call == self.kind && self.passing.fetch_sub(1, Ordering::SeqCst) == 0 {
            self.reached.open();
            self.resumed.pass().await;
        }
        Ok(Reply::Deliver)
    }

    async fn after(&self) {}
}

/// Each run writes the state key of its event. The first run of an event named `slow…` waits for the gate.
struct Fixture {
    bench: Bench,
    setup: Setup,
    world: World,
    gate: Gate,
}

impl Fixture {
    async fn build(bench: Bench, setup: Setup) -> Self {
        let gate = Gate::new();
        let handler_gate = gate.clone();
        let world = World::build(bench, setup.clone(), move |input, number| {
            let gate = handler_gate.clone();
            async move {
                let key = input.event_id.to_string();
                if key.starts_with("slow") && number == 1 {
                    gate.pass().await;
                }
                let end = match key.rsplit('-').next().filter(|_| number == 1) {
                    Some("fails") => fails("personal"),
                    Some("transient") => End::transient("personal"),
                    Some("later") => End::Transient { text: "personal".into(), retry_after: Some(HOUR) },
                    Some("outage") => End::transient(STORE_FAILED),
                    _ => End::Done,
                };
                let writes = vec![StateWrite { key, value: Some("1".into()), ttl: None }];
                (end, UnitOfWork { writes, recording: Some("inputs".into()), ..UnitOfWork::default() })
            }
        });
        Self { bench, setup, world: world.await, gate }
    }

    /// On PostgreSQL, that of another host.
    async fn eraser(&self) -> Arc<dyn Eraser> {
        match self.bench {
            Bench::Embedded => Arc::new(self.world.engine().clone()),
            _ => Arc::new(self.world.database().open_engine().await),
        }
    }

    /// The first step of [`Self::forget`], which does not wait for handlers.
    async fn begin_erasure(&self) {
        let selection = Selection { sessions: [ADA.into()].into(), sources: vec![SOURCE.into()], ..Default::default() };
        self.eraser().await.erase_messages(&selection).await.unwrap();
    }

    /// Another host's view of the endpoint, whose store calls pass through `pause`.
    fn paused_endpoint(&self, pause: &Arc<Pause>) -> EndpointConfig {
        let store = FaultyStore::new(Arc::clone(&self.world.store)).with_interceptor(pause.clone());
        let store: Arc<dyn Store> = Arc::new(store);
        EndpointConfig { records: Named::new("main", Arc::clone(&store)), store, ..self.world.endpoint.clone() }
    }

    async fn forget(&self, state_prefixes: &[&str]) {
        self.forget_with(&self.world.endpoint, self.eraser().await, state_prefixes).await;
    }

    async fn forget_with(&self, endpoint: &EndpointConfig, queues: Arc<dyn Eraser>, state_prefixes: &[&str]) {
        let World { script, counters, .. } = &self.world;
        let limiter = endpoint.limiter.clone().filter(|_| !self.setup.shares_limits);
        let endpoint = EndpointConfig { limiter, ..endpoint.clone() };
        let config = ErasureConfig { queues, store: endpoint.records.clone(), remnants: Arc::new(NoRemnants) };
        let request = Forget {
            sessions: vec![ADA.into()],
            state_prefixes: state_prefixes.iter().map(ToString::to_string).collect(),
            reason: Some("requested".into()),
            all_endpoints: true,
            confirm: true,
            ..Forget::default()
        };
        let base = assembly::operations_config(&self.setup, &endpoint, script, counters);
        let operations = sprag_operations::build(OperationsConfig { erasure: Some(config), ..base });
        operations.erasure.forget(request, &operator()).await.unwrap();
    }

    /// The embedded broker's locks expire by themselves under [`unrenewed`].
    async fn expire_locks(&self) {
        if self.bench == Bench::PostgresEngine {
            let expire = "UPDATE sprag_lane SET ready_at = 0 WHERE token IS NOT NULL";
            self.world.database().client().await.batch_execute(expire).await.unwrap();
        }
    }

    async fn until_runs_failed(&self, count: usize) {
        let failed = || self.world.count(|it| &it.lock_lost) + self.world.count(|it| &it.store_errors);
        until("the runs have ended", async || failed() >= count as u64).await;
    }

    async fn has_key(&self, key: &str) -> bool {
        self.world.store.state_get(&ENDPOINT.into(), key).await.unwrap().is_some()
    }

    async fn events(&self) -> Vec<String> {
        let rows = self.world.store.events(&EventFilter::default(), &Page::default()).await.unwrap().items;
        rows.into_iter().map(|row| row.outcome.event_id.to_string()).collect()
    }

    /// The distinct events that have begun to run, once a later message of the erased session has completed.
    async fn runs(&self) -> Vec<String> {
        self.world.send_events(ADA, &["new"]).await;
        self.world.until_outcome("new", Outcome::Completed).await;
        let mut runs = self.world.script.began();
        runs.dedup();
        runs
    }
}

/// On virtual time, locks expire after 5 s because the worker does not renew them.
fn unrenewed(sessions: bool) -> Setup {
    let setup = Setup { sessions, reported_lock: Some(HOUR), ..Setup::default() };
    if is_time_virtual() { Setup { lock: Duration::from_secs(5), ..setup } } else { setup }
}

async fn fetched_and_batched_messages_do_not_run(bench: Bench) {
    for runs_ahead in [false, true] {
        let fixture = Fixture::build(bench, Setup { runs_ahead, ..Setup::default() }).await;
        let world = &fixture.world;
        world.send_events(ADA, &["first", "slow", "a", "b", "c", "d", "e"]).await;
        world.send(vec![Message { scheduled_for: Some(sprag_clock::now().after(HOUR)), ..event(ADA, "timed") }]).await;
        world.go().await;
        world.until_began("slow", 1).await;
        fixture.begin_erasure().await;
        fixture.gate.open();
        fixture.forget(&[]).await;

        assert!(!fixture.has_key("slow").await);
        assert_eq!(fixture.runs().await, ["first", "slow", "new"]);
        assert_eq!(fixture.events().await, ["new"]);
        world.until_idle().await;
        fixture.world.end().await;
    }
}

async fn parked_messages_do_not_run(bench: Bench) {
    let fixture = Fixture::build(bench, Setup::default()).await;
    let world = &fixture.world;
    world.go().await;
    world.send_events(ADA, &["it-fails", "slow", "a", "b"]).await;
    world.until_outcome("b", Outcome::Deferred).await;
    world.act_and_wait(ActionKind::Skip, "it-fails").await;
    world.until_began("slow", 1).await;
    fixture.begin_erasure().await;
    fixture.gate.open();
    fixture.forget(&[]).await;

    assert!(!fixture.has_key("slow").await);
    assert_eq!(fixture.runs().await, ["it-fails", "slow", "new"]);
    fixture.world.end().await;
}

/// Under a concurrency, the call waits in line with its claim. Under a slow rate it is deferred without one.
async fn messages_that_a_limit_holds_back_do_not_run_and_leave_no_key(bench: Bench) {
    let shares_limits = bench == Bench::PostgresEngine;
    let in_line = limits(None, None, Some(1));
    let deferred = limits(None, Some("1/h"), None);
    for (sessions, limits) in [(true, in_line.clone()), (false, in_line), (true, deferred.clone()), (false, deferred)] {
        let fixture = Fixture::build(bench, Setup { sessions, limits, shares_limits, ..Setup::default() }).await;
        let world = &fixture.world;
        let with_key = |mut message: Message| {
            message.set_property("tenant", Value::string("ada@example.org"));
            message
        };
        let mut call = Message { reply_to: Some("$caller".into()), ..with_key(event(ADA, "held")) };
        call.set_property(property::CALL, Value::string("fingerprint:nonce:m-held"));
        let limiter = world.endpoint.limiter.clone().unwrap();
        let stored_reports =
            async || world.store.state_scan(&"\u{1}limits".into(), "held/", None, 10).await.unwrap().len();
        world.go().await;
        world.send(vec![with_key(event("bob", "slow"))]).await;
        world.until_began("slow", 1).await;
        world.send(vec![call]).await;
        until("the call waits", async || limiter.local_report().waiting == 1).await;
        until("the key is shared", async || !shares_limits || stored_reports().await == 1).await;
        assert_eq!(fixture.has_key(&call::key("m-held")).await, !sessions);

        fixture.forget(&[]).await;
        assert_eq!(stored_reports().await, 0);
        assert_eq!(limiter.report().await.unwrap().held, []);
        assert!(!fixture.has_key(&call::key("m-held")).await);
        fixture.gate.open();
        assert_eq!(fixture.runs().await, ["slow", "new"]);
        fixture.world.end().await;
    }
}

async fn a_message_that_waits_for_its_next_try_does_not_delay_the_erasure(bench: Bench) {
    let fixture = Fixture::build(bench, Setup { sessions: false, ..Setup::default() }).await;
    fixture.world.go().await;
    fixture.world.send_events(ADA, &["try-later"]).await;
    until("the try is noted", async || !fixture.events().await.is_empty()).await;
    fixture.forget(&[]).await;
    assert_eq!(fixture.runs().await, ["try-later", "new"]);
    assert_eq!(fixture.events().await, ["new"]);
    fixture.world.end().await;
}

async fn a_run_that_outlives_the_erasure_writes_nothing(bench: Bench) {
    let all = ["slow-transient", "slow-outage", "slow-fails", "slow-succeeds"];
    for (sessions, events) in [(true, &all[..1]), (true, &all[3..]), (false, &all[..])] {
        let fixture = Fixture::build(bench, unrenewed(sessions)).await;
        fixture.world.go().await;
        fixture.world.send_events(ADA, events).await;
        until("all are running", async || fixture.world.script.began().len() == events.len()).await;
        fixture.begin_erasure().await;
        fixture.expire_locks().await;
        fixture.forget(&[]).await;
        fixture.gate.open();
        fixture.until_runs_failed(events.len()).await;
        // Stopping waits for the runs' writes.
        fixture.world.stop().await;

        assert_eq!(fixture.world.script.ended().len(), events.len());
        assert_eq!(fixture.events().await, [""; 0]);
        assert!(!fixture.has_key("slow-succeeds").await);
        fixture.world.end().await;
    }
}

async fn a_run_that_lost_its_lock_adds_no_note(bench: Bench) {
    for (sessions, id) in [(true, "slow-transient"), (false, "slow-transient"), (false, "slow-fails")] {
        let fixture = Fixture::build(bench, unrenewed(sessions)).await;
        let world = &fixture.world;
        world.go().await;
        world.send_events(ADA, &[id]).await;
        world.until_began(id, 1).await;
        fixture.expire_locks().await;
        world.until_outcome(id, Outcome::Completed).await;
        world.until_idle().await;
        fixture.gate.open();
        fixture.until_runs_failed(1).await;
        world.stop().await;
        assert_eq!(world.history_kinds(id).await, [HistoryKind::Run]);
        fixture.world.end().await;
    }
}

async fn an_erased_dead_letter_is_not_tracked(bench: Bench) {
    let fixture = Fixture::build(bench, Setup { sessions: false, ..Setup::default() }).await;
    let world = &fixture.world;
    for (session, id) in [(ADA, "erased"), ("bob", "kept")] {
        world.send_events(session, &[id]).await;
        let lock = world.transport.receive(&SOURCE.into(), 1, HANG_GUARD).await.unwrap()[0].lock;
        let expiry = Settlement::DeadLetter { reason: "TTLExpiredException".into(), description: String::new() };
        world.transport.settle(&SOURCE.into(), lock, expiry).await.unwrap();
    }
    let letters = world.peek(SOURCE, Part::DeadLetters).await;
    fixture.forget(&[]).await;
    for letter in letters {
        let signals = Signals::default();
        dead_letters::note(&world.endpoint, &world.seal, &signals, sprag_clock::now(), letter, false).await.unwrap();
    }
    assert_eq!(fixture.events().await, ["kept"]);
    fixture.world.end().await;
}

async fn a_run_that_overlaps_an_erasure_of_state_stores_no_recording(bench: Bench) {
    let fixture = Fixture::build(bench, Setup::default()).await;
    let world = &fixture.world;
    let has_recording = async |id: &str| {
        world.until_outcome(id, Outcome::Failed).await;
        world.store.recording(&ENDPOINT.into(), &id.into()).await.unwrap().is_some()
    };
    world.go().await;
    world.send_events("eve", &["early-fails"]).await;
    assert!(has_recording("early-fails").await);
    world.send_events("bob", &["slow-fails"]).await;
    world.until_began("slow-fails", 1).await;
    fixture.forget(&["ada/"]).await;
    fixture.gate.open();
    assert!(!has_recording("slow-fails").await);
    fixture.world.end().await;
}

async fn a_resubmission_at_any_step_of_an_erasure_leaves_nothing(bench: Bench) {
    let fixture = Fixture::build(bench, Setup::default()).await;
    let world = &fixture.world;
    let eraser = fixture.eraser().await;
    world.go().await;
    let mut accepted = 0;
    for step in 0.. {
        let id = format!("ada/{step}-fails");
        world.send_events(ADA, &[&id]).await;
        world.until_outcome(&id, Outcome::Failed).await;
        let pause = Pause::before(Call::Listing, step);
        let endpoint = fixture.paused_endpoint(&pause);
        let mut is_event_gone = false;
        let resubmit = async {
            match world.act(ActionKind::Resubmit, &id).await {
                Ok(_) => world.until_outcome(&id, Outcome::Completed).await,
                Err(sprag_api::Error::NotFound(_)) => is_event_gone = true,
                Err(error) => panic!("{error}"),
            }
        };
        assert!(pause.run(fixture.forget_with(&endpoint, Arc::clone(&eraser), &["ada/"]), resubmit).await);
        assert!(!fixture.has_key(&id).await, "step {step}");
        assert_eq!(fixture.events().await, [""; 0], "step {step}");
        assert_eq!(world.store.count_actions(&ADA.into(), &[]).await.unwrap(), 0, "step {step}");
        if is_event_gone {
            break;
        }
        accepted += 1;
    }
    assert!(accepted > 0);
    fixture.world.end().await;
}

async fn a_cancellation_that_an_erasure_overtakes_writes_nothing(bench: Bench) {
    let fixture = Fixture::build(bench, Setup { retry: slow_retries(), ..Setup::default() }).await;
    let world = &fixture.world;
    world.go().await;
    world.send_events(ADA, &["it-fails"]).await;
    world.until_outcome("it-fails", Outcome::Failed).await;
    let sequence_number = world.peek(SOURCE, Part::Scheduled).await[0].sequence;
    let pause = Pause::before(Call::Write, 0);
    let operations =
        assembly::operations(&fixture.setup, &fixture.paused_endpoint(&pause), &world.script, &world.counters);
    let cancel = async {
        let request = CancelScheduled { entity: SOURCE.into(), sequence_number, reason: None };
        operations.scheduled.cancel_scheduled(request, &operator()).await.unwrap();
    };
    assert!(pause.run(cancel, fixture.forget(&[])).await);
    assert_eq!(fixture.events().await, [""; 0]);
    assert_eq!(world.history("it-fails").await, []);
    fixture.world.end().await;
}
