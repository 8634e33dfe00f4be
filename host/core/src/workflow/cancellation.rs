//! How a cancellation reaches a workflow, also one that has failed.

use serde::Deserialize;

use super::{
    control::Control,
    record::{CallWait, Cancellation, Wait, Workflow},
    turn::Turn,
};
use crate::{ids::EventType, message::Message, outcome::clip, problem::Problem, seal::Seal, time::Timestamp};

/// A message that cancels workflows. Its body is optional.
#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CancelRequest {
    /// `None`: all of the session's workflows.
    pub workflow: Option<EventType>,
    reason: Option<String>,
    /// Ends the workflow at once, without running its function.
    #[serde(default)]
    pub force: bool,
    #[serde(skip)]
    mark: Option<Control>,
}

impl CancelRequest {
    pub fn read(message: &Message, payload: &[u8]) -> Result<Self, serde_json::Error> {
        let body: Option<Self> = if payload.trim_ascii().is_empty() { None } else { serde_json::from_slice(payload)? };
        Ok(Self { mark: Control::of(message), ..body.unwrap_or_default() })
    }

    pub fn reason(&self) -> &str {
        match self.mark {
            Some(Control::Cancel { .. }) => "the workflow that called it was cancelled or has failed",
            _ => self.reason.as_deref().unwrap_or("the workflow was cancelled"),
        }
    }

    pub fn selects(&self, workflow: &Workflow) -> bool {
        let is_addressed = match &self.mark {
            Some(Control::Cancel { call }) => workflow.return_address().is_some_and(|address| address.call() == *call),
            Some(Control::Operator { started_at, .. }) => *started_at == workflow.started_at,
            _ => true,
        };
        is_addressed && workflow.is_running() && self.workflow.as_ref().is_none_or(|name| *name == workflow.event_type)
    }

    /// Whether a request for a whole session leaves this workflow alone, because its caller in that session would not
    /// pass a cancellation on to it. It may be that caller's compensation.
    pub fn spares(&self, workflow: &Workflow, session: &[&Workflow]) -> bool {
        let is_general = !self.force && self.workflow.is_none() && self.mark.is_none();
        let Some(address) = workflow.return_address().filter(|_| is_general) else { return false };
        let is_own = |call: &&CallWait| call.sent.as_ref().is_some_and(|sent| sent.id == address.call());
        session.iter().any(|caller| {
            let call = caller.calls().map(|(_, call)| call).find(is_own);
            call.is_some_and(|it| !it.is_cancellable || caller.cancellation.is_some() || self.spares(caller, session))
        })
    }
}

impl Workflow {
    /// Whether a cancellation passes this workflow's failure. It must not pass a compensation that has failed.
    pub fn can_be_interrupted(&self) -> bool {
        self.cancellation.as_ref().is_none_or(|cancellation| !cancellation.is_raised && !self.is_interrupted)
    }

    /// Whether a caller may catch this workflow's failure, and thereby end it.
    pub(crate) fn can_be_dismissed(&self) -> bool {
        self.can_be_interrupted() || self.has_concluded
    }

    /// The error that its caller has caught.
    pub(super) fn dismissed_error(&self) -> Option<&Problem> {
        self.cancellation.as_ref()?.dismissed.as_ref()
    }
}

impl Turn {
    /// The cancellation takes effect when the agenda comes to it. Returns false if the workflow has been cancelled
    /// before.
    pub fn cancel(&mut self, reason: &str, durable_at: Timestamp) -> bool {
        if self.workflow.cancellation.is_some() {
            return false;
        }
        self.set_cancellation(reason, durable_at.min(self.now));
        self.note(format!("cancelling workflow {}", self.workflow.event_type));
        // A new wake also continues a workflow whose wake an operator has removed from the queue.
        self.send_wake(self.now);
        true
    }

    /// Ends a running workflow without compensation.
    pub fn terminate(&mut self, reason: &str, seal: &Seal) {
        self.dismiss_all(seal);
        self.set_cancellation(reason, self.now);
        self.end_as_cancelled();
    }

    fn set_cancellation(&mut self, reason: &str, at: Timestamp) {
        let position = self.workflow.next_position();
        self.workflow.cancellation = Some(Cancellation {
            at,
            reason: clip(reason),
            is_raised: false,
            is_delivered: false,
            position,
            dismissed: None,
            is_concluding: false,
            function_ends_at: None,
        });
    }

    /// Continues a concluding workflow without its function, so that its undos run.
    pub(super) fn end_function(&mut self) {
        let Workflow { cancellation: Some(cancellation), journal, .. } = &mut self.workflow else { return };
        cancellation.is_concluding = false;
        cancellation.function_ends_at.get_or_insert(journal.entries + u64::from(!journal.is_behind));
    }

    /// Replaces the failed wake of a workflow whose cancellation is about to arrive.
    pub(crate) fn interrupt(&mut self) {
        self.workflow.is_interrupted = true;
        self.forget_unfinished_tries();
        let raised = self.workflow.raised_error.clone();
        if raised.is_none() {
            // The wake itself has failed, as when its commit was refused. It may have tried any of the steps.
            for operation in self.workflow.operations.values_mut() {
                if let Wait::Step(step) = &mut operation.wait {
                    step.has_lost_try = true;
                }
            }
        }
        self.withdraw_failure();
        // If the function raises it again, the cancellation has found nothing to end.
        self.workflow.raised_error = raised;
        self.send_wake(self.now);
    }

    /// Cancels a failed workflow whose caller catches its error. That error remains the answer.
    pub(crate) fn cancel_for_caller(&mut self, seal: &Seal) {
        let error = self.workflow.raised_error.take().or(self.workflow.failure.take().map(Problem::from));
        if let Some(error) = error.clone().filter(|_| !self.workflow.can_be_interrupted() && !self.workflow.has_undos) {
            // It has had its cancellation.
            self.dismiss_all(seal);
            self.clear_wake();
            return self.end_as_dismissed(error);
        }
        let signal = self.workflow.suspect_signal.take();
        self.clear_failure();
        self.workflow.suspect_signal = signal;
        self.keep_caller_waiting();
        self.workflow.is_interrupted = true;
        self.dismiss_failed_workflows(seal);
        if !self.cancel("the workflow that called it handles its failure", self.now) {
            self.send_wake(self.now);
        }
        if let Some(cancellation) = &mut self.workflow.cancellation {
            cancellation.dismissed = error;
            cancellation.is_concluding = true;
        }
    }

    pub fn cancellation_reason(&self) -> String {
        self.workflow.cancellation.as_ref().map(|cancellation| cancellation.reason.clone()).unwrap_or_default()
    }
}
