//! What a resubmission changes before the function continues.
//!
//! An operation can fail before the function awaits it, as in a join that waits for all of its parts. The journal then
//! has the failure, and every replay would raise it again. Likewise it can have a signal that the function reads later.
//! Either is retracted or replaced only if the rest of the journal still fits.

use super::{
    actions::{Action, JournalPart, Repair, Trial, Trigger, TurnContext},
    state::{Bisection, Next, RepeatedCall, Revision, Stage, TurnRun},
};
use crate::{
    ids::EventId,
    outcome::{Failure, clip},
    workflow::{
        control::Control,
        history::RecordedFailure,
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
        if let Some(repair) = repair.clone() {
            self.is_spent = true;
            return Some(self.repair_signal(repair));
        }
        self.turn.note_resubmission();
        self.turn.forget_unfinished_tries();
        self.turn.forget_last_tries();
        let is_quoted = |failure: &&RecordedFailure| {
            self.earlier_failure.as_ref().is_some_and(|(error, _)| failure.is_retractable_by(error))
        };
        let failures = Vec::from_iter(self.history.failures.iter().filter(is_quoted).cloned());
        let has_changes = !failures.is_empty();
        has_changes.then_some(Stage::Bisect(Bisection { bounds: 0..failures.len(), failures, longest: None }))
    }

    /// A loop can repeat an error, and the function has then acted on the older ones. Bisection finds the others.
    pub(super) fn bisect(&mut self, bisection: &Bisection) -> Next {
        if !bisection.bounds.is_empty() {
            let mut workflow = Box::new(self.turn.workflow.clone());
            for failure in &bisection.failures[bisection.middle()..] {
                workflow.journal.retract(failure.position);
            }
            return Next::Act(Action::Trial { workflow, replacement: None });
        }
        let mut calls = Vec::new();
        if let Some((first, history)) = &bisection.longest {
            for &RecordedFailure { position, id, ref first_call, .. } in &bisection.failures[*first..] {
                let reopened = self.turn.retract(position, id, history.operation(id).cloned());
                calls.extend(reopened.map(|call| RepeatedCall { id, call, first_call: first_call.clone() }));
            }
            // Whether a call is sent depends on its shield.
            self.turn.workflow.adopt_scopes(history);
        }
        Next::Enter(if calls.is_empty() { Stage::Reload } else { Stage::RepeatCalls(calls) })
    }

    fn repair_signal(&self, Repair { event_id, payload }: Repair) -> Stage {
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
    fn refuse(&self, reason: &str) -> Stage {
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

impl Bisection {
    fn middle(&self) -> usize {
        self.bounds.start.midpoint(self.bounds.end)
    }

    pub(super) fn narrow(mut self, trial: Trial) -> Self {
        let first = self.middle();
        match trial {
            Trial::Differs => self.bounds.start = first + 1,
            Trial::Fits { unrecorded: Some(Err(_)), .. } => self.bounds.end = first,
            Trial::Fits { history, .. } => {
                self.bounds.end = first;
                self.longest = Some((first, history));
            }
        }
        self
    }
}

fn dropped() -> Failure {
    Failure::new(kind::DROPPED, "an operator has taken this signal out of its failed workflow")
}
