//! `sprag topology`, against the administration of another host's embedded broker, and the endpoint that it was made for.

use std::fs;

use serde_json::{Value, json};
use sprag_tests::host::Place;

const KEY: &str = "the key of both hosts";

const BROKER: &str = r#"
[host]
console = "127.0.0.1:0"

[embedded]
listen = "127.0.0.1:0"
administration = "127.0.0.1:0"
emulate = "standard"
keys = [{ name = "hosts", key = "file:key.txt" }]
"#;

const CLIENT: &str = r#"
[host]
console = "127.0.0.1:0"
control_key = "file:key.txt"

[servicebus.a]
connection = "file:connection.txt"
administration_port = PORT

[[endpoint]]
name = "billing"
source = { topic = "shop", subscription = "bills", filter = "EventTypeId = 'noop'", transport = "a" }
single_host = true
handlers = ["noop"]
inbox = {}

[handler.noop]
limits.time = "1h"
"#;

#[test]
fn what_an_endpoint_needs_is_shown_made_and_used() {
    let broker = Place::new(BROKER, &[]);
    fs::write(broker.path().join("key.txt"), KEY).expect("written");
    let host = broker.run();
    let file = fs::read_to_string(broker.path().join(".sprag/host.json")).expect("the host has written it");
    let file: Value = serde_json::from_str(&file).expect("it is JSON");
    let port = file["administration"].as_str().and_then(|it| it.rsplit(':').next()).expect("it has an address");
    let place = Place::new(&CLIENT.replace("PORT", port), &[("test-noop", "noop")]);
    let connection = format!(
        "Endpoint=sb://{};SharedAccessKeyName=hosts;SharedAccessKey={KEY};UseDevelopmentEmulator=true",
        file["amqp"].as_str().expect("it serves AMQP")
    );
    fs::write(place.path().join("key.txt"), KEY).expect("written");
    fs::write(place.path().join("connection.txt"), connection).expect("written");

    let missing = place.sprag(&["topology", "diff"]);
    assert_eq!(missing.code, Some(1), "there is something to do: {missing:?}");
    assert!(missing.stdout.contains("billing.deferred") && missing.stdout.contains("shop/bills"), "{missing:?}");
    let refused = place.sprag(&["run"]);
    assert!(refused.code == Some(78) && refused.stderr.contains("SPR0503"), "{refused:?}");

    place.sprag(&["topology", "apply"]).done();
    let nothing = place.sprag(&["topology", "diff", "--json"]).done().json();
    assert_eq!(nothing["a"]["changes"], json!([]), "{nothing}");
    let shown = place.sprag(&["topology", "show"]).done().stdout;
    assert!(shown.contains("billing") && shown.contains("shop"), "{shown}");

    let client = place.run();
    host.send("shop", &[json!({ "id": "m", "session": "s", "type": "noop", "body": {} })]);
    client.outcome("m", "completed");
    assert_eq!(client.stop(), Some(0));
    assert_eq!(host.stop(), Some(0));
}
