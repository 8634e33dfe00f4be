//! The turns that run no code: they store a signal, an answer or a cancellation, and send a wake if one is needed.

use std::collections::BTreeMap;

use sprag_core::{
    ids::{EventType, MessageId},
    outcome::kind,
    run::{End, UnitOfWork},
    workflow::{
        ALREADY_ANSWERED, CANCEL_TYPE, CancelRequest, OperationId, StoredWorkflow, Turn, Workflow, control::CallFailure,
    },
};
use sprag_runtime::RunInput;

use super::{error::WorkflowError, inputs, services::WorkflowServices, tries::ClaimTries};
use crate::workflows::input_backlog::durable_at;

/// A workflow that gets a signal.
pub(super) struct Recipient {
    pub(super) workflow: EventType,
    /// The name under which it receives the message.
    pub(super) signal: EventType,
}

/// An error is the end of a delivery that changes no workflow.
pub(super) type Stored = Result<UnitOfWork, End>;

fn discard(reason: impl Into<String>) -> End {
    End::Discard { reason: reason.into() }
}

impl WorkflowServices {
    pub(super) fn keep_signal(
        &self,
        records: &[StoredWorkflow],
        recipients: &[Recipient],
        delivery: &RunInput,
    ) -> Result<Stored, WorkflowError> {
        let Some(session) = &delivery.session else { return Ok(Err(discard("a signal needs a session"))) };
        let seed = delivery.id_seed.as_ref().unwrap_or(&delivery.source);
        let mut unit = UnitOfWork::default();
        let is_running = records.iter().map(|stored| stored.workflow.as_ref().is_some_and(Workflow::is_running));
        let all: BTreeMap<_, _> = recipients.iter().map(|it| it.workflow.clone()).zip(is_running).collect();
        for (stored, recipient) in records.iter().zip(recipients) {
            let mut turn = Turn::resume_or_create(stored, &recipient.workflow, session, seed, self.now(delivery));
            let signal = inputs::store(delivery, &recipient.signal)?;
            let mut others = all.clone();
            others.remove(&recipient.workflow);
            let is_spare = !turn.workflow().is_running() && others.values().any(|is_running| *is_running);
            match turn.keep_signal(signal.clone(), durable_at(delivery), others) {
                // As a failure it would block the session, and the workflow could never catch up.
                Err(failure) if all.len() == 1 => {
                    return Ok(Err(End::DeadLetter { reason: failure.kind, text: failure.text }));
                }
                Err(failure) if !is_spare => turn.reject_signal(&signal, inputs::decode(&signal, delivery)?, failure),
                // The turn has noted it for the event.
                Err(_) | Ok(()) => {}
            }
            turn.finish(&mut unit);
        }
        Ok(Ok(unit))
    }

    /// With `may_take_queued`, no parked message precedes those in the session's queue.
    pub(super) async fn keep_answer(
        &self,
        stored: &StoredWorkflow,
        failure: Option<CallFailure>,
        delivery: &RunInput,
        may_take_queued: bool,
    ) -> Result<Stored, WorkflowError> {
        let mut unit = UnitOfWork::default();
        if stored.workflow.as_ref().is_some_and(|it| it.has_final_answer_to(delivery.event_id.as_str())) {
            unit.workflow.get_or_insert_default().notes.push(ALREADY_ANSWERED.to_owned());
            return Ok(Ok(unit));
        }
        let (mut turn, id) = match self.answered_call(stored, delivery) {
            Ok(answered) => answered,
            Err(end) => return Ok(Err(end)),
        };
        turn.keep_answer(id, failure.map_or(Ok(inputs::data_of(&delivery.message)), Err), durable_at(delivery));
        turn.dismiss_obstacles(&self.seal);
        if may_take_queued {
            self.keep_queued_answers(&mut turn, delivery).await?;
        }
        turn.finish(&mut unit);
        Ok(Ok(unit))
    }

    pub(super) fn withdraw_answer(&self, stored: &StoredWorkflow, delivery: &RunInput) -> Stored {
        let (mut turn, id) = self.answered_call(stored, delivery)?;
        turn.withdraw_answer(id);
        let mut unit = UnitOfWork::default();
        turn.finish(&mut unit);
        Ok(unit)
    }

    pub(super) fn retry_now(&self, stored: &StoredWorkflow, wake: &MessageId, delivery: &RunInput) -> Stored {
        let mut turn = self.woken_by(stored, wake.as_str(), delivery)?;
        if !turn.retry_now() {
            return Err(discard("no step waits for its next try"));
        }
        let mut unit = UnitOfWork::default();
        turn.finish(&mut unit);
        Ok(unit)
    }

    pub(super) fn requeue_wake(&self, stored: &StoredWorkflow, delivery: &RunInput) -> Stored {
        let mut turn = self.woken_by(stored, delivery.event_id.as_str(), delivery)?;
        turn.requeue_wake();
        let mut unit = UnitOfWork::default();
        turn.finish(&mut unit);
        Ok(unit)
    }

    pub(super) fn woken_by(&self, stored: &StoredWorkflow, wake: &str, delivery: &RunInput) -> Result<Turn, End> {
        let turn = Turn::resume(stored, self.now(delivery)).filter(|turn| turn.workflow().is_woken_by(wake));
        turn.ok_or_else(|| discard("the workflow has continued or ended meanwhile"))
    }

    fn answered_call(&self, stored: &StoredWorkflow, delivery: &RunInput) -> Result<(Turn, OperationId), End> {
        let no_call = || discard("no workflow waits for this answer any more");
        let turn = Turn::resume(stored, self.now(delivery)).ok_or_else(no_call)?;
        let id = turn.workflow().call_answered_by(delivery.event_id.as_str()).ok_or_else(no_call)?;
        Ok((turn, id))
    }

    /// `records` are all of the session's.
    pub(super) fn cancel(&self, records: &[StoredWorkflow], tries: &ClaimTries, delivery: &RunInput) -> Stored {
        let request = read_request(delivery)?;
        let reason = request.reason();
        let mut unit = UnitOfWork::default();
        let mut refusal = match &request.workflow {
            Some(event_type) => format!("no workflow {event_type} is running in this session"),
            None => "no workflow is running in this session".to_owned(),
        };
        let session = Vec::from_iter(records.iter().filter_map(|stored| stored.workflow.as_ref()));
        for stored in records {
            let Some(mut turn) = Turn::resume(stored, self.now(delivery)) else { continue };
            if !request.selects(turn.workflow()) || request.spares(turn.workflow(), &session) {
                continue;
            }
            if request.force {
                // That aborts their requests.
                drop(tries.take(&stored.key));
                turn.terminate(reason, &self.seal);
                turn.finish(&mut unit);
            } else if turn.cancel(reason, durable_at(delivery)) {
                turn.finish(&mut unit);
            } else {
                refusal = format!("workflow {} has been cancelled already", turn.workflow().event_type);
            }
        }
        if unit.is_empty() { Err(discard(refusal)) } else { Ok(unit) }
    }
}

fn read_request(delivery: &RunInput) -> Result<CancelRequest, End> {
    CancelRequest::read(&delivery.message, &inputs::payload(delivery).body.0).map_err(|error| End::DeadLetter {
        reason: kind::BAD_BODY.to_owned(),
        text: format!("{CANCEL_TYPE} takes no body, or a JSON object with `workflow`, `reason` and `force`: {error}"),
    })
}
