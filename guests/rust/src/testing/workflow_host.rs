//! The [`TestHost`]'s methods for workflows.

use std::cell::RefCell;
use std::rc::Rc;

use super::{Call, CallResult, RunResult, TestHost};
use crate::Message;
use crate::workflow::{CANCEL_WORKFLOW, Progress};

impl TestHost {
    /// The workflow of this type that was started last. Panics if there is none.
    ///
    /// A workflow whose function has failed has the phase `Failed` until [`resubmit`](Self::resubmit) or a
    /// cancellation.
    #[track_caller]
    pub fn workflow(&self, event_type: &str) -> Progress {
        self.relay.find(event_type, |_| true).expect("no workflow of this type has started").into()
    }

    /// The workflow of this type in a session, if it has started.
    pub fn workflow_in(&self, session: &str, event_type: &str) -> Option<Progress> {
        self.relay.find(event_type, |other| other == Some(session)).map(Progress::from)
    }

    /// Sets the stub for the calls of workflows. Without one, they wait for [`answer`](Self::answer).
    pub fn call(&mut self, stub: impl FnMut(&Call) -> CallResult + 'static) {
        self.call = Some(Rc::new(RefCell::new(stub)));
    }

    /// The calls that workflows have sent, in order.
    pub fn calls(&self) -> &[Call] {
        &self.calls
    }

    /// Answers the call at this index of [`calls`](Self::calls), and continues its workflow. Panics if the call does
    /// not exist or has an answer.
    #[track_caller]
    pub fn answer(&mut self, index: usize, result: CallResult) -> RunResult {
        assert!(self.calls.get(index).is_some_and(|call| !call.is_answered), "call {index} is not pending");
        self.relay_answer(index, result)
    }

    /// Delivers a [`CANCEL_WORKFLOW`] message without a session. For a session, use [`deliver`](Self::deliver).
    pub fn cancel(&mut self, reason: &str) -> RunResult {
        self.deliver(Message::new(CANCEL_WORKFLOW, serde_json::json!({ "reason": reason }).to_string()))
    }

    /// Continues each workflow whose function has failed. A failed step or call is repeated.
    pub fn resubmit(&mut self) -> RunResult {
        self.relay_resubmission()
    }

    /// Whether the message starts, signals or cancels a workflow.
    pub(super) fn is_for_workflows(&self, event_type: &str) -> bool {
        self.workflows.iter().any(|workflow| {
            [workflow.event_type, CANCEL_WORKFLOW].contains(&event_type) || workflow.receives.contains(&event_type)
        })
    }
}
