//! One instance of a program's function, which is polled once for each outcome.

use std::{
    mem::take,
    sync::{Arc, Weak},
    task::{self, Poll, Waker},
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sprag_core::{
    run::End,
    time::Timestamp,
    workflow::{Command, Ending, ErrorDetails, Operation, OperationId, Resolution, Settings, WORKFLOW_SCOPE},
};
use sprag_macros::async_trait;
use sprag_runtime::{
    PendingRequest, RunInput,
    workflow::{FunctionCheckpoint, FunctionError, Moment, Response, Signal, StepResult, WorkflowFunction},
};

use super::{Context, Program, Raised, Seen, StepTry, Thrown, body_of, undone_result};

pub(super) struct FakeFunction {
    program: Arc<dyn Program>,
    context: Context,
    /// `None` before the start and after the end.
    future: Option<BoxFuture<'static, Result<Ending, Raised>>>,
    seen: Vec<Seen>,
    was_try_local: bool,
    /// The highest id before the last response.
    last_earlier_id: OperationId,
    checkpoints: Vec<Weak<FakeCheckpoint>>,
}

impl FakeFunction {
    pub(super) fn new(program: Arc<dyn Program>, version: u8) -> Self {
        Self {
            context: Context { version, setting: program.setting(), ..Context::default() },
            program,
            future: None,
            seen: Vec::new(),
            was_try_local: false,
            last_earlier_id: WORKFLOW_SCOPE,
            checkpoints: Vec::new(),
        }
    }

    fn operation(&self, id: OperationId) -> Operation {
        if id == WORKFLOW_SCOPE {
            return Operation::Scope { timeout: None };
        }
        self.context.exchange.lock().operations.get(&id).cloned().expect("the function has opened it")
    }

    fn advance(&mut self, seen: Seen, is_replay: bool) -> Response {
        if is_replay && let Some(failure) = self.program.exceeded_limit(&self.context) {
            self.future = None;
            return Err(failure.into());
        }
        self.context.exchange.lock().clock = seen.at;
        self.context.exchange.lock().is_replay = is_replay;
        self.seen.push(seen);
        self.program.observe(&self.context, &self.seen, is_replay);
        self.last_earlier_id = self.context.exchange.lock().last_id();
        let future = self.future.as_mut().expect("the host continues only a live instance");
        let polled = future.as_mut().poll(&mut task::Context::from_waker(Waker::noop()));
        let mut commands = take(&mut self.context.exchange.lock().commands);
        let Poll::Ready(result) = polled else { return Ok(commands) };
        self.future = None;
        let failed = |end: End, details| FunctionError { raised: Some(details), ..end.into() };
        let refusal = |text| End::DeadLetter { reason: "refused".into(), text };
        let ending = match result {
            Ok(ending) => ending,
            Err(Raised::Cancelled) => Ending::Cancelled,
            Err(Raised::Failed(Thrown { failure, causes })) => {
                let details = ErrorDetails { causes, ..ErrorDetails::default() };
                return Err(failed(End::Failed { failure, retry_after: None }, details));
            }
            Err(Raised::DeadLetter(text)) => return Err(failed(refusal(text), ErrorDetails::default())),
            Err(Raised::InvalidSignal(id)) => {
                let details = ErrorDetails { signal: Some(id), ..ErrorDetails::default() };
                return Err(failed(refusal("it is not JSON".to_owned()), details));
            }
        };
        commands.push(Command::End(ending));
        Ok(commands)
    }
}

/// A future cannot be copied, and a step needs only what the function has seen and captured.
struct FakeCheckpoint {
    program: Arc<dyn Program>,
    context: Context,
    seen: Vec<Seen>,
    last_earlier_id: OperationId,
}

#[async_trait]
impl FunctionCheckpoint for FakeCheckpoint {
    async fn copy(&self, _input: Arc<RunInput>) -> Result<Box<dyn WorkflowFunction>, FunctionError> {
        Ok(Box::new(FakeFunction {
            context: self.context.clone(),
            seen: self.seen.clone(),
            last_earlier_id: self.last_earlier_id,
            ..FakeFunction::new(Arc::clone(&self.program), self.context.version)
        }))
    }
}

#[async_trait]
impl WorkflowFunction for FakeFunction {
    async fn start(&mut self, moment: Moment, _seed: [u8; 32]) -> Response {
        self.context.session = moment.input.session.as_ref().expect("a workflow has a session").to_string();
        self.context.event_type = moment.input.event_type.to_string();
        self.context.body = body_of(&moment.input);
        let program = Arc::clone(&self.program);
        let context = self.context.clone();
        self.future = Some(Box::pin(async move { context.finish(program.function(context.clone()).await).await }));
        let resolution = Resolution::Received(self.context.body.clone());
        self.advance(Seen { operation: "start".to_owned(), at: moment.at, resolution }, moment.is_replay)
    }

    async fn resume(&mut self, moment: Moment, id: OperationId, resolution: Resolution<Signal>) -> Response {
        let resolution = match resolution {
            Resolution::Returned(value) => Resolution::Returned(value),
            Resolution::Received(signal) => Resolution::Received(body_of(&signal)),
            Resolution::Elapsed => Resolution::Elapsed,
            Resolution::Failed(failure) => Resolution::Failed(failure),
            Resolution::Cancelled(reason) => Resolution::Cancelled(reason),
        };
        self.context.exchange.lock().open.remove(&id);
        self.context.exchange.lock().resolutions.insert(id, resolution.clone());
        let operation = self.operation(id).name();
        self.advance(Seen { operation, at: moment.at, resolution }, moment.is_replay)
    }

    async fn run_step(&mut self, input: RunInput, _now: Timestamp, id: OperationId, key: String) -> StepResult {
        let name = match (self.operation(id), undone_result(&input).is_some()) {
            (Operation::Step { name, .. }, false) => name,
            (Operation::Step { name, .. }, true) => format!("undo {name}"),
            (Operation::Call(_), true) => "undo call".to_owned(),
            (operation, _) => panic!("{operation:?} has no code to run"),
        };
        assert!(id > self.last_earlier_id, "the instance has continued since it opened the step {name}");
        self.was_try_local = self.program.is_local(&self.context, &name);
        // An instance ends with a try that is aborted.
        let future = self.future.take();
        if !self.was_try_local {
            let request = PendingRequest { input: &input, reads: &[], is_repeatable: true };
            assert!(input.state.may_send_request(&request).await, "a request without reads needs no lock");
        }
        let step = StepTry { context: self.context.clone(), name, id, key, input, seen: self.seen.clone() };
        let program = Arc::clone(&self.program);
        let result = program.step(step).await;
        if !(matches!(result, StepResult::Returned { .. }) && program.replays_after_steps(&self.context)) {
            self.future = future;
        }
        result
    }

    async fn checkpoint(&mut self) -> Result<Option<Arc<dyn FunctionCheckpoint>>, FunctionError> {
        self.checkpoints.retain(|checkpoint| checkpoint.strong_count() > 0);
        let has_room = self.checkpoints.len() < self.program.max_checkpoints();
        if !has_room || !self.can_continue() || self.program.replays_after_steps(&self.context) {
            return Ok(None);
        }
        let exchange = Arc::new(Mutex::new(self.context.exchange.lock().clone()));
        let checkpoint = Arc::new(FakeCheckpoint {
            program: Arc::clone(&self.program),
            context: Context { exchange, ..self.context.clone() },
            seen: self.seen.clone(),
            last_earlier_id: self.last_earlier_id,
        });
        self.checkpoints.push(Arc::downgrade(&checkpoint));
        Ok(Some(checkpoint))
    }

    fn settings(&self) -> Settings {
        self.context.settings()
    }

    fn load_id(&self) -> usize {
        self.context.setting.map_or(0, usize::from)
    }

    fn was_try_local(&self) -> bool {
        self.was_try_local
    }

    fn can_continue(&self) -> bool {
        self.future.is_some()
    }

    fn park(&mut self) -> bool {
        true
    }

    async fn close(self: Box<Self>) {}
}
