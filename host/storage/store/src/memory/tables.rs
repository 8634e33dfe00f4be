//! The store and its maps.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_clock::VirtualClock;
use sprag_core::{
    action::{Action, ActionState},
    effect::{Decision, HistoryLine, OutcomeWrite},
    ids::{ActionId, EndpointName, EventId, LeaseOwner, MessageId, SessionId},
    message::Message,
    run::Outgoing,
    time::Timestamp,
};

use crate::{Versioned, query::AuditEntry};

#[derive(Debug)]
pub struct MemoryStore {
    pub(super) tables: Mutex<Tables>,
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

    pub(super) fn time(&self) -> Timestamp {
        self.clock.as_ref().map_or_else(sprag_clock::now, VirtualClock::now)
    }
}

#[derive(Debug, Clone, Default)]
pub(super) struct Tables {
    pub(super) endpoints: BTreeMap<EndpointName, Endpoint>,
    pub(super) outbox: BTreeMap<i64, OutboxEntry>,
    pub(super) actions: BTreeMap<ActionId, Action>,
    pub(super) idempotency_keys: HashMap<String, ActionId>,
    pub(super) audit: BTreeMap<i64, (AuditEntry, Vec<ActionId>)>,
    pub(super) components: BTreeMap<String, BTreeMap<u32, Bytes>>,
    /// The source of all versions, tokens and row ids.
    counter: i64,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Endpoint {
    /// The time and row id of each record.
    pub(super) inbox: BTreeMap<MessageId, (Timestamp, i64)>,
    pub(super) leases: BTreeMap<MessageId, Lease>,
    pub(super) finals: BTreeMap<MessageId, Timestamp>,
    pub(super) decisions: BTreeMap<MessageId, (Decision, Timestamp)>,
    pub(super) state: BTreeMap<String, Versioned>,
    /// Token, time and open claims.
    pub(super) fences: BTreeMap<SessionId, (i64, Timestamp, u32)>,
    pub(super) events: BTreeMap<EventId, Event>,
}

#[derive(Debug, Clone)]
pub(super) struct Lease {
    pub(super) id: i64,
    pub(super) owner: LeaseOwner,
    pub(super) taken_at: Timestamp,
    /// `None`: handed off.
    pub(super) expires_at: Option<Timestamp>,
}

#[derive(Debug, Clone)]
pub(super) struct Event {
    /// `keep` and `guard` have their default values.
    pub(super) outcome: OutcomeWrite,
    pub(super) history: Vec<HistoryLine>,
    pub(super) kept: Option<Kept>,
    pub(super) ordinal: i64,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Kept {
    pub(super) message: Message,
    /// The message before an operator first edited it.
    pub(super) original: Option<Message>,
    pub(super) recording: Option<Bytes>,
}

#[derive(Debug, Clone)]
pub(super) struct OutboxEntry {
    pub(super) endpoint: EndpointName,
    pub(super) outgoing: Outgoing,
    pub(super) event_id: Option<EventId>,
    pub(super) created_at: Timestamp,
    pub(super) tries: u32,
    pub(super) error: Option<String>,
    /// `None`: poison.
    pub(super) due_at: Option<Timestamp>,
    pub(super) claimed_until: Option<Timestamp>,
}

impl Tables {
    pub(super) fn next_id(&mut self) -> i64 {
        self.counter += 1;
        self.counter
    }

    pub(super) fn endpoint(&mut self, name: &EndpointName) -> &mut Endpoint {
        self.endpoints.entry(name.clone()).or_default()
    }

    pub(super) fn event(&mut self, name: &EndpointName, event_id: &EventId) -> Option<&mut Event> {
        self.endpoint(name).events.get_mut(event_id)
    }

    pub(super) fn open_actions(&self) -> impl Iterator<Item = &Action> {
        self.actions.values().filter(|action| action.state == ActionState::Open)
    }

    pub(super) fn send(&mut self, name: &EndpointName, outgoing: Outgoing, event_id: Option<EventId>, now: Timestamp) {
        let (id, endpoint, due_at) = (self.next_id(), name.clone(), Some(Timestamp(i64::MIN)));
        let (tries, error, claimed_until) = (0, None, None);
        let entry = OutboxEntry { endpoint, outgoing, event_id, created_at: now, tries, error, due_at, claimed_until };
        self.outbox.insert(id, entry);
    }
}

/// Removes matching entries while `budget` lasts, and subtracts them from it.
pub(super) fn remove_where<K: Ord, V>(map: &mut BTreeMap<K, V>, budget: &mut u32, matches: impl Fn(&V) -> bool) {
    map.retain(|_, value| {
        let is_removed = *budget > 0 && matches(value);
        *budget -= u32::from(is_removed);
        !is_removed
    });
}
