//! What a resubmission changes before the function continues, and how it corrects or drops a signal.
//!
//! The journal can have a signal that the function reads later. That signal is retracted or replaced only if the rest
//! of the journal still fits.

use super::{
    actions::{Action, JournalPart, Repair, Trial, Trigger, TurnContext},
    state::{Next, Revision, Stage, TurnRun},
};
use crate::{
    ids::EventId,
    outcome::{Failure, clip},
    workflow::{
        control::Control,
        journal::Entry,
        mailbox::SignalSlot,
        protocol::{Document, Resolution, StoredMessage, kind},
        record::{OpenOperation, Wait},
    },
};

impl TurnRun {
    /// `None` if the turn continues with the journal as it is.
    pub(super) fn begin_repair(&mut self) -> Option<Stage> {
        let Trigger::Resubmission(repair) = &self.trigger else { return None };
        let steps = match repair.clone() {
            Some(Repair::Signal { event_id, payload }) => {
                self.is_spent = true;
                return Some(self.repair_signal(event_id, payload));
            }
            Some(Repair::Steps(steps)) => steps,
            None => Vec::new(),
        };
        self.turn.note_resubmission();
        self.turn.forget_unfinished_tries();
        self.turn.forget_last_tries();
        self.begin_retraction(&steps)
    }

    fn repair_signal(&self, event_id: Option<EventId>, payload: Option<Document>) -> Stage {
        let suspect = || self.earlier_failure.as_ref()?.1.signal.clone();
        let Some(event_id) = event_id.or_else(suspect) else {
            return self.refuse("a new body replaces that of a signal, and the workflow has not failed after one");
        };
        self.search_after(None, event_id, payload)
    }

    /// Continues with the next kept signal, and after the last with the journal.
    fn search_after(&self, previous: Option<&SignalSlot>, event_id: EventId, payload: Option<Document>) -> Stage {
        if let Some(slot) = self.turn.workflow.receivable_after(previous) {
            return Stage::FindSignal(slot, event_id, payload);
        }
        let Some(signal) = self.history.signals.iter().rfind(|signal| signal.event_id == event_id).cloned() else {
            return self.refuse(&format!("the workflow has no signal {event_id}"));
        };
        let otherwise = self.refuse(&format!(
            "the workflow has acted on signal {event_id}, and would not have done the same after this change; correct \
             the signal in another way, deploy a version that handles it, or cancel the workflow"
        ));
        Stage::ReadSignalEntry(Box::new(Revision { signal, change: payload.ok_or_else(dropped), otherwise }))
    }

    /// The workflow stays failed, and its earlier error stays readable.
    pub(super) fn refuse(&self, reason: &str) -> Stage {
        let (earlier, details) = self.earlier_failure.clone().unzip();
        let earlier = earlier.map(|it| format!("\nIt had failed as {}: {}", it.kind, it.text)).unwrap_or_default();
        let failure = Failure::new(kind::REPAIR_REFUSED, clip(&format!("{reason}{earlier}")));
        Stage::Fail(failure.into(), details.unwrap_or_default())
    }

    pub(super) fn find_signal(
        &mut self,
        slot: &SignalSlot,
        event_id: &EventId,
        payload: Option<&Document>,
        context: &dyn TurnContext,
    ) -> Result<Next, Failure> {
        let Some(signal) = self.cached(slot).cloned() else { return Ok(Next::Act(Action::ReadSignal(slot.clone()))) };
        if signal.message.event_id != *event_id {
            return Ok(Next::Enter(self.search_after(Some(slot), event_id.clone(), payload.cloned())));
        }
        if let Some(payload) = payload {
            let corrected = context.with_payload(&signal.message, payload.clone(), &Control::Corrected)?;
            self.turn.correct_signal(slot, signal, corrected);
            self.note_correction(event_id);
        } else {
            self.turn.reject_signal(&signal.message, context.decode(&signal.message)?, dropped());
            self.turn.remove_signal(slot, &signal.message);
        }
        Ok(Next::Enter(Stage::Commit))
    }

    pub(super) fn trial_of(&self, revision: &Revision, part: &JournalPart) -> Action {
        let position = revision.signal.position;
        let mut workflow = Box::new(self.turn.workflow.clone());
        if revision.change.is_err() {
            workflow.journal.retract(position);
        }
        Action::Trial { workflow, replacement: part.entries.get(part.index).map(|entry| (position, entry.clone())) }
    }

    pub(super) fn revise(
        &mut self,
        Revision { signal, change, otherwise }: Revision,
        mut part: JournalPart,
        trial: Trial,
        context: &dyn TurnContext,
    ) -> Result<Stage, Failure> {
        let Trial::Fits { history, .. } = trial else { return Ok(otherwise) };
        if let Err(failure) = change {
            let message = part.signal()?;
            self.turn.reject_signal(message, context.decode(message)?, failure);
            self.turn.retract(signal.position, signal.id, history.operation(signal.id).cloned());
            let reopened = self.turn.workflow.operations.get_mut(&signal.id);
            if let Some(OpenOperation { wait: Wait::Receive { until, .. }, .. }) = reopened {
                *until = history.deadline(signal.id);
            }
        } else {
            self.turn.workflow.journal.note_correction(&part.entries[part.index]);
            match part.number {
                Some(number) => self.turn.put(self.turn.workflow.journal_key(number), &part.entries),
                None => self.turn.workflow.journal.tail = part.entries,
            }
            self.note_correction(&signal.event_id);
        }
        self.turn.adopt(&history);
        Ok(Stage::Commit)
    }

    fn note_correction(&mut self, event_id: &EventId) {
        self.turn.note(format!("an operator has corrected signal {event_id}"));
    }
}

impl Revision {
    /// Puts a corrected signal into its part of the journal, for the trial.
    pub(super) fn prepare(self: Box<Self>, mut part: JournalPart, context: &dyn TurnContext) -> Result<Stage, Failure> {
        if let Ok(payload) = &self.change {
            let signal = part.signal()?;
            *signal = context.with_payload(signal, payload.clone(), &Control::Corrected)?;
        }
        Ok(Stage::Revise(self, part))
    }
}

impl JournalPart {
    fn signal(&mut self) -> Result<&mut StoredMessage, Failure> {
        match self.entries.get_mut(self.index) {
            Some(Entry::Finished { resolution: Resolution::Received(signal), .. }) => Ok(signal),
            _ => Err(Failure::new(kind::UNAVAILABLE, "the journal lacks a signal that its replay has passed")),
        }
    }
}

fn dropped() -> Failure {
    Failure::new(kind::DROPPED, "an operator has taken this signal out of its failed workflow")
}
