//! What a receiver gets: the message, and the broker's word on it.

use std::sync::Arc;

use bytes::Bytes;
use sprag_amqp::message::Sections;
use sprag_core::{
    ids::SequenceNumber,
    message::{Delivery, LockToken, Message, Origin, property},
    time::Timestamp,
};
use sprag_messages::{Unreadable, annotations, read, read_opaque};

use super::alias;

/// In which of an entity's places a message is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    Active,
    Deferred,
    Scheduled,
}

/// A message that was received or looked at.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Received {
    pub(crate) message: Message,
    pub(crate) sequence: SequenceNumber,
    pub(crate) enqueued_at: Timestamp,
    /// Of the header: earlier deliveries of a message that is received, all deliveries of one that is looked at.
    pub(crate) delivery_count: u32,
    pub(crate) state: State,
    /// The broker gave the id (P29).
    pub(crate) id_assigned: bool,
}

impl Received {
    pub(crate) fn read(payload: Bytes) -> Result<Self, Unreadable> {
        let sections = Sections::find(payload.clone())?;
        let map = sections.message_annotations()?;
        let number = |name: &sprag_amqp::value::Symbol| map.get(name.as_str()).and_then(|value| value.as_i64());
        let state = match number(&annotations::MESSAGE_STATE) {
            Some(1) => State::Deferred,
            Some(2) => State::Scheduled,
            _ => State::Active,
        };
        let mut message = read(payload.clone()).or_else(|problem| read_opaque(payload, &problem).ok_or(problem))?;
        alias::restore(&mut message);
        if let Some(source) = map.get(annotations::DEAD_LETTER_SOURCE.as_str()).and_then(|value| value.as_str()) {
            message.rare_mut().dead_letter_source = Some(source.into());
        }
        Ok(Self {
            sequence: SequenceNumber(number(&annotations::SEQUENCE_NUMBER).unwrap_or(0)),
            enqueued_at: Timestamp(number(&annotations::ENQUEUED_TIME).unwrap_or(0)),
            delivery_count: sections.header()?.map_or(0, |header| header.delivery_count),
            state,
            id_assigned: map.get(annotations::ASSIGNED_ID.as_str()).is_some_and(|value| value.as_bool() != Some(false)),
            message,
        })
    }

    /// Moves the message into a delivery. The broker's fields stay here too.
    pub(crate) fn take_delivery(&mut self, lock: LockToken, origin: Origin, max_delivery_count: u32) -> Delivery {
        Delivery {
            sequence: self.sequence,
            origin,
            lock,
            // The header counts only earlier deliveries.
            delivery_count: self.delivery_count.saturating_add(1),
            max_delivery_count,
            enqueued_at: self.enqueued_at,
            // A parked copy carries its own number, which counts only with a valid signature.
            parked_as: None,
            id_assigned: self.id_assigned,
            message: Arc::new(std::mem::take(&mut self.message)),
        }
    }

    pub(crate) fn next_sequence(&self) -> SequenceNumber {
        SequenceNumber(self.sequence.0.saturating_add(1))
    }

    /// The parking number of a parked copy.
    pub(crate) fn parked_as(&self) -> Option<u32> {
        let number = self.message.property(property::DEFERRAL_SEQUENCE)?.as_i64()?;
        u32::try_from(number).ok()
    }
}

#[cfg(test)]
mod tests {
    use sprag_amqp::{
        message::{Properties, write_value},
        value::Value,
    };
    use sprag_core::message::Body;

    use super::*;

    fn nested_too_deeply(session: Option<&str>) -> Bytes {
        let mut payload = Vec::new();
        Properties { group_id: session.map(str::to_owned), ..Properties::default() }.write(&mut payload);
        write_value(&mut payload, &(0..40).fold(Value::Null, |inner, _| Value::List(vec![inner])));
        payload.into()
    }

    #[test]
    fn an_undecodable_message_stays_in_its_session() {
        let payload = nested_too_deeply(Some("s"));
        let message = Received::read(payload.clone()).expect("its session is known").message;
        assert!(message.text_property(property::UNREADABLE).is_some_and(|it| it.starts_with("UndecodableMessage: ")));
        assert_eq!((message.session_id, message.body), (Some("s".into()), Body::Data(payload)));
        assert!(Received::read(nested_too_deeply(None)).is_err());
    }
}
