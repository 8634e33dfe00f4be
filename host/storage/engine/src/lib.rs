//! The interface between the worker and storage: claim, fetch, renew, commit, release.
//!
//! `sprag_testkit::engine` checks every implementation against the rules stated here.
//!
//! A connector fills an engine's queue through `ingress`, and `erase` removes a session's queued messages.

mod erase;
mod fencing;
mod ingress;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
pub use erase::{Caused, Eraser, ErasureScope, QueueCounts, Selection};
pub use fencing::{Fencing, Note};
pub use ingress::{Feed, Inbound, Ingress, POSITIONS, PositionWrite, Rejection};
use sprag_core::{
    effect::Commit,
    ids::{MessageId, SequenceNumber, SessionId},
    message::{Delivery, Origin},
    run::Version,
};
use sprag_macros::async_trait;
pub use sprag_store::Written;
pub use sprag_transport::{CommitError, EntitySettings, Error, Parked};

/// A fetch of up to this many bytes needs no share of the worker's memory budget. It is the default `max_message_size`.
pub const SMALL_FETCH: u64 = 1 << 20;

/// The source of one endpoint, together with the store that its commits go to.
#[async_trait]
pub trait Engine: Send + Sync + 'static {
    /// The source's settings, or the configured ones while a remote source is unreachable.
    async fn settings(&self) -> Result<EntitySettings, Error>;

    /// Asks the broker to keep delivering messages past their delivery limit, because the worker enforces that limit.
    fn keep_exhausted(&self);

    /// Locks up to `max` sessions, or messages of a source without sessions. Returns as soon as it has one, and with
    /// none after `wait`.
    ///
    /// The worker makes one call at a time, and `max` is its free capacity. Up to `max` requests may therefore stay in
    /// flight between calls. Cancelling the call loses nothing.
    async fn claim(&self, max: usize, wait: Duration) -> Result<Vec<Arc<dyn Claim>>, Error>;

    /// Like [`Self::claim`], but locks only work for which a caller waits, and has no timeout. The worker calls it
    /// instead while only the slots for callers are free.
    async fn claim_awaited(&self, _max: usize) -> Result<Vec<Arc<dyn Claim>>, Error> {
        std::future::pending().await
    }

    /// The worker stops claiming for now. Cancels requests in flight and releases whatever they have locked.
    async fn suspend(&self) {}

    /// Whether other hosts may serve the same endpoint.
    fn is_shared(&self) -> bool {
        false
    }

    /// Whether a commit changes the store and the source in one transaction.
    fn is_atomic(&self) -> bool {
        true
    }
}

/// Reads the parked messages of a claim's session.
#[async_trait]
pub trait ParkedMessages: Send + Sync {
    /// The session's oldest parked message. Fetched messages may be unsettled meanwhile.
    async fn fetch_parked(&self) -> Result<Parked, Error>;

    /// Up to `limit` parked messages that follow the one from [`Self::fetch_parked`], which is still unsettled. They
    /// have at most [`SMALL_FETCH`] bytes. The worker commits or puts back each of them before it fetches again.
    ///
    /// An engine that cannot commit several parked messages together returns none.
    async fn fetch_more_parked(&self, _limit: usize) -> Result<Vec<Delivery>, Error> {
        Ok(Vec::new())
    }
}

/// The exclusive right to one session, or to one message of a source without sessions. One lock covers all fetched
/// messages. A claim that is dropped without [`Claim::release`] lasts until that lock expires at the latest.
#[async_trait]
pub trait Claim: Fencing + ParkedMessages {
    fn session(&self) -> Option<&SessionId>;

    /// The session's stored state. The worker reads it once per session claim, before the first fetch.
    async fn state(&self) -> Result<Option<Bytes>, Error>;

    /// Writes the session's state outside a commit.
    async fn set_state(&self, state: Option<Bytes>) -> Result<(), Error>;

    /// Up to `limit` waiting messages, in order. Never waits for more to arrive: empty means that there is none. The
    /// worker calls it only when it has committed all messages of the previous fetch.
    ///
    /// A message must not use up its deliveries behind a predecessor that fails or crashes the host repeatedly.
    async fn fetch(&self, limit: usize) -> Result<Vec<Delivery>, Error>;

    /// The session's turn is over. Returns true if it has prefetched messages that a release would waste. The next
    /// [`Claim::fetch`] then takes only those, and requests no more.
    fn finish_prefetch(&self) -> bool {
        false
    }

    /// The most bytes that the next [`Claim::fetch`] or [`ParkedMessages::fetch_parked`] reads, or 0 if unknown.
    ///
    /// That call then reads no more than this or [`SMALL_FETCH`], whatever has arrived or expired meanwhile. If the
    /// first message no longer fits, it returns none, or [`Parked::Busy`].
    async fn next_fetch_size(&self, _origin: Origin) -> Result<u64, Error> {
        Ok(0)
    }

    /// The evidence about crashes during earlier deliveries of a fetched message.
    fn provenance(&self, delivery: &Delivery) -> Provenance {
        Provenance { key: delivery.sequence, counted_deliveries: None, crashed_claims: 0 }
    }

    /// Extends the lock and returns its remaining time. Runs concurrently with the other calls.
    async fn renew(&self) -> Result<Duration, Error>;

    /// Commits the decisions on the oldest unsettled messages, which are all parked or all active. It runs to its
    /// end even if the caller stops waiting. It fails with [`CommitError::LockLost`] if another host has taken the claim
    /// over, or the messages have been erased.
    ///
    /// In a batch of several, each commit is one store write followed by `Complete`, without SQL, lease or action. Ids
    /// are distinct, and all state reads and writes are in the first. The store writes all or none: if one would be
    /// refused or was decided before, the result is [`CommitError::StateConflict`], all messages stay fetched, and
    /// the worker repeats them singly.
    ///
    /// The call may return once the store's write is durable, with completions still in flight. If one of them fails,
    /// a later call on the claim fails, and the redelivered message is recognised.
    async fn commit(&self, batch: Vec<Decided>) -> Result<Committed, CommitError>;

    /// Waits on the engine's clock before a message without a session is put back. Cancelling the call loses nothing.
    async fn hold(&self, delay: Duration) {
        tokio::time::sleep(delay).await;
    }

    /// Gives other hosts precedence for this claim's messages after its release. Returns the delay to release it with,
    /// which is `delay` if the engine can only let the hosts compete again.
    fn leave_to_other_hosts(&self, delay: Duration) -> Duration {
        delay
    }

    /// Returns the oldest unsettled message, or a parked one, to its place. Except after a parked message, the next
    /// call is [`Claim::release`].
    async fn put_back(&self, delivery: &Delivery, counts_as_delivery: bool) -> Result<(), Error>;

    /// Whether [`Claim::release`] applies its delay. Some brokers cannot delay a message without a session.
    fn can_delay(&self) -> bool {
        self.session().is_some()
    }

    /// Waits for completions in flight, returns unsettled messages in order without counting a delivery, and ends the
    /// claim. A session is not offered again before `delay` has passed.
    async fn release(&self, delay: Duration) -> Result<(), Error>;
}

/// The decision on one delivery.
#[derive(Debug, Clone)]
pub struct Decided {
    pub delivery: Delivery,
    /// The id under which the store keeps decisions on this message. It can differ from the transport's message id.
    pub message_id: Option<MessageId>,
    pub commit: Commit,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Committed {
    pub written: Written,
    /// Published messages that the commit itself delivered. The others are in the outbox.
    pub sent: u64,
    /// The new version of the workflow's record. An atomic engine reports it at least for a commit that leaves its
    /// message unsettled.
    pub record_version: Option<Version>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Provenance {
    /// Identifies the message among all of the endpoint's, parked ones included, across restarts.
    pub key: SequenceNumber,
    /// Earlier deliveries, if they may have gone to other hosts. `None`: this host's flight recorder knows them all.
    pub counted_deliveries: Option<u32>,
    /// Claims on the message's session that ended with their hosts since a run in that session last finished.
    pub crashed_claims: u32,
}

/// The result of a commit whose store write failed.
pub fn commit_error(error: sprag_store::Error) -> CommitError {
    match error {
        sprag_store::Error::Fenced => CommitError::LockLost,
        sprag_store::Error::StateConflict => CommitError::StateConflict,
        sprag_store::Error::EventChanged => CommitError::EventChanged,
        sprag_store::Error::LeaseLost => CommitError::LeaseLost,
        sprag_store::Error::Refused(text) | sprag_store::Error::Invalid(text) => CommitError::Refused(text),
        error => CommitError::Unavailable(error.to_string()),
    }
}
