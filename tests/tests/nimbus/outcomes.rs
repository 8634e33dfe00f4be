//! Replays the captured scenarios, with fakes of NimBus's publisher, Manager and Resolver.

use std::{
    collections::{BTreeMap, HashSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::Mutex;
use serde::Deserialize;
use serde_json::{Value as Json, json};
use sprag_core::{
    ids::{Digest, MessageId},
    message::{Body, Message, Value},
};
use sprag_tests::host::PATIENCE;
use sprag_transport::{MessageReceiver as _, Session, Settlement};

use super::{
    captured::{self, Shop},
    system::{Received, with},
};

/// Scenario, Sprag's runs, the statuses that differ from NimBus's, and the reason.
const DIFFERENCES: [(&str, &str, &str, &str); 10] = [
    ("resubmit_twice", "a:fail a:ok b:ok c:ok", "", "NimBus runs a completed event again"),
    ("resubmit_deferred", "a:fail a:ok b:ok c:ok", "", "NimBus runs the parked event early, and then again"),
    ("duplicate_of_failed", "a:fail a:ok c:ok", "a'=Skipped", "NimBus runs a message twice in spite of its inbox"),
    ("skip_deferred", "a:fail a:ok c:ok", "b=Skipped", "NimBus runs an event that was skipped"),
    ("skip_before_retry", "a:fail b:ok c:ok", "a=Skipped", "NimBus reports a skipped event as completed"),
    ("purge_with_retry_due", "a:fail a:ok", "", "NimBus reports the event as completed without its retry"),
    ("transient", "a:transient a:ok b:ok", "", "NimBus lets the next event overtake"),
    ("ce_binary-other", "a:ok", "a=Completed", "NimBus dead-letters an event whose `EventTypeId` has a handler"),
    ("retry_then_dead", "a:fail a:dead b:ok", "b=Completed", "an automatic retry's dead letter unblocks (P10)"),
    ("retry_exhausted_resubmit_fails", "a:fail a:fail a:fail a:fail a:fail a:fail", "", "the retries start again"),
];

#[derive(Debug, PartialEq, Deserialize)]
struct Outcome {
    runs: String,
    statuses: BTreeMap<String, String>,
}

#[derive(Deserialize)]
struct Scenario {
    steps: String,
    #[serde(flatten)]
    outcome: Outcome,
}

#[test]
fn scenarios_with_an_inbox_end_as_in_nimbus() {
    replay_all(true, 93);
}

#[test]
fn scenarios_without_an_inbox_end_as_in_nimbus() {
    replay_all(false, 15);
}

fn replay_all(has_inbox: bool, count: usize) {
    let mut all: BTreeMap<String, Scenario> =
        serde_json::from_str(include_str!("../../captures/nimbus/outcomes.json")).expect("JSON");
    for (name, runs, statuses, reason) in DIFFERENCES {
        let expected = &mut all.get_mut(name).expect(name).outcome;
        assert!(expected.runs != runs || !statuses.is_empty(), "{name} is no difference: {reason}");
        expected.runs = runs.to_owned();
        let statuses = statuses.split(' ').filter_map(|status| status.split_once('='));
        expected.statuses.extend(statuses.map(|(event, status)| (event.to_owned(), status.to_owned())));
    }
    all.retain(|name, _| name.starts_with("no_inbox/") != has_inbox);
    assert_eq!(all.len(), count);
    let shop = Shop::new(has_inbox);
    let _host = shop.run();
    let waiting = Mutex::new(all.iter());
    let next = || waiting.lock().next();
    let wrong = Mutex::new(Vec::new());
    std::thread::scope(|threads| {
        for _ in 0..8 {
            threads.spawn(|| {
                while let Some((name, Scenario { steps, outcome: expected })) = next() {
                    let actual = Replay::new(&shop, name).run(steps);
                    if actual != *expected {
                        wrong.lock().push(format!("{name} ({steps}): {actual:?} instead of {expected:?}"));
                    }
                }
            });
        }
    });
    assert!(wrong.lock().is_empty(), "{}", wrong.lock().join("\n"));
}

/// The fake Resolver's record of an event.
#[derive(Debug)]
struct Record {
    label: String,
    event_id: String,
    endpoint: String,
    status: &'static str,
    /// The last `EventContent`, which the Manager resubmits.
    content: Json,
}

const PENDING: &str = "Pending";

struct Replay<'a> {
    shop: &'a Shop,
    name: &'a str,
    resolver: Arc<dyn Session>,
    records: Vec<Record>,
    /// The events that the Resolver has got, including purged ones.
    requests: usize,
    published: usize,
    heartbeats: usize,
    released: HashSet<Option<MessageId>>,
}

impl<'a> Replay<'a> {
    fn new(shop: &'a Shop, name: &'a str) -> Self {
        let accept = async { shop.system.client.accept(&"Resolver/Resolver".into(), &name.into(), PATIENCE).await };
        let resolver = shop.system.runtime.block_on(accept).expect("the Resolver's session");
        let released = HashSet::new();
        Self { shop, name, resolver, records: Vec::new(), requests: 0, published: 0, heartbeats: 0, released }
    }

    fn run(mut self, steps: &str) -> Outcome {
        let mut steps: Vec<_> = steps.split("; ").collect();
        // The broker delivers a scheduled message after the others.
        steps.sort_by_key(|step| step.contains("scheduled"));
        let has = |word| steps.iter().any(|step| step.contains(word));
        for step in &steps {
            self.apply(&Vec::from_iter(step.split(' ').map(|word| word.trim_end_matches(','))));
            if step.starts_with(char::is_uppercase) {
                self.settle();
            } else if !self.name.contains("batch_") {
                self.receive_until(Self::has_all_responses);
            }
            if has("OrderRetried") || step.ends_with("handoff-short") {
                self.release_scheduled();
            }
        }
        if has("OrderSlow") {
            self.release_scheduled();
        }
        self.settle();
        self.shop.system.runtime.block_on(self.resolver.release(Duration::ZERO)).expect("the session is released");
        let statuses = self.records.iter().map(|record| (record.label.clone(), record.status.to_owned()));
        Outcome { runs: self.shop.runs(self.name), statuses: statuses.collect() }
    }

    fn apply(&mut self, words: &[&str]) {
        let system = &self.shop.system;
        match *words {
            ["Resubmission", label] => self.command("ResubmissionRequest", label, |_| {}),
            ["Resubmission", label, "as", event_type] => {
                self.command("ResubmissionRequest", label, |content| content["EventTypeId"] = event_type.into());
            }
            ["Resubmission", label, "edited", "invalid"] => {
                self.command("ResubmissionRequest", label, |content| content["EventJson"] = "{oops".into());
            }
            ["Resubmission", label, "edited", tag, results] => {
                let payload = self.payload(tag, results);
                self.command("ResubmissionRequest", label, |content| content["EventJson"] = payload.into());
            }
            ["Skip", label] => self.command("SkipRequest", label, |content| *content = Json::Null),
            ["HandoffFailed", label] => self.command("HandoffFailedRequest", label, |content| *content = Json::Null),
            ["HandoffCompleted", label] => {
                self.command("HandoffCompletedRequest", label, |content| content["EventJson"] = "{}".into());
            }
            ["Reprocess"] => {
                system.set_state_of(self.name, &Json::Null);
                self.send("Billing", captured::messages("reprocess").remove(0));
                self.receive_until(|replay| replay.records.iter().all(|record| record.status != "Deferred"));
            }
            ["PurgeSession"] => {
                for _ in self.records.drain(..).filter(|record| record.status == "Deferred") {
                    system.receive_in("Billing/Deferred", self.name);
                }
                system.set_state_of(self.name, &Json::Null);
            }
            ["heartbeat"] => self.heartbeat(),
            ["?", "with", "invalid", "JSON"] => self.publish("OrderPlaced", "{oops".to_owned()),
            [label, "scheduled", ..] => self.apply(&[label]),
            [label, ref rest @ ..] => {
                let (types, results): (Vec<&str>, _) =
                    rest.iter().partition(|word| word.starts_with(char::is_uppercase));
                let payload = self.payload(label.trim_end_matches('\''), results.first().unwrap_or(&"ok"));
                self.publish(types.first().unwrap_or(&"OrderPlaced"), payload);
            }
            [] => panic!("{} has an empty step", self.name),
        }
    }

    fn payload(&self, tag: &str, results: &str) -> String {
        let padding = "x".repeat(if self.name == "large" { 100_000 } else { 0 });
        json!({ "Key": self.name, "Tag": tag, "Do": results, "Padding": padding }).to_string()
    }

    fn send(&self, topic: &str, message: Message) {
        self.shop.system.send(topic, Message { session_id: Some(self.name.into()), ..message });
    }

    /// Publishes through the forwarding rule, which assigns the `EventId`.
    fn publish(&mut self, event_type: &str, payload: String) {
        let id = format!("{event_type}-{}", &Digest::of(payload.as_bytes()).to_string()[..16]);
        let cloud_type = match self.name.rsplit_once('-') {
            Some((_, "full")) => "com.shop.OrderPlaced",
            Some((_, "other")) => "com.shop.order.placed.v1",
            _ => event_type,
        };
        let template = |scenario| captured::messages(scenario).remove(0);
        let (mut message, body) = if self.name.contains("structured") {
            let message = template("ce_edit_structured-full");
            let mut body = Received(message.clone().into()).content();
            body["id"] = id.as_str().into();
            body["type"] = cloud_type.into();
            body["data"] = serde_json::from_str(&payload).expect("JSON");
            (message, body.to_string())
        } else if self.name.contains("binary") || self.name == "request_cloudevent" {
            (with(template("ce_binary-full"), &[("cloudEvents:id", &id), ("cloudEvents:type", cloud_type)]), payload)
        } else {
            let is_request = event_type == "PriceAsked" && self.name != "request_published";
            let body = envelope(&json!({ "EventTypeId": event_type, "EventJson": payload }));
            (template(if is_request { "request" } else { "skip" }), body)
        };
        message.properties.retain(|name, _| !["From", "RuleName"].contains(&&**name));
        message.set_property("EventId", Value::Null);
        let message = with(message, &[("To", event_type), ("EventTypeId", event_type)]);
        self.send("Shop", Message { message_id: Some(id.into()), body: Body::Data(body.into()), ..message });
        self.published += 1;
    }

    fn command(&mut self, kind: &str, label: &str, edit: impl FnOnce(&mut Json)) {
        self.receive_until(Self::has_all_responses);
        let record = self.records.iter_mut().find(|record| record.label == label).expect(label);
        record.status = PENDING;
        let mut content = record.content.clone();
        edit(&mut content);
        let event_type = content["EventTypeId"].as_str().or(record.content["EventTypeId"].as_str()).expect("a type");
        let body = Body::Data(envelope(&content).into());
        let command = Message { message_id: None, body, ..captured::messages("skip").remove(2) };
        let endpoint = record.endpoint.clone();
        let headers =
            [("To", &*endpoint), ("MessageType", kind), ("EventId", &record.event_id), ("EventTypeId", event_type)];
        let command = with(command, &headers);
        self.send(&endpoint, command);
    }

    /// Returns once the endpoint has processed what was in the session's queue.
    fn heartbeat(&mut self) {
        let expected = self.heartbeats + 1;
        self.send("Billing", Message { message_id: None, ..captured::messages("heartbeat").remove(0) });
        self.receive_until(|replay| replay.heartbeats == expected);
    }

    /// Waits until the session's queue is empty.
    fn settle(&mut self) {
        self.receive_until(Self::has_all_responses);
        // A response can leave before its commit has queued the drain trigger, so the first may overtake that.
        self.heartbeat();
        self.heartbeat();
        self.receive_until(Self::has_all_responses);
    }

    /// Lets time pass until no retry is left.
    fn release_scheduled(&mut self) {
        loop {
            self.settle();
            let mut due = self.shop.system.scheduled(self.name);
            due.retain(|message| self.released.insert(message.message_id.clone()));
            if due.is_empty() {
                return;
            }
            due.into_iter().for_each(|message| self.shop.system.release(message));
        }
    }

    fn has_all_responses(&self) -> bool {
        let invoices = self.shop.runs(self.name).matches(":publish").count();
        self.requests == self.published + invoices && self.records.iter().all(|record| record.status != PENDING)
    }

    fn receive_until(&mut self, is_done: impl Fn(&Self) -> bool) {
        while !is_done(self) {
            let message = self.shop.system.runtime.block_on(async {
                let delivery = self.resolver.receive(PATIENCE).await.expect("the broker answers")?;
                self.resolver.settle(delivery.lock, Settlement::Complete).await.expect("the message is completed");
                Some(delivery.message)
            });
            let Some(message) = message else { panic!("{} waits in vain: {:?}", self.name, self.records) };
            self.record(&Received(message));
        }
    }

    /// As NimBus's `ResolverService` does, each message replaces its event's status.
    fn record(&mut self, message: &Received) {
        let kind = message.get("MessageType");
        if message.get("EventTypeId") == "NimBus.Platform.Heartbeat" {
            self.heartbeats += usize::from(kind == "ResolutionResponse");
            return;
        }
        self.requests += usize::from(kind == "EventRequest");
        let status = match &*kind {
            "ResolutionResponse" => "Completed",
            "ErrorResponse" if message.0.property("DeadLetterErrorDescription").is_some() => "DeadLettered",
            "ErrorResponse" => "Failed",
            "DeferralResponse" => "Deferred",
            "SkipResponse" => "Skipped",
            "UnsupportedResponse" => "Unsupported",
            "PendingHandoffResponse" => "Pending/Handoff",
            _ => PENDING,
        };
        let event_id = message.get("EventId");
        let index = self.records.iter().position(|record| record.event_id == event_id).unwrap_or_else(|| {
            let label = self.new_label(message);
            self.records.push(Record { label, event_id, endpoint: message.get("To"), status, content: Json::Null });
            self.records.len() - 1
        });
        let record = &mut self.records[index];
        record.status = status;
        let content = message.content()["EventContent"].take();
        if content["EventJson"].is_string() {
            record.content = content;
        }
    }

    /// The payload's tag, with a prime for each earlier event that has it.
    fn new_label(&self, message: &Received) -> String {
        let body = message.content();
        let payload = match body["EventContent"]["EventJson"].as_str() {
            Some(text) => serde_json::from_str(text).unwrap_or_else(|_| json!({ "Tag": "?" })),
            None => body.get("data").unwrap_or(&body).clone(),
        };
        let mut label = payload["Tag"].as_str().expect("a tag").to_owned();
        while self.records.iter().any(|record| record.label == label) {
            label.push('\'');
        }
        label
    }
}

fn envelope(content: &Json) -> String {
    format!(r#"{{"EventContent":{content},"ErrorContent":null}}"#)
}
