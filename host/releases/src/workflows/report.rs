//! Counts the running workflows that fit a version, before a command switches to it.

use std::{sync::Arc, time::Duration};

use sprag_api::{
    Error, Result,
    releases::{UnfitWorkflow, WorkflowFit},
};
use sprag_core::workflow::{Workflow, keys};
use sprag_endpoints::EndpointDirectory;
use sprag_runtime::{Handler, Registry};
use sprag_worker::{
    EndpointConfig,
    handlers::Handlers,
    workflows::{Fit, WorkflowError, WorkflowRecords, check_fit, unsupported_reason},
};
use tokio::time::Instant;

use crate::{claims::endpoints_of, record::ReleaseRecord};

/// A command replays for this long, and then only counts. The mover replays the rest.
const REPLAY_TIME: Duration = Duration::from_secs(10);

pub(crate) struct FitReporter {
    pub(crate) registry: Arc<Registry>,
    pub(crate) directory: EndpointDirectory,
    pub(crate) router: Arc<dyn Handlers>,
}

impl FitReporter {
    /// Refuses a version with workflows that one of its endpoints could not run.
    pub(crate) async fn check_support(&self, handler: &Handler) -> Result<()> {
        let Some(workflow) = handler.info().workflows.first() else { return Ok(()) };
        for name in endpoints_of(&self.registry, handler.name()) {
            let endpoint = self.directory.endpoint(&name)?;
            let has_sessions = endpoint.engine.settings().await?.requires_session;
            if let Some(reason) = unsupported_reason(endpoint.is_atomic(), has_sessions) {
                let event_type = &workflow.event_type;
                let text =
                    format!("nothing was changed; endpoint {name} cannot run the workflow {event_type}: {reason}");
                return Err(Error::Invalid(text));
            }
        }
        Ok(())
    }

    /// `None` if the handler has no running workflows.
    pub(crate) async fn report(&self, record: &ReleaseRecord, handler: &Handler) -> Result<Option<WorkflowFit>> {
        let had_workflows = record.get(handler.name()).is_some_and(|release| release.has_workflows());
        if !had_workflows && handler.info().workflows.is_empty() {
            return Ok(None);
        }
        let deadline = Instant::now() + REPLAY_TIME;
        let mut report = WorkflowFit::default();
        for name in endpoints_of(&self.registry, handler.name()) {
            let endpoint = self.directory.endpoint(&name)?;
            let mut after = None;
            loop {
                let mut page = WorkflowRecords(endpoint).page(keys::RECORDS, after.as_deref()).await?;
                for workflow in page.iter().filter_map(|stored| stored.workflow.as_ref()) {
                    count(&mut report, endpoint, &*self.router, workflow, handler, deadline).await?;
                }
                let Some(last) = page.pop() else { break };
                after = Some(last.key);
            }
        }
        Ok(Some(report).filter(|report| *report != WorkflowFit::default()))
    }
}

async fn count(
    report: &mut WorkflowFit,
    endpoint: &EndpointConfig,
    handlers: &dyn Handlers,
    workflow: &Workflow,
    handler: &Handler,
    deadline: Instant,
) -> Result<()> {
    let Some(own) = workflow.version.as_ref().filter(|_| workflow.is_running()) else { return Ok(()) };
    let is_declared = handler.info().workflows.iter().any(|definition| definition.event_type == workflow.event_type);
    if own.handler != *handler.name() && !is_declared {
        return Ok(());
    }
    if own.digest == handler.digest().to_string() {
        report.fit += 1;
        return Ok(());
    }
    if Instant::now() >= deadline {
        report.unchecked += 1;
        return Ok(());
    }
    let difference = match check_fit(endpoint, handlers, workflow, handler).await {
        Ok(Fit::Fits(_)) => {
            report.fit += 1;
            return Ok(());
        }
        Ok(Fit::Differs(difference)) => difference,
        Err(WorkflowError::Store(error)) => return Err(error.into()),
        // For example, it has restarted since its record was read.
        Err(error) => {
            tracing::debug!(session = %workflow.session, %error, "cannot replay a workflow for a command's report");
            report.unchecked += 1;
            return Ok(());
        }
    };
    report.unfit += 1;
    report.first_unfit.get_or_insert_with(|| UnfitWorkflow {
        endpoint: endpoint.name.clone(),
        session: workflow.session.clone(),
        event_type: workflow.event_type.clone(),
        difference,
    });
    Ok(())
}
