//! Performs the actions that a [`TurnRun`] chooses: it reads the store, and runs the function and its steps.

mod steps;

use std::{mem::take, sync::Arc};

use bytes::Bytes;
use sprag_core::{
    ids::EventType,
    message::Message,
    outcome::Failure,
    run::{End, TurnFailure, TurnReport, UnitOfWork},
    seal::Seal,
    time::Timestamp,
    workflow::{
        Action, CallAnswer, Document, Entry, Event, OperationId, Phase, Replayed, Resolution, StoredMessage, Trial,
        Trigger, Turn, TurnContext, TurnRun, Workflow, WorkflowStatus, control::Control, kind,
    },
};
use sprag_runtime::{RunInput, RunOutput, workflow::Moment};
use sprag_store::codec;
use tokio::time::Instant;
use tracing::warn;

use super::{
    error::WorkflowError,
    inputs,
    replay::{Instance, Purpose},
    services::WorkflowServices,
    warm::WarmInstances,
};
use crate::{handlers::RunSummary, input_backlog, state::Overlay, timers::not_run};

pub(super) struct Driver<'a> {
    services: &'a WorkflowServices,
    warm: &'a WarmInstances,
    pub(super) delivery: &'a RunInput,
    /// Its version is chosen by the first replay, unless it is set before.
    pub(super) summary: RunSummary,
    /// The session's workflows that have started, if this one has not.
    pub(super) started: Vec<EventType>,
    instance: Option<Instance>,
    needs_repair: bool,
    /// Cleared by a try that must commit at once.
    may_run_ahead: bool,
    /// The effects of the steps that have returned.
    unit: UnitOfWork,
    /// The size of those effects.
    bytes: usize,
    /// Holds the unit's writes from the first try ahead on, with the time of that try.
    overlay: Option<(Arc<Overlay>, Instant)>,
    recording: Option<Bytes>,
}

impl<'a> Driver<'a> {
    pub(super) fn new(
        services: &'a WorkflowServices,
        warm: &'a WarmInstances,
        delivery: &'a RunInput,
        summary: RunSummary,
        may_run_ahead: bool,
    ) -> Self {
        Self {
            services,
            warm,
            delivery,
            summary,
            started: Vec::new(),
            instance: None,
            needs_repair: false,
            may_run_ahead,
            unit: UnitOfWork::default(),
            bytes: 0,
            overlay: None,
            recording: None,
        }
    }

    pub(super) async fn run(mut self, turn: Turn, trigger: Trigger) -> (RunOutput, RunSummary) {
        let is_start = trigger == Trigger::Start;
        let workflow = turn.workflow();
        self.needs_repair = matches!(workflow.overall_status(), WorkflowStatus::Failed | WorkflowStatus::Failing);
        // For a start, an earlier attempt of this delivery may have left one.
        self.instance = self.warm.take(turn.key(), (!is_start).then_some(workflow)).await;
        let mut run = TurnRun::new(turn, trigger, self.delivery.event_id.clone());
        let mut output = match self.perform_actions(&mut run).await {
            Ok(None) => self.commit(run, is_start),
            Ok(Some(failed)) => failed,
            Err(_) if run.commits_despite_error() => self.commit(run, is_start),
            Err(error) => error.into_output(),
        };
        if let Some(instance) = self.instance.take() {
            instance.function.close().await;
        }
        output.unit.recording = self.recording;
        (output, self.summary)
    }

    /// Returns the result of a turn that must not commit.
    async fn perform_actions(&mut self, run: &mut TurnRun) -> Result<Option<RunOutput>, WorkflowError> {
        let services = self.services;
        let records = services.records();
        loop {
            let action = run.next_action(self);
            let workflow = run.turn().workflow();
            let event = match action {
                Action::Replay => Event::Replayed(Box::new(self.replay(workflow).await?)),
                Action::Resume { id, at, resolution } => self.resume(workflow, id, at, &resolution).await?,
                Action::TryStep(ticket) => self.try_step(run.turn(), ticket).await?,
                Action::ReadSignal(slot) => {
                    let signal = records.data(&workflow.signal_key(&slot)).await?;
                    Event::SignalRead(slot, signal)
                }
                Action::ReadAnswer { key } => Event::AnswerRead(records.data::<CallAnswer>(&key).await?.reply),
                Action::ReadJournal { position } => Event::JournalRead(records.journal_part(workflow, position).await?),
                Action::CheckInput { until } => {
                    let wake = self.delivery.event_id.as_str().into();
                    Event::InputChecked(input_backlog::check(&services.config, &workflow.session, &wake, until).await?)
                }
                Action::RouteCalls(calls) => {
                    let calls = Vec::from_iter(calls.iter().map(|(id, call)| (*id, call)));
                    Event::CallsRouted(services.route_calls(&workflow.session, &calls).await?.destinations)
                }
                Action::Trial { workflow, replacement } => {
                    Event::TrialEnded(self.trial(&workflow, replacement.as_ref()).await?)
                }
                Action::Commit => return Ok(None),
                Action::Fail(error, details) => return Ok(Some(failed(error.into(), details))),
            };
            let tried = if let Event::Tried { ticket, .. } = &event { Some(ticket.due.id) } else { None };
            run.handle(event, self);
            if let Some(id) = tried {
                self.note_retry(run.turn(), id);
            }
        }
    }

    fn commit(&mut self, run: TurnRun, is_start: bool) -> RunOutput {
        let is_only_start = is_start && !run.has_tried();
        let (turn, history) = run.into_turn();
        let key = turn.key().to_owned();
        let now = turn.now();
        let mut unit = take(&mut self.unit);
        if let Some((overlay, _)) = &self.overlay {
            // The reads that remain are those of a try that does not count.
            (_, unit.writes) = overlay.take();
        }
        let workflow = turn.finish(&mut unit);
        if let Some(history) = history.filter(|_| workflow.wake.as_ref().is_some_and(|wake| wake.at <= now))
            && let Some(instance) = self.instance.take_if(|it| it.function.can_continue() && it.function.park())
        {
            self.warm.keep(&key, &workflow, Instance { history, ..instance });
        }
        match workflow.phase {
            // As for a plain handler, a discarded start message leaves nothing behind.
            Phase::Failed(failure) if is_only_start => not_run(End::Discard { reason: failure.text }),
            _ => RunOutput { unit, ..not_run(End::Done) },
        }
    }

    async fn replay(&mut self, workflow: &Workflow) -> Result<Replayed, WorkflowError> {
        let earlier = self.instance.take();
        let (version, mut instance) = match self.summary.version.clone().zip(workflow.version.clone()) {
            Some((handler, version)) => {
                if let Some(instance) = earlier {
                    instance.function.close().await;
                }
                (version, self.services.replay_own(&*handler, workflow, self.delivery).await?)
            }
            None => {
                let loaded = self.services.load(workflow, earlier, self.needs_repair, self.delivery).await?;
                self.summary.digest = loaded.handler.digest();
                self.summary.version = Some(loaded.handler);
                (loaded.version, loaded.instance?)
            }
        };
        let replayed =
            Replayed { version, history: take(&mut instance.history), unrecorded: instance.unrecorded.take() };
        self.instance = Some(instance);
        Ok(replayed)
    }

    async fn trial(&mut self, workflow: &Workflow, replacement: Option<&(u64, Entry)>) -> Result<Trial, WorkflowError> {
        // Otherwise enough turns could each hold one place and wait for a second.
        if let Some(instance) = self.instance.take_if(|instance| !instance.function.park()) {
            instance.function.close().await;
        }
        let handler = self.summary.version.clone().ok_or_else(not_loaded)?;
        let Ok(instance) =
            self.services.replay_on(&*handler, workflow, self.delivery, Purpose::Check(replacement)).await?
        else {
            return Ok(Trial::Differs);
        };
        instance.function.close().await;
        Ok(Trial::Fits { history: Box::new(instance.history), unrecorded: instance.unrecorded })
    }

    async fn resume(
        &mut self,
        workflow: &Workflow,
        id: OperationId,
        at: Timestamp,
        resolution: &Resolution,
    ) -> Result<Event, WorkflowError> {
        if let Resolution::Received(signal) = resolution
            && !self.reports_attention()
            && workflow.has_later_receive(id, &signal.event_type)
        {
            warn!(
                endpoint = %self.delivery.endpoint,
                session = %workflow.session,
                signal = %signal.event_type,
                "a signal goes to the older of two open receives, which may have lost a race; rebuild the handler with \
                 `sprag build --update-sdk`"
            );
        }
        let formats = &self.services.config.formats;
        let resolution = resolution.convert(|signal| inputs::restore(signal, self.delivery, formats).map(Box::new))?;
        let instance = self.instance.as_mut().ok_or_else(not_loaded)?;
        let moment = Moment { input: Arc::clone(&instance.input), at, is_replay: false };
        Ok(Event::Responded(instance.function.resume(moment, id, resolution).await))
    }
}

impl TurnContext for Driver<'_> {
    fn seal(&self) -> &Seal {
        &self.services.seal
    }

    fn can_continue(&self) -> bool {
        self.instance.as_ref().is_some_and(|instance| instance.function.can_continue())
    }

    fn reports_attention(&self) -> bool {
        self.instance.as_ref().is_some_and(|instance| instance.function.reports_attention())
    }

    fn may_share_commit(&self, step: &str) -> bool {
        self.has_room() && self.step_name(step).is_some_and(|name| self.services.step_kinds.is_local(name))
    }

    fn has_started(&self, workflow: &EventType) -> bool {
        self.started.contains(workflow)
    }

    fn decode(&self, stored: &StoredMessage) -> Result<Message, Failure> {
        inputs::decode(stored, self.delivery).map_err(unreadable)
    }

    fn payload(&self, stored: &StoredMessage) -> Result<Bytes, Failure> {
        let input = inputs::restore(stored, self.delivery, &self.services.config.formats).map_err(unreadable)?;
        Ok(inputs::payload(&input).body.0)
    }

    fn with_payload(
        &self,
        stored: &StoredMessage,
        payload: Document,
        mark: &Control,
    ) -> Result<StoredMessage, Failure> {
        inputs::with_payload(stored, self.delivery, payload, mark).map_err(unreadable)
    }
}

fn failed(error: WorkflowError, details: TurnFailure) -> RunOutput {
    let mut output = error.into_output();
    output.unit.workflow = Some(Box::new(TurnReport { failure: Some(details), ..TurnReport::default() }));
    output
}

fn unreadable(error: codec::Error) -> Failure {
    Failure::new(kind::UNAVAILABLE, WorkflowError::from(error).to_string())
}

fn not_loaded() -> WorkflowError {
    Failure::new(kind::UNAVAILABLE, "the workflow's function is not loaded").into()
}
