//! A store in memory: for tests, and where `store = "memory"` is asked for.
//!
//! It applies [`crate::rules`] to plain maps, each call whole under one lock. What a
//! write does is in [`tables`]; what operators see is in [`listing`].

mod leases;
mod listing;
mod snapshot;
mod tables;

use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use parking_lot::Mutex;
use sprag_clock::VirtualClock;
use sprag_core::{
    action::Action,
    effect::{HistoryLine, OutcomeWrite, StoreWrite},
    ids::{ActionId, EndpointName, EventId, LeaseOwner, MessageId, SessionId},
    message::Message,
    time::Timestamp,
};

use crate::{
    ActionRefused, Answer, ClaimFilter, Error, EventPurge, NewAction, Outbox, OutboxRow, Purge, Queries, Question,
    Records, Retention, Try, Versioned, Written,
    lease::{Leased, Leases},
    query,
    race::ActionSnapshot,
    snapshot::Snapshot,
};
use tables::Tables;

#[derive(Debug)]
pub struct MemoryStore {
    tables: Mutex<Tables>,
    /// Like a database server, the store keeps its own time when a test gives the host another clock.
    clock: Option<VirtualClock>,
}

impl Default for MemoryStore {
    fn default() -> Self {
        Self::new()
    }
}

/// An independent copy of the contents.
impl Clone for MemoryStore {
    fn clone(&self) -> Self {
        Self { tables: Mutex::new(self.tables.lock().clone()), clock: self.clock.clone() }
    }
}

impl MemoryStore {
    pub fn new() -> Self {
        Self { tables: Mutex::default(), clock: VirtualClock::current() }
    }

    fn call<T>(&self, work: impl FnOnce(&mut Tables, Timestamp) -> T) -> Result<T, Error> {
        Ok(work(&mut self.tables.lock(), self.clock.as_ref().map_or_else(sprag_clock::now, VirtualClock::now)))
    }
}

#[async_trait]
impl Records for MemoryStore {
    async fn now(&self) -> Result<Timestamp, Error> {
        self.call(|_, now| now)
    }

    async fn check(&self, question: Question<'_>) -> Result<Answer, Error> {
        self.call(|tables, _| tables.check(&question))
    }

    async fn write(&self, endpoint: &EndpointName, write: StoreWrite) -> Result<Written, Error> {
        self.call(|tables, now| tables.write(endpoint, write, now))?
    }

    async fn write_all(&self, endpoint: &EndpointName, writes: Vec<StoreWrite>) -> Result<(), Error> {
        self.call(|tables, now| tables.write_all(endpoint, writes, now))?
    }

    async fn fence(&self, endpoint: &EndpointName, session: &SessionId) -> Result<i64, Error> {
        Ok(self.open_claim(endpoint, session).await?.token)
    }

    async fn open_claim(&self, endpoint: &EndpointName, session: &SessionId) -> Result<crate::OpenedClaim, Error> {
        self.call(|tables, now| tables.open_claim(endpoint, session, now))
    }

    async fn close_claim(&self, endpoint: &EndpointName, session: &SessionId) -> Result<(), Error> {
        self.call(|tables, _| tables.close_claim(endpoint, session))
    }

    async fn decisions_done(&self, endpoint: &EndpointName, message_ids: &[MessageId]) -> Result<(), Error> {
        self.call(|tables, _| message_ids.iter().for_each(|id| tables.decision_done(endpoint, id)))
    }

    async fn snapshot(&self, endpoint: &EndpointName, _: Instant) -> Result<Option<Box<dyn Snapshot>>, Error> {
        self.call(|tables, now| Some(Box::new(snapshot::StateCopy::new(tables, endpoint, now)) as _))
    }

    async fn state_get(&self, endpoint: &EndpointName, key: &str) -> Result<Option<Versioned>, Error> {
        self.call(|tables, now| tables.state_get(endpoint, key, now))
    }

    async fn state_scan(
        &self,
        endpoint: &EndpointName,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Vec<(String, Versioned)>, Error> {
        self.call(|tables, now| tables.state_scan(endpoint, prefix, after, limit, now))
    }

    fn leases(&self) -> Option<&dyn Leases> {
        Some(self)
    }
}

#[async_trait]
impl Purge for MemoryStore {
    async fn purge_inbox(&self, endpoint: &EndpointName, before: Timestamp, limit: u32) -> Result<u32, Error> {
        self.call(|tables, _| tables.purge_inbox(endpoint, before, limit))
    }

    async fn inbox_size(&self, endpoint: &EndpointName) -> Result<u64, Error> {
        self.call(|tables, _| tables.inbox_size(endpoint))
    }

    async fn purge_tracking(&self, keep: &Retention, limit: u32) -> Result<u32, Error> {
        self.call(|tables, _| tables.purge_tracking(keep, limit))
    }

    async fn purge_events(&self, request: &EventPurge, limit: u32) -> Result<u32, Error> {
        self.call(|tables, _| tables.purge_events(request, limit))
    }
}

#[async_trait]
impl Outbox for MemoryStore {
    async fn outbox_claim_filtered(
        &self,
        endpoints: &[EndpointName],
        which: Try,
        max: u32,
        lease: Duration,
        filter: &ClaimFilter,
    ) -> Result<Vec<OutboxRow>, Error> {
        self.call(|tables, now| tables.outbox_claim(endpoints, which, max, now, lease, filter))
    }

    async fn outbox_sent(&self, ids: &[i64]) -> Result<(), Error> {
        self.call(|tables, _| tables.outbox_sent(ids))
    }

    async fn outbox_release(&self, ids: &[i64]) -> Result<(), Error> {
        self.call(|tables, _| tables.outbox_release(ids))
    }

    async fn outbox_failed(&self, ids: &[i64], error: &str, tries: u32, again: Option<Duration>) -> Result<(), Error> {
        self.call(|tables, now| tables.outbox_failed(ids, error, tries, again.map(|pause| now.after(pause))))
    }

    async fn outbox_resolve(&self, id: i64, drop: bool) -> Result<bool, Error> {
        self.call(|tables, now| tables.outbox_resolve(id, drop, now))
    }

    async fn outbox_size(&self) -> Result<Vec<(EndpointName, query::OutboxSize)>, Error> {
        self.call(|tables, _| tables.outbox_size())
    }
}

#[async_trait]
impl Queries for MemoryStore {
    async fn create_actions(
        &self,
        actions: Vec<NewAction>,
        audit: query::AuditEntry,
    ) -> Result<Vec<Result<ActionId, ActionRefused>>, Error> {
        self.call(|tables, now| tables.create_actions(actions, audit, now))
    }

    async fn open_actions(&self, endpoint: &EndpointName, session: &SessionId) -> Result<Vec<Action>, Error> {
        self.call(|tables, _| tables.open_actions(endpoint, session))
    }

    async fn action_snapshot(&self) -> Result<ActionSnapshot, Error> {
        self.call(|tables, _| tables.action_snapshot())
    }

    async fn action(&self, id: ActionId) -> Result<Option<Action>, Error> {
        self.call(|tables, _| tables.action(id))
    }

    async fn action_of_key(&self, key: &str) -> Result<Option<ActionId>, Error> {
        self.call(|tables, _| tables.action_of_key(key))
    }

    async fn skip_record(
        &self,
        endpoint: &EndpointName,
        seen: &OutcomeWrite,
        line: HistoryLine,
    ) -> Result<bool, Error> {
        self.call(|tables, _| tables.skip_record(endpoint, seen, line))
    }

    async fn events(
        &self,
        filter: &query::EventFilter,
        page: &query::Page,
    ) -> Result<query::Listing<query::EventRow>, Error> {
        self.call(|tables, _| tables.list_events(filter, page))?
    }

    async fn find_events(&self, id: &str) -> Result<Vec<query::EventRow>, Error> {
        self.call(|tables, _| tables.find_events(id))
    }

    async fn history(&self, endpoint: &EndpointName, event_id: &EventId) -> Result<Vec<HistoryLine>, Error> {
        self.call(|tables, _| tables.history(endpoint, event_id))
    }

    async fn kept_message(&self, endpoint: &EndpointName, event_id: &EventId) -> Result<Option<Message>, Error> {
        self.call(|tables, _| tables.kept(endpoint, event_id, |event| &event.message))
    }

    async fn original_message(&self, endpoint: &EndpointName, event_id: &EventId) -> Result<Option<Message>, Error> {
        self.call(|tables, _| tables.kept(endpoint, event_id, |event| &event.original))
    }

    async fn recording(&self, endpoint: &EndpointName, event_id: &EventId) -> Result<Option<Bytes>, Error> {
        self.call(|tables, _| tables.event(endpoint, event_id)?.recording.clone())
    }

    async fn failure_groups(&self, filter: &query::EventFilter) -> Result<Vec<query::FailureGroup>, Error> {
        self.call(|tables, _| tables.failure_groups(filter))
    }

    async fn blocked_sessions(&self) -> Result<Vec<(EndpointName, u64)>, Error> {
        self.call(|tables, _| tables.blocked_sessions())
    }

    async fn inbox(
        &self,
        filter: &query::InboxFilter,
        page: &query::Page,
    ) -> Result<query::Listing<query::InboxRow>, Error> {
        self.call(|tables, _| tables.list_inbox(filter, page))?
    }

    async fn audit(
        &self,
        filter: &query::AuditFilter,
        page: &query::Page,
    ) -> Result<query::Listing<query::AuditRow>, Error> {
        self.call(|tables, _| tables.list_audit(filter, page))?
    }

    async fn add_audit(&self, entry: query::AuditEntry) -> Result<(), Error> {
        self.call(|tables, _| tables.add_audit(entry, Vec::new()))
    }

    async fn outbox(&self, page: &query::Page) -> Result<query::Listing<query::OutboxListRow>, Error> {
        self.call(|tables, _| tables.list_outbox(page))?
    }
}

#[async_trait]
impl Leases for MemoryStore {
    async fn acquire(
        &self,
        endpoint: &EndpointName,
        id: &MessageId,
        owner: &LeaseOwner,
        time: Duration,
    ) -> Result<Leased, Error> {
        self.call(|tables, now| tables.acquire(endpoint, id, owner, time, now))
    }

    async fn renew(
        &self,
        endpoint: &EndpointName,
        id: &MessageId,
        owner: &LeaseOwner,
        time: Duration,
    ) -> Result<bool, Error> {
        self.call(|tables, now| tables.renew(endpoint, id, owner, now.after(time)))
    }

    async fn release(&self, endpoint: &EndpointName, id: &MessageId, owner: &LeaseOwner) -> Result<(), Error> {
        self.call(|tables, _| tables.release(endpoint, id, owner))
    }
}
