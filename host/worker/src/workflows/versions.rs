//! Chooses the version that continues a workflow: the one that serves its session if that fits, or else its own.

use std::sync::Arc;

use sprag_core::{
    ids::{EndpointName, EventType},
    outcome::Failure,
    run::End,
    workflow::{Mismatch, PinnedVersion, Turn, Workflow, kind},
};
use sprag_runtime::RunInput;

use super::{
    error::WorkflowError,
    inputs,
    records::WorkflowRecords,
    replay::{Instance, Purpose, Replayed, replay},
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
    match replay(WorkflowRecords(config), workflow, function, &delivery, Purpose::Check).await {
        Ok(Ok(replayed)) => replayed.instance.function.close().await,
        Ok(Err(mismatch)) => return Ok(Fit::Differs(mismatch.to_string())),
        // It has passed all that the journal records.
        Err(WorkflowError::Function(error)) if !matches!(error.end, End::Transient { .. }) => {}
        Err(error) => return Err(error),
    }
    Ok(Fit::Fits(version))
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

/// The handler and the instance of one turn. The handler is known even if its replay has failed.
pub(super) struct Loaded {
    pub(super) handler: Option<Arc<dyn Handler>>,
    pub(super) replayed: Result<Replayed, WorkflowError>,
}

impl WorkflowServices {
    /// `warm` is an instance of the workflow's own version.
    pub(super) async fn load(&self, turn: &mut Turn, mut warm: Option<Instance>, delivery: &RunInput) -> Loaded {
        let Some(mut own) = turn.workflow().version.clone() else {
            return Loaded { handler: None, replayed: Err(WorkflowError::Missing("`version`".to_owned())) };
        };
        let mut handler = None;
        if let Some((serving, version)) = serving_version(&*self.handlers, &self.config.name, turn.workflow()) {
            let is_new = version.digest != own.digest && own.unfit.as_ref() != Some(&version.digest);
            if version.digest == own.digest {
                handler = Some(serving);
            } else if is_new && self.handlers.is_stored(serving.name(), serving.digest()) {
                // Two instances of one workflow could use up the pool.
                if let Some(instance) = warm.take() {
                    instance.function.close().await;
                }
                match self.replay_on(&*serving, turn.workflow(), delivery, Purpose::Continue).await {
                    Ok(Ok(replayed)) => {
                        turn.pin(version);
                        return Loaded { handler: Some(serving), replayed: Ok(replayed) };
                    }
                    Ok(Err(_)) => {
                        own.unfit = Some(version.digest);
                        turn.pin(own.clone());
                    }
                    Err(error) => return Loaded { handler: Some(serving), replayed: Err(error) },
                }
            }
        }
        let handler = match handler {
            Some(handler) => handler,
            None => match self.handlers.stored_version(&own.handler, &own.digest).await {
                Ok(handler) => handler,
                Err(error) => return Loaded { handler: None, replayed: Err(unavailable(&own, error)) },
            },
        };
        let replayed = match warm {
            Some(mut instance) => {
                instance.input = Arc::new(inputs::for_delivery(&instance.input, delivery));
                Ok(Replayed { instance, unrecorded: None })
            }
            None => self.replay_own(&*handler, turn.workflow(), delivery).await,
        };
        Loaded { handler: Some(handler), replayed }
    }

    /// Replays on the version that wrote the journal, where a difference is the function's fault.
    pub(super) async fn replay_own(
        &self,
        handler: &dyn Handler,
        workflow: &Workflow,
        delivery: &RunInput,
    ) -> Result<Replayed, WorkflowError> {
        self.replay_on(handler, workflow, delivery, Purpose::Continue).await?.map_err(|mismatch| {
            let text = format!(
                "the function did not repeat its journal: {mismatch}. Outside its steps, it may depend only on its \
                 message and on the results of its operations"
            );
            Failure::new(kind::NONDETERMINISTIC, text).into()
        })
    }

    pub(super) async fn replay_on(
        &self,
        handler: &dyn Handler,
        workflow: &Workflow,
        delivery: &RunInput,
        purpose: Purpose,
    ) -> Result<Result<Replayed, Mismatch>, WorkflowError> {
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

fn unavailable(version: &PinnedVersion, error: VersionError) -> WorkflowError {
    match error {
        VersionError::Store(text) => WorkflowError::Interrupted { text, store_failed: true },
        VersionError::Unloadable(text) => {
            let PinnedVersion { handler, digest, .. } = version;
            let text = format!(
                "the workflow needs version {digest:.12} of {handler}, because no serving version fits its journal: \
                 {text}. Correct that or deploy a version that fits, and resubmit this event"
            );
            Failure::new(kind::UNAVAILABLE, text).into()
        }
    }
}
