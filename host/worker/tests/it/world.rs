//! A host with scripted handlers on a bench.

use std::{
    future::Future,
    path::PathBuf,
    sync::{Arc, Weak, atomic::AtomicU64},
    time::Duration,
};

use parking_lot::Mutex;
use sprag_api::{Caller, EventAction, ReplayDeadLetters, SkipSession, mask::Masks, view};
use sprag_applications::{CallService, SendService};
use sprag_core::{
    action::{ActionKind, ActionState},
    circuit,
    effect::{HistoryKind, HistoryLine},
    ids::{ActionId, EntityName, MessageId, SequenceNumber, SessionId},
    message::{Body, Message},
    outcome::Outcome,
    retry::{Jitter, RetryPolicy, Schedule, Strategy},
    run::{End, UnitOfWork},
    seal::Seal,
    session_state::SessionState,
};
use sprag_embedded::Engine;
use sprag_runtime::RunInput;
use sprag_split::SplitEngine;
use sprag_store::{Store, query};
use sprag_testkit::{crash::CrashingEngine, faulty_store::FaultyStore};
use sprag_transport::{MessageBrowser as _, Part, Peeked, ReceivingTransport, SessionInfo};
use sprag_worker::{
    EndpointConfig, InboxConfig, Left, Stop, Worker, WorkerConfig,
    handlers::Handlers,
    limits::Limits,
    signal::{Counters, CountersByEndpoint},
};
use tokio::{sync::watch, task::JoinHandle, time::timeout};

pub(crate) use crate::bench::{Bench, on_every_bench, on_every_store, on_threads, simulated};
pub(crate) use crate::events::{event, event_of, fails};
pub(crate) use crate::script::*;
pub(crate) use crate::waiting::{HANG_GUARD, HOUR, soak_size, until, until_within};
use crate::{
    assembly,
    bench::{Behind, Memory, Parts, Served, parts},
    observed::ObservedEngine,
    round_proxy::RoundProxy,
    waiting::{is_time_virtual, poll, wait_limit},
};

/// What the endpoint reads.
pub(crate) const SOURCE: &str = "orders";
/// Where handlers send to.
pub(crate) const OUT: &str = "out";
pub(crate) const ENDPOINT: &str = "billing";

/// What the endpoint is like.
#[derive(Clone)]
pub(crate) struct Setup {
    pub(crate) sessions: bool,
    pub(crate) lock: Duration,
    /// The lock duration that the worker is told, if not the real one. It renews locks after a third of it.
    pub(crate) reported_lock: Option<Duration>,
    /// The one-way latency of the in-memory network to Service Bus.
    pub(crate) latency: Duration,
    pub(crate) deliveries: u32,
    /// The source's time to live.
    pub(crate) ttl: Option<Duration>,
    pub(crate) concurrency: usize,
    pub(crate) growth: Option<sprag_worker::admission::capacity::Growth>,
    pub(crate) retry: Option<RetryPolicy>,
    pub(crate) ready: bool,
    /// Who is told of outcomes.
    pub(crate) resolver: Option<&'static str>,
    /// The inbox has the mode `lease`, with leases of this length.
    pub(crate) lease: Option<Duration>,
    /// The inbox is in this other store. In memory only.
    pub(crate) inbox_in: Option<Arc<FaultyStore>>,
    pub(crate) circuit: Option<circuit::Settings>,
    pub(crate) limits: Limits,
    /// Limits are kept in the store, as they are for several hosts.
    pub(crate) shares_limits: bool,
    pub(crate) masks: Masks,
    /// The largest message that the source takes. On Service Bus only.
    pub(crate) max_message_size: u64,
    /// How long the inbox remembers, and how often what is older goes.
    pub(crate) remembers: InboxConfig,
    pub(crate) purges: bool,
    pub(crate) inbox: bool,
    pub(crate) runs_ahead: bool,
    /// The PostgreSQL engine connects through this.
    pub(crate) proxy: Option<RoundProxy>,
}

impl Default for Setup {
    fn default() -> Self {
        Self {
            sessions: true,
            // On real time, no lock may expire during a test.
            lock: Duration::from_secs(if is_time_virtual() { 30 } else { 300 }),
            reported_lock: None,
            latency: Duration::ZERO,
            deliveries: 10,
            ttl: None,
            concurrency: 8,
            growth: None,
            retry: None,
            ready: true,
            resolver: None,
            lease: None,
            inbox_in: None,
            circuit: None,
            limits: Limits::default(),
            shares_limits: false,
            masks: Masks::default(),
            max_message_size: 1 << 20,
            remembers: InboxConfig::default(),
            purges: true,
            inbox: true,
            runs_ahead: false,
            proxy: None,
        }
    }
}

/// So many runs in all, with a short pause between them.
pub(crate) fn retries(attempts: u32) -> Option<RetryPolicy> {
    let schedule = Schedule {
        strategy: Strategy::Fixed,
        base: Duration::from_millis(40),
        max: None,
        attempts,
        jitter: Jitter::None,
    };
    Some(RetryPolicy { schedule, on: vec![], rules: vec![] })
}

/// What a handler waits at until the test opens it.
#[derive(Clone)]
pub(crate) struct Gate(Arc<watch::Sender<bool>>);

impl Gate {
    pub(crate) fn new() -> Self {
        Self(Arc::new(watch::Sender::new(false)))
    }

    pub(crate) fn open(&self) {
        self.0.send_replace(true);
    }

    pub(crate) async fn pass(&self) {
        let mut open = self.0.subscribe();
        open.wait_for(|open| *open).await.expect("the gate lives as long as who waits at it");
    }
}

struct Running {
    stop: watch::Sender<bool>,
    task: JoinHandle<Vec<Left>>,
    /// Held by everything that belongs to the host: with the last of it the host is gone.
    alive: Weak<dyn Handlers>,
}

/// One host, its bench and all that happened.
pub(crate) struct World {
    pub(crate) transport: Arc<dyn ReceivingTransport>,
    pub(crate) store: Arc<dyn Store>,
    pub(crate) commits: CrashingEngine,
    pub(crate) observed: Arc<ObservedEngine>,
    pub(crate) script: Arc<Script>,
    pub(crate) counters: Arc<CountersByEndpoint>,
    pub(crate) seal: Seal,
    memory: Option<Memory>,
    engine: Option<Engine>,
    gateway: Option<Served>,
    behind: Option<Behind>,
    pub(crate) operations: sprag_api::Operations,
    pub(crate) sends: SendService,
    pub(crate) calls: CallService,
    pub(crate) endpoint: EndpointConfig,
    /// How long the next host waits for running handlers when it stops.
    pub(crate) grace: Duration,
    pub(crate) sinks: sprag_worker::Sinks,
    pub(crate) brokers: sprag_worker::Brokers,
    purges: bool,
    flight: PathBuf,
    running: Mutex<Option<Running>>,
    _dir: tempfile::TempDir,
}

impl World {
    /// A host that runs, whose handler ends at once as the closure says. The number is how often the event ran, this run included.
    pub(crate) async fn start(
        bench: Bench,
        setup: Setup,
        end: impl Fn(&RunInput, u32) -> End + Send + Sync + 'static,
    ) -> Self {
        Self::start_with(bench, setup, move |input, number| {
            let end = end(&input, number);
            async move { (end, UnitOfWork::default()) }
        })
        .await
    }

    /// A host that runs, with a handler that may wait and leave work behind.
    pub(crate) async fn start_with<F>(
        bench: Bench,
        setup: Setup,
        handle: impl Fn(RunInput, u32) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = (End, UnitOfWork)> + Send + 'static,
    {
        let world = Self::build(bench, setup, handle).await;
        world.go().await;
        world
    }

    /// The same, not yet running.
    pub(crate) async fn build<F>(
        bench: Bench,
        setup: Setup,
        handle: impl Fn(RunInput, u32) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = (End, UnitOfWork)> + Send + 'static,
    {
        let dir = tempfile::tempdir().expect("a temporary folder");
        let Parts { transport, store, atomic, memory, engine, gateway, behind } =
            parts(bench, &setup, dir.path()).await;
        let script = Script::new(&setup, handle);
        let inner = match atomic {
            Some(engine) => engine,
            None => Arc::new(SplitEngine::new(sprag_split::Parts {
                endpoint: ENDPOINT.into(),
                source: SOURCE.into(),
                transport: Arc::clone(&transport),
                store: Arc::clone(&store),
                expected: None,
                is_shared: bench == Bench::ServiceBus,
                external: Default::default(),
                endpoint_fence: Default::default(),
            })),
        };
        let observed = Arc::new(ObservedEngine::new(Arc::clone(&inner), bench, &setup));
        let commits = CrashingEngine::new(Arc::clone(&observed) as _);
        // The wrappers hide that the engine is shared, which changes the worker's round trips.
        let served = if setup.proxy.is_some() { inner } else { Arc::new(commits.clone()) as _ };
        let endpoint = EndpointConfig {
            sql: bench.sql().map(Into::into),
            ..assembly::endpoint(&setup, Arc::clone(&transport) as _, Arc::clone(&store), served)
        };
        let counters: Arc<CountersByEndpoint> = Arc::default();
        let operations = assembly::operations(&setup, &endpoint, &script, &counters);
        Self {
            transport,
            store,
            commits,
            observed,
            grace: HOUR,
            sinks: Default::default(),
            brokers: Default::default(),
            script,
            counters,
            purges: setup.purges,
            seal: assembly::seal(),
            memory,
            engine,
            gateway,
            behind,
            operations,
            sends: assembly::sends(&endpoint),
            calls: assembly::calls(&endpoint),
            endpoint,
            flight: dir.path().join("flight"),
            running: Mutex::default(),
            _dir: dir,
        }
    }

    pub(crate) fn memory(&self) -> &Memory {
        self.memory.as_ref().expect("the scenario is for the memory bench")
    }

    pub(crate) fn database(&self) -> &Behind {
        self.behind.as_ref().expect("the scenario is for a bench with a database")
    }

    /// The engine behind the broker, for what another one would do with it.
    pub(crate) fn engine(&self) -> &Engine {
        self.engine.as_ref().expect("the scenario has an engine")
    }

    /// Starts a host as a new process would.
    pub(crate) async fn go(&self) {
        self.try_go().await.expect("the worker starts");
    }

    /// The same, for a host that may be refused.
    pub(crate) async fn try_go(&self) -> Result<(), String> {
        self.try_go_with(Arc::new(Scripts(Arc::clone(&self.script)))).await
    }

    /// Starts a host with other handlers. The caller must keep no reference to them.
    pub(crate) async fn try_go_with(&self, handlers: Arc<dyn Handlers>) -> Result<(), String> {
        let (sender, stop) = Stop::new();
        let alive = Arc::downgrade(&handlers);
        let config = WorkerConfig {
            purges: self.purges,
            ..assembly::worker_config(self.endpoint.clone(), handlers, self.flight.clone(), Arc::clone(&self.counters))
        };
        let worker = Worker::build(config, stop).await.map_err(|error| error.to_string())?;
        let worker = worker.with_sinks(self.sinks.clone()).with_brokers(self.brokers.clone());
        let task = tokio::spawn(worker.run(self.grace));
        let before = self.running.lock().replace(Running { stop: sender, task, alive });
        assert!(before.is_none(), "one host at a time");
        Ok(())
    }

    /// Tells the host to stop, without waiting for it.
    pub(crate) fn tell_stop(&self) {
        self.running.lock().as_ref().expect("a host runs").stop.send_replace(true);
    }

    /// Stops the host and answers with what was left.
    pub(crate) async fn stop(&self) -> Vec<Left> {
        self.tell_stop();
        let Running { stop, task, alive } = self.running.lock().take().expect("a host runs");
        let left = timeout(wait_limit(), task).await.expect("the host ends").expect("the host does not panic");
        until("every task of the host is gone", async || alive.strong_count() == 0).await;
        drop(stop);
        if !left.is_empty() {
            self.expire_locks().await;
        }
        left
    }

    /// The host is gone from one moment to the next; what it held is free again.
    pub(crate) async fn kill(&self) {
        let running = self.running.lock().take().expect("a host runs");
        running.task.abort();
        assert!(running.task.await.is_err(), "it ran until now");
        until("every task of the host is gone", async || running.alive.strong_count() == 0).await;
        self.endpoint.engine.suspend().await;
        self.expire_locks().await;
    }

    /// Ends the locks of a host that is gone.
    async fn expire_locks(&self) {
        if let Some(memory) = &self.memory {
            memory.transport.lose_all();
        } else if let Some(engine) = &self.engine {
            self.observed.expire_locks(engine).await;
        } else {
            let expire = "UPDATE sprag_lane SET ready_at = 0 WHERE token IS NOT NULL";
            self.database().client().await.batch_execute(expire).await.expect("the leases can be changed");
        }
    }

    /// Puts all dead letters of the source back to work.
    pub(crate) async fn replay(&self) -> sprag_api::Result<u64> {
        self.operations.dead_letters.replay_dead_letters(all_dead_letters(), &operator()).await.map(|done| done.count)
    }

    pub(crate) async fn send(&self, messages: Vec<Message>) {
        self.transport.send(&SOURCE.into(), messages).await.expect("the messages are taken");
    }

    /// Sends events of one session, in this order.
    pub(crate) async fn send_events(&self, session: &str, events: &[&str]) {
        self.send(events.iter().map(|id| event(session, id)).collect()).await;
    }

    pub(crate) async fn row(&self, event: &str) -> Option<query::EventRow> {
        let rows = self.store.find_events(event).await.expect("the store answers");
        rows.into_iter().find(|row| row.outcome.event_id.as_str() == event)
    }

    pub(crate) async fn outcome(&self, event: &str) -> Option<Outcome> {
        self.row(event).await.map(|row| row.outcome.outcome)
    }

    pub(crate) async fn until_outcome(&self, event: &str, outcome: Outcome) {
        let mut last = None;
        let reached = poll(wait_limit(), async || {
            last = self.outcome(event).await;
            last == Some(outcome)
        });
        if !reached.await {
            panic!("{event} is {last:?}, not {outcome:?}: {}", self.describe().await);
        }
    }

    pub(crate) async fn until_outcomes(&self, events: &[&str], outcome: Outcome) {
        for event in events {
            self.until_outcome(event, outcome).await;
        }
    }

    /// The hang guard applies to each message, not to all together.
    pub(crate) async fn until_completed(&self, count: usize) {
        for n in 1..=count as u64 {
            until(&format!("{n} completed"), async || self.count(|counters| &counters.completed) >= n).await;
        }
    }

    /// The event as an operator sees it, once the search for its message has ended within the request's time limit.
    pub(crate) async fn detail(&self, event: &str) -> view::EventDetail {
        let mut detail = None;
        until("the search for the message ends", async || {
            let found = detail.insert(self.operations.events.event(event, None).await.expect("it is known"));
            found.why_no_message.as_ref().is_none_or(|why| !why.contains("not found within"))
        })
        .await;
        detail.expect("it was read")
    }

    pub(crate) async fn until_began(&self, event: &str, times: usize) {
        until(&format!("run {times} of {event}"), async || self.script.runs_of(event) >= times).await;
    }

    /// Nothing waits, nothing is scheduled, nothing is parked, and no session is held.
    pub(crate) async fn until_idle(&self) {
        if !poll(wait_limit(), async || self.is_idle().await).await {
            panic!("the host does not come to rest: {}", self.describe().await);
        }
    }

    /// Nothing more will happen by itself to a session that is blocked.
    pub(crate) async fn until_idle_but_blocked(&self, session: &str) {
        until("nothing more happens by itself", async || {
            let info = self.transport.describe(&SOURCE.into()).await.expect("the source is there");
            info.active + info.scheduled == 0
                && self.sessions().await.iter().all(|it| !it.locked)
                && self.state(session).await.block.is_some()
        })
        .await;
    }

    pub(crate) async fn until_released(&self, session: &str) {
        until("the session is given back", async || {
            self.sessions().await.iter().all(|it| it.session.as_str() != session || !it.locked)
        })
        .await;
    }

    pub(crate) async fn is_idle(&self) -> bool {
        let info = self.transport.describe(&SOURCE.into()).await.expect("the source is there");
        info.active + info.scheduled + info.parked == 0
            && (!info.requires_session || self.sessions().await.iter().all(|session| !session.locked))
    }

    pub(crate) async fn sessions(&self) -> Vec<SessionInfo> {
        self.transport.sessions(&SOURCE.into(), None, 1_000).await.expect("sessions are listed")
    }

    /// The state as the transport holds it. Only for sessions that something is in, or that are gone.
    pub(crate) async fn state(&self, session: &str) -> SessionState {
        SessionState::from_bytes(self.raw_state(session).await.as_deref()).expect("what the worker wrote can be read")
    }

    /// Where the store is in another place than the messages an outcome is seen some time before the session's state and its settlement are. Waits until no
    /// session is held.
    async fn come_to_rest(&self) {
        let transport: &dyn ReceivingTransport = match (&self.engine, &self.gateway) {
            (Some(engine), Some(_)) => engine,
            _ if self.memory.is_some() => &*self.transport,
            _ => return,
        };
        until("no session is held", async || {
            !transport.sessions(&SOURCE.into(), None, 1_000).await.is_ok_and(|all| all.iter().any(|info| info.locked))
        })
        .await;
    }

    pub(crate) async fn raw_state(&self, session: &str) -> Option<bytes::Bytes> {
        self.come_to_rest().await;
        self.raw_state_now(session).await
    }

    /// Does not wait for held sessions.
    pub(crate) async fn raw_state_now(&self, session: &str) -> Option<bytes::Bytes> {
        // Over AMQP the state of a session that is held is its holder's secret; the engine behind knows it.
        let sessions = match &self.engine {
            Some(engine) => engine.sessions(&SOURCE.into(), None, 1_000).await.expect("sessions are listed"),
            None => self.sessions().await,
        };
        let found = sessions.into_iter().find(|info| info.session == SessionId::from(session));
        found.and_then(|info| info.state)
    }

    pub(crate) async fn peek(&self, entity: &str, part: Part) -> Vec<Peeked> {
        let peeked = self.transport.peek(&EntityName::from(entity), part, None, SequenceNumber(0), 1_000).await;
        peeked.expect("peeking works")
    }

    pub(crate) async fn history(&self, event: &str) -> Vec<HistoryLine> {
        self.store.history(&ENDPOINT.into(), &event.into()).await.expect("the store answers")
    }

    pub(crate) async fn history_kinds(&self, event: &str) -> Vec<HistoryKind> {
        self.history(event).await.into_iter().map(|line| line.kind).collect()
    }

    /// Ids in the inbox that are of this event: its own and its stand-ins'.
    pub(crate) async fn is_recorded(&self, id: &str) -> bool {
        let (endpoint, message_id) = (Some(ENDPOINT.into()), Some(MessageId::from(id)));
        let filter = query::InboxFilter { endpoint, message_id, ..Default::default() };
        let rows = self.store.inbox(&filter, &query::Page::default()).await.expect("the store answers").items;
        rows.iter().any(|row| row.lease.is_none())
    }

    pub(crate) async fn act(&self, kind: ActionKind, event: &str) -> sprag_api::Result<view::Action> {
        self.wish(kind, event, None).await
    }

    /// Does not wait for held sessions.
    pub(crate) async fn act_now(&self, kind: ActionKind, event: &str) -> view::Action {
        self.operations.actions.act(wish_for(kind, event, None), &operator()).await.expect("the action is accepted")
    }

    /// As one request, which may be repeated.
    pub(crate) async fn act_with_key(
        &self,
        kind: ActionKind,
        event: &str,
        key: &str,
    ) -> sprag_api::Result<view::Action> {
        let caller = Caller { idempotency_key: Some(key.to_owned()), ..operator() };
        self.operations.actions.act(wish_for(kind, event, None), &caller).await
    }

    async fn wish(&self, kind: ActionKind, event: &str, body: Option<Body>) -> sprag_api::Result<view::Action> {
        self.come_to_rest().await;
        self.operations.actions.act(wish_for(kind, event, body), &operator()).await
    }

    /// Runs a resolved event again, as a new one; its body is not kept any more, so the operator gives it.
    pub(crate) async fn act_again(&self, event: &str) -> ActionState {
        let action = self
            .wish(ActionKind::Resubmit, event, Some(Body::Data(b"again"[..].into())))
            .await
            .expect("the wish is accepted");
        self.answered(action.id).await
    }

    /// Acts, and waits until the session's loop has answered.
    pub(crate) async fn act_and_wait(&self, kind: ActionKind, event: &str) -> ActionState {
        let action = match self.act(kind, event).await {
            Ok(action) => action,
            Err(error) => panic!("{kind:?} of {event}: {error}; {}", self.describe().await),
        };
        self.answered(action.id).await
    }

    pub(crate) async fn answered(&self, id: ActionId) -> ActionState {
        let mut state = ActionState::Open;
        let answered = poll(wait_limit(), async || {
            state = self.store.action(id).await.expect("the store answers").map_or(ActionState::Open, |it| it.state);
            state != ActionState::Open
        });
        if !answered.await {
            panic!("action {id} is not answered: {}", self.describe().await);
        }
        state
    }

    /// Asks for everything in the session to be skipped.
    pub(crate) async fn skip_session_soon(&self, session: &str) -> ActionId {
        let reason = "all of it".to_owned();
        let wish = SkipSession { endpoint: None, reason, dry_run: false, previewed: None };
        let skip = self
            .operations
            .sessions
            .skip_session(&session.into(), wish, &operator())
            .await
            .expect("the skip is accepted");
        skip.action.expect("it is not a dry run")
    }

    pub(crate) async fn skip_session(&self, session: &str) -> ActionState {
        let id = self.skip_session_soon(session).await;
        self.answered(id).await
    }

    pub(crate) fn count(&self, counter: impl Fn(&Counters) -> &AtomicU64) -> u64 {
        self.counters.sum(counter)
    }

    /// All that a failed wait may want to know.
    pub(crate) async fn describe(&self) -> String {
        let mut text = format!("runs {:?}\n", self.script.log.lock());
        let page = query::Page { after: None, limit: 1_000 };
        if let Ok(events) = self.store.events(&query::EventFilter::default(), &page).await {
            for row in events.items.iter().take(50) {
                let outcome = &row.outcome;
                text += &format!(
                    "{} {:?} attempts {} {:?} {:?}\n",
                    outcome.event_id, outcome.outcome, outcome.attempts, outcome.reason, outcome.error
                );
            }
        }
        for part in [Part::Active, Part::Scheduled, Part::Parked, Part::DeadLetters] {
            let peeked = self.transport.peek(&SOURCE.into(), part, None, SequenceNumber(0), 50).await;
            for message in peeked.unwrap_or_default() {
                let kind = message.message.message_type();
                text += &format!(
                    "{part:?} {} {:?} {kind:?} deliveries {}\n",
                    message.sequence, message.message.message_id, message.delivery_count
                );
            }
        }
        for session in self.transport.sessions(&SOURCE.into(), None, 20).await.unwrap_or_default() {
            let state = session.state.as_deref().map(String::from_utf8_lossy);
            text += &format!("session {} locked {} {state:?}\n", session.session, session.locked);
        }
        text
    }

    /// Ends the world: the host first, then the engine.
    pub(crate) async fn end(self) {
        if self.running.lock().is_some() {
            assert!(self.stop().await.is_empty(), "nothing is left running");
        }
        if let Some(gateway) = self.gateway {
            gateway.stop().await;
        }
        if let Some(engine) = &self.engine {
            engine.close().await;
        }
    }
}

/// With a body of its own it counts as a new event.
pub(crate) fn wish_for(kind: ActionKind, event: &str, body: Option<Body>) -> EventAction {
    let (event, reason, again) = (event.to_owned(), Some("told so".into()), body.is_some());
    EventAction {
        kind,
        event,
        endpoint: None,
        reason,
        body,
        headers: Default::default(),
        original: false,
        again,
        steps: Vec::new(),
        seen_attempts: None,
        seen_failure: None,
    }
}

pub(crate) fn operator() -> Caller {
    Caller { name: "ada".into(), ..Caller::default() }
}

pub(crate) fn all_dead_letters() -> ReplayDeadLetters {
    ReplayDeadLetters {
        entity: SOURCE.into(),
        sequence_numbers: Vec::new(),
        all: true,
        filter: Default::default(),
        dry_run: false,
        reason: None,
    }
}
