//! What follows an error of the function: a rejected signal, a cancellation in place of the outcome, or a failed event.

use super::{
    actions::{Action, FunctionError, Trial, Trigger, TurnContext},
    state::{Fallback, Offer, Progress, Revision, Stage, TurnRun},
};
use crate::{
    outcome::{self, Failure, clip},
    problem::Problem,
    run::{End, TurnFailure},
    workflow::{
        agenda::{Due, Source},
        protocol::{Command, Ending, Operation, OperationId, Resolution, kind},
    },
};

/// The kinds that the SDKs give to errors which the author has not raised on purpose.
const ACCIDENTAL: [&str; 8] = [
    "exception",
    "error",
    "json",
    "bad-body",
    outcome::kind::BAD_RESULT,
    outcome::kind::COMPONENT_ERROR,
    kind::INVALID,
    kind::NEEDS_STEP,
];
const NOT_CALLED_AGAIN: &str =
    "The called workflow has ended, and a second call would repeat its steps; cancel this workflow to compensate";

impl TurnRun {
    /// `offer` is `None` if the journal has the outcome that the function has failed on.
    pub(super) fn function_failed(
        &mut self,
        offer: Option<Offer>,
        error: FunctionError,
        context: &dyn TurnContext,
    ) -> Result<Stage, Failure> {
        self.is_spent = true;
        let Some(failure) = error.failure() else { return Ok(self.stop(offer.as_ref(), error)) };
        let workflow = &self.turn.workflow;
        let resolution = offer.as_ref().map(|offer| &offer.resolution);
        let is_pending =
            workflow.pending_cancellation().is_some() && !matches!(resolution, Some(Resolution::Cancelled(_)));
        if let Some(stage) = self.reject_cause(offer.as_ref(), &error, is_pending, context)? {
            return Ok(stage);
        }
        if let Some(stage) = offer.as_ref().and_then(|offer| self.retry_call(offer, context)) {
            return Ok(stage);
        }
        if let Some(stage) = self.reopen_for_cancellation(&failure) {
            return Ok(stage);
        }
        // The record has no failure while the endpoint still retries the wake.
        if self.trigger == Trigger::Resubmission(None)
            && self.earlier_failure.is_none()
            && offer.as_ref().is_none_or(|it| !it.due.is_step())
        {
            self.earlier_failure = Some((failure.clone(), TurnFailure::default()));
            if let Some(stage) = self.begin_repair(context) {
                return Ok(stage);
            }
        }
        if is_pending {
            return Ok(self.substitute_cancellation(offer, error, context));
        }
        // A join raises the failure of an operation that no cancellation may end.
        if self.turn.workflow.is_interrupted
            && self.history.failures.iter().any(|it| !it.is_cancellable && it.error.is_quoted_by(&failure))
        {
            return Ok(self.end_or_stop(offer.as_ref(), error, context));
        }
        // It turns its cancellation into an error of its own, and has nothing to compensate.
        if self.turn.workflow.is_interrupted
            && is_deliberate(&error)
            && matches!(resolution, Some(Resolution::Cancelled(_)))
        {
            self.fall_back();
            return Ok(self.end_interrupted(context));
        }
        Ok(self.stop(offer.as_ref(), error))
    }

    /// Turns the signal that the function has refused into a dead letter, if it is certain which one that is.
    fn reject_cause(
        &mut self,
        offer: Option<&Offer>,
        error: &FunctionError,
        is_cancelling: bool,
        context: &dyn TurnContext,
    ) -> Result<Option<Stage>, Failure> {
        let End::DeadLetter { reason, text } = &error.end else { return Ok(None) };
        let failure = Failure::new(reason, text);
        let named = named_signal(error);
        if let Some(Offer {
            due: Due { id, source: Source::Signal(slot), .. },
            resolution: Resolution::Received(signal),
        }) = offer
            && named.map_or(!self.history.holds_signal, |named| named == *id)
        {
            self.turn.reject_signal(signal, context.decode(signal)?, failure);
            self.turn.remove_signal(slot, signal);
            return Ok(Some(Stage::Close));
        }
        if is_cancelling || self.fallback.is_some() {
            return Ok(None);
        }
        let signal = self.history.signals.iter().rfind(|signal| Some(signal.id) == named).cloned();
        Ok(signal.map(|signal| {
            let otherwise = self.stop(offer, error.clone());
            Stage::ReadSignalEntry(Box::new(Revision { signal, change: Err(failure), otherwise }))
        }))
    }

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

    /// Raises the pending cancellation at the operation whose outcome the function has failed on.
    fn substitute_cancellation(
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
        let Some((id, operation)) = failed_on.filter(|(_, operation)| offer.is_none() || operation.is_cancellable())
        else {
            return self.end_or_stop(offer.as_ref(), error, context);
        };
        let is_recorded = offer.is_none();
        let has_succeeded = offer.as_ref().is_none_or(|offer| matches!(offer.resolution, Resolution::Returned(_)));
        self.fallback = Some(Box::new(Fallback {
            turn: self.turn.clone(),
            history: self.history.clone(),
            offer,
            error,
            operation: operation.clone(),
            has_succeeded,
        }));
        self.turn.workflow.is_interrupted = true;
        if is_recorded {
            self.turn.retract(self.turn.workflow.journal.entries, id, Some(operation));
        }
        self.offer_cancellation(id)
    }

    /// Looks at the function's response to a substituted cancellation. `None` accepts it.
    pub(super) fn review_substitution(
        &mut self,
        offer: &Offer,
        commands: &[Command],
        context: &dyn TurnContext,
    ) -> Option<Stage> {
        let fallback = self.fallback.as_ref().filter(|fallback| fallback.has_succeeded)?;
        let opened = Vec::from_iter(commands.iter().filter_map(|command| match command {
            Command::Open(_, operation) => Some(operation.name()),
            _ => None,
        }));
        if opened.is_empty() && commands.last() == Some(&Command::End(Ending::Cancelled)) {
            // Nothing is left to compensate, so the journal keeps the step's result.
            self.fall_back();
            return Some(self.end_interrupted(context));
        }
        if !fallback.operation.is_cancellable() || opened.contains(&fallback.operation.name()) {
            // The function would repeat the operation, or the compensation that it was part of.
            let (offer, error) = self.fall_back()?;
            return Some(self.end_or_stop(offer.as_ref(), error, context));
        }
        let has_finished = is_deliberate(&fallback.error) || self.turn.workflow.dismissed_error().is_some();
        let failure = fallback.error.failure().filter(|_| has_finished && !opened.is_empty())?;
        Some(Stage::Compare(offer.clone(), commands.to_vec(), failure))
    }

    pub(super) fn compare(&self, offer: &Offer, commands: &[Command], failure: &Failure) -> Action {
        let mut turn = self.turn.clone();
        turn.record(&offer.due, Resolution::Failed(failure.clone().into()));
        turn.workflow.journal.push_response(commands);
        Action::Trial { workflow: Box::new(turn.workflow), replacement: None }
    }

    /// Code that also handles the operation's failure is an alternative to it, and must not run after its success.
    pub(super) fn compared(
        &mut self,
        offer: Offer,
        commands: Vec<Command>,
        trial: &Trial,
        context: &dyn TurnContext,
    ) -> Stage {
        if matches!(trial, Trial::Differs) {
            return self.accept(Some(offer), commands, context);
        }
        self.fall_back();
        self.end_interrupted(context)
    }

    /// The function cannot be given its cancellation. An error that its caller has caught still ends it.
    fn end_or_stop(&mut self, offer: Option<&Offer>, error: FunctionError, context: &dyn TurnContext) -> Stage {
        if self.turn.workflow.dismissed_error().is_some()
            && error.raised.is_some()
            && !self.history.has_failed_since_cancellation
        {
            self.fall_back();
            return self.end_interrupted(context);
        }
        self.stop(offer, error)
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

    /// Commits what preceded the error, which the next wake then meets first. Otherwise the delivery fails.
    pub(super) fn stop(&mut self, offer: Option<&Offer>, mut error: FunctionError) -> Stage {
        self.fall_back();
        self.is_spent = true;
        let offered_signal = offer.and_then(|offer| match &offer.resolution {
            Resolution::Received(signal) => Some(&signal.event_id),
            _ => None,
        });
        // Like a plain handler, a start that fails by itself leaves nothing behind.
        let is_own_start =
            self.trigger == Trigger::Start && offered_signal.is_none() && self.history.signals.is_empty();
        if self.has_tried() || (self.progress == Progress::Repeatable && !is_own_start) {
            return Stage::Commit;
        }
        let Some(mut failure) = error.failure() else { return Stage::Fail(error, TurnFailure::default()) };
        let signals = &self.history.signals;
        let named = signals.iter().rfind(|signal| Some(signal.id) == named_signal(&error));
        let signal = named.map(|it| &it.event_id).or(offered_signal).or(signals.last().map(|it| &it.event_id));
        let follows_failure = self.history.has_failed_since_cancellation
            || offer.is_some_and(|offer| matches!(offer.resolution, Resolution::Failed(_)));
        let details = TurnFailure {
            has_concluded: is_deliberate(&error) && !follows_failure,
            step: offer.filter(|offer| offer.due.is_step()).and_then(|offer| self.name_of(offer)),
            signal: signal.cloned(),
            raised: error.raised.as_ref().map(|raised| Problem { data: raised.data.clone(), ..failure.clone().into() }),
        };
        failure.text = self.describe_origin(offer, &failure);
        match &mut error.end {
            End::Failed { failure: own, .. } => *own = failure,
            // A dead letter could not be repaired, because its workflow would have ended.
            end if self.trigger != Trigger::Start => *end = End::Failed { failure, retry_after: None },
            _ => {}
        }
        Stage::Fail(error, details)
    }

    fn name_of(&self, offer: &Offer) -> Option<String> {
        self.turn.workflow.operations.get(&offer.due.id).map(|operation| operation.name.clone())
    }

    /// The error's text for operators, with the name of the operation whose failure it repeats.
    fn describe_origin(&self, offer: Option<&Offer>, error: &Failure) -> String {
        let offered =
            offer.filter(|offer| matches!(&offer.resolution, Resolution::Failed(it) if it.is_quoted_by(error)));
        let offered = offered.and_then(|offer| Some((self.name_of(offer)?, self.has_callee_begun(offer.due.id))));
        let recorded = self.history.failures.iter().rfind(|failure| failure.error.is_quoted_by(error));
        let Some((name, has_begun)) = offered.or(recorded.map(|failure| (failure.name.clone(), failure.has_begun)))
        else {
            return error.text.clone();
        };
        let prefix = format!("{name}: ");
        let mut text = if error.text.contains(&prefix) { error.text.clone() } else { prefix + &error.text };
        if has_begun && matches!(self.trigger, Trigger::Resubmission(_)) {
            text = format!("{text}\n{NOT_CALLED_AGAIN}");
        }
        clip(&text)
    }
}

fn is_deliberate(error: &FunctionError) -> bool {
    error.raised.is_some() && error.failure().is_some_and(|failure| !ACCIDENTAL.contains(&failure.kind.as_str()))
}

fn named_signal(error: &FunctionError) -> Option<OperationId> {
    error.raised.as_ref()?.signal
}
