//! Where spans begin and end: the worker says what becomes of a delivery, step by step. Who makes spans of that is elsewhere (`host/operator/telemetry`), and
//! usually there is nobody.
//!
//! Everything here is called within the loop of the message: it must be quick and wait for nothing.

use std::time::{Duration, SystemTime};

use sprag_core::{
    effect::{Commit, Effect},
    ids::{EndpointName, EntityName},
    machine::Arrival,
    message::{Delivery, Message},
    session_state::SessionState,
};
pub use sprag_runtime::Trace;
use sprag_transport::CommitError;

use crate::handlers::RunSummary;

/// What spans say about an endpoint.
pub struct TracedEndpoint {
    pub name: EndpointName,
    pub source: EntityName,
    pub has_inbox: bool,
    /// Where copies of parked messages are sent, if parking makes copies.
    pub parks_in: Option<EntityName>,
}

/// Makes spans.
pub trait Tracer: Send + Sync + 'static {
    /// Messages have come from the source, to a call that began then.
    fn receives(&self, endpoint: &TracedEndpoint, deliveries: &[Delivery], began: SystemTime);

    /// A delivery is in hand. None: it is no event's, and worth no span.
    fn takes(&self, endpoint: &TracedEndpoint, delivery: &Delivery, arrival: &Arrival) -> Option<Box<dyn Trail>>;

    /// The relay is about to send what a commit has left in the outbox. The answer is called with how it went.
    fn relays(&self, endpoint: &EndpointName, entity: &EntityName, message: &Message) -> Option<Ending>;

    /// Somebody sends messages through the host's operations, `within` a context of theirs. Those that carry none get one here. `endpoint`: one that reads
    /// from the same broker.
    fn sends(
        &self,
        endpoint: Option<&EndpointName>,
        entity: &EntityName,
        messages: &mut [Message],
        within: Option<&Trace>,
    ) -> Option<Ending>;
}

/// Called once that is over which was about to be done: how long it took, and why it failed if it did.
pub type Ending = Box<dyn FnOnce(Duration, Option<Stopped<'_>>) + Send>;

pub fn tell(ending: Option<Ending>, took: Duration, failure: Option<&sprag_transport::Error>) {
    let Some(ending) = ending else { return };
    let text = failure.map(ToString::to_string);
    let stopped = failure.zip(text.as_deref()).map(|(error, text)| Stopped { kind: refusal(error), text });
    ending(took, stopped);
}

/// What becomes of one delivery. Dropped without [`Trail::ends`] it leaves no span.
pub trait Trail: Send + Sync {
    /// What the handler reads as its context, and its messages carry.
    fn context(&self) -> Trace;

    /// A run has ended; nothing is decided yet.
    fn has_run(&self, run: &RunSummary, attempt: u32, took: Duration);

    /// A decision is about to be committed; the messages that leave with it get a context of their own here.
    fn commits(&self, endpoint: &TracedEndpoint, state: &SessionState, commit: &mut Commit);

    /// How the commit went.
    fn has_committed(&self, failure: Option<Stopped<'_>>);

    /// The commit found that the event had been decided while its run went on: the run's work was dropped.
    fn was_decided(&self);

    /// Given back undecided.
    fn puts_back(&self, why: &str);

    /// The worker is done with the delivery. One for which nothing was committed or put back is handled again soon, and leaves no span.
    /// What was put back is settled after this: the answer is called then.
    fn ends(self: Box<Self>) -> Option<Ending>;
}

/// What a commit does with its delivery, as the messaging conventions call it. Where a copy is parked, the delivery itself is completed.
pub fn settlement(endpoint: &TracedEndpoint, commit: &Commit) -> Option<&'static str> {
    commit.effects.iter().fold(None, |name, effect| match effect {
        Effect::Park { .. } if endpoint.parks_in.is_none() => Some("defer"),
        Effect::DeadLetter { .. } => Some("dead_letter"),
        Effect::Complete => name.or(Some("complete")),
        _ => name,
    })
}

/// Why something was not done, or not whole.
#[derive(Debug, Clone, Copy)]
pub struct Stopped<'a> {
    /// One of a few names.
    pub kind: &'static str,
    pub text: &'a str,
}

/// The names of what a transport may say to a settlement.
pub fn refusal(error: &sprag_transport::Error) -> &'static str {
    match error {
        sprag_transport::Error::LockLost => "lock-lost",
        sprag_transport::Error::Unavailable(_) => "unavailable",
        _ => "refused",
    }
}

/// The names of what stops a commit.
pub(crate) fn kind(error: &CommitError) -> &'static str {
    match error {
        CommitError::LockLost => "lock-lost",
        CommitError::LeaseLost => "lease-lost",
        CommitError::StateConflict => "state-conflict",
        CommitError::EventChanged => "event-changed",
        CommitError::Unavailable(_) | CommitError::Broker(_) => "unavailable",
        CommitError::Partial(_) => "partial",
        CommitError::TooLarge(_) => "too-large",
        CommitError::Refused(_) => "refused",
    }
}
