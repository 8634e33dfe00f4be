//! Raises a failed workflow's cancellation in place of the outcome that its function has failed on.
//!
//! That hides a success or a final failure from the function. A `catch` that retries, or that tries an alternative, would
//! then repeat an effect under a new key. So the function's response is followed only if it is a compensation.

use std::collections::VecDeque;

use super::{
    actions::{Action, FunctionError, Trial, TurnContext},
    state::{Fallback, Next, Offer, Progress, Rehearsal, Stage, TurnRun},
};
use crate::{
    outcome::{Failure, clip},
    run::End,
    workflow::{
        agenda::{Due, Source},
        journal::Entry,
        mailbox::SignalSlot,
        protocol::{Command, Ending, ErrorDetails, Operation, OperationId, Resolution, StoredMessage, kind},
    },
};

/// Each costs a replay. A `catch` with more operations than this is no retry.
const MAX_REHEARSED: usize = 16;
const REFUSAL: &str = "The cancellation is pending, because the function would respond to it by repeating finished work; \
                       deploy a correction and resubmit this event, or cancel with `force`";

/// Where a rehearsed `catch` leads.
#[derive(PartialEq, Eq)]
enum Verdict {
    Rethrows,
    /// To the replaced operation, or to the same error.
    Repeats,
    Unknown,
}

impl TurnRun {
    /// A workflow that had failed gets its cancellation in place of whatever is due. Earlier messages are still
    /// offered first, and it replaces only the one that the function fails on.
    pub(super) fn interrupt_at(&mut self, due: &Due, context: &dyn TurnContext) -> Option<Stage> {
        let workflow = &self.turn.workflow;
        if !workflow.is_interrupted
            || workflow.pending_cancellation().is_none()
            || matches!(due.source, Source::Answer | Source::Signal(_))
        {
            return None;
        }
        let operation = &workflow.operations[&due.id];
        if !due.is_step() && operation.attention > workflow.foremost_attention() {
            return None;
        }
        if self.history.operation(due.id).is_none_or(Operation::is_cancellable) {
            return Some(self.offer_cancellation(due.id));
        }
        // Its caller has caught this step's error, so the step must not succeed after all.
        workflow.dismissed_error().is_some().then(|| self.end_interrupted(context))
    }

    fn offer_cancellation(&self, id: OperationId) -> Stage {
        let due = Due::new(id, &self.turn.workflow.operations[&id], self.turn.now, Source::Cancellation);
        Stage::Offer(Offer { due, resolution: Resolution::Cancelled(self.turn.cancellation_reason()) })
    }

    /// `offer` is `None` if the journal has the outcome that the function has failed on.
    pub(super) fn substitute_cancellation(
        &mut self,
        offer: Option<Offer>,
        error: FunctionError,
        context: &dyn TurnContext,
    ) -> Stage {
        let failed_on = match &offer {
            Some(offer) => self.history.operation(offer.due.id).map(|operation| (offer.due.id, operation.clone())),
            // It has restarted, and has done nothing since.
            None if self.turn.workflow.journal.operations == 0 => return self.end_interrupted(context),
            None => self.history.last.clone(),
        };
        let has_succeeded = offer.as_ref().is_none_or(|offer| matches!(offer.resolution, Resolution::Returned(_)));
        let Some((id, operation)) = failed_on.filter(|(_, operation)| has_succeeded || operation.is_cancellable())
        else {
            return self.end_or_stop(offer.as_ref(), error, context);
        };
        let is_recorded = offer.is_none();
        let answered = offer.as_ref().and_then(|offer| self.answered_signal(offer, &error));
        self.fallback = Some(Box::new(Fallback {
            turn: self.turn.clone(),
            history: self.history.clone(),
            offer,
            error,
            operation: operation.clone(),
            has_succeeded,
        }));
        self.turn.workflow.is_interrupted = true;
        if let Some((slot, signal)) = answered {
            self.turn.note(format!("signal {} has caused the error that the caller handles", signal.event_id));
            self.turn.remove_signal(&slot, &signal);
        }
        if is_recorded {
            self.turn.retract(self.turn.workflow.journal.entries, id, Some(operation));
        }
        self.offer_cancellation(id)
    }

    /// A signal such as a refusal counts as received if the caller has caught the error that it causes.
    fn answered_signal(&self, offer: &Offer, error: &FunctionError) -> Option<(SignalSlot, StoredMessage)> {
        let (Source::Signal(slot), Resolution::Received(signal)) = (&offer.due.source, &offer.resolution) else {
            return None;
        };
        let is_answered = error.is_deliberate() && self.turn.workflow.dismissed_error().is_some();
        is_answered.then(|| (slot.clone(), signal.clone()))
    }

    /// A dismissal replaces the failure of a step or a call without showing it to the function again.
    fn fallback_of_dismissal(&self, offer: &Offer) -> Option<Box<Fallback>> {
        let dismissed = self.turn.workflow.pending_cancellation()?.dismissed.clone()?;
        let operation = self.history.operation(offer.due.id)?;
        if !operation.has_effects() || !matches!(offer.resolution, Resolution::Cancelled(_)) {
            return None;
        }
        Some(Box::new(Fallback {
            turn: self.turn.clone(),
            history: self.history.clone(),
            offer: None,
            error: FunctionError { raised: Some(ErrorDetails::default()), ..Failure::from(dismissed).into() },
            operation: operation.clone(),
            has_succeeded: false,
        }))
    }

    /// Looks at the function's response to a substituted cancellation. `None` accepts it.
    pub(super) fn review_substitution(
        &mut self,
        offer: &Offer,
        commands: &[Command],
        context: &dyn TurnContext,
    ) -> Option<Stage> {
        self.fallback = self.fallback.take().or_else(|| self.fallback_of_dismissal(offer));
        let fallback = self.fallback.as_ref()?;
        let opens_nothing = opened(commands).next().is_none();
        let is_answered = fallback.offer.as_ref().is_some_and(|it| self.answered_signal(it, &fallback.error).is_some());
        if opens_nothing && rethrows(commands) && (fallback.has_succeeded || is_answered) {
            return Some(self.end_without_substitution(context));
        }
        if fallback.has_succeeded && (!fallback.operation.is_cancellable() || fallback.is_repeated_by(commands)) {
            return Some(self.refuse_substitution(context));
        }
        // A requested cancellation could also have come before the operation's failure, with the same response.
        let is_unrequested = self.turn.workflow.dismissed_error().is_some() && fallback.operation.has_effects();
        let needs_review = !opens_nothing && (fallback.has_succeeded || is_unrequested);
        needs_review.then(|| Stage::Compare(offer.clone(), commands.to_vec()))
    }

    pub(super) fn compare(&self, offer: &Offer, commands: &[Command]) -> Action {
        let mut turn = self.turn.clone();
        let failure = Failure::new(kind::GAVE_UP, self.turn.cancellation_reason());
        turn.record(&offer.due, Resolution::Failed(failure.into()));
        turn.workflow.journal.push_response(commands);
        Action::Trial { workflow: Box::new(turn.workflow), replacement: None }
    }

    /// Code that only a cancellation reaches is a compensation. Code that also handles failures may be anything.
    pub(super) fn compared(
        &mut self,
        offer: Offer,
        commands: Vec<Command>,
        trial: &Trial,
        context: &dyn TurnContext,
    ) -> Stage {
        let (Trial::Fits { .. }, Some(fallback)) = (trial, &self.fallback) else {
            return self.accept(Some(offer), commands, context);
        };
        if fallback.error.is_deliberate() && self.turn.workflow.dismissed_error().is_some() {
            // The author has kept this error away from that code.
            return self.end_without_substitution(context);
        }
        let mut turn = self.turn.clone();
        turn.record(&offer.due, offer.resolution.clone());
        let response = Ok(commands.clone());
        let workflow = turn.workflow;
        Stage::Rehearse(Box::new(Rehearsal { offer, commands, workflow, response, open: VecDeque::new(), rounds: 0 }))
    }

    /// Replays the `catch` as if its next operation had succeeded, without running it.
    pub(super) fn rehearse(&mut self, rehearsal: &mut Rehearsal, context: &dyn TurnContext) -> Next {
        let Some(fallback) = &self.fallback else { return Next::Enter(Stage::Close) };
        let Some(verdict) = rehearsal.advance(fallback) else {
            return Next::Act(Action::Trial { workflow: Box::new(rehearsal.workflow.clone()), replacement: None });
        };
        Next::Enter(if verdict != Verdict::Rethrows && fallback.error.is_deliberate() {
            self.end_without_substitution(context)
        } else if verdict == Verdict::Repeats {
            self.refuse_substitution(context)
        } else {
            self.accept(Some(rehearsal.offer.clone()), std::mem::take(&mut rehearsal.commands), context)
        })
    }

    fn refuse_substitution(&mut self, context: &dyn TurnContext) -> Stage {
        let Some((offer, mut error)) = self.fall_back() else { return Stage::Close };
        if let End::Failed { failure, .. } = &mut error.end {
            failure.text = clip(&format!("{}\n{REFUSAL}", failure.text));
        }
        self.end_or_stop(offer.as_ref(), error, context)
    }

    /// The function cannot be given its cancellation. An error that its caller has caught still ends it.
    pub(super) fn end_or_stop(
        &mut self,
        offer: Option<&Offer>,
        error: FunctionError,
        context: &dyn TurnContext,
    ) -> Stage {
        if self.turn.workflow.dismissed_error().is_some()
            && error.raised.is_some()
            && !self.history.has_failed_since_cancellation
        {
            return self.end_without_substitution(context);
        }
        self.stop(offer, error)
    }

    /// Ends a workflow that has nothing left to compensate. Its journal keeps the true outcome.
    pub(super) fn end_without_substitution(&mut self, context: &dyn TurnContext) -> Stage {
        if let Some((Some(offer), error)) = self.fall_back()
            && (matches!(offer.resolution, Resolution::Returned(_)) || self.answered_signal(&offer, &error).is_some())
        {
            self.record(offer);
        }
        self.turn.note("the function has no further compensation at this point".to_owned());
        self.end_interrupted(context)
    }

    pub(super) fn end_interrupted(&mut self, context: &dyn TurnContext) -> Stage {
        self.turn.dismiss_all(context.seal());
        match self.turn.workflow.dismissed_error().cloned() {
            Some(error) => self.turn.end_as_dismissed(error),
            None => self.turn.end_as_cancelled(),
        }
        self.progress = self.progress.max(Progress::Repeatable);
        Stage::Close
    }
}

impl Fallback {
    /// Whether the commands open the replaced operation again, or a compensation that has already run.
    fn is_repeated_by(&self, commands: &[Command]) -> bool {
        opened(commands).any(|(_, operation)| {
            operation.name() == self.operation.name() || self.history.has_completed_protected(operation)
        })
    }

    /// An alternative to the replaced operation is likely to return something similar.
    fn imagined_outcome(&self, operation: &Operation) -> Option<Resolution> {
        let result = match &self.offer {
            Some(Offer { resolution: Resolution::Returned(result), .. }) => result,
            _ => &self.history.last_result,
        };
        match operation {
            Operation::Step { .. } | Operation::Call(_) => Some(Resolution::Returned(result.clone())),
            Operation::Sleep(_) | Operation::Receive { timeout: Some(_), .. } => Some(Resolution::Elapsed),
            Operation::Receive { timeout: None, .. } => None,
        }
    }
}

impl Rehearsal {
    /// Judges the last response, or else adds it and the next outcome to the journal.
    fn advance(&mut self, fallback: &Fallback) -> Option<Verdict> {
        let commands = match &self.response {
            Err(error) if error.failure() == fallback.error.failure() => return Some(Verdict::Repeats),
            Err(_) => return Some(Verdict::Unknown),
            Ok(commands) if fallback.is_repeated_by(commands) => return Some(Verdict::Repeats),
            Ok(commands) if rethrows(commands) => return Some(Verdict::Rethrows),
            Ok(commands) => commands,
        };
        self.open.extend(opened(commands).filter_map(|(id, it)| Some((id, fallback.imagined_outcome(it)?))));
        self.open.retain(|(id, _)| !commands.contains(&Command::Abandon(*id)));
        let is_over = self.rounds == MAX_REHEARSED || matches!(commands.last(), Some(Command::End(_)));
        let Some((id, resolution)) = self.open.pop_front().filter(|_| !is_over) else { return Some(Verdict::Unknown) };
        self.rounds += 1;
        self.workflow.journal.push_response(commands);
        self.workflow.journal.push(Entry::Finished { id, at: self.workflow.clock, resolution, details: None });
        None
    }

    pub(super) fn take_trial(mut self: Box<Self>, trial: Trial) -> Stage {
        self.response = match trial {
            Trial::Fits { unrecorded: Some(response), .. } => response,
            _ => Err(Failure::new(kind::NONDETERMINISTIC, "the function did not repeat its rehearsal").into()),
        };
        Stage::Rehearse(self)
    }
}

fn opened(commands: &[Command]) -> impl Iterator<Item = (OperationId, &Operation)> {
    commands.iter().filter_map(|command| match command {
        Command::Open(id, operation) => Some((*id, operation)),
        _ => None,
    })
}

fn rethrows(commands: &[Command]) -> bool {
    commands.last() == Some(&Command::End(Ending::Cancelled))
}
