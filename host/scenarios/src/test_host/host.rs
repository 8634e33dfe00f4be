//! The engine and the worker of one `TestHost`.

use std::{fs, mem::take, sync::Arc};

use sprag_clock::VirtualClock;
use sprag_core::{
    ids::{EventId, EventType},
    message::{Message, MessageType},
    outcome::Outcome,
    run::{End, Outgoing},
    time::Timestamp,
    workflow::{
        Workflow,
        control::{CallFailure, Control, FailedEvent, RejectedSignal, ReturnAddress},
        kind,
    },
};
use sprag_embedded::{Engine, Options};
use sprag_store::prelude::*;
use sprag_transport::MessageSender as _;
use sprag_worker::handlers::Handler as _;
use tempfile::TempDir;
use tokio::runtime::Runtime;

use super::{
    client::{Client, ENDPOINT},
    handler::Relay,
    pipe::Pipe,
    wire::{self, Action, Answer, CallReply, DeadSignal, Declarations, Output, Report, Request},
};
use crate::{
    Problem, Project,
    journal::{EndedRun, Journal, Probe},
    schedule::Schedule,
    simulator::{self, Simulator},
};

const PARKED: &str = "the message is parked behind a failed workflow of its session, and runs once that is resubmitted or \
                      cancelled";

pub(super) struct Host<'a> {
    project: &'a dyn Project,
    clock: VirtualClock,
    /// `None` while the host is closed.
    running: Option<(Simulator<'a>, Runtime)>,
    messenger: Messenger,
    directory: TempDir,
}

impl<'a> Host<'a> {
    pub(super) fn new(project: &'a dyn Project, pipe: Arc<Pipe>, declared: &Declarations) -> Result<Self, Problem> {
        let client = Arc::new(Client::new(pipe));
        let relay = Arc::new(Relay::new(Arc::clone(&client), declared));
        let directory = tempfile::Builder::new().prefix("sprag-test-").tempdir().map_err(Problem::error)?;
        let messenger = Messenger { client, relay, calls: Vec::new(), sent: 0 };
        Ok(Self { project, clock: VirtualClock::stopped(Timestamp(0), 0), running: None, messenger, directory })
    }

    pub(super) fn copy_from(&mut self, original: &mut Self) -> Result<(), Problem> {
        original.close();
        for entry in fs::read_dir(original.directory.path()).map_err(Problem::error)? {
            let entry = entry.map_err(Problem::error)?;
            if entry.path().is_file() {
                fs::copy(entry.path(), self.directory.path().join(entry.file_name())).map_err(Problem::error)?;
            }
        }
        self.messenger.calls.clone_from(&original.messenger.calls);
        self.messenger.sent = original.messenger.sent;
        self.messenger.client.starts.lock().clone_from(&original.messenger.client.starts.lock());
        Ok(())
    }

    pub(super) fn answer(&mut self, request: Request) -> Result<Report, Problem> {
        self.clock.set(Timestamp(request.now));
        let _injected = self.clock.clone().inject();
        *self.messenger.client.options.lock() = request.options;
        let running = self.running.take().map_or_else(|| self.open(), Ok)?;
        let (simulator, runtime) = self.running.insert(running);
        runtime.block_on(self.messenger.perform(simulator, request.action))
    }

    fn open(&self) -> Result<(Simulator<'a>, Runtime), Problem> {
        // Paused, so that no lock or timeout expires while a debugger has stopped the test.
        let runtime = self.clock.runtime().start_paused(true).build().map_err(Problem::error)?;
        let simulator = runtime.block_on(async {
            let options = Options { simulated: true, inline: true, ..Options::new(self.directory.path()) };
            let engine = Engine::open(options).map_err(Problem::error)?;
            self.project.prepare(&engine).await.map_err(Problem::error)?;
            let journal = Journal::default().into();
            let probe = Probe {
                schedule: Schedule::Baseline,
                journal,
                crashed: Default::default(),
                postgres: None,
                serials: None,
            };
            let relay = Arc::clone(&self.messenger.relay);
            Simulator::start(self.project, relay, engine, Arc::new(probe), self.clock.clone()).await
        })?;
        Ok((simulator, runtime))
    }

    /// Stops the worker and the engine. The next request starts them again.
    pub(super) fn close(&mut self) {
        let _injected = self.clock.clone().inject();
        self.messenger.client.engine.lock().take();
        if let Some((simulator, runtime)) = self.running.take() {
            runtime.block_on(simulator.stop());
        }
    }
}

impl Drop for Host<'_> {
    fn drop(&mut self) {
        self.close();
    }
}

/// Sends the messages of the test, its stubbed callees and its operator, and reports what follows.
struct Messenger {
    client: Arc<Client>,
    relay: Arc<Relay>,
    /// The calls that the stub has got.
    calls: Vec<ReturnAddress>,
    sent: u64,
}

impl Messenger {
    async fn perform(&mut self, simulator: &mut Simulator<'_>, action: Action) -> Result<Report, Problem> {
        simulator.forget_history();
        let mut delivered = None;
        match action {
            Action::Deliver(message) => {
                let id = self.next_id();
                delivered = Some(EventId::from(id.as_str()));
                self.send(message.into_engine_message(id)).await?;
            }
            Action::Answer { call, answer } => self.send_answer(call, answer).await?,
            Action::Resubmit(numbers) => self.resubmit(&numbers).await?,
            Action::Wake | Action::Scenario { .. } => {}
        }
        let mut report = Report::default();
        let mut runs = Vec::new();
        loop {
            report.wake_at = simulator.settle().await?.map(|due| due.0.max(sprag_clock::now().0 + 1));
            let mut ended = take(&mut simulator.probe.journal.lock().ended_runs);
            for run in &mut ended {
                self.report_bad_body(run).await?;
            }
            let outgoing = take(&mut simulator.probe.journal.lock().direct_messages);
            let sent_before = self.sent;
            self.skip_failed_deliveries(&ended).await?;
            self.call_stubs(outgoing, &mut report).await?;
            runs.extend(ended);
            if self.sent == sent_before {
                break;
            }
        }
        let workflows = self.client.read_workflows(&ENDPOINT.into()).await?;
        let own = runs.iter().rfind(|run| Some(&run.event_id) == delivered.as_ref());
        let result = match (own, &delivered) {
            (Some(run), _) => run.end.clone(),
            (None, Some(id)) if self.has_outcome(id, Outcome::Deferred).await? => {
                End::Transient { text: PARKED.to_owned(), retry_after: None }
            }
            (None, _) => End::Done,
        };
        let warnings = take(&mut simulator.probe.journal.lock().warnings);
        Ok(Report {
            warnings,
            result: result.into(),
            failure: runs.iter().find(|run| is_failure(run, &workflows)).map(|run| run.end.clone().into()),
            has_run: !runs.is_empty(),
            workflows: self.client.describe(&workflows),
            dead_signals: runs.iter().filter_map(|run| self.to_dead_signal(run)).collect(),
            ..report
        })
    }

    /// Replaces a dead letter by the failure that the worker has made of it.
    async fn report_bad_body(&self, run: &mut EndedRun) -> Result<(), Problem> {
        if let End::DeadLetter { reason, text } = &run.end
            && self.has_outcome(&run.event_id, Outcome::Failed).await?
        {
            run.end = End::failed(reason, text);
        }
        Ok(())
    }

    async fn has_outcome(&self, id: &EventId, outcome: Outcome) -> Result<bool, Problem> {
        let rows = self.client.engine()?.find_events(id.as_str()).await.map_err(Problem::error)?;
        Ok(rows.iter().any(|row| row.outcome.outcome == outcome))
    }

    /// The engine's ids are the server's own, so that a test can deliver one message id twice.
    fn next_id(&mut self) -> String {
        self.sent += 1;
        format!("test-{}", self.sent)
    }

    async fn send(&self, message: Message) -> Result<(), Problem> {
        self.client.engine()?.send(&ENDPOINT.into(), vec![message]).await.map(drop).map_err(Problem::error)
    }

    /// A start that fails is only the result of `deliver`, like a plain handler's failure. It does not block its session.
    async fn skip_failed_deliveries(&mut self, runs: &[EndedRun]) -> Result<(), Problem> {
        for run in runs.iter().filter(|run| !run.message.is_for_workflow() && matches!(run.end, End::Failed { .. })) {
            let Some(session) = &run.message.session_id else { continue };
            let event = FailedEvent { event_id: run.event_id.clone(), attempts: run.attempt };
            let id = self.next_id().into();
            self.send(event.skip(&Control::Dismiss, id, session, run.event_id.as_str(), &simulator::seal())).await?;
        }
        Ok(())
    }

    async fn call_stubs(&mut self, outgoing: Vec<Outgoing>, report: &mut Report) -> Result<(), Problem> {
        for Outgoing { entity, message } in outgoing.into_iter().filter(|it| it.entity.as_str() != ENDPOINT) {
            match Control::of(&message) {
                Some(Control::Call(address)) => {
                    let (_, session, event_type) = address.workflow();
                    let workflow = self.client.find_workflow(session, event_type);
                    self.calls.push(address);
                    let message = wire::Message::new(&message, message.event_type());
                    let call = Output::Call(wire::Call { workflow, entity: entity.to_string(), message });
                    self.client.pipe.set_live_instance(None);
                    if let Some(CallReply { answer: Some(answer) }) = self.client.pipe.exchange(&call) {
                        self.send_answer(self.calls.len() - 1, answer).await?;
                    }
                }
                Some(Control::Cancel { call }) => {
                    report.cancelled_calls.extend(self.calls.iter().rposition(|address| address.call() == call));
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// A stub's failure is final, because nobody can repair its callee.
    async fn send_answer(&mut self, call: usize, answer: Answer) -> Result<(), Problem> {
        let result = match answer {
            Answer::Returned(reply) => Ok(reply.map(Into::into)),
            Answer::Failed(problem) => {
                Err(CallFailure { data: problem.data.clone(), ..CallFailure::new(problem.into(), None) })
            }
        };
        let occasion = self.next_id();
        let address = self.calls.get(call).ok_or_else(|| Problem::error(format!("call {call} does not exist")))?;
        self.send(address.answer(result, &occasion).message).await
    }

    /// Sends the signed retry with which a calling workflow passes its resubmission on.
    async fn resubmit(&mut self, numbers: &[usize]) -> Result<(), Problem> {
        for workflow in self.client.read_workflows(&ENDPOINT.into()).await? {
            let number = self.client.find_workflow(&workflow.session, &workflow.event_type);
            if !number.is_some_and(|number| numbers.contains(&number)) {
                continue;
            }
            let no_failure = || Problem::error(format!("workflow {} has no failure to resubmit", workflow.event_type));
            let wake = workflow.wake.as_ref().filter(|_| workflow.is_running() && workflow.failure.is_some());
            let wake = wake.ok_or_else(no_failure)?.id.as_str();
            let rows = self.client.engine()?.find_events(wake).await.map_err(Problem::error)?;
            let row = rows.iter().find(|row| row.outcome.event_id.as_str() == wake).ok_or_else(no_failure)?;
            let has_caller = workflow.caller.is_some();
            let mark = Control::Wake { has_caller, limit_key: None, repair: None, is_requested: true, crashes: None };
            let mut retry =
                mark.message(self.next_id().into(), &workflow.session, row.outcome.event_type.as_str(), None);
            let event = FailedEvent { event_id: wake.into(), attempts: row.outcome.attempts };
            event.sign(&mut retry, MessageType::Retry, wake, event.attempts, &simulator::seal());
            self.send(retry).await?;
        }
        Ok(())
    }

    fn to_dead_signal(&self, run: &EndedRun) -> Option<DeadSignal> {
        let End::DeadLetter { reason, .. } = &run.end else { return None };
        let (workflow_type, event_type) = match RejectedSignal::of(&run.message) {
            Some(signal) => (signal.workflow, signal.event_type),
            None => (self.find_receiver(&run.message.event_type())?, run.message.event_type()),
        };
        Some(DeadSignal {
            workflow: self.client.find_workflow(run.message.session_id.as_ref()?, &workflow_type),
            workflow_type,
            message: wire::Message::new(&run.message, event_type),
            reason: reason.clone(),
        })
    }

    fn find_receiver(&self, signal: &EventType) -> Option<EventType> {
        self.relay.workflows().iter().find(|it| it.receives.contains(signal)).map(|it| it.event_type.clone())
    }
}

/// Whether a function has rejected a signal in this run, or has failed in a wake that its workflow still has.
fn is_failure(run: &EndedRun, workflows: &[Workflow]) -> bool {
    match &run.end {
        End::Failed { .. } | End::Transient { .. } => {
            workflows.iter().any(|workflow| workflow.is_running() && workflow.is_woken_by(run.event_id.as_str()))
        }
        End::DeadLetter { reason, .. } => run.message.is_for_workflow() && reason != kind::NOT_RECEIVED,
        End::Done | End::Discard { .. } | End::Handoff { .. } => false,
    }
}
