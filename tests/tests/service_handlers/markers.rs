//! The keys and digests by which `once` recognises a message, and how a repeat is shown.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use sprag_tests::{
    host::{Host, PATIENCE, until},
    service::{FakeWorker, done},
};

use super::{DEFAULTS, assert_contains, completing_worker, job, output, project};

const NO_INBOX: &str = "endpoint = [{ name = 'jobs', inbox = false }]";

fn failed() -> Value {
    json!({ "result": "failed" })
}

#[track_caller]
fn events(worker: &FakeWorker, count: usize) -> Vec<Value> {
    let runs = until("the jobs arrive", PATIENCE, || Some(worker.runs()).filter(|runs| runs.len() >= count));
    runs.into_iter().map(|run| run.event).collect()
}

fn digest(event: &Value) -> &str {
    event["spragdigest"].as_str().unwrap()
}

/// Returns the id that the response reports.
fn send_without_id(host: &Host) -> String {
    let sent = host.api().send("jobs", &[json!({ "session": "s", "type": "Job", "body": {} })]).unwrap().ok();
    sent["items"][0]["message_id"].as_str().unwrap().to_owned()
}

#[test]
fn a_message_without_an_id_has_a_new_key_in_a_new_data_directory() {
    let [first, second] = [(); 2].map(|()| {
        let place = project(DEFAULTS, "");
        let host = place.run();
        let worker = completing_worker(&host);
        worker.run_of(&send_without_id(&host)).event
    });
    assert_ne!(first["spragkey"], second["spragkey"]);
}

#[test]
fn a_message_without_an_id_keeps_its_key_when_it_is_resubmitted() {
    let place = project(DEFAULTS, "");
    let host = place.run();
    let worker = FakeWorker::build("billing").answer(|_| Some(failed())).connect(&host);
    let id = send_without_id(&host);
    host.outcome(&id, "failed");
    worker.answer(|_| Some(done()));
    place.sprag(&["resubmit", &id]).done();
    let runs = worker.runs_of(&id, 2);
    assert_eq!(runs[0].event["spragkey"], runs[1].event["spragkey"]);
}

const EVERY_SECOND: &str = "endpoint = [{ name = 'jobs' }]\n\
    schedule = [{ name = 'close', cron = '* * * * * *', entity = 'jobs', type = 'Close', missed = 'all' }]";

/// The jobs of the first scheduled time that both workers have had.
fn common_time(one: &FakeWorker, other: &FakeWorker) -> [Value; 2] {
    until("both have had one time", PATIENCE, || {
        let others = other.runs();
        one.runs().into_iter().find_map(|run| {
            let same = others.iter().find(|other| other.event["id"] == run.event["id"])?;
            Some([run.event, same.event.clone()])
        })
    })
}

#[test]
fn two_installations_have_different_keys_for_one_scheduled_time() {
    let places = [(); 2].map(|()| project(EVERY_SECOND, ""));
    let hosts = places.each_ref().map(|place| place.run());
    let workers = hosts.each_ref().map(completing_worker);
    let [first, second] = common_time(&workers[0], &workers[1]);
    assert_ne!(first["spragkey"], second["spragkey"]);
}

#[test]
fn a_scheduled_time_that_is_sent_again_after_a_restore_keeps_its_key() {
    let place = project(EVERY_SECOND, "");
    let host = place.run();
    until("the schedule starts", PATIENCE, || (!host.items("/api/schedules")[0]["last"].is_null()).then_some(()));
    let file = place.path().join("backup.db");
    place.sprag(&["backup", file.to_str().unwrap()]).done();
    // The backup has the first time's message, which holds the second back.
    let before = completing_worker(&host);
    let second = events(&before, 2).swap_remove(1);
    assert_eq!(host.stop(), Some(0));

    place.sprag(&["restore", file.to_str().unwrap(), "--replace"]).done();
    let host = place.run();
    let again = completing_worker(&host).run_of(second["id"].as_str().unwrap()).event;
    assert_eq!([&again["spragkey"], &again["spragdigest"]], [&second["spragkey"], &second["spragdigest"]]);
}

#[test]
fn a_digest_covers_the_session_the_type_and_the_payload() {
    let place = project(NO_INBOX, "");
    let host = place.run();
    let worker = completing_worker(&host);
    let envelope = json!({ "specversion": "1.0", "id": "envelope", "source": "/a", "type": "Job", "data": {} });
    let messages = [
        job("first", "ada"),
        json!({ "id": "header", "session": "ada", "type": "Job", "body": {}, "headers": { "n": 1 } }),
        json!({ "session": "ada", "body": envelope }),
        job("session", "bob"),
        json!({ "id": "type", "session": "ada", "type": "Other", "body": {} }),
        json!({ "id": "payload", "session": "ada", "type": "Job", "body": { "n": 1 } }),
    ];
    host.send("jobs", &messages);
    let digests = ["first", "header", "envelope", "session", "type", "payload"]
        .map(|id| digest(&worker.run_of(id).event).to_owned());
    assert_eq!([&digests[1], &digests[2]], [&digests[0]; 2]);
    assert_eq!(BTreeSet::from_iter(&digests).len(), 4);
    assert!(digests.iter().all(|it| it.len() == 64 && it[..16] == digests[0][..16]), "{digests:?}");
    // Markers outlast releases.
    assert_eq!(digests[0], "13959fdd7daaec4d2ed325225465d13c6d593cc108463c126a51cb114fda5104");
}

#[test]
fn only_an_edit_changes_the_digest_of_a_message() {
    let place = project("endpoint = [{ name = 'jobs', retry = { base = '10ms', attempts = 2 } }]", "");
    let host = place.run();
    let worker = FakeWorker::connect(&host, "billing");
    let envelope = json!({ "messageId": "m", "messageType": ["urn:message:Shop:Pay"], "message": { "cents": 19900 } });
    host.send("jobs", &[json!({ "session": "s", "body": envelope })]);
    let finish = |number: usize, result: Value| worker.finish(&worker.runs_of("m", number)[number - 1], result);
    let wait_for_attempts = |attempts: u32| {
        until("it has failed", PATIENCE, || (host.outcome("m", "failed")["attempts"] == attempts).then_some(()));
    };
    finish(1, json!({ "result": "transient", "retry_after_ms": 1 }));
    finish(2, failed());
    finish(3, failed());
    wait_for_attempts(2);
    place.sprag(&["resubmit", "m", "--no-wait"]).done();
    finish(4, failed());
    finish(5, failed());
    wait_for_attempts(4);
    let edited = envelope.to_string().replace("19900", "1990");
    place.sprag(&["resubmit", "m", "--no-wait", "--body", &edited]).done();

    let events = events(&worker, 6);
    assert!(events.iter().all(|event| event["spragkey"] == events[0]["spragkey"]));
    let is_same = Vec::from_iter(events.iter().map(|event| digest(event) == digest(&events[0])));
    assert_eq!(is_same, [true, true, true, true, true, false]);
}

#[test]
fn a_repeat_is_shown_in_the_history() {
    let place = project(DEFAULTS, "");
    let host = place.run();
    let worker = FakeWorker::connect(&host, "billing");
    host.send("jobs", &[job("new", "a"), job("repeated", "a")]);
    worker.finish(&worker.run_of("new"), done());
    worker.finish_as_repeat(&worker.run_of("repeated"), done());
    let note = "repeat: `once` had already committed this job";
    assert_contains(&host.outcome("repeated", "completed")["history"], note);
    assert_contains(place.sprag(&["events", "show", "repeated"]).done().stdout, note);
    assert!(!host.outcome("new", "completed").to_string().contains(note));
}

#[test]
fn an_edit_without_an_effect_is_reported() {
    let place = project(DEFAULTS, "");
    let host = place.run();
    let worker = FakeWorker::connect(&host, "billing");
    host.send("jobs", &[job("m", "s")]);
    worker.finish_with_cause(&worker.run_of("m"), failed(), "after-commit");
    host.outcome("m", "failed");
    let resubmitted = std::thread::scope(|scope| {
        scope.spawn(|| worker.finish_as_repeat(&worker.runs_of("m", 2)[1], done()));
        place.sprag(&["resubmit", "m", "--body", r#"{"cents": 1990}"#]).done()
    });
    assert_contains(output(&resubmitted), "an edit since then had no effect");
    assert_contains(&host.outcome("m", "completed")["history"], "an edit since then had no effect");
}

#[test]
fn a_service_without_an_inbox_gets_a_warning() {
    for (topology, is_expected) in [(NO_INBOX, true), (DEFAULTS, false)] {
        let printed = output(&project(topology, "").sprag(&["check"]));
        assert_eq!(printed.contains("has no inbox, so a duplicate reaches the service"), is_expected, "{printed}");
    }
}
