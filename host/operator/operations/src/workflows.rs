//! Lists, counts and shows workflows, and acts on them.

mod actions;
mod counts;
mod line;
mod related;
mod remedies;
mod scan;
mod timeline;

use std::sync::Arc;

use sprag_api::{
    Caller, Error, Page, Result, Viewer, Workflows,
    view::{FailingWorkflows, Listing, WorkflowActionResult, WorkflowCounts, WorkflowDetail, WorkflowLine},
    workflows::{GetWorkflow, WorkflowAction, WorkflowFilter},
};
use sprag_core::{
    ids::SessionId,
    workflow::{Phase, Workflow, WorkflowStatus},
};
use sprag_endpoints::{AuditWriter, DataMask, EndpointDirectory, MaskBudget, MessageMasking};
use sprag_macros::async_trait;
use sprag_store::workflows::{Position, WorkflowQuery};
use sprag_worker::EndpointConfig;

use self::{actions::ActionRunner, scan::WorkflowScan};
use crate::actions::ActionService;

pub(crate) struct WorkflowService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) audit: AuditWriter,
    pub(crate) masking: MessageMasking,
    pub(crate) actions: Arc<ActionService>,
}

#[async_trait]
impl Workflows for WorkflowService {
    async fn workflows(&self, filter: WorkflowFilter, page: Page, viewer: &Viewer) -> Result<Listing<WorkflowLine>> {
        let mut scan = WorkflowScan::new(&self.directory, &self.masking, &filter)?.resume(&page);
        let mut listing = Listing::whole(Vec::new());
        let mut cursor = None;
        while let Some((endpoint, workflow)) = scan.next().await? {
            if listing.items.len() == page.limit as usize {
                return Ok(Listing { next: cursor, ..listing });
            }
            listing.items.push(self.line(endpoint, &workflow, viewer, &mut scan.budget).await?);
            cursor = Some(Position::of(&endpoint.name, &workflow).cursor());
        }
        Ok(listing)
    }

    async fn count_workflows(&self, filter: WorkflowFilter) -> Result<WorkflowCounts> {
        counts::count(&self.directory, &self.masking, &filter).await
    }

    async fn failing_workflows(&self) -> Result<Vec<FailingWorkflows>> {
        let endpoints = Vec::from_iter(self.directory.endpoints().iter().filter(|endpoint| endpoint.is_atomic()));
        let Some(first) = endpoints.first() else { return Ok(Vec::new()) };
        let query = WorkflowQuery {
            endpoints: endpoints.iter().map(|endpoint| endpoint.name.clone()).collect(),
            statuses: vec![WorkflowStatus::Failing],
            ..WorkflowQuery::default()
        };
        let groups = first.store.workflow_groups(&query).await?;
        let mut counts = Vec::new();
        for endpoint in query.endpoints {
            let count = groups.iter().filter(|it| it.group.endpoint == endpoint).map(|it| it.count).sum();
            counts.push(FailingWorkflows { endpoint, count });
        }
        Ok(counts)
    }

    async fn workflow(&self, request: GetWorkflow, viewer: &Viewer) -> Result<WorkflowDetail> {
        let GetWorkflow { session, event_type, endpoint, before } = request;
        let filter = WorkflowFilter { endpoint, session: Some(session.clone()), event_type, ..Default::default() };
        let mut found = WorkflowScan::new(&self.directory, &self.masking, &filter)?.collect().await?;
        // A signal is also kept for the other types that receive it, which may never start.
        if found.iter().any(|(_, workflow)| workflow.phase != Phase::NotStarted) {
            found.retain(|(_, workflow)| workflow.phase != Phase::NotStarted);
        }
        let (endpoint, workflow) = match &found[..] {
            [one] => one,
            [] => return Err(not_found(&session, &filter)),
            several => return Err(ambiguous(&session, several)),
        };
        let mask = DataMask::of_workflow(&self.masking, endpoint, workflow, &mut MaskBudget::for_detail()).await?;
        timeline::describe(&self.directory, endpoint, workflow, before, viewer, &mask).await
    }

    async fn act_on_workflows(&self, action: WorkflowAction, caller: &Caller) -> Result<WorkflowActionResult> {
        let Self { directory, audit, masking, actions } = self;
        ActionRunner { directory, audit, masking, actions, action: &action, caller }.run().await
    }
}

impl WorkflowService {
    pub(crate) async fn of_session(
        &self,
        session: &SessionId,
        viewer: &Viewer,
    ) -> Result<Vec<(&EndpointConfig, Workflow)>> {
        let endpoint = viewer.endpoint.clone();
        let filter = WorkflowFilter {
            endpoint,
            session: Some(session.clone()),
            masks_names: !viewer.sees_unmasked_errors,
            ..WorkflowFilter::default()
        };
        WorkflowScan::new(&self.directory, &self.masking, &filter)?.collect().await
    }

    pub(crate) async fn line(
        &self,
        endpoint: &EndpointConfig,
        workflow: &Workflow,
        viewer: &Viewer,
        budget: &mut MaskBudget,
    ) -> Result<WorkflowLine> {
        let mut line = line::describe(endpoint, workflow);
        if line.error.is_some() && !viewer.sees_unmasked_errors {
            line::mask_error(&mut line, &DataMask::of_workflow(&self.masking, endpoint, workflow, budget).await?);
        }
        Ok(line)
    }
}

fn not_found(session: &SessionId, filter: &WorkflowFilter) -> Error {
    let of_type = filter.event_type.as_ref().map(|name| format!(" of type {:?}", name.as_str())).unwrap_or_default();
    let session = session.as_str();
    Error::NotFound(format!("session {session:?} has no workflow{of_type}; an ended one is kept for `inbox.retention`"))
}

fn ambiguous(session: &SessionId, found: &[(&EndpointConfig, Workflow)]) -> Error {
    let types = Vec::from_iter(found.iter().map(|(_, workflow)| workflow.event_type.as_str()));
    if types.iter().any(|name| *name != types[0]) {
        let session = session.as_str();
        return Error::Conflict(format!(
            "session {session:?} has several workflows; name a type: {}",
            types.join(", ")
        ));
    }
    Error::Ambiguous {
        id: session.to_string(),
        choices: found.iter().map(|(endpoint, _)| endpoint.name.to_string()).collect(),
    }
}
