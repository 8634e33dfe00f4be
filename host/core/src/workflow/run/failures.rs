//! What follows an error of the function: a rejected signal, a cancellation in place of the outcome, or a failed event.

use std::collections::BTreeSet;

use super::{
    actions::{FunctionError, Trigger, TurnContext},
    state::{Offer, Progress, Revision, Stage, TurnRun},
};
use crate::{
    outcome::{Failure, clip, kind},
    problem::Problem,
    run::{End, TurnFailure},
    workflow::{
        agenda::{Due, Source},
        history::RecordedFailure,
        mailbox::SignalSlot,
        protocol::{OperationId, Resolution, StoredMessage},
    },
};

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
        if error.failure().is_none() {
            return Ok(self.stop(offer.as_ref(), error));
        }
        // The refusal of a signal is not the function's end, so it is no reason to conclude.
        let refuses_signal = self.find_refused_offer(offer.as_ref(), &error).is_some();
        if !refuses_signal && self.conclude_if_repeated(offer.as_ref(), &error) {
            return Ok(self.conclude(context));
        }
        if let Some(stage) = self.reject_cause(offer.as_ref(), &error, context)? {
            return Ok(stage);
        }
        // The steps that have begun commit before the workflow fails.
        if self.turn.workflow.has_running_steps() {
            return Ok(self.drain());
        }
        if let Some(stage) = offer.as_ref().and_then(|offer| self.retry_call(offer, context)) {
            return Ok(stage);
        }
        // A retraction replays the function, which would lose a try that has not committed.
        if !self.has_tried()
            && offer.as_ref().is_none_or(|it| !it.due.is_step())
            && let Some(stage) = self.continue_retraction(&error)
        {
            return Ok(stage);
        }
        if offer.as_ref().is_some_and(|offer| self.cancel_instead(offer, &error)) {
            return Ok(Stage::Close);
        }
        Ok(self.stop(offer.as_ref(), error))
    }

    /// The recorded failures that the function has raised, directly or as causes of its error.
    pub(super) fn causes_of(&self, error: &FunctionError) -> impl Iterator<Item = &RecordedFailure> {
        self.history.failures.iter().filter(|failure| error.is_caused_by(failure.id))
    }

    /// A failed delivery loses the retractions of its resubmission, so the next one has to make them again.
    fn causes_to_repeat(&self, error: &FunctionError) -> Vec<OperationId> {
        let has_retracted = self.turn.workflow.journal.resubmitted_entries.is_some();
        let earlier = self.earlier_failure.iter().filter(|_| has_retracted).flat_map(|(_, details)| &details.causes);
        let causes = BTreeSet::from_iter(self.causes_of(error).map(|cause| cause.id).chain(earlier.copied()));
        Vec::from_iter(causes)
    }

    /// The offered signal, if the error makes it a dead letter.
    pub(super) fn find_refused_offer<'a>(
        &self,
        offer: Option<&'a Offer>,
        error: &FunctionError,
    ) -> Option<(&'a SignalSlot, &'a StoredMessage)> {
        let Offer { due: Due { id, source: Source::Signal(slot), .. }, resolution: Resolution::Received(signal) } =
            offer?
        else {
            return None;
        };
        let is_meant = named_signal(error).map_or(!self.history.holds_signal, |named| named == *id);
        (is_meant && matches!(error.end, End::DeadLetter { .. })).then_some((slot, signal))
    }

    /// Turns the signal that the function has refused into a dead letter, if it is certain which one that is.
    fn reject_cause(
        &mut self,
        offer: Option<&Offer>,
        error: &FunctionError,
        context: &dyn TurnContext,
    ) -> Result<Option<Stage>, Failure> {
        let End::DeadLetter { reason, text } = &error.end else { return Ok(None) };
        let failure = Failure::new(reason, text);
        let named = named_signal(error);
        if let Some((slot, signal)) = self.find_refused_offer(offer, error) {
            self.turn.reject_signal(signal, context.decode(signal)?, failure);
            self.turn.remove_signal(slot, signal);
            return Ok(Some(Stage::Close));
        }
        let signal = self.history.signals.iter().rfind(|signal| Some(signal.id) == named).cloned();
        Ok(signal.map(|signal| {
            let otherwise = self.stop(offer, error.clone());
            Stage::ReadSignalEntry(Box::new(Revision { signal, change: Err(failure), otherwise }))
        }))
    }

    /// Commits what preceded the error, which the next wake then meets first. Otherwise the delivery fails.
    pub(super) fn stop(&mut self, offer: Option<&Offer>, mut error: FunctionError) -> Stage {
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
        if self.turn.workflow.has_running_steps() && !self.turn.workflow.is_draining {
            return self.drain();
        }
        let signals = &self.history.signals;
        let named = signals.iter().rfind(|signal| Some(signal.id) == named_signal(&error));
        let signal = named.map(|it| &it.event_id).or(offered_signal).or(signals.last().map(|it| &it.event_id));
        let follows_failure = self.history.has_failed_under_shield
            || self.causes_of(&error).any(|cause| !cause.is_cancellable)
            || offer.is_some_and(|offer| matches!(offer.resolution, Resolution::Failed(_)));
        let details = TurnFailure {
            has_concluded: error.is_deliberate() && !follows_failure,
            step: offer.filter(|offer| offer.due.is_step()).and_then(|offer| self.name_of(offer)),
            signal: signal.cloned(),
            raised: error.raised.as_ref().map(|raised| Problem { data: raised.data.clone(), ..failure.clone().into() }),
            causes: self.causes_to_repeat(&error),
            confirmation: error.confirmation,
        };
        // A retry of the wake would try the step again, so the policy has to see the refusal under any wrapping error.
        if let Some(refusal) = offer.and_then(refusal_of_step).filter(|refusal| refusal.kind != failure.kind) {
            let text = format!("{}; the workflow reported: {}", refusal.text, failure.text);
            failure = Failure::new(&refusal.kind, clip(&text));
        }
        failure.text = self.describe_origin(offer, &error, &failure.text);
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

    /// The error's text for operators, with the name of the operation whose failure has caused it.
    fn describe_origin(&self, offer: Option<&Offer>, error: &FunctionError, text: &str) -> String {
        let offered = offer.filter(|offer| is_raised(offer, error));
        let offered = offered.and_then(|offer| Some((self.name_of(offer)?, self.has_callee_begun(offer.due.id))));
        let recorded = self.causes_of(error).last().map(|cause| (cause.name.clone(), cause.has_begun));
        let Some((name, has_begun)) = offered.or(recorded) else {
            let suggestion = error.raised.as_ref().and_then(|_| self.suggest_steps());
            return suggestion.map_or_else(|| text.to_owned(), |suggestion| clip(&format!("{text}\n{suggestion}")));
        };
        let prefix = format!("{name}: ");
        let mut text = if text.contains(&prefix) { text.to_owned() } else { prefix + text };
        if has_begun && matches!(self.trigger, Trigger::Resubmission(_)) {
            text = format!("{text}\n{NOT_CALLED_AGAIN}");
        }
        clip(&text)
    }
}

/// Whether the error names the offered failure as a cause, or is that failure. A component need not report causes.
fn is_raised(offer: &Offer, error: &FunctionError) -> bool {
    let Resolution::Failed(problem) = &offer.resolution else { return false };
    error.is_caused_by(offer.due.id) || error.failure() == Some(problem.clone().into())
}

fn refusal_of_step(offer: &Offer) -> Option<&Problem> {
    match &offer.resolution {
        Resolution::Failed(problem) if offer.due.is_step() && kind::is_refusal(&problem.kind) => Some(problem),
        _ => None,
    }
}

fn named_signal(error: &FunctionError) -> Option<OperationId> {
    error.raised.as_ref()?.signal
}
