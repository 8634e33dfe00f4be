//! Connects the model's function to the host, as an SDK would.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sprag_core::{
    outcome::Failure,
    workflow::{self, Ending, ErrorDetails, OperationId, Workflow},
};
use sprag_model::{
    case::{self, BROKEN, GROUP, Id, Millis, OTHER, Operation, ProgramId},
    edition2027::protocol,
    function::{self, Error, Reply, Runtime, Scope},
};

use super::{Model, session::Session};
use crate::{
    fake_workflow::{Context, Pending, Raised, document, returned, text_of},
    world::SOURCE,
};

/// The body of a start message, a call or a restart.
#[derive(Serialize, Deserialize)]
pub(super) struct Input {
    pub(super) program: ProgramId,
    pub(super) observations: Observations,
}

/// A function ends with these as its status, so the checks see only those of the instance that has committed.
#[derive(Default, Serialize, Deserialize)]
pub(super) struct Observations {
    pub(super) clocks: BTreeMap<Id, Millis>,
    pub(super) edits: BTreeSet<Id>,
    pub(super) received: BTreeMap<Id, Id>,
    /// Only in edition 2027.
    pub(super) replies: BTreeMap<ProgramId, Vec<(Id, protocol::Reply)>>,
}

impl Observations {
    pub(super) fn of(workflow: &Workflow) -> Self {
        let parse = |status| serde_json::from_str(&text_of(status)).expect("the function has set it");
        workflow.status.as_ref().map(parse).unwrap_or_default()
    }
}

impl Input {
    pub(super) fn start(program: ProgramId) -> String {
        json!(Self { program, observations: Observations::default() }).to_string()
    }
}

struct HostRuntime<'a> {
    scenario: &'a Model,
    session: &'a Session,
    context: &'a Context,
    observations: Mutex<Observations>,
    operation_ids: Mutex<BTreeMap<Id, OperationId>>,
}

pub(super) async fn run(scenario: &Model, context: &Context) -> Result<Ending, Raised> {
    let input: Input = serde_json::from_str(&context.body).expect("the body is an input");
    let session = scenario.plan.session(&context.session);
    let program = &session.case.programs[input.program];
    let observations = Mutex::new(input.observations);
    let runtime = HostRuntime { scenario, session, context, observations, operation_ids: Mutex::default() };
    let result = function::run(&runtime, &program.body).await;
    context.set_status(&json!(*runtime.observations.lock()).to_string());
    let value = result.map_err(|error| runtime.raise(error))?;
    let Some(next) = program.restart else { return Ok(returned(&value.to_string())) };
    session.record.lock().timing.restarted_by.insert(input.program, scenario.elapsed());
    let input = Input { program: next, observations: runtime.observations.into_inner() };
    Ok(Ending::Restarted(Some(document(&json!(input).to_string()))))
}

impl HostRuntime<'_> {
    fn raise(&self, error: Error) -> Raised {
        match error {
            Error::Cancelled => Raised::Cancelled,
            Error::MissingMember => Raised::Failed(Failure::new(BROKEN, "the signal has no group")),
            Error::Failed(failure) => {
                self.context.describe_error(ErrorDetails { data: Some(failure.details.to_string()), signal: None });
                Raised::Failed(Failure::new(failure.kind.as_str(), failure.text))
            }
            Error::InvalidSignal(receive) => {
                let signal = Some(self.operation_ids.lock()[&receive]);
                self.context.describe_error(ErrorDetails { data: None, signal });
                Raised::DeadLetter("the signal is not JSON".to_owned())
            }
        }
    }

    fn open_on_host(&self, operation: &Operation) -> Pending {
        let converted = convert(self.session, operation);
        match operation {
            Operation::Step(step) => self.context.open_capturing(converted, json!(step).to_string()),
            _ => self.context.open(converted),
        }
    }

    async fn reply(&self, id: Id, is_receive: bool, pending: Pending) -> Reply {
        match pending.await {
            Ok(None) => Ok(Value::Null.to_string()),
            Ok(Some(text)) => {
                if is_receive {
                    let signal = self.session.case.signals().find(|signal| signal.body() == text);
                    self.observations.lock().received.insert(id, signal.expect("the signal was sent").id);
                }
                Ok(text)
            }
            Err(Raised::Cancelled) => Err(Error::Cancelled),
            Err(Raised::Failed(failure)) => {
                let data = self.context.error_data();
                let details = data.map_or(Value::Null, |data| data.parse().expect("an error's data is JSON"));
                Err(Error::Failed(case::Failure { kind: failure.kind, text: failure.text, details }))
            }
            Err(other) => panic!("an operation cannot raise {other:?}"),
        }
    }
}

impl Runtime for HostRuntime<'_> {
    fn open(&self, operation: &Operation, _scope: Scope) -> BoxFuture<'_, Reply> {
        let id = operation.id();
        self.observations.lock().clocks.insert(id, self.context.now().0 - self.scenario.began.0);
        if !self.context.is_replay() {
            self.session.record.lock().timing.opened_by.insert(id, self.scenario.elapsed());
        }
        let pending = self.open_on_host(operation);
        self.operation_ids.lock().insert(id, pending.id);
        Box::pin(self.reply(id, matches!(operation, Operation::Receive(_)), pending))
    }

    fn has_edit(&self, id: Id) -> bool {
        let is_new = self.context.version == 2;
        self.observations.lock().edits.extend(is_new.then_some(id));
        is_new
    }
}

pub(super) fn duration(millis: Millis) -> Duration {
    Duration::from_millis(millis.unsigned_abs())
}

pub(super) fn convert(session: &Session, operation: &Operation) -> workflow::Operation {
    match operation {
        Operation::Step(step) => workflow::Operation::Step {
            limits: Default::default(),
            name: step.name.clone(),
            give_up_after: None,
            is_cancellable: step.is_cancellable,
            arguments: step.has_arguments.then(|| step.id.to_string()),
        },
        Operation::Sleep { delay, .. } => workflow::Operation::Sleep(duration(*delay)),
        Operation::Receive(receive) => workflow::Operation::Receive {
            event_types: receive.event_types.iter().map(|name| (*name).into()).collect(),
            timeout: receive.timeout.map(duration),
            key: receive.key.map(|group| json!({ GROUP: group })),
        },
        Operation::Call(call) => workflow::Operation::Call(workflow::Call {
            entity: SOURCE.to_owned(),
            event_type: OTHER.into(),
            session: Some(session.child_id(call).as_str().into()),
            input: Some(document(&Input::start(call.program))),
            is_cancellable: call.is_cancellable,
            arguments: None,
        }),
    }
}
