//! Decides whether a contingent receive takes a signal.
//!
//! Such a receive has lost a race, but it may hold a lock or a slot that the function waits for. Its SDK finds that out
//! by continuing it in an instance that is then discarded.

use super::{
    actions::{Action, Trial, TurnContext},
    state::{Offer, Progress, Stage, TurnRun},
};
use crate::{
    outcome::Failure,
    workflow::{
        agenda::Source,
        protocol::{Attention, Command, OperationId, Preview, kind},
    },
};

impl TurnRun {
    pub(super) fn offer_or_preview(&self, offer: Offer) -> Stage {
        let is_contingent = self.turn.workflow.operations[&offer.due.id].attention == Attention::Contingent;
        if is_contingent && matches!(offer.due.source, Source::Signal(_)) {
            Stage::Preview(offer, Preview::AfterOthers)
        } else {
            Stage::Offer(offer)
        }
    }

    pub(super) fn preview(&self, offer: &Offer, preview: Preview) -> Action {
        let mut turn = self.turn.clone();
        turn.record(&offer.due, offer.resolution.clone());
        Action::Preview { workflow: Box::new(turn.workflow), preview }
    }

    pub(super) fn previewed(
        &mut self,
        offer: Offer,
        preview: Preview,
        trial: Trial,
        context: &dyn TurnContext,
    ) -> Result<Stage, Failure> {
        let commands = match trial {
            Trial::Fits { unrecorded: Some(Ok(commands)), .. } => commands,
            Trial::Fits { unrecorded: Some(Err(error)), .. } => {
                return self.function_failed(Some(offer), error, context);
            }
            Trial::Fits { unrecorded: None, .. } | Trial::Differs => {
                let text = "a second instance of the function did not reach the end of the journal";
                return Err(Failure::new(kind::UNAVAILABLE, text));
            }
        };
        let id = offer.due.id;
        if commands.contains(&Command::Attend(id, Attention::Background)) {
            return Ok(Stage::Offer(offer));
        }
        let mut declining: Vec<OperationId> = commands.iter().filter_map(idle_operation).collect();
        if preview == Preview::AfterOthers && !declining.contains(&id) {
            return Ok(Stage::Preview(offer, Preview::Alone));
        }
        declining.push(id);
        if let Source::Signal(slot) = &offer.due.source {
            self.turn.decline_signal(slot, &declining);
        }
        self.progress = self.progress.max(Progress::Repeatable);
        // Each preview is a replay, so further ones are left to the next wake.
        Ok(Stage::Close)
    }
}

fn idle_operation(command: &Command) -> Option<OperationId> {
    match command {
        Command::Attend(id, Attention::Idle) => Some(*id),
        _ => None,
    }
}
