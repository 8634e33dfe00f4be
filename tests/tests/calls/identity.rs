//! Calls that share an id, an address or a duplicate window with another call.

use serde_json::json;
use sprag_tests::host::{Host, PATIENCE, Place, until};

use super::{Client, end, reply};

/// `host` must be the only one, so that a pause takes effect at once.
pub(super) fn check(place: &Place, host: &Host, client: &Client) {
    check_colliding_ids(host, client);
    check_saved_address(client);
    check_repeat_after_expiry(host, client);
    check_repeat_after_erasure(place, host, client);
    check_command_line(place);
}

fn while_paused<T>(host: &Host, endpoint: &str, work: impl FnOnce() -> T) -> T {
    let change = |verb: &str| {
        let key = format!("{verb} {endpoint}");
        host.api().post(&format!("/api/endpoints/{endpoint}/{verb}"), &key, &json!({ "reason": "test" })).unwrap().ok();
    };
    change("pause");
    let result = work();
    change("resume");
    result
}

fn check_colliding_ids(host: &Host, client: &Client) {
    let sessions = ["ann", "bob"];
    let call =
        |session: &str| client.call(&format!("orders?session={session}&id=order-17&timeout=0s"), &reply(session));
    let locations = while_paused(host, "orders", || sessions.map(|session| call(session).assert_waiting("pending")));
    let responses = locations.each_ref().map(|location| client.get(location, "5m"));
    let winner = usize::from(responses[1].status == 200);
    responses[winner].assert_reply(sessions[winner]);
    responses[1 - winner].assert_problem(409, "another type or session");

    // Released clients wait by the id alone.
    client.get("/api/call/orders?id=order-17", "5m").assert_problem(409, "repeat your call");
    call(sessions[winner]).assert_reply(sessions[winner]);
    client.get("/api/call/orders?id=order-17&request=x", "0s").assert_problem(400, "Location");
}

fn check_saved_address(client: &Client) {
    let probe = |id: &str, command: &str| client.post(&format!("jobs?type=probe&id={id}&timeout=5m"), &[], command);
    let shown = probe("anns", "message").body["text"].as_str().unwrap().to_owned();
    let address = &shown[shown.find("$caller").unwrap()..];
    let address = address.split('"').next().unwrap();
    probe("bobs", &format!("publish-done {address}")).assert_problem(422, "another message");
}

/// The repeat runs although the duplicate window has seen its id, with or without a record of the first attempt.
fn check_repeat_after_expiry(host: &Host, client: &Client) {
    let is_empty = || host.items("/api/peek?entity=windowed").is_empty().then_some(());
    let transient = json!({ "end": { "as": "transient", "text": "t", "retry_after": 1_500 } });
    client.call("windowed?id=tried&timeout=0s", &transient);
    until("the call has expired after its attempt", PATIENCE, is_empty);
    while_paused(host, "windowed", || {
        client.call("windowed?id=untried&timeout=0s", &reply("first")).assert_waiting("pending");
        until("the call has expired", PATIENCE, is_empty);
    });
    for id in ["tried", "untried"] {
        // On a slow machine, a repeat can expire too.
        let call = || client.call(&format!("windowed?id={id}&timeout=2s"), &reply("second"));
        until("the repeat runs", PATIENCE, || Some(call()).filter(|it| it.status != 202)).assert_reply("second");
    }
}

/// The duplicate window still has both ids, and the inbox has that of the completed call. Neither repeat stays at 202.
fn check_repeat_after_erasure(place: &Place, host: &Host, client: &Client) {
    let call = |query: &str, body: &str| client.call(&format!("retried?session=erased&{query}"), &reply(body));
    call("id=answered", "first").assert_reply("first");
    while_paused(host, "retried", || {
        call("id=unanswered&timeout=0s", "first").assert_waiting("pending");
        place.sprag(&["forget", "--session", "erased", "--reason", "requested", "--yes"]).done();
    });
    call("id=unanswered", "second").assert_reply("second");
    call("id=answered", "second").assert_problem(409, "new id");
}

fn check_command_line(place: &Place) {
    let call = |body: &str| {
        place.sprag(&[
            "call",
            "jobs",
            "--type",
            "Conformance",
            "--id",
            "form",
            "--timeout",
            "5m",
            "--json",
            "--body",
            body,
        ])
    };
    let refusal = call(&end("discard").to_string());
    assert!(refusal.stderr.contains("`sprag events show form`") && !refusal.stderr.contains("repeated"), "{refusal:?}");
    let corrected = call(&reply("corrected").to_string());
    assert!(corrected.stderr.contains("an earlier call with another body"), "{corrected:?}");
    assert_eq!([&corrected.json()["repeated"], &corrected.json()["body_differs"]], [true, true]);
}
