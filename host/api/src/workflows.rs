//! Workflows, and actions on one or on all that match a filter.

use clap::{
    Args,
    builder::{PossibleValuesParser, TypedValueParser},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::{
    ids::{EndpointName, EventType, SessionId},
    workflow::WorkflowStatus,
};
use sprag_macros::async_trait;

use crate::{
    Caller, Page, Result, Viewer,
    args::{ago, parse_id},
    time::Time,
    view::{
        FailingWorkflows, Listing, WorkflowActionResult, WorkflowCounts, WorkflowDetail, WorkflowLine, WorkflowTarget,
    },
};

#[async_trait]
pub trait Workflows {
    /// Sorted by start, newest first.
    async fn workflows(&self, filter: WorkflowFilter, page: Page, viewer: &Viewer) -> Result<Listing<WorkflowLine>>;
    async fn count_workflows(&self, filter: WorkflowFilter) -> Result<WorkflowCounts>;
    /// One item for each endpoint that can run workflows.
    async fn failing_workflows(&self) -> Result<Vec<FailingWorkflows>>;
    async fn workflow(&self, request: GetWorkflow, viewer: &Viewer) -> Result<WorkflowDetail>;
    async fn act_on_workflows(&self, action: WorkflowAction, caller: &Caller) -> Result<WorkflowActionResult>;
}

#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct WorkflowFilter {
    /// Filter by endpoint.
    #[arg(long)]
    pub endpoint: Option<EndpointName>,
    /// Filter by session.
    #[arg(long, value_parser = parse_id::<SessionId>)]
    pub session: Option<SessionId>,
    /// Filter by the type that starts the workflow.
    #[serde(rename = "type")]
    #[arg(long = "type", value_name = "TYPE", value_parser = parse_id::<EventType>)]
    pub event_type: Option<EventType>,
    /// Filter by status.
    #[arg(long, value_parser = status_parser())]
    pub status: Option<WorkflowStatus>,
    /// Filter by an open operation, such as `step pay` or `receive Approved`. The first word can be left out.
    #[arg(long, value_name = "OPERATION", value_parser = parse_id::<String>)]
    pub waiting_for: Option<String>,
    /// Filter by digest prefix of the handler version.
    #[arg(long)]
    pub digest: Option<String>,
    /// Started at or before this time. With `status` or `waiting_for`: has waited since then.
    #[arg(long, value_name = "TIME", value_parser = ago)]
    #[arg(help = "Started by this time, or this long ago (2d). With --status or --waiting-for: has waited since then")]
    pub until: Option<Time>,
    /// Set by the route. Step names are masked before they are matched, so a filter cannot confirm a guessed value.
    #[serde(skip)]
    #[arg(skip)]
    pub masks_names: bool,
}

fn status_parser() -> impl TypedValueParser<Value = WorkflowStatus> {
    PossibleValuesParser::new(WorkflowStatus::NAMES)
        .try_map(|name| WorkflowStatus::from_name(&name).ok_or_else(|| format!("unknown status {name:?}")))
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct GetWorkflow {
    /// The workflow's session.
    #[arg(value_parser = parse_id::<SessionId>)]
    pub session: SessionId,
    /// The workflow's type, if the session has several workflows.
    #[serde(rename = "type")]
    #[arg(long = "type", value_name = "TYPE", value_parser = parse_id::<EventType>)]
    pub event_type: Option<EventType>,
    /// Endpoint, if the workflow exists on more than one.
    #[arg(long)]
    pub endpoint: Option<EndpointName>,
    /// Show the operations before this position. By default, the last ones.
    #[arg(long, value_name = "POSITION")]
    pub before: Option<u32>,
}

/// The workflows that an action is for.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct WorkflowSelection {
    /// It needs at least one condition.
    #[command(flatten)]
    pub filter: WorkflowFilter,
    /// Reason for the audit log. Required to cancel.
    #[arg(long)]
    pub reason: Option<String>,
    /// Apply the action. Otherwise it is only previewed.
    #[serde(default)]
    #[arg(long = "yes")]
    pub confirm: bool,
    /// The `targets` of a preview. The action applies to no other workflow, and refuses those that have changed since.
    #[arg(skip)]
    pub previewed: Option<Vec<WorkflowTarget>>,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct SignalWorkflows {
    /// The signal's type.
    #[arg(value_parser = parse_id::<EventType>)]
    pub signal: EventType,
    /// The signal's body, as text.
    #[arg(long, value_name = "TEXT")]
    pub body: Option<String>,
    /// The body's content type. By default it is `application/json`, and the body must be JSON.
    #[arg(long, value_name = "TYPE")]
    pub content_type: Option<String>,
    #[serde(flatten)]
    #[command(flatten)]
    pub selection: WorkflowSelection,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct CancelWorkflows {
    /// End the workflows at once, without compensation. This skips the event of a failed one.
    #[serde(default)]
    #[arg(long)]
    pub force: bool,
    #[serde(flatten)]
    #[command(flatten)]
    pub selection: WorkflowSelection,
}

#[derive(Debug, Clone, Serialize, Deserialize, JsonSchema, Args)]
#[serde(deny_unknown_fields)]
pub struct RetryWorkflows {
    /// Failed steps to try again although the error does not name them, by name or by number in the timeline.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[arg(long = "step", value_name = "STEP")]
    #[arg(help = "Also try this failed step again, by its name or number; can be repeated")]
    pub steps: Vec<String>,
    #[serde(flatten)]
    #[command(flatten)]
    pub selection: WorkflowSelection,
}

#[derive(Debug, Clone)]
pub enum WorkflowAction {
    Signal(SignalWorkflows),
    Cancel(CancelWorkflows),
    /// Resubmits the event of a failed workflow, and ends the delay before a step's next try.
    Retry(RetryWorkflows),
}

impl WorkflowAction {
    pub fn selection(&self) -> &WorkflowSelection {
        match self {
            Self::Signal(SignalWorkflows { selection, .. })
            | Self::Cancel(CancelWorkflows { selection, .. })
            | Self::Retry(RetryWorkflows { selection, .. }) => selection,
        }
    }

    pub fn selection_mut(&mut self) -> &mut WorkflowSelection {
        match self {
            Self::Signal(SignalWorkflows { selection, .. })
            | Self::Cancel(CancelWorkflows { selection, .. })
            | Self::Retry(RetryWorkflows { selection, .. }) => selection,
        }
    }
}
