//! Workflows in the [`TestHost`]: what a test sees of them, and how messages and answers reach them.

use std::cell::RefCell;
use std::rc::Rc;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use super::workflow_record::{Answer, Arrival, Cancellation, Delivery, Record};
use super::{RunResult, TestHost};
use crate::bindings::sprag::handler::workflow::{self as wit, Operation, Outcome};
use crate::workflow::{CANCEL_WORKFLOW, Document, Error, Phase, Problem, Progress, to_document};
use crate::{Failure, Message, Success};

pub(super) type Stub = Rc<RefCell<dyn FnMut(&Call) -> CallResult>>;

/// A call that a workflow has sent.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct Call {
    /// The callee's queue, topic or subscription.
    pub entity: String,
    /// The type of the message.
    pub event_type: String,
    /// The callee's session.
    pub session_id: Option<String>,
    /// The body of the message.
    pub input: Document,
    /// Whether a cancellation was passed on to the callee.
    pub is_cancelled: bool,
    is_cancellable: bool,
    is_answered: bool,
    record: usize,
}

/// The answer to a [`Call`].
#[derive(Debug, Clone)]
pub struct CallResult {
    outcome: Option<Outcome>,
    data: Option<String>,
}

impl CallResult {
    /// A JSON reply, or no reply for `&()`. Panics if JSON cannot hold the value.
    pub fn json(value: &impl Serialize) -> Self {
        Self::new(Some(Outcome::Returned(to_document(value).expect("the value must serialize as JSON"))))
    }

    /// A reply with this body and content type.
    pub fn body(body: impl Into<Vec<u8>>, content_type: impl Into<String>) -> Self {
        let document = wit::Document { content_type: Some(content_type.into()), body: body.into() };
        Self::new(Some(Outcome::Returned(Some(document))))
    }

    /// The callee has failed.
    pub fn failed(kind: impl Into<String>, text: impl Into<String>) -> Self {
        Self::new(Some(Outcome::Failed(Problem { kind: kind.into(), text: text.into() })))
    }

    /// Adds [details](Failure::with_details) to a failure. Panics if JSON cannot hold the value.
    pub fn with_details(self, details: &impl Serialize) -> Self {
        Self { data: Some(serde_json::json!({ "details": details }).to_string()), ..self }
    }

    /// No answer yet. Give it later with [`TestHost::answer`].
    pub fn pending() -> Self {
        Self::new(None)
    }

    fn new(outcome: Option<Outcome>) -> Self {
        Self { outcome, data: None }
    }
}

/// A signal that has become a dead letter.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct DeadSignal {
    /// The type of the workflow that it was for.
    pub workflow: String,
    /// The signal.
    pub message: Message,
    /// `not-received`, `workflow-limit`, or the reason for which the function rejected it, such as `bad-body`.
    pub reason: String,
}

/// One try of a step. A try that [`TestHost::crash_in_steps`] interrupts is not listed.
#[derive(Debug, Clone)]
#[non_exhaustive]
pub struct StepTry {
    /// The step's name.
    pub name: String,
    /// The step's idempotency key.
    pub key: String,
    /// Counted from 1.
    pub number: u32,
    /// The time of the try.
    pub at: SystemTime,
    /// `None` if the step returned.
    pub failure: Option<Failure>,
    /// The values that the try has [reported](crate::workflow::Context::report_progress), in order.
    pub progress: Vec<Document>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct CancelRequest {
    workflow: Option<String>,
    reason: Option<String>,
    #[serde(default)]
    force: bool,
}

impl TestHost {
    /// The workflow of this type that was started last. Panics if there is none.
    ///
    /// A workflow whose function has failed has the phase `Failed` until [`resubmit`](Self::resubmit) or a
    /// cancellation.
    #[track_caller]
    pub fn workflow(&self, event_type: &str) -> Progress {
        let records = self.records.iter().filter(|record| record.event_type == event_type);
        let progress = records.max_by_key(|record| record.generation).and_then(Record::progress);
        progress.expect("no workflow of this type has started").into()
    }

    /// The workflow of this type in a session, if it has started.
    pub fn workflow_in(&self, session: &str, event_type: &str) -> Option<Progress> {
        let index = self.find_record(Some(session), event_type)?;
        self.records[index].progress().map(Progress::from)
    }

    /// Sets the stub for the calls of workflows. Without one, they wait for [`answer`](Self::answer).
    pub fn call(&mut self, stub: impl FnMut(&Call) -> CallResult + 'static) {
        self.call = Some(Rc::new(RefCell::new(stub)));
    }

    /// The calls that workflows have sent, in order.
    pub fn calls(&self) -> &[Call] {
        &self.calls
    }

    /// Answers the call at this index of [`calls`](Self::calls), and continues its workflow. Panics if the call does
    /// not exist or has an answer.
    #[track_caller]
    pub fn answer(&mut self, index: usize, result: CallResult) -> RunResult {
        assert!(self.calls.get(index).is_some_and(|call| !call.is_answered), "call {index} is not pending");
        self.keep_answer(index, result);
        self.continue_workflows(RunResult::new())
    }

    /// Delivers a [`CANCEL_WORKFLOW`] message without a session. For a session, use [`deliver`](Self::deliver).
    pub fn cancel(&mut self, reason: &str) -> RunResult {
        self.deliver(Message::new(CANCEL_WORKFLOW, serde_json::json!({ "reason": reason }).to_string()))
    }

    /// Continues each workflow whose function has failed. A failed step or call is repeated.
    pub fn resubmit(&mut self) -> RunResult {
        let mut result = RunResult::new();
        for index in 0..self.records.len() {
            let record = &mut self.records[index];
            let is_running = record.is_running();
            let Some(error) = record.problem.take_if(|_| is_running) else { continue };
            if let Some(Delivery { id, outcome: Outcome::Failed(_), .. }) = record.failed_on.take() {
                self.send_call(index, id);
            }
            for id in self.retract_failures(index, &error, &mut result) {
                self.send_call(index, id);
            }
            self.catch_up(index, &mut result);
        }
        self.continue_workflows(result)
    }

    /// Whether the message starts, signals or cancels a workflow.
    pub(super) fn is_for_workflows(&self, event_type: &str) -> bool {
        self.workflows.iter().any(|workflow| {
            [workflow.event_type, CANCEL_WORKFLOW].contains(&event_type) || workflow.receives.contains(&event_type)
        })
    }

    pub(super) fn deliver_to_workflows(&mut self, message: Message) -> RunResult {
        self.now.get_or_insert_with(SystemTime::now);
        let mut output = RunResult::new();
        let event_type = message.event_type.as_str();
        let started = self.workflows.iter().find(|workflow| workflow.event_type == event_type);
        let receivers = self.workflows.iter().filter(|workflow| workflow.receives.contains(&event_type));
        let receivers: Vec<usize> = receivers.map(|it| self.record_for(it.event_type, &message)).collect();
        let is_awaited = receivers.iter().any(|index| self.records[*index].is_running());
        if event_type == CANCEL_WORKFLOW {
            output.result = self.cancel_workflows(&message, &mut output);
        } else if let Some(workflow) = started.filter(|_| !is_awaited) {
            let index = self.record_for(workflow.event_type, &message);
            output.result = self.start(index, message, &mut output);
        } else {
            output.result = self.keep_signal(&receivers, message);
        }
        self.continue_workflows(output)
    }

    fn keep_signal(&mut self, receivers: &[usize], mut signal: Message) -> Result<Success, Failure> {
        let arrival = self.next_arrival();
        // As on the real host, the function tells its messages apart by their event ids.
        if signal.event_id == "test" {
            signal.event_id = format!("test-{}", arrival.number);
        }
        let mut recipients = receivers.to_vec();
        recipients.retain(|index| matches!(self.records[*index].phase, None | Some(Phase::Running)));
        if recipients.is_empty() {
            self.dead_letter(receivers[0], &signal, &not_received());
            return Err(not_received());
        }
        let mut result = Ok(Success::Done);
        for index in recipients {
            if let Err(failure) = self.records[index].keep_signal(&signal, arrival) {
                self.dead_letter(index, &signal, &failure);
                result = Err(failure);
            }
        }
        result
    }

    pub(super) fn dead_letter(&mut self, index: usize, signal: &Message, failure: &Failure) {
        self.dead_signals.push(DeadSignal {
            workflow: self.records[index].event_type.to_owned(),
            message: signal.clone(),
            reason: Error::Failure(failure.clone()).kind().to_owned(),
        });
    }

    fn next_arrival(&mut self) -> Arrival {
        self.arrivals += 1;
        Arrival { number: self.arrivals, at: self.time() }
    }

    fn find_record(&self, session: Option<&str>, event_type: &str) -> Option<usize> {
        self.records.iter().position(|record| record.event_type == event_type && record.session.as_deref() == session)
    }

    fn record_for(&mut self, event_type: &'static str, message: &Message) -> usize {
        self.find_record(message.session_id.as_deref(), event_type).unwrap_or_else(|| {
            self.records.push(Record::new(event_type, message.clone(), self.time()));
            self.records.len() - 1
        })
    }

    fn start(&mut self, index: usize, message: Message, output: &mut RunResult) -> Result<Success, Failure> {
        let previous = self.records[index].clone();
        if previous.is_running() {
            return Ok(Success::discard(format!("workflow {} is already running in this session", message.event_type)));
        }
        self.generation += 1;
        self.records[index] = Record {
            phase: Some(Phase::Running),
            generation: self.generation,
            signals: previous.signals.clone(),
            ..Record::new(previous.event_type, message, self.time())
        };
        if let Err(failure) = self.respond(index, None, None, output) {
            self.records[index] = previous;
            return Err(failure);
        }
        self.catch_up(index, output);
        std::mem::replace(&mut output.result, Ok(Success::Done))
    }

    fn cancel_workflows(&mut self, message: &Message, output: &mut RunResult) -> Result<Success, Failure> {
        let request: Option<CancelRequest> = if message.payload().is_empty() { None } else { message.json()? };
        let request = request.unwrap_or_default();
        let mut result = Success::discard("the session has no workflow to cancel");
        for index in 0..self.records.len() {
            let record = &self.records[index];
            let is_named = request.workflow.as_ref().is_none_or(|name| name == record.event_type);
            let can_interrupt =
                record.problem.is_some() && record.pending_cancellation().is_some_and(|it| !it.is_interrupting);
            let can_cancel = record.is_running() && (request.force || can_interrupt || record.cancellation.is_none());
            if is_named && can_cancel && record.session == message.session_id {
                self.cancel_workflow(index, &request, output);
                result = Success::Done;
            }
        }
        output.result.clone().and(Ok(result))
    }

    fn cancel_workflow(&mut self, index: usize, request: &CancelRequest, output: &mut RunResult) {
        let arrival = self.next_arrival();
        let reason = request.reason.clone().unwrap_or_else(|| "the workflow was cancelled".to_owned());
        let record = &mut self.records[index];
        // A function that has failed right after its restart has no await to be cancelled at.
        if request.force || record.journal.responses.is_empty() {
            return self.end(index, Phase::Cancelled, Some(Problem { kind: "cancelled".to_owned(), text: reason }));
        }
        record.cancellation.get_or_insert(Cancellation { arrival, reason, is_raised: false, is_interrupting: false });
        if record.problem.take().is_some() {
            record.failed_on = None;
            record.interrupt();
        }
        self.cancel_calls(index);
        self.catch_up(index, output);
    }

    pub(super) fn cancel_calls(&mut self, index: usize) {
        for call in self.calls.iter_mut().filter(|call| call.record == index && !call.is_answered) {
            call.is_cancelled |= call.is_cancellable;
        }
        for open in self.records[index].open.values_mut() {
            let is_cancellable = matches!(&open.operation, Operation::Call(call) if call.cancellable);
            open.is_cancelled |= is_cancellable && open.call.is_some() && open.answer.is_none();
        }
    }

    /// Does nothing unless the operation is a call.
    pub(super) fn send_call(&mut self, index: usize, id: u32) {
        let record = &mut self.records[index];
        let Some(open) = record.open.get_mut(&id) else { return };
        let Operation::Call(call) = open.operation.clone() else { return };
        let position = self.calls.len();
        open.call = Some(position);
        open.answer = None;
        self.calls.push(Call {
            entity: call.entity,
            event_type: call.event_type,
            session_id: call.session_id.or_else(|| record.session.clone()),
            input: Document(call.input),
            is_cancelled: false,
            is_cancellable: call.cancellable,
            is_answered: false,
            record: index,
        });
        if let Some(stub) = self.call.clone() {
            let result = stub.borrow_mut()(&self.calls[position]);
            self.keep_answer(position, result);
        }
    }

    fn keep_answer(&mut self, position: usize, result: CallResult) {
        let Some(outcome) = result.outcome else { return };
        let arrival = self.next_arrival();
        let call = &mut self.calls[position];
        call.is_answered = true;
        if let Some(open) = self.records[call.record].open.values_mut().find(|open| open.call == Some(position)) {
            open.answer = Some(Answer { outcome, data: result.data, arrival });
        }
    }
}

pub(super) fn not_received() -> Failure {
    Failure::dead_letter("not-received", "the workflow has ended without receiving this signal")
}
