//! Runs one scenario through the test host's public API. The test host leaves calls to its user, so the runner delivers
//! them to the same handler, and derives events and replies from the workflows' progress.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use serde_json::{Value, json};
use sprag_handler::http::HttpError;
use sprag_handler::testing::{CallResult, Request, Response, RunResult, TestHost};
use sprag_handler::workflow::{CANCEL_WORKFLOW, Error, Phase, Progress};
use sprag_handler::{Handler, Message, Success};

use super::matching::{duration, items, matches, members, remove_expected, require_known_keys, text};
use crate::{Work, phase_name};

/// While a call is pending, time passes in such steps, so that its caller gets the answer on time.
const TICK: Duration = Duration::from_millis(100);
const WORKFLOW_TYPES: [&str; 3] = ["Script", "Other", "SqlScript"];
const CALLER: &str = "$caller";

/// A session and an event type.
type Address = (String, String);

/// A host with the scenario's state and HTTP stubs.
pub(super) fn create_host(scenario: &Value) -> TestHost {
    let mut host = TestHost::new::<Work>();
    host.now = Some(UNIX_EPOCH);
    for (key, value) in members(&scenario["given"]["state"]["work"]) {
        host.state.set_json(key, value);
    }
    let mut stubs = items(&scenario["http"]).to_vec();
    host.http(move |request| respond(&mut stubs, request));
    host
}

pub(super) fn run(scenario: &Value) {
    require_known_keys(scenario, &["faults", "given", "http", "step"]);
    require_known_keys(&scenario["given"], &["state"]);
    let mut host = create_host(scenario);
    host.edition = 2026;
    let mut runner = Runner { host, sent: Vec::new(), workflows: BTreeMap::new(), seen: Observed::default() };
    let mut latest_call = None;
    for step in items(&scenario["step"]) {
        require_known_keys(step, &["send", "call", "query", "advance", "expect"]);
        runner.send_from_scenario(&step["send"]);
        latest_call = runner.send_from_scenario(&step["call"]).or(latest_call);
        runner.advance(step["advance"].as_str().map_or(Duration::ZERO, duration));
        let request = runner.send_from_scenario(&step["query"]).or(latest_call);
        runner.check(&step["expect"], request);
    }
}

fn respond(stubs: &mut [Value], request: &Request) -> Result<Response, HttpError> {
    let is_match = |url: &str| url.strip_suffix('*').map_or(url == request.url, |start| request.url.starts_with(start));
    let stub = stubs.iter_mut().find(|stub| stub["times"] != 0 && is_match(&text(&stub["url"])));
    let stub = stub.expect("each request has a stub");
    require_known_keys(stub, &["url", "times", "status", "error"]);
    stub["times"] = json!(stub["times"].as_u64().map(|times| times - 1));
    match stub["error"].as_str() {
        Some(error) => Err(HttpError::Failed(error.to_owned())),
        None => Ok(Response::new(stub["status"].as_u64().map_or(200, |status| status as u16))),
    }
}

struct Runner {
    host: TestHost,
    sent: Vec<Sent>,
    /// Each workflow that may have started, and the kind of its failed wake.
    workflows: BTreeMap<Address, Option<String>>,
    seen: Observed,
}

/// The effects of the scenario's present step.
#[derive(Default)]
struct Observed {
    events: Vec<Value>,
    published: Vec<Value>,
    http: Vec<Value>,
}

struct Sent {
    id: Value,
    address: Address,
    reply: Value,
    /// It has started a workflow that has not ended.
    is_running: bool,
    /// Set if a workflow has sent it.
    call: Option<RoutedCall>,
}

struct RoutedCall {
    index: usize,
    is_answered: bool,
    is_cancelled: bool,
}

impl Runner {
    fn send_from_scenario(&mut self, message: &Value) -> Option<usize> {
        require_known_keys(message, &["type", "id", "session", "body"]);
        let address = (text(&message["session"]), text(message.get("type")?));
        let index = self.send(address, text(&message["body"]).as_bytes());
        self.sent[index].id = message["id"].clone();
        self.route_calls();
        Some(index)
    }

    /// Returns the message's index in `sent`.
    fn send(&mut self, address: Address, body: &[u8]) -> usize {
        let (session, event_type) = &address;
        for workflow in WORKFLOW_TYPES {
            self.workflows.entry((session.clone(), workflow.to_owned())).or_default();
        }
        let mut message = Message::new(event_type, body);
        message.session_id = Some(session.clone());
        message.reply_to = Some(CALLER.to_owned());
        let run = self.host.deliver(message);
        if event_type == CANCEL_WORKFLOW && run.result.is_err() {
            // A new wake has failed, perhaps with the same kind as the last.
            self.workflows.iter_mut().filter(|(it, _)| it.0 == *session).for_each(|(_, failure)| *failure = None);
        }
        let is_start = self.workflows.contains_key(&address);
        let has_started = is_start && self.progress(&address).is_some();
        // Other failures belong to wakes and signals, which `observe` finds.
        let can_fail = Work::EVENT_TYPES.contains(&event_type.as_str()) || is_start && !has_started;
        let (outcome, reply) = match run.result.clone().map_err(Error::Failure) {
            Ok(Success::Discard(reason)) => ("skipped", failed_reply("discarded", &reason)),
            Err(error) if can_fail => ("failed", failed_reply(error.kind(), error.text())),
            _ => {
                let body = run.published.iter().find(|it| it.entity == CALLER).map(|reply| reply.json::<Value>());
                ("completed", json!({ "status": "completed", "body": body }))
            }
        };
        self.seen.events.push(event(session, event_type, outcome, reply["error"].as_str()));
        let is_running = has_started && outcome == "completed";
        self.sent.push(Sent { id: Value::Null, address, reply, is_running, call: None });
        self.observe(&run);
        self.sent.len() - 1
    }

    fn advance(&mut self, mut remaining: Duration) {
        while !remaining.is_zero() {
            let has_pending_call = self.sent.iter().flat_map(|sent| &sent.call).any(|call| !call.is_answered);
            let step = if has_pending_call { remaining.min(TICK) } else { remaining };
            remaining -= step;
            for run in self.host.advance(step) {
                self.observe(&run);
            }
            self.route_calls();
        }
    }

    fn route_calls(&mut self) {
        while self.send_next_call() || self.update_next_call() {}
    }

    fn send_next_call(&mut self) -> bool {
        let index = self.sent.iter().flat_map(|sent| &sent.call).count();
        let Some(call) = self.host.calls().get(index).cloned() else { return false };
        let sent = self.send((call.session_id.unwrap_or_default(), call.event_type), call.input.bytes());
        self.sent[sent].call = Some(RoutedCall { index, is_answered: false, is_cancelled: false });
        true
    }

    /// Passes one answer to its caller, or one cancellation to its callee.
    fn update_next_call(&mut self) -> bool {
        for Sent { address, reply, call, .. } in &mut self.sent {
            let Some(call) = call.as_mut().filter(|call| !call.is_answered) else { continue };
            if reply["status"] != "pending" {
                call.is_answered = true;
                let answer = match reply["error"].as_str() {
                    Some(kind) => CallResult::failed(kind, text(&reply["text"])),
                    None => CallResult::json(&reply["body"]),
                };
                let run = self.host.answer(call.index, answer);
                self.observe(&run);
                return true;
            }
            if self.host.calls()[call.index].is_cancelled && !call.is_cancelled {
                call.is_cancelled = true;
                let (session, workflow) = address.clone();
                self.send(
                    (session, CANCEL_WORKFLOW.to_owned()),
                    json!({ "workflow": workflow }).to_string().as_bytes(),
                );
                return true;
            }
        }
        false
    }

    fn progress(&self, (session, event_type): &Address) -> Option<Progress> {
        self.host.workflow_in(session, event_type)
    }

    fn observe(&mut self, run: &RunResult) {
        for message in run.published.iter().filter(|message| message.entity != CALLER) {
            let body: Value = message.json();
            self.seen.published.push(json!({ "to": message.entity, "type": message.event_type, "body": body }));
        }
        self.seen.http.extend(run.requests.iter().map(|request| json!({ "url": request.url })));
        for dead in self.host.dead_signals.drain(..) {
            let session = dead.message.session_id.unwrap_or_default();
            self.seen.events.push(event(&session, &dead.message.event_type, "dead-lettered", Some(&dead.reason)));
        }
        for (address, failed_wake) in &mut self.workflows {
            let (session, event_type) = address;
            let Some(progress) = self.host.workflow_in(session, event_type) else { continue };
            let is_running = !progress.waiting_for.is_empty();
            let failure = progress.error.as_ref().filter(|_| is_running).map(|problem| problem.kind.clone());
            if failure != *failed_wake {
                let outcome = if failure.is_some() { "failed" } else { "skipped" };
                self.seen.events.push(event(session, &format!("{event_type}.continue"), outcome, failure.as_deref()));
                *failed_wake = failure;
            }
            for sent in self.sent.iter_mut().filter(|sent| sent.is_running && sent.address == *address) {
                sent.reply = reply_of(&progress);
                sent.is_running = is_running;
            }
        }
    }

    fn check(&mut self, expect: &Value, request: Option<usize>) {
        require_known_keys(expect, &["reply", "events", "published", "http", "state", "absent", "workflows"]);
        let seen = std::mem::take(&mut self.seen);
        let state = self.host.state.keys().map(|key| (key, self.host.state.get_json::<Value>(key)));
        let actual =
            json!({ "published": seen.published, "http": seen.http, "state": { "work": Value::from_iter(state) } });
        for (name, actual) in members(&actual) {
            assert!(expect.get(name).is_none_or(|it| matches(it, actual)), "{name}: {actual} is not {}", expect[name]);
        }
        for key in items(&expect["absent"]["work"]) {
            assert!(!self.host.state.contains_key(&text(key)), "the state has {key}");
        }
        if let Some(expected) = expect.get("reply") {
            self.check_reply(expected, request);
        }
        remove_expected(&expect["workflows"], self.workflows.keys().map(|address| self.describe(address)).collect());
        for event in remove_expected(&expect["events"], seen.events) {
            let is_fault = event["outcome"] == "failed" || event["outcome"] == "dead-lettered";
            assert!(!is_fault || event["error"] == expect["reply"]["error"], "unexpected event {event}");
        }
    }

    fn check_reply(&self, expected: &Value, request: Option<usize>) {
        let index = expected.get("id").map_or(request, |id| self.sent.iter().position(|sent| sent.id == *id));
        let sent = &self.sent[index.expect("a reply has a call or a query")];
        let mut reply = sent.reply.clone();
        reply["id"] = sent.id.clone();
        let may_be_incomplete = expected.get("status").or(expected.get("error")).is_some();
        assert!(may_be_incomplete || reply["status"] == "completed", "the call has not completed: {reply}");
        assert!(matches(expected, &reply), "the reply {reply} is not {expected}");
    }

    fn describe(&self, address: &Address) -> Value {
        let mut workflow = json!({ "session": address.0, "type": address.1, "phase": "not-started" });
        if let Some(progress) = self.progress(address) {
            workflow["phase"] = phase_name(progress.phase).into();
            workflow["status"] = progress.status.json().expect("a status is JSON");
            workflow["result"] = progress.output.json().expect("a result is JSON");
            workflow["error"] = progress.error.map(|it| json!({ "kind": it.kind, "text": it.text })).into();
            workflow["waiting_for"] = progress.waiting_for.into();
        }
        workflow
    }
}

fn event(session: &str, event_type: &str, outcome: &str, error: Option<&str>) -> Value {
    json!({ "session": session, "type": event_type, "outcome": outcome, "error": error, "attempts": 1 })
}

fn failed_reply(kind: &str, text: &str) -> Value {
    json!({ "status": "failed", "error": kind, "text": text })
}

fn reply_of(progress: &Progress) -> Value {
    if let Some(problem) = &progress.error {
        return failed_reply(&problem.kind, &problem.text);
    }
    json!({
        "status": if progress.phase == Phase::Running { "pending" } else { "completed" },
        "content_type": progress.output.content_type(),
        "body": progress.output.json::<Value>().expect("a result is JSON"),
    })
}
