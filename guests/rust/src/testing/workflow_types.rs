//! What a test sees of a workflow's calls, tries and signals.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::SystemTime;

use serde::Serialize;

use crate::bindings::sprag::handler::workflow::{self as wit, Outcome};
use crate::workflow::{Document, Problem, to_document};
use crate::{Failure, Message};

pub(super) type Stub = Rc<RefCell<dyn FnMut(&Call) -> CallResult>>;

/// A call that a workflow has sent.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Call {
    /// The callee's queue, topic or subscription.
    pub entity: String,
    /// The type of the message.
    pub event_type: String,
    /// The callee's session.
    pub session_id: Option<String>,
    /// The body of the message.
    pub input: Document,
    /// Whether a cancellation was passed on to the callee.
    pub is_cancelled: bool,
    pub(super) is_answered: bool,
}

impl Call {
    pub(super) fn new(
        entity: String,
        event_type: String,
        session_id: Option<String>,
        input: Option<wit::Document>,
    ) -> Self {
        Self { entity, event_type, session_id, input: Document(input), is_cancelled: false, is_answered: false }
    }
}

/// The answer to a [`Call`].
#[derive(Debug, Clone)]
pub struct CallResult {
    pub(super) outcome: Option<Outcome>,
    pub(super) data: Option<String>,
}

impl CallResult {
    /// A JSON reply, or no reply for `&()`. Panics if JSON cannot hold the value.
    pub fn json(value: &impl Serialize) -> Self {
        Self::new(Some(Outcome::Returned(to_document(value).expect("the value must serialize as JSON"))))
    }

    /// A reply with this body and content type.
    pub fn body(body: impl Into<Vec<u8>>, content_type: impl Into<String>) -> Self {
        let document = wit::Document { content_type: Some(content_type.into()), body: body.into() };
        Self::new(Some(Outcome::Returned(Some(document))))
    }

    /// The callee has failed.
    pub fn failed(kind: impl Into<String>, text: impl Into<String>) -> Self {
        Self::new(Some(Outcome::Failed(Problem { kind: kind.into(), text: text.into() })))
    }

    /// Adds [details](Failure::with_details) to a failure. Panics if JSON cannot hold the value.
    pub fn with_details(self, details: &impl Serialize) -> Self {
        Self { data: Some(serde_json::json!({ "details": details }).to_string()), ..self }
    }

    /// No answer yet. Give it later with [`TestHost::answer`](super::TestHost::answer).
    pub fn pending() -> Self {
        Self::new(None)
    }

    fn new(outcome: Option<Outcome>) -> Self {
        Self { outcome, data: None }
    }
}

/// A signal that has become a dead letter.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct DeadSignal {
    /// The type of the workflow that it was for.
    pub workflow: String,
    /// The signal.
    pub message: Message,
    /// `not-received`, `workflow-limit`, or the reason for which the function rejected it, such as `bad-body`.
    pub reason: String,
}

/// One try of a step. A try that [`crash_in_steps`](super::TestHost::crash_in_steps) interrupts is not listed.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct StepTry {
    /// The step's name.
    pub name: String,
    /// The step's idempotency key.
    pub key: String,
    /// Counted from 1.
    pub number: u32,
    /// The time of the try.
    pub at: SystemTime,
    /// `None` if the step returned.
    pub failure: Option<Failure>,
    /// The values that the try has [reported](crate::workflow::Context::report_progress), in order.
    pub progress: Vec<Document>,
}
