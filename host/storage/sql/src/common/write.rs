//! A [`StoreWrite`] as rows.

use std::{
    any::Any,
    collections::{BTreeMap, BTreeSet},
    fmt,
    time::Duration,
};

use sprag_core::{
    effect::{
        ActionResult, ActionWrite, Decision, ExpectedEvent, HistoryLine, LeaseEnding, OutcomeGuard, OutcomeWrite,
        StoreWrite,
    },
    identity::IdentityHash,
    ids::{
        ActionId, Digest, EndpointName, EntityName, EventId, EventType, HandlerName, LeaseOwner, MessageId, SessionId,
    },
    message::Message,
    outcome::Outcome,
    reason::ReasonKind,
    run::{Outgoing, StateRead, StateWrite},
};
use sprag_store::{Error, NewAction, codec, decision, rules};

use super::text::Text;

/// The outcomes that are final, for conditions.
#[macro_export]
macro_rules! finals {
    () => {
        "('completed', 'skipped', 'dead-lettered', 'unsupported')"
    };
}
pub use finals;

/// A hash as a value.
pub type Key = Vec<u8>;

pub fn message_key(endpoint: &EndpointName, id: &MessageId) -> Key {
    IdentityHash::of(endpoint, id).0.to_vec()
}

pub fn event_key(endpoint: &EndpointName, id: &EventId) -> Key {
    message_key(endpoint, &MessageId::from(id.as_str()))
}

pub fn session_key(endpoint: &EndpointName, id: &SessionId) -> Key {
    message_key(endpoint, &MessageId::from(id.as_str()))
}

/// A text of any length as an index takes it.
pub fn digest_key(text: &str) -> Key {
    Digest::of(text.as_bytes()).0.to_vec()
}

/// What can be added to any time.
pub fn millis(time: Duration) -> i64 {
    i64::try_from(time.as_millis()).unwrap_or(i64::MAX / 4).clamp(1, i64::MAX / 4)
}

/// A time to live in milliseconds. Zero expires at once.
pub fn ttl_millis(write: &StateWrite) -> Option<i64> {
    write.ttl.map(|ttl| if ttl.is_zero() { 0 } else { millis(ttl) })
}

/// The bounds, inclusive and exclusive, of the stored keys that start with `prefix` and follow `after`.
pub fn key_range(prefix: &str, after: Option<&str>, encode: fn(&[u8]) -> Vec<u8>) -> (Vec<u8>, Vec<u8>) {
    let mut below = encode(prefix.as_bytes());
    // Appending a zero byte gives the next possible key.
    let from =
        after.filter(|after| *after >= prefix).map_or(below.clone(), |key| encode(&[key.as_bytes(), &[0]].concat()));
    // UTF-8 has no byte 255, so the increment cannot overflow and 255 is above every key.
    match below.last_mut() {
        Some(last) => *last += 1,
        None => below.push(255),
    }
    (from, below)
}

/// A [`StoreWrite`] as values for statements.
#[derive(Debug)]
pub struct Prepared {
    pub decision: Option<DecisionRow>,
    pub records: Vec<IdRow>,
    pub finals: Vec<IdRow>,
    pub event: Option<Event>,
    /// See [`StoreWrite::expects`].
    pub expects: Option<ExpectedEvent>,
    pub line: Option<Line>,
    pub outgoing: Vec<OutgoingRow>,
    pub endpoint: EndpointName,
    pub reads: Vec<StateRead>,
    pub writes: Vec<StateWrite>,
    pub fence: Option<(Key, i64)>,
    pub action: Option<ActionEnd>,
    pub lease: Option<LeaseRow>,
    pub has_unit: bool,
    /// Part of a `write_all`.
    pub must_be_new: bool,
    /// A conflict or a duplicate is unlikely, so the dialect may write before it has the results of its checks.
    pub is_optimistic: bool,
    /// What the PostgreSQL engine commits with it.
    pub queues: Option<Box<dyn QueueChange>>,
}

/// Changes to queues in the store's database. Only the dialect that made them knows their type.
pub trait QueueChange: Any + fmt::Debug + Send + Sync {
    /// The approximate size on the wire.
    fn bytes(&self) -> usize;
}

/// The end of a lease as values.
#[derive(Debug)]
pub struct LeaseRow {
    pub hash: Key,
    pub owner: Option<Text<LeaseOwner>>,
    pub how: LeaseEnding,
}

#[derive(Debug)]
pub struct DecisionRow {
    pub hash: Key,
    pub endpoint: Text<EndpointName>,
    pub message_id: Text<MessageId>,
    pub outcome: &'static str,
    pub rest: Vec<u8>,
}

/// An id that is recorded or final, if the decision of the same write is the one that stands.
#[derive(Debug)]
pub struct IdRow {
    pub hash: Key,
    pub endpoint: Text<EndpointName>,
    pub message_id: Text<MessageId>,
    pub decision: Option<Key>,
}

#[derive(Debug)]
pub struct Event {
    pub hash: Key,
    pub endpoint: Text<EndpointName>,
    pub event_id: Text<EventId>,
    pub message_id: Option<Text<MessageId>>,
    pub source_id: Option<Text<MessageId>>,
    pub session: Option<Text<SessionId>>,
    pub event_type: Text<EventType>,
    pub correlation_id: Option<Text<String>>,
    pub payload_digest: Option<i64>,
    /// None: it is pending.
    pub outcome: Option<&'static str>,
    pub reason: Option<Text<String>>,
    pub reason_kind: Option<i64>,
    pub error_kind: Option<Text<String>>,
    pub error_text: Option<Text<String>>,
    pub attempts: i64,
    pub handler: Option<Text<HandlerName>>,
    pub digest: Option<Vec<u8>>,
    pub enqueued_at: i64,
    pub at: i64,
    pub kept_session: Option<Text<SessionId>>,
    pub kept_header: Option<Vec<u8>>,
    pub kept_body: Option<Vec<u8>>,
    pub recording: Option<Vec<u8>>,
    pub guard: OutcomeGuard,
    /// See [`StoreWrite::claims_event`].
    pub is_claim: bool,
}

#[derive(Debug)]
pub struct Line {
    pub event: Key,
    pub endpoint: Text<EndpointName>,
    pub event_id: Text<EventId>,
    pub kind: &'static str,
    pub at: i64,
    pub message_id: Option<Text<MessageId>>,
    pub outcome: Option<&'static str>,
    pub attempt: i64,
    pub started_at: Option<i64>,
    pub took: Option<i64>,
    pub handler: Option<Text<HandlerName>>,
    pub digest: Option<Vec<u8>>,
    pub reason: Option<Text<String>>,
    pub reason_kind: Option<i64>,
    pub error_kind: Option<Text<String>>,
    pub error_text: Option<Text<String>>,
    pub by: Option<Text<String>>,
    pub queued: Option<i64>,
    pub cause: Option<Text<MessageId>>,
    pub published: Option<Text<String>>,
    pub retry_at: Option<i64>,
}

#[derive(Debug)]
pub struct OutgoingRow {
    pub endpoint: Text<EndpointName>,
    pub entity: Text<EntityName>,
    pub session: Option<Text<SessionId>>,
    pub lane: Option<Key>,
    pub message_id: Option<Text<MessageId>>,
    pub event_id: Option<Text<EventId>>,
    pub header: Vec<u8>,
    pub body: Vec<u8>,
}

#[derive(Debug)]
pub struct ActionEnd {
    pub id: i64,
    pub state: &'static str,
    pub text: Text<String>,
    pub at: i64,
}

/// A message in its columns.
fn encoded(message: &Message) -> Result<(Vec<u8>, Vec<u8>), Error> {
    let (header, body) = codec::encode(message).map_err(|error| Error::Invalid(error.to_string()))?;
    Ok((header, body.into_owned()))
}

/// Stands for one entity and one session, within which messages keep their order, whatever the length of their names.
pub fn lane(entity: &EntityName, session: &SessionId) -> Key {
    let text = format!("{}:{entity}{session}", entity.as_str().len());
    Digest::of(text.as_bytes()).0.to_vec()
}

impl DecisionRow {
    pub fn new(endpoint: &EndpointName, decision: Decision) -> Result<Self, Error> {
        let rest = decision::encode(decision.attempt, &decision.rest);
        Ok(Self {
            hash: message_key(endpoint, &decision.message_id),
            endpoint: Text(endpoint.clone()),
            message_id: Text(decision.message_id),
            outcome: decision.outcome.name(),
            rest: rest.map_err(|error| Error::Invalid(error.to_string()))?,
        })
    }
}

impl Event {
    pub fn new(endpoint: &EndpointName, outcome: OutcomeWrite, is_claim: bool) -> Result<Self, Error> {
        let (kept_header, kept_body) = outcome.keep.as_deref().map(encoded).transpose()?.unzip();
        let (error_kind, error_text) = outcome.error.map(|error| (Text(error.kind), Text(error.text))).unzip();
        Ok(Self {
            hash: event_key(endpoint, &outcome.event_id),
            endpoint: Text(endpoint.clone()),
            event_id: Text(outcome.event_id),
            message_id: outcome.message_id.map(Text),
            source_id: outcome.source_id.map(Text),
            session: outcome.session.map(Text),
            event_type: Text(outcome.event_type),
            correlation_id: outcome.correlation_id.map(Text),
            payload_digest: outcome.payload_digest,
            outcome: Some(outcome.outcome).filter(|it| *it != Outcome::Pending).map(Outcome::name),
            reason: outcome.reason.map(Text),
            reason_kind: outcome.reason_kind.map(ReasonKind::code),
            error_kind,
            error_text,
            attempts: outcome.attempts.into(),
            handler: outcome.handler.map(Text),
            digest: outcome.digest.map(|digest| digest.0.to_vec()),
            enqueued_at: outcome.enqueued_at.0,
            at: outcome.at.0,
            kept_session: outcome.keep.and_then(|message| message.session_id).map(Text),
            kept_header,
            kept_body,
            recording: None,
            guard: outcome.guard,
            is_claim,
        })
    }
}

impl Line {
    pub fn new(endpoint: &EndpointName, line: HistoryLine) -> Self {
        let (error_kind, error_text) = line.error.map(|error| (Text(error.kind), Text(error.text))).unzip();
        Self {
            event: event_key(endpoint, &line.event_id),
            endpoint: Text(endpoint.clone()),
            event_id: Text(line.event_id),
            kind: line.kind.name(),
            at: line.at.0,
            message_id: line.message_id.map(Text),
            outcome: line.outcome.map(Outcome::name),
            attempt: line.attempt.into(),
            started_at: line.started_at.map(|at| at.0),
            took: line.took.map(decision::nanos),
            handler: line.handler.map(Text),
            digest: line.digest.map(|digest| digest.0.to_vec()),
            reason: line.reason.map(Text),
            reason_kind: line.reason_kind.map(ReasonKind::code),
            error_kind,
            error_text,
            by: line.by.map(Text),
            queued: line.queued.map(decision::nanos),
            cause: line.cause.map(Text),
            published: line.published.map(|published| Text(published.to_text())),
            retry_at: line.retry_at.map(|at| at.0),
        }
    }
}

impl OutgoingRow {
    pub fn new(endpoint: &EndpointName, event_id: Option<&EventId>, outgoing: Outgoing) -> Result<Self, Error> {
        let (header, body) = encoded(&outgoing.message)?;
        Ok(Self {
            endpoint: Text(endpoint.clone()),
            lane: outgoing.message.session_id.as_ref().map(|session| lane(&outgoing.entity, session)),
            entity: Text(outgoing.entity),
            session: outgoing.message.session_id.map(Text),
            message_id: outgoing.message.message_id.map(Text),
            event_id: event_id.cloned().map(Text),
            header,
            body,
        })
    }
}

/// The message that carries an accepted action to its endpoint's source.
pub fn control(wish: &NewAction, id: ActionId) -> Result<OutgoingRow, Error> {
    let message = wish.control_message(id);
    OutgoingRow::new(&wish.endpoint, wish.event_id.as_ref(), Outgoing { entity: wish.source.clone(), message })
}

impl ActionEnd {
    pub fn new(end: ActionWrite) -> Self {
        let (state, text) = match end.result {
            ActionResult::Applied { text } => ("applied", text),
            ActionResult::Conflict { text } => ("conflict", text),
        };
        Self { id: end.id.0, state, text: Text(text), at: end.at.0 }
    }
}

impl Prepared {
    pub fn new(endpoint: &EndpointName, write: StoreWrite) -> Result<Self, Error> {
        let event_id = rules::event_of(&write).cloned();
        let recording = rules::recording_of(&write).map(|bytes| bytes.to_vec());
        let has_unit = !write.unit.is_empty();
        let outgoing = write.unit.outgoing.into_iter().map(|one| OutgoingRow::new(endpoint, event_id.as_ref(), one));
        let outgoing = outgoing.collect::<Result<_, _>>()?;
        let decision = write.decision.map(|decision| DecisionRow::new(endpoint, decision)).transpose()?;
        let rows = |ids: Vec<MessageId>| {
            let row = |id: MessageId| IdRow {
                hash: message_key(endpoint, &id),
                endpoint: Text(endpoint.clone()),
                message_id: Text(id),
                decision: decision.as_ref().map(|decision| decision.hash.clone()),
            };
            // SQL Server cannot insert one key twice in a statement.
            let mut seen = BTreeSet::new();
            ids.into_iter().filter(|id| seen.insert(id.clone())).map(row).collect()
        };
        let event = write.outcome.map(|outcome| Event::new(endpoint, outcome, write.claims_event)).transpose()?;
        Ok(Self {
            records: rows(write.record),
            finals: rows(write.finals),
            decision,
            event: event.map(|event| Event { recording, ..event }),
            expects: write.expects,
            line: write.history.map(|line| Line::new(endpoint, line)),
            outgoing,
            endpoint: endpoint.clone(),
            reads: write.unit.reads,
            writes: write.unit.writes,
            fence: write.fence.map(|fence| (session_key(endpoint, &fence.session), fence.token)),
            action: write.action.map(ActionEnd::new),
            lease: write.lease.map(|end| LeaseRow {
                hash: message_key(endpoint, &end.id),
                owner: end.owner.map(Text),
                how: end.how,
            }),
            has_unit,
            must_be_new: false,
            is_optimistic: false,
            queues: None,
        })
    }

    /// It records ids and does nothing else.
    pub fn only_records(&self) -> bool {
        let decides = self.decision.is_some() || !self.finals.is_empty() || self.lease.is_some();
        let tells = self.event.is_some() || self.line.is_some() || self.action.is_some() || self.queues.is_some();
        !(decides || tells || self.has_unit || self.fence.is_some() || self.must_be_new || self.records.is_empty())
    }

    pub fn has_scanned(&self) -> bool {
        self.reads.iter().any(|read| matches!(read, StateRead::Scan { .. }))
    }

    /// A scan is validated against committed state only, so it cannot follow other writes in a transaction.
    pub fn may_be_shared(&self) -> bool {
        !self.has_scanned()
    }

    /// The state keys that it names, and whether it writes them.
    pub fn state_keys(&self) -> BTreeMap<&str, bool> {
        let mut keys: BTreeMap<_, _> = self.writes.iter().map(|write| (write.key.as_str(), true)).collect();
        for read in &self.reads {
            if let StateRead::Key { key, .. } = read {
                keys.entry(key).or_insert(false);
            }
        }
        keys
    }

    /// The keys of the rows that no other write in its transaction may touch.
    pub fn keys(&self) -> impl Iterator<Item = &Key> {
        let ids = self.records.iter().chain(&self.finals).map(|row| &row.hash);
        let decision = self.decision.iter().map(|row| &row.hash);
        let events = self.event.iter().map(|event| &event.hash).chain(self.line.iter().map(|line| &line.event));
        ids.chain(decision).chain(events).chain(self.lease.iter().map(|end| &end.hash))
    }

    /// Its approximate size on the wire.
    pub fn bytes(&self) -> usize {
        let sent: usize = self.outgoing.iter().map(|row| row.header.len() + row.body.len()).sum();
        let kept = self.event.iter().flat_map(|event| [&event.kept_header, &event.kept_body, &event.recording]);
        let state: usize = self.writes.iter().flat_map(|write| &write.value).map(|value| value.len()).sum();
        let queued = self.queues.as_deref().map_or(0, QueueChange::bytes);
        1_024 + sent + queued + state + kept.flatten().map(Vec::len).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use sprag_testkit::store::sample;

    use super::*;

    /// A statement that inserts an id twice would find its own key there, for ever.
    #[test]
    fn an_id_is_recorded_once() {
        let write = Prepared::new(&sample::endpoint(), sample::record(&["a", "b", "a"])).unwrap();
        let ids: Vec<&str> = write.records.iter().map(|row| row.message_id.0.as_str()).collect();
        assert_eq!(ids, ["a", "b"]);
    }

    #[test]
    fn the_final_outcomes_are_those_of_the_core() {
        let names: Vec<_> =
            Outcome::ALL.into_iter().filter(|it| it.is_final()).map(|it| format!("'{}'", it.name())).collect();
        assert_eq!(finals!(), format!("({})", names.join(", ")));
    }

    /// Names of any length are not run together.
    #[test]
    fn lanes_are_kept_apart() {
        assert_ne!(lane(&"ab".into(), &"c".into()), lane(&"a".into(), &"bc".into()));
        assert_eq!(lane(&"a".into(), &"b".into()), lane(&"a".into(), &"b".into()));
    }
}
