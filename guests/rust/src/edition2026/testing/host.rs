//! How messages and answers reach the workflows in the [`TestHost`].

use std::time::SystemTime;

use serde::Deserialize;

use super::record::{Answer, Arrival, Cancellation, Delivery, Record};
use crate::bindings::sprag::handler::workflow::{Operation, Outcome};
use crate::testing::{Call, CallResult, DeadSignal, RunResult, TestHost};
use crate::workflow::{CANCEL_WORKFLOW, Document, Error, Phase, Problem, Progress};
use crate::{Failure, Message, Success};

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct CancelRequest {
    workflow: Option<String>,
    reason: Option<String>,
    #[serde(default)]
    force: bool,
}

impl TestHost {
    #[track_caller]
    pub(in crate::testing) fn workflow_2026(&self, event_type: &str) -> Progress {
        let records = self.records.iter().filter(|record| record.event_type == event_type);
        let progress = records.max_by_key(|record| record.generation).and_then(Record::progress);
        progress.expect("no workflow of this type has started").into()
    }

    pub(in crate::testing) fn workflow_in_2026(&self, session: &str, event_type: &str) -> Option<Progress> {
        let index = self.find_record(Some(session), event_type)?;
        self.records[index].progress().map(Progress::from)
    }

    pub(in crate::testing) fn answer_2026(&mut self, index: usize, result: CallResult) -> RunResult {
        self.keep_answer(index, result);
        self.continue_workflows(RunResult::new())
    }

    pub(in crate::testing) fn resubmit_2026(&mut self) -> RunResult {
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

    pub(in crate::testing) fn deliver_to_workflows(&mut self, message: Message) -> RunResult {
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
