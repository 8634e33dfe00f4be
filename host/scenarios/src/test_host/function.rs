//! An instance of a workflow's function that runs in the test's process.
//!
//! That process cannot undo a step's changes to memory, so an instance ends with its try, and the worker replays. The
//! process also has only one instance at a time. Before another one continues, it gets its earlier tasks again.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use sprag_core::{
    ids::Digest,
    outcome::{Failure, kind::OUTPUT_LIMIT},
    run::{End, UnitOfWork},
    time::Timestamp,
    workflow::{
        Command, Ending, ErrorDetails, FunctionError, Ledger, Operation, OperationId, Problem, Resolution, TaskEnd,
        WORKFLOW_SCOPE, kind,
    },
};
use sprag_macros::async_trait;
use sprag_runtime::{
    RunInput,
    workflow::{Moment, Response, Signal, StepResult, WorkflowFunction},
};

use super::{
    client::Client,
    effects,
    requests::{self, FunctionRequest},
    wire::{self, Message, Outcome, Reply, Run, Task, UndoTry},
};

/// The kind of a panic in Rust. The step is tried again, as after a component's trap.
const TRAP: &str = "trap";

pub(super) struct RelayedFunction {
    client: Arc<Client>,
    id: u64,
    /// The tasks that the function has got.
    history: Vec<Run>,
    ledger: Ledger,
    can_continue: bool,
}

impl RelayedFunction {
    pub(super) fn new(client: Arc<Client>) -> Self {
        static CREATED: AtomicU64 = AtomicU64::new(0);
        Self {
            client,
            id: CREATED.fetch_add(1, Ordering::Relaxed),
            history: Vec::new(),
            ledger: Ledger::default(),
            can_continue: true,
        }
    }

    /// Makes this the client's instance. The worker's own replays detect a function that responds differently.
    fn restore(&self) -> Result<(), End> {
        if self.client.pipe.live_instance() == Some(self.id) {
            return Ok(());
        }
        self.client.pipe.set_live_instance(None);
        for run in &self.history {
            if End::from(self.client.run(run).result) != End::Done {
                return Err(End::failed(kind::NONDETERMINISTIC, "the function has failed when it was replayed"));
            }
        }
        self.client.pipe.set_live_instance(Some(self.id));
        Ok(())
    }

    async fn run_function(&mut self, task: Task, moment: &Moment) -> Response {
        self.can_continue = false;
        self.restore().map_err(FunctionError::from)?;
        let commands = self.collect_response(task, moment)?;
        self.check_sizes(&commands)?;
        for command in &commands {
            if let Command::Open(_, Operation::Call(call)) = command {
                let created = self.client.create_destination(&call.entity).await;
                created.map_err(|problem| Failure::new(kind::UNAVAILABLE, problem.text))?;
            }
        }
        self.can_continue = true;
        Ok(commands)
    }

    /// Runs the task, and the further one that the ledger may ask for.
    fn collect_response(&mut self, task: Task, moment: &Moment) -> Response {
        let run = Run { task, at: moment.at.0, is_replay: moment.is_replay, workflows: Vec::new() };
        let Reply { result, is_raised, added_requests, requests, error, causes, .. } = self.client.run(&run);
        let wire::ErrorDetails { data, signal } = error.unwrap_or_default();
        check_done(
            result.into(),
            is_raised.then(|| ErrorDetails { data, signal, causes: causes.into_iter().collect() }),
        )?;
        self.history.push(Run { is_replay: true, ..run });
        if let Some(submitted) = requests {
            return Ok(requests::to_commands(submitted)?);
        }
        if added_requests.iter().any(FunctionRequest::ends_wait) {
            self.ledger.note_wait_end();
        }
        requests::to_commands(added_requests)?.into_iter().for_each(|command| self.ledger.add(command));
        match self.ledger.end_task() {
            TaskEnd::Respond(commands) => Ok(commands),
            TaskEnd::Invalid(text) => Err(Failure::new(kind::INVALID, text).into()),
            TaskEnd::Conclude => {
                let task = Task::Resume { id: WORKFLOW_SCOPE, outcome: Outcome::Returned(None), error_data: None };
                self.collect_response(task, moment)
            }
        }
    }

    fn check_sizes(&self, commands: &[Command]) -> Result<(), Failure> {
        let limit = self.client.options.lock().body_limit;
        let Some((subject, size)) = commands.iter().filter_map(Command::limited_body).find(|(_, size)| *size > limit)
        else {
            return Ok(());
        };
        Err(Failure::new(OUTPUT_LIMIT, format!("{subject} has {size} bytes; the limit is {limit} (limits.body)")))
    }

    async fn try_step(&self, task: Task, input: &RunInput, now: Timestamp) -> Result<Reply, End> {
        self.restore()?;
        Ok(self.client.run_with_progress(task, now, &input.endpoint).await)
    }

    async fn finish_step(&self, reply: Reply, input: &RunInput) -> StepResult {
        let repeated = if self.client.is_scenario {
            effects::repeat(reply.effects, input).await
        } else {
            Ok(UnitOfWork::default())
        };
        match (repeated, End::from(reply.result)) {
            (Ok(unit), End::Done) => StepResult::Returned { value: reply.value.map(Into::into), unit },
            (Ok(_), End::Failed { failure, retry_after }) if failure.kind == TRAP && !reply.is_raised => {
                StepResult::Error { text: format!("{TRAP}: {}", failure.text), retry_after }
            }
            (Err(end), _) | (Ok(_), end) => to_step_failure(end, reply.error.and_then(|error| error.data)),
        }
    }
}

fn check_done(end: End, raised: Option<ErrorDetails>) -> Result<(), FunctionError> {
    match end {
        End::Done => Ok(()),
        End::Discard { .. } | End::Handoff { .. } => {
            Err(Failure::new(kind::INVALID, "a workflow's `handle` must return `done` or a failure").into())
        }
        end => Err(FunctionError { raised, ..end.into() }),
    }
}

fn to_step_failure(end: End, data: Option<String>) -> StepResult {
    match end {
        End::Transient { text, retry_after } => StepResult::Error { text, retry_after },
        End::Failed { failure, .. } => StepResult::Failed(Problem { data, ..failure.into() }),
        End::DeadLetter { reason, text } => StepResult::Failed(Problem { kind: reason, text, data }),
        End::Done | End::Discard { .. } | End::Handoff { .. } => {
            StepResult::Failed(Failure::new(kind::INVALID, "a step must return a value or fail").into())
        }
    }
}

#[async_trait]
impl WorkflowFunction for RelayedFunction {
    async fn start(&mut self, moment: Moment, seed: [u8; 32]) -> Response {
        let message = Message::new(&moment.input.message, moment.input.event_type.clone());
        let commands = self.run_function(Task::Start { message, seed: Digest(seed).to_string() }, &moment).await?;
        // A start message that is discarded at once leaves the previous workflow in place.
        if !matches!(commands.last(), Some(Command::End(Ending::Discarded(_)))) {
            self.client.note_start(&moment.input);
        }
        Ok(commands)
    }

    async fn resume(&mut self, moment: Moment, id: OperationId, resolution: Resolution<Signal>) -> Response {
        self.ledger.note_outcome(id, &resolution);
        let error_data = if let Resolution::Failed(problem) = &resolution { problem.data.clone() } else { None };
        let outcome = match resolution {
            Resolution::Returned(value) => Outcome::Returned(value.map(Into::into)),
            Resolution::Received(signal) => Outcome::Received(Message::new(&signal.message, signal.event_type)),
            Resolution::Elapsed => Outcome::Elapsed,
            Resolution::Failed(problem) => Outcome::Failed(problem.into()),
            Resolution::Cancelled(reason) => Outcome::Cancelled(reason),
        };
        self.run_function(Task::Resume { id, outcome, error_data }, &moment).await
    }

    async fn run_step(&mut self, input: RunInput, now: Timestamp, id: OperationId, key: String) -> StepResult {
        self.can_continue = false;
        let name = input.step().map(|step| step.name.clone()).unwrap_or_default();
        let workflow = input.session.as_ref().and_then(|it| self.client.find_workflow(it, &input.event_type));
        let attempt = input.attempt;
        let result = input.step().and_then(|step| step.undone_result.clone());
        let undo = result.map(|value| UndoTry { value: value.map(Into::into) });
        let task = |crashes| Task::RunStep {
            id,
            key: key.clone(),
            name: name.clone(),
            attempt,
            workflow,
            crashes,
            undo: undo.clone(),
        };
        let crashes = attempt == 1 && self.client.options.lock().crash_steps;
        if crashes && let Err(end) = self.try_step(task(true), &input, now).await {
            return to_step_failure(end, None);
        }
        match self.try_step(task(false), &input, now).await {
            Ok(reply) => self.finish_step(reply, &input).await,
            Err(end) => to_step_failure(end, None),
        }
    }

    fn can_continue(&self) -> bool {
        self.can_continue
    }

    fn park(&mut self) -> bool {
        true
    }

    async fn close(self: Box<Self>) {}
}
