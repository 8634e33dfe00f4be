//! The rules of a write, as pure functions. Stores look up the facts and call these. Where a store states a rule in
//! SQL, the conformance suite compares it with the function here.

use std::time::Duration;

use bytes::Bytes;
use sprag_core::{
    effect::{ExpectedEvent, OutcomeGuard, OutcomeWrite, StoreWrite},
    ids::EventId,
    machine::EventOwner,
    outcome::Outcome,
    run::{StateRead, Version},
    time::Timestamp,
};

use crate::{error::Error, lease::Leased, records::Written};

/// A fence is purged this long after it was issued. Its token is then refused, and the holder claims the session again.
pub const FENCE_RETENTION: Duration = Duration::from_secs(24 * 60 * 60);

/// What a store has found out about a write, inside its transaction.
#[derive(Debug, Clone, Copy, Default)]
pub struct Facts {
    /// The write has a fence, and the session has another token or none.
    pub fenced: bool,
    /// The write ends a lease that its owner no longer holds.
    pub lease_lost: bool,
    /// A decision with the same message id is stored.
    pub decided: bool,
    /// The write claims its event and [`is_event_taken`], or [`is_event_changed`].
    pub event_changed: bool,
    /// The write's first record is in the inbox.
    pub recorded: bool,
}

/// How much of an admitted write takes effect. The history line and the ends of action and lease always do.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Standing {
    /// Everything, provided that each state read passes [`read_holds`].
    New,
    /// Everything but the unit of work.
    Recorded,
    /// Nothing else, so that a late success cannot record what the first decision left failed.
    Decided,
}

impl Standing {
    pub fn written(self) -> Written {
        if self == Self::New { Written::Done } else { Written::AlreadyDecided }
    }
}

/// Refuses a write, or returns its standing.
pub fn admit(facts: Facts) -> Result<Standing, Error> {
    match facts {
        Facts { fenced: true, .. } => Err(Error::Fenced),
        Facts { lease_lost: true, .. } => Err(Error::LeaseLost),
        Facts { decided: true, .. } => Ok(Standing::Decided),
        Facts { event_changed: true, .. } => Err(Error::EventChanged),
        Facts { recorded: true, .. } => Ok(Standing::Recorded),
        Facts { .. } => Ok(Standing::New),
    }
}

/// Converts the result that a write would have alone into that of its batch, which takes only new writes.
pub fn admit_to_batch(alone: Result<Standing, Error>) -> Result<(), Error> {
    match alone {
        Ok(Standing::New) => Ok(()),
        Ok(_) | Err(Error::EventChanged | Error::LeaseLost) => Err(Error::StateConflict),
        Err(error) => Err(error),
    }
}

/// Whether an event's row, which describes `owner`, belongs to another message than `claim`.
pub fn is_event_taken(owner: &EventOwner, claim: &OutcomeWrite) -> bool {
    let has_other_payload = owner.payload_digest.zip(claim.payload_digest).is_some_and(|(one, other)| one != other);
    owner.source_id.is_some()
        && (owner.source_id != claim.source_id || owner.session != claim.session || has_other_payload)
}

/// Whether an event's outcome and attempt count differ from those that a write was decided on. `recorded`: the write's
/// first record is in the inbox. A first delivery is then only a duplicate, which [`Standing::Recorded`] covers.
pub fn is_event_changed(expected: Option<ExpectedEvent>, stored: Option<(Outcome, u32)>, recorded: bool) -> bool {
    let stored = stored.filter(|(outcome, _)| *outcome != Outcome::Pending);
    match expected {
        None => false,
        Some(ExpectedEvent::Undecided) => stored.is_some() && !recorded,
        Some(ExpectedEvent::Decided { outcome, attempts }) => stored != Some((outcome, attempts)),
    }
}

/// Whether `new` overwrites the stored outcome and attempt count. A pending event has no outcome.
pub fn may_replace(stored: Option<(Outcome, u32)>, new: &OutcomeWrite) -> bool {
    match (stored, new.guard) {
        (None | Some((Outcome::Pending, _)), _) | (_, OutcomeGuard::Resubmitted) => true,
        (_, OutcomeGuard::IfAbsent) => false,
        (Some((outcome, attempts)), OutcomeGuard::Newer) => !outcome.is_final() && attempts <= new.attempts,
    }
}

/// The row after `new` has replaced `stored`: descriptive fields that `new` leaves empty keep their values.
pub fn merge_outcome(new: OutcomeWrite, stored: &OutcomeWrite) -> OutcomeWrite {
    OutcomeWrite {
        message_id: new.message_id.or_else(|| stored.message_id.clone()),
        source_id: new.source_id.or_else(|| stored.source_id.clone()),
        session: new.session.or_else(|| stored.session.clone()),
        event_type: if new.event_type.as_str().is_empty() { stored.event_type.clone() } else { new.event_type },
        correlation_id: new.correlation_id.or_else(|| stored.correlation_id.clone()),
        payload_digest: new.payload_digest.or(stored.payload_digest),
        handler: new.handler.or_else(|| stored.handler.clone()),
        digest: new.digest.or(stored.digest),
        enqueued_at: if new.enqueued_at == Timestamp::default() { stored.enqueued_at } else { new.enqueued_at },
        ..new
    }
}

/// Whether a read is still valid. `current` is what the same read finds now, in key order, without expired keys.
pub fn read_holds<'a>(read: &'a StateRead, current: impl IntoIterator<Item = (&'a str, Version)>) -> bool {
    let mut current = current.into_iter();
    match read {
        StateRead::Key { version, .. } => current.next().map(|(_, version)| version).unwrap_or_default() == *version,
        StateRead::Scan { found, .. } => current.eq(found.iter().map(|(key, version)| (key.as_str(), *version))),
    }
}

/// Why a lease that is stored keeps a new acquisition out, if it does. A handed-off lease has no expiry.
pub fn lease_refusal(expires_at: Option<Timestamp>, is_same_owner: bool, now: Timestamp) -> Option<Leased> {
    let Some(until) = expires_at else { return Some(Leased::HandedOff) };
    (until > now && !is_same_owner).then(|| Leased::InProgress { left: until.since(now) })
}

/// Whether a state key has not expired.
pub fn is_live(expires_at: Option<Timestamp>, now: Timestamp) -> bool {
    expires_at.is_none_or(|at| at > now)
}

/// The event that a write's outgoing messages are attributed to.
pub fn event_of(write: &StoreWrite) -> Option<&EventId> {
    write.outcome.as_ref().map(|outcome| &outcome.event_id).or(write.history.as_ref().map(|line| &line.event_id))
}

/// The recording to store if the write's outcome is stored. With `None`, an earlier recording stays.
pub fn recording_of(write: &StoreWrite) -> Option<&Bytes> {
    write.outcome.as_ref()?.keep.as_ref().and(write.recording.as_ref())
}
