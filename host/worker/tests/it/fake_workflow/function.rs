//! One instance of a program's function, which is polled once for each outcome.

use std::{
    collections::BTreeSet,
    mem::take,
    sync::Arc,
    task::{self, Poll, Waker},
};

use futures_util::future::BoxFuture;
use sprag_core::{
    run::End,
    time::Timestamp,
    workflow::{Attention, Command, Ending, Operation, OperationId, Preview, Resolution, Settings},
};
use sprag_macros::async_trait;
use sprag_runtime::{
    RunInput,
    workflow::{FunctionError, Moment, Response, Signal, StepResult, WorkflowFunction},
};

use super::{Context, Program, Raised, Seen, StepTry, body_of};

pub(super) struct FakeFunction {
    program: Arc<dyn Program>,
    context: Context,
    /// `None` before the start and after the end.
    future: Option<BoxFuture<'static, Result<Ending, Raised>>>,
    seen: Vec<Seen>,
    was_try_local: bool,
    /// The operations that the host knows to be idle.
    idle: BTreeSet<OperationId>,
    /// The lowest id that the last response can have opened.
    first_new_id: usize,
}

impl FakeFunction {
    pub(super) fn new(program: Arc<dyn Program>, version: u8) -> Self {
        Self {
            context: Context { version, setting: program.setting(), ..Context::default() },
            program,
            future: None,
            seen: Vec::new(),
            was_try_local: false,
            idle: BTreeSet::new(),
            first_new_id: 0,
        }
    }

    fn operation(&self, id: OperationId) -> Operation {
        self.context.exchange.lock().operations.get(id as usize).cloned().expect("the function has opened it")
    }

    fn poll(&mut self) -> Poll<Result<Ending, Raised>> {
        self.context.exchange.lock().awaited.clear();
        let future = self.future.as_mut().expect("the host continues only a live instance");
        future.as_mut().poll(&mut task::Context::from_waker(Waker::noop()))
    }

    fn attention_changes(&mut self) -> Vec<Command> {
        // The poll that decides a race can also reach its losers. A second one reaches only the awaited operations.
        assert!(self.poll().is_pending(), "a function continues only with an outcome");
        let exchange = self.context.exchange.lock();
        let idle = &exchange.open - &exchange.awaited;
        let attention = |id: OperationId| match exchange.operations[id as usize] {
            // Unlike an idle one, a contingent receive can time out while signals of other types are kept.
            Operation::Receive { timeout: None, .. } if self.program.is_contingent(id) => Attention::Contingent,
            _ => Attention::Idle,
        };
        let mut changes = Vec::from_iter(idle.difference(&self.idle).map(|id| Command::Attend(*id, attention(*id))));
        changes.extend(self.idle.intersection(&exchange.awaited).map(|id| Command::Attend(*id, Attention::Awaited)));
        self.idle = idle;
        changes
    }

    fn advance(&mut self, seen: Seen, is_replay: bool) -> Response {
        self.context.exchange.lock().clock = seen.at;
        self.context.exchange.lock().is_replay = is_replay;
        self.seen.push(seen);
        self.program.observe(&self.context, &self.seen, is_replay);
        self.first_new_id = self.context.exchange.lock().operations.len();
        let polled = self.poll();
        let mut commands = take(&mut self.context.exchange.lock().commands);
        let Poll::Ready(result) = polled else {
            if self.program.reports_attention() {
                commands.extend(self.attention_changes());
            }
            return Ok(commands);
        };
        self.future = None;
        let raised = Some(take(&mut self.context.exchange.lock().error_details));
        let failed = |end| FunctionError { end, log_tail: None, raised };
        let ending = match result {
            Ok(ending) => ending,
            Err(Raised::Cancelled) => Ending::Cancelled,
            Err(Raised::Failed(failure)) => return Err(failed(End::Failed { failure, retry_after: None })),
            Err(Raised::DeadLetter(text)) => return Err(failed(End::DeadLetter { reason: "refused".into(), text })),
        };
        commands.push(Command::End(ending));
        Ok(commands)
    }
}

#[async_trait]
impl WorkflowFunction for FakeFunction {
    async fn start(&mut self, moment: Moment, _seed: [u8; 32]) -> Response {
        self.context.session = moment.input.session.as_ref().expect("a workflow has a session").to_string();
        self.context.event_type = moment.input.event_type.to_string();
        self.context.body = body_of(&moment.input);
        if self.program.has_scopes() {
            // The workflow's own scope has the id 0, and is never opened.
            self.context.exchange.lock().operations.push(Operation::Scope { timeout: None });
        }
        let program = Arc::clone(&self.program);
        let context = self.context.clone();
        self.future = Some(Box::pin(async move { program.function(context).await }));
        let resolution = Resolution::Received(self.context.body.clone());
        self.advance(Seen { operation: "start".to_owned(), at: moment.at, resolution }, moment.is_replay)
    }

    async fn resume(&mut self, moment: Moment, id: OperationId, resolution: Resolution<Signal>) -> Response {
        if let Some(preview) = moment.preview {
            self.future = None;
            return Ok(if preview == Preview::Alone { vec![Command::Attend(id, Attention::Idle)] } else { Vec::new() });
        }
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
        let mut commands = self.advance(Seen { operation, at: moment.at, resolution }, moment.is_replay)?;
        let is_unawaited = matches!(self.context.exchange.lock().resolutions.get(&id), Some(Resolution::Failed(_)));
        if is_unawaited {
            commands.insert(0, Command::Abandon(id));
        }
        Ok(commands)
    }

    async fn run_step(&mut self, input: RunInput, _now: Timestamp, id: OperationId, key: String) -> StepResult {
        let Operation::Step { name, .. } = self.operation(id) else { panic!("operation {id} is not a step") };
        let is_new = id as usize >= self.first_new_id;
        assert!(is_new || !self.program.has_scopes(), "the instance has continued since it opened the step {name}");
        self.was_try_local = self.program.is_local(&self.context, &name);
        if input.speculative && !self.was_try_local {
            self.program.observe_abort();
            self.future = None;
            return StepResult::Error { text: "aborted".to_owned(), retry_after: None };
        }
        let step = StepTry { context: self.context.clone(), name, id, key, input, seen: self.seen.clone() };
        let program = Arc::clone(&self.program);
        let result = program.step(step).await;
        if matches!(result, StepResult::Returned { .. }) && program.replays_after_steps(&self.context) {
            self.future = None;
        }
        result
    }

    fn reports_attention(&self) -> bool {
        self.program.reports_attention() || self.program.has_scopes()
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
