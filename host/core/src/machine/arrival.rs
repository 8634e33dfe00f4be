//! A delivery, read: what it asks for and in whose name.

use std::sync::Arc;

use super::{cloud_event, without_suffix};
use crate::{
    action::ActionKind,
    call::Ticket,
    effect::OutcomeWrite,
    format::{self, Decoded, FormatConfig},
    identity::{self, Unusable},
    ids::{ActionId, EntityName, EventId, EventType, MessageId, SequenceNumber, SessionId},
    message::{Delivery, Message, MessageType, Origin, Value, property},
    reserved_ids::{self, ReservedIds},
    seal::Seal,
    time::Timestamp,
    workflow::control::ReturnAddress,
};

/// Turns a copy of an event into a retry, resubmission or other message of the host's. [`Arrival::read`] restores a
/// `MessageType` that the producer had set.
pub fn set_kind(message: &mut Message, kind: MessageType) {
    message.clear_message_type();
    message.set_property(property::MESSAGE_TYPE, Value::string(kind.name()));
}

/// Marks a resubmission that only ends its event's backoff. It has no body, because the event's message is parked. The
/// mark is a property that the signature covers.
pub fn mark_next_try_request(resubmission: &mut Message) {
    resubmission.set_property(property::RETRY_COUNT, Value::Int(1));
}

/// How a message differs from the first one with its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Difference {
    Session,
    Type,
    Payload,
}

/// What a delivery is, with nothing believed that is not signed (P31).
#[derive(Debug, Clone)]
pub struct Arrival {
    pub kind: MessageType,
    pub origin: Origin,
    /// The control message that this one claims to be, without a valid signature. It is kept and not obeyed.
    pub unsigned_control: Option<MessageType>,
    /// The id under which the event is tracked.
    pub event_id: EventId,
    /// The event id that handlers see: without the suffix that tells messages with the same id apart.
    pub producer_id: EventId,
    pub event_type: EventType,
    pub decoded: Arc<Decoded>,
    /// The transport's message id, unless the broker made it up.
    pub wire_id: Option<MessageId>,
    /// The delivery's own id, when the inbox can use it: the format's deduplication id, else the transport's.
    pub message_id: Option<MessageId>,
    /// Why it cannot.
    pub unusable: Option<Unusable>,
    /// The id under which the transport first delivered the event, for a stand-in. For an event without a usable id,
    /// its place and time of arrival.
    pub stands_for: Option<MessageId>,
    /// The attempt that a retry or a deadline follows.
    pub follows: u32,
    /// The attempts before the last resubmission, for a retry or a deadline on a source without sessions.
    pub since_attempt: u32,
    pub action: Option<ActionId>,
    pub session: Option<SessionId>,
    pub sequence: SequenceNumber,
    /// Whether the entity would give the message up after this delivery (P22).
    pub last_delivery: bool,
    /// Sprag's own engines keep delivering past the limit, so that the event fails and blocks its session. One extra
    /// delivery is allowed, because a lease that expires in an outage counts until its holder can report back.
    pub is_past_limit: bool,
    pub repeated: bool,
    pub delivery_count: u32,
    pub enqueued_at: Timestamp,
    /// The parking number that a host gave. None of the main queue, and of a message among the parked ones that no host has put there.
    pub parked_as: Option<u32>,
    /// Where the event first came from, for ids of what has none.
    pub place: String,
    /// See [`Delivery::id_assigned`].
    pub has_assigned_id: bool,
    pub message: Arc<Message>,
    /// The ids above are the format's.
    pub has_decoded_ids: bool,
    /// The sender's own message id, if it is reserved and `message_id` holds its substitute.
    pub reserved_id: Option<MessageId>,
    /// Empty for a retry or a control message, whose ids the host has chosen.
    pub reserved_ids: ReservedIds,
    /// The workflow that has sent this call.
    pub return_address: Option<Box<ReturnAddress>>,
    /// Set by the worker. It selects the rules in `nimbus`.
    pub on_nimbus_topology: bool,
    /// Set by the worker if this retry or resubmission was dead-lettered, and a broker tool has sent it again (P44).
    pub is_sent_again: bool,
    /// Set by the worker if a different message has used this one's id. The ids above are then substitutes.
    pub reuse: Option<Difference>,
}

impl Arrival {
    pub fn read(source: &EntityName, delivery: &Delivery, seal: &Seal, formats: &FormatConfig) -> Self {
        let message = &delivery.message;
        let sealed = seal.holds(message);
        let number = |name: &str| message.property(name).and_then(|value| value.as_i64());
        let small = |name: &str| number(name).and_then(|n| u32::try_from(n).ok());
        // Where parked is a place, the transport knows what is there. A copy has to show who made it.
        let copied_as = (delivery.origin == Origin::Parked && delivery.parked_as.is_none() && sealed)
            .then(|| small(property::DEFERRAL_SEQUENCE))
            .flatten();
        let place = copied_as
            .and_then(|_| message.text_property(property::PLACE))
            .map_or_else(|| format!("{source}#{}", delivery.sequence), str::to_owned);
        let is_hosts = |id: &MessageId| copied_as.is_some() && *id == identity::anonymous_copy_id(&place);
        let wire_id = message.message_id.clone().filter(|id| !delivery.id_assigned && !is_hosts(id));
        let wished = message.message_type();
        let kind = if sealed || is_drain_request(delivery) { wished } else { MessageType::Event };
        let is_operators = ActionKind::ALL.iter().any(|action| action.message_type() == wished);
        let believed = sealed && (kind != MessageType::Event || copied_as.is_some());
        let signed_source = message.text_property(property::INBOX_MESSAGE_ID).filter(|_| sealed).map(MessageId::from);
        let signed_id = message.text_property(property::EVENT_ID).filter(|_| sealed);
        let unsuffixed = signed_id.and_then(without_suffix);
        let mut as_sent = cloud_event::restore_structured(message).map_or_else(|| Arc::clone(message), Arc::new);
        if let Some(id) = unsuffixed {
            Arc::make_mut(&mut as_sent).set_property(property::EVENT_ID, Value::string(id));
        }
        if let Some(own) = message.property(property::PRODUCER_MESSAGE_TYPE).filter(|_| sealed) {
            let as_sent = Arc::make_mut(&mut as_sent);
            as_sent.properties.remove(property::PRODUCER_MESSAGE_TYPE);
            as_sent.set_property(property::MESSAGE_TYPE, own.clone());
        }
        let has_payload = !matches!(kind, MessageType::Skip | MessageType::HandoffCompleted);
        let decoded = if has_payload { format::decode(&as_sent, formats) } else { Decoded::default() };
        // A signed message has the ids that a host gave it.
        // A call is known by its caller's id, whatever its body contains.
        let is_call = Ticket::of(message).is_some();
        let decoded_id = decoded.event_id.clone().filter(|_| !sealed && !is_call);
        let deduplication_id = decoded.deduplication_id.clone().filter(|_| !is_call);
        let reserved_ids =
            if kind == MessageType::Event { formats.reserved_ids.clone() } else { ReservedIds::default() };
        let is_signed_source = |id: &MessageId| {
            signed_source.as_ref() == Some(reserved_ids.substitute(message, id).as_ref().unwrap_or(id))
        };
        let deduplication_id =
            deduplication_id.filter(|id| !sealed || kind == MessageType::Event && is_signed_source(id));
        let has_decoded_ids = !sealed && (decoded_id.is_some() || deduplication_id.is_some());
        let event_id = decoded_id.unwrap_or_else(|| undecoded_event_id(message, wire_id.as_ref(), &place));
        let own_id = deduplication_id.or_else(|| wire_id.clone());
        let mut arrival = Self {
            kind,
            origin: delivery.origin,
            unsigned_control: (is_operators && !sealed).then_some(wished),
            producer_id: unsuffixed.map_or_else(|| event_id.clone(), EventId::from),
            event_id,
            event_type: decoded.event_types.first().cloned().unwrap_or_else(|| message.event_type()),
            decoded: Arc::new(decoded),
            wire_id,
            message_id: None,
            unusable: None,
            stands_for: signed_source.clone().filter(|source| {
                believed && identity::usable(Some(source)).is_ok() && !own_id.as_ref().is_some_and(is_signed_source)
            }),
            follows: believed.then(|| small(property::RETRY_COUNT)).flatten().unwrap_or(0),
            since_attempt: matches!(kind, MessageType::Retry | MessageType::HandoffExpired)
                .then(|| small(property::SINCE_ATTEMPT))
                .flatten()
                .unwrap_or(0),
            action: believed.then(|| number(property::ACTION_ID)).flatten().map(ActionId),
            session: message.session_id.clone(),
            sequence: delivery.sequence,
            last_delivery: delivery.delivery_count >= delivery.max_delivery_count,
            is_past_limit: delivery.origin == Origin::Main
                && delivery.delivery_count > delivery.max_delivery_count.saturating_add(1),
            repeated: delivery.delivery_count > 1,
            delivery_count: delivery.delivery_count,
            enqueued_at: delivery.enqueued_at,
            parked_as: delivery.parked_as.or(copied_as),
            place,
            has_assigned_id: delivery.id_assigned,
            message: as_sent,
            has_decoded_ids,
            reserved_id: None,
            reserved_ids: reserved_ids.clone(),
            return_address: if is_call { ReturnAddress::of(message, seal).map(Box::new) } else { None },
            on_nimbus_topology: false,
            is_sent_again: false,
            reuse: None,
        };
        if !sealed {
            arrival.avoid_reserved_event_id();
        }
        arrival.with_own_id(own_id)
    }

    fn avoid_reserved_event_id(&mut self) {
        if self.reserved_ids.foreign_prefix(&self.message, self.event_id.as_str()).is_some() {
            self.event_id = reserved_ids::suffixed(self.event_id.as_str()).into();
        }
    }

    fn with_own_id(mut self, id: Option<MessageId>) -> Self {
        self.unusable = identity::usable(id.as_ref()).err();
        self.message_id = id.filter(|_| self.unusable.is_none());
        let substitute = self.message_id.as_ref().and_then(|id| self.reserved_ids.substitute(&self.message, id));
        self.reserved_id = substitute.and_then(|substitute| self.message_id.replace(substitute));
        if self.source_id().is_none() {
            // With the time, because a queue that is created again reuses its sequence numbers.
            self.stands_for = Some(format!("{}@{}", self.place, self.enqueued_at.0).into());
        }
        self
    }

    /// The delivery under the transport's ids. None: it has those already.
    pub fn undecoded(&self) -> Option<Self> {
        self.has_decoded_ids.then(|| {
            let event_id = undecoded_event_id(&self.message, self.wire_id.as_ref(), &self.place);
            let mut undecoded = Self {
                producer_id: event_id.clone(),
                event_id,
                stands_for: None,
                has_decoded_ids: false,
                ..self.clone()
            };
            undecoded.avoid_reserved_event_id();
            undecoded.with_own_id(self.wire_id.clone())
        })
    }

    /// The delivery under the reserved ids that its sender gave. None: it has no such id.
    pub fn unsubstituted(&self) -> Option<Self> {
        let has_reserved_event_id =
            self.reserved_ids.foreign_prefix(&self.message, self.producer_id.as_str()).is_some();
        (self.reserved_id.is_some() || has_reserved_event_id).then(|| Self {
            event_id: self.producer_id.clone(),
            message_id: self.reserved_id.clone().or_else(|| self.message_id.clone()),
            has_decoded_ids: false,
            reserved_id: None,
            reserved_ids: ReservedIds::default(),
            ..self.clone()
        })
    }

    /// The id under which the transport first delivered the event, if it is of use to the inbox.
    pub fn source_id(&self) -> Option<&MessageId> {
        self.stands_for.as_ref().or(self.message_id.as_ref())
    }

    /// See [`mark_next_try_request`].
    pub(super) fn requests_next_try(&self) -> bool {
        self.kind == MessageType::Resubmission && self.follows > 0
    }

    /// The event as far as its message tells, with nothing decided.
    pub fn undecided(&self, at: Timestamp) -> OutcomeWrite {
        let correlation_id = self.decoded.correlation_id.as_deref().or(self.message.correlation_id.as_deref());
        // Control messages carry the correlation id of whoever sent them, which need not be the event's.
        let is_of_event = matches!(self.kind, MessageType::Event | MessageType::Retry | MessageType::Resubmission);
        let correlation_id = correlation_id.filter(|id| is_of_event && !id.trim().is_empty());
        OutcomeWrite {
            message_id: self.message_id.clone(),
            source_id: self.source_id().cloned(),
            session: self.session.clone(),
            event_type: self.event_type.clone(),
            correlation_id: correlation_id.map(identity::stored_correlation_id),
            // A stand-in does not change when the event first came.
            enqueued_at: if self.kind == MessageType::Event { self.enqueued_at } else { Timestamp::default() },
            ..OutcomeWrite::pending(self.event_id.clone(), at)
        }
    }

    /// The source id, or the place of a message without a usable one.
    pub fn source_text(&self) -> &str {
        self.source_id().filter(|_| self.unusable.is_none()).map_or(self.place.as_str(), |id| id.as_str())
    }
}

/// NimBus's `ProcessDeferredRequest` needs no signature, because a drain never passes a block. A typed message without
/// NimBus's routing header is another producer's event.
fn is_drain_request(delivery: &Delivery) -> bool {
    let message = &delivery.message;
    message.message_type() == MessageType::DrainTrigger
        && delivery.origin == Origin::Main
        && message.session_id.is_some()
        && (message.property(format::nimbus::TO).is_some() || message.event_type().as_str().is_empty())
}

fn undecoded_event_id(message: &Message, wire_id: Option<&MessageId>, place: &str) -> EventId {
    let wire_id = wire_id.map(MessageId::as_str).filter(|id| !id.trim().is_empty());
    message.text_property(property::EVENT_ID).or(wire_id).unwrap_or(place).into()
}
