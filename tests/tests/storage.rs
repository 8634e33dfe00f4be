//! The storage forecast, and dropping history to make room.

use rusqlite::Connection;
use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, until},
};

const CONFIG: &str = r#"
host.console = "127.0.0.1:0"
handler.main = { limits.time = "1h", grant = ["state", "http:127.0.0.1"], config = { key = "value" } }
queue = [{ name = "tally" }]
"#;

fn place(settings: &str) -> Place {
    Place::new(&format!("{CONFIG}{settings}"), &[("test-ledger", "main")])
}

/// An empty engine two hours ago.
fn earlier_samples() -> Vec<u8> {
    json!([{ "at": sprag_clock::now().0 - 7_200_000, "bytes": 0 }]).to_string().into_bytes()
}

fn forecast(host: &Host) -> Value {
    until("the growth is known", PATIENCE, || {
        let health = host.get("/api/health");
        let check = health["checks"].as_array()?.iter().find(|check| check["name"] == "storage forecast")?;
        check["reason"].as_str()?.contains("growing by").then(|| check.clone())
    })
}

#[test]
fn the_forecast_continues_after_a_restart() {
    let place = place("host.max_size = '16MiB'\nendpoint = [{ name = 'work' }]");
    assert_eq!(place.run().stop(), Some(0));
    let database = Connection::open(place.database()).unwrap();
    database.execute("INSERT OR IGNORE INTO endpoint (name) VALUES (char(1) || 'cluster')", []).unwrap();
    let insert = "INSERT OR REPLACE INTO state (endpoint, key, version, value) \
                  SELECT id, 'storage-samples/embedded', 1, ? FROM endpoint WHERE name = char(1) || 'cluster'";
    database.execute(insert, [earlier_samples()]).unwrap();
    drop(database);

    let host = place.run();
    let check = forecast(&host);
    assert_eq!((&check["ok"], &check["needed"]), (&json!(false), &json!(false)), "{check}");
    let growth = host.metric("sprag_storage_growth_bytes_per_second");
    let size_when_full = growth * (7_200.0 + host.metric("sprag_storage_full_in_seconds"));
    assert_eq!((size_when_full / f64::from(1 << 20)).round(), 16.0);
}

#[test]
fn postgres_has_a_growth_but_no_time_at_which_it_is_full() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let insert = "INSERT INTO sprag_state (endpoint, key, version, value) \
                  VALUES (chr(1) || 'cluster', 'storage-samples/postgres', nextval('sprag_version'), $1)";
    runtime.block_on(async { database.client().await.execute(insert, &[&earlier_samples()]).await }).unwrap();
    let store = "store.db = { kind = 'postgres', url = 'file:database.txt' }";
    let place = place(&format!("host.engine = 'db'\n{store}\nendpoint = [{{ name = 'work' }}]"));
    flow::set_url(&place, database.url());
    let host = place.run();
    assert_eq!(forecast(&host)["ok"], true);
    assert!(host.metric("sprag_storage_growth_bytes_per_second") > 0.0);
    assert!(!host.scrape().text.contains("\nsprag_storage_full_in_seconds"));
    let doctor = place.sprag(&["doctor"]).stdout;
    assert!(doctor.contains("the server's free space is unknown"), "{doctor}");
}

#[test]
fn an_endpoint_drops_its_oldest_history_instead_of_refusing_sends() {
    let place = place(
        "host.max_size = '16MiB'\n\
         endpoint = [{ name = 'work', handlers = ['main'], keep_bodies = true, drop_history_when_full = true }, \
         { name = 'other', handlers = ['main'] }]",
    );
    let host = place.run();
    let process = |endpoint: &str, id: &str, session: &str, body: &str, outcome: &str| {
        host.send(endpoint, &[json!({ "id": id, "session": session, "type": "Work", "body": body })]);
        host.outcome(id, outcome)
    };
    let staying = [
        ("other", "elsewhere", "s", "ok", "completed"),
        ("work", "before-block", "blocked", "ok", "completed"),
        ("work", "blocker", "blocked", "never", "failed"),
        ("work", "parked", "blocked", "ok", "deferred"),
    ];
    for (endpoint, id, session, body, outcome) in staying {
        process(endpoint, id, session, body, outcome);
    }
    let body = format!("ok+{}", "x".repeat(900_000));
    for number in 0..20 {
        process("work", &format!("m{number}"), "s", &body, "completed");
        until("there is room", PATIENCE, || {
            (host.metric("sprag_engine_used_bytes") < f64::from(14 << 20)).then_some(())
        });
    }
    for (_, id, _, _, outcome) in staying {
        host.outcome(id, outcome);
    }
    let events = host.items("/api/events?endpoint=work&session=s");
    assert!((10..20).contains(&events.len()), "{} events are left", events.len());
    for (event, number) in events.iter().zip((0..20).rev()) {
        assert_eq!(event["event_id"], format!("m{number}"));
    }
    host.wait_for_metric("sprag_storage_dropped_events_total", 20 - events.len());
    assert_eq!(host.items("/api/inbox?endpoint=work").len(), 21);
    assert_eq!(process("work", "m0", "s", "never", "skipped")["duplicates"], 1, "a dropped event does not run again");
}
