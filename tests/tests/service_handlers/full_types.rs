//! Which formats write a message's `full_type`.

use serde_json::{Value, json};
use sprag_tests::{
    host::{Host, PATIENCE, until},
    service::{FakeWorker, done},
};

use super::{job, project};

/// `members` with both names of one class.
fn paid(mut members: Value) -> Value {
    members["type"] = "Paid".into();
    members["full_type"] = "Shop.Events.Paid".into();
    members["data"] = json!({});
    members
}

#[track_caller]
fn first_type(host: &Host, queue: &str) -> Value {
    let message = until("it is published", PATIENCE, || host.items(&format!("/api/peek?entity={queue}")).pop());
    message["subject"].clone()
}

#[test]
fn only_the_frameworks_formats_publish_the_full_type() {
    let full = ["barewire", "masstransit", "nservicebus", "wolverine"].map(|format| (format, "Shop.Events.Paid"));
    let short = ["plain", "cloudevents", "cloudevents-binary", "nimbus"].map(|format| (format, "Paid"));
    let formats = [full, short].concat();
    let topology = String::from_iter(formats.iter().map(|(format, _)| {
        format!(
            "[[queue]]\nname = 'out-{format}'\n\
             [[endpoint]]\nname = '{format}'\nhandlers = ['billing']\npublish_format = '{format}'\n"
        )
    }));
    let place = project(&topology, "");
    let host = place.run();
    let _worker = FakeWorker::build("billing")
        .answer(|run| {
            let entity = format!("out-{}", run.event["spragendpoint"].as_str().unwrap());
            Some(json!({ "result": "done", "publish": [paid(json!({ "entity": entity }))] }))
        })
        .connect(&host);
    for (format, expected) in formats {
        host.send(format, &[job(format, "s")]);
        assert_eq!(first_type(&host, &format!("out-{format}")), expected, "{format}");
    }
}

#[test]
fn a_reply_has_the_type_of_its_requests_format() {
    let place = project("queue = [{ name = 'plain' }, { name = 'framework' }]\nendpoint = [{ name = 'jobs' }]", "");
    let host = place.run();
    let reply = json!({ "result": "done", "reply": paid(json!({})) });
    let _worker = FakeWorker::build("billing").answer(move |_| Some(reply.clone())).connect(&host);
    let headers = json!({ "NServiceBus.MessageId": "n", "NServiceBus.EnclosedMessageTypes": "Shop.Pay, Shop" });
    let plain = json!({ "session": "s", "type": "Pay", "body": {}, "reply_to": "plain" });
    host.send("jobs", &[plain, json!({ "session": "s", "headers": headers, "body": {}, "reply_to": "framework" })]);
    assert_eq!([first_type(&host, "plain"), first_type(&host, "framework")], ["Paid", "Shop.Events.Paid"]);
}

#[test]
fn a_handler_gets_the_short_type_of_a_published_message_and_of_a_timer() {
    let place = project("endpoint = [{ name = 'jobs', publish_format = 'masstransit' }]", "");
    let host = place.run();
    let result = json!({
        "result": "done",
        "publish": [paid(json!({ "entity": "jobs" }))],
        "timers": [paid(json!({ "name": "paid", "delay_ms": 0 }))],
    });
    let worker = FakeWorker::build("billing")
        .types(&["Job", "Paid"])
        .answer(move |run| Some(if run.event["type"] == "Job" { result.clone() } else { done() }))
        .connect(&host);
    host.send("jobs", &[job("m", "s")]);
    let runs = until("both arrive", PATIENCE, || Some(worker.runs()).filter(|runs| runs.len() == 3));
    assert_eq!([&runs[1].event["type"], &runs[2].event["type"]], ["Paid", "Paid"]);
}
