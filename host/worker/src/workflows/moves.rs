//! Moves a waiting workflow to the version that serves, without a turn.

use sprag_core::{
    effect::StoreWrite,
    run::{StateRead, StateWrite, UnitOfWork},
    time::Timestamp,
    workflow::{StoredWorkflow, Workflow},
};

use super::{
    error::WorkflowError,
    versions::{Fit, check_fit, serving_version},
};
use crate::{config::EndpointConfig, handlers::Handlers};

pub enum MoveResult {
    Moved,
    /// It stays on its own version, because of this difference.
    Kept(String),
    /// It needs no move, has changed meanwhile, or is left to its next turn.
    Unchanged,
}

/// A move would fail the commit of a running step. So a workflow whose wake is due by `busy_until()` is not moved.
pub async fn move_waiting(
    config: &EndpointConfig,
    handlers: &dyn Handlers,
    stored: &StoredWorkflow,
    busy_until: &(dyn Fn() -> Timestamp + Sync),
) -> Result<MoveResult, WorkflowError> {
    let is_waiting = |it: &Workflow| it.is_running() && it.wake.as_ref().is_none_or(|wake| wake.at > busy_until());
    let Some(workflow) = stored.workflow.as_ref().filter(|it| is_waiting(it)) else { return Ok(MoveResult::Unchanged) };
    let (Some(mut own), Some((handler, serving))) =
        (workflow.version.clone(), serving_version(handlers, &config.name, workflow))
    else {
        return Ok(MoveResult::Unchanged);
    };
    let is_new = serving.digest != own.digest && own.unfit.as_ref() != Some(&serving.digest);
    if !is_new || !handlers.is_stored(handler.name(), handler.digest()) {
        return Ok(MoveResult::Unchanged);
    }
    let result = match check_fit(config, handlers, workflow, &*handler).await? {
        Fit::Fits(version) => {
            own = version;
            MoveResult::Moved
        }
        Fit::Differs(difference) => {
            own.unfit = Some(serving.digest);
            MoveResult::Kept(difference)
        }
    };
    let mut changed = workflow.clone();
    changed.version = Some(own);
    let is_replaced = is_waiting(workflow) && replace(config, stored, &changed).await?;
    Ok(if is_replaced { result } else { MoveResult::Unchanged })
}

/// Returns false if a turn or another host has changed the workflow meanwhile.
async fn replace(config: &EndpointConfig, stored: &StoredWorkflow, workflow: &Workflow) -> Result<bool, WorkflowError> {
    let unit = UnitOfWork {
        reads: vec![StateRead::Key { key: stored.key.clone(), version: stored.version }],
        writes: vec![StateWrite { key: stored.key.clone(), value: Some(workflow.encode().into()), ttl: None }],
        ..UnitOfWork::default()
    };
    match config.store.write(&config.name, StoreWrite { unit, ..StoreWrite::default() }).await {
        Ok(_) => Ok(true),
        Err(sprag_store::Error::StateConflict) => Ok(false),
        Err(error) => Err(error.into()),
    }
}
