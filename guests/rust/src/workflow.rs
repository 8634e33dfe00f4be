//! Workflows: functions that continue across waits, crashes and deployments.
//!
//! ```
//! use std::time::Duration;
//!
//! use sprag_handler::workflow::{Context, Error, Workflow};
//! use sprag_handler::{Handler, Message, Outgoing};
//!
//! async fn place_order(w: Context, message: Message) -> Result<String, Error> {
//!     let order: String = message.json()?;
//!     w.step("ask", |_key| Ok(Outgoing::new("approvals", "Review").json(&order)?.publish()?)).await?;
//!     if w.receive("Approved").timeout(Duration::from_secs(3600)).await?.is_none() {
//!         return Ok("expired".to_owned());
//!     }
//!     w.call("shipping", "Ship").json(&order).await?;
//!     Ok("shipped".to_owned())
//! }
//!
//! struct Orders;
//!
//! impl Handler for Orders {
//!     const WORKFLOWS: &[Workflow] = &[Workflow::new("PlaceOrder", &place_order).receives(&["Approved"])];
//! }
//!
//! sprag_handler::export!(Orders);
//! ```
//!
//! # Replay
//!
//! The host records each operation's outcome. To continue a workflow, it runs the function again from the start with
//! those outcomes, so the function must open the same operations in the same order. Outside a step, clocks and the
//! standard hash maps are the same in every replay. State, SQL, HTTP, publishing and random bytes, which `rand` and `uuid`
//! draw, stop the run there.
//!
//! - A replay compares the operations' names and their [`args`](Step::args). Give `args` to a step whose name
//!   repeats, or the workflow does not move to a new version by itself.
//! - A step passes data on only through its result. Its other changes to memory are undone.
//! - A destructor does not run when the host suspends the function. Compensate in a step.
//!
//! # Cancellation
//!
//! Every operation belongs to the scope whose [`Context`] created it, and the workflow is the outermost scope. In a
//! cancelled scope, open and later operations return [`Error::Cancelled`]. `cancellable(false)` shields an operation or
//! a [scope](Context::scope), which is how a function compensates. A running try finishes, and the function gets its
//! result before any cancellation or failure.
//!
//! # Concurrency
//!
//! The SDK polls the function itself, so it needs no runtime and cannot use Tokio's. An operation opens when it is
//! first polled, and then progresses even while the function awaits something else. Only a step that the function polls
//! and puts aside again before it next waits stays unopened until its next poll. Open steps run concurrently.
//!
//! | To | Write |
//! |---|---|
//! | Run branches until all have ended | [`join_all`] |
//! | The same, but cancel the others when one fails | [`try_join_all`] |
//! | Wait for one of several signals, or a time | [`Context::receive_any`] with a [`timeout`](Receive::timeout) |
//! | Stop work at a deadline | [`Context::scope`] with a [`timeout`](Scope::timeout) |
//! | Take the first of several results, and keep the others open | [`Context::wait`] |
//!
//! **Dropping a future cancels its operations, and none of its remaining code runs**, so it cannot compensate. A
//! running try still commits, but its result is lost. A called workflow is cancelled unless the call has
//! `cancellable(false)`. [`race`], `select!` and the `futures` crate's `try_join!` and `try_join_all` all drop their
//! unfinished branches. That crate's `join!` and `FuturesUnordered` are safe if they run to their end. Prefer its
//! `select_biased!` to `select!`, whose order of polling is repeated by the host's replays, but not by those of a unit
//! test.

mod arguments;
mod combinators;
mod executor;
mod function;
mod operations;
mod scheduler;
mod scope;
mod tries;
mod undo;
mod wait;

use std::fmt;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub use self::combinators::{join_all, race, try_join_all};
use self::function::Function;
pub use self::operations::{Call, Context, Receive, ReceiveTimeout, Sleep, Step};
pub use self::scope::Scope;
#[cfg(feature = "any-error")]
pub(crate) use self::tries::is_in_step;
pub use self::undo::WithUndo;
pub use self::wait::{Wait, WaitTimeout};
use crate::bindings::sprag::handler::workflow as wit;
pub use crate::bindings::sprag::handler::workflow::{Phase, Problem};
use crate::{DeadLetter, Failed, Failure, Handler, Message, Success, Transient, annotations, imports};

/// The message type that cancels a session's workflows. Its optional JSON body is `{"workflow": TYPE, "reason": TEXT}`.
pub const CANCEL_WORKFLOW: &str = "sprag.CancelWorkflow";

/// An entry of [`Handler::WORKFLOWS`].
///
/// A handler does not compile if it has two workflows of one type, or if one of its `EVENT_TYPES` starts a workflow or
/// is a signal:
///
/// ```compile_fail,E0080
/// # use sprag_handler::{Handler, workflow::Workflow};
/// struct Orders;
///
/// impl Handler for Orders {
///     const EVENT_TYPES: &[&str] = &["Approved"];
///     const WORKFLOWS: &[Workflow] = &[Workflow::new("PlaceOrder", &async |_, _| Ok(())).receives(&["Approved"])];
/// }
///
/// sprag_handler::export!(Orders);
/// ```
#[derive(Clone, Copy)]
pub struct Workflow {
    pub(crate) event_type: &'static str,
    pub(crate) receives: &'static [&'static str],
    function: &'static dyn Function,
}

impl Workflow {
    /// Makes messages of this type start `function`, an `async fn(Context, Message) -> Result<T, Error>`. Callers get
    /// its return value as JSON.
    pub const fn new<F, R, T>(event_type: &'static str, function: &'static F) -> Self
    where
        F: Fn(Context, Message) -> R,
        R: Future<Output = Result<T, Error>> + 'static,
        T: Serialize,
    {
        Self { event_type, receives: &[], function }
    }

    /// Sets the types of the signals that the function can [receive](Context::receive). The handler claims them too.
    #[must_use]
    pub const fn receives(self, event_types: &'static [&'static str]) -> Self {
        Self { receives: event_types, ..self }
    }
}

/// The error of an operation or a workflow. `?` converts a [`Failure`], and every error that converts to one.
#[derive(Debug)]
#[non_exhaustive]
pub enum Error {
    /// A step, a call or the function itself failed. If the function returns this error, its event fails.
    Failure(Failure),
    /// The operation was cancelled, for this reason. If the function returns this error, the host runs its
    /// [undos](Step::undo), and the workflow ends as cancelled. It fails instead if nobody has cancelled it.
    Cancelled(String),
    /// A [scope's timeout](Scope::timeout) has cancelled its body. If the function returns this error, its event fails.
    TimedOut,
    /// The result of [`Context::restart`] or [`Context::discard`]. It takes effect when the function returns it.
    Exit(Exit),
}

/// A request to restart or discard the workflow.
#[derive(Debug, Clone)]
pub struct Exit(wit::Ending);

impl Error {
    /// A failure's kind, such as `gave-up`, or a dead letter's reason. Otherwise `transient`, `cancelled`, `timed-out`,
    /// `discarded` or `restarted`.
    pub fn kind(&self) -> &str {
        match self {
            Self::Failure(Failure::Failed(failed)) => &failed.kind,
            Self::Failure(Failure::DeadLetter(dead_letter)) => &dead_letter.reason,
            Self::Failure(Failure::Transient(_)) => "transient",
            Self::Cancelled(_) => "cancelled",
            Self::TimedOut => "timed-out",
            Self::Exit(Exit(wit::Ending::Discarded(_))) => "discarded",
            Self::Exit(_) => "restarted",
        }
    }

    /// A failure's text, or the reason for a cancellation or a discard.
    pub fn text(&self) -> &str {
        match self {
            Self::Failure(
                Failure::Failed(Failed { text, .. })
                | Failure::DeadLetter(DeadLetter { text, .. })
                | Failure::Transient(Transient { text, .. }),
            ) => text,
            Self::Cancelled(reason) | Self::Exit(Exit(wit::Ending::Discarded(reason))) => reason,
            Self::TimedOut => "the scope did not end within its timeout",
            Self::Exit(_) => "the workflow starts again",
        }
    }

    /// The value that a step or a called workflow passed to [`Failure::with_details`], or the `details` of an error in
    /// another language. A value that does not fit the type is a failure of kind `bad-result`.
    pub fn details<T: DeserializeOwned>(&self) -> Result<Option<T>, Failure> {
        #[derive(serde::Deserialize)]
        struct Data<T> {
            details: Option<T>,
        }

        let Self::Failure(failure) = self else { return Ok(None) };
        let Some(json) = annotations::find(failure).data else { return Ok(None) };
        let data: Data<T> = crate::json::from_slice(json.as_bytes())
            .map_err(|error| Failure::failed("bad-result", format!("cannot read the details of `{self}`: {error}")))?;
        Ok(data.details)
    }

    /// Whether this is [`Error::Cancelled`].
    pub fn is_cancelled(&self) -> bool {
        matches!(self, Self::Cancelled(_))
    }

    /// Whether the workflow fails if its function returns this error.
    fn is_failure(&self) -> bool {
        matches!(self, Self::Failure(_) | Self::TimedOut)
    }
}

impl Clone for Error {
    fn clone(&self) -> Self {
        match self {
            Self::Failure(failure) => Self::Failure(annotations::clone(failure)),
            Self::Cancelled(reason) => Self::Cancelled(reason.clone()),
            Self::TimedOut => Self::TimedOut,
            Self::Exit(exit) => Self::Exit(exit.clone()),
        }
    }
}

// `Error` does not implement `std::error::Error`, so that `?` cannot turn a cancellation into a failure.
impl<E: Into<Failure>> From<E> for Error {
    fn from(error: E) -> Self {
        Self::Failure(error.into())
    }
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}: {}", self.kind(), self.text())
    }
}

/// A call's reply or input, or a workflow's status or output. It may be absent.
#[derive(Debug, Clone, Default)]
pub struct Document(pub(crate) Option<wit::Document>);

impl Document {
    /// Parses the body. An absent or empty one reads as `null`, so use `()` or an `Option` for it. A body that does not
    /// fit the type is a failure of kind `bad-result`.
    pub fn json<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        let json: &[u8] = if self.bytes().is_empty() { b"null" } else { self.bytes() };
        crate::json::from_slice(json)
            .map_err(|error| Failure::failed("bad-result", format!("cannot read the result: {error}")))
    }

    /// The body, which is empty if the document is absent.
    pub fn bytes(&self) -> &[u8] {
        self.0.as_ref().map_or(&[], |document| &document.body)
    }

    /// The body's content type, if it has one.
    pub fn content_type(&self) -> Option<&str> {
        self.0.as_ref()?.content_type.as_deref()
    }

    /// Whether there is no document: no reply, no status yet, or a value of `()` or `None`.
    pub fn is_absent(&self) -> bool {
        self.0.is_none()
    }
}

/// The state of a workflow, as [`progress`] returns it.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Progress {
    /// Whether the workflow is running, or how it ended.
    pub phase: Phase,
    /// The last value of [`Context::set_status`].
    pub status: Document,
    /// The return value of a completed workflow.
    pub output: Document,
    /// Why the workflow did not complete.
    pub error: Option<Problem>,
    /// Its open operations, such as `step pay` or `receive Approved`.
    pub waiting_for: Vec<String>,
    /// The reports of its running steps, in the order of their opening. Empty except in a query.
    pub uncommitted: Vec<StepProgress>,
}

/// The last value that a running try has passed to [`Context::report_progress`]. The try can still fail.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct StepProgress {
    /// The step's name.
    pub step: String,
    /// The number of the try, from 1.
    pub attempt: u32,
    /// The reported value.
    pub value: Document,
}

impl From<wit::Progress> for Progress {
    fn from(progress: wit::Progress) -> Self {
        Self {
            phase: progress.phase,
            status: Document(progress.status),
            output: Document(progress.output),
            error: progress.problem,
            waiting_for: progress.waiting_for,
            uncommitted: Vec::new(),
        }
    }
}

/// The workflow of this type in the session of the current message or query. `None` if it has not started, or has
/// expired.
pub fn progress(event_type: &str) -> Option<Progress> {
    let mut progress = Progress::from(imports::workflow::get_progress(event_type)?);
    for wit::StepProgress { step, attempt, value } in imports::workflow::get_step_progress(event_type) {
        progress.uncommitted.push(StepProgress { step, attempt, value: Document(Some(value)) });
    }
    Some(progress)
}

/// Declares the workflows to the host, and adds the types that they claim.
pub(crate) fn declare(workflows: &[Workflow], claimed: &mut Vec<String>) {
    for workflow in workflows {
        let receives: Vec<String> = workflow.receives.iter().map(|name| name.to_string()).collect();
        imports::workflow::declare(workflow.event_type, &receives);
        for name in [workflow.event_type.to_owned()].into_iter().chain(receives) {
            if !claimed.contains(&name) {
                claimed.push(name);
            }
        }
    }
}

/// Passes a message to its workflow, or else to the plain handler.
pub(crate) fn dispatch<H: Handler>(message: Message) -> Result<Success, Failure> {
    if const { H::WORKFLOWS.is_empty() } { H::handle(message) } else { route::<H>(message) }
}

fn route<H: Handler>(message: Message) -> Result<Success, Failure> {
    let event_type = message.event_type.as_str();
    if let Some(workflow) = H::WORKFLOWS.iter().find(|workflow| workflow.event_type == event_type) {
        return executor::perform_task(workflow, message);
    }
    if let Some(workflow) = H::WORKFLOWS.iter().find(|workflow| workflow.receives.contains(&event_type)) {
        let name = workflow.event_type;
        let text = format!("{event_type} is a signal of the workflow {name}, which needs an endpoint with sessions");
        return Err(Failure::failed("no-handler", text));
    }
    H::handle(message)
}

/// Runs at compile time, where iterators and `==` on strings are not available.
#[doc(hidden)]
pub const fn __validate(plain_types: &[&str], mut workflows: &[Workflow]) {
    while let [workflow, later @ ..] = workflows {
        assert!(!contains(&["", "*"], workflow.event_type), "a workflow's type cannot be empty or `*`");
        assert!(!contains(plain_types, workflow.event_type), "a type in EVENT_TYPES cannot also start a workflow");
        let mut signals = workflow.receives;
        while let [signal, rest @ ..] = signals {
            assert!(!contains(&["", "*"], signal), "a type in `receives` cannot be empty or `*`");
            assert!(!contains(plain_types, signal), "a type in EVENT_TYPES cannot also be in a workflow's `receives`");
            signals = rest;
        }
        let mut others = later;
        while let [other, rest @ ..] = others {
            assert!(!contains(&[other.event_type], workflow.event_type), "two workflows cannot have the same type");
            others = rest;
        }
        workflows = later;
    }
}

const fn contains(mut names: &[&str], wanted: &str) -> bool {
    while let [name, rest @ ..] = names {
        if is_equal(name.as_bytes(), wanted.as_bytes()) {
            return true;
        }
        names = rest;
    }
    false
}

const fn is_equal(left: &[u8], right: &[u8]) -> bool {
    if left.len() != right.len() {
        return false;
    }
    let mut index = 0;
    while index < left.len() && left[index] == right[index] {
        index += 1;
    }
    index == left.len()
}

/// Writes a value as JSON. `()` and `None` have no document.
pub(crate) fn to_document(value: &impl Serialize) -> serde_json::Result<Option<wit::Document>> {
    let body = crate::json::to_vec(value)?;
    if body == b"null" {
        return Ok(None);
    }
    Ok(Some(wit::Document { content_type: Some("application/json".to_owned()), body }))
}

/// Writes the result of a step or of the function.
fn to_result(value: &impl Serialize) -> Result<Option<wit::Document>, Failure> {
    to_document(value).map_err(|error| Failure::failed("bad-result", format!("the result is not valid JSON: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signal_that_reaches_handle_explains_that_it_needs_sessions() {
        struct Orders;

        impl Handler for Orders {
            const WORKFLOWS: &[Workflow] = &[Workflow::new("Order", &async |_, _| Ok(())).receives(&["Approved"])];
        }

        let error = Error::Failure(dispatch::<Orders>(Message::new("Approved", "")).unwrap_err());
        assert_eq!(error.kind(), "no-handler");
        assert!(error.text().contains("needs an endpoint with sessions"), "{error}");
    }
}
