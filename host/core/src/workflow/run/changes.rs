//! Stops a workflow whose finished operations may stand for other work, until an operator restores or accepts a change.
//!
//! Each failure stores a digest of the new state, and a resubmission accepts only that state.

use super::{
    actions::{FunctionError, Trigger},
    state::{Progress, TurnRun},
};
use crate::{
    outcome::Failure,
    run::Confirmation,
    workflow::{
        protocol::{Command, OperationId, kind},
        settings::Settings,
    },
};

const REMEDY: &str = "then run `sprag workflows retry --session ID --yes`. A retry without restoring them accepts the \
                     change";

impl TurnRun {
    /// Precedes the first replay. Only a resubmission of the failure that has shown the hold's reason passes it.
    pub(super) fn check_upgrade_hold(&self) -> Result<(), Failure> {
        let Some(hold) = &self.turn.workflow.upgrade_hold else { return Ok(()) };
        let is_confirmed = hold.is_reported && matches!(self.trigger, Trigger::Resubmission(_));
        if is_confirmed { Ok(()) } else { Err(hold.failure()) }
    }

    /// Commits what an operator's resubmission confirms about a converted workflow, now that a version fits.
    fn confirm_upgrade(&mut self) {
        let is_order_confirmed = self.is_confirmed(Confirmation::SetOrder);
        let workflow = &mut self.turn.workflow;
        let was_held = workflow.upgrade_hold.take().is_some();
        let was_reordered = workflow.reordered_until.take_if(|_| is_order_confirmed).is_some();
        if was_held {
            // The hold's failure has replaced any earlier one, which this resubmission should still repair.
            self.earlier_failure = None;
        }
        if was_held || was_reordered {
            self.progress = self.progress.max(Progress::Repeatable);
            self.turn.note("an operator has confirmed that the workflow continues after the upgrade".to_owned());
        }
    }

    /// Follows each replay.
    pub(super) fn check_changes(&mut self) -> Result<(), FunctionError> {
        self.confirm_upgrade();
        self.check_arguments()?;
        self.turn.workflow.read_settings.update(&self.settings, self.history.arguments.last_new_name());
        if self.is_confirmed(self.settings_confirmation()) {
            self.turn.workflow.read_settings.accept_changes();
            self.turn.note("an operator has accepted changed values".to_owned());
            // The acceptance commits even if the function then fails on something else.
            self.progress = self.progress.max(Progress::Repeatable);
        }
        self.check_settings(self.history.arguments.repeated_names())
    }

    /// Call this whenever the function has run, before the event that reports it.
    pub fn note_settings(&mut self, settings: Settings) {
        self.settings = settings;
    }

    /// A value or the order of sets may have changed during the first round of a loop, whose second would then repeat
    /// the same work.
    pub(super) fn check_repeats(&self, commands: &[Command]) -> Result<(), FunctionError> {
        if let Some(last) = self.turn.workflow.reordered_until
            && let Some(name) = self.history.arguments.find_repeat_of(commands, last)
        {
            let text = format!(
                "`{name}` repeats after a use without `args`, and the build that followed the upgrade may iterate over \
                 sets in another order. If its loop is not over a set, run `sprag workflows retry --session ID \
                 --yes`; otherwise first \
                 deploy a build that keeps the earlier order"
            );
            return Err(FunctionError::unconfirmed(Confirmation::SetOrder, kind::NONDETERMINISTIC, text));
        }
        self.check_settings(self.history.arguments.repeats_in(commands))
    }

    /// `repeats` has names that lack arguments, each with the id of its first use.
    fn check_settings<'a>(
        &self,
        mut repeats: impl Iterator<Item = (&'a str, OperationId)>,
    ) -> Result<(), FunctionError> {
        let log = &self.turn.workflow.read_settings;
        let Some((name, setting)) = repeats.find_map(|(name, first)| Some((name, log.find_change_since(first)?)))
        else {
            return Ok(());
        };
        let text = format!(
            "{setting} has changed since the function read it, and `{name}` repeats without `args`, so the workflow \
             could repeat or skip work. Restore the previous values, {REMEDY}"
        );
        Err(FunctionError::unconfirmed(self.settings_confirmation(), kind::ENVIRONMENT_CHANGED, text))
    }

    fn settings_confirmation(&self) -> Confirmation {
        Confirmation::Settings(self.turn.workflow.read_settings.digest_changes(&self.turn.workflow.secret))
    }

    fn check_arguments(&mut self) -> Result<(), FunctionError> {
        let Some(difference) = self.history.unaccepted_difference(&self.turn.workflow) else { return Ok(()) };
        let confirmation = Confirmation::Arguments(difference.digest);
        if !self.is_confirmed(confirmation) {
            let text = format!(
                "the function did not repeat its journal: {}. If values in `env` or `config` have changed, restore \
                 them, {REMEDY}",
                difference.first
            );
            return Err(FunctionError::unconfirmed(confirmation, kind::NONDETERMINISTIC, text));
        }
        self.turn.workflow.accepted_arguments = Some(difference.digest);
        self.progress = self.progress.max(Progress::Repeatable);
        if let Some(version) = &mut self.turn.workflow.version {
            // These arguments may be the only reason why the serving version has not fitted.
            version.unfit = None;
        }
        self.turn.note("an operator has accepted other arguments".to_owned());
        Ok(())
    }

    /// Whether an operator has resubmitted the failure that asked for this confirmation.
    pub(super) fn is_confirmed(&self, confirmation: Confirmation) -> bool {
        matches!(self.trigger, Trigger::Resubmission(_))
            && self.earlier_failure.as_ref().is_some_and(|(_, details)| details.confirmation == Some(confirmation))
    }
}
