//! Counts the running workflows that fit a version, before a command switches to it.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use sprag_api::{
    Error, Result,
    releases::{UnfitWorkflow, WorkflowFit},
};
use sprag_core::workflow::Workflow;
use sprag_endpoints::EndpointDirectory;
use sprag_runtime::{Handler, Registry};
use sprag_store::{
    query::Page,
    workflows::{GroupCount, WorkflowQuery},
};
use sprag_worker::{
    EndpointConfig,
    workflows::{Fit, WorkflowError, WorkflowRecords, check_fit, unsupported_reason},
};
use tokio::time::Instant;

use crate::{claims::endpoints_of, record::ReleaseRecord};

/// A command replays for this long, and takes the number of the others from the index.
const REPLAY_TIME: Duration = Duration::from_secs(10);

pub(crate) struct FitReporter {
    pub(crate) registry: Arc<Registry>,
    pub(crate) directory: EndpointDirectory,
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
            let running = WorkflowQuery::running(vec![name]);
            let mut cohorts: BTreeMap<_, u64> = BTreeMap::new();
            for GroupCount { group, count, .. } in endpoint.store.workflow_groups(&running).await? {
                let is_declared = handler.info().workflows.iter().any(|it| it.event_type == group.event_type);
                if group.digest == Some(handler.digest().to_string()) {
                    report.fit += count;
                } else if is_declared || group.handler.as_ref() == Some(handler.name()) {
                    *cohorts.entry((group.event_type, group.digest)).or_default() += count;
                }
            }
            for ((event_type, digest), size) in cohorts {
                let query = WorkflowQuery { event_type: Some(event_type), digest, ..running.clone() };
                if let Some(replayed) = self.replay(&mut report, endpoint, &query, handler, deadline).await? {
                    report.unchecked += size.saturating_sub(replayed);
                }
            }
        }
        Ok(Some(report).filter(|report| *report != WorkflowFit::default()))
    }

    /// If the deadline passes, returns how many workflows it has replayed.
    async fn replay(
        &self,
        report: &mut WorkflowFit,
        endpoint: &EndpointConfig,
        query: &WorkflowQuery,
        handler: &Handler,
        deadline: Instant,
    ) -> Result<Option<u64>> {
        let mut page = Page::default();
        let mut replayed = 0;
        loop {
            let listing = endpoint.store.workflow_records(query, &page).await?;
            for row in listing.items {
                if Instant::now() >= deadline {
                    return Ok(Some(replayed));
                }
                if let Some(workflow) = WorkflowRecords(endpoint).decode(row.key, Some(row.stored))?.workflow {
                    count(report, endpoint, &workflow, handler).await?;
                }
                replayed += 1;
            }
            page.after = listing.next;
            if page.after.is_none() {
                return Ok(None);
            }
        }
    }
}

async fn count(
    report: &mut WorkflowFit,
    endpoint: &EndpointConfig,
    workflow: &Workflow,
    handler: &Handler,
) -> Result<()> {
    let difference = match check_fit(endpoint, workflow, handler).await {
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
