//! Workflows, their timelines, and the results of actions on them.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::{
    ids::{ActionId, EndpointName, EntityName, EventId, EventType, HandlerName, MessageId, SessionId},
    outcome::Failure,
    workflow::WorkflowStatus,
};

use super::recording::Content;
use crate::time::Time;

/// Identifies a workflow. A session has one of each type at an endpoint.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowRef {
    pub endpoint: EndpointName,
    pub session: SessionId,
    #[serde(rename = "type")]
    pub event_type: EventType,
}

/// A workflow in a listing.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowLine {
    #[serde(flatten)]
    pub id: WorkflowRef,
    pub status: WorkflowStatus,
    /// Its open operations, such as `step pay` or `receive Approved`, oldest first.
    pub waiting_for: Vec<String>,
    /// When the first of these was opened. Without one, and after a failure, when the workflow got its status.
    pub since: Time,
    pub started_at: Time,
    /// It has got a cancellation, and has not ended yet.
    pub cancelling: bool,
    pub handler: Option<HandlerName>,
    /// The version that it runs on.
    pub digest: Option<String>,
    /// How many operations its journal has.
    pub operations: u32,
    /// Why it has failed, is failing or has ended without a result.
    pub error: Option<Failure>,
    /// The error's text in one line.
    pub error_summary: Option<String>,
    /// The failed event, or that of the failing step's last recorded try.
    pub event_id: Option<EventId>,
    /// The event of the signal that may have caused its failure. Resubmitting that event with a body corrects the
    /// signal, and skipping it drops the signal.
    pub suspect_signal: Option<EventId>,
    /// The steps and calls that did not run, because the function opened them without a shield after it had received
    /// its cancellation. A compensation may be among them. Up to 20 different names.
    pub unshielded: Vec<String>,
    /// The number of all such operations.
    pub unshielded_count: u32,
}

/// A signal of a failed workflow.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct RepairableSignal {
    /// The workflow's type.
    pub workflow: EventType,
    /// Identifies the workflow's failure. Send it back as `seen_failure`.
    pub failure: String,
    /// Its stored payload, which a correction replaces. Requires the operator role.
    pub payload: Option<Content>,
}

/// A way to resolve a failed workflow.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Remedy {
    pub text: String,
    /// A shell command, in which `BODY` and `TEXT` are placeholders.
    pub command: String,
}

/// A workflow with its timeline.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowDetail {
    #[serde(flatten)]
    pub workflow: WorkflowLine,
    /// The event of its start message. Null before the start, and after a restart.
    pub start_event_id: Option<EventId>,
    /// When its journal begins. This is later than `started_at` if the function has restarted itself.
    pub journal_started_at: Option<Time>,
    /// Like `output`, `custom_status` and the results in the timeline, it requires the operator role.
    pub input: Option<Content>,
    /// Its return value.
    pub output: Option<Content>,
    /// What the function has set as its status.
    pub custom_status: Option<Content>,
    /// The workflow that has called it.
    pub called_by: Option<WorkflowRef>,
    /// The types of its signals.
    pub receives: Vec<EventType>,
    /// Those of them that it waits for now.
    pub awaits: Vec<EventType>,
    /// The number of signals of each type that it has not received yet.
    pub kept_signals: BTreeMap<EventType, u64>,
    /// Empty unless it has failed.
    #[serde(default)]
    pub remedies: Vec<Remedy>,
    /// Up to 1,000 operations, in the order in which they were opened.
    pub timeline: Vec<WorkflowOperation>,
    /// The cancellations that took effect among these operations, oldest first.
    #[serde(default)]
    pub cancellations: Vec<WorkflowCancellation>,
    /// Pass it as `before` for the operations that precede these. Null if there are none.
    pub earlier: Option<u32>,
}

/// The cancellation of a workflow, or the timeout of one of its scopes.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowCancellation {
    pub at: Time,
    /// The position of the last operation that was opened before it.
    pub after: u32,
    /// The position of the scope that it cancelled. Null for the whole workflow.
    pub scope: Option<u32>,
    pub reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum OperationKind {
    Step,
    Sleep,
    Receive,
    Call,
    Scope,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum OperationState {
    Open,
    /// A step whose last try has failed, and which is tried again at `due_at`.
    Retrying,
    Completed,
    /// A scope that has settled without its timeout. Its body may have returned or thrown.
    Ended,
    /// A receive that got no signal in time, or a scope that its timeout has cancelled.
    TimedOut,
    /// Without `ended_at`, it can still be repaired.
    Failed,
    Cancelled,
    /// The function stopped waiting for it, or ended first.
    Abandoned,
}

/// A step, a sleep, a receive, a call or a scope.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowOperation {
    /// From 1.
    pub position: u32,
    pub kind: OperationKind,
    /// Such as `step pay`, `sleep`, `receive Approved` or `call Ship at shipping`.
    pub name: String,
    /// The position of the scope that it belongs to. Null for the workflow itself.
    #[serde(default)]
    pub scope: Option<u32>,
    pub state: OperationState,
    /// It is one of the workflow's `unshielded` operations.
    pub unshielded: bool,
    pub opened_at: Time,
    pub ended_at: Option<Time>,
    /// From its opening to its end, or until now.
    pub duration_ms: u64,
    /// When an open sleep or timeout ends, or a step is tried next.
    pub due_at: Option<Time>,
    /// What a step or a call returned, or the body of the received signal. Up to 4 KiB.
    pub result: Option<Content>,
    /// A completed operation has one if the function got a cancellation in place of the result.
    pub error: Option<Failure>,
    /// The data that came with the error. Like `key`, it requires the operator role.
    pub error_data: Option<Content>,
    /// The members that a signal must have for this open receive.
    pub key: Option<Content>,
    /// The events of the signals that this receive had first, and that were corrected, dropped or rejected.
    #[serde(default)]
    pub retracted_signals: Vec<EventId>,
    /// The type of the received signal.
    pub signal: Option<EventType>,
    /// The event of the received signal, of a failure that can be repaired, or of a step's last try. While a step is
    /// retried, that of its last recorded try.
    pub event_id: Option<EventId>,
    /// A step's last 10 tries, oldest first. The earlier ones are among the session's events.
    pub tries: Vec<StepTry>,
    pub call: Option<CalledWorkflow>,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct StepTry {
    /// From 1. A resubmission can begin again.
    pub number: u32,
    pub started_at: Time,
    pub took_ms: u64,
    /// Its event has the recording of a failed try: of the first 10, every twentieth, and those that an operator asked for.
    pub event_id: EventId,
    /// Null if the step returned.
    pub error: Option<String>,
}

/// Where a call went. The callee can be a workflow or a plain handler.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct CalledWorkflow {
    pub entity: EntityName,
    /// The endpoint that reads the entity, if the caller may see it.
    pub endpoint: Option<EndpointName>,
    pub session: SessionId,
    #[serde(rename = "type")]
    pub event_type: EventType,
    /// This also finds the callee's event.
    pub message_id: MessageId,
    /// The status of a called workflow, until the call has ended.
    pub status: Option<WorkflowStatus>,
    /// The call's failed event has succeeded since. A caller that has failed on it needs a retry.
    pub is_repaired: bool,
}

/// The number of workflows that match a filter.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowCounts {
    pub total: u64,
    pub by_status: BTreeMap<WorkflowStatus, u64>,
    /// By status with the failures first, and then the largest first. A workflow is in one for each open operation.
    pub groups: Vec<WorkflowGroup>,
    /// The number of further groups, beyond the first 200.
    pub omitted_groups: u64,
}

/// The workflows of one type that have the same status and wait for the same operation.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowGroup {
    pub endpoint: EndpointName,
    #[serde(rename = "type")]
    pub event_type: EventType,
    pub status: WorkflowStatus,
    /// Null for workflows without an open operation.
    pub waiting_for: Option<String>,
    pub count: u64,
    /// When the longest of these waits began.
    pub oldest_since: Time,
    /// The number of workflows on each version, by digest.
    pub versions: BTreeMap<String, u64>,
}

/// The number of an endpoint's workflows that have a step which keeps failing.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct FailingWorkflows {
    pub endpoint: EndpointName,
    pub count: u64,
}

/// The result of a signal, a cancellation or a retry, or its preview.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowActionResult {
    /// False for a preview. Otherwise the messages are stored, and each takes effect in its session's order.
    pub applied: bool,
    /// Pass it as the filter's `until`, so that the action leaves out the workflows that match only after its preview.
    pub cut_off: Time,
    /// The number of workflows that the action applies to.
    pub count: u64,
    /// The number of matching workflows that it does not apply to.
    pub refused: u64,
    /// The first 100 of each, and all previewed workflows that were refused.
    pub items: Vec<WorkflowActionItem>,
    /// Only for a preview: all workflows that the action applies to. Send them back as `previewed`.
    pub targets: Vec<WorkflowTarget>,
    /// Only for a request with `previewed`: what to send to `/api/outcomes`, for each workflow that was not refused.
    pub receipts: Vec<Receipt>,
}

/// Identifies accepted work. It needs either `action`, or `event_id` with `workflow` or `endpoint`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Receipt {
    pub action: Option<ActionId>,
    /// The workflow to which a message was sent.
    pub workflow: Option<WorkflowRef>,
    /// The endpoint to which a message was sent.
    pub endpoint: Option<EndpointName>,
    /// That message, or the signal that the action has corrected.
    pub event_id: Option<EventId>,
}

/// A workflow as a preview has found it.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowTarget {
    #[serde(flatten)]
    pub id: WorkflowRef,
    pub status: WorkflowStatus,
    /// Identifies the workflow's start, and what the action would do to it.
    pub version: String,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, JsonSchema)]
pub struct WorkflowActionItem {
    #[serde(flatten)]
    pub id: WorkflowRef,
    pub status: WorkflowStatus,
    pub refused: bool,
    /// What happens to it, or why nothing does.
    pub text: String,
    /// The resubmission or the skip of its failed event.
    pub action: Option<ActionId>,
}
