//! The workflows of a test host. `sprag` decides everything, and this module runs the tasks that it sends.

use std::any::Any;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::Path;
use std::rc::Rc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde_json::{Value, json};

use super::pipe::RemoteHost;
use super::run::{Run, TaskCall};
use super::wire::{self, read, variant};
use super::{Call, CallResult, DeadSignal, RunResult, StepTry, TestHost};
use crate::bindings::sprag::handler::workflow::{self as wit, Outcome, Task};
use crate::outcome::unix_millis;
use crate::workflow::Document;
use crate::{Failure, Message, Success};

/// Each run clones its host, so the lists are shared.
#[derive(Clone, Default)]
pub(super) struct Relay {
    /// Clones of a host share it until one of them sends a request.
    remote: Option<Rc<RemoteHost>>,
    /// The delivered messages, by their numbers.
    inputs: Rc<Vec<Message>>,
    /// The progress of each workflow.
    workflows: Rc<Vec<Value>>,
    pub wake_at: Option<SystemTime>,
}

impl Relay {
    /// The progress of the latest workflow of this type whose session matches.
    pub fn find(&self, event_type: &str, is_session: impl Fn(Option<&str>) -> bool) -> Option<wit::Progress> {
        let is_match = |it: &&Value| it["eventType"] == event_type && is_session(it["sessionId"].as_str());
        self.workflows.iter().filter(is_match).max_by_key(|it| it["number"].as_u64()).map(wire::to_progress)
    }

    fn restore_message(&self, sent: &Value, now: SystemTime) -> Message {
        let content = Message::new(read::<String>(&sent["eventType"]), read::<Vec<u8>>(&sent["body"]));
        let content_type = read(&sent["contentType"]);
        match read::<Option<usize>>(&sent["number"]) {
            Some(number) if self.inputs[number].payload() == content.body => self.inputs[number].clone(),
            // A restart has replaced the content.
            Some(number) => {
                Message { body: content.body, content_type, unwrapped: None, ..self.inputs[number].clone() }
            }
            None => Message {
                message_id: read(&sent["messageId"]),
                event_id: read(&sent["messageId"]),
                session_id: read(&sent["sessionId"]),
                reply_to: read(&sent["replyTo"]),
                content_type,
                enqueued_at: unix_millis(now),
                ..content
            },
        }
    }

    fn restore_outcome(&self, outcome: &Value, now: SystemTime) -> Outcome {
        let value = &outcome["val"];
        match outcome["tag"].as_str() {
            Some("returned") => Outcome::Returned(wire::to_document(value)),
            Some("received") => Outcome::Received(wire::to_signal(self.restore_message(value, now))),
            Some("failed") => Outcome::Failed(wire::to_problem(value)),
            Some("cancelled") => Outcome::Cancelled(read(value)),
            _ => Outcome::Elapsed,
        }
    }
}

impl TestHost {
    /// For the SDK's own tests. Panics if an expectation of the scenario fails.
    #[doc(hidden)]
    pub fn __run_scenario(&mut self, file: &Path, config: &Path) {
        self.request("scenario", json!({ "file": file, "config": config }));
    }

    pub(super) fn relay_message(&mut self, mut message: Message) -> RunResult {
        let number = self.relay.inputs.len();
        // As on the real host, the function tells its messages apart by their event ids.
        if message.event_id == "test" && self.workflows.iter().all(|it| it.event_type != message.event_type) {
            message.event_id = format!("test-{number}");
        }
        let sent = json!({
            "number": number,
            "eventType": message.event_type,
            "sessionId": message.session_id,
            "contentType": message.content_type,
            "body": message.payload(),
        });
        Rc::make_mut(&mut self.relay.inputs).push(message);
        self.request("deliver", sent).0
    }

    /// `None` if nothing has run.
    pub(super) fn relay_wake(&mut self) -> Option<RunResult> {
        let (output, has_run) = self.request("wake", Value::Null);
        has_run.then_some(output)
    }

    pub(super) fn relay_answer(&mut self, index: usize, result: CallResult) -> RunResult {
        match self.close_call(index, result) {
            Some(answer) => self.request("answer", json!({ "call": index, "answer": answer })).0,
            None => RunResult::new(),
        }
    }

    pub(super) fn relay_resubmission(&mut self) -> RunResult {
        let failed = self.relay.workflows.iter().filter(|it| it["canResubmit"] == true);
        let numbers = failed.map(|it| it["number"].clone()).collect();
        self.request("resubmit", numbers).0
    }

    fn close_call(&mut self, index: usize, result: CallResult) -> Option<Value> {
        let answer = match result.outcome? {
            Outcome::Failed(it) => variant("failed", json!({ "kind": it.kind, "text": it.text, "data": result.data })),
            Outcome::Returned(reply) => variant("returned", wire::from_document(reply.as_ref())),
            _ => unreachable!("a call either returns or fails"),
        };
        self.calls[index].is_answered = true;
        Some(answer)
    }

    /// Also returns whether anything has run.
    fn request(&mut self, action: &str, value: Value) -> (RunResult, bool) {
        let now = *self.now.get_or_insert_with(SystemTime::now);
        let workflows = Vec::from_iter(self.workflows.iter().map(|it| (it.event_type, it.receives)));
        let request = json!({
            "now": unix_millis(now),
            "handler": { "eventTypes": self.event_types, "workflows": workflows },
            "options": {
                "endpoint": self.endpoint,
                "destinations": self.destinations,
                "crashSteps": self.crash_in_steps,
                "bodyLimit": self.limits.body,
            },
            "action": variant(action, value),
        });
        let remote = match self.relay.remote.take() {
            Some(own) if Rc::strong_count(&own) == 1 => own,
            Some(shared) => Rc::new(shared.copy()),
            None => Rc::new(RemoteHost::new()),
        };
        self.relay.remote = Some(Rc::clone(&remote));
        let mut exchange = Exchange { host: self, start: None, output: RunResult::new(), panic: None };
        let ended = remote.send(request, |question| exchange.reply(question));
        let Exchange { mut output, panic, .. } = exchange;
        let report = &ended["val"];
        if ended["tag"] == "report" {
            self.apply_report(report, now);
        }
        if let Some(panic) = panic {
            resume_unwind(panic);
        }
        assert!(ended["tag"] == "report", "{}", read::<String>(report));
        let has_own_result = report["result"]["tag"] != "done";
        output.result = wire::to_result(&report[if has_own_result { "result" } else { "failure" }]);
        (output, report["hasRun"] == true)
    }

    fn apply_report(&mut self, report: &Value, now: SystemTime) {
        self.relay.workflows = Rc::new(read(&report["workflows"]));
        self.relay.wake_at = report["wakeAt"].as_u64().map(to_time);
        for index in read::<Vec<usize>>(&report["cancelledCalls"]) {
            self.calls[index].is_cancelled = true;
        }
        for warning in read::<Option<Vec<String>>>(&report["warnings"]).unwrap_or_default() {
            eprintln!("warning: {warning}");
            self.warnings.push(warning);
        }
        for signal in read::<Vec<Value>>(&report["deadSignals"]) {
            self.dead_signals.push(DeadSignal {
                workflow: read(&signal["workflowType"]),
                message: self.relay.restore_message(&signal["message"], now),
                reason: read(&signal["reason"]),
            });
        }
    }
}

fn to_time(millis: u64) -> SystemTime {
    UNIX_EPOCH + Duration::from_millis(millis)
}

/// The tasks and calls of one request.
struct Exchange<'a> {
    host: &'a mut TestHost,
    /// The start message of the SDK's current function.
    start: Option<Message>,
    output: RunResult,
    /// Of a stub. No handler code runs after it.
    panic: Option<Box<dyn Any + Send>>,
}

impl Exchange<'_> {
    fn reply(&mut self, question: &Value) -> Value {
        let value = &question["val"];
        if self.panic.is_none() {
            let answer = || if question["tag"] == "call" { self.call_stub(value) } else { self.run(value) };
            match catch_unwind(AssertUnwindSafe(answer)) {
                Ok(reply) => return reply,
                Err(panic) => self.panic = Some(panic),
            }
        }
        wire::failed_reply(Failure::failed("test-error", "the test has failed"))
    }

    fn call_stub(&mut self, question: &Value) -> Value {
        let message = &question["message"];
        let input = wire::to_document(message).filter(|it| it.content_type.is_some() || !it.body.is_empty());
        let call =
            Call::new(read(&question["entity"]), read(&message["eventType"]), read(&message["sessionId"]), input);
        let index = self.host.calls.len();
        self.host.calls.push(call);
        let result = self.host.call.clone().map(|stub| stub.borrow_mut()(&self.host.calls[index]));
        json!({ "answer": result.and_then(|result| self.host.close_call(index, result)) })
    }

    fn run(&mut self, question: &Value) -> Value {
        let at = to_time(read(&question["at"]));
        let mut host = self.host.clone();
        host.now = Some(at);
        host.expire_keys();
        host.relay.workflows = Rc::new(read(&question["workflows"]));
        let task = &question["task"]["val"];
        host.attempt = read::<Option<u32>>(&task["attempt"]).unwrap_or(1);
        host.delivery_count = read::<Option<u32>>(&task["deliveryCount"]).unwrap_or(host.attempt);
        let call = |kind| TaskCall::new(kind, question["isReplay"] == true, read(&task["errorData"]));
        let run = match question["task"]["tag"].as_str() {
            Some("start") => {
                self.start = Some(host.relay.restore_message(&task["message"], at));
                self.execute(host, call(Task::Start))
            }
            Some("resume") => {
                let outcome = host.relay.restore_outcome(&task["outcome"], at);
                self.execute(host, call(Task::Resume(wit::Resumption { id: read(&task["id"]), outcome })))
            }
            Some("run-step") => {
                let step = wit::StepTry { id: read(&task["id"]), key: read(&task["key"]) };
                let mut call = call(Task::RunStep(step));
                let undo = Some(&task["undo"]).filter(|undo| !undo.is_null());
                call.undo = undo.map(|undo| wit::UndoTry { value: wire::to_document(&undo["value"]) });
                let run = self.execute(host, call);
                self.finish_step(run, task, at)
            }
            _ => {
                host.reply_to_session_id = read(&task["message"]["replyToSessionId"]);
                let message = host.relay.restore_message(&task["message"], at);
                Run::new(host, message).execute()
            }
        };
        let reply = wire::reply(&run);
        let has_effects = run.task.as_ref().is_none_or(TaskCall::is_step) && task["crashes"] != true;
        self.collect(run, has_effects);
        reply
    }

    fn execute(&self, host: TestHost, call: TaskCall) -> Run {
        let mut message = self.start.clone().expect("an instance begins with its start");
        if let Task::RunStep(step) = &call.task {
            // Published messages get their ids from this.
            message.event_id.clone_from(&step.key);
        }
        Run { task: Some(call), ..Run::new(host, message) }.execute()
    }

    fn finish_step(&mut self, mut run: Run, task: &Value, at: SystemTime) -> Run {
        let call = run.task.as_mut().expect("a step's run has its task");
        let size = call.step_result.as_ref().map_or(0, |result| result.body.len());
        if size > run.host.limits.body {
            let text = format!("its result has {size} bytes; the limit is {}", run.host.limits.body);
            run.output.result = Err(Failure::failed("output-limit", text));
        }
        if task["crashes"] != true {
            self.host.tries.push(StepTry {
                name: read(&task["name"]),
                key: read(&task["key"]),
                number: run.host.attempt,
                at,
                failure: run.output.result.clone().err(),
                progress: call.progress.drain(..).map(|value| Document(Some(value))).collect(),
            });
        }
        run
    }

    fn collect(&mut self, Run { host, mut output, .. }: Run, has_effects: bool) {
        self.output.logs.append(&mut output.logs);
        #[cfg(feature = "http")]
        self.output.requests.append(&mut output.requests);
        if has_effects && matches!(output.result, Ok(Success::Done | Success::Handoff(_))) {
            self.host.state = host.state;
            self.host.timers = host.timers;
            self.host.expiries = host.expiries;
            self.output.published.append(&mut output.published);
            #[cfg(feature = "sql")]
            self.output.statements.append(&mut output.statements);
        }
    }
}
