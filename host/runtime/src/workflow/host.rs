//! The `workflow` import.

use std::{sync::Arc, time::Duration};

use sprag_core::{
    ids::EventType,
    time::Timestamp,
    workflow::{Command, Definition, ErrorDetails, OperationId, Resolution, RunningStep, Workflow, keys, kind},
};
use wasmtime::{Error, Result, bail, ensure};

use super::{
    convert,
    function::{Moment, Signal},
    section::{Directive, Protocol, Report, Section, Yielded},
};
use crate::{
    bindings::sprag::handler::{types, workflow as wit},
    config::size,
    edition::Edition,
    ends::{Came, Stop},
    input::{ProgressReporter, RunInput},
    run_clock::RunClock,
    run_state::RunState,
};

/// Bounds the host's memory during `describe`.
const MAX_DEFINITIONS: usize = 1_000;
/// A called workflow's error travels in a header.
const MAX_ERROR_DATA: usize = 16 << 10;
const MAX_PROGRESS: usize = 64 << 10;

impl wit::Host for RunState {
    async fn declare(&mut self, event_type: String, receives: Vec<String>) -> Result<()> {
        ensure!(self.definitions.len() < MAX_DEFINITIONS, "a handler can have at most {MAX_DEFINITIONS} workflows");
        let receives = receives.into_iter().map(EventType::from).collect();
        let edition = (self.shared.edition != Edition::default()).then(|| self.shared.edition.year());
        self.definitions.push(Definition { event_type: event_type.into(), receives, hash_order: None, edition });
        Ok(())
    }

    async fn next(&mut self, commands: Vec<wit::Command>) -> Result<wit::Instruction> {
        self.require_first_edition("next")?;
        self.pass_commands(commands, Vec::new()).await
    }

    async fn report(&mut self, commands: Vec<wit::Command>, notes: Vec<wit::Note>) -> Result<wit::Instruction> {
        self.require_first_edition("report")?;
        if let Some(workflow) = &mut self.workflow {
            workflow.reports_attention = true;
        }
        self.pass_commands(commands, notes).await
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
            workflow.error_details = ErrorDetails { data: details.data, signal: details.signal };
        }
        Ok(())
    }

    async fn error_data(&mut self) -> Result<Option<String>> {
        Ok(self.workflow.as_ref().and_then(|workflow| workflow.outcome_data.clone()))
    }

    async fn get_preview(&mut self) -> Result<Option<wit::Preview>> {
        Ok(self.workflow.as_ref().and_then(|workflow| workflow.preview).map(convert::to_preview))
    }

    async fn end_step(&mut self, tried: wit::StepResult) -> Result<wit::Instruction> {
        self.require_first_edition("end-step")?;
        ensure!(matches!(self.section()?, Section::Step { .. }), "`end-step` was called outside a step");
        let result = match tried {
            wit::StepResult::Returned(value) => {
                self.finish_step(Came::Answered(Ok(types::Success::Done)), convert::from_document(value))
            }
            wit::StepResult::Failed(failure) => self.finish_step(Came::Answered(Err(failure)), None),
        };
        self.exchange(Yielded::Step(Box::new(result))).await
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
        let Some(running) = self.input.running_steps.clone().filter(|_| self.input.is_query) else {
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

    async fn submit(&mut self, requests: Vec<wit::Request>) -> Result<()> {
        self.submit_requests(requests)
    }

    async fn set_step_result(&mut self, value: Option<wit::Document>) -> Result<()> {
        self.store_step_result(convert::from_document(value))
    }
}

/// A speculative try is not listed, because it ends at once and may leave no trace.
fn list_try(input: &RunInput) -> Option<ProgressReporter> {
    let step = input.step.as_ref().filter(|_| !input.speculative)?;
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

    async fn pass_commands(&mut self, commands: Vec<wit::Command>, notes: Vec<wit::Note>) -> Result<wit::Instruction> {
        match self.section()? {
            Section::Function => {}
            Section::Step { .. } => bail!("`next` was called during a step"),
            Section::Stopping => return Ok(wit::Instruction::Stop),
        }
        let mask = self.shared.mask.as_deref();
        let mut commands: Vec<Command> = commands.into_iter().map(|it| convert::from_command(it, mask)).collect();
        convert::add_notes(&mut commands, notes, self.shared.argument_mask.as_ref()).map_err(|error| {
            Error::new(Stop::Workflow(kind::INVALID, format!("the key of a receive is not JSON: {error}")))
        })?;
        commands.iter().try_for_each(|command| self.check_size(command))?;
        self.sink.end();
        self.exchange(Yielded::Commands(commands)).await
    }

    fn require_first_edition(&self, import: &str) -> Result<()> {
        if self.shared.edition == Edition::E2026 { Ok(()) } else { Err(self.wrong_edition(import)) }
    }

    pub(super) fn section(&self) -> Result<Section> {
        let Some(workflow) = &self.workflow else {
            let text = format!(
                "{} is a workflow, which a query, `sprag invoke` and `sprag replay` cannot run; send it to a host, or \
                 use a scenario",
                self.input.event_type
            );
            return Err(Error::new(Stop::Workflow(kind::UNAVAILABLE, text)));
        };
        Ok(workflow.section)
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

    /// Suspends the guest until the worker has decided how it continues.
    async fn exchange(&mut self, yielded: Yielded) -> Result<wit::Instruction> {
        let Some(workflow) = &mut self.workflow else { bail!("no workflow is running") };
        let Protocol::Suspended(channels) = &mut workflow.protocol else { bail!("the workflow cannot be suspended") };
        workflow.drawn_words = 0;
        let report = Report {
            yielded,
            keepable_size: self.limiter.keepable_size(),
            reports_attention: workflow.reports_attention,
            has_drawn_bulk: workflow.has_drawn_bulk,
            has_drawn_hash_seed: workflow.has_drawn_hash_seed,
        };
        ensure!(channels.reports.send(report).is_ok(), "the workflow's turn has ended");
        let Some((directive, clock)) = channels.directives.recv().await else { bail!("the workflow's turn has ended") };
        Ok(match directive {
            Directive::Resume { moment, id, resolution } => {
                wit::Instruction::Resume(self.begin_resumption(moment, id, resolution, clock))
            }
            Directive::RunStep { input, now, id, key } => {
                self.begin_try(input, now, clock);
                wit::Instruction::RunStep(wit::StepTry { id, key })
            }
            Directive::Stop => {
                let at = workflow.at;
                self.begin_section(Section::Stopping, Arc::clone(&self.input), at, clock);
                self.sink.set_muted(true);
                wit::Instruction::Stop
            }
        })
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
            workflow.preview = moment.preview;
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
