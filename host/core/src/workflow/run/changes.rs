//! Stops a workflow whose finished operations may stand for other work, until an operator restores or accepts a change.
//!
//! Each failure has a checksum of the new state. A resubmission accepts only the state that its failure has named.

use super::{
    actions::Trigger,
    state::{Progress, TurnRun},
};
use crate::{
    outcome::Failure,
    workflow::{
        protocol::{Command, OperationId, kind},
        settings::Settings,
    },
};

const REMEDY: &str = "then run `sprag workflows retry`. A retry without restoring them accepts the change";

const OTHER_ORDER: &str = "the build that followed the upgrade may iterate over sets in another order";

fn checksum(digest: u64) -> String {
    format!("(checksum {:06x})", digest & 0xff_ffff)
}

impl TurnRun {
    /// Precedes the first replay. Only a resubmission of the failure that has shown the hold's reason passes it.
    pub(super) fn check_upgrade_hold(&self) -> Result<(), Failure> {
        let Some(hold) = &self.turn.workflow.upgrade_hold else { return Ok(()) };
        let is_confirmed = hold.is_reported && matches!(self.trigger, Trigger::Resubmission(_));
        if is_confirmed { Ok(()) } else { Err(hold.failure()) }
    }

    /// Commits what an operator's resubmission confirms about a converted workflow, now that a version fits.
    fn confirm_upgrade(&mut self) {
        let is_order_confirmed = matches!(self.trigger, Trigger::Resubmission(_))
            && self.earlier_failure.as_ref().is_some_and(|(error, _)| error.text.contains(OTHER_ORDER));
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
    pub(super) fn check_changes(&mut self) -> Result<(), Failure> {
        self.confirm_upgrade();
        self.check_arguments()?;
        self.turn.workflow.read_settings.update(&self.settings, self.history.arguments.last_new_name());
        if self.accepts(kind::ENVIRONMENT_CHANGED, self.digest_changes()) {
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
    pub(super) fn check_repeats(&self, commands: &[Command]) -> Result<(), Failure> {
        if let Some(last) = self.turn.workflow.reordered_until
            && let Some(name) = self.history.arguments.find_repeat_of(commands, last)
        {
            let text = format!(
                "`{name}` repeats after a use without `args`, and {OTHER_ORDER}. If its loop is not over a set, run \
                 `sprag workflows retry`; otherwise first deploy a build that keeps the earlier order"
            );
            return Err(Failure::new(kind::NONDETERMINISTIC, text));
        }
        self.check_settings(self.history.arguments.repeats_in(commands))
    }

    /// `repeats` has names that lack arguments, each with the id of its first use.
    fn check_settings<'a>(&self, mut repeats: impl Iterator<Item = (&'a str, OperationId)>) -> Result<(), Failure> {
        let log = &self.turn.workflow.read_settings;
        let Some((name, setting)) = repeats.find_map(|(name, first)| Some((name, log.find_change_since(first)?)))
        else {
            return Ok(());
        };
        let text = format!(
            "{setting} has changed since the function read it {}, and `{name}` repeats without `args`, so the workflow \
             could repeat or skip work. Restore the previous values, {REMEDY}",
            checksum(self.digest_changes())
        );
        Err(Failure::new(kind::ENVIRONMENT_CHANGED, text))
    }

    fn digest_changes(&self) -> u64 {
        self.turn.workflow.read_settings.digest_changes(&self.turn.workflow.secret)
    }

    fn check_arguments(&mut self) -> Result<(), Failure> {
        let Some(difference) = self.history.unaccepted_difference(&self.turn.workflow) else { return Ok(()) };
        if !self.accepts(kind::NONDETERMINISTIC, difference.digest) {
            let text = format!(
                "the function did not repeat its journal: {} {}. If values in `env` or `config` have changed, restore \
                 them, {REMEDY}",
                difference.first,
                checksum(difference.digest)
            );
            return Err(Failure::new(kind::NONDETERMINISTIC, text));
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

    fn accepts(&self, kind: &str, digest: u64) -> bool {
        self.is_resubmission_of(kind, &checksum(digest))
    }

    /// Whether an operator has resubmitted a failure of this kind that contains this text.
    pub(super) fn is_resubmission_of(&self, kind: &str, text: &str) -> bool {
        let is_named = |failure: &Failure| failure.kind == kind && failure.text.contains(text);
        matches!(self.trigger, Trigger::Resubmission(_))
            && self.earlier_failure.as_ref().map(|(failure, _)| failure).is_some_and(is_named)
    }
}
