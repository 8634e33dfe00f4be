//! The signals that a workflow keeps until it receives them.
//!
//! Each type has a queue, so that a receive never reads past other types. A signal's position orders it among all of the
//! workflow's messages. A signal leaves only into the journal, or as a dead letter.

use std::{collections::BTreeMap, ops::Range};

use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::{
    control::{Control, RejectedSignal, Rejection},
    protocol::{StoredMessage, kind},
    record::{Cursor, Overtaken, Receipt, Wait, Workflow},
    turn::Turn,
};
use crate::{
    ids::EventType,
    message::{Message, property},
    outcome::Failure,
    run::Outgoing,
    time::Timestamp,
};

/// For each type, so that a flood of one type cannot keep out the signal that the function waits for.
const MAX_SIGNALS: u64 = 20_000;
const MAX_BYTES: usize = 256 << 20;

/// Where a signal is kept.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct SignalSlot {
    pub event_type: EventType,
    pub number: u64,
}

/// A stored format. In its oldest form, a signal has only `message`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeptSignal {
    #[serde(flatten)]
    pub message: StoredMessage,
    #[serde(default)]
    receipt: Option<Receipt>,
    /// The session's other workflows that have got it, and whether each was running.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) other_recipients: BTreeMap<EventType, bool>,
}

impl StoredMessage {
    pub(super) fn size(&self) -> usize {
        self.header.0.len() + self.body.0.len()
    }
}

impl Workflow {
    /// How many signals of each type it keeps.
    pub fn kept_signals(&self) -> BTreeMap<EventType, u64> {
        self.signals.keys().map(|event_type| (event_type.clone(), self.count_signals(event_type))).collect()
    }

    /// The keys of the kept signals of a type, oldest first.
    pub fn signal_keys(&self, event_type: &EventType) -> Vec<String> {
        self.slots_of(event_type).map(|slot| self.signal_key(&slot)).collect()
    }

    /// Where all of its signals are kept.
    pub fn signal_slots(&self) -> Vec<SignalSlot> {
        self.signals.keys().flat_map(|event_type| self.slots_of(event_type)).collect()
    }

    fn slots_of(&self, event_type: &EventType) -> impl Iterator<Item = SignalSlot> {
        std::iter::successors(self.kept_from(event_type, 0), |slot| self.kept_from(&slot.event_type, slot.number + 1))
    }

    /// Whether its end may have to drop copies that are kept for workflows that have not started.
    pub fn may_share_signals(&self) -> bool {
        !self.is_sole_recipient && !self.has_ended()
    }

    pub fn signal_key(&self, slot: &SignalSlot) -> String {
        self.data_keys().signal(&slot.event_type, slot.number)
    }

    fn count_signals(&self, event_type: &EventType) -> u64 {
        let length = |numbers: &Range<u64>| numbers.end - numbers.start;
        self.signals.get(event_type).map_or(0, length) - self.gaps(event_type).iter().map(length).sum::<u64>()
    }

    fn gaps(&self, event_type: &EventType) -> &[Range<u64>] {
        self.queues.get(event_type).map_or(&[], |queue| &queue.gaps)
    }

    /// The first kept signal with at least this number.
    fn kept_from(&self, event_type: &EventType, number: u64) -> Option<SignalSlot> {
        let numbers = self.signals.get(event_type)?;
        let number = number.max(numbers.start);
        let gaps = self.gaps(event_type);
        let gap = gaps.get(gaps.partition_point(|gap| gap.end <= number)).filter(|gap| gap.start <= number);
        let number = gap.map_or(number, |gap| gap.end);
        numbers.contains(&number).then(|| SignalSlot { event_type: event_type.clone(), number })
    }

    /// The same, among those that the function can still receive.
    fn receivable_from(&self, event_type: &EventType, number: u64) -> Option<SignalSlot> {
        self.kept_from(event_type, number.max(self.queues.get(event_type).map_or(0, |queue| queue.unreceived_below)))
    }

    /// Leads through all signals that the function can still receive.
    pub(super) fn receivable_after(&self, previous: Option<&SignalSlot>) -> Option<SignalSlot> {
        let same_type = previous.and_then(|slot| self.receivable_from(&slot.event_type, slot.number + 1));
        let mut later_types = self.signals.keys().filter(|name| previous.is_none_or(|slot| **name > slot.event_type));
        same_type.or_else(|| later_types.find_map(|event_type| self.receivable_from(event_type, 0)))
    }

    /// The signal that a receive has to look at next, unless it has found one of this type.
    fn unsearched(&self, event_type: &EventType, cursors: &BTreeMap<EventType, Cursor>) -> Option<SignalSlot> {
        let cursor = cursors.get(event_type).copied().unwrap_or_default();
        self.receivable_from(event_type, cursor.number).filter(|_| cursor.found.is_none())
    }

    /// The next signal to pass to [`Turn::search_signal`].
    pub fn next_unsearched(&self) -> Option<SignalSlot> {
        let mut slots = Vec::new();
        for operation in self.operations.values() {
            if let Wait::Receive { event_types, cursors, .. } = &operation.wait {
                slots.extend(event_types.iter().filter_map(|event_type| self.unsearched(event_type, cursors)));
            }
        }
        slots.into_iter().min()
    }

    /// The oldest signal of each type that has to become a dead letter.
    pub(super) fn unreceived(&self) -> impl Iterator<Item = SignalSlot> {
        let queues = self.queues.iter();
        queues.filter_map(|(name, queue)| self.kept_from(name, 0).filter(|slot| slot.number < queue.unreceived_below))
    }

    pub(super) fn next_unreceived(&self) -> Option<SignalSlot> {
        self.unreceived().next()
    }

    /// The next signal to pass to [`Turn::backdate_signal`] before a timer with this time fires.
    pub(super) fn next_overtaken(&self, timer: Timestamp) -> Option<SignalSlot> {
        let mut slots = Vec::new();
        for operation in self.operations.values() {
            if let Wait::Receive { cursors, .. } = &operation.wait {
                slots.extend(cursors.iter().filter_map(|(name, cursor)| self.uncompared(name, cursor, timer)));
            }
        }
        slots.into_iter().min()
    }

    /// A signal that may precede the timer, although the one that the cursor has found does not.
    fn uncompared(&self, event_type: &EventType, cursor: &Cursor, timer: Timestamp) -> Option<SignalSlot> {
        let Overtaken { numbers, lag } = self.queues.get(event_type)?.overtaken_signals.as_ref()?;
        let found = cursor.found.filter(|found| found.at > timer)?;
        let first = numbers.start.max(cursor.number + 1).max(cursor.compared_below);
        let may_precede = found.at.since(timer) <= *lag;
        self.kept_from(event_type, first).filter(|slot| may_precede && slot.number < numbers.end)
    }

    /// The oldest signal of each type.
    pub(super) fn oldest_signals(&self) -> Vec<SignalSlot> {
        self.signals.keys().filter_map(|event_type| self.kept_from(event_type, 0)).collect()
    }

    pub(super) fn selects_by_key(&self) -> bool {
        self.operations.values().any(|operation| matches!(operation.wait, Wait::Receive { key: Some(_), .. }))
    }

    fn cursors_mut(&mut self) -> impl Iterator<Item = &mut BTreeMap<EventType, Cursor>> {
        self.operations.values_mut().filter_map(|operation| match &mut operation.wait {
            Wait::Receive { cursors, .. } => Some(cursors),
            _ => None,
        })
    }
}

impl KeptSignal {
    /// Whether another workflow of the session has got the same signal.
    pub fn was_sent_to(&self, workflow: &EventType) -> bool {
        self.other_recipients.contains_key(workflow)
    }

    pub(super) fn receipt(&self) -> Receipt {
        self.receipt.unwrap_or(Receipt { at: self.message.enqueued_at, position: 0 })
    }
}

impl Turn {
    /// Keeps a signal until the function receives it. Fails if the queue of its type is full.
    pub fn keep_signal(
        &mut self,
        mut message: StoredMessage,
        durable_at: Timestamp,
        other_recipients: BTreeMap<EventType, bool>,
    ) -> Result<(), Failure> {
        let workflow = &mut self.workflow;
        let event_type = message.event_type.clone();
        let count = workflow.count_signals(&event_type);
        let bytes = workflow.queues.get(&event_type).map_or(0, |queue| queue.bytes) + message.size();
        if count >= MAX_SIGNALS || (count > 0 && bytes > MAX_BYTES) {
            let text = format!(
                "workflow {} has not received {count} signals of type {event_type} yet; it keeps at most \
                 {MAX_SIGNALS} of a type, and {} MiB",
                workflow.event_type,
                MAX_BYTES >> 20
            );
            self.note(text.clone());
            return Err(Failure::new(kind::LIMIT, text));
        }
        workflow.is_sole_recipient &= other_recipients.values().all(|is_running| *is_running);
        message.enqueued_at = message.enqueued_at.min(self.now);
        let receipt = Some(Receipt { at: durable_at.min(self.now), position: workflow.next_position() });
        let queue = workflow.queues.entry(event_type.clone()).or_default();
        queue.bytes = bytes;
        let numbers = workflow.signals.entry(event_type.clone()).or_default();
        let slot = SignalSlot { event_type, number: numbers.end };
        numbers.end += 1;
        if durable_at < queue.latest {
            let lag = queue.latest.since(durable_at);
            let overtaken = queue.overtaken_signals.get_or_insert(Overtaken { numbers: slot.number..numbers.end, lag });
            overtaken.numbers.end = numbers.end;
            overtaken.lag = overtaken.lag.max(lag);
        }
        queue.latest = queue.latest.max(durable_at);
        let until = if workflow.is_running() { "" } else { " until it starts" };
        let note = format!("kept for workflow {}{until}", workflow.event_type);
        self.put(self.workflow.signal_key(&slot), &KeptSignal { message, receipt, other_recipients });
        self.note(note);
        Ok(())
    }

    /// Lets each receive that has come to this signal take it or pass it. `payload` is `None` unless it is JSON.
    pub fn search_signal(&mut self, slot: &SignalSlot, signal: &KeptSignal, payload: Option<&Value>) {
        let mut operations = std::mem::take(&mut self.workflow.operations);
        for operation in operations.values_mut() {
            if let Wait::Receive { event_types, key, cursors, .. } = &mut operation.wait
                && event_types.contains(&slot.event_type)
                && self.workflow.unsearched(&slot.event_type, cursors).as_ref() == Some(slot)
            {
                let cursor = if selects(key.as_ref(), payload) {
                    Cursor { number: slot.number, found: Some(signal.receipt()), ..Cursor::default() }
                } else {
                    Cursor { number: slot.number + 1, ..Cursor::default() }
                };
                cursors.insert(slot.event_type.clone(), cursor);
            }
        }
        self.workflow.operations = operations;
    }

    /// A signal counts as in time if a matching one behind it was, because that one cannot be received first.
    pub(super) fn backdate_signal(
        &mut self,
        slot: &SignalSlot,
        signal: &KeptSignal,
        payload: Option<&Value>,
        timer: Timestamp,
    ) {
        let mut operations = std::mem::take(&mut self.workflow.operations);
        for operation in operations.values_mut() {
            if let Wait::Receive { key, cursors, .. } = &mut operation.wait
                && let Some(cursor) = cursors.get_mut(&slot.event_type)
                && self.workflow.uncompared(&slot.event_type, cursor, timer).as_ref() == Some(slot)
            {
                cursor.compared_below = slot.number + 1;
                if let Some(found) = cursor.found.as_mut().filter(|_| selects(key.as_ref(), payload)) {
                    found.at = found.at.min(signal.receipt().at);
                }
            }
        }
        self.workflow.operations = operations;
    }

    pub(super) fn remove_signal(&mut self, slot: &SignalSlot, signal: &StoredMessage) {
        self.delete(self.workflow.signal_key(slot));
        let SignalSlot { event_type, number } = slot;
        let workflow = &mut self.workflow;
        let Some(numbers) = workflow.signals.get_mut(event_type) else { return };
        let queue = workflow.queues.entry(event_type.clone()).or_default();
        queue.bytes = queue.bytes.saturating_sub(signal.size());
        let mut gap = *number..number + 1;
        for adjacent in queue.gaps.extract_if(.., |other| other.end == *number || other.start == number + 1) {
            gap = gap.start.min(adjacent.start)..gap.end.max(adjacent.end);
        }
        if gap.start == numbers.start {
            numbers.start = gap.end;
        } else {
            queue.gaps.insert(queue.gaps.partition_point(|other| other.start < gap.start), gap);
        }
        let is_empty = numbers.is_empty();
        if is_empty {
            workflow.signals.remove(event_type);
            workflow.queues.remove(event_type);
        }
        for cursors in workflow.cursors_mut() {
            if is_empty {
                // The numbers start again.
                cursors.remove(event_type);
            } else if let Some(cursor) = cursors.get_mut(event_type).filter(|cursor| cursor.number == *number) {
                cursor.found = None;
            }
        }
    }

    /// Removes a signal from a workflow that has not started, because `receiver` has received it and has ended.
    pub fn drop_copy(&mut self, slot: &SignalSlot, signal: &KeptSignal, receiver: &EventType) {
        self.remove_signal(slot, &signal.message);
        let event_id = &signal.message.event_id;
        self.note(format!(
            "signal {event_id} was for {receiver}, and is no longer kept for {}",
            self.workflow.event_type
        ));
        self.is_expired = self.workflow.signals.is_empty();
    }

    /// Replaces a kept signal's message. It keeps its position.
    pub(super) fn correct_signal(&mut self, slot: &SignalSlot, signal: KeptSignal, message: StoredMessage) {
        let queue = self.workflow.queues.entry(slot.event_type.clone()).or_default();
        queue.bytes = queue.bytes.saturating_sub(signal.message.size()) + message.size();
        for cursors in self.workflow.cursors_mut() {
            cursors.remove(&slot.event_type);
        }
        self.put(self.workflow.signal_key(slot), &KeptSignal { message, ..signal });
    }

    /// Sends a signal back to the session, where it becomes a dead letter. `message` is `signal`, decoded.
    pub fn reject_signal(&mut self, signal: &StoredMessage, mut message: Message, failure: Failure) {
        // It may be the outcome on which the function was about to fail.
        self.workflow.is_unwinding = false;
        let original = RejectedSignal {
            workflow: self.workflow.event_type.clone(),
            event_type: signal.event_type.clone(),
            event_id: signal.event_id.clone(),
            message_id: signal.message_id.clone(),
            may_have_envelope: RejectedSignal::of(&message).map_or(!message.is_direct(), |it| it.may_have_envelope),
        };
        // Its timer has fired, and its caller has been answered.
        message.properties.remove(property::TIMER);
        if message.properties.remove(property::CALL).is_some() {
            message.reply_to = None;
        }
        message.message_id = Some(format!("rejected-{}", self.workflow.next_id()).into());
        message.session_id = Some(self.workflow.session.clone());
        Control::Rejected(Rejection { failure, original: Some(original) }).mark(&mut message);
        self.note(format!("signal {} becomes a dead letter", signal.event_id));
        self.outgoing.push(Outgoing { entity: self.stored.source.clone(), message });
    }

    /// No function will receive the signals that are kept now.
    pub(super) fn close_mailbox(&mut self) {
        for (event_type, numbers) in &self.workflow.signals {
            self.workflow.queues.entry(event_type.clone()).or_default().unreceived_below = numbers.end;
        }
    }

    pub(super) fn delete_signals(&mut self) {
        for (event_type, count) in self.workflow.kept_signals() {
            self.note(format!("signals of type {event_type} that it never received: {count}"));
            for key in self.workflow.signal_keys(&event_type) {
                self.delete(key);
            }
        }
        self.workflow.signals.clear();
        self.workflow.queues.clear();
    }
}

fn selects(key: Option<&Value>, payload: Option<&Value>) -> bool {
    key.is_none_or(|key| payload.is_some_and(|payload| matches(key, payload)))
}

/// An object may have more members than its key.
fn matches(key: &Value, value: &Value) -> bool {
    match (key, value) {
        (Value::Object(key), Value::Object(members)) => {
            key.iter().all(|(name, key)| members.get(name).is_some_and(|member| matches(key, member)))
        }
        (Value::Array(key), Value::Array(items)) => {
            key.len() == items.len() && key.iter().zip(items).all(|(key, item)| matches(key, item))
        }
        (Value::Number(key), Value::Number(number)) if key.is_f64() || number.is_f64() => {
            key.as_f64() == number.as_f64()
        }
        _ => key == value,
    }
}
