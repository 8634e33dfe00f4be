//! The `workflow` import.

use std::{sync::Arc, time::Duration};

use sprag_core::{
    ids::EventType,
    outcome::clip,
    time::Timestamp,
    workflow::{
        Command, Definition, ErrorDetails, OperationId, Resolution, RunningStep, Setting, Workflow, keys, kind,
    },
};
use wasmtime::{Error, Result, ensure};

use super::{
    convert,
    function::{Moment, Signal},
    section::{Section, WorkflowState},
};
use crate::{
    bindings::sprag::handler::workflow as wit,
    config::size,
    ends::Stop,
    input::{ProgressReporter, RunInput},
    run_clock::RunClock,
    run_state::RunState,
};

/// Bounds the host's memory during `describe`.
const MAX_DEFINITIONS: usize = 1_000;
/// A called workflow's error travels in a header.
const MAX_ERROR_DATA: usize = 16 << 10;
/// Bounds the host's work. No journal has more operations.
const MAX_CAUSES: usize = 2 * sprag_core::workflow::MAX_OPERATIONS as usize;
const MAX_PROGRESS: usize = 64 << 10;

impl wit::Host for RunState {
    async fn declare(&mut self, event_type: String, receives: Vec<String>) -> Result<()> {
        ensure!(self.definitions.len() < MAX_DEFINITIONS, "a handler can have at most {MAX_DEFINITIONS} workflows");
        let receives = receives.into_iter().map(EventType::from).collect();
        self.definitions.push(Definition { event_type: event_type.into(), receives });
        Ok(())
    }

    async fn describe_error(&mut self, mut details: wit::ErrorDetails) -> Result<()> {
        if let (Some(mask), Some(data)) = (&self.shared.mask, &mut details.data) {
            *data = mask.apply_to_json(data);
        }
        let length = details.data.as_ref().map_or(0, String::len);
        if length > MAX_ERROR_DATA {
            let text = format!("the error's data has {}; the limit is {}", size(length), size(MAX_ERROR_DATA));
            return Err(Error::new(Stop::Output(text)));
        }
        if let Some(workflow) = &mut self.workflow {
            workflow.error_details.data = details.data;
            workflow.error_details.signal = details.signal;
        }
        Ok(())
    }

    async fn report_causes(&mut self, operations: Vec<u32>) -> Result<()> {
        ensure!(operations.len() <= MAX_CAUSES, "an error can have at most {MAX_CAUSES} causes");
        if let Some(workflow) = &mut self.workflow {
            workflow.error_details.causes = operations.into_iter().collect();
        }
        Ok(())
    }

    async fn error_data(&mut self) -> Result<Option<String>> {
        Ok(self.workflow.as_ref().and_then(|workflow| workflow.outcome_data.clone()))
    }

    async fn report_progress(&mut self, value: wit::Document) -> Result<()> {
        self.refuse_in_function("report progress", "set its status instead")?;
        ensure!(self.workflow.is_some(), "only a workflow's step can report progress");
        let length = value.body.len().max(value.content_type.as_ref().map_or(0, String::len));
        if length > MAX_PROGRESS {
            let text = format!("the step's progress has {}; the limit is {}", size(length), size(MAX_PROGRESS));
            return Err(Error::new(Stop::Output(text)));
        }
        if let (Some(report), Some(value)) = (&mut self.progress, convert::from_document(Some(value))) {
            report(value);
        }
        Ok(())
    }

    async fn get_step_progress(&mut self, event_type: String) -> Result<Vec<wit::StepProgress>> {
        let Some(running) = self.input.running_steps.clone().filter(|_| self.input.is_query()) else {
            return Ok(Vec::new());
        };
        let Some(workflow) = self.read_workflow(event_type).await?.filter(Workflow::is_running) else {
            return Ok(Vec::new());
        };
        let (listed, _) = self.clock.call_store(Duration::ZERO, running.list()).await;
        let mut steps = listed.unwrap_or_else(|error| {
            // The query ends as transient whatever the guest does.
            self.unavailable(error.0);
            Vec::new()
        });
        // Another host's list can lag behind its commits.
        steps.retain(|step| {
            step.workflow == workflow.event_type
                && workflow.operations.contains_key(&step.id)
                && workflow.next_try(step.id) == step.attempt
        });
        steps.sort_by_key(|step| step.id);
        Ok(steps.into_iter().filter_map(convert::to_step_progress).collect())
    }

    async fn get_progress(&mut self, event_type: String) -> Result<Option<wit::Progress>> {
        Ok(self.read_workflow(event_type).await?.and_then(convert::to_progress))
    }

    async fn get_task(&mut self) -> Result<wit::Task> {
        self.take_task()
    }

    fn get_task_summary(&mut self) -> Result<wit::TaskSummary> {
        self.summarize_task()
    }

    fn add_request(&mut self, request: wit::Request) -> Result<()> {
        self.collect_request(request)
    }

    fn add_note(&mut self, id: u32, note: wit::Note) -> Result<()> {
        self.collect_note(id, note)
    }

    fn get_undo(&mut self) -> Result<Option<wit::UndoTry>> {
        let result = self.input.step().and_then(|step| step.undone_result.clone());
        Ok(result.map(|value| wit::UndoTry { value: convert::to_document(value) }))
    }

    fn open_step(&mut self, id: u32, scope: u32, name: String) -> Result<()> {
        self.collect_request(wit::Request::Open(wit::OperationRequest {
            member: wit::Membership { id, scope, cancellable: true },
            operation: wit::Operation::Step(wit::Step { name, give_up_after: None, cancellable: true }),
            arguments: None,
            key: None,
            limits: None,
        }))
    }

    fn return_json(&mut self, text: String) -> Result<()> {
        let value = convert::from_json(text);
        if self.running_workflow()?.is_in_step() {
            return self.store_step_result(convert::from_document(value));
        }
        self.collect_request(wit::Request::End(wit::Ending::Returned(value)))
    }

    async fn submit(&mut self, requests: Vec<wit::Request>) -> Result<()> {
        self.submit_requests(requests)
    }

    async fn set_step_result(&mut self, value: Option<wit::Document>) -> Result<()> {
        self.store_step_result(convert::from_document(value))
    }

    async fn restrict_random_bytes(&mut self) -> Result<()> {
        self.restrict_draws();
        Ok(())
    }

    async fn check_random_bytes(&mut self, origin: String) -> Result<()> {
        self.refuse_draw(&clip(&origin))
    }

    async fn note_variable_read(&mut self, name: Option<String>) -> Result<()> {
        self.note_read(|| name.map_or(Setting::AllVariables, Setting::Variable));
        Ok(())
    }
}

fn list_try(input: &RunInput) -> Option<ProgressReporter> {
    let step = input.step()?;
    Some(input.running_steps.as_ref()?.add(RunningStep {
        workflow: input.event_type.clone(),
        id: step.id,
        name: step.name.clone(),
        attempt: input.attempt,
        progress: None,
    }))
}

impl RunState {
    async fn read_workflow(&mut self, event_type: String) -> Result<Option<Workflow>> {
        self.require_step("read a workflow's progress")?;
        let Some(session) = &self.input.session else { return Ok(None) };
        let key = keys::record(session, &keys::slot(&event_type.into()));
        // If the store has failed, the run ends as transient whatever the guest does.
        let Ok(Some(value)) = self.read(&key).await? else { return Ok(None) };
        Ok(Some(Workflow::decode(&value)?))
    }

    pub(super) fn running_workflow(&mut self) -> Result<&mut WorkflowState> {
        self.workflow.as_deref_mut().ok_or_else(|| {
            let text = format!(
                "{} is a workflow, which a query, `sprag invoke` and `sprag replay` cannot run; send it to a host, or \
                 use a scenario",
                self.input.event_type
            );
            Error::new(Stop::Workflow(kind::UNAVAILABLE, text))
        })
    }

    pub(super) fn check_size(&self, command: &Command) -> Result<()> {
        let Some((subject, length)) = command.limited_body() else { return Ok(()) };
        let limit = self.shared.config.limits.body;
        if length > limit {
            let text = format!("{subject} has {}; the limit is {} (limits.body)", size(length), size(limit));
            return Err(Error::new(Stop::Output(text)));
        }
        Ok(())
    }

    pub(crate) fn begin_resumption(
        &mut self,
        moment: Moment,
        id: OperationId,
        resolution: Resolution<Signal>,
        clock: Arc<RunClock>,
    ) -> wit::Resumption {
        self.begin_section(Section::Function, moment.input, moment.at, clock);
        self.sink.set_muted(moment.is_replay);
        if let Some(workflow) = &mut self.workflow {
            workflow.ledger.note_outcome(id, &resolution);
            if let Resolution::Failed(problem) = &resolution {
                workflow.outcome_data.clone_from(&problem.data);
            }
        }
        wit::Resumption { id, outcome: convert::to_outcome(resolution) }
    }

    pub(crate) fn begin_try(&mut self, input: Arc<RunInput>, now: Timestamp, clock: Arc<RunClock>) {
        self.begin_section(Section::Step { began: sprag_clock::real::instant() }, input, now, clock);
        self.progress = list_try(&self.input);
        self.begin_http();
    }

    /// Each section has its own time limit, output limits and log.
    fn begin_section(&mut self, section: Section, input: Arc<RunInput>, at: Timestamp, clock: Arc<RunClock>) {
        let mut workflow = self.workflow.take();
        let compute = std::mem::take(&mut self.compute);
        self.begin(input, clock);
        self.compute = compute;
        if let Some(workflow) = &mut workflow {
            workflow.section = section;
            workflow.at = at;
            workflow.error_details = ErrorDetails::default();
            workflow.outcome_data = None;
        }
        self.workflow = workflow;
    }
}
