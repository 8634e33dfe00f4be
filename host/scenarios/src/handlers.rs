//! Wraps the project's handlers: virtual time, seeded randomness, stubbed HTTP, and crashes during a run.

use std::{sync::Arc, time::Duration};

use sprag_core::{
    ids::{Digest, EndpointName, EventId, EventType, HandlerName},
    message::Message,
    run::End,
    sql::{Mode, Rows, Statement, StatementError},
    time::Timestamp,
    workflow::Definition,
};
use sprag_embedded::Engine;
use sprag_macros::async_trait;
use sprag_replay::stub::Stub;
use sprag_runtime::{
    Environment, Isolation, Registry, RunInput, RunOutput, RunSql,
    recording::{HttpError, HttpRequest, HttpResponse},
    workflow::WorkflowFunction,
};
use sprag_worker::handlers::{Handler, Handlers, Registered, Resolved, RunObserver};
use tokio::sync::watch;

use crate::{
    Problem,
    file::Scenario,
    journal::{EndedRun, Probe},
    schedule::Schedule,
    service_stub::ServiceStub,
};

/// How far the clock of a run that crashes is from that of its repeat. This exposes keys derived from the time.
const CRASH_SKEW: Duration = Duration::from_secs(1);

/// The project's handlers with the scenario's configuration values and read-only folders.
pub(crate) fn configure(project: &Registry, scenario: &Scenario) -> Result<Arc<Registry>, Problem> {
    let handlers = project.handlers();
    let names: Vec<&str> = handlers.iter().map(|handler| handler.name().as_str()).collect();
    let mut configured = scenario.given.config.keys().chain(scenario.given.env.keys());
    configured.try_for_each(|name| scenario.check_name("handler", name, &names))?;
    let services = project.services();
    let names: Vec<&str> = services.iter().map(|service| service.name().as_str()).collect();
    for stub in &scenario.services {
        if names.is_empty() {
            return Err(scenario.error(stub, "no handler of the project has `service = true`"));
        }
        stub.get_ref().handler.iter().try_for_each(|name| scenario.check_name("service", name, &names))?;
    }
    let registry = Registry::new(project.endpoints());
    services.iter().for_each(|service| registry.insert_service(Arc::clone(service)));
    for handler in handlers.iter().filter(|handler| !handler.is_service()) {
        let mut values = handler.config().clone();
        if let Some(given) = scenario.given.config.get(handler.name().as_str()) {
            values.config.get_or_insert_default().extend(given.iter().map(|(key, value)| (key.clone(), value.text())));
        }
        let configured = handler.reconfigure(values).and_then(|handler| handler.sandboxed());
        configured.and_then(|handler| registry.insert(handler)).map_err(Problem::error)?;
    }
    Ok(registry)
}

/// Supplies the worker's handlers.
pub(crate) trait HandlerSource: Send + Sync {
    /// Precedes each start of the worker.
    fn restart(&self, engine: &Engine) -> Result<(), Problem>;

    fn handlers(&self) -> Box<dyn Handlers>;
}

impl HandlerSource for Arc<Registry> {
    /// Drops reusable instances, as the start of a host does.
    fn restart(&self, _: &Engine) -> Result<(), Problem> {
        let is_reused =
            |it: &&Arc<sprag_runtime::Handler>| !it.is_service() && it.config().isolation != Isolation::Message;
        for handler in Registry::handlers(self).iter().filter(is_reused) {
            handler.sandboxed().and_then(|fresh| self.insert(fresh)).map_err(Problem::error)?;
        }
        Ok(())
    }

    fn handlers(&self) -> Box<dyn Handlers> {
        Box::new(Registered(Arc::clone(self)))
    }
}

pub(crate) struct ProbedHandlers {
    inner: Box<dyn Handlers>,
    probe: Arc<Probe>,
}

impl ProbedHandlers {
    pub(crate) fn new(inner: Box<dyn Handlers>, probe: Arc<Probe>) -> Self {
        Self { inner, probe }
    }
}

#[async_trait]
impl Handlers for ProbedHandlers {
    fn resolve(&self, endpoint: &EndpointName, names: &[EventType]) -> Resolved {
        match self.inner.resolve(endpoint, names) {
            Resolved::Handler(inner) => {
                Resolved::Handler(Arc::new(ProbedHandler { inner, probe: Arc::clone(&self.probe) }))
            }
            other => other,
        }
    }

    fn is_ready(&self, endpoint: &EndpointName) -> bool {
        self.inner.is_ready(endpoint)
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.inner.changes()
    }

    fn stored_workflows(&self, endpoint: &EndpointName) -> Option<Arc<[Definition]>> {
        let mut definitions = Vec::new();
        for event_type in self.inner.event_types(endpoint) {
            if let Resolved::Handler(handler) = self.inner.resolve(endpoint, std::slice::from_ref(&event_type)) {
                definitions.extend(handler.workflows().iter().filter(|it| it.event_type == event_type).cloned());
            }
        }
        (!definitions.is_empty()).then(|| definitions.into())
    }

    async fn observe_turn(&self, handler: &HandlerName, input: &mut RunInput) -> Option<Box<dyn RunObserver>> {
        Some(ProbedRun::begin(&self.probe, handler, input).await)
    }
}

struct ProbedHandler {
    inner: Arc<dyn Handler>,
    probe: Arc<Probe>,
}

#[async_trait]
impl Handler for ProbedHandler {
    fn name(&self) -> &HandlerName {
        self.inner.name()
    }

    fn digest(&self) -> Digest {
        self.inner.digest()
    }

    fn workflows(&self) -> &[Definition] {
        self.inner.workflows()
    }

    fn workflow_function(&self) -> Option<Box<dyn WorkflowFunction>> {
        self.inner.workflow_function()
    }

    async fn run(&self, mut input: RunInput) -> RunOutput {
        let postgres = self.probe.postgres.as_ref();
        if input.is_query() {
            return match postgres {
                Some(postgres) => postgres.run_query(&*self.inner, input).await,
                None => self.inner.run(input).await,
            };
        }
        let run = ProbedRun::begin(&self.probe, self.name(), &mut input).await;
        let stated = self.inner.service().and_then(|service| {
            let result = self.probe.journal.lock().services.answer(self.name(), &input)?;
            Some((service, result))
        });
        let output = match stated {
            Some((service, result)) => service.apply(input, &result, None, Duration::ZERO),
            None => self.inner.run(input).await,
        };
        run.finish(&output.end).await;
        output
    }
}

/// A handler's run or a workflow's turn.
struct ProbedRun {
    environment: Arc<RunEnvironment>,
    message: Arc<Message>,
    event_id: EventId,
    attempt: u32,
    label: String,
    /// As they were before the run.
    stubs: (Vec<Stub>, Vec<ServiceStub>),
    sequences: Option<String>,
}

impl ProbedRun {
    async fn begin(probe: &Arc<Probe>, handler: &HandlerName, input: &mut RunInput) -> Box<Self> {
        let postgres = probe.postgres.as_ref();
        // Scenario files may expect the ids of published messages.
        input.id_seed = None;
        let label = format!("{handler} on {} (attempt {})", input.event_type, input.attempt);
        let environment = Arc::new(RunEnvironment::begin(probe, input, &label));
        input.environment = Some(Arc::clone(&environment) as _);
        input.sql = input.sql.take().map(|inner| {
            let inner = postgres.map_or_else(|| Arc::clone(&inner), |postgres| postgres.redirect(Arc::clone(&inner)));
            Arc::new(ProbedSql { inner, probe: Arc::clone(probe) }) as _
        });
        let stubs = {
            let journal = probe.journal.lock();
            (journal.http.stubs.clone(), journal.services.stubs.clone())
        };
        if let Some(serials) = probe.serials.as_ref().filter(|_| environment.crash_after.is_some()) {
            serials.save().await;
        }
        let sequences = match postgres {
            Some(postgres) => postgres.begin_run(environment.crash_after.is_some()).await,
            None => None,
        };
        let message = Arc::clone(&input.message);
        let event_id = input.event_id.clone();
        Box::new(Self { environment, message, event_id, attempt: input.attempt, label, stubs, sequences })
    }
}

#[async_trait]
impl RunObserver for ProbedRun {
    async fn finish(self: Box<Self>, end: &End) {
        let Self { environment, message, event_id, attempt, label, stubs, sequences } = *self;
        let probe = &environment.probe;
        if let Some((postgres, sequences)) = probe.postgres.as_ref().zip(sequences) {
            postgres.undo_run(&sequences).await;
        }
        if environment.crash_after.is_some() {
            // The repeat gets the same responses, so that it continues the scenario as it was written.
            probe.journal.lock().http.stubs = stubs.0;
            probe.journal.lock().services.stubs = stubs.1;
            probe.crash().await;
        }
        let mut journal = probe.journal.lock();
        journal.trace.push(format!("  {}", describe(end)));
        journal.ended_runs.push(EndedRun { message, event_id, attempt, end: end.clone() });
        let (run, requests) = (journal.runs, journal.http.requests.len() - environment.earlier_requests);
        for requests in 1..requests {
            let when = format!("after HTTP request {requests} of {label}");
            journal.add_crash_point(Schedule::CrashInRun { run, requests }, &when);
        }
        journal.add_crash_point(Schedule::CrashInRun { run, requests }, &format!("before the commit of {label}"));
    }
}

fn describe(end: &End) -> String {
    match end {
        End::Done => "done".to_owned(),
        End::Discard { reason } => format!("discarded: {reason}"),
        End::Handoff { reason, .. } => format!("handoff: {reason}"),
        End::Transient { text, .. } => format!("transient: {text}"),
        End::Failed { failure, .. } => format!("failed: {}: {}", failure.kind, failure.text),
        End::DeadLetter { reason, text } => format!("dead-lettered: {reason}: {text}"),
    }
}

/// A run that survives has the baseline's seed and time, so a random id that commits with the message is no
/// difference. Only the run that crashes gets others, and only effects that outlive it can reveal them.
struct RunEnvironment {
    probe: Arc<Probe>,
    now: Timestamp,
    seed: Digest,
    earlier_requests: usize,
    /// The number of requests that this run sends before it crashes.
    crash_after: Option<usize>,
}

impl RunEnvironment {
    fn begin(probe: &Arc<Probe>, input: &RunInput, label: &str) -> Self {
        let mut journal = probe.journal.lock();
        journal.runs += 1;
        journal.open_sql.clear();
        journal.note(&format!("run {label}"));
        let crash_after = match probe.schedule {
            Schedule::CrashInRun { run, requests } if run == journal.runs => Some(requests),
            _ => None,
        };
        let event = (input.endpoint.clone(), input.event_id.clone());
        let attempts = journal.attempts.entry(event.clone()).or_default();
        *attempts += u32::from(crash_after.is_none());
        let seed = Digest::of(format!("{}\0{}\0{attempts}\0{}", event.0, event.1, crash_after.is_some()).as_bytes());
        journal.touched.push(event);
        let now = sprag_clock::now().after(crash_after.map_or(Duration::ZERO, |_| CRASH_SKEW));
        Self { probe: Arc::clone(probe), now, seed, earlier_requests: journal.http.requests.len(), crash_after }
    }
}

/// A query never crashes, and does not count as a run.
pub(crate) fn query_environment(probe: &Arc<Probe>, step: usize) -> Arc<dyn Environment> {
    let (now, seed) = (sprag_clock::now(), Digest::of(&step.to_le_bytes()));
    let earlier_requests = probe.journal.lock().http.requests.len();
    Arc::new(RunEnvironment { probe: Arc::clone(probe), now, seed, earlier_requests, crash_after: None })
}

impl Environment for RunEnvironment {
    fn now(&self) -> Duration {
        self.now.since(Timestamp(0))
    }

    fn seed(&self) -> [u8; 32] {
        self.seed.0
    }

    fn http(&self, request: &HttpRequest) -> Result<HttpResponse, HttpError> {
        let mut journal = self.probe.journal.lock();
        if self.crash_after == Some(journal.http.requests.len() - self.earlier_requests) {
            return Err(HttpError::Refused);
        }
        let response = journal.http.respond(request);
        let status =
            response.as_ref().map_or_else(|error| format!("{error:?}"), |response| response.status.to_string());
        journal.trace.push(format!("  {} {}: {status}", request.method, request.url));
        response
    }

    fn log(&self, level: &'static str, text: &str) {
        self.probe.journal.lock().trace.push(format!("  {level}: {text}"));
    }

    fn warn(&self, text: &str) {
        self.probe.journal.lock().warnings.insert(text.to_owned());
    }
}

struct ProbedSql {
    inner: Arc<dyn RunSql>,
    probe: Arc<Probe>,
}

#[async_trait]
impl RunSql for ProbedSql {
    fn database(&self) -> &str {
        self.inner.database()
    }

    async fn statement(&self, statement: Statement) -> Result<Rows, StatementError> {
        if statement.mode != Mode::Settings {
            self.probe.journal.lock().open_sql.push(statement.clone());
        }
        self.inner.statement(statement).await
    }

    async fn roll_back(&self) {
        self.probe.journal.lock().open_sql.clear();
        self.inner.roll_back().await;
    }
}
