//! Repairing failures: concurrent actions, unsupported events, a full engine.

use std::{fs, sync::Barrier};

use serde_json::{Value, json};
use sprag_testkit::databases::{migrated_database, tds::Fake};
use sprag_tests::{
    host::{Answer, Host, PATIENCE, Place, guest, until},
    random::is_soak,
};

const CONFIG: &str = r#"
[embedded]
listen = "off"
administration = "off"

[host]
console = "127.0.0.1:0"
max_size = "16MiB"

[[queue]]
name = "work"
requires_session = true

[[queue]]
name = "tally"

# A queue that a topic feeds passes unknown types.
[[topic]]
name = "feed"
subscriptions = [{ name = "work", forward_to = "work" }]

[handler.main]
limits.time = "1h"
grant = ["state", "http:127.0.0.1"]
config = { key = "value" }

[[endpoint]]
name = "work"
source = { queue = "work" }
handlers = ["main"]
inbox = { mode = "record" }
"#;

fn command(id: &str, session: &str, end: &Value) -> Value {
    json!({ "id": id, "session": session, "type": "Conformance", "body": { "steps": [], "end": end } })
}

fn group_keys(host: &Host, query: &str) -> String {
    let groups = host.items(&format!("/api/groups?{query}"));
    groups.iter().map(|group| group["key"].as_str().expect("a key")).collect::<Vec<_>>().join(",")
}

/// Waits until the event blocks the session of the same name. An external store shows the outcome before the engine has
/// stored the block.
fn until_blocked(host: &Host, id: &str, outcome: &str) -> Value {
    let is_blocked = || host.items("/api/sessions?blocked=true").iter().any(|row| row["session"] == id);
    until("the session is blocked", PATIENCE, || is_blocked().then_some(()));
    host.outcome(id, outcome)
}

/// Sends the requests at once. Exactly one must be accepted, and every other response must name it.
fn race(host: &Host, paths: &[String]) {
    let start = Barrier::new(paths.len());
    let answers: Vec<Answer> = std::thread::scope(|scope| {
        let requests = paths.iter().enumerate().map(|(n, path)| {
            let (api, start) = (host.api(), &start);
            scope.spawn(move || {
                start.wait();
                api.post(path, &format!("{n}{path}"), &json!({ "reason": "race" })).expect("a response")
            })
        });
        requests.collect::<Vec<_>>().into_iter().map(|request| request.join().expect("no panic")).collect()
    });
    let accepted =
        |answer: &Answer| ["/id", "/action", "/actions/0"].iter().find_map(|at| answer.json.pointer(at)?.as_i64());
    let winners: Vec<i64> = answers.iter().filter_map(accepted).collect();
    assert_eq!(winners.len(), 1, "{paths:?}: {answers:#?}");
    let winner = host.get(&format!("/api/actions/{}?wait=30s", winners[0]));
    assert_eq!(winner["state"], "applied");
    let name = format!("action {} ({}) by ", winners[0], winner["kind"].as_str().expect("a kind"));
    let late = paths.iter().map(|path| host.api().post(path, path, &json!({ "reason": "late" })).expect("a response"));
    for refusal in answers.into_iter().filter(|answer| accepted(answer).is_none()).chain(late) {
        assert!(refusal.json.to_string().contains(&name), "{name}: {refusal:?}");
    }
}

/// Starts with a handler for one event type, then deploys one for all types.
fn repair_scenario(store: Option<(&str, &str)>) {
    let table = store.map(|(kind, _)| format!("store = 'db'\n[store.db]\nkind = '{kind}'\nurl = 'file:url.txt'"));
    let place = Place::new(&(CONFIG.to_owned() + &table.unwrap_or_default()), &[("conformance-rust", "main")]);
    if let Some((_, url)) = store {
        fs::write(place.path().join("url.txt"), url).expect("the file is written");
    }
    let host = place.run();
    for round in 0..3 {
        let id = format!("job-{round}");
        host.send("work", &[command(&id, &id, &json!({ "as": "handoff", "reason": "external" }))]);
        until_blocked(&host, &id, "handoff");
        let mut paths = ["events/#/handoff/complete", "events/#/skip", "sessions/#/skip"].repeat(2);
        paths.rotate_left(round);
        race(&host, &paths.iter().map(|path| format!("/api/{}", path.replace('#', &id))).collect::<Vec<_>>());
    }

    let ids: Vec<String> = (0..20).map(|n| format!("new-{}", n * 7 % 20)).collect();
    let types = ["Placed", "Placed", "Paid"].iter().cycle();
    let batch = ids.iter().zip(types).map(|(id, name)| json!({ "id": id, "session": "s", "type": name, "body": "ok" }));
    host.send("work", &batch.collect::<Vec<_>>());
    host.send("work", &[json!({ "id": "noise", "session": "s", "type": "Noise" })]);
    host.outcome("noise", "unsupported");
    place.sprag(&["skip", "--group", &group_keys(&host, "type=Noise"), "--reason", "not ours"]).done();
    host.outcome("noise", "skipped");
    assert_eq!(host.stop(), Some(0));

    fs::copy(guest("test-ledger"), place.handler("main")).expect("the handler is deployed");
    let host = place.run();
    place.sprag(&["resubmit", "--group", &group_keys(&host, "outcome=unsupported")]).done();
    let published = until("every run has published its event id", PATIENCE, || {
        Some(host.items("/api/peek?entity=tally")).filter(|items| items.len() == ids.len())
    });
    assert_eq!(published.iter().map(|it| it["body"].as_str().expect("an id")).collect::<Vec<_>>(), ids);

    for round in 0..if is_soak() { 40 } else { 4 } {
        let id = format!("race-{round}");
        host.send("work", &[json!({ "id": id, "session": id, "type": id, "body": "once" })]);
        let event = until_blocked(&host, &id, "failed");
        let mut paths = [
            format!("/api/events/{id}/resubmit"),
            format!("/api/groups/{}/resubmit", event["group"].as_str().expect("a group")),
            format!("/api/events/{id}/skip"),
            format!("/api/sessions/{id}/skip"),
        ];
        paths.rotate_left(round % 4);
        race(&host, &[paths.clone(), paths].concat());
    }
}

#[test]
fn races_and_bulk_repair_on_the_embedded_store() {
    repair_scenario(None);
}

#[test]
fn a_parked_event_shows_its_own_message() {
    let place = Place::new(CONFIG, &[("test-ledger", "main")]);
    let host = place.run();
    let message = |id: &str| json!({ "id": id, "session": "s", "type": "Work", "body": format!("body of {id}") });
    host.send("work", &["blocker", "a", "A"].map(message));
    host.outcome("A", "deferred");
    place.sprag(&["endpoints", "pause", "work", "--reason", "keeps the skip queued"]).done();
    place.sprag(&["skip", "A", "--reason", "obsolete", "--no-wait"]).done();
    let shown = place.sprag(&["events", "show", "A", "--json"]).done().json();
    assert_eq!(shown["message"]["body"], "body of A", "{shown}");
    let queued = host.get("/api/peek?entity=work").to_string();
    assert!(queued.contains("SkipRequest") && !queued.contains("Signature"), "{queued}");
}

#[test]
fn listings_show_the_type_and_id_from_the_envelope() {
    let place = Place::new(CONFIG, &[("test-ledger", "main")]);
    let host = place.run();
    let body = |id: &str| json!({ "specversion": "1.0", "source": "/shop", "type": "shop.placed", "id": id });
    host.send(
        "work",
        &["first", "second"].map(|id| json!({ "id": format!("wire-{id}"), "session": "s", "body": body(id) })),
    );
    host.outcome("second", "deferred");
    place.sprag(&["send", "work", "--session", "s", "--body", &body("third").to_string(), "--at", "1h"]).done();
    for (listing, id) in [
        ("parked?type=shop.placed", "second"),
        ("peek?entity=work&part=parked", "second"),
        ("scheduled?type=shop.placed", "third"),
    ] {
        let row = &host.items(&format!("/api/{listing}"))[0];
        assert_eq!((&row["event_id"], &row["event_type"]), (&json!(id), &json!("shop.placed")), "{listing}");
    }
}

#[test]
fn a_full_engine_is_reported_and_can_be_freed() {
    let place = Place::new(CONFIG, &[("test-ledger", "main")]);
    let host = place.run();
    let body = format!("never+{}", "x".repeat(200_000));
    let send = |id: &str| {
        let message = json!({ "id": id, "session": id, "type": "Work", "body": body });
        host.api().send("work", &[message]).expect("a response")
    };
    let warning = || {
        let health = host.get("/api/health");
        assert_eq!(health["ready"], true);
        let check = health["checks"].as_array().and_then(|all| all.iter().find(|check| check["name"] == "storage"));
        check.expect("the storage check")["reason"].as_str().unwrap_or_default().to_owned()
    };
    assert_eq!(warning(), "");
    let (mut accepted, mut last_warning) = (0, String::new());
    while send(&format!("m{accepted}")).status == 200 {
        host.outcome(&format!("m{accepted}"), "failed");
        last_warning = warning();
        accepted += 1;
        assert!(accepted < 100, "the limit is not enforced");
    }
    assert!(last_warning.contains("the engine is nearly full"), "{last_warning}");
    let doctor = place.sprag(&["doctor"]).stdout;
    assert!(doctor.contains("the engine is full and refuses sends"), "{doctor}");
    let metrics = host.scrape().text;
    for series in ["full 1", "refused_sends_total 1", "limit_bytes 16777216"] {
        assert!(metrics.contains(&format!("\nsprag_engine_{series}")), "{series}: {metrics}");
    }

    let purge = || place.sprag(&["purge-events", "--history", "--yes", "--json"]).done().json()["count"].clone();
    assert_eq!(purge(), 0, "failures are never purged");
    place.sprag(&["skip", "--group", &group_keys(&host, "outcome=failed"), "--reason", "bad batch"]).done();
    assert_eq!(place.sprag(&["purge-events"]).code, Some(2));
    let refusal = send("after").json;
    assert_eq!(refusal["code"], "SPR0206");
    for advice in [refusal.to_string(), warning()] {
        assert!(advice.contains("`sprag purge-events --history --yes`"), "{advice}");
    }
    assert_eq!(purge(), accepted);
    assert_eq!(warning(), "");
    assert!(host.scrape().text.contains("\nsprag_engine_full 0"));
    send("after").ok();
    host.outcome("after", "failed");
    send("m0").ok();
    assert_eq!(host.outcome("m0", "skipped")["duplicates"], 1, "a purged event does not run again");
}

mod variants {
    use super::*;

    #[tokio::test(flavor = "multi_thread")]
    async fn races_and_bulk_repair_on_postgres() {
        let database = migrated_database().await;
        repair_scenario(Some(("postgres", database.url())));
    }

    #[tokio::test(flavor = "multi_thread")]
    async fn races_and_bulk_repair_on_the_sql_server_fake() {
        let fake = Fake::start().await;
        repair_scenario(Some(("sqlserver", &fake.url())));
    }
}
