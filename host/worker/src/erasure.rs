//! Fences the writes that no lock ties to an erased session.
//!
//! An erasure overwrites a marker in each endpoint's state before it deletes the endpoint's records. A writer reads the
//! marker, checks that its data is still there, and makes its write conditional on the marker. That write then either
//! precedes the marker and is erased, or fails with a conflict.

use sprag_core::{
    call,
    effect::{Commit, Effect, StoreWrite},
    ids::{EndpointName, SequenceNumber, SessionId},
    run::{End, StateRead, StateWrite},
    time::Timestamp,
};
use sprag_store::{Error, Store};
use sprag_transport::Place;

use crate::config::EndpointConfig;

#[derive(Debug, Clone, Copy)]
pub enum Marker {
    /// Written once the sessions' messages are gone.
    Messages,
    /// Written once the selected state keys are gone.
    State,
}

impl Marker {
    /// A condition must be on a key of the endpoint, and this is the only range that handlers and operators cannot
    /// see. The keys of calls are hexadecimal, so they cannot collide.
    fn key(self) -> String {
        let name = match self {
            Self::Messages => "erased-messages",
            Self::State => "erased-state",
        };
        format!("{}{name}", call::KEY_PREFIX)
    }

    /// `now` is on the clock that dates the endpoint's runs.
    pub async fn write(self, store: &dyn Store, endpoint: &EndpointName, now: Timestamp) -> Result<(), Error> {
        let mut write = StoreWrite::default();
        write.unit.writes.push(StateWrite { key: self.key(), value: Some(now.0.to_string().into()), ttl: None });
        store.write(endpoint, write).await.map(drop)
    }

    /// Returns the condition that no further erasure has happened, and the time of the last one.
    pub(crate) async fn read(self, config: &EndpointConfig) -> Result<(StateRead, Option<Timestamp>), Error> {
        let key = self.key();
        let row = config.store.state_get(&config.name, &key).await?;
        let at = row.as_ref().map(|row| serde_json::from_slice(&row.value).map(Timestamp)).transpose();
        let at = at.map_err(|error| Error::Invalid(format!("the state key {key} is unreadable: {error}")))?;
        Ok((StateRead::Key { key, version: row.map(|row| row.version).unwrap_or_default() }, at))
    }
}

/// Whether a message is in one of the places that were searched.
#[derive(PartialEq, Eq)]
pub(crate) enum Presence {
    Found {
        session: Option<SessionId>,
    },
    Gone,
    /// The message is on a remote broker.
    Unknown,
}

/// Makes a write about a message that is not locked fail if the message is erased first.
pub(crate) async fn guard_message(
    config: &EndpointConfig,
    places: &[Place],
    sequence: SequenceNumber,
    write: &mut StoreWrite,
) -> Result<Presence, Error> {
    // A remote broker's messages are never erased, and it bills every peek.
    if config.transport.metered().is_some() {
        return Ok(Presence::Unknown);
    }
    write.unit.reads.push(Marker::Messages.read(config).await?.0);
    for Place { entity, part, .. } in places {
        let found = config.transport.peek(entity, *part, None, sequence, 1).await;
        let found = found.map_err(|error| Error::Unavailable(error.to_string()))?;
        if let Some(peeked) = found.into_iter().find(|peeked| peeked.sequence == sequence) {
            return Ok(Presence::Found { session: peeked.message.session_id.clone() });
        }
    }
    Ok(Presence::Gone)
}

/// Drops the recording of a failed run if state keys were erased during the run, which may have read them. The commit
/// of a successful run needs no such check, because it validates the run's reads.
pub(crate) async fn guard_recording(
    config: &EndpointConfig,
    commit: &mut Commit,
    end: &End,
    is_turn: bool,
    started_at: Timestamp,
) -> Result<(), Error> {
    let Some(Effect::Store(write)) = commit.effects.first_mut() else { return Ok(()) };
    // A workflow's turn also succeeds if its try has failed.
    if write.recording.is_none() || matches!(end, End::Done | End::Handoff { .. }) && !is_turn {
        return Ok(());
    }
    let (condition, erased_at) = Marker::State.read(config).await?;
    if erased_at.is_some_and(|at| at >= started_at) {
        write.recording = None;
    } else {
        write.unit.reads.push(condition);
    }
    Ok(())
}
