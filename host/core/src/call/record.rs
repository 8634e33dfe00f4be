//! What an endpoint stores about a call, under a reserved key of its state.

use std::time::Duration;

use bytes::Bytes;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Answer, Reply, Ticket, kind};
use crate::{
    effect::{AnswerCause, HistoryKind, HistoryLine, OutcomeWrite, StoreWrite},
    identity,
    ids::{Digest, EndpointName, EventId, SequenceNumber, SessionId},
    message::{Body, Message},
    outcome::{self, Failure, Outcome},
    run::{Outgoing, StateRead, StateWrite, Version},
    time::Timestamp,
    workflow::{
        Blob, Document,
        control::{CallFailure, FailedEvent, ReturnAddress},
        keys,
    },
};

/// Neither handlers nor operators can read or write state keys that start with this.
pub const KEY_PREFIX: &str = "$sprag/call/";
/// Sorts after the key of every record.
pub const LAST_KEY: &str = "$sprag/call/\u{10FFFF}";

/// The state key of a call. The id is hashed so that the first key rarely changes: see [`cut_scan`].
pub fn key(id: &str) -> String {
    format!("{KEY_PREFIX}{}", &identity::derived(&["call", id]).as_str()[..32])
}

pub fn is_key(key: &str) -> bool {
    key.starts_with(KEY_PREFIX)
}

/// Identifies a call in notifications. A collision only causes an extra read.
pub fn notification_key(endpoint: &EndpointName, key: &str) -> u64 {
    let hash = identity::derived(&[endpoint.as_str(), key]);
    u64::from_str_radix(&hash.as_str()[..16], 16).expect("the hash is hexadecimal")
}

/// Ends a page of a handler's scan at its first call record, and removes that record's value. Returns the limit with
/// which a scan finds exactly this page, so that writing other records does not invalidate the read.
pub fn cut_scan(page: &mut Vec<(String, Bytes, Version)>, limit: u32) -> u32 {
    let Some(index) = page.iter().position(|(key, ..)| is_key(key)) else { return limit };
    page.truncate(index + 1);
    page[index].1 = Bytes::new();
    u32::try_from(page.len()).unwrap_or(limit)
}

/// Why a call has no answer yet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum CallStatus {
    /// The message is queued or running.
    Pending,
    /// An earlier message blocks the session.
    Parked,
    /// A run failed, and another is scheduled.
    Retrying,
    /// The handler handed the work off.
    HandedOff,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CallState {
    Waiting(CallStatus),
    Answered(Answer),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Progress {
    Waiting(CallStatus),
    Completed,
    Failed { failure: Failure, outcome: Outcome },
}

impl Progress {
    /// What an event's outcome, with the history line that accompanies it, means for its caller.
    pub fn of(event: &OutcomeWrite, line: Option<&HistoryLine>) -> Self {
        let unexplained = match event.outcome {
            Outcome::Completed => return Self::Completed,
            Outcome::Deferred => return Self::Waiting(CallStatus::Parked),
            Outcome::Handoff => return Self::Waiting(CallStatus::HandedOff),
            // Written after a transient result.
            Outcome::Pending => return Self::Waiting(CallStatus::Retrying),
            Outcome::Failed if line.is_some_and(|line| line.retry_at.is_some()) => {
                return Self::Waiting(CallStatus::Retrying);
            }
            Outcome::Skipped if line.is_some_and(|line| line.kind == HistoryKind::Run) => kind::DISCARDED,
            Outcome::Skipped => kind::SKIPPED,
            Outcome::Unsupported => outcome::kind::NO_HANDLER,
            Outcome::Failed | Outcome::DeadLettered => event.outcome.name(),
        };
        let from_reason = || Failure::new(unexplained, event.reason.clone().unwrap_or_default());
        Self::Failed { failure: event.error.clone().unwrap_or_else(from_reason), outcome: event.outcome }
    }
}

/// Stored as one line of JSON, followed by the reply's body.
///
/// The stores' indexes rely on the order of the fields: `fingerprint` is first, and `progress` follows `session`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Record {
    pub fingerprint: String,
    /// Of the request whose message counts. Other messages with the call's id are repeats.
    pub nonce: String,
    pub event_id: EventId,
    /// Leads an erasure to the record, which can outlast its event. Most records of release 0.6.0 lack it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub session: Option<SessionId>,
    pub progress: Progress,
    /// From the last run. After a handoff, the caller gets it once the handoff is completed.
    pub reply: Option<Reply>,
    /// Of the body that the caller sent. Old records have none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub body_digest: Option<String>,
    /// When the call's message was enqueued, for as long as it is undecided and can expire in its queue.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub queued_since: Option<i64>,
    /// The message's number in that queue. It counts only while `queued_since` is set.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sequence: Option<SequenceNumber>,
    /// The call did not run, and the event is another message's. `progress` is a failure.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_refused: bool,
    /// The call has started a workflow. Its event is completed, and only the workflow changes the record.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_workflow: bool,
    /// Set if the caller is a workflow, which gets each answer as a message.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub return_to: Option<Box<ReturnAddress>>,
    /// The last run has ended without the result of its service's job, so no failure says that the job had no effect.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_in_doubt: bool,
}

impl Record {
    pub(crate) const REFUSAL: &str = "a message that was not this call has used its id";

    /// `original` is the message as its caller sent it, if that is available.
    pub fn new(ticket: Ticket<'_>, event_id: EventId, original: Option<&Message>) -> Self {
        Self {
            fingerprint: ticket.fingerprint.to_owned(),
            nonce: ticket.nonce.to_owned(),
            event_id,
            session: None,
            progress: Progress::Waiting(CallStatus::Pending),
            reply: None,
            body_digest: original.map(body_digest),
            queued_since: None,
            sequence: None,
            is_refused: false,
            is_workflow: false,
            return_to: None,
            is_in_doubt: false,
        }
    }

    /// The record of a call whose id another message has used.
    #[must_use]
    pub fn refused(self) -> Self {
        let failure = Failure::new(kind::ID_USED, Self::REFUSAL);
        let progress = Progress::Failed { failure, outcome: Outcome::Skipped };
        Self { progress, reply: None, queued_since: None, is_refused: true, ..self }
    }

    pub fn decode(value: &Bytes) -> Result<Self, serde_json::Error> {
        let header = value.split(|byte| *byte == b'\n').next().unwrap_or_default();
        let mut record: Self = serde_json::from_slice(header)?;
        if let Some(reply) = &mut record.reply {
            reply.body = value.slice(value.len().min(header.len() + 1)..);
        }
        Ok(record)
    }

    /// A record whose event waits for a retry, a job or an operator does not expire, just as the event is not purged.
    pub fn to_write(&self, key: String, retention: Duration) -> StateWrite {
        let mut value = serde_json::to_vec(self).expect("a record has only strings and enums");
        value.push(b'\n');
        value.extend_from_slice(self.reply.as_ref().map_or(&[][..], |reply| &reply.body[..]));
        let may_be_lost = self.progress == Progress::Waiting(CallStatus::Pending) && !self.is_workflow;
        let expires = (!self.is_unresolved() && !self.can_be_dismissed()) || may_be_lost;
        StateWrite { key, value: Some(value.into()), ttl: expires.then_some(retention) }
    }

    /// Whether a calling workflow has been told of a repairable failure. It may ask for the final answer at any time.
    pub(crate) fn can_be_dismissed(&self) -> bool {
        let is_repairable = matches!(self.progress, Progress::Failed { outcome, .. } if outcome != Outcome::Skipped);
        is_repairable && self.return_to.is_some()
    }

    /// The key that leads an erasure to this record, while it is kept for longer than its dead-lettered event.
    fn erasure_key(&self, key: &str) -> Option<String> {
        let session = self.session.as_ref().filter(|_| self.can_be_dismissed() && !self.is_unresolved())?;
        Some(format!("{}{}", keys::kept_calls_of(session), key.strip_prefix(KEY_PREFIX)?))
    }

    /// The message that tells a calling workflow the answer. `None` for other callers, and while there is no answer.
    pub(crate) fn answer_for_workflow(&self, cause: &AnswerCause) -> Option<Outgoing> {
        let address = self.return_to.as_ref()?;
        let AnswerCause { event_id, attempts, at } = cause;
        let result = match &self.progress {
            Progress::Waiting(_) => return None,
            Progress::Completed => Ok(self
                .reply
                .as_ref()
                .map(|reply| Document { content_type: reply.content_type.clone(), body: Blob(reply.body.clone()) })),
            Progress::Failed { failure, outcome } => {
                let event = FailedEvent { event_id: event_id.clone(), attempts: *attempts };
                // A dead letter and an unsupported event can be resubmitted too.
                let repairable = (*outcome != Outcome::Skipped).then_some(event);
                let failure = self.failure_for_caller(failure, *outcome);
                Err(CallFailure { has_begun: self.is_workflow, ..CallFailure::new(failure, repairable) })
            }
        };
        Some(address.answer(result, &format!("{event_id} {attempts} {} {:?}", at.0, self.progress)))
    }

    /// A caller must not take the failure of a job that may have taken effect for that job's answer.
    fn failure_for_caller(&self, failure: &Failure, outcome: Outcome) -> Failure {
        if !self.is_in_doubt || outcome == Outcome::Skipped {
            return failure.clone();
        }
        Failure::new(kind::OUTCOME_UNKNOWN, outcome::clip(&format!("{}: {}", failure.kind, failure.text)))
    }

    /// The message that tells a calling workflow that its callee runs again after a repairable failure.
    pub(crate) fn withdrawal_for_workflow(&self, cause: &AnswerCause) -> Option<Outgoing> {
        let AnswerCause { event_id, attempts, at } = cause;
        Some(self.return_to.as_ref()?.withdraw_answer(&format!("{event_id} {attempts} {} withdrawn", at.0)))
    }

    pub fn is_waiting(&self) -> bool {
        matches!(self.progress, Progress::Waiting(_))
    }

    /// Whether the call's message has outlived its time to live without a decision.
    pub fn has_expired(&self, ttl: Duration, now: Timestamp) -> bool {
        self.queued_since.is_some_and(|since| Timestamp(since).after(ttl) <= now)
    }

    pub fn is_unresolved(&self) -> bool {
        match &self.progress {
            Progress::Waiting(_) => true,
            Progress::Completed => false,
            Progress::Failed { outcome, .. } => !outcome.is_final(),
        }
    }

    pub fn into_state(self) -> CallState {
        match self.progress {
            Progress::Waiting(status) => CallState::Waiting(status),
            Progress::Completed => CallState::Answered(Answer::Completed(self.reply)),
            Progress::Failed { ref failure, outcome } => {
                CallState::Answered(Answer::Failed { failure: self.failure_for_caller(failure, outcome), outcome })
            }
        }
    }
}

/// A call's record as it was read. Every change is conditional on that read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StoredCall {
    pub key: String,
    pub record: Option<Record>,
    pub version: Version,
    /// How long the endpoint keeps answers.
    pub retention: Duration,
}

impl StoredCall {
    /// Makes `write` delete the record.
    pub fn delete(&self, write: &mut StoreWrite) {
        self.change(write, StateWrite { key: self.key.clone(), value: None, ttl: None });
    }

    /// Makes `write` store the record. `may_be_last`: it expires even if it is unresolved.
    pub fn replace(&self, write: &mut StoreWrite, record: &Record, may_be_last: bool) {
        let mut change = record.to_write(self.key.clone(), self.retention);
        if may_be_last {
            change.ttl = Some(self.retention);
        }
        self.change(write, change);
        self.follow_change(write, record);
    }

    /// Adds to `write` what follows from storing `record` in place of this one.
    pub(crate) fn follow_change(&self, write: &mut StoreWrite, record: &Record) {
        let before = self.record.as_ref().and_then(|record| record.erasure_key(&self.key));
        match (before, record.erasure_key(&self.key)) {
            (_, Some(key)) => insert_write(write, StateWrite { key, value: Some(Bytes::new()), ttl: None }),
            (Some(key), None) => insert_write(write, StateWrite { key, value: None, ttl: None }),
            (None, None) => {}
        }
        if record.return_to.is_some()
            && let Some(cause) = write.answer_cause()
        {
            if record.is_waiting() && self.record.as_ref().is_some_and(Record::can_be_dismissed) {
                // First, because a workflow that this run has started may also have answered.
                write.unit.outgoing.splice(..0, record.withdrawal_for_workflow(&cause));
            }
            write.unit.outgoing.extend(record.answer_for_workflow(&cause));
        }
    }

    fn change(&self, write: &mut StoreWrite, change: StateWrite) {
        write.unit.reads.push(StateRead::Key { key: self.key.clone(), version: self.version });
        insert_write(write, change);
    }
}

/// Keeps the writes in the order in which stores lock keys.
fn insert_write(write: &mut StoreWrite, change: StateWrite) {
    let writes = &mut write.unit.writes;
    let position = writes.partition_point(|other| other.key < change.key);
    writes.insert(position, change);
}

pub(super) fn body_digest(message: &Message) -> String {
    // A call's body is one data section, or is empty.
    let bytes = if let Body::Data(bytes) = &message.body { &bytes[..] } else { &[] };
    data_encoding::HEXLOWER.encode(&Digest::of(bytes).0[..8])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stored_form_keeps_a_binary_reply() {
        let stored = Bytes::from_static(
            b"{\"fingerprint\":\"f\",\"nonce\":\"n\",\"event_id\":\"a\\nb\",\"progress\":\"completed\",\
              \"reply\":{\"event_type\":\"T\",\"content_type\":null}}\n\xff\n\0",
        );
        let record = Record::decode(&stored).unwrap();
        assert_eq!(record.reply.as_ref().unwrap().body, b"\xff\n\0"[..]);
        let write = record.to_write(key("id"), Duration::from_secs(1));
        assert_eq!((write.value, write.ttl), (Some(stored), Some(Duration::from_secs(1))));
    }
}
