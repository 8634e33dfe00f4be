//! Lets a turn commit and continue, so that consecutive steps need no wakes.
//!
//! A save takes the place of a commit and of the wake that would follow it at once. The worker makes one only while the
//! session has no other message, so the turn can then continue exactly as that wake would.

use super::{
    actions::{Action, Trigger, TurnContext},
    state::{Next, Progress, Stage, TurnRun},
};
use crate::{
    run::{UnitOfWork, Version},
    workflow::{agenda::Due, protocol::OperationId, record::Carrier},
};

impl TurnRun {
    pub(super) fn save_or_close(&self, context: &dyn TurnContext) -> Next {
        if !context.may_save() || self.is_suspended() {
            return Next::Enter(Stage::Close);
        }
        let (workflow, now) = (&self.turn.workflow, self.turn.now);
        let mut steps = if context.may_overlap() { workflow.steps_to_begin(now) } else { Vec::new() };
        if !workflow.has_running_steps() {
            let Some(first) = workflow.next_due(now).filter(Due::is_try) else { return Next::Enter(Stage::Close) };
            if steps.is_empty() {
                steps.push(first.id);
            }
        }
        Next::Act(Action::Save(steps))
    }

    /// Moves the turn's changes to `unit`. Unless that commits, the run cannot be used any more.
    pub fn save(&mut self, unit: &mut UnitOfWork, steps: Vec<OperationId>) {
        self.turn.workflow.read_settings.add_reads(&self.settings);
        self.turn.save(unit, Carrier { event_id: self.event_id.clone(), steps });
    }

    /// Call this directly only for a save during a try [ahead](super::StepTicket::is_ahead).
    pub fn continue_after_save(&mut self, version: Version) {
        self.turn.note_saved(version);
        self.has_saved = true;
        self.trigger = Trigger::Wake;
        self.horizon = self.turn.now;
        self.earlier_failure = None;
        self.progress = Progress::None;
        self.has_run_ahead = false;
        self.has_waited_for_try = false;
        self.has_awaited_steps = false;
        self.work = 0;
    }
}
