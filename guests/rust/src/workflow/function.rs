//! A workflow's function without its types, and how its result reaches the host.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::Wake;

use serde::Serialize;

use super::wit::{Document, Ending, ErrorDetails, Outcome};
use super::{Context, Error, Exit, to_result};
use crate::annotations::{self, Annotation, Origin};
use crate::{Failure, Message, imports};

pub(super) type Output = Result<Option<Document>, Error>;
pub(super) type Task = Pin<Box<dyn Future<Output = Output>>>;

pub(super) trait Function {
    fn start(&'static self, context: Context, message: Message) -> Task;
}

impl<F, R, T> Function for F
where
    F: Fn(Context, Message) -> R,
    R: Future<Output = Result<T, Error>> + 'static,
    T: Serialize,
{
    fn start(&'static self, context: Context, message: Message) -> Task {
        Box::pin(async move { Ok(to_result(&self(context, message).await?)?) })
    }
}

/// The waker of a [`Task`].
pub(super) struct WakeFlag(pub AtomicBool);

impl Wake for WakeFlag {
    fn wake(self: Arc<Self>) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Converts the outcome that the host has just delivered into the result of the operation's future.
pub(super) fn read_outcome(id: u32, outcome: Outcome) -> Result<Outcome, Error> {
    if let Outcome::Received(signal) = &outcome {
        annotations::record_origin(&signal.message.event_id, Origin::Receive(id));
    }
    match outcome {
        Outcome::Failed(problem) => {
            let annotation = Annotation { data: imports::workflow::error_data(), cause: None, operations: [id].into() };
            Err(Error::Failure(annotations::attach(Failure::failed(problem.kind, problem.text), annotation)))
        }
        Outcome::Cancelled(reason) => Err(Error::Cancelled(reason)),
        outcome => Ok(outcome),
    }
}

/// Returns how the workflow ends, or describes its failure to the host and returns it for `handle`. `has_signal` says
/// that the function is responding to a signal.
pub(super) fn conclude(output: Output, has_signal: bool) -> Result<Ending, Failure> {
    let failure = match output {
        Ok(document) => return Ok(Ending::Returned(document)),
        Err(Error::Cancelled(_)) => return Ok(Ending::Cancelled),
        Err(Error::Exit(Exit(ending))) => return Ok(ending),
        Err(error @ Error::TimedOut) => Failure::failed("timed-out", error.text()),
        Err(Error::Failure(failure)) => failure,
    };
    let annotation = annotations::find(&failure);
    let is_about_start = annotation.cause == Some(Origin::Start);
    imports::workflow::report_causes(&Vec::from_iter(annotation.operations.iter().copied()));
    describe_error(annotation);
    match failure {
        // The host would reject the signal, which is valid.
        Failure::DeadLetter(letter) if is_about_start && has_signal => Err(Failure::failed(letter.reason, letter.text)),
        failure => Err(failure),
    }
}

pub(super) fn describe_error(annotation: Annotation) {
    let signal = match annotation.cause {
        Some(Origin::Receive(id)) => Some(id),
        Some(Origin::Start) | None => None,
    };
    imports::workflow::describe_error(&ErrorDetails { data: annotation.data, signal });
}
