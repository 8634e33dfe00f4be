//! A host with one fake function, whose steps a test can break and hold.

use std::{
    collections::BTreeSet,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU8, AtomicUsize, Ordering},
    },
};

use bytes::Bytes;
use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::{Map, Value};
use sprag_api::call::{Answer, CALLER, CallState, OpenCall};
use sprag_core::{
    action::{ActionKind, ActionState},
    effect::{OutcomeWrite, StoreWrite},
    message::{Body, Message},
    outcome::{Failure, Outcome},
    run::{End, Outgoing, StateRead, StateWrite, UnitOfWork},
    workflow::{Definition, Ending, Phase, Workflow},
};
use sprag_macros::async_trait;
use sprag_runtime::{PendingRequest, RunInput, workflow::StepResult};
use sprag_store::query::{EventFilter, Page};
use sprag_transport::{Part, Peeked};
use sprag_worker::workflows::WorkflowRecords;
use tokio::sync::watch;

use crate::{
    fake_workflow::{Context, FakeHandlers, ORDER, Program, Raised, StepTry, document, effects, message, share_moves},
    world::{Bench, OUT, SOURCE, Setup, World, until},
};

/// The kind of a broken step's failure.
pub(super) const BROKEN: &str = "broken";
/// Stands for the plain handler among the steps, and is also its reply.
pub(super) const PLAIN: &str = "invoice";
/// A body that the plain handler dead-letters, and the reason that it gives.
pub(super) const POISON: &str = "poison";
/// While this step is broken, the plain handler discards its messages.
pub(super) const DISCARD: &str = "discard";
/// While this step is broken, the plain handler asks for another try in five seconds.
pub(super) const BUSY: &str = "busy";
/// While this step is broken, it is tried again.
pub(super) const UNREACHABLE: &str = "unreachable";

/// Steps whose names begin with this increment the state key of that name, after their request.
pub(super) const COUNTER: &str = "count";

/// Steps whose names begin with this have no effects.
pub(super) const VALUE: &str = "value";

/// Reads the counter before it can be held.
pub(super) const READ_THEN_WAIT: &str = "count, then wait";
/// Reads the counter before its request. List it as local, because it asks by itself whether it may send.
pub(super) const READ_THEN_REQUEST: &str = "count, then request";

async fn read_counter(input: &RunInput) -> (Bytes, StateRead) {
    let (value, version) =
        input.state.get(&input.endpoint, COUNTER).await.expect("the store answers").unwrap_or_default();
    (value, StateRead::Key { key: COUNTER.to_owned(), version })
}

fn counter_write(value: &[u8]) -> StateWrite {
    StateWrite { key: COUNTER.to_owned(), value: Some(Bytes::copy_from_slice(value)), ttl: None }
}

type Function = Box<dyn Fn(Context) -> BoxFuture<'static, Result<Ending, Raised>> + Send + Sync>;

/// A step publishes and returns its name.
struct Recorder {
    function: Function,
    starts: AtomicUsize,
    /// The version whose replays exceed a limit, with the kind of that failure.
    exceeded_limit: Mutex<Option<(u8, &'static str)>>,
    stopped_replays: AtomicUsize,
    max_checkpoints: AtomicUsize,
    setting: Mutex<Option<u8>>,
    /// The name and the key of each try.
    tries: Mutex<Vec<(String, String)>>,
    broken: Mutex<BTreeSet<String>>,
    breaks_repeats: AtomicBool,
    held: watch::Sender<BTreeSet<String>>,
    /// The steps that send no request.
    local: Mutex<BTreeSet<String>>,
    /// The steps whose messages go to a queue that does not exist.
    misdirected: Mutex<BTreeSet<String>>,
}

impl Recorder {
    async fn run(&self, name: &str, key: String, input: &RunInput) -> Result<UnitOfWork, Failure> {
        let is_repeat = self.tries.lock().iter().any(|(_, earlier)| *earlier == key);
        self.tries.lock().push((name.to_owned(), key));
        let reads_first = [READ_THEN_WAIT, READ_THEN_REQUEST].contains(&name);
        let early_count = if reads_first { Some(read_counter(input).await) } else { None };
        if let Some((_, read)) = early_count.as_ref().filter(|_| name == READ_THEN_REQUEST) {
            let request = PendingRequest { input, reads: std::slice::from_ref(read), is_repeatable: true };
            assert!(input.state.may_send_request(&request).await, "no other run has a lock");
        }
        let mut held = self.held.subscribe();
        held.wait_for(|held| !held.contains(name)).await.expect("the recorder has the sender");
        if self.broken.lock().contains(name) || (is_repeat && self.breaks_repeats.load(Ordering::SeqCst)) {
            return Err(Failure::new(BROKEN, name));
        }
        let mut unit = if name.starts_with(VALUE) { UnitOfWork::default() } else { effects(input, name) };
        if name.starts_with(COUNTER) {
            let (value, read) = match early_count {
                Some(found) => found,
                None => read_counter(input).await,
            };
            unit.reads.push(read);
            unit.writes.push(counter_write(&[&value, &b"+"[..]].concat()));
        }
        if self.misdirected.lock().contains(name) {
            unit.outgoing[0].entity = "nowhere".into();
        }
        Ok(unit)
    }

    async fn run_plain(self: Arc<Self>, input: RunInput) -> (End, UnitOfWork) {
        if input.message.body == Body::Data(POISON.into()) {
            return (End::DeadLetter { reason: POISON.to_owned(), text: String::new() }, UnitOfWork::default());
        }
        if self.broken.lock().contains(BUSY) {
            let retry_after = Some(std::time::Duration::from_secs(5));
            return (End::Transient { text: BUSY.to_owned(), retry_after }, UnitOfWork::default());
        }
        if self.broken.lock().contains(DISCARD) {
            return (End::Discard { reason: DISCARD.to_owned() }, UnitOfWork::default());
        }
        match self.run(PLAIN, input.source.clone(), &input).await {
            Ok(mut unit) => {
                let reply = Message { body: Body::Data(PLAIN.into()), ..Message::default() };
                unit.outgoing.push(Outgoing { entity: CALLER.into(), message: reply });
                (End::Done, unit)
            }
            Err(failure) => (End::Failed { failure, retry_after: None }, UnitOfWork::default()),
        }
    }
}

#[async_trait]
impl Program for Recorder {
    async fn function(&self, context: Context) -> Result<Ending, Raised> {
        self.starts.fetch_add(1, Ordering::SeqCst);
        (self.function)(context).await
    }

    fn setting(&self) -> Option<u8> {
        *self.setting.lock()
    }

    fn exceeded_limit(&self, context: &Context) -> Option<Failure> {
        let (_, kind) = self.exceeded_limit.lock().filter(|(version, _)| *version == context.version)?;
        self.stopped_replays.fetch_add(1, Ordering::SeqCst);
        Some(Failure::new(kind, "the host has stopped the function"))
    }

    fn max_checkpoints(&self) -> usize {
        self.max_checkpoints.load(Ordering::SeqCst)
    }

    fn is_local(&self, _: &Context, name: &str) -> bool {
        self.local.lock().contains(name)
    }

    async fn step(&self, step: StepTry) -> StepResult {
        match self.run(&step.name, step.key.clone(), &step.input).await {
            Ok(unit) => StepResult::Returned { value: Some(document(&step.name)), unit },
            Err(failure) if step.name == UNREACHABLE => StepResult::Error { text: failure.text, retry_after: None },
            Err(failure) => StepResult::Failed(failure.into()),
        }
    }
}

pub(super) struct Fixture {
    pub(super) world: World,
    recorder: Arc<Recorder>,
    serving: Arc<AtomicU8>,
    /// `None`: those of [`FakeHandlers::new`].
    definitions: Option<Vec<Definition>>,
}

impl Fixture {
    pub(super) async fn start<F>(bench: Bench, function: impl Fn(Context) -> F + Send + Sync + 'static) -> Self
    where
        F: Future<Output = Result<Ending, Raised>> + Send + 'static,
    {
        Self::start_with(bench, Setup::default(), function).await
    }

    pub(super) async fn start_with<F>(
        bench: Bench,
        setup: Setup,
        function: impl Fn(Context) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Ending, Raised>> + Send + 'static,
    {
        Self::build(bench, setup, None, Box::new(move |context| Box::pin(function(context)))).await
    }

    pub(super) async fn start_with_definitions<F>(
        definitions: Vec<Definition>,
        function: impl Fn(Context) -> F + Send + Sync + 'static,
    ) -> Self
    where
        F: Future<Output = Result<Ending, Raised>> + Send + 'static,
    {
        let function: Function = Box::new(move |context| Box::pin(function(context)));
        Self::build(Bench::Embedded, Setup::default(), Some(definitions), function).await
    }

    async fn build(bench: Bench, setup: Setup, definitions: Option<Vec<Definition>>, function: Function) -> Self {
        let recorder = Arc::new(Recorder {
            function,
            starts: AtomicUsize::new(0),
            exceeded_limit: Mutex::default(),
            stopped_replays: AtomicUsize::new(0),
            max_checkpoints: AtomicUsize::new(usize::MAX),
            setting: Mutex::default(),
            tries: Mutex::default(),
            broken: Mutex::default(),
            breaks_repeats: AtomicBool::new(false),
            held: watch::Sender::new(BTreeSet::new()),
            local: Mutex::default(),
            misdirected: Mutex::default(),
        });
        let plain = Arc::clone(&recorder);
        let world = World::build(bench, setup, move |input, _| Arc::clone(&plain).run_plain(input)).await;
        let fixture = Self { world, recorder, serving: Arc::new(AtomicU8::new(1)), definitions };
        fixture.start_host().await;
        fixture
    }

    pub(super) fn handlers(&self) -> FakeHandlers {
        let program = Arc::clone(&self.recorder);
        let plain = Arc::clone(&self.world.script);
        let serving = Arc::clone(&self.serving);
        match self.definitions.clone() {
            Some(own) => FakeHandlers::with_definitions(program, plain, own, move |_| serving.load(Ordering::SeqCst)),
            None => FakeHandlers::new(program, plain, serving),
        }
    }

    pub(super) async fn start_host(&self) {
        self.world.try_go_with(Arc::new(self.handlers())).await.expect("the worker starts");
    }

    /// Switches to a version, with a shared move that does not replay the `skipped` sessions.
    pub(super) async fn deploy(&self, version: u8, skipped: &[&str]) {
        self.serving.store(version, Ordering::SeqCst);
        share_moves(&self.world.endpoint, &self.handlers(), version, skipped).await.expect("the store answers");
    }

    pub(super) fn set_setting(&self, value: u8) {
        *self.recorder.setting.lock() = Some(value);
    }

    /// Makes the replays of a version fail with this kind. `None` ends that.
    pub(super) fn limit_replays(&self, limit: Option<(u8, &'static str)>) {
        *self.recorder.exceeded_limit.lock() = limit;
    }

    pub(super) fn stopped_replays(&self) -> usize {
        self.recorder.stopped_replays.load(Ordering::SeqCst)
    }

    /// How many checkpoints one instance of the function has room for.
    pub(super) fn limit_checkpoints(&self, count: usize) {
        self.recorder.max_checkpoints.store(count, Ordering::SeqCst);
    }

    /// The step fails until it is repaired.
    pub(super) fn break_step(&self, name: &str) {
        self.recorder.broken.lock().insert(name.to_owned());
    }

    /// Every step fails from its second try on.
    pub(super) fn break_repeats(&self) {
        self.recorder.breaks_repeats.store(true, Ordering::SeqCst);
    }

    pub(super) fn repair_step(&self, name: &str) {
        self.recorder.broken.lock().remove(name);
    }

    /// From now on, only these steps send no request.
    pub(super) fn set_local_steps(&self, names: &[&str]) {
        *self.recorder.local.lock() = names.iter().map(|name| (*name).to_owned()).collect();
    }

    /// The engine refuses a commit that includes this step.
    pub(super) fn misdirect_step(&self, name: &str) {
        self.recorder.misdirected.lock().insert(name.to_owned());
    }

    /// The step's tries begin, and then wait until it is released.
    pub(super) fn hold_step(&self, name: &str) {
        self.recorder.held.send_if_modified(|held| held.insert(name.to_owned()));
    }

    pub(super) fn release_step(&self, name: &str) {
        self.recorder.held.send_if_modified(|held| held.remove(name));
    }

    /// The tries of held steps that have been neither released nor aborted.
    pub(super) fn held_tries(&self) -> usize {
        self.recorder.held.receiver_count()
    }

    /// How many instances of the function have started, including replays.
    pub(super) fn starts(&self) -> usize {
        self.recorder.starts.load(Ordering::SeqCst)
    }

    pub(super) fn tries(&self) -> Vec<String> {
        self.recorder.tries.lock().iter().map(|(name, _)| name.clone()).collect()
    }

    /// The key of each try.
    pub(super) fn keys(&self) -> Vec<String> {
        self.recorder.tries.lock().iter().map(|(_, key)| key.clone()).collect()
    }

    pub(super) fn distinct_keys(&self) -> usize {
        self.recorder.tries.lock().iter().map(|(_, key)| key).collect::<BTreeSet<_>>().len()
    }

    pub(super) async fn counter(&self) -> usize {
        let found = self.world.store.state_get(&self.world.endpoint.name, COUNTER).await.expect("the store answers");
        found.map_or(0, |found| found.value.len())
    }

    /// Writes without a lock, as an operator does.
    pub(super) async fn set_counter(&self, count: usize) {
        let unit = UnitOfWork { writes: vec![counter_write("+".repeat(count).as_bytes())], ..UnitOfWork::default() };
        let write = StoreWrite { unit, ..StoreWrite::default() };
        self.world.store.write(&self.world.endpoint.name, write).await.expect("the store answers");
    }

    /// The names of the steps that have committed.
    pub(super) async fn published(&self) -> Vec<String> {
        let name = |peeked: &Peeked| match &peeked.message.body {
            Body::Data(body) => String::from_utf8_lossy(body).into_owned(),
            _ => panic!("steps publish only data"),
        };
        self.world.peek(OUT, Part::Active).await.iter().map(name).collect()
    }

    pub(super) async fn send(&self, session: &str, id: &str, event_type: &str, body: &str) {
        self.world.send(vec![message(session, id, event_type, body)]).await;
    }

    /// Starts an order by a call, whose id is the session.
    pub(super) async fn call(&self, session: &str, body: &str) -> Box<dyn OpenCall> {
        let start = message(session, session, ORDER, body);
        self.world.calls.call(&SOURCE.into(), None, &|_| true, start, None).await.expect("the call is accepted")
    }

    pub(super) async fn resubmit(&self, event: &OutcomeWrite) {
        let state = self.world.act_and_wait(ActionKind::Resubmit, event.event_id.as_str()).await;
        assert!(matches!(state, ActionState::Applied { .. }), "{state:?}");
    }

    /// A test has at most one workflow in each session.
    pub(super) async fn workflow(&self, session: &str) -> Option<Workflow> {
        let records = WorkflowRecords(&self.world.endpoint).of_session(&session.into()).await;
        records.expect("the store answers").pop()?.workflow
    }

    /// Changes the JSON of the session's records, to the form in which an earlier release has stored them.
    pub(super) async fn rewrite_records(&self, session: &str, change: impl Fn(&mut Map<String, Value>)) {
        let config = &self.world.endpoint;
        let mut unit = UnitOfWork::default();
        for stored in WorkflowRecords(config).of_session(&session.into()).await.expect("the store answers") {
            let Ok(Value::Object(mut record)) = serde_json::to_value(stored.workflow) else {
                panic!("it is an object")
            };
            change(&mut record);
            let value = Some(Value::Object(record).to_string().into());
            unit.writes.push(StateWrite { key: stored.key, value, ttl: None });
        }
        config
            .store
            .write(&config.name, StoreWrite { unit, ..StoreWrite::default() })
            .await
            .expect("the store answers");
    }

    pub(super) async fn until_workflow(&self, session: &str, holds: impl Fn(&Workflow) -> bool) -> Workflow {
        let mut found = None;
        until(&format!("the workflow of {session} reaches the expected state"), async || {
            found = self.workflow(session).await.filter(&holds);
            found.is_some()
        })
        .await;
        found.expect("it was read")
    }

    pub(super) async fn until_waiting(&self, session: &str, operation: &str) -> Workflow {
        self.until_workflow(session, |workflow| workflow.waiting_for().iter().any(|name| name == operation)).await
    }

    pub(super) async fn until_ended(&self, session: &str) -> Phase {
        let has_ended = |workflow: &Workflow| !matches!(workflow.phase, Phase::NotStarted | Phase::Running);
        self.until_workflow(session, has_ended).await.phase
    }

    /// Each delivery is one event.
    pub(super) async fn count_events(&self, session: &str) -> usize {
        let filter = EventFilter { session: Some(session.into()), ..EventFilter::default() };
        self.world.store.events(&filter, &Page::default()).await.expect("the store answers").items.len()
    }

    /// Waits for an event of the session that has this outcome.
    pub(super) async fn until_event(&self, session: &str, outcome: Outcome) -> OutcomeWrite {
        let filter = EventFilter { session: Some(session.into()), outcomes: vec![outcome], ..EventFilter::default() };
        let mut found = None;
        until(&format!("an event of {session} is {}", outcome.name()), async || {
            found = self.world.store.events(&filter, &Page::default()).await.expect("the store answers").items.pop();
            found.is_some()
        })
        .await;
        found.expect("it was read").outcome
    }
}

pub(super) fn completed(result: &str) -> Phase {
    Phase::Completed(Some(document(result)))
}

pub(super) fn error_kind(event: &OutcomeWrite) -> &str {
    &event.error.as_ref().expect("the event has an error").kind
}

/// The caller's reply or failure, which must not be repairable. Call it after the workflow's end.
pub(super) async fn final_answer(mut call: Box<dyn OpenCall>) -> Result<String, Failure> {
    let mut answer = None;
    until("the caller has its final answer", async || {
        answer = match call.state().await.expect("the call is known") {
            CallState::Answered(Answer::Completed(reply)) => {
                Some(Ok(String::from_utf8_lossy(&reply.unwrap_or_default().body).into_owned()))
            }
            CallState::Answered(Answer::Failed { failure, outcome }) => outcome.is_final().then_some(Err(failure)),
            CallState::Waiting(_) => None,
        };
        answer.is_some()
    })
    .await;
    answer.expect("it was read")
}
