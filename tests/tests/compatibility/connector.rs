//! The Service Bus connector's position that `connector.py` left in the data of 0.5.0 and later.

use std::fs;

use serde_json::{Value, json};
use sprag_tests::host::{Host, Place};

use super::{
    fixtures::{Postgres, Release, read, read_json, replace_in},
    upgrading::apply,
};

/// Starts the recorded broker, and points the directory's configuration to it.
fn start_broker(place: &Place) -> Host {
    let directory = Place::of(&place.path().join("broker"));
    let broker = directory.run();
    let addresses: Value = read_json(&directory, ".sprag/host.json");
    let amqp = addresses["amqp"].as_str().expect("an address");
    let key = read(&directory.path().join("key.txt"));
    let connection =
        format!("Endpoint=sb://{amqp};SharedAccessKeyName=admin;SharedAccessKey={key};UseDevelopmentEmulator=true");
    fs::write(place.path().join("connection.txt"), connection).expect("a writable directory");

    let (_, port) = addresses["administration"].as_str().and_then(|it| it.rsplit_once(':')).expect("an address");
    replace_in(place, "sprag.toml", "ADMINISTRATION_PORT", port);
    broker
}

/// Both the broker and the engine have message 3. Without an inbox, only the position keeps it from running twice.
fn resume(place: &Place) {
    let broker = start_broker(place);
    assert_eq!(broker.items("/api/peek?entity=orders").len(), 1);
    broker.send("orders", &[json!({ "id": "4", "session": "remote", "type": "Order", "body": { "label": "4" } })]);

    // The recorded file has two endpoints, so each needs its list.
    replace_in(place, "sprag.toml", "[[endpoint]]\n", "[[endpoint]]\nhandlers = [\"orders\"]\n");
    apply(place, &[]);
    let host = place.run();
    place.sprag(&["endpoints", "resume", "orders"]).done();
    host.outcome("4", "completed");
    assert_eq!(host.get("/api/state/value?endpoint=orders&key=remote")["value"], r#"["1","2","3","4"]"#);
}

#[test]
fn reading_resumes_from_a_0_5_0_data_directory() {
    resume(&Release::V0_5.unpack_with_orders("servicebus", "embedded"));
}

#[test]
fn reading_resumes_from_a_0_5_0_postgresql_engine() {
    let place = Release::V0_5.unpack_with_orders("servicebus", "postgres");
    let _postgres = Postgres::restore(&place);
    resume(&place);
}

mod variants {
    use super::*;

    #[test]
    fn reading_resumes_from_a_0_6_0_data_directory() {
        resume(&Release::V0_6.unpack_with_orders("servicebus", "embedded"));
    }

    #[test]
    fn reading_resumes_from_a_0_6_0_postgresql_engine() {
        let place = Release::V0_6.unpack_with_orders("servicebus", "postgres");
        let _postgres = Postgres::restore(&place);
        resume(&place);
    }
}
