//! Chooses the version that continues a workflow: the first that fits of the one that serves its session, those that
//! shared moves have given it, and the one in its record.

use std::sync::Arc;

use sprag_core::{
    ids::{EndpointName, EventType},
    outcome::Failure,
    workflow::{History, Mismatch, PinnedVersion, Workflow, WorkflowStatus, kind},
};
use sprag_runtime::RunInput;
use sprag_store::workflows::{VersionMove, VersionMoves};

use super::{
    error::WorkflowError,
    records::WorkflowRecords,
    replay::{IdleInstance, Instance, Purpose, replay},
    services::WorkflowServices,
};
use crate::{
    config::EndpointConfig,
    handlers::{Handler, Handlers, Resolved, Subject, VersionError},
};

/// Whether a version can continue a workflow.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Fit {
    Fits(PinnedVersion),
    /// With the first difference.
    Differs(String),
}

/// Replays a running workflow's journal on a version. Nothing is changed, and no step runs.
pub async fn check_fit(
    config: &EndpointConfig,
    workflow: &Workflow,
    handler: &dyn Handler,
) -> Result<Fit, WorkflowError> {
    let (Some(version), Some(function)) = (version_of(handler, &workflow.event_type), handler.workflow_function())
    else {
        return Ok(Fit::Differs(format!("it has no workflow {}", workflow.event_type)));
    };
    let delivery =
        RunInput { endpoint: config.name.clone(), session: Some(workflow.session.clone()), ..RunInput::default() };
    let replayed = replay(WorkflowRecords(config), workflow, function, &delivery, Purpose::Check(None)).await;
    let instance = match judge_candidate(replayed)? {
        Ok(instance) => instance,
        Err(difference) => return Ok(Fit::Differs(difference)),
    };
    instance.function.close().await;
    // Without a turn, nothing would send the wake for that operation.
    if !instance.history.waits_like(workflow) {
        return Ok(Fit::Differs("it awaits an open operation that the workflow does not await yet".to_owned()));
    }
    let own = workflow.version.as_ref();
    if let Some(obstacle) = doubt_about_move(&instance.history)
        && own.is_some_and(|own| own.digest != version.digest)
    {
        return Ok(Fit::Differs(obstacle));
    }
    Ok(Fit::Fits(version))
}

/// The inner error says why a workflow cannot move to the replayed version. One that exceeds its limits is refused too:
/// it may contain an endless loop, and must not hold up workflows that can continue on their own version.
fn judge_candidate(
    replayed: Result<Result<Instance, Mismatch>, WorkflowError>,
) -> Result<Result<Instance, String>, WorkflowError> {
    match replayed {
        Err(error @ WorkflowError::ReplayLimit(_)) => Ok(Err(error.to_string())),
        replayed => Ok(replayed?.map_err(|mismatch| mismatch.to_string())),
    }
}

/// Why a replay that fits another version does not prove that its steps stand for the same work.
fn doubt_about_move(history: &History) -> Option<String> {
    let name = history.arguments.repeated_step()?;
    Some(format!(
        "the workflow has repeated `{name}` without `args`, so a replay cannot tell those steps apart; give that step \
         `args` or distinct names, so that later workflows can move"
    ))
}

/// How urgently a workflow needs a corrected version.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum RepairNeed {
    None,
    /// A step keeps failing.
    Failing,
    /// An operator has resubmitted the failed workflow, or has retried its failing step.
    Requested,
}

impl RepairNeed {
    /// `workflow` is the record before its wake.
    pub(super) fn of(workflow: &Workflow) -> Self {
        let is_retried = || workflow.operations.keys().any(|id| workflow.step(*id).is_some_and(|it| it.is_requested));
        match workflow.overall_status() {
            WorkflowStatus::Failed => Self::Requested,
            WorkflowStatus::Failing if is_retried() => Self::Requested,
            WorkflowStatus::Failing => Self::Failing,
            _ => Self::None,
        }
    }
}

/// `None` if the handler has no such workflow.
pub(super) fn version_of(handler: &dyn Handler, event_type: &EventType) -> Option<PinnedVersion> {
    let definition = handler.workflows().iter().find(|definition| definition.event_type == *event_type)?;
    Some(PinnedVersion {
        handler: handler.name().clone(),
        digest: handler.digest().to_string(),
        receives: definition.receives.clone(),
        unfit: None,
    })
}

/// The version of one turn, and its instance. The version is known even if its replay has failed.
pub(super) struct Loaded {
    pub(super) handler: Arc<dyn Handler>,
    pub(super) version: PinnedVersion,
    pub(super) instance: Result<Instance, WorkflowError>,
}

impl WorkflowServices {
    pub(super) async fn load(
        &self,
        workflow: &Workflow,
        idle: &mut IdleInstance,
        repair: RepairNeed,
        delivery: &RunInput,
    ) -> Result<Loaded, WorkflowError> {
        let mut own = workflow.version.clone().ok_or_else(|| WorkflowError::Missing("`version`".to_owned()))?;
        let needs_repair = repair != RepairNeed::None;
        let mut handler = None;
        if let Some((serving, version)) = serving_version(&*self.handlers, &self.config.name, workflow) {
            let may_fit = needs_repair || own.unfit.as_ref() != Some(&version.digest);
            if version.digest == own.digest {
                handler = Some(serving);
            } else if may_fit && self.handlers.is_stored(serving.name(), serving.digest()) {
                let is_proven = |instance: &Instance| {
                    instance.history.argument_mismatch(workflow).is_none()
                        && (repair == RepairNeed::Requested || doubt_about_move(&instance.history).is_none())
                };
                match judge_candidate(self.replay_on(&*serving, workflow, delivery, Purpose::Continue).await) {
                    Ok(Ok(instance)) if is_proven(&instance) => {
                        return Ok(Loaded { handler: serving, version, instance: Ok(instance) });
                    }
                    Ok(Ok(instance)) => instance.function.close().await,
                    Ok(Err(_)) => {}
                    Err(error) => return Ok(Loaded { handler: serving, version, instance: Err(error) }),
                }
                own.unfit = Some(version.digest);
            }
        }
        if handler.is_none()
            && let Some(loaded) = Box::pin(self.load_moved(workflow, &mut own, delivery)).await?
        {
            return Ok(loaded);
        }
        let handler = match handler {
            Some(handler) => handler,
            None => self
                .handlers
                .stored_version(&own.handler, &own.digest)
                .await
                .map_err(|error| unavailable(workflow, &own, error))?,
        };
        let instance = self.replay_own(&*handler, workflow, idle, delivery).await;
        Ok(Loaded { handler, version: own, instance })
    }

    /// A shared move does not prove that this workflow fits, so the journal is compared again.
    async fn load_moved(
        &self,
        workflow: &Workflow,
        own: &mut PinnedVersion,
        delivery: &RunInput,
    ) -> Result<Option<Loaded>, WorkflowError> {
        if workflow.version.as_ref().is_some_and(|version| version.unfit.is_some()) {
            return Ok(None);
        }
        let handlers = &*self.handlers;
        let (moves, _) = VersionMoves::read(&*self.config.store, &self.config.name).await?;
        for moved in &moves.0 {
            if own.unfit.as_ref() == Some(&moved.to) {
                continue;
            }
            let Some((handler, mut version)) = moved_version(handlers, moved, workflow).await? else { continue };
            if let Ok(instance) =
                judge_candidate(self.replay_on(&*handler, workflow, delivery, Purpose::Continue).await)?
            {
                let is_proven = instance.history.argument_mismatch(workflow).is_none()
                    && doubt_about_move(&instance.history).is_none();
                if is_proven {
                    version.unfit = own.unfit.take();
                    return Ok(Some(Loaded { handler, version, instance: Ok(instance) }));
                }
                instance.function.close().await;
            }
            own.unfit.get_or_insert(version.digest);
        }
        Ok(None)
    }

    /// Continues on the version that wrote the journal, with the idle instance if that fits.
    pub(super) async fn replay_own(
        &self,
        handler: &dyn Handler,
        workflow: &Workflow,
        idle: &mut IdleInstance,
        delivery: &RunInput,
    ) -> Result<Instance, WorkflowError> {
        idle.switch_to(handler);
        if let Some(kept) = idle.instance.take()
            && let Some(instance) = kept.catch_up(self.records(), workflow, delivery).await?
        {
            return Ok(instance);
        }
        Ok(self.replay_on(handler, workflow, delivery, Purpose::Continue).await??)
    }

    pub(super) async fn replay_on(
        &self,
        handler: &dyn Handler,
        workflow: &Workflow,
        delivery: &RunInput,
        purpose: Purpose<'_>,
    ) -> Result<Result<Instance, Mismatch>, WorkflowError> {
        let missing = || Failure::new(kind::UNAVAILABLE, format!("handler {} cannot run workflows", handler.name()));
        let function = handler.workflow_function().ok_or_else(missing)?;
        replay(self.records(), workflow, function, delivery, purpose).await
    }
}

/// The version that would start the workflow in its session now, which may be a canary.
pub fn serving_version(
    handlers: &dyn Handlers,
    endpoint: &EndpointName,
    workflow: &Workflow,
) -> Option<(Arc<dyn Handler>, PinnedVersion)> {
    let event_type = &workflow.event_type;
    let resolved = handlers.resolve(endpoint, std::slice::from_ref(event_type));
    let subject = Subject { key: workflow.session.as_str(), types: &|| vec![event_type.clone()] };
    let Resolved::Handler(handler) = handlers.select_version(endpoint, resolved, subject) else { return None };
    let version = version_of(&*handler, event_type)?;
    Some((handler, version))
}

/// A move's target, if the move covers the workflow and the target still loads.
pub(super) async fn moved_version(
    handlers: &dyn Handlers,
    moved: &VersionMove,
    workflow: &Workflow,
) -> Result<Option<(Arc<dyn Handler>, PinnedVersion)>, WorkflowError> {
    let Some(own) = workflow.version.as_ref().filter(|own| own.unfit.is_none()) else { return Ok(None) };
    if moved.event_type != workflow.event_type || moved.from != own.digest {
        return Ok(None);
    }
    match handlers.stored_version(&moved.handler, &moved.to).await {
        Ok(handler) => Ok(version_of(&*handler, &workflow.event_type).map(|version| (handler, version))),
        Err(VersionError::Store(text)) => Err(WorkflowError::Interrupted { text, store_failed: true }),
        Err(VersionError::Unloadable(error)) => {
            tracing::warn!(
                handler = %moved.handler,
                digest = moved.to,
                error,
                "cannot load the version that a workflow has moved to; it continues on an earlier one"
            );
            Ok(None)
        }
    }
}

fn unavailable(workflow: &Workflow, version: &PinnedVersion, error: VersionError) -> WorkflowError {
    match error {
        VersionError::Store(text) => WorkflowError::Interrupted { text, store_failed: true },
        VersionError::Unloadable(text) => {
            let PinnedVersion { handler, digest, .. } = version;
            let hold = workflow.upgrade_hold().map(|reason| format!(". The upgrade has held it: {reason}"));
            let text = format!(
                "the workflow needs version {digest:.12} of {handler}, because no serving version fits its journal: \
                 {text}. Correct that or deploy a version that fits, and resubmit this event{}",
                hold.unwrap_or_default()
            );
            Failure::new(kind::UNAVAILABLE, text).into()
        }
    }
}
