//! Recurring schedules: which times are due, and the message for each. Hosts and scenarios share this calculation.

mod civil;
mod dialects;
mod expression;
mod fields;
#[cfg(test)]
mod tests;
mod timetable;
mod words;

use std::{iter, time::Duration};

use bytes::Bytes;
pub use expression::Expression;
use sprag_core::{
    ids::{EndpointName, EntityName, EventType, MessageId, SessionId},
    message::{Body, Message, Value, property},
    time::Timestamp,
};
pub use timetable::{Timetable, Zone};

/// The header with the time that a message is for, in the schedule's time zone.
pub const TIME_HEADER: &str = "SpragScheduledTime";

/// A time is missed once it is this late. Restarts and failovers are usually shorter.
pub const MISSED_AFTER: Duration = Duration::from_secs(60);

/// What happens to missed times.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Missed {
    /// A missed time is sent only if no later time is due.
    Latest,
    All,
    Skip,
}

impl Missed {
    pub fn name(self) -> &'static str {
        match self {
            Self::Latest => "latest",
            Self::All => "all",
            Self::Skip => "skip",
        }
    }
}

#[derive(Debug, Clone)]
pub struct Schedule {
    pub name: String,
    pub timetable: Timetable,
    pub missed: Missed,
    pub entity: EntityName,
    /// The endpoints that read `entity` from a remote broker.
    pub remote_readers: Vec<EndpointName>,
    pub event_type: EventType,
    /// `None`: each message has its own session, so that a failed one blocks no other.
    pub session: Option<SessionId>,
    pub body: Bytes,
    pub content_type: Option<&'static str>,
}

/// The result of [`Schedule::due`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Due {
    /// The first and the last time that the rule for missed times drops. They precede `times`.
    pub skipped: Option<(Timestamp, Timestamp)>,
    pub times: Vec<Timestamp>,
}

impl Schedule {
    /// Up to `limit` times to send, from those later than `after` and no later than `now`.
    ///
    /// Times up to `held_until` came while an earlier message was unfinished, and are missed however recent they are.
    pub fn due(&self, after: Timestamp, now: Timestamp, held_until: Option<Timestamp>, limit: usize) -> Due {
        let timetable = &self.timetable;
        let skipped = timetable.next_after(after).and_then(|first| {
            let too_late = now.before(MISSED_AFTER);
            let missed_until = held_until.map_or(too_late, |held| held.clamp(too_late, now));
            let skip_until = match self.missed {
                Missed::All => return None,
                _ if first > missed_until => return None,
                Missed::Skip => missed_until,
                Missed::Latest => missed_until.min(Timestamp(timetable.last_between(after, now)?.0 - 1)),
            };
            Some((first, timetable.last_between(after, skip_until)?))
        });
        let first = timetable.next_after(skipped.map_or(after, |(_, last)| last));
        let times = iter::successors(first, |time| timetable.next_after(*time));
        Due { skipped, times: times.take_while(|time| *time <= now).take(limit).collect() }
    }

    /// The message for one of the schedule's times. Its id is the same on every host.
    pub fn message(&self, time: Timestamp) -> Message {
        self.message_with_id(time, self.message_id(time))
    }

    /// A message outside the timetable. `nonce` keeps an inbox from taking it for a duplicate.
    pub fn triggered_message(&self, time: Timestamp, nonce: u64) -> Message {
        self.message_with_id(time, format!("{}-trigger-{nonce:016x}", self.message_id(time)).into())
    }

    pub fn message_id(&self, time: Timestamp) -> MessageId {
        format!("{}@{}", self.name, timetable::instant(time)).into()
    }

    /// The session of the schedule's message with this id.
    pub fn session_of(&self, id: &MessageId) -> SessionId {
        self.session.clone().unwrap_or_else(|| id.as_str().into())
    }

    /// The type of a workflow whose end the next message awaits, because its session would refuse a second start.
    pub fn awaited_workflow(&self) -> Option<EventType> {
        self.session.is_some().then(|| self.event_type.clone())
    }

    fn message_with_id(&self, time: Timestamp, id: MessageId) -> Message {
        let mut message = Message {
            session_id: Some(self.session_of(&id)),
            message_id: Some(id),
            subject: Some(self.event_type.as_str().into()),
            content_type: self.content_type.map(Into::into),
            body: Body::Data(self.body.clone()),
            ..Message::default()
        };
        message.set_property(property::EVENT_TYPE_ID, Value::string(self.event_type.as_str()));
        message.set_property(property::SCHEDULE, Value::string(self.name.as_str()));
        message.set_property(TIME_HEADER, Value::string(self.timetable.zone.format(time)));
        message
    }
}
