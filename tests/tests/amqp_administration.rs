//! The administration API of a real host, reached through its AMQP port.

use std::{fs, time::Duration};

use serde_json::Value;
use sprag_servicebus::{
    ConnectionString,
    administration::{Administration, Config, Path, Setting},
};
use sprag_tests::{
    flow,
    host::{PATIENCE, Place, until},
};

const CONFIG: &str = r#"
[host]
console = "127.0.0.1:0"

[embedded]
listen = "127.0.0.1:0"
administration = "127.0.0.1:0"
keys = [{ name = "admin", key = "file:key.txt" }]
"#;
const KEY: &str = "the key of this test";
const IDLE: Duration = Duration::from_secs(300);
/// The host looks for idle entities this long after its start.
const FIRST_IDLE_CHECK: Duration = Duration::from_secs(60);

fn connect(place: &Place) -> Administration {
    let file = fs::read_to_string(place.path().join(".sprag/host.json")).expect("the host has written it");
    let file: Value = serde_json::from_str(&file).expect("it is JSON");
    let address = file["amqp"].as_str().expect("the host serves AMQP");
    let text =
        format!("Endpoint=sb://{address};SharedAccessKeyName=admin;SharedAccessKey={KEY};UseDevelopmentEmulator=true");
    let connection = ConnectionString::parse(&text).expect("it is valid");
    let port = address.rsplit(':').next().expect("it has a port").parse().expect("it is a number");
    Administration::new(Config { port: Some(port), ..Config::new(connection) }).expect("it is valid")
}

#[test]
fn a_queue_created_through_the_amqp_port_is_deleted_when_idle() {
    let runtime = flow::runtime();
    let place = Place::new(CONFIG, &[]);
    fs::write(place.path().join("key.txt"), KEY).expect("the file can be written");
    let temporary = Path::queue("temporary");
    let permanent = Path::queue("permanent");

    let host = place.run();
    let client = connect(&place);
    let created = runtime.block_on(client.create(&temporary, &[Setting::AutoDeleteOnIdle(Some(IDLE))], None));
    assert_eq!(created.expect("the queue is created").auto_delete_on_idle, Some(IDLE));
    runtime.block_on(client.create(&permanent, &[], None)).expect("the queue is created");
    assert_eq!(host.stop(), Some(0));

    // Both queues were last used a day ago.
    let database = rusqlite::Connection::open(place.database()).expect("the database opens");
    database.execute("UPDATE entity SET updated_at = updated_at - 86400000", []).expect("the rows can be changed");
    database.execute("DELETE FROM counter WHERE name LIKE 'accessed:%'", []).expect("the rows can be deleted");
    drop(database);

    let host = place.run();
    let is_removed = || host.log().contains("idle entity removed").then_some(());
    until("the idle queue is deleted", FIRST_IDLE_CHECK + PATIENCE, is_removed);
    let client = connect(&place);
    assert!(!runtime.block_on(client.exists(&temporary)).expect("the host answers"));
    assert!(runtime.block_on(client.exists(&permanent)).expect("the host answers"));
    assert_eq!(host.stop(), Some(0));
}
