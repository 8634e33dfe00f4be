//! Commits a turn's changes in the middle of its delivery.

use std::mem::take;

use sprag_core::{
    ids::SequenceNumber,
    run::{UnitOfWork, Version},
    workflow::{OperationId, TurnRun, Workflow},
};

use super::Driver;
use crate::{
    outbox::kafka_key,
    workflows::{
        error::WorkflowError,
        publishing,
        saves::{SaveFailed, SavedRecord},
        versions::serving_version,
    },
};

impl Driver<'_> {
    /// Returns the record's new version, or `None` if the turn has to end instead. `steps` begin next.
    pub(super) async fn save(
        &mut self,
        run: &mut TurnRun,
        steps: Vec<OperationId>,
        is_during_try: bool,
    ) -> Result<Option<Version>, WorkflowError> {
        let writes = self.overlay.as_ref().map(|(overlay, _)| overlay.writes());
        let workflow = run.turn().workflow();
        let may_continue = self.is_serving(workflow)
            && (!is_during_try || self.resources.locks.may_write_at_once(writes.as_deref().unwrap_or_default()))
            && !self.has_queued_input(workflow).await?
            && self.saver.may_continue(&self.summary).await;
        if !may_continue {
            return Ok(None);
        }
        self.warn_about_unshielded(run.turn());
        let mut unit = take(&mut self.unit);
        unit.writes = writes.unwrap_or(unit.writes);
        run.save(&mut unit, steps);
        self.inherit_keys(&mut unit);
        publishing::finish_own_messages(&mut unit, self.delivery);
        self.tries.end_turn(run.turn().workflow());

        let key = run.turn().key();
        let record = unit.writes.iter().find(|write| write.key == key).and_then(|write| write.value.clone());
        let value = record.expect("a save writes the record");
        let summary = self.summary.split_off(is_during_try);
        let version =
            self.saver.save(unit, summary, is_during_try).await.map_err(|SaveFailed| WorkflowError::Unsaved)?;
        *self.saved.lock() = Some(SavedRecord { value, version });
        self.tries.settle();
        (self.overlay, self.bytes, self.has_outside_effects) = (None, 0, false);
        self.may_join_results = !is_during_try && self.services.config.limiter.is_none();
        Ok(Some(version))
    }

    /// Calls and replies come from the turn, and not from a step.
    pub(super) fn inherit_keys(&self, unit: &mut UnitOfWork) {
        if let Some(start) = &self.start_message {
            for outgoing in &mut unit.outgoing {
                kafka_key::inherit(&self.services.config, &outgoing.entity, &mut outgoing.message, start);
            }
        }
    }

    /// Whether a wake would run the same code, with the same grants and settings.
    fn is_serving(&self, workflow: &Workflow) -> bool {
        serving_version(&*self.services.handlers, &self.services.config.name, workflow)
            .is_some_and(|(handler, _)| self.idle.is_of(&*handler))
    }

    /// This precedes the save, whose steps count as begun even if a cancellation has been queued by then.
    async fn has_queued_input(&mut self, workflow: &Workflow) -> Result<bool, WorkflowError> {
        let config = &self.services.config;
        let Some(support) = config.transport.step_support() else { return Ok(true) };
        Ok(support.next_queued(&config.source, &workflow.session, SequenceNumber(0)).await?.is_some())
    }
}
