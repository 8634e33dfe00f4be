//! The workflow's [`Context`], and a future for each kind of operation.

use std::pin::Pin;
use std::rc::Rc;
use std::task::{self, Poll, ready};
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::arguments::to_canonical;
use super::scheduler::{Description, Scheduler, WORKFLOW_SCOPE};
use super::tries::is_in_step;
use super::wit::{self, Ending, Operation, Outcome};
use super::{Document, Error, Exit, to_document, to_result};
use crate::outcome::millis;
use crate::{Failure, Message, imports};

const MAX_PROGRESS_BYTES: usize = 64 << 10;
const NO_LIMITS: wit::StepLimits = wit::StepLimits { timeout: None, max_attempts: None };

/// Creates operations in one scope: the workflow's, or that of [`scope`](Self::scope). Clones refer to the same scope.
///
/// Except for [`report_progress`](Self::report_progress), using it inside a step fails that step as `nested-operation`.
/// An operation with an invalid argument fails as `workflow-invalid`, as does one that gets an option after its first
/// poll.
#[derive(Clone)]
pub struct Context {
    pub(super) scheduler: Rc<Scheduler>,
    pub(super) scope: u32,
    pub(super) receives: &'static [&'static str],
}

impl Context {
    pub(super) fn new(scheduler: Rc<Scheduler>, receives: &'static [&'static str]) -> Self {
        Self { scheduler, scope: WORKFLOW_SCOPE, receives }
    }

    /// Runs `code` until a try succeeds, and never again after that. Its result, state writes, SQL and published
    /// messages commit together. Its argument is an idempotency key, which is the same in all tries. Names can repeat.
    ///
    /// The step's value is the JSON round trip of what `code` returned. Other results have these effects:
    ///
    /// | `code` | The step |
    /// |---|---|
    /// | Returns [`Failure::transient`], or panics | Is retried after 1 s, doubling up to 30 s |
    /// | Returns an error that only the `any-error` feature converts | Is retried likewise |
    /// | Returns [`Failure::failed`] or [`Failure::dead_letter`] | Fails with that kind or reason |
    /// | Returns a value that JSON cannot hold | Fails as `bad-result` |
    ///
    /// Steps that are open together run concurrently, each in its own instance, so `code` can block.
    ///
    /// The result is the only data that leaves `code`. Its other changes to memory, such as to a `RefCell` or a
    /// `static`, are undone.
    pub fn step<F, T>(&self, name: impl Into<String>, code: F) -> Step<F>
    where
        F: Fn(&str) -> Result<T, Failure>,
        T: Serialize + DeserializeOwned,
    {
        let step = wit::Step { name: name.into(), give_up_after: None, cancellable: true };
        Step { handle: self.create(Operation::Step(step)), code }
    }

    /// Waits for this long, without holding an instance or the session's lock.
    pub fn sleep(&self, duration: Duration) -> Sleep {
        Sleep(self.create(Operation::Sleep(millis(duration))))
    }

    /// Waits for a signal of this type, which must be in the workflow's [`receives`](super::Workflow::receives). A
    /// signal that arrived earlier is kept until then.
    pub fn receive(&self, event_type: impl Into<String>) -> Receive {
        self.receive_any([event_type])
    }

    /// Like [`receive`](Self::receive), for the oldest signal of any of these types.
    pub fn receive_any(&self, event_types: impl IntoIterator<Item = impl Into<String>>) -> Receive {
        let event_types = event_types.into_iter().map(Into::into).collect();
        Receive(self.create(Operation::Receive(wit::Receive { event_types, timeout: None })))
    }

    /// Sends a message, and waits for its handler's reply or its workflow's return value. `entity` is a queue, a topic
    /// that passes the message to one subscription, or `topic/subscription`.
    pub fn call(&self, entity: impl Into<String>, event_type: impl Into<String>) -> Call {
        let call = wit::Call {
            entity: entity.into(),
            event_type: event_type.into(),
            session_id: None,
            input: None,
            cancellable: true,
        };
        Call(self.create(Operation::Call(call)))
    }

    /// Sets the status that [`progress`](super::progress) returns. Its JSON can have at most 64 KiB.
    pub fn set_status(&self, status: &impl Serialize) -> Result<(), Error> {
        self.scheduler.tries().require_outside_step()?;
        self.scheduler.set_status(to_document(status)?);
        Ok(())
    }

    /// Shows a running step's progress in [`Progress::uncommitted`](super::Progress::uncommitted) until its try ends.
    /// Each value replaces the previous one, and readers can miss a value.
    ///
    /// Fails as `needs-step` outside a step, and as `output-limit` if the JSON has more than 64 KiB.
    pub fn report_progress(&self, value: &impl Serialize) -> Result<(), Failure> {
        if !is_in_step() {
            return Err(Failure::failed("needs-step", "only a step can report progress; use `set_status` outside one"));
        }
        let body = crate::json::to_vec(value)?;
        if body.len() > MAX_PROGRESS_BYTES {
            let text = format!("the progress has {} bytes; the limit is {MAX_PROGRESS_BYTES}", body.len());
            return Err(Failure::failed("output-limit", text));
        }
        imports::workflow::report_progress(&wit::Document { content_type: Some("application/json".to_owned()), body });
        Ok(())
    }

    /// `return w.restart(&input)` starts the function again with this input and an empty journal.
    pub fn restart<T>(&self, input: &impl Serialize) -> Result<T, Error> {
        self.scheduler.tries().require_outside_step()?;
        Err(Error::Exit(Exit(Ending::Restarted(to_document(input)?))))
    }

    /// `return w.discard(reason)` ends the workflow without a result. Callers get a failure of kind `discarded`.
    pub fn discard<T>(&self, reason: impl Into<String>) -> Result<T, Error> {
        self.scheduler.tries().require_outside_step()?;
        Err(Error::Exit(Exit(Ending::Discarded(reason.into()))))
    }

    fn create(&self, operation: Operation) -> Handle {
        let failure = self.scheduler.tries().require_outside_step().and_then(|()| self.validate(&operation)).err();
        let description = Description {
            operation,
            input: None,
            limits: None,
            scope: self.scope,
            is_cancellable: true,
            has_undo: false,
        };
        Handle { scheduler: Rc::clone(&self.scheduler), description, id: None, failure, is_finished: false }
    }

    fn validate(&self, operation: &Operation) -> Result<(), Failure> {
        let text = match operation {
            Operation::Step(step) if step.name.trim().is_empty() => "a step needs a name".to_owned(),
            Operation::Call(call) if call.entity.trim().is_empty() || call.event_type.trim().is_empty() => {
                "a call needs an entity and an event type".to_owned()
            }
            Operation::Receive(receive) if receive.event_types.is_empty() => "a receive needs an event type".to_owned(),
            Operation::Receive(receive) => {
                let undeclared = receive.event_types.iter().find(|name| !self.receives.contains(&name.as_str()));
                let Some(name) = undeclared else { return Ok(()) };
                format!("cannot receive {name}; add it to the workflow's `receives`")
            }
            _ => return Ok(()),
        };
        Err(Failure::failed("workflow-invalid", text))
    }
}

/// The future of [`Context::step`]. The compiler warns if it is not used.
#[must_use = "a step runs only when it is awaited"]
pub struct Step<F> {
    pub(super) handle: Handle,
    code: F,
}

impl<F> Step<F> {
    /// Declares the values that the step acts on, such as `&(seller, amount)`. A replay compares them, so a recorded
    /// result never goes to another item of a loop. The order within maps and sets does not count.
    ///
    /// If the value cannot be serialized, the step fails as `workflow-invalid` and does not run.
    pub fn args(mut self, args: &(impl Serialize + ?Sized)) -> Self {
        self.handle.set_input("a step's arguments", to_canonical(args));
        self
    }

    /// Limits the retries. A try that fails this long after the first one ends the step with the kind `gave-up`.
    pub fn give_up_after(mut self, duration: Duration) -> Self {
        if let Operation::Step(step) = &mut self.handle.edit().operation {
            step.give_up_after = Some(millis(duration));
        }
        self
    }

    /// Ends the step with the kind `gave-up` when this many tries have failed. Zero fails as `workflow-invalid`.
    pub fn max_attempts(mut self, count: u32) -> Self {
        if count == 0 {
            self.handle.failure = Some(Failure::failed("workflow-invalid", "`max_attempts` must be at least 1"));
        }
        self.handle.edit().limits.get_or_insert(NO_LIMITS).max_attempts = Some(count);
        self
    }

    /// Limits each try, including its waits for responses. A try that takes longer fails, and is retried. Less than
    /// 1 ms fails as `workflow-invalid`.
    pub fn timeout(mut self, duration: Duration) -> Self {
        let timeout = millis(duration);
        if timeout == 0 {
            self.handle.failure = Some(Failure::failed("workflow-invalid", "a step's `timeout` must be at least 1 ms"));
        }
        self.handle.edit().limits.get_or_insert(NO_LIMITS).timeout = Some(timeout);
        self
    }

    /// `false` shields the step from cancellation, as a step that cannot be undone needs. Otherwise no try begins in
    /// a cancelled scope, unless the step has an [`undo`](Self::undo) and has been tried. A running try always finishes.
    pub fn cancellable(mut self, cancellable: bool) -> Self {
        self.handle.set_cancellable(cancellable);
        self
    }
}

// The closure is never pinned.
impl<F> Unpin for Step<F> {}

impl<F, T> Future for Step<F>
where
    F: Fn(&str) -> Result<T, Failure>,
    T: Serialize + DeserializeOwned,
{
    type Output = Result<T, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Self::Output> {
        if let Some(id) = self.handle.id {
            self.handle.scheduler.tries().run_if_requested(id, &|key| to_result(&(self.code)(key)?));
        }
        Poll::Ready(match ready!(self.handle.poll(context))? {
            Outcome::Returned(document) => Ok(Document(document).json()?),
            _ => Err(unexpected_outcome("step")),
        })
    }
}

/// The future of [`Context::sleep`].
#[must_use = "a sleep starts only when it is awaited"]
pub struct Sleep(Handle);

impl Sleep {
    /// `false` shields the sleep from cancellation.
    pub fn cancellable(mut self, cancellable: bool) -> Self {
        self.0.set_cancellable(cancellable);
        self
    }
}

impl Future for Sleep {
    type Output = Result<(), Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Self::Output> {
        Poll::Ready(match ready!(self.0.poll(context))? {
            Outcome::Elapsed => Ok(()),
            _ => Err(unexpected_outcome("sleep")),
        })
    }
}

/// The future of [`Context::receive`].
#[must_use = "a receive starts only when it is awaited"]
pub struct Receive(Handle);

impl Receive {
    /// Takes only a signal whose JSON payload has this object's members, such as `&json!({ "approver": "legal" })`.
    /// Other signals stay kept, in order. If the key is not an object, the receive fails as `workflow-invalid`.
    pub fn key(mut self, key: &impl Serialize) -> Self {
        self.0.set_input("a receive's key", to_key(key));
        self
    }

    /// `false` shields the receive from cancellation.
    pub fn cancellable(mut self, cancellable: bool) -> Self {
        self.0.set_cancellable(cancellable);
        self
    }

    /// Waits at most this long, and then returns `None`.
    pub fn timeout(mut self, duration: Duration) -> ReceiveTimeout {
        if let Operation::Receive(receive) = &mut self.0.edit().operation {
            receive.timeout = Some(millis(duration));
        }
        ReceiveTimeout(self.0)
    }
}

impl Future for Receive {
    type Output = Result<Message, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Self::Output> {
        Poll::Ready(match ready!(self.0.poll(context))? {
            Outcome::Received(signal) => Ok(Message::from_raw(signal.message, signal.payload)),
            _ => Err(unexpected_outcome("receive without a timeout")),
        })
    }
}

/// The future of [`Receive::timeout`].
#[must_use = "a receive starts only when it is awaited"]
pub struct ReceiveTimeout(Handle);

impl ReceiveTimeout {
    /// As [`Receive::key`].
    pub fn key(self, key: &impl Serialize) -> Self {
        Self(Receive(self.0).key(key).0)
    }

    /// As [`Receive::cancellable`].
    pub fn cancellable(self, cancellable: bool) -> Self {
        Self(Receive(self.0).cancellable(cancellable).0)
    }
}

impl Future for ReceiveTimeout {
    type Output = Result<Option<Message>, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Self::Output> {
        Poll::Ready(match ready!(self.0.poll(context))? {
            Outcome::Received(signal) => Ok(Some(Message::from_raw(signal.message, signal.payload))),
            Outcome::Elapsed => Ok(None),
            _ => Err(unexpected_outcome("receive")),
        })
    }
}

/// The future of [`Context::call`]. Cancelling or dropping it cancels a called workflow.
#[must_use = "a call is sent only when it is awaited"]
pub struct Call(pub(super) Handle);

impl Call {
    /// Sets the callee's session. The default is the workflow's.
    pub fn session(mut self, id: impl Into<String>) -> Self {
        if let Operation::Call(call) = &mut self.0.edit().operation {
            call.session_id = Some(id.into());
        }
        self
    }

    /// Sets a JSON body. If JSON cannot hold the value, such as NaN, the call fails as `json` and is not sent.
    pub fn json(mut self, body: &impl Serialize) -> Self {
        if let Operation::Call(call) = &mut self.0.edit().operation {
            match to_document(body) {
                Ok(input) => call.input = input,
                Err(error) => self.0.failure = Some(error.into()),
            }
        }
        self
    }

    /// Declares the values that tell repeated calls apart, as [`Step::args`] does. They are not sent.
    pub fn args(mut self, args: &(impl Serialize + ?Sized)) -> Self {
        self.0.set_input("a call's arguments", to_canonical(args));
        self
    }

    /// `false` shields the call from cancellation, as a call that compensates needs.
    pub fn cancellable(mut self, cancellable: bool) -> Self {
        self.0.set_cancellable(cancellable);
        self
    }
}

impl Future for Call {
    type Output = Result<Document, Error>;

    fn poll(mut self: Pin<&mut Self>, context: &mut task::Context<'_>) -> Poll<Self::Output> {
        Poll::Ready(match ready!(self.0.poll(context))? {
            Outcome::Returned(document) => Ok(Document(document)),
            _ => Err(unexpected_outcome("call")),
        })
    }
}

/// Opens an operation on its first poll, and abandons it when it is dropped.
pub(super) struct Handle {
    pub scheduler: Rc<Scheduler>,
    description: Description,
    pub id: Option<u32>,
    /// Returned in place of opening the operation.
    failure: Option<Failure>,
    is_finished: bool,
}

impl Handle {
    fn set_input(&mut self, subject: &str, input: serde_json::Result<String>) {
        match input {
            Ok(input) => self.edit().input = Some(input),
            Err(error) => {
                self.failure = Some(Failure::failed("workflow-invalid", format!("cannot use {subject}: {error}")));
            }
        }
    }

    pub fn declare_undo(&mut self) {
        self.edit().has_undo = true;
    }

    fn set_cancellable(&mut self, cancellable: bool) {
        self.edit().is_cancellable = cancellable;
    }

    /// The host has the description of an open operation already, so a change would have no effect.
    fn edit(&mut self) -> &mut Description {
        if self.id.is_some() {
            self.failure = Some(late_option());
        }
        &mut self.description
    }

    fn poll(&mut self, context: &task::Context<'_>) -> Poll<Result<Outcome, Error>> {
        assert!(!self.is_finished, "a workflow operation was polled after it finished");
        self.scheduler.tries().require_outside_step()?;
        if let Some(failure) = self.failure.take() {
            self.is_finished = true;
            return Poll::Ready(Err(Error::Failure(failure)));
        }
        let outcome = ready!(self.scheduler.poll(&mut self.id, &self.description, context.waker()));
        self.is_finished = true;
        Poll::Ready(outcome)
    }
}

// With the `any-error` feature, `Failure` is not `Unpin`.
impl Unpin for Handle {}

impl Drop for Handle {
    fn drop(&mut self) {
        if let Some(id) = self.id {
            self.scheduler.abandon(id);
        }
    }
}

pub(super) fn late_option() -> Failure {
    Failure::failed("workflow-invalid", "an option was set after the future's first poll; set it before any wait")
}

fn to_key(key: &impl Serialize) -> serde_json::Result<String> {
    let json = crate::json::to_vec(key)?;
    if !json.starts_with(b"{") {
        return Err(serde::ser::Error::custom("it must be a struct, a map or a JSON object"));
    }
    String::from_utf8(json).map_err(serde::ser::Error::custom)
}

/// A replay does not compare timeouts, so a new version that removes one can still get its recorded expiry.
fn unexpected_outcome(operation: &str) -> Error {
    Error::Failure(Failure::failed("unexpected-outcome", format!("the recorded outcome does not fit a {operation}")))
}
