//! One delivery's changes to one workflow, and how they become part of the delivery's commit.
//!
//! `messages` applies what arrives, `operations` what the function does, and `calls` what concerns other handlers.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU32,
    time::Duration,
};

use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    control::{CallFailure, Control, FailedEvent, ReturnAddress},
    keys,
    record::{Carrier, OpenOperation, Phase, StoredWorkflow, Wait, Wake, Workflow, WorkflowStatus},
};
use crate::{
    call::{CallStatus, Progress, Record, Reply},
    effect::AnswerCause,
    ids::{EntityName, MessageId},
    message::{Message, Value, property},
    outcome::Failure,
    problem::Problem,
    run::{Outgoing, StateRead, StateWrite, UnitOfWork, Version},
    session_keys,
    time::Timestamp,
};

#[derive(Clone)]
pub struct Turn {
    /// Without its workflow, which has moved to the next field.
    pub(super) stored: StoredWorkflow,
    pub(super) workflow: Workflow,
    pub(super) now: Timestamp,
    /// Of all keys but the record.
    writes: BTreeMap<String, StateWrite>,
    pub(super) outgoing: Vec<Outgoing>,
    /// Wakes that are scheduled and no longer count.
    superseded: Vec<MessageId>,
    /// What has happened, for the event's history.
    notes: Vec<String>,
    /// As in [`crate::run::TurnReport`].
    pub(super) has_failed_try: bool,
    pub(super) quotes_ending: bool,
    pub(super) is_expired: bool,
    stored_status: WorkflowStatus,
    pub(super) keeps_recording: bool,
    /// The next wake is sent for no earlier time.
    pub(super) not_before: Timestamp,
    /// The names of the unshielded operations that this turn has reported.
    pub(super) unshielded: BTreeSet<String>,
}

/// More notes than this are only counted.
const MAX_NOTES: usize = 8;

impl Turn {
    /// `None` if no workflow is stored.
    pub fn resume(stored: &StoredWorkflow, now: Timestamp) -> Option<Self> {
        let mut stored = stored.clone();
        let workflow = stored.workflow.take()?;
        Some(Self::new(stored, workflow, now))
    }

    pub(super) fn new(stored: StoredWorkflow, workflow: Workflow, now: Timestamp) -> Self {
        Self {
            stored_status: workflow.overall_status(),
            keeps_recording: false,
            has_failed_try: false,
            quotes_ending: false,
            not_before: now,
            unshielded: BTreeSet::new(),
            stored,
            workflow,
            now,
            writes: BTreeMap::new(),
            outgoing: Vec::new(),
            superseded: Vec::new(),
            notes: Vec::new(),
            is_expired: false,
        }
    }

    pub fn workflow(&self) -> &Workflow {
        &self.workflow
    }

    /// The state key of the workflow's record.
    pub fn key(&self) -> &str {
        &self.stored.key
    }

    pub fn now(&self) -> Timestamp {
        self.now
    }

    /// A step takes time, and what follows counts from its end.
    pub fn advance_to(&mut self, now: Timestamp) {
        self.now = self.now.max(now);
    }

    /// Adds the turn to a unit of work, with the wake that continues the workflow. Returns the workflow as it is stored.
    pub fn finish(mut self, unit: &mut UnitOfWork) -> Workflow {
        self.split_journal();
        let has_data = self.workflow.journal.parts > 0 || !self.workflow.signals.is_empty();
        let mut ttl = None;
        if self.is_expired {
            self.clear_wake();
        } else if self.workflow.next_unreceived().is_some() {
            self.wake_by(self.now);
        } else if self.workflow.is_running() {
            self.arrange_wake();
        } else if has_data && self.workflow.phase == Phase::NotStarted {
            self.wake_by(self.now.after(self.stored.retention));
        } else if has_data {
            // Only a turn can delete the other keys.
            self.send_wake(self.now.after(self.stored.retention));
        } else {
            self.clear_wake();
            ttl = Some(self.stored.retention);
        }
        self.move_changes(unit, ttl);
        self.workflow
    }

    /// Moves the changes so far to a unit of work whose commit leaves the turn's message in the queue.
    pub(super) fn save(&mut self, unit: &mut UnitOfWork, carrier: Carrier) {
        self.split_journal();
        self.workflow.wake = Some(Wake { id: self.new_wake_id(), at: self.now, carrier: Some(carrier) });
        self.move_changes(unit, None);
        self.workflow.wake = None;
    }

    /// The save has committed, and has given the record this version.
    pub(super) fn note_saved(&mut self, version: Version) {
        self.stored.version = version;
        self.stored_status = self.workflow.overall_status();
        self.unshielded.clear();
    }

    /// Sends the wake of a turn that was interrupted after a save. Other messages may now precede that wake, so the steps
    /// that have begun count as running: they are repeated before a cancellation takes effect.
    pub(crate) fn replace_carrier(&mut self, crashes: u32) {
        for id in self.workflow.carrier().map(|carrier| carrier.steps.clone()).unwrap_or_default() {
            self.set_running(id, true);
        }
        self.note("the turn was interrupted after a save".to_owned());
        self.send_wake_after_crashes(self.now, crashes);
    }

    fn split_journal(&mut self) {
        while let Some((part, entries)) = self.workflow.journal.split_tail() {
            self.put(self.workflow.journal_key(part), &entries);
        }
    }

    /// `ttl` is that of the record.
    fn move_changes(&mut self, unit: &mut UnitOfWork, ttl: Option<Duration>) {
        if self.workflow.overall_status() != self.stored_status {
            self.workflow.status_since = self.now;
        }
        self.link_to_callers(&unit.writes);
        let key = self.stored.key.clone();
        let value = (!self.is_expired).then(|| self.workflow.encode().into());
        unit.reads.push(StateRead::Key { key: key.clone(), version: self.stored.version });
        unit.writes.push(StateWrite { key, value, ttl });
        unit.writes.extend(std::mem::take(&mut self.writes).into_values());
        // Stores lock keys in this order.
        unit.writes.sort_by(|a, b| a.key.cmp(&b.key));
        unit.outgoing.append(&mut self.outgoing);
        if self.notes.len() > MAX_NOTES {
            let skipped = self.notes.drain(MAX_NOTES / 2..self.notes.len() - MAX_NOTES / 2).count();
            self.notes.insert(MAX_NOTES / 2, format!("{skipped} more"));
        }
        if self.workflow.is_running() {
            self.notes.extend(describe_waits(&self.workflow));
        }
        let report = unit.workflow.get_or_insert_default();
        report.notes.append(&mut self.notes);
        report.has_failed_try |= std::mem::take(&mut self.has_failed_try);
        report.quotes_ending |= std::mem::take(&mut self.quotes_ending);
        report.superseded_wakes.append(&mut self.superseded);
        report.keeps_recording |= self.keeps_recording;
    }

    /// Session state outlasts the journals and events that lead from a caller to it, and an erasure must still find it.
    fn link_to_callers(&mut self, step_writes: &[StateWrite]) {
        let is_session_state = |write: &StateWrite| write.value.is_some() && session_keys::is_key(&write.key);
        if self.workflow.is_linked_to_callers || !step_writes.iter().any(is_session_state) {
            return;
        }
        let session = self.workflow.session.clone();
        let callers = self.workflow.return_address().into_iter().flat_map(ReturnAddress::calling_sessions);
        let callers = Vec::from_iter(callers.filter(|caller| **caller != session).cloned());
        let Some(nearest) = callers.last() else { return };
        self.put(keys::callers_of(&session) + nearest.as_str(), &callers);
        for caller in &callers {
            let key = keys::callees_of(caller) + session.as_str();
            self.writes.insert(key.clone(), StateWrite { key, value: Some(Bytes::new()), ttl: None });
        }
        self.workflow.is_linked_to_callers = true;
    }

    /// Deletes a workflow that has ended or has never started.
    pub fn expire(&mut self) {
        self.note(format!("workflow {} has expired", self.workflow.event_type));
        self.delete_signals();
        self.delete_journal();
        self.is_expired = true;
    }

    pub(super) fn end(&mut self, phase: Phase) {
        let is_completed = matches!(phase, Phase::Completed(_));
        let has_failed = |it: &OpenOperation| matches!(&it.wait, Wait::Call(call) if call.failure.is_some());
        self.workflow.ended_without_failed_call =
            matches!(phase, Phase::Failed(_)) && !self.workflow.operations.values().any(has_failed);
        self.close_operations(!is_completed);
        self.close_mailbox();
        self.clear_failure();
        self.workflow.phase = phase;
    }

    pub(super) fn clear_failure(&mut self) {
        self.workflow.failure = None;
        self.workflow.failed_step = None;
        self.workflow.suspect_signal = None;
        self.workflow.raised_error = None;
        self.workflow.has_concluded = false;
        self.workflow.failure_causes.clear();
        self.workflow.confirmation = None;
    }

    pub(super) fn delete_journal(&mut self) {
        let keys = self.workflow.data_keys();
        for part in 0..std::mem::take(&mut self.workflow.journal).parts {
            self.delete(keys.journal(part));
        }
    }

    fn arrange_wake(&mut self) {
        if self.workflow.has_running_steps() {
            // Only a wake takes their results.
            self.wake_by(self.now);
        } else if let Some(needed) = self.workflow.next_wake(self.now) {
            self.wake_by(needed.max(self.not_before));
        }
    }

    /// A wake that comes early enough stays, so that a stream of signals cannot keep moving it to the end of the queue.
    pub(super) fn wake_by(&mut self, needed: Timestamp) {
        if self.workflow.wake.as_ref().is_none_or(|wake| wake.at > needed || wake.carrier.is_some()) {
            self.send_wake(needed);
        }
    }

    pub(super) fn send_wake(&mut self, at: Timestamp) {
        self.send_wake_after_crashes(at, 0);
    }

    fn send_wake_after_crashes(&mut self, at: Timestamp, crashes: u32) {
        self.clear_wake();
        let id = self.new_wake_id();
        let workflow = &self.workflow;
        let control = Control::Wake {
            has_caller: workflow.caller.is_some(),
            limit_key: workflow.limit_key.clone(),
            repair: None,
            is_requested: false,
            crashes: NonZeroU32::new(crashes),
        };
        let event_type = format!("{}.continue", workflow.event_type);
        let mut message = control.message(id.clone(), &workflow.session, &event_type, None);
        message.scheduled_for = (at > self.now).then_some(at);
        self.send(self.stored.source.clone(), message, 0);
        self.workflow.wake = Some(Wake { id, at, carrier: None });
    }

    fn new_wake_id(&mut self) -> MessageId {
        let hash = self.workflow.next_id();
        keys::event_id(&keys::slot(&self.workflow.event_type), &hash).into()
    }

    pub(super) fn clear_wake(&mut self) {
        if let Some(wake) = self.workflow.wake.take().filter(|wake| wake.at > self.now) {
            self.superseded.push(wake.id);
        }
    }

    /// `hops` is added to those of the start message.
    pub(super) fn send(&mut self, entity: EntityName, mut message: Message, hops: i64) {
        message.set_property(property::HOP_COUNT, Value::Long(self.workflow.hops.saturating_add(hops)));
        message.correlation_id = self.workflow.correlation_id.as_deref().map(Into::into);
        self.outgoing.push(Outgoing { entity, message });
    }

    /// Changes the record of the call that started the workflow, if one did, and answers a calling workflow.
    pub(super) fn tell_caller(&mut self, progress: Progress, reply: Option<Reply>, cause: &AnswerCause) {
        if let Some(record) = self.update_call_record(progress, reply) {
            self.outgoing.extend(record.answer_for_workflow(cause));
        }
    }

    pub(super) fn update_call_record(&mut self, progress: Progress, reply: Option<Reply>) -> Option<Record> {
        let caller = self.workflow.caller.as_ref()?;
        let record = Record { progress, reply, ..caller.record.clone() };
        self.writes.insert(caller.key.clone(), record.to_write(caller.key.clone(), self.stored.retention));
        Some(record)
    }

    /// Gives a calling workflow an error of the function, with its data.
    pub(super) fn answer_with_error(&mut self, error: Problem, repairable: Option<FailedEvent>) {
        let occasion = self.workflow.next_id();
        let Problem { kind, text, data } = error;
        let follows_cancellation = self.workflow.cancellation.is_some() && self.workflow.has_concluded;
        let failure = Failure { kind, text };
        let failure = CallFailure { failure, repairable, has_begun: true, follows_cancellation, data };
        self.outgoing.extend(self.workflow.return_address().map(|address| address.answer(Err(failure), &occasion)));
    }

    /// A cause that differs from that of every other answer of this workflow.
    pub(super) fn new_cause(&mut self) -> AnswerCause {
        AnswerCause { event_id: self.workflow.next_id().into(), attempts: 0, at: self.now }
    }

    pub(super) fn keep_caller_waiting(&mut self) {
        self.update_call_record(Progress::Waiting(CallStatus::Pending), None);
    }

    pub(super) fn put(&mut self, key: String, value: &impl Serialize) {
        let value = serde_json::to_vec(value).expect("workflow data has only texts and numbers");
        self.writes.insert(key.clone(), StateWrite { key, value: Some(value.into()), ttl: None });
    }

    /// What [`Self::put`] has written under this key.
    pub(super) fn written<T: DeserializeOwned>(&self, key: &str) -> Option<T> {
        let value = self.writes.get(key)?.value.as_ref()?;
        Some(serde_json::from_slice(value).expect("the turn has encoded it"))
    }

    pub(super) fn delete(&mut self, key: String) {
        self.writes.insert(key.clone(), StateWrite { key, value: None, ttl: None });
    }

    /// Deletes a key that is written at most once. If this turn has written it, the store never has it.
    pub(super) fn delete_unless_new(&mut self, key: String) {
        if self.writes.remove(&key).is_none_or(|write| write.value.is_none()) {
            self.delete(key);
        }
    }

    pub(super) fn note(&mut self, text: String) {
        self.notes.push(text);
    }
}

fn describe_waits(workflow: &Workflow) -> Option<String> {
    const SHOWN: usize = 3;
    let names = workflow.waiting_for();
    let shown = names.iter().take(SHOWN).map(String::as_str).collect::<Vec<_>>().join(", ");
    match names.len() {
        0 => None,
        count if count <= SHOWN => Some(format!("next: {shown}")),
        count => Some(format!("next: {shown} and {} more", count - SHOWN)),
    }
}
