//! Moves a batch of waiting workflows to the version that serves, without their turns.

use serde::{Deserialize, Serialize};
use sprag_core::{
    effect::StoreWrite,
    run::{StateRead, StateWrite, UnitOfWork},
    time::Timestamp,
    workflow::{PinnedVersion, StoredWorkflow, Workflow, WorkflowStatus},
};
use sprag_store::{Error, workflows::VersionMoves};

use super::{
    error::WorkflowError,
    records::WorkflowRecords,
    versions::{Fit, check_fit, moved_version, serving_version},
};
use crate::{config::EndpointConfig, handlers::Handlers};

/// A workflow that changes during this many replays is left to its next turn.
const ATTEMPTS: usize = 3;

/// How the move of the workflows of one type and one pinned version is recorded.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum MoveMode {
    /// The records that fit are rewritten.
    Individual,
    /// The caller will add one entry to the [`VersionMoves`], so only the exceptions are rewritten.
    Shared,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct MoveTotals {
    pub moved: u64,
    pub kept: u64,
    /// Not stored, because it can quote a workflow's data.
    #[serde(skip)]
    pub first_difference: Option<String>,
}

pub struct WorkflowMove<'a> {
    pub config: &'a EndpointConfig,
    pub handlers: &'a dyn Handlers,
    /// The digest of the version to move to. Sessions that it does not serve are left out.
    pub target: &'a str,
    pub earlier_moves: &'a VersionMoves,
    /// A write would fail the commit of a running step. So a workflow whose wake is due by this time is left out.
    pub busy_until: &'a (dyn Fn() -> Timestamp + Sync),
}

struct Replayed {
    stored: StoredWorkflow,
    /// The record with its new version.
    changed: Workflow,
    difference: Option<String>,
    /// An entry of the [`VersionMoves`] would describe it wrongly, unless its record is rewritten.
    is_exception: bool,
}

impl Replayed {
    fn needs_write(&self, mode: MoveMode) -> bool {
        match mode {
            MoveMode::Individual => self.difference.is_none(),
            MoveMode::Shared => self.is_exception,
        }
    }
}

impl MoveTotals {
    fn add(&mut self, replayed: Replayed) {
        match replayed.difference {
            None => self.moved += 1,
            Some(difference) => {
                self.kept += 1;
                self.first_difference.get_or_insert(difference);
            }
        }
    }
}

impl WorkflowMove<'_> {
    /// Replays the workflows, and rewrites records in one commit. Without a `mode`, it chooses the cheaper one.
    pub async fn run(
        &self,
        mut records: Vec<StoredWorkflow>,
        mode: &mut Option<MoveMode>,
        totals: &mut MoveTotals,
    ) -> Result<(), Error> {
        for _ in 0..ATTEMPTS {
            let replayed = self.replay_all(std::mem::take(&mut records)).await?;
            if replayed.is_empty() {
                break;
            }
            let mode = *mode.get_or_insert_with(|| cheaper_mode(&replayed));
            let (mut writes, others): (Vec<_>, Vec<_>) = replayed.into_iter().partition(|it| it.needs_write(mode));
            for replayed in others {
                totals.add(replayed);
            }
            writes.retain(|it| self.is_waiting(&it.changed));
            // Stores lock keys in this order.
            writes.sort_by(|a, b| a.stored.key.cmp(&b.stored.key));
            let has_written_all = writes.len() > 1 && self.write(&writes).await?;
            for write in writes {
                if has_written_all
                    || (self.is_waiting(&write.changed) && self.write(std::slice::from_ref(&write)).await?)
                {
                    totals.add(write);
                } else {
                    records.push(WorkflowRecords(self.config).read(write.stored.key).await?);
                }
            }
        }
        Ok(())
    }

    fn is_waiting(&self, workflow: &Workflow) -> bool {
        workflow.is_running() && workflow.wake.as_ref().is_none_or(|wake| wake.at > (self.busy_until)())
    }

    async fn replay_all(&self, records: Vec<StoredWorkflow>) -> Result<Vec<Replayed>, Error> {
        let mut all = Vec::new();
        for mut stored in records {
            let Some(workflow) = stored.workflow.take().filter(|it| self.is_waiting(it)) else { continue };
            let session = workflow.session.clone();
            match self.replay(stored, workflow).await {
                Ok(replayed) => all.extend(replayed),
                Err(WorkflowError::Store(error)) => return Err(error),
                Err(WorkflowError::Interrupted { text, store_failed: true }) => return Err(Error::Unavailable(text)),
                Err(error) => {
                    tracing::warn!(endpoint = %self.config.name, %session, %error, "cannot replay a waiting workflow")
                }
            }
            // A short replay never waits, and the caller has a lease to renew.
            tokio::task::yield_now().await;
        }
        Ok(all)
    }

    /// `None` if the workflow needs no move.
    async fn replay(&self, stored: StoredWorkflow, mut workflow: Workflow) -> Result<Option<Replayed>, WorkflowError> {
        let (Some(own), Some((handler, serving))) =
            (&workflow.version, serving_version(self.handlers, &self.config.name, &workflow))
        else {
            return Ok(None);
        };
        let is_new = serving.digest != own.digest && own.unfit.as_ref() != Some(&serving.digest);
        if serving.digest != self.target || !is_new || !self.handlers.is_stored(handler.name(), handler.digest()) {
            return Ok(None);
        }
        let is_covered = own.unfit.is_none() && workflow.overall_status() == WorkflowStatus::Waiting;
        let (is_exception, version, difference) = match check_fit(self.config, &workflow, &*handler).await? {
            // Signals are routed by the record's list.
            Fit::Fits(version) => (!is_covered || version.receives != own.receives, version, None),
            Fit::Differs(difference) => {
                let version = self.earlier_fit(&workflow).await?.unwrap_or_else(|| own.clone());
                (is_covered, PinnedVersion { unfit: Some(serving.digest), ..version }, Some(difference))
            }
        };
        workflow.version = Some(version);
        Ok(Some(Replayed { stored, changed: workflow, difference, is_exception }))
    }

    /// The version that an earlier shared move has given the workflow.
    async fn earlier_fit(&self, workflow: &Workflow) -> Result<Option<PinnedVersion>, WorkflowError> {
        for moved in &self.earlier_moves.0 {
            if let Some((handler, _)) = moved_version(self.handlers, moved, workflow).await?
                && let Fit::Fits(version) = check_fit(self.config, workflow, &*handler).await?
            {
                return Ok(Some(version));
            }
        }
        Ok(None)
    }

    /// Returns false, and writes nothing, if any of the workflows has changed meanwhile.
    async fn write(&self, all: &[Replayed]) -> Result<bool, Error> {
        let mut unit = UnitOfWork::default();
        for Replayed { stored, changed, .. } in all {
            unit.reads.push(StateRead::Key { key: stored.key.clone(), version: stored.version });
            unit.writes.push(StateWrite { key: stored.key.clone(), value: Some(changed.encode().into()), ttl: None });
        }
        match self.config.store.write(&self.config.name, StoreWrite { unit, ..StoreWrite::default() }).await {
            Ok(_) => Ok(true),
            Err(Error::StateConflict) => Ok(false),
            Err(error) => Err(error),
        }
    }
}

fn cheaper_mode(sample: &[Replayed]) -> MoveMode {
    let writes = |mode| sample.iter().filter(|it| it.needs_write(mode)).count();
    if writes(MoveMode::Shared) < writes(MoveMode::Individual) { MoveMode::Shared } else { MoveMode::Individual }
}
