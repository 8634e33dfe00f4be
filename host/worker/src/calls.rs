//! Keeps the record of a call in step with its event. See [`sprag_core::call`].
//!
//! Each decision about a call writes the record in its own commit, on condition that the record is still as it was
//! read. So of two messages with one id only one takes effect, with or without an inbox.

use std::time::Duration;

use sprag_core::{
    call::{self, Progress, Record, Reply, Ticket},
    effect::{Commit, Effect, HistoryKind, StoreWrite},
    machine::{self, Arrival},
    message::MessageType,
    outcome::Outcome,
    run::{StateRead, StateWrite, Version},
    session_state::SessionState,
};
use sprag_store::{Answer, Error};

use crate::config::{EndpointConfig, InboxConfig};

/// Reads a call's record and its version.
pub async fn read_record(config: &EndpointConfig, key: &str) -> Result<Option<(Record, Version)>, Error> {
    let Some(stored) = config.store.state_get(&config.name, key).await? else { return Ok(None) };
    let record = Record::decode(&stored.value)
        .map_err(|error| Error::Invalid(format!("the stored answer {key} is unreadable: {error}")))?;
    Ok(Some((record, stored.version)))
}

/// The call that a delivery is about, with its record as last read.
pub(crate) struct Call<'a> {
    config: &'a EndpointConfig,
    arrival: &'a Arrival,
    answer: &'a Answer,
    /// `None` for an operator's action, whose message does not tell whether its event is a call.
    ticket: Option<Ticket<'a>>,
    key: String,
    record: Option<Record>,
    version: Version,
}

impl<'a> Call<'a> {
    /// `None` for ordinary messages and their retries. The record counts as absent until [`Self::load`].
    pub(crate) fn of(
        config: &'a EndpointConfig,
        arrival: &'a Arrival,
        answer: &'a Answer,
        state: &SessionState,
    ) -> Option<Self> {
        let ticket = Ticket::of(&arrival.message);
        let id = match (arrival.kind, ticket) {
            // An operator's copy of a call has a new id, and is an ordinary message.
            (MessageType::Event, Some(ticket)) => {
                arrival.message_id.as_ref().filter(|id| id.as_str() == ticket.id)?.as_str()
            }
            (_, Some(ticket)) => ticket.id,
            (MessageType::SkipSession, None) => state.block.as_ref()?.source_id.as_ref()?.as_str(),
            (_, None) => arrival.action.and(arrival.stands_for.as_ref())?.as_str(),
        };
        config.transport.call_support()?;
        Some(Self { config, arrival, answer, ticket, key: call::key(id), record: None, version: Version::default() })
    }

    pub(crate) async fn load(&mut self) -> Result<(), Error> {
        let (record, version) = read_record(self.config, &self.key).await?.unzip();
        (self.record, self.version) = (record, version.unwrap_or_default());
        Ok(())
    }

    /// Whether an earlier message has the call's id, so that this one must not run.
    pub(crate) fn is_repeat(&self) -> bool {
        // A stored decision has effects left, which the machine applies without a run.
        if self.arrival.kind != MessageType::Event || self.answer.decision.is_some() {
            return false;
        }
        match (&self.record, self.ticket) {
            (Some(record), Some(ticket)) => record.nonce != ticket.nonce || record.progress == Progress::Completed,
            // An ordinary message has used the id.
            _ => self.answer.outcome.is_some() && !self.arrival.was_seen(),
        }
    }

    pub(crate) fn is_recorded(&self) -> bool {
        self.record.is_some()
    }

    /// Records the call before its first run. Without a session, nothing else keeps a repeat from running alongside.
    /// Returns false if there is nothing to record. Otherwise the record has changed and must be loaded again.
    pub(crate) async fn reserve(&self) -> Result<bool, Error> {
        let Some(record) = self.new_record().filter(|_| !self.is_recorded()) else { return Ok(false) };
        let mut write = StoreWrite::default();
        self.add_write(&mut write, record.to_write(self.key.clone(), self.retention()));
        match self.config.store.reserve_call(&self.config.name, write).await {
            Ok(_) | Err(Error::StateConflict) => Ok(true),
            Err(error) => Err(error),
        }
    }

    /// Adds the record's next version to a decision. `reply` is that of the run, if there was one.
    pub(crate) fn update(&self, write: &mut StoreWrite, reply: Option<&Reply>) {
        let (Some(event), Some(line)) = (&write.outcome, &write.history) else { return };
        let Some(mut record) = self.record.clone().or_else(|| self.new_record()) else { return };
        if record.event_id != event.event_id || record.progress == Progress::Completed {
            return;
        }
        if line.kind == HistoryKind::Duplicate || event.reason.as_deref() == Some(machine::DUPLICATE) {
            // Another message with this id has been handled, so the call will have no answer of its own.
            if self.is_recorded() && self.answer.is_done() && record.is_unresolved() {
                self.add_write(write, StateWrite { key: self.key.clone(), value: None, ttl: None });
            }
            return;
        }
        // `resubmit --again` runs the event under a new source id, by which later actions cannot find the record.
        let is_rerun = self.ticket.is_some() && self.new_record().is_none();
        if is_rerun && !record.is_unresolved() {
            return;
        }
        // A message that awaits its redelivery can expire without a further decision.
        let may_be_last = is_rerun || event.outcome == Outcome::Pending;
        record.progress = Progress::of(event, Some(line));
        if line.kind == HistoryKind::Run {
            record.reply = reply.cloned();
        }
        let mut change = record.to_write(self.key.clone(), self.retention());
        change.ttl = change.ttl.or(may_be_last.then(|| self.retention()));
        self.add_write(write, change);
    }

    pub(crate) fn update_commit(&self, commit: &mut Commit, reply: Option<&Reply>) {
        if let Some(Effect::Store(write)) = commit.effects.first_mut() {
            self.update(write, reply);
        }
    }

    /// Wakes the callers. Also for a commit that seems to have failed, because it may have taken effect.
    pub(crate) fn notify(&self) {
        if let Some(support) = self.config.transport.call_support() {
            support.notify_callers(call::notification_key(&self.config.name, &self.key));
        }
    }

    fn new_record(&self) -> Option<Record> {
        let is_own = |ticket: &Ticket<'_>| self.arrival.source_id().is_some_and(|id| id.as_str() == ticket.id);
        Some(Record::new(self.ticket.filter(is_own)?, self.arrival.event_id.clone()))
    }

    fn retention(&self) -> Duration {
        self.config.inbox.as_ref().map_or(InboxConfig::default().retention, |inbox| inbox.retention)
    }

    fn add_write(&self, write: &mut StoreWrite, change: StateWrite) {
        let unit = &mut write.unit;
        unit.reads.push(StateRead::Key { key: self.key.clone(), version: self.version });
        // Stores lock keys in this order.
        let position = unit.writes.partition_point(|other| other.key < self.key);
        unit.writes.insert(position, change);
    }
}

pub(crate) fn is_record_read(read: &StateRead) -> bool {
    matches!(read, StateRead::Key { key, .. } if call::is_key(key))
}
