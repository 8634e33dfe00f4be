//! The code of the generated steps. Each writes state and publishes a message, and most call the provider first.

use std::{sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};
use sprag_core::workflow::{Ending, Problem};
use sprag_macros::async_trait;
use sprag_model::case::{BROKEN, LOCAL_STEP, STUCK, Step};
use sprag_runtime::workflow::StepResult;
use tokio::time::sleep;

use super::{
    Model, function,
    plan::Deployment,
    session::{Session, is_child},
};
use crate::{
    fake_workflow::{Context, Program, Raised, Seen, StepTry, document, effects, undone_result},
    simulation::{faults::Process, random::millis},
};

/// The endpoint's `host_ended_limit`.
const FATAL_REQUESTS: u32 = 3;

/// What a function captures for the tries of an operation and of its undo.
#[derive(Serialize, Deserialize)]
pub(super) enum Code {
    Step(Step),
    /// With the call's undo.
    Call(Option<Box<Step>>),
}

/// The step or the undo that a try runs. An undo must get the result of its operation.
fn find_step(tried: &StepTry) -> Step {
    let code = serde_json::from_str(&tried.context.captured(tried.id)).expect("it has captured code");
    let undo = match (code, undone_result(&tried.input)) {
        (Code::Step(step), None) => return step,
        (Code::Step(step), Some(result)) => {
            assert_eq!(result, step.id.to_string(), "the undo of {} gets another result", step.name);
            step.undo
        }
        (Code::Call(undo), result) => {
            assert!(result.is_some_and(|result| !result.is_empty()), "the undo of a call gets no result");
            undo
        }
    };
    *undo.expect("the operation has declared an undo")
}

/// The handler of one process.
pub(super) struct Generated {
    pub(super) scenario: Arc<Model>,
    pub(super) process: Arc<Process>,
}

impl Generated {
    fn request(&self, session: &Session, step: &Step, tried: &StepTry) {
        let Model { deployment, trace, .. } = &*self.scenario;
        let mut record = session.record.lock();
        record.provider.request(step.id, &tried.key);
        record.facts.requested_at.entry(step.id).or_insert(self.scenario.elapsed());
        trace.log(
            &self.process.name,
            format_args!("{} requests {} with {}", step.name, session.label(step.id), tried.key),
        );
        if session.interrupted_request == Some(record.provider.requests.len()) {
            *deployment.lock() = if tried.context.version == 1 { Deployment::New } else { Deployment::Old };
            trace.log(&self.process.name, "FAULT crash, and the other version is deployed");
        } else if session.has_fatal_child && is_child(&tried.context.session) && record.fatal_requests < FATAL_REQUESTS
        {
            record.fatal_requests += 1;
            trace.log(&self.process.name, "FAULT crash in a child's step");
        } else {
            return;
        }
        self.process.kill(Duration::from_millis(50));
    }
}

#[async_trait]
impl Program for Generated {
    async fn function(&self, context: Context) -> Result<Ending, Raised> {
        function::run(&self.scenario, &context).await
    }

    async fn step(&self, tried: StepTry) -> StepResult {
        let step = find_step(&tried);
        let session = self.scenario.plan.session(&tried.context.session);
        self.process.hang_if_crashed().await;
        if step.id % 4 == 1 {
            // As it would to read the input of its request.
            tried.input.state.wait_for_turn().await;
            self.process.hang_if_crashed().await;
        }
        if step.has_request {
            self.request(session, &step, &tried);
            sleep(millis(&[(3, 10), (3, 300), (1, 3_000)])).await;
        }
        if step.id.is_multiple_of(3) {
            // As it would before reading state.
            tried.input.state.wait_for_turn().await;
        }
        self.process.wait_until_running().await;
        if step.is_flaky && tried.input.attempt == 1 {
            return StepResult::Error { text: "the first try fails".to_owned(), retry_after: None };
        }
        let provider = &mut session.record.lock().provider;
        let is_repaired = |kind: &str| match kind {
            BROKEN => provider.is_repaired,
            STUCK => provider.are_undos_repaired,
            _ => false,
        };
        if let Some(failure) = step.error().filter(|failure| !is_repaired(&failure.kind)) {
            provider.refusals.insert(step.id);
            let data = Some(failure.details.to_string());
            return StepResult::Failed(Problem { kind: failure.kind, text: failure.text, data });
        }
        let unit = effects(&tried.input, &session.label(step.id));
        StepResult::Returned { value: Some(document(&step.id.to_string())), unit }
    }

    fn is_local(&self, _context: &Context, name: &str) -> bool {
        name.contains(LOCAL_STEP)
    }

    fn observe(&self, context: &Context, seen: &[Seen], is_replay: bool) {
        let Some(Seen { operation, at, resolution }) = seen.last().filter(|_| !is_replay) else { return };
        let Context { event_type, session, version, .. } = context;
        let clock = at.0 - self.scenario.began.0;
        let text = format!("{event_type} in {session}, version {version}, at {clock} ms: {operation}: {resolution:?}");
        self.scenario.trace.log(&self.process.name, text);
    }

    fn replays_after_steps(&self, context: &Context) -> bool {
        self.scenario.plan.session(&context.session).replays_after_steps
    }
}
