//! Turns a workflow's journal and open operations into its timeline.

use std::{collections::BTreeMap, ops::RangeInclusive, time::Duration};

use sprag_api::{
    Result, Viewer,
    view::{
        self, CalledWorkflow, Content, OperationKind, OperationState, WorkflowDetail, WorkflowOperation, WorkflowRef,
    },
};
use sprag_core::{
    format,
    message::Body,
    outcome::Failure,
    time::Timestamp,
    workflow::{
        Details, Document, Entry, OpenOperation, OperationId, Phase, Resolution, SentCall, StepTry, StoredMessage,
        Wait, Workflow, control::Control, kind,
    },
};
use sprag_endpoints::EndpointDirectory;
use sprag_worker::EndpointConfig;

use super::line;
use crate::{data_mask::DataMask, journal};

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
    };
    let retracted = &workflow.journal.retracted;
    journal::visit(endpoint, workflow, |position, entry| builder.add(entry, retracted.contains(&position))).await?;
    builder.add_unfinished(workflow);

    let mut line = line::describe(endpoint, workflow);
    if !viewer.sees_unmasked_errors {
        line::mask_error(&mut line, mask);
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
        kept_signals: workflow.signals.iter().map(|(name, kept)| (name.clone(), kept.end - kept.start)).collect(),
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
}

impl TimelineBuilder<'_> {
    fn add(&mut self, entry: Entry, is_retracted: bool) -> Result<()> {
        match entry {
            Entry::Started { at, message } => {
                self.clock = at;
                self.start = Some((at, message));
            }
            Entry::Opened { id, name } => {
                self.opened += 1;
                // An abandoned call keeps its id until it ends, or until the function uses that id again.
                self.operations.extend(self.unfinished.remove(&id));
                if self.shown.contains(&self.opened) {
                    self.unfinished.insert(id, new_operation(self.opened, name, self.clock));
                }
            }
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
                    None => {}
                }
                if is_retracted {
                    self.unfinished.insert(id, operation);
                } else {
                    self.resolve(&mut operation, resolution)?;
                    self.operations.push(operation);
                }
            }
        }
        Ok(())
    }

    fn resolve(&self, operation: &mut WorkflowOperation, resolution: Resolution) -> Result<()> {
        operation.ended_at = Some(self.clock.into());
        operation.state = OperationState::Completed;
        match resolution {
            Resolution::Returned(result) => operation.result = self.value(result.as_ref(), MAX_RESULT_BYTES),
            Resolution::Received(signal) => {
                operation.result = self.payload(&signal, MAX_RESULT_BYTES)?;
                operation.signal = Some(signal.event_type);
                operation.event_id = Some(signal.event_id);
            }
            Resolution::Elapsed if operation.kind == OperationKind::Sleep => {}
            Resolution::Elapsed => operation.state = OperationState::TimedOut,
            Resolution::Failed(failure) => {
                operation.state = OperationState::Failed;
                operation.error = Some(failure);
            }
            Resolution::Cancelled(reason) => {
                operation.state = OperationState::Cancelled;
                operation.error = Some(Failure::new(kind::CANCELLED, reason));
            }
        }
        Ok(())
    }

    /// Adds the operations that the journal has no result for.
    fn add_unfinished(&mut self, workflow: &Workflow) {
        let mut failure =
            if let Phase::Failed(failure) = &workflow.phase { Some(failure) } else { workflow.failure.as_ref() };
        for (id, mut operation) in std::mem::take(&mut self.unfinished) {
            let was_abandoned = operation.state == OperationState::Abandoned;
            match workflow.operations.get(&id) {
                Some(open) => self.describe_open(&mut operation, open),
                None => {
                    operation.state = OperationState::Abandoned;
                    operation.ended_at.get_or_insert(self.clock.into());
                }
            }
            // A failure that the function did not catch is not recorded, but its error begins with the operation's name.
            let prefix = format!("{}: ", operation.name);
            let has_no_other_cause = operation.kind == OperationKind::Step || operation.ended_at.is_some();
            if let Some(failure) =
                failure.take_if(|it| !was_abandoned && has_no_other_cause && it.text.contains(&prefix))
            {
                operation.state = OperationState::Failed;
                operation.due_at = None;
                operation.error = Some(failure.clone());
                operation.event_id = line::failed_event(workflow);
            }
            self.operations.push(operation);
        }
    }

    fn describe_open(&self, operation: &mut WorkflowOperation, open: &OpenOperation) {
        match &open.wait {
            Wait::Step(step) => {
                add_tries(operation, &step.tries);
                if let Some(retry) = &step.retry {
                    operation.state = OperationState::Retrying;
                    operation.due_at = Some(retry.next_try_at.into());
                    operation.error = Some(Failure::new(kind::STEP_FAILING, &retry.error));
                }
            }
            Wait::Sleep { until } => operation.due_at = Some((*until).into()),
            Wait::Receive { until, .. } => operation.due_at = until.map(Into::into),
            Wait::Call(call) => {
                operation.call = call.sent.clone().map(|sent| self.callee(sent));
                if let Some(failed) = &call.failure {
                    operation.state = OperationState::Failed;
                    operation.error = Some(failed.failure.clone());
                    operation.event_id = failed.repairable.as_ref().map(|event| event.event_id.clone());
                }
            }
        }
    }

    fn finish(mut self) -> Vec<WorkflowOperation> {
        let now = self.directory.now_at(self.endpoint);
        self.operations.sort_by_key(|operation| operation.position);
        for operation in &mut self.operations {
            operation.duration_ms = millis(operation.ended_at.map_or(now, |at| at.0).since(operation.opened_at.0));
            if !self.viewer.sees_unmasked_errors {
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

    /// The body of a start message or a signal, without its envelope.
    fn payload(&self, stored: &StoredMessage, max_bytes: usize) -> Result<Option<Content>> {
        let message = journal::decode(stored)?;
        let body = if let Body::Data(body) = &message.body { Some(body.clone()) } else { None };
        let payload = format::decode(&message, &self.endpoint.formats).payload.or(body);
        Ok(payload.filter(|payload| !payload.is_empty()).map(|payload| self.mask.content(payload, max_bytes)))
    }

    fn callee(&self, SentCall { id, entity, session, event_type }: SentCall) -> CalledWorkflow {
        let endpoint = self.directory.reader_of(&entity).map(|it| it.name.clone()).filter(|it| self.viewer.can_see(it));
        CalledWorkflow { entity, endpoint, session, event_type, message_id: id }
    }

    fn caller_of(&self, workflow: &Workflow) -> Option<WorkflowRef> {
        let (source, session, event_type) = workflow.return_address()?.workflow();
        let endpoint = self.directory.reader_of(source).filter(|endpoint| self.viewer.can_see(&endpoint.name))?;
        Some(WorkflowRef { endpoint: endpoint.name.clone(), session: session.clone(), event_type: event_type.clone() })
    }
}

fn new_operation(position: u32, name: String, opened_at: Timestamp) -> WorkflowOperation {
    let kind = match name.split(' ').next() {
        Some("step") => OperationKind::Step,
        Some("receive") => OperationKind::Receive,
        Some("call") => OperationKind::Call,
        _ => OperationKind::Sleep,
    };
    WorkflowOperation {
        position,
        kind,
        name,
        state: OperationState::Open,
        opened_at: opened_at.into(),
        ended_at: None,
        duration_ms: 0,
        due_at: None,
        result: None,
        error: None,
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

fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}
