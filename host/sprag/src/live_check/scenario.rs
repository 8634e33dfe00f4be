//! The steps of a live check. Each builds on the one before.

use std::{sync::Arc, time::Duration};

use sprag_api::{Caller, EventAction, Operations};
use sprag_assembly::hostfile;
use sprag_core::{
    action::ActionKind,
    ids::EntityName,
    message::{Body, Message},
    outcome::Outcome,
    retry::{Jitter, RetryPolicy, Schedule, Strategy},
    seal::Seal,
};
use sprag_endpoints::EndpointDirectory;
use sprag_operations::{OperationsConfig, Rates};
use sprag_store::query::EventRow;
use sprag_worker::{EndpointConfig, Keep, Left, Stop, Worker, WorkerConfig};
use tokio::{
    sync::watch,
    task::JoinHandle,
    time::{Instant, sleep},
};

use super::{
    interrupts::Interrupts,
    probe::{FAILED_ATTEMPTS, FAILING, Probe},
    report::{CheckReport, StepError},
    sandbox::CheckSandbox,
};

/// Long enough for a broker that activates scheduled messages late.
const STEP_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const SHUTDOWN_GRACE: Duration = Duration::from_secs(5);

const FIRST: &str = "first";
const PARKED: [&str; 2] = ["parked-1", "parked-2"];

#[derive(Clone, Copy)]
enum CheckStep {
    Send,
    Failure,
    Retry,
    Parking,
    Resubmit,
    Drain,
    Duplicate,
}

const STEPS: [(CheckStep, &str, &str); 7] = [
    (CheckStep::Send, "send", "a message was sent, received and completed"),
    (CheckStep::Failure, "failure", "a handler's failure was recorded"),
    (CheckStep::Retry, "retry", "the scheduled retry ran"),
    (CheckStep::Parking, "parking", "later messages were parked behind the failure"),
    (CheckStep::Resubmit, "resubmit", "the resubmitted event completed"),
    (CheckStep::Drain, "drain", "the parked messages ran in order"),
    (CheckStep::Duplicate, "duplicate", "a repeated message did not run"),
];

pub(super) struct Scenario {
    endpoint: EndpointConfig,
    entry: EntityName,
    has_sessions: bool,
    probe: Arc<Probe>,
    operations: Operations,
    stop: watch::Sender<bool>,
    worker: JoinHandle<Vec<Left>>,
}

impl Scenario {
    pub(super) async fn start(mut endpoint: EndpointConfig, sandbox: &CheckSandbox) -> Result<Self, StepError> {
        let schedule = Schedule {
            strategy: Strategy::Fixed,
            base: RETRY_DELAY,
            max: None,
            attempts: FAILED_ATTEMPTS,
            jitter: Jitter::None,
        };
        endpoint.retry = Some(RetryPolicy { schedule, on: Vec::new(), rules: Vec::new() });
        endpoint.inbox.get_or_insert_default();
        let probe = Arc::new(Probe::new());
        let config = WorkerConfig {
            membership: sprag_store::membership::Membership::generate(),
            endpoints: vec![endpoint.clone()],
            handlers: probe.clone(),
            flight: sandbox.directory().join("flight"),
            seal: Seal::new(hostfile::random_hex(32).as_bytes()),
            keep: Keep::default(),
            purges: false,
            signals: Default::default(),
            counters: Arc::default(),
        };
        let operations = sprag_operations::build(OperationsConfig::new(
            EndpointDirectory::new(config.endpoints.clone(), Vec::new()),
            probe.clone(),
            config.seal.clone(),
            config.signals.clone(),
            Arc::new(Rates::new(Arc::clone(&config.counters), sprag_clock::now())),
        ));
        let (stop, stopped) = Stop::new();
        let worker = tokio::spawn(Worker::build(config, stopped).await?.run(SHUTDOWN_GRACE));
        let entry = sandbox.entry().clone();
        let has_sessions = sandbox.has_sessions();
        Ok(Self { endpoint, entry, has_sessions, probe, operations, stop, worker })
    }

    /// Reports every step, then stops the worker.
    pub(super) async fn run(self, report: &mut CheckReport<'_>, interrupts: &Interrupts) {
        let mut has_failed = false;
        for (step, name, success) in STEPS {
            if has_failed {
                report.add("skipped", name, "an earlier step did not pass");
                continue;
            }
            if !self.has_sessions && matches!(step, CheckStep::Parking | CheckStep::Drain) {
                report.add("skipped", name, "the source has no sessions");
                continue;
            }
            let result = tokio::select! {
                biased;
                () = interrupts.wait_for(1) => Err("interrupted".into()),
                result = self.execute(step) => result,
            };
            has_failed = result.is_err();
            match result {
                Ok(()) => report.add("ok", name, success),
                Err(error) => report.add("error", name, &error.to_string()),
            }
        }
        self.stop.send_replace(true);
        if let Err(error) = self.worker.await {
            report.add("error", "cleanup", &format!("the worker failed: {error}"));
        }
    }

    async fn execute(&self, step: CheckStep) -> Result<(), StepError> {
        match step {
            CheckStep::Send => {
                self.send(&[FIRST]).await?;
                self.expect(FIRST, Outcome::Completed).await
            }
            CheckStep::Failure => {
                self.send(&[FAILING]).await?;
                self.wait_for(FAILING, "fail", |row| row.outcome.error.is_some()).await
            }
            CheckStep::Retry => {
                self.wait_for(FAILING, "be retried", |row| row.outcome.attempts == FAILED_ATTEMPTS).await
            }
            CheckStep::Parking => {
                self.send(&PARKED).await?;
                self.expect(PARKED[1], Outcome::Deferred).await
            }
            CheckStep::Resubmit => {
                self.resubmit().await?;
                self.expect(FAILING, Outcome::Completed).await
            }
            CheckStep::Drain => {
                self.expect(PARKED[1], Outcome::Completed).await?;
                let mut order = self.probe.successes();
                // A run is repeated if its commit fails.
                order.dedup();
                if order != [FIRST, FAILING, PARKED[0], PARKED[1]] {
                    return Err(format!("events ran out of order: {}", order.join(", ")).into());
                }
                Ok(())
            }
            CheckStep::Duplicate => {
                let runs = self.probe.successes().len();
                let has_run = || self.probe.successes().len() > runs;
                self.send(&[FIRST]).await?;
                self.wait_for(FIRST, "count a duplicate", |row| row.duplicates > 0 || has_run()).await?;
                if has_run() { Err("the duplicate ran the handler".into()) } else { Ok(()) }
            }
        }
    }

    async fn send(&self, ids: &[&str]) -> Result<(), StepError> {
        let messages = ids.iter().map(|&id| Message {
            message_id: Some(id.into()),
            session_id: self.has_sessions.then(|| "check".into()),
            subject: Some("SpragCheck".into()),
            body: Body::Data("{}".into()),
            ..Message::default()
        });
        self.endpoint.transport.send(&self.entry, messages.collect()).await?;
        Ok(())
    }

    async fn resubmit(&self) -> Result<(), StepError> {
        let action = EventAction::new(ActionKind::Resubmit, FAILING, &self.endpoint.name);
        let caller = Caller { name: "check".to_owned(), ..Caller::default() };
        self.operations.actions.act(action, &caller).await?;
        Ok(())
    }

    async fn expect(&self, id: &str, outcome: Outcome) -> Result<(), StepError> {
        self.wait_for(id, &format!("be {}", outcome.name()), |row| row.outcome.outcome == outcome).await
    }

    async fn wait_for(&self, id: &str, goal: &str, is_reached: impl Fn(&EventRow) -> bool) -> Result<(), StepError> {
        let deadline = Instant::now() + STEP_TIMEOUT;
        loop {
            let row = self.endpoint.store.find_events(id).await?.pop();
            if row.as_ref().is_some_and(&is_reached) {
                return Ok(());
            }
            if Instant::now() >= deadline {
                let state = row.as_ref().map_or("not recorded", |row| row.outcome.outcome.name());
                let error = row.and_then(|row| row.outcome.error).map(|error| format!(" ({})", error.text));
                let error = error.unwrap_or_default();
                return Err(format!("waited {STEP_TIMEOUT:?} for event {id:?} to {goal}; it is {state}{error}").into());
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}
