//! Input as editors, shells and other programs save it, sent to the real process.

use std::{fs, process::Command};

use serde_json::{Value, json};
use sprag_testkit::databases::fresh_database;
use sprag_tests::host::{Host, Place, binary};

const CONFIG: &str = r#"
[host]
console = "127.0.0.1:0"
max_size = "64Mi"

[[queue]]
name = "unread"
lock_duration = "PT30S"
ttl = "14.00:00:00"

[[queue]]
name = "tally"

[[queue]]
name = "work"
requires_session = true

[[endpoint]]
name = "work"
source = { queue = "work" }
inbox = {}
keep_bodies = true

[handler.ledger]
limits.time = "1h"
grant = ["state"]
"#;

const BODY: &str = r#"{"z": 19.90, "amount":1234567890.123456789012,"big":123456789012345678901234,"ü":"\u00fc"}"#;

/// As Windows PowerShell's `>` saves text.
fn utf16(text: &str) -> Vec<u8> {
    format!("\u{feff}{text}").replace('\n', "\r\n").encode_utf16().flat_map(u16::to_le_bytes).collect()
}

fn encodings(text: &str) -> [Vec<u8>; 3] {
    [text.into(), format!("\u{feff}{text}").into(), utf16(text)]
}

fn save(place: &Place, name: &str, bytes: &[u8]) {
    fs::write(place.path().join(name), bytes).expect("the file is written");
}

fn start() -> (Place, Host) {
    let place = Place::new("", &[("test-ledger", "ledger")]);
    save(&place, "sprag.toml", &utf16(CONFIG));
    let host = place.run();
    (place, host)
}

/// Posts the bytes unchanged, and returns the status.
fn post(place: &Place, host: &Host, path: &str, bytes: &[u8]) -> u16 {
    let file = fs::read(place.path().join(".sprag/host.json")).expect("the host is running");
    let file: Value = serde_json::from_slice(&file).expect("JSON");
    let authorization = format!("Bearer {}", file["token"].as_str().expect("a token"));
    let agent: ureq::Agent = ureq::Agent::config_builder().http_status_as_error(false).proxy(None).build().into();
    let request = agent.post(format!("{}{path}", host.address())).header("authorization", authorization);
    request.send(bytes).expect("a response").status().as_u16()
}

#[test]
fn every_route_delivers_the_body_as_written() {
    let (place, host) = start();
    let message = format!(r#"{{"Type":"T","Id":17,"Session":42,"Body":{BODY}}}"#);
    let event = format!(r#"{{"specversion":"1.0","source":"/s","type":"T","id":17,"subject":42,"data":{BODY}}}"#);
    let array = format!("[\n  {message},\n  {event}\n]\n");
    for bytes in [encodings(&format!("{message}\n{event}\n")), encodings(&array)].concat() {
        save(&place, "messages", &bytes);
        place.sprag(&["send", "unread", "--file", "messages"]).done();
        assert_eq!(post(&place, &host, "/api/send/unread", &bytes), 200);
    }
    for bytes in encodings(&format!(r#"{{"Entity":"unread","Messages":{array}}}"#)) {
        assert_eq!(post(&place, &host, "/api/send", &bytes), 200);
    }
    for bytes in encodings(BODY) {
        save(&place, "body", &bytes);
        place.sprag(&["send", "unread", "--id", "17", "--session", "42", "--body", "@body"]).done();
    }
    let truncated = format!("[{message},");
    assert_eq!(post(&place, &host, "/api/send/unread", truncated.as_bytes()), 400);

    let queued = host.items("/api/peek?entity=unread");
    assert_eq!(queued.len(), 24 + 6 + 3);
    for message in queued {
        assert_eq!([&message["message_id"], &message["session"], &message["body"]], ["17", "42", BODY]);
    }
}

#[test]
fn a_resubmitted_cloud_event_keeps_its_body_through_export_and_import() {
    let (place, host) = start();
    let event = json!({
        "specversion": "1.0", "source": "/s", "type": "Work", "id": "e1", "subject": "s",
        "datacontenttype": "text/plain", "data": "never",
    });
    host.send("work", &[event]);
    host.outcome("e1", "failed");
    let request = utf16(&format!(r#"{{"Body":{BODY}}}"#));
    assert_eq!(post(&place, &host, "/api/events/e1/resubmit?wait=PT30S", &request), 200);

    save(&place, "export.json", &utf16(&place.sprag(&["export", "e1"]).done().stdout));
    save(&place, "fixed", &utf16("ok"));
    place.sprag(&["resubmit", "e1", "--body", "@fixed"]).done();
    host.outcome("e1", "completed");

    let imported = place.sprag(&["import", "export.json", "--json"]).done().json();
    let copy = imported["event_id"].as_str().unwrap();
    host.outcome(copy, "failed");
    assert_eq!(host.get(&format!("/api/events/{copy}"))["message"]["body"], BODY);
}

#[test]
fn ids_from_a_listing_can_be_pasted_into_a_shell() {
    let (place, host) = start();
    let long = "0123456789".repeat(10);
    for id in [long.as_str(), "it's $5/a?b#c", "-100", "a\u{202e}b"] {
        host.send("work", &[json!({ "id": id, "session": id, "type": "Work", "body": "never" })]);
        let encoded: String = id.bytes().flat_map(|byte| ["%".to_owned(), format!("{byte:02x}")]).collect();
        host.outcome(&encoded, "failed");
        let paste = |listing: &[&str], command: &str| {
            let table = place.sprag(listing).done().stdout;
            assert!(table.is_ascii(), "{table}");
            let word = table.lines().nth(1).unwrap().split("  ").next().unwrap();
            let mut shell = Command::new("sh");
            shell.args(["-c", &format!("\"$0\" {command} {word}")]).arg(binary()).current_dir(place.path());
            let output = shell.output().unwrap();
            assert!(output.status.success(), "{command} {word}: {output:?}");
        };
        paste(&["events"], "events show --json");
        paste(&["events", "groups"], "resubmit --dry-run --group");
        paste(&["sessions", "--blocked"], "skip-session --reason test");
        host.outcome(&encoded, "skipped");
    }
    assert!(place.sprag(&["events", "show", "0123"]).done().stdout.contains(&long));
    assert_eq!(place.sprag(&["resubmit", "0123", "--again"]).code, Some(1), "an action needs the whole id");
}

#[tokio::test(flavor = "multi_thread")]
async fn connection_strings_reach_postgresql() {
    let database = fresh_database().await;
    let client = database.client().await;
    let (login, server) = database.url().split('/').nth(2).unwrap().split_once('@').unwrap();
    let (user, password) = login.split_once(':').unwrap_or((login, ""));
    let (server, port) = server.rsplit_once(':').unwrap_or((server, "5432"));
    let name = database.name();
    let npgsql = format!("Server={server};Port={port};Database={name};User Id={user};Password={password}");
    let libpq = format!("host={server} port={port} dbname={name} user={user} password='{password}'");
    for (schema, text) in [
        ("one", format!("{npgsql};Search Path=one, public;Pooling=true;\n")),
        ("two", format!("{libpq} options='-c search_path=two'\n")),
    ] {
        client.batch_execute(&format!("CREATE SCHEMA {schema}")).await.unwrap();
        let config = CONFIG.replace("inbox = {}", "inbox = false\nstore = 'main'")
            + "[store.main]\nkind = 'postgres'\nurl = 'file:url'";
        let place = Place::new(&config, &[("test-ledger", "ledger")]);
        save(&place, "url", &utf16(&text));
        let host = place.run();
        let tables = client.query("SELECT 1 FROM pg_tables WHERE schemaname = $1", &[&schema]).await.unwrap();
        assert!(!tables.is_empty(), "{schema}: {}", host.log());
    }
}
