//! Workflows without WebAssembly. A [`Program`] is an ordinary `async fn`, which waits only for its [`Context`].

mod context;
mod function;
mod handlers;
mod moves;

use sprag_core::{
    identity,
    message::{Body, Message, Value, property},
    outcome::Failure,
    run::{Outgoing, StateWrite, UnitOfWork},
    time::Timestamp,
    workflow::{Blob, Document, Ending, OperationId, Resolution},
};
use sprag_macros::async_trait;
use sprag_runtime::{RunInput, workflow::StepResult};

pub(crate) use self::{
    context::{Context, Raised, Thrown, race},
    handlers::{FakeHandlers, definition},
    moves::share_moves,
};
use crate::world::OUT;

/// Starts a workflow that receives [`DECISION`].
pub(crate) const ORDER: &str = "Order";
pub(crate) const DECISION: &str = "Decision";
/// Starts a workflow that receives no signals.
pub(crate) const SHIPMENT: &str = "Shipment";
/// Starts a workflow that also receives its own type.
pub(crate) const BATCH: &str = "Batch";
/// Goes to the scripted handler, which is not a workflow.
pub(crate) const INVOICE: &str = "Invoice";

#[async_trait]
pub(crate) trait Program: Send + Sync + 'static {
    /// The function of every workflow and version.
    async fn function(&self, context: Context) -> Result<Ending, Raised>;

    async fn step(&self, step: StepTry) -> StepResult;

    /// Whether the step sends no request. Any other first asks whether it may send one, as in the runtime.
    fn is_local(&self, context: &Context, name: &str) -> bool;

    /// The handler's only environment variable.
    fn setting(&self) -> Option<u8> {
        None
    }

    /// Called before an instance continues with the last of `seen`.
    fn observe(&self, _context: &Context, _seen: &[Seen], _is_replay: bool) {}

    /// The failure with which the runtime stops a section of a replay.
    fn exceeded_limit(&self, _context: &Context) -> Option<Failure> {
        None
    }

    /// How many checkpoints of one instance have room. It is small, so that simulations reach it.
    fn max_checkpoints(&self) -> usize {
        2
    }

    /// Whether an instance has no checkpoints and ends when a step has returned, as if the runtime could not undo tries.
    fn replays_after_steps(&self, _context: &Context) -> bool {
        false
    }
}

/// An outcome as the function got it. An instance's first is its start message.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Seen {
    pub(crate) operation: String,
    pub(crate) at: Timestamp,
    /// A message is represented by its body.
    pub(crate) resolution: Resolution<String>,
}

pub(crate) struct StepTry {
    pub(crate) context: Context,
    pub(crate) name: String,
    pub(crate) id: OperationId,
    pub(crate) key: String,
    pub(crate) input: RunInput,
    /// The outcomes that have led to the step.
    pub(crate) seen: Vec<Seen>,
}

pub(crate) fn document(text: &str) -> Document {
    Document { content_type: None, body: Blob(text.to_owned().into()) }
}

pub(crate) fn text_of(document: &Document) -> String {
    String::from_utf8_lossy(&document.body.0).into_owned()
}

pub(crate) fn body_of(input: &RunInput) -> String {
    let Body::Data(body) = &input.message.body else { panic!("the tests send only data") };
    String::from_utf8_lossy(body).into_owned()
}

/// In an undo's try, the result of the undone operation. A call without a reply has an empty one.
pub(crate) fn undone_result(input: &RunInput) -> Option<String> {
    let result = input.step()?.undone_result.as_ref()?;
    Some(result.as_ref().map(text_of).unwrap_or_default())
}

pub(crate) fn returned(text: &str) -> Ending {
    Ending::Returned(Some(document(text)))
}

/// Its event id is its message id.
pub(crate) fn message(session: &str, id: &str, event_type: &str, body: &str) -> Message {
    let mut message = Message {
        message_id: Some(id.into()),
        session_id: Some(session.into()),
        body: Body::Data(body.to_owned().into()),
        ..Message::default()
    };
    message.set_property(property::EVENT_TYPE_ID, Value::string(event_type));
    message
}

/// Writes the state key `label`, and publishes a message with that body.
pub(crate) fn effects(input: &RunInput, label: &str) -> UnitOfWork {
    let seed = input.id_seed.as_ref().unwrap_or(&input.source);
    let message = Message {
        message_id: Some(identity::outgoing_id(&input.endpoint, seed, "h", 0)),
        body: Body::Data(label.to_owned().into()),
        ..Message::default()
    };
    UnitOfWork {
        // Without a read, no conflict on this key can stop a second commit.
        writes: vec![StateWrite { key: label.to_owned(), value: Some("applied".into()), ttl: None }],
        outgoing: vec![Outgoing { entity: OUT.into(), message }],
        ..UnitOfWork::default()
    }
}
