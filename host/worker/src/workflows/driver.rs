//! Runs a function through one turn: takes due operations from the agenda, and tries its steps.
//!
//! Only a wake's first try may have outside effects. `run_ahead` has the tries that share its commit, or a start's.

mod run_ahead;

use std::{collections::BTreeMap, sync::Arc};

use bytes::Bytes;
use serde::de::DeserializeOwned;
use sprag_core::{
    ids::EventType,
    outcome::Failure,
    run::{End, StateRead, UnitOfWork},
    time::Timestamp,
    workflow::{
        CallAnswer, Command, Document, Due, Ending, FAILING_TRIES, Operation, Resolution, Source, StoredMessage, Turn,
        kind,
    },
};
use sprag_runtime::{
    RunInput,
    workflow::{Moment, StepResult},
};
use tokio::time::Instant;
use tracing::warn;

use super::{
    error::WorkflowError,
    inputs, publishing, records,
    replay::{Instance, Replayed, calls_in},
    services::WorkflowServices,
    step_kinds::{StepName, TryKind},
};
use crate::{
    handlers::{Handler, TriedStep},
    shared_commit,
};

/// A turn commits after this many outcomes, so that a busy function does not hold its session.
const MAX_OUTCOMES: usize = 1_000;

/// What began the turn.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    Start,
    Wake,
    /// An operator has resubmitted a wake.
    Resubmission,
}

pub(super) struct Driver<'a> {
    services: &'a WorkflowServices,
    handler: &'a dyn Handler,
    delivery: &'a RunInput,
    trigger: Trigger,
    pub(super) turn: Turn,
    pub(super) instance: Instance,
    /// Whether steps may be tried before the turn has committed. Cleared by a try that must commit at once.
    pub(super) may_run_ahead: bool,
    /// The effects of the steps that have returned.
    pub(super) unit: UnitOfWork,
    /// Set once the turn has recorded a try, which must not be lost if the function fails afterwards. The error is
    /// that of a try that may be repeated.
    pub(super) tried: Option<Result<(), String>>,
    /// The last can be a try that the turn does not record.
    pub(super) steps: Vec<TriedStep>,
    pub(super) recording: Option<Bytes>,
    /// The instance has seen something that the journal does not have, so the turn ends.
    pub(super) is_spent: bool,
    /// The oldest kept signal of each awaited type, with its key.
    signals: BTreeMap<EventType, (String, StoredMessage)>,
}

struct StepRun {
    result: StepResult,
    began: Timestamp,
    kind: TryKind,
}

impl<'a> Driver<'a> {
    pub(super) fn new(
        services: &'a WorkflowServices,
        handler: &'a dyn Handler,
        delivery: &'a RunInput,
        trigger: Trigger,
        turn: Turn,
        instance: Instance,
    ) -> Self {
        Self {
            services,
            handler,
            delivery,
            trigger,
            turn,
            instance,
            may_run_ahead: false,
            unit: UnitOfWork::default(),
            tried: None,
            steps: Vec::new(),
            recording: None,
            is_spent: false,
            signals: BTreeMap::new(),
        }
    }

    /// After an error, nothing of the turn may commit. Timers count up to `horizon`.
    pub(super) async fn run(
        &mut self,
        unrecorded: Option<Vec<Command>>,
        horizon: Timestamp,
    ) -> Result<(), WorkflowError> {
        let Err(error) = self.advance(unrecorded, horizon).await else { return Ok(()) };
        self.is_spent = true;
        // Whatever has failed is still due, so the next wake meets the same error with nothing to lose.
        if self.tried.is_some() { Ok(()) } else { Err(error) }
    }

    async fn advance(&mut self, unrecorded: Option<Vec<Command>>, horizon: Timestamp) -> Result<(), WorkflowError> {
        if let Some(commands) = unrecorded {
            self.turn.check(&commands, None)?;
            self.accept(None, commands).await?;
        }
        let mut may_try = self.trigger != Trigger::Start;
        for _ in 0..MAX_OUTCOMES {
            if self.is_spent || !self.instance.function.can_continue() {
                break;
            }
            self.read_signals().await?;
            let arrival =
                |event_type: &EventType| self.signals.get(event_type).map_or(horizon, |(_, it)| it.enqueued_at);
            let Some(due) = self.turn.workflow().next_due(horizon, arrival) else { break };
            if due.source == Source::Answer && self.turn.is_repairable(due.id) {
                self.offer_repairable_failures().await?;
            } else if !due.is_step() {
                self.resolve(&due).await?;
            } else if std::mem::take(&mut may_try) {
                self.try_step(&due).await?;
            } else {
                // A wait that follows is left to the next wake, which sees the messages that have arrived meanwhile.
                return self.run_ahead().await;
            }
        }
        Ok(())
    }

    async fn read_signals(&mut self) -> Result<(), WorkflowError> {
        for (event_type, key) in self.turn.workflow().awaited_signals() {
            if self.signals.get(&event_type).is_none_or(|(known, _)| *known != key) {
                let signal = self.read(&key).await?;
                self.signals.insert(event_type, (key, signal));
            }
        }
        Ok(())
    }

    async fn read<T: DeserializeOwned>(&mut self, key: &str) -> Result<T, WorkflowError> {
        match self.turn.written(key) {
            Some(value) => records::parse(key, value),
            None => self.services.records().data(key).await,
        }
    }

    fn step_input(&self, due: &Due) -> RunInput {
        let workflow = self.turn.workflow();
        let attempt = workflow.next_try(due.id);
        RunInput {
            attempt,
            delivery_count: attempt,
            id_seed: Some(workflow.step_seed(due.id)),
            trace: self.delivery.trace.clone().or_else(|| self.delivery.message.trace()),
            record_success: self.delivery.record_success,
            ..RunInput::clone(&self.instance.input)
        }
    }

    fn step_name(&self, due: &Due) -> StepName {
        let workflow = self.turn.workflow();
        let name = workflow.operations.get(&due.id).map_or("", |operation| &operation.name);
        StepName::new(self.handler.digest(), &workflow.event_type, name)
    }

    /// Runs a step's code. The workflow does not change, except for its time.
    async fn run_step(&mut self, due: &Due, input: RunInput) -> StepRun {
        let key = self.turn.workflow().step_key(due.id);
        self.turn.advance_to(self.services.now(self.delivery));
        let began = self.turn.now();
        let mut result = self.instance.function.run_step(input, began, due.id, key).await;
        self.turn.advance_to(self.services.now(self.delivery));
        let mut is_local = self.instance.function.was_try_local();
        if let StepResult::Returned { unit, .. } = &mut result {
            // The stored progress lacks the steps that have not committed.
            let is_own_record = |read: &StateRead| matches!(read, StateRead::Key { key, .. } if key == self.turn.key());
            is_local &= !unit.reads.iter().any(is_own_record);
            let config = &self.services.config;
            let start = &self.instance.input;
            if let Err(failure) = publishing::finish_step_messages(config, unit, start, self.delivery, self.turn.now())
            {
                result = StepResult::Failed(failure);
            }
        }
        let kind = if !is_local {
            TryKind::Outside
        } else if self.turn.now().since(began) >= shared_commit::MAX_AGE {
            TryKind::Slow
        } else {
            TryKind::Local
        };
        self.services.step_kinds.record_try(self.step_name(due), kind);
        StepRun { result, began, kind }
    }

    /// Records a step's result, and passes it to the function.
    async fn finish_step(&mut self, due: &Due, value: Option<Document>) -> Result<(), WorkflowError> {
        self.tried = Some(Ok(()));
        self.turn.record(due, Resolution::Returned(value.clone()));
        if self.instance.function.can_continue() {
            let commands = self.offer(due, &Resolution::Returned(value)).await?;
            self.accept(None, commands).await?;
        }
        Ok(())
    }

    async fn try_step(&mut self, due: &Due) -> Result<(), WorkflowError> {
        let StepRun { result, began, kind } = self.run_step(due, self.step_input(due)).await;
        self.recording = self.instance.function.take_recording();
        let has_returned = matches!(result, StepResult::Returned { .. });
        // A later step's conflict or crash would repeat this one's requests.
        self.may_run_ahead &= kind == TryKind::Local && has_returned;
        if !has_returned && let Some(sql) = &self.delivery.sql {
            sql.roll_back().await;
        }
        self.note_try(due, began, result.error(), false);
        match result {
            StepResult::Returned { value, unit } => {
                self.unit = unit;
                self.finish_step(due, value).await
            }
            StepResult::Failed(failure) => self.fail_step(due, self.turn.step_failure(due.id, &failure)).await,
            StepResult::Error { text, retry_after } => match self.turn.retry_step(due.id, began, &text, retry_after) {
                Ok(()) => {
                    self.note_retry(due, text);
                    Ok(())
                }
                Err(failure) => {
                    self.fail_step(due, failure).await?;
                    self.tried = Some(Err(text));
                    Ok(())
                }
            },
            StepResult::Interrupted { text, store_failed } => Err(WorkflowError::Interrupted { text, store_failed }),
        }
    }

    fn note_try(&mut self, due: &Due, began: Timestamp, error: Option<String>, is_ahead: bool) {
        self.turn.note_try(due.id, began, self.delivery.event_id.clone(), error.as_deref());
        let workflow = self.turn.workflow();
        self.steps.extend(workflow.operations.get(&due.id).map(|operation| TriedStep {
            workflow: workflow.event_type.clone(),
            name: operation.name.clone(),
            number: workflow.next_try(due.id),
            took: self.turn.now().since(began),
            ended: Instant::now(),
            is_ahead,
            error,
            retry_in: None,
        }));
    }

    fn note_retry(&mut self, due: &Due, error: String) {
        let workflow = self.turn.workflow();
        if let Some(step) = self.steps.last_mut() {
            step.retry_in = workflow.next_try_at(due.id).map(|at| at.since(self.turn.now()));
            // Later tries are logged as failures once they have committed.
            if self.delivery.environment.is_none() && step.number < FAILING_TRIES {
                warn!(
                    endpoint = %self.delivery.endpoint,
                    session = %workflow.session,
                    workflow = %workflow.event_type,
                    operation = step.name,
                    attempt = step.number,
                    error,
                    "a step has failed, and will be tried again"
                );
            }
        }
        self.tried = Some(Err(error));
    }

    /// The failure is recorded only if the function handles it, so that a resubmission tries the step again.
    async fn fail_step(&mut self, due: &Due, failure: Failure) -> Result<(), WorkflowError> {
        if !self.instance.function.can_continue() {
            // Otherwise enough turns could each hold one place and wait for a second.
            self.instance.function.park();
            let Replayed { instance, .. } =
                self.services.replay_own(self.handler, self.turn.workflow(), self.delivery).await?;
            std::mem::replace(&mut self.instance, instance).function.close().await;
        }
        let resolution = Resolution::Failed(failure);
        let commands = self.offer(due, &resolution).await?;
        self.accept(Some((due, resolution)), commands).await?;
        self.tried = Some(Ok(()));
        Ok(())
    }

    /// Ends an operation that is not a step's try.
    async fn resolve(&mut self, due: &Due) -> Result<(), WorkflowError> {
        let resolution = self.resolution_of(due).await?;
        match self.offer(due, &resolution).await {
            Ok(commands) => self.accept(Some((due, resolution)), commands).await,
            Err(error) => self.recover(due, &resolution, error).await,
        }
    }

    /// Finds out what the function would do about the calls that have failed so far. None of them is recorded.
    async fn offer_repairable_failures(&mut self) -> Result<(), WorkflowError> {
        self.is_spent = true;
        let failures = self.turn.workflow().repairable_failures();
        for due in &failures {
            let resolution = self.resolution_of(due).await?;
            let mut commands = match self.offer(due, &resolution).await {
                Ok(commands) => commands,
                Err(error) => return self.recover(due, &resolution, error).await,
            };
            if !Command::take_unawaited(&mut commands, due.id) {
                self.turn.dismiss(due.id, &self.services.seal);
                return Ok(());
            }
        }
        for due in failures {
            self.turn.postpone(due.id);
        }
        Ok(())
    }

    async fn resolution_of(&mut self, due: &Due) -> Result<Resolution, WorkflowError> {
        Ok(match &due.source {
            Source::Signal(event_type) => match self.signals.get(event_type) {
                Some((_, signal)) => Resolution::Received(signal.clone()),
                None => return Err(WorkflowError::Missing(format!("of the signal {event_type}"))),
            },
            Source::Answer => match self.turn.call_resolution(due.id) {
                Ok(failed) => failed,
                Err(key) => Resolution::Returned(self.read::<CallAnswer>(&key).await?.reply),
            },
            Source::Cancellation => Resolution::Cancelled(self.turn.cancellation_reason()),
            Source::Timer | Source::FirstTry | Source::Retry => Resolution::Elapsed,
        })
    }

    /// Continues without an outcome that the function has failed on, where the workflow can wait for a better one.
    async fn recover(&mut self, due: &Due, resolution: &Resolution, error: WorkflowError) -> Result<(), WorkflowError> {
        let WorkflowError::Function(failed) = &error else { return Err(error) };
        let is_requested = self.trigger == Trigger::Resubmission || self.turn.is_answered_before_resubmission(due.id);
        let is_resubmitted = is_requested && !matches!(failed.end, End::Transient { .. });
        match (resolution, &failed.end) {
            (Resolution::Received(signal), End::DeadLetter { reason, text }) => {
                let input = inputs::restore(signal, self.delivery, &self.services.config.formats)?;
                self.turn.reject_signal(signal, &inputs::payload(&input), Failure::new(reason, text));
            }
            (Resolution::Failed(_), _) if is_resubmitted && self.turn.is_repairable(due.id) => {
                self.turn.await_repair(due.id);
            }
            (Resolution::Failed(_), _) if is_resubmitted => {
                let Some(Operation::Call(call)) = self.instance.operations.get(&due.id).cloned() else {
                    return Err(error);
                };
                let session = self.turn.workflow().session.clone();
                let routes = self.services.route_calls(&session, &[(due.id, &call)]).await?;
                self.turn.send_call(due.id, &call, &routes);
            }
            _ => return Err(error),
        }
        self.is_spent = true;
        Ok(())
    }

    fn own_type(&self) -> EventType {
        self.turn.workflow().event_type.clone()
    }

    /// The kept signals of the workflow's own type, with their payloads. A moment later, each would have been a start.
    async fn unreceived_starts(&mut self) -> Result<Vec<(StoredMessage, Document)>, WorkflowError> {
        let mut starts = Vec::new();
        for key in self.turn.workflow().signal_keys(&self.own_type()) {
            let signal: StoredMessage = self.read(&key).await?;
            let payload = inputs::payload(&inputs::restore(&signal, self.delivery, &self.services.config.formats)?);
            starts.push((signal, payload));
        }
        Ok(starts)
    }

    /// Passes an outcome to the function, and checks its response. The workflow does not change.
    async fn offer(&mut self, due: &Due, resolution: &Resolution) -> Result<Vec<Command>, WorkflowError> {
        let formats = &self.services.config.formats;
        let resolution = resolution.convert(|signal| inputs::restore(signal, self.delivery, formats).map(Box::new))?;
        let moment = Moment { input: Arc::clone(&self.instance.input), at: self.turn.time_of(due), is_replay: false };
        let commands = self.instance.function.resume(moment, due.id, resolution).await?;
        self.turn.check(&commands, Some(due.id))?;
        Ok(commands)
    }

    /// Records an outcome, unless the journal has it already, and follows the function's response. After an error,
    /// the workflow has not changed.
    async fn accept(
        &mut self,
        outcome: Option<(&Due, Resolution)>,
        mut commands: Vec<Command>,
    ) -> Result<(), WorkflowError> {
        if let Some((due, _)) = &outcome {
            Command::take_unawaited(&mut commands, due.id);
        }
        let session = self.turn.workflow().session.clone();
        let routes = self.services.route_calls(&session, &calls_in(&commands)).await?;
        let restart = match commands.last() {
            Some(Command::End(Ending::Restarted(input))) => {
                Some(inputs::restarted(&self.instance.input, input.clone())?)
            }
            _ => None,
        };
        let has_ended = matches!(commands.last(), Some(Command::End(_))) && restart.is_none();
        let unreceived = if has_ended { self.unreceived_starts().await? } else { Vec::new() };
        let is_signal_taken = outcome.as_ref().is_some_and(|(due, _)| due.source == Source::Signal(self.own_type()));
        if let Some((due, resolution)) = outcome {
            self.instance.operations.remove(&due.id);
            self.turn.record(due, resolution);
        }
        for (signal, payload) in unreceived.iter().skip(is_signal_taken.into()) {
            let text = "the workflow ended without receiving this message; resubmit it to start the next";
            self.turn.reject_signal(signal, payload, Failure::new(kind::NOT_RECEIVED, text));
        }
        self.instance.remember_operations(&commands);
        let Some(ending) = self.turn.apply(commands, &routes) else { return Ok(()) };
        match (ending, restart) {
            (_, Some(message)) => self.turn.restart(message),
            (Ending::Returned(output) | Ending::Restarted(output), None) => self.turn.complete(output),
            (Ending::Discarded(reason), None) => self.turn.discard(&reason),
            (Ending::Cancelled, None) => self.turn.end_as_cancelled(),
        }
        self.is_spent = true;
        Ok(())
    }
}
