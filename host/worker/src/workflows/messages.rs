//! The turns that run no code: they store a signal, an answer or a cancellation, and send a wake if one is needed.

use serde::Deserialize;
use sprag_core::{
    ids::{EventType, MessageId},
    message::Body,
    run::{End, UnitOfWork},
    workflow::{
        Blob, CANCEL_TYPE, Document, OperationId, StoredWorkflow, Turn, Workflow,
        control::{CallFailure, Control},
    },
};
use sprag_runtime::RunInput;

use super::{error::WorkflowError, inputs, services::WorkflowServices};

/// A workflow that gets a signal.
pub(super) struct Recipient {
    pub(super) workflow: EventType,
    /// The name under which it receives the message.
    pub(super) signal: EventType,
}

/// The optional body of a cancellation.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct CancelRequest {
    /// `None`: all of the session's workflows.
    workflow: Option<EventType>,
    reason: Option<String>,
    /// Ends the workflow at once, without running its function.
    #[serde(default)]
    force: bool,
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
        for (stored, recipient) in records.iter().zip(recipients) {
            let mut turn = Turn::resume_or_create(stored, &recipient.workflow, session, seed, self.now(delivery));
            // As a failure it would block the session, and the workflow could never catch up.
            if let Err(failure) = turn.keep_signal(inputs::store(delivery, &recipient.signal)?) {
                return Ok(Err(End::DeadLetter { reason: failure.kind, text: failure.text }));
            }
            turn.finish(&mut unit);
        }
        Ok(Ok(unit))
    }

    pub(super) fn keep_answer(
        &self,
        stored: &StoredWorkflow,
        failure: Option<CallFailure>,
        delivery: &RunInput,
    ) -> Stored {
        let (mut turn, id) = self.answered_call(stored, delivery)?;
        let reply = match &delivery.message.body {
            Body::Data(body) => {
                let content_type = delivery.message.content_type.as_deref().map(str::to_owned);
                Some(Document { content_type, body: Blob(body.clone()) })
            }
            _ => None,
        };
        turn.keep_answer(id, failure.map_or(Ok(reply), Err), delivery.enqueued_at);
        turn.dismiss_cancelled(&self.seal);
        let mut unit = UnitOfWork::default();
        turn.finish(&mut unit);
        Ok(unit)
    }

    pub(super) fn withdraw_answer(&self, stored: &StoredWorkflow, delivery: &RunInput) -> Stored {
        let (mut turn, id) = self.answered_call(stored, delivery)?;
        turn.withdraw_answer(id);
        let mut unit = UnitOfWork::default();
        turn.finish(&mut unit);
        Ok(unit)
    }

    pub(super) fn retry_now(&self, stored: &StoredWorkflow, wake: &MessageId, delivery: &RunInput) -> Stored {
        let turn = Turn::resume(stored, self.now(delivery)).filter(|turn| turn.workflow().is_woken_by(wake.as_str()));
        let mut turn = turn.ok_or_else(|| discard("the workflow has continued or ended meanwhile"))?;
        if !turn.retry_now() {
            return Err(discard("no step waits for its next try"));
        }
        let mut unit = UnitOfWork::default();
        turn.finish(&mut unit);
        Ok(unit)
    }

    fn answered_call(&self, stored: &StoredWorkflow, delivery: &RunInput) -> Result<(Turn, OperationId), End> {
        let no_call = || discard("no workflow waits for this answer any more");
        let turn = Turn::resume(stored, self.now(delivery)).ok_or_else(no_call)?;
        let id = turn.workflow().call_answered_by(delivery.event_id.as_str()).ok_or_else(no_call)?;
        Ok((turn, id))
    }

    /// `records` are all of the session's.
    pub(super) fn cancel(&self, records: &[StoredWorkflow], delivery: &RunInput) -> Stored {
        let mut request = read_request(delivery)?;
        let mut call = None;
        if let Some(Control::Cancel { call: id }) = Control::of(&delivery.message) {
            request.reason = Some("the workflow that called it was cancelled or has failed".to_owned());
            call = Some(id);
        }
        let reason = request.reason.as_deref().unwrap_or("the workflow was cancelled");
        let mut unit = UnitOfWork::default();
        let mut refusal = match &request.workflow {
            Some(event_type) => format!("no workflow {event_type} is running in this session"),
            None => "no workflow is running in this session".to_owned(),
        };
        for stored in records {
            let Some(mut turn) = Turn::resume(stored, self.now(delivery)) else { continue };
            let workflow = turn.workflow();
            let is_named = request.workflow.as_ref().is_none_or(|event_type| *event_type == workflow.event_type);
            if !workflow.is_running() || !is_named || call.as_ref().is_some_and(|call| !is_called_by(workflow, call)) {
                continue;
            }
            if request.force {
                turn.terminate(reason, &self.seal);
                turn.finish(&mut unit);
            } else if turn.cancel(reason, delivery.enqueued_at) {
                turn.dismiss_cancelled(&self.seal);
                turn.finish(&mut unit);
            } else {
                refusal = format!("workflow {} has been cancelled already", turn.workflow().event_type);
            }
        }
        if unit.is_empty() { Err(discard(refusal)) } else { Ok(unit) }
    }
}

fn is_called_by(workflow: &Workflow, call: &MessageId) -> bool {
    workflow.return_address().is_some_and(|address| address.call() == *call)
}

fn read_request(delivery: &RunInput) -> Result<CancelRequest, End> {
    let body = inputs::payload(delivery).body.0;
    if body.trim_ascii().is_empty() {
        return Ok(CancelRequest::default());
    }
    let request: Option<CancelRequest> = serde_json::from_slice(&body).map_err(|error| End::DeadLetter {
        reason: "bad-body".to_owned(),
        text: format!("{CANCEL_TYPE} takes no body, or a JSON object with `workflow`, `reason` and `force`: {error}"),
    })?;
    Ok(request.unwrap_or_default())
}
