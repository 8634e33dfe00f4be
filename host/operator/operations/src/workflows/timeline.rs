//! Turns a workflow's journal and open operations into its timeline.

use std::{collections::BTreeMap, ops::RangeInclusive, time::Duration};

use sprag_api::{
    Result, Viewer,
    view::{
        self, CalledWorkflow, Content, OperationKind, OperationState, WorkflowCancellation, WorkflowDetail,
        WorkflowOperation, WorkflowRef,
    },
};
use sprag_core::{
    effect::HistoryLine,
    ids::EventType,
    outcome::Failure,
    time::Timestamp,
    workflow::{
        Details, Document, Entry, OpenOperation, OperationId, Phase, Resolution, SentCall, StepTry, StoredMessage,
        Wait, Workflow, control::Control, kind,
    },
};
use sprag_endpoints::{DataMask, EndpointDirectory, journal};
use sprag_worker::EndpointConfig;

use super::{line, related, remedies};

const PAGE_SIZE: u32 = 1_000;
const MAX_RESULT_BYTES: usize = 4 << 10;
/// For the input, the output and the status.
const MAX_DOCUMENT_BYTES: usize = 64 << 10;

pub(super) async fn describe(
    directory: &EndpointDirectory,
    endpoint: &EndpointConfig,
    workflow: &Workflow,
    before: Option<u32>,
    viewer: &Viewer,
    mask: &DataMask<'_>,
) -> Result<WorkflowDetail> {
    let last = before.map_or(u32::MAX, |before| before.saturating_sub(1)).min(workflow.journal.operations);
    let first = last.saturating_sub(PAGE_SIZE) + 1;
    let mut builder = TimelineBuilder {
        directory,
        endpoint,
        viewer,
        mask,
        shown: first..=last,
        opened: 0,
        clock: workflow.started_at,
        start: None,
        operations: Vec::new(),
        unfinished: BTreeMap::new(),
        scope_positions: BTreeMap::new(),
        cancellations: Vec::new(),
    };
    let retracted = &workflow.journal.retracted;
    journal::visit(endpoint, workflow, |position, entry| builder.add(entry, retracted.contains(&position))).await?;
    let failed_runs = match line::failed_event(workflow) {
        Some(event) => endpoint.store.history(&endpoint.name, &event).await?,
        None => Vec::new(),
    };
    builder.add_unfinished(workflow, &failed_runs);
    builder.operations.sort_by_key(|operation| operation.position);
    related::add_callees(directory, &mut builder.operations).await?;
    related::add_repaired_tries(endpoint, workflow, &mut builder.operations).await?;
    let has_repaired_call = builder.operations.iter().any(|it| it.call.as_ref().is_some_and(|call| call.is_repaired));

    let mut line = line::describe(endpoint, workflow);
    if !viewer.sees_unmasked_errors {
        line::mask_error(&mut line, mask);
        line.waiting_for.iter_mut().chain(&mut line.unshielded).for_each(|name| mask.mask_name(name));
    }
    let start = builder.start.take();
    let message = start.as_ref().map(|(_, stored)| journal::decode(stored)).transpose()?;
    let has_restarted = message.as_ref().is_some_and(|message| Control::of(message) == Some(Control::Restarted));
    let output = if let Phase::Completed(output) = &workflow.phase { output.as_ref() } else { None };
    Ok(WorkflowDetail {
        workflow: line,
        start_event_id: start.as_ref().filter(|_| !has_restarted).map(|(_, stored)| stored.event_id.clone()),
        journal_started_at: start.as_ref().map(|(at, _)| (*at).into()),
        input: start.map(|(_, stored)| builder.payload(&stored, MAX_DOCUMENT_BYTES)).transpose()?.flatten(),
        output: builder.value(output, MAX_DOCUMENT_BYTES),
        custom_status: builder.value(workflow.status.as_ref(), MAX_DOCUMENT_BYTES),
        called_by: builder.caller_of(workflow),
        receives: workflow.version.as_ref().map(|version| version.receives.clone()).unwrap_or_default(),
        awaits: awaited_signals(workflow),
        kept_signals: workflow.kept_signals(),
        remedies: remedies::list(&endpoint.name, workflow, has_repaired_call),
        cancellations: std::mem::take(&mut builder.cancellations),
        timeline: builder.finish(),
        earlier: (first > 1).then_some(first),
    })
}

struct TimelineBuilder<'a> {
    directory: &'a EndpointDirectory,
    endpoint: &'a EndpointConfig,
    viewer: &'a Viewer,
    mask: &'a DataMask<'a>,
    /// The positions of the operations on this page.
    shown: RangeInclusive<u32>,
    opened: u32,
    /// The workflow's clock at the last entry, at which the following operations were opened.
    clock: Timestamp,
    start: Option<(Timestamp, StoredMessage)>,
    /// Those that have ended.
    operations: Vec<WorkflowOperation>,
    unfinished: BTreeMap<OperationId, WorkflowOperation>,
    /// Includes the scopes of earlier pages.
    scope_positions: BTreeMap<OperationId, u32>,
    cancellations: Vec<WorkflowCancellation>,
}

impl TimelineBuilder<'_> {
    fn add(&mut self, entry: Entry, is_retracted: bool) -> Result<()> {
        match entry {
            Entry::Started { at, message } => {
                self.clock = at;
                self.start = Some((at, message));
            }
            Entry::Opened { id, name, scope, .. } => {
                self.opened += 1;
                // An abandoned call keeps its id until it ends, or until the function uses that id again.
                self.operations.extend(self.unfinished.remove(&id));
                if kind_of(&name) == OperationKind::Scope {
                    self.scope_positions.insert(id, self.opened);
                }
                if self.shown.contains(&self.opened) {
                    let scope = scope.and_then(|scope| self.scope_positions.get(&scope).copied());
                    let operation = new_operation(self.opened, name, self.clock);
                    self.unfinished.insert(id, WorkflowOperation { scope, ..operation });
                }
            }
            Entry::Cancelled { scope, at, reason } => self.add_cancellation(scope, at, reason),
            Entry::Abandoned { id } => {
                if let Some(operation) = self.unfinished.get_mut(&id) {
                    operation.state = OperationState::Abandoned;
                    operation.ended_at = Some(self.clock.into());
                }
            }
            Entry::Finished { id, at, resolution, details } => {
                self.clock = at;
                let Some(mut operation) = self.unfinished.remove(&id) else { return Ok(()) };
                match details {
                    Some(Details::Tries(tries)) => add_tries(&mut operation, &tries),
                    Some(Details::Call(call)) => operation.call = Some(self.callee(call)),
                    Some(Details::Unshielded) => operation.unshielded = true,
                    None => {}
                }
                if is_retracted {
                    self.retract(&mut operation, resolution)?;
                    self.unfinished.insert(id, operation);
                } else {
                    self.resolve(&mut operation, resolution)?;
                    self.operations.push(operation);
                }
            }
        }
        Ok(())
    }

    fn add_cancellation(&mut self, scope: OperationId, at: Timestamp, mut reason: String) {
        if !self.shown.contains(&self.opened) {
            return;
        }
        if !self.viewer.sees_unmasked_errors {
            self.mask.mask_error(&mut reason);
        }
        let scope = self.scope_positions.get(&scope).copied();
        self.cancellations.push(WorkflowCancellation { at: at.into(), after: self.opened, scope, reason });
    }

    /// Shows an outcome that replays skip. A retracted failure is already among the operation's tries.
    fn retract(&self, operation: &mut WorkflowOperation, resolution: Resolution) -> Result<()> {
        match resolution {
            Resolution::Received(signal) => operation.retracted_signals.push(signal.event_id),
            // The step or the call has taken effect, whatever the function gets in place of its result.
            Resolution::Returned(_) => self.resolve(operation, resolution)?,
            Resolution::Elapsed | Resolution::Failed(_) | Resolution::Cancelled(_) => {}
        }
        Ok(())
    }

    fn resolve(&self, operation: &mut WorkflowOperation, resolution: Resolution) -> Result<()> {
        if let (OperationState::Completed, Resolution::Cancelled(reason)) = (operation.state, &resolution) {
            operation.error = Some(Failure::new(kind::CANCELLED, reason));
            return Ok(());
        }
        operation.ended_at = Some(self.clock.into());
        operation.state = OperationState::Completed;
        match resolution {
            Resolution::Returned(_) if operation.kind == OperationKind::Scope => {
                operation.state = OperationState::Ended;
            }
            Resolution::Returned(result) => operation.result = self.value(result.as_ref(), MAX_RESULT_BYTES),
            Resolution::Received(signal) => {
                operation.result = self.payload(&signal, MAX_RESULT_BYTES)?;
                operation.signal = Some(signal.event_type);
                operation.event_id = Some(signal.event_id);
            }
            Resolution::Elapsed if operation.kind == OperationKind::Sleep => {}
            Resolution::Elapsed => operation.state = OperationState::TimedOut,
            Resolution::Failed(mut problem) => {
                operation.state = OperationState::Failed;
                operation.error_data = self.error_data(problem.data.take());
                operation.error = Some(problem.into());
            }
            Resolution::Cancelled(reason) => {
                operation.state = OperationState::Cancelled;
                operation.error = Some(Failure::new(kind::CANCELLED, reason));
            }
        }
        Ok(())
    }

    /// Adds the operations that the journal has no result for. `failed_runs` is the history of its failed event.
    fn add_unfinished(&mut self, workflow: &Workflow, failed_runs: &[HistoryLine]) {
        let mut failed_step = workflow.failed_step.as_ref();
        for (id, mut operation) in std::mem::take(&mut self.unfinished) {
            let has_failed = operation.state == OperationState::Open && failed_step == Some(&operation.name);
            match workflow.operations.get(&id) {
                _ if operation.state == OperationState::Completed => {}
                Some(open) => self.describe_open(&mut operation, open),
                None => {
                    operation.state = OperationState::Abandoned;
                    operation.ended_at.get_or_insert(workflow.status_since.into());
                }
            }
            if has_failed {
                // If the try has ended beside other steps, the event's first run has only passed its failure on.
                let is_recorded = workflow.step(id).is_some_and(|step| step.has_final_try());
                let first_run = failed_runs.iter().position(|run| run.error.is_some()).filter(|_| is_recorded);
                mark_failed(&mut operation, workflow, &failed_runs[first_run.map_or(0, |index| index + 1)..]);
                operation.error_data =
                    self.error_data(workflow.raised_error.as_ref().and_then(|error| error.data.clone()));
                failed_step = None;
            }
            self.operations.push(operation);
        }
        // The failed turn has opened this step itself, so the journal does not have it.
        let is_open = |name: &String| workflow.operations.values().any(|operation| operation.name == *name);
        if let Some(name) = failed_step.filter(|name| *self.shown.end() == self.opened && !is_open(name)) {
            let opened_at = failed_runs.iter().find_map(|run| run.started_at).unwrap_or(workflow.status_since);
            let mut operation = new_operation(self.opened + 1, name.clone(), opened_at);
            operation.ended_at = (!workflow.is_running()).then_some(workflow.status_since.into());
            mark_failed(&mut operation, workflow, failed_runs);
            self.operations.push(operation);
        }
    }

    fn describe_open(&self, operation: &mut WorkflowOperation, open: &OpenOperation) {
        match &open.wait {
            Wait::Step(step) => {
                add_tries(operation, &step.tries);
                if let Some((problem, _)) = step.failure.as_deref() {
                    operation.state = OperationState::Failed;
                    operation.event_id.clone_from(&step.recorded_try);
                    operation.error = Some(problem.clone().into());
                } else if let Some(retry) = step.retry.as_ref().filter(|_| !step.is_abandoned) {
                    operation.state = OperationState::Retrying;
                    operation.event_id.clone_from(&step.recorded_try);
                    operation.due_at = Some(retry.next_try_at.into());
                    operation.error = Some(Failure::new(kind::STEP_FAILING, &retry.error));
                }
            }
            Wait::Sleep { until } => operation.due_at = Some((*until).into()),
            Wait::Scope(scope) => operation.due_at = scope.until.map(Into::into),
            Wait::Receive { until, key, .. } => {
                operation.due_at = until.map(Into::into);
                let key = key.as_ref().filter(|_| self.viewer.sees_values);
                operation.key = key.map(|key| self.mask.content(key.to_string().into(), MAX_RESULT_BYTES));
            }
            Wait::Call(result) if open.is_committed_step() => {
                add_tries(operation, &result.tries);
                operation.state = OperationState::Completed;
                operation.ended_at = result.answered_at.map(Into::into);
            }
            Wait::Call(call) => {
                operation.call = call.sent.clone().map(|sent| self.callee(sent));
                if let Some(failed) = &call.failure {
                    operation.state = OperationState::Failed;
                    operation.error = Some(failed.failure.clone());
                    operation.error_data = self.error_data(failed.data.clone());
                    operation.event_id = failed.repairable.as_ref().map(|event| event.event_id.clone());
                }
            }
        }
    }

    fn finish(mut self) -> Vec<WorkflowOperation> {
        let now = self.directory.now_at(self.endpoint);
        for operation in &mut self.operations {
            operation.duration_ms = millis(operation.ended_at.map_or(now, |at| at.0).since(operation.opened_at.0));
            if !self.viewer.sees_unmasked_errors {
                self.mask.mask_name(&mut operation.name);
                let errors = operation.tries.iter_mut().filter_map(|tried| tried.error.as_mut());
                for text in errors.chain(operation.error.as_mut().map(|error| &mut error.text)) {
                    self.mask.mask_error(text);
                }
            }
        }
        self.operations
    }

    /// What the function or a step has produced.
    fn value(&self, document: Option<&Document>, max_bytes: usize) -> Option<Content> {
        document.filter(|_| self.viewer.sees_values).map(|it| self.mask.content(it.body.0.clone(), max_bytes))
    }

    fn error_data(&self, data: Option<String>) -> Option<Content> {
        data.filter(|_| self.viewer.sees_values).map(|data| self.mask.error_data(data, MAX_RESULT_BYTES))
    }

    /// The body of a start message or a signal, without its envelope.
    fn payload(&self, stored: &StoredMessage, max_bytes: usize) -> Result<Option<Content>> {
        let payload = journal::payload(self.endpoint, stored)?.filter(|_| self.viewer.sees_values);
        Ok(payload.map(|payload| self.mask.content(payload, max_bytes)))
    }

    fn callee(&self, SentCall { id, entity, session, event_type, .. }: SentCall) -> CalledWorkflow {
        let endpoint = self.directory.reader_of(&entity).map(|it| it.name.clone()).filter(|it| self.viewer.can_see(it));
        CalledWorkflow { entity, endpoint, session, event_type, message_id: id, status: None, is_repaired: false }
    }

    fn caller_of(&self, workflow: &Workflow) -> Option<WorkflowRef> {
        let (source, session, event_type) = workflow.return_address()?.workflow();
        let endpoint = self.directory.reader_of(source).filter(|endpoint| self.viewer.can_see(&endpoint.name))?;
        Some(WorkflowRef { endpoint: endpoint.name.clone(), session: session.clone(), event_type: event_type.clone() })
    }
}

fn awaited_signals(workflow: &Workflow) -> Vec<EventType> {
    let mut types = Vec::new();
    for operation in workflow.current_operations() {
        if let Wait::Receive { event_types, .. } = &operation.wait {
            let new = Vec::from_iter(event_types.iter().filter(|it| !types.contains(*it)).cloned());
            types.extend(new);
        }
    }
    types
}

fn kind_of(name: &str) -> OperationKind {
    match name.split(' ').next() {
        Some("step") => OperationKind::Step,
        Some("receive") => OperationKind::Receive,
        Some("call") => OperationKind::Call,
        Some("scope") => OperationKind::Scope,
        _ => OperationKind::Sleep,
    }
}

fn new_operation(position: u32, name: String, opened_at: Timestamp) -> WorkflowOperation {
    WorkflowOperation {
        position,
        kind: kind_of(&name),
        name,
        scope: None,
        state: OperationState::Open,
        unshielded: false,
        opened_at: opened_at.into(),
        ended_at: None,
        duration_ms: 0,
        due_at: None,
        result: None,
        error: None,
        error_data: None,
        key: None,
        retracted_signals: Vec::new(),
        signal: None,
        event_id: None,
        tries: Vec::new(),
        call: None,
    }
}

fn add_tries(operation: &mut WorkflowOperation, tries: &[StepTry]) {
    operation.tries.extend(tries.iter().map(|tried| view::StepTry {
        number: tried.number,
        started_at: tried.began_at.into(),
        took_ms: millis(tried.ended_at.since(tried.began_at)),
        event_id: tried.event_id.clone(),
        error: tried.error.clone(),
    }));
    operation.event_id = operation.tries.last().map(|tried| tried.event_id.clone());
}

/// A try whose error the function did not catch commits nothing, so only its event's history has it.
fn mark_failed(operation: &mut WorkflowOperation, workflow: &Workflow, history: &[HistoryLine]) {
    operation.state = OperationState::Failed;
    operation.due_at = None;
    operation.error =
        if let Phase::Failed(failure) = &workflow.phase { Some(failure.clone()) } else { workflow.failure.clone() };
    operation.event_id = line::failed_event(workflow);
    for run in history {
        let number = operation.tries.last().map_or(1, |last| last.number + 1);
        let failed = related::failed_try(&operation.name, run);
        operation.tries.extend(failed.map(|failed| view::StepTry { number, ..failed }));
    }
}

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
