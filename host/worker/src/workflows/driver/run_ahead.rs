//! Tries further steps before the turn has committed, so that steps without outside effects share a commit.
//!
//! Such a try is speculative: it ends before its first HTTP request or SQL statement. Only a try that returns counts.
//! Any other leaves no trace, and the next wake tries that step as its first.

use std::{mem::take, sync::Arc};

use sprag_core::workflow::Due;
use sprag_runtime::{RunInput, workflow::StepResult};
use tokio::time::{Instant, timeout};

use super::{Driver, StepRun};
use crate::{
    shared_commit::{MAX_AGE, MAX_BYTES, MAX_WAIT, size},
    state::Overlay,
    workflows::{error::WorkflowError, step_kinds::TryKind},
};

/// The session's other messages get their turn after this many steps.
const MAX_STEPS: usize = 100;

impl Driver<'_> {
    pub(super) async fn run_ahead(&mut self) -> Result<(), WorkflowError> {
        if self.next_local_step().is_none() {
            return Ok(());
        }
        let bytes = size(&self.unit);
        let state = Arc::new(Overlay::new(Arc::clone(&self.delivery.state)));
        state.write(take(&mut self.unit.writes));
        let result = self.run_local_steps(&state, bytes).await;
        // The reads that remain are those of a try that does not count.
        let (_, writes) = state.take();
        self.unit.writes = writes;
        result
    }

    fn next_local_step(&self) -> Option<Due> {
        if !self.may_run_ahead || self.is_spent || !self.instance.function.can_continue() {
            return None;
        }
        self.turn.workflow().next_step_ahead().filter(|due| self.services.step_kinds.is_local(self.step_name(due)))
    }

    /// `bytes` is the size of the turn's effects so far.
    async fn run_local_steps(&mut self, state: &Arc<Overlay>, mut bytes: usize) -> Result<(), WorkflowError> {
        let since = Instant::now();
        while self.steps.len() < MAX_STEPS
            && bytes < MAX_BYTES
            && since.elapsed() < MAX_AGE
            && let Some(due) = self.next_local_step()
        {
            let input = RunInput { state: Arc::clone(state) as _, speculative: true, ..self.step_input(&due) };
            let Ok(run) = timeout(MAX_WAIT, self.run_step(&due, input)).await else {
                self.services.step_kinds.record_try(self.step_name(&due), TryKind::Slow);
                self.is_spent = true;
                break;
            };
            let StepRun { result, began, kind } = run;
            let (StepResult::Returned { value, mut unit }, TryKind::Local | TryKind::Slow) = (result, kind) else {
                // The try may have changed the function's variables.
                self.is_spent = true;
                break;
            };
            bytes += size(&unit) + value.as_ref().map_or(0, |value| value.body.0.len());
            // The step's own list also has its reads of uncommitted values, which cannot be validated.
            self.unit.reads.append(&mut state.take_reads());
            state.write(unit.writes);
            self.unit.outgoing.append(&mut unit.outgoing);
            self.note_try(&due, began, None, true);
            self.finish_step(&due, value).await?;
        }
        Ok(())
    }
}
