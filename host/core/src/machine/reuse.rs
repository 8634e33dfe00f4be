//! A different message under an id that has been used.
//!
//! An event stores a digest of its message as that first arrived. A copy that differs gets ids of its own and becomes
//! the dead letter `id-reused`, so it never changes the first message's event, and an operator can resubmit it.

use ring::digest::{Context, SHA256};

use super::{Arrival, Difference, EventOwner, Known, Rules, StoredOutcome, build, with_suffix};
use crate::{
    call::Ticket,
    effect::{Commit, Effect, StoreWrite},
    format::{self, Decoded, FormatConfig},
    identity,
    ids::{EventId, MessageId},
    message::{Body, Message, MessageType, Origin, Value},
    outcome::{Failure, Outcome, kind},
    reserved_ids::ReservedIds,
};

impl Arrival {
    /// The digest to store with a new event. It covers the type too, because an operator's edit can change the type in
    /// the event's row. NimBus derives its ids from the payload, so its topology needs none.
    pub fn payload_digest(&self) -> Option<i64> {
        let has_digest = self.kind == MessageType::Event && !self.on_nimbus_topology && self.unusable.is_none();
        has_digest.then(|| digest(&self.message, &self.decoded))
    }

    /// Whether this message is compared with the first one that had its id. A caller learns of a difference from its
    /// answer, and the host chooses the ids of timers' and workflows' messages.
    pub fn may_reuse_id(&self) -> bool {
        self.kind == MessageType::Event
            && self.reuse.is_none()
            && self.message_id.is_some()
            && !self.on_nimbus_topology
            && !self.message.is_direct()
            && Ticket::of(&self.message).is_none()
    }

    /// `None` if this may be a copy of `first`, which includes every event without a digest.
    pub fn difference_from(&self, first: &EventOwner, formats: &FormatConfig) -> Option<Difference> {
        let first_digest = first.payload_digest?;
        if first.session != self.session {
            Some(Difference::Session)
        } else if self.payload_digest() == Some(first_digest) {
            None
        } else if first.event_type != self.event_type {
            Some(Difference::Type)
        } else {
            format::has_stable_payload(&self.message, formats).then_some(Difference::Payload)
        }
    }

    /// The message under ids of its own, which are the same for each of its copies.
    #[must_use]
    pub fn as_reuse(&self, difference: Difference) -> Self {
        let source = self.source_text();
        let suffixed = MessageId::from(reuse_id(source, &self.message, &self.decoded));
        let id = if identity::usable(Some(&suffixed)).is_ok() {
            suffixed
        } else {
            identity::derived(&["reused", suffixed.as_str()])
        };
        Self {
            event_id: EventId::from(reuse_id(self.producer_id.as_str(), &self.message, &self.decoded)),
            message_id: Some(id),
            stands_for: None,
            has_decoded_ids: false,
            reserved_id: None,
            reserved_ids: ReservedIds::default(),
            reuse: Some(difference),
            ..self.clone()
        }
    }
}

/// The id under which `message` is tracked if a different message has used `id`.
pub fn reuse_id(id: &str, message: &Message, decoded: &Decoded) -> String {
    let session = message.session_id.as_ref().map_or("", |session| session.as_str());
    with_suffix(id, &["reused", id, session, &digest(message, decoded).to_string()])
}

/// The first eight bytes of a SHA-256. They are stored, so the input must never change.
fn digest(message: &Message, decoded: &Decoded) -> i64 {
    let event_type = decoded.event_types.first().cloned().unwrap_or_else(|| message.event_type());
    let mut hash = Context::new(&SHA256);
    add_part(&mut hash, event_type.as_str().as_bytes());
    add_payload(&mut hash, message, decoded);
    i64::from_be_bytes(*hash.finish().as_ref().first_chunk().expect("SHA-256 has 32 bytes"))
}

/// Adds the body without its envelope. It has no length, so it must come last.
pub(super) fn add_payload(hash: &mut Context, message: &Message, decoded: &Decoded) {
    match (&decoded.payload, &message.body) {
        (Some(bytes), _) | (None, Body::Data(bytes)) => hash.update(bytes),
        (None, Body::None) => {}
        (None, Body::Sections(sections)) => sections.iter().for_each(|section| hash.update(section)),
        (None, Body::Value(value)) => add_value(hash, value),
        (None, Body::Lists(lists)) => lists.iter().for_each(|list| add_values(hash, list)),
    }
}

pub(super) fn add_part(hash: &mut Context, bytes: &[u8]) {
    hash.update(&(bytes.len() as u64).to_be_bytes());
    hash.update(bytes);
}

fn add_values(hash: &mut Context, values: &[Value]) {
    hash.update(&(values.len() as u64).to_be_bytes());
    values.iter().for_each(|value| add_value(hash, value));
}

fn add_value(hash: &mut Context, value: &Value) {
    match value {
        Value::Null => add_part(hash, &[]),
        Value::Bool(flag) => add_part(hash, &[u8::from(*flag)]),
        Value::Byte(number) => add_part(hash, &number.to_be_bytes()),
        Value::Ubyte(number) => add_part(hash, &number.to_be_bytes()),
        Value::Short(number) => add_part(hash, &number.to_be_bytes()),
        Value::Ushort(number) => add_part(hash, &number.to_be_bytes()),
        Value::Int(number) => add_part(hash, &number.to_be_bytes()),
        Value::Uint(number) => add_part(hash, &number.to_be_bytes()),
        Value::Long(number) => add_part(hash, &number.to_be_bytes()),
        Value::Ulong(number) => add_part(hash, &number.to_be_bytes()),
        Value::Float(number) => add_part(hash, &number.to_be_bytes()),
        Value::Double(number) => add_part(hash, &number.to_be_bytes()),
        Value::Char(character) => add_part(hash, &u32::from(*character).to_be_bytes()),
        Value::Timestamp(time) => add_part(hash, &time.0.to_be_bytes()),
        Value::Uuid(bytes) => add_part(hash, bytes),
        Value::Binary(bytes) | Value::Decimal(bytes) => add_part(hash, bytes),
        Value::String(text) | Value::Symbol(text) => add_part(hash, text.as_bytes()),
        Value::List(items) | Value::Array(items) => add_values(hash, items),
        Value::Map(entries) => {
            hash.update(&(entries.len() as u64).to_be_bytes());
            for (key, value) in entries {
                add_value(hash, key);
                add_value(hash, value);
            }
        }
        Value::Described(described) => {
            add_value(hash, &described.0);
            add_value(hash, &described.1);
        }
    }
}

/// Dead-letters the message without a run, whether or not its session is blocked.
pub(super) fn decide(rules: &Rules, arrival: &Arrival, known: &Known<'_>, difference: Difference) -> Commit {
    // A message that was parked before its id was used has a row of its own to end.
    let is_parked = |stored: &StoredOutcome| {
        stored.outcome == Outcome::Deferred && stored.attempts == 0 && arrival.origin == Origin::Parked
    };
    if known.answer.outcome.as_ref().is_some_and(|stored| !is_parked(stored)) {
        return build::duplicate(rules, arrival, known);
    }
    let difference = match difference {
        Difference::Session => "session",
        Difference::Type => "type",
        Difference::Payload => "payload",
    };
    let text = format!(
        "an earlier message has this id and another {difference}; give each message its own id, or resubmit this one \
         to run it as well"
    );
    let failure = Failure::new(kind::ID_REUSED, text);
    // The event alone marks further copies as duplicates. A final id contains the digest, and would outlast an erasure.
    let write = StoreWrite { finals: Vec::new(), ..build::given_up(arrival, known, &failure, 0) };
    let settle = Effect::DeadLetter { reason: failure.kind, description: failure.text };
    build::decided(rules, arrival, known, write, vec![settle])
}
