//! Erasing a session's records on request, whatever their age and outcome.

use bytes::Bytes;
use sprag_core::ids::{EndpointName, EventId, SessionId};
use sprag_macros::async_trait;

use crate::{
    error::Error,
    paging::{Listing, Page},
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RecordingScope {
    All,
    /// At least the recordings that name a `$session/` key of another session than their own, and those in another
    /// format than version 1. Both are rare, so stores can index them.
    CrossSession,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordingRow {
    pub endpoint: EndpointName,
    pub event_id: EventId,
    pub session: Option<SessionId>,
    pub recording: Bytes,
}

/// Inbox records, final ids and leases stay, so that a redelivery does not run. They hold only message ids.
#[async_trait]
pub trait Erase: Send + Sync + 'static {
    /// Deletes events with their history, messages and recordings. Unknown ids are ignored.
    async fn erase_events(&self, endpoint: &EndpointName, ids: &[EventId]) -> Result<(), Error>;

    /// Lists the recordings of all endpoints, in any order. A page may be empty and still have a `next`.
    async fn recordings(&self, scope: RecordingScope, page: &Page) -> Result<Listing<RecordingRow>, Error>;

    /// The state keys of the call records that have one of these owners. A record's owner is its session if it names
    /// one, and otherwise its fingerprint. The result can include other keys, so the caller must check each record.
    ///
    /// `None`: the records are not indexed, and the caller must scan them.
    async fn find_call_records(&self, endpoint: &EndpointName, owners: &[String])
    -> Result<Option<Vec<String>>, Error>;

    /// Deletes only the recordings of events. Unknown ids are ignored.
    async fn erase_recordings(&self, endpoint: &EndpointName, ids: &[EventId]) -> Result<(), Error>;

    /// Counts the open and ended actions on a session and its events at `endpoints`, or at all if that is empty.
    async fn count_actions(&self, session: &SessionId, endpoints: &[EndpointName]) -> Result<u64, Error>;

    /// Deletes those actions and returns their number. Their audit entries stay.
    async fn erase_actions(&self, session: &SessionId, endpoints: &[EndpointName]) -> Result<u64, Error>;

    /// Deletes outbox rows and returns their number. A claimed row stays, because its relay may still send it.
    async fn erase_outbox(&self, ids: &[i64]) -> Result<u64, Error>;
}
