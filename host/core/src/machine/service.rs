//! What differs for the messages of a service, whose jobs run in another process and outlast their deliveries.

use data_encoding::HEXLOWER;
use ring::digest::{Context, SHA256};

use super::{Arrival, Rules, guards, reuse};
use crate::{
    action,
    effect::{ActionResult, Commit, Effect, HistoryKind, HistoryLine, StoreWrite},
    format::{self, FormatConfig},
    identity,
    ids::{EndpointName, MessageId},
    message::{MessageType, property},
    outcome::{Failure, clip, kind},
    reserved_ids::schedule_prefix,
    time::Timestamp,
};

/// A wait can last for days, so the history keeps only this many of its reasons.
const MAX_WAIT_REASONS: usize = 10;

impl Arrival {
    /// What a service recognises repeated work by. A workflow's repeated call has the key of its first one.
    pub fn work_key(&self, endpoint: &EndpointName) -> MessageId {
        // `resubmit --again` runs the same message as new work, under another source id.
        let address = self.return_address.as_ref().filter(|address| self.source_id() == Some(&address.call()));
        if let Some(first) = address.and_then(|address| address.first_call()) {
            return identity::work_key(endpoint, first.as_str());
        }
        // Without a usable id, the source id is the place and the time, which a retry or a resubmission has too. The
        // marker of a message that release 0.6.0 has numbered is under its place alone.
        let source = self.source_id().filter(|_| !self.has_assigned_id).map_or(self.source_text(), MessageId::as_str);
        let key = identity::work_key(endpoint, &self.id_source_of(source));
        match self.schedule_instance() {
            Some(instance) => identity::derived(&["scheduled work", key.as_str(), instance]),
            None => key,
        }
    }

    /// `None` for a message to which a handler has only copied a schedule's properties.
    fn schedule_instance(&self) -> Option<&str> {
        let prefix = schedule_prefix(self.message.text_property(property::SCHEDULE)?);
        self.message.text_property(property::SCHEDULE_INSTANCE).filter(|_| self.source_text().starts_with(&prefix))
    }

    /// Tells apart different messages with one [work key](Self::work_key). Applications store it in their markers, so
    /// its input must never change.
    pub fn work_digest(&self, endpoint: &EndpointName, formats: &FormatConfig) -> String {
        let session = self.session.as_ref().map_or("", |session| session.as_str());
        let mut hash = Context::new(&SHA256);
        for part in [session, self.event_type.as_str()] {
            reuse::add_part(&mut hash, part.as_bytes());
        }
        if format::has_stable_payload(&self.message, formats) {
            reuse::add_payload(&mut hash, &self.message, &self.decoded);
        }
        identity::marker_scope(endpoint) + &HEXLOWER.encode(&hash.finish().as_ref()[..24])
    }

    /// Equal for all deliveries that may take the result of one job, wherever the message has waited meanwhile.
    pub fn job_key(&self, endpoint: &EndpointName, attempt: u32) -> MessageId {
        let origin = match (self.kind, self.action) {
            // Without an inbox, a message that is sent again starts over at its first attempt.
            (MessageType::Event, _) => self.place.clone(),
            (_, action) => action.map(|action| action.0.to_string()).unwrap_or_default(),
        };
        identity::derived(&["job", self.work_key(endpoint).as_str(), &attempt.to_string(), &origin])
    }
}

/// Lowers a message's delivery count to its transient results. The broker also counts the deliveries that a host has
/// lost, which say nothing about a job. `is_broker_strict`: it dead-letters a message by its own count.
pub fn count_service_deliveries(rules: &Rules, arrival: &mut Arrival, history: &[HistoryLine], is_broker_strict: bool) {
    let is_own_result = |line: &&HistoryLine| line.message_id == arrival.message_id && has_error(line, kind::TRANSIENT);
    let results = u32::try_from(history.iter().filter(is_own_result).count()).unwrap_or(u32::MAX);
    arrival.delivery_count = arrival.delivery_count.min(results.saturating_add(1));
    arrival.last_delivery &= is_broker_strict || arrival.delivery_count >= rules.max_deliveries;
    arrival.is_past_limit = false;
}

/// Makes the event of a job's first run pending, so that an operator can find and skip it.
pub fn running_note(arrival: &Arrival, is_first: bool, now: Timestamp) -> StoreWrite {
    guards::note(arrival, is_first, now, Some("its job has not ended yet".to_owned()), None)
}

/// Says in the history, and in the answer to an operator's resubmission, that `once` has found the job's marker.
pub fn note_repeat(arrival: &Arrival, commit: &mut Commit) {
    let mut note = "repeat: `once` had already committed this job".to_owned();
    if arrival.kind != MessageType::Event {
        note += ", so an edit since then had no effect";
    }
    for effect in &mut commit.effects {
        let Effect::Store(write) = effect else { continue };
        if let Some(line) = &mut write.history {
            line.reason = Some(line.reason.take().map_or_else(|| note.clone(), |own| clip(&format!("{note}; {own}"))));
        }
        if let Some(ActionResult::Applied { text }) = write.action.as_mut().map(|action| &mut action.result) {
            *text += action::AS_REPEAT;
        }
    }
}

/// Whether the history explains the current wait well enough without an entry for this reason.
pub fn is_known_wait(history: &[HistoryLine], reason: &str) -> bool {
    let wait = Failure::new(kind::WAIT, clip(reason));
    let is_decision = |line: &&HistoryLine| line.kind != HistoryKind::Transient || has_error(line, kind::TRANSIENT);
    let since_last_result = history.iter().rev().take_while(|line| !is_decision(line));
    let waits = Vec::from_iter(since_last_result.filter(|line| has_error(line, kind::WAIT)));
    waits.len() >= MAX_WAIT_REASONS || waits.iter().any(|line| line.error.as_ref() == Some(&wait))
}

fn has_error(line: &HistoryLine, kind: &str) -> bool {
    line.kind == HistoryKind::Transient && line.error.as_ref().is_some_and(|error| error.kind == kind)
}
