//! Connects the model's function to the host, as the runtime would.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use sprag_core::{
    outcome::Failure,
    workflow::{self, Command, Ending, Membership, OperationId, Resolution, WORKFLOW_SCOPE, Workflow},
};
use sprag_model::{
    case::{GROUP, Id, Millis, OTHER, Operation, ProgramId},
    function::{Error, Function},
    protocol::{self, Reply, Request, WORKFLOW},
};

use super::{Model, session::Session, steps::Code};
use crate::{
    fake_workflow::{Context, Raised, document, returned, text_of},
    world::SOURCE,
};

/// An occurrence.
pub(super) const TIMED_OUT_SCOPE: &str = "timed-out scope";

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
    pub(super) replies: BTreeMap<ProgramId, Vec<(Id, Reply)>>,
    /// The operations that were opened before a `dropUndos`, which may have forgotten their undos.
    pub(super) before_drop: BTreeSet<Id>,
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

struct Bridge<'a> {
    scenario: &'a Model,
    session: &'a Session,
    context: &'a Context,
    observations: &'a Mutex<Observations>,
    /// The host's id for each of the model's.
    ids: BTreeMap<Id, OperationId>,
    scopes: Vec<Id>,
}

/// Every response sets the status, so the checks also see the committed replies of a function that fails.
pub(super) async fn run(scenario: &Model, context: &Context) -> Result<Ending, Raised> {
    let input: Input = serde_json::from_str(&context.body).expect("the body is an input");
    let session = scenario.plan.session(&context.session);
    let program = &session.case.programs[input.program];
    let observations = &Mutex::new(input.observations);
    let ids = [(WORKFLOW, WORKFLOW_SCOPE)].into();
    let mut bridge = Bridge { scenario, session, context, observations, ids, scopes: Vec::new() };
    let mut function = Function::start(&program.body, session.join, |id| {
        let is_new = context.version == 2;
        observations.lock().edits.extend(is_new.then_some(id));
        is_new
    });
    let ending = loop {
        function.take_requests().into_iter().for_each(|request| bridge.submit(request));
        context.set_status(&json!(*observations.lock()).to_string());
        if let Some(ending) = function.ending() {
            break ending;
        }
        let (id, reply) = bridge.next_reply().await?;
        if function.resume(id, reply.clone()) {
            observations.lock().replies.entry(input.program).or_default().push((id, reply));
        }
    };
    match (ending, program.restart) {
        (Ok(value), None) => Ok(returned(&value.to_string())),
        (Ok(_), Some(next)) => {
            session.record.lock().timing.restarted_by.insert(input.program, scenario.elapsed());
            let input = json!({ "program": next, "observations": *observations.lock() });
            Ok(Ending::Restarted(Some(document(&input.to_string()))))
        }
        (Err(Error::Cancelled), _) => Err(Raised::Cancelled),
        (Err(error), _) => {
            session.record.lock().edits_at_failure.insert(input.program, observations.lock().edits.clone());
            Err(Raised::Failed(Failure::new(error.kind(), "the function has not caught it").into()))
        }
    }
}

impl Bridge<'_> {
    fn submit(&mut self, request: Request) {
        if !self.context.is_replay() {
            self.scenario.trace.log("function", format_args!("{}: {}", self.context.session, describe(&request)));
        }
        match request {
            Request::Open(operation, membership) => {
                let id = self.open(operation.id(), convert(self.session, &operation), membership);
                if operation.undo().is_some() {
                    self.context.submit(Command::DeclareUndo(id));
                }
                match operation {
                    Operation::Step(step) => self.context.set_captured(id, json!(Code::Step(step)).to_string()),
                    Operation::Call(call) => self.context.set_captured(id, json!(Code::Call(call.undo)).to_string()),
                    Operation::Sleep { .. } | Operation::Receive(_) => {}
                }
            }
            Request::OpenScope { id, membership, timeout } => {
                self.open(id, workflow::Operation::Scope { timeout: timeout.map(duration) }, membership);
                self.scopes.push(id);
            }
            Request::Close { id, has_failed } => self.context.submit(Command::Close { id: self.ids[&id], has_failed }),
            Request::Cancel(id) => self.context.submit(Command::Cancel(self.ids[&id])),
            Request::Drop(id) => self.context.submit(Command::Abandon(self.ids[&id])),
            Request::UndoScope(id) => self.context.submit(Command::UndoScope(self.ids[&id])),
            Request::DropUndos(id) => {
                self.observations.lock().before_drop.extend(self.ids.keys());
                self.context.submit(Command::DropUndos(self.ids[&id]));
            }
        }
    }

    fn open(&mut self, id: Id, operation: workflow::Operation, membership: protocol::Membership) -> OperationId {
        self.observations.lock().clocks.insert(id, self.context.now().0 - self.scenario.began.0);
        if !self.context.is_replay() {
            self.session.record.lock().timing.opened_by.insert(id, self.scenario.elapsed());
        }
        let membership = Membership { scope: self.ids[&membership.scope], is_shielded: !membership.is_cancellable };
        let host_id = self.context.open_member(operation, membership);
        self.ids.insert(id, host_id);
        host_id
    }

    async fn next_reply(&self) -> Result<(Id, Reply), Raised> {
        let (host_id, resolution) = self.context.next_outcome().await;
        let (&id, _) = self.ids.iter().find(|(_, other)| **other == host_id).expect("the function has opened it");
        let parse = |text: &str| text.parse::<Value>().expect("results and valid signals are JSON");
        let reply = match resolution {
            Resolution::Returned(value) => Reply::Value(value.map_or(Value::Null, |value| parse(&text_of(&value)))),
            Resolution::Received(body) => {
                let signal = self.session.case.signals().find(|signal| signal.body() == body);
                let signal = signal.expect("the signal was sent");
                if !signal.is_json {
                    return Err(Raised::InvalidSignal(host_id));
                }
                self.observations.lock().received.insert(id, signal.id);
                Reply::Value(parse(&body))
            }
            Resolution::Elapsed => Reply::Elapsed,
            Resolution::Failed(problem) => Reply::Failed(problem.kind),
            Resolution::Cancelled(_) => Reply::Cancelled,
        };
        if reply == Reply::Elapsed && self.scopes.contains(&id) {
            self.scenario.trace.count(TIMED_OUT_SCOPE);
        }
        if reply.is_error() && !self.context.is_replay() {
            self.session.record.lock().facts.raised_at.insert(id, self.scenario.elapsed());
        }
        Ok((id, reply))
    }
}

fn describe(request: &Request) -> String {
    match request {
        Request::Open(Operation::Step(step), membership) => {
            format!("opens {} {:?} in {membership:?}", step.id, step.name)
        }
        Request::Open(operation, membership) => format!("opens {operation:?} in {membership:?}"),
        other => format!("{other:?}"),
    }
}

fn duration(millis: Millis) -> Duration {
    Duration::from_millis(millis.unsigned_abs())
}

fn convert(session: &Session, operation: &Operation) -> workflow::Operation {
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
