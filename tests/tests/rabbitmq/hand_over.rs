//! Going back to another consumer, and publishing in order. `pika` is the producer and the other consumer.

use std::{fs, ops::Range};

use serde_json::{Value, json};
use sprag_testkit::databases::{
    migrated_database,
    rabbitmq::{RabbitMq, Setup},
};
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, until},
};

use super::{
    EMBEDDED, MAX_BACKLOG, POSTGRES, apply_topology, await_health, counts, expect_numbers, produce, project,
    round_trip, send_numbers,
};

const BACKLOG: usize = 300;
/// Where the host stops reading while its endpoint is paused.
const MIDWAY: usize = 100;
const CONNECTOR: &str = "connector work";
const HAND_OVER: &[&str] = &["offsets", "hand-over", "work", "--reason", "rollback", "--json"];

fn edit_config(place: &Place, from: &str, to: &str) {
    let file = place.path().join("sprag.toml");
    let config = fs::read_to_string(&file).expect("read the configuration");
    assert!(config.contains(from), "{config}");
    fs::write(file, config.replace(from, to)).expect("write the configuration");
}

fn project_with_backlog(engine: &str, server: &RabbitMq) -> Place {
    let place = project(engine, &server.url(), "", &["work"]);
    edit_config(&place, &format!("max_backlog = {MAX_BACKLOG}"), &format!("max_backlog = {MIDWAY}"));
    place
}

/// Empties the queue, and returns the ids in their order.
fn take_ids(server: &RabbitMq, queue: &str) -> Vec<String> {
    let ready = counts(server, queue).0;
    let ids = server.pika(&format!(
        "
        deliveries = channel.consume('{queue}', auto_ack=True)
        print(json.dumps([next(deliveries)[1].message_id for _ in range({ready})]))"
    ));
    serde_json::from_str(&ids).expect("a list of ids")
}

fn ids(numbers: Range<usize>) -> Vec<String> {
    numbers.map(|number| format!("work-{number}")).collect()
}

/// Runs the command, which must exit with 75, and returns the kinds of unfinished work.
fn list_unfinished(place: &Place) -> Value {
    let ended = place.sprag(HAND_OVER);
    assert_eq!(ended.code, Some(75), "{ended:?}");
    ended.json()["unfinished"].as_array().expect("a list").iter().map(|work| work["kind"].clone()).collect()
}

fn finish_hand_over(place: &Place) {
    let result = until("the hand-over succeeds", PATIENCE, || {
        let ended = place.sprag(HAND_OVER);
        (ended.code != Some(75)).then(|| ended.done().json())
    });
    assert_eq!(result, json!({ "group": null, "queue": "work", "unfinished": [], "audit_error": null }));
}

/// Sends the backlog to a paused endpoint, and returns how many messages the host has stored.
fn store_part_of_backlog(server: &RabbitMq, place: &Place, host: &Host) -> usize {
    place.sprag(&["endpoints", "pause", "work", "--reason", "test"]).done();
    send_numbers(server, &["work"], 0..BACKLOG);
    until("the host has stopped at its limit", PATIENCE, || {
        let ((ready, consumers), stored) = (counts(server, "work"), flow::waiting(&host.api())?);
        (consumers == 0 && stored >= MIDWAY && ready + stored == BACKLOG).then_some(stored)
    })
}

/// The first `stored` messages have run, and the others are on the broker.
fn expect_split(server: &RabbitMq, stored: usize) {
    assert_eq!(counts(server, "results").0, stored);
    expect_numbers(server, &["work"], 0..stored);
    assert_eq!(take_ids(server, "work"), ids(stored..BACKLOG));
}

fn a_hand_over_survives_a_kill(server: &RabbitMq, place: &Place) -> Host {
    let host = place.run();
    let stored = store_part_of_backlog(server, place, &host);
    assert_eq!(list_unfinished(place), json!(["queued"]));
    host.kill();
    let host = place.run();
    await_health(&host, CONNECTOR, Some("sprag offsets seek work --to committed"));
    place.sprag(&["endpoints", "resume", "work"]).done();
    finish_hand_over(place);
    expect_split(server, stored);
    let audited = host.items("/api/audit").into_iter().filter(|entry| entry["verb"] == "hand-over");
    assert_eq!(Vec::from_iter(audited.map(|entry| entry["reason"].clone())), ["rollback"]);
    host
}

fn a_seek_resumes_reading(server: &RabbitMq, place: &Place) {
    let refused = place.sprag(&["offsets", "seek", "work", "--to", "earliest"]);
    assert!(refused.code != Some(0) && refused.stderr.contains("--to committed"), "{refused:?}");
    let resumed = place.sprag(&["offsets", "seek", "work", "--to", "committed"]).done();
    assert_eq!(resumed.stdout, "work continues to read work\n");
    round_trip(server, 1_000..1_010);
}

fn a_reconnect_is_not_another_consumer(server: &RabbitMq, host: &Host) {
    // An unconfirmed message would be published twice.
    until("the outbox is empty", PATIENCE, || host.items("/api/outbox").is_empty().then_some(()));
    server.ctl(&["close_all_connections", "test"]);
    round_trip(server, 1_010..1_020);
    assert!(!host.log().contains("has another consumer"), "{}", host.log());
}

/// The queue is declared as BareWire does, so the broker would divide the messages between its consumers.
fn an_ordered_source_yields_to_another_consumer(server: &RabbitMq) {
    server.pika(
        "
        channel.queue_delete('work')
        for name in ['work', 'release']: channel.queue_declare(name, durable=True)
        channel.queue_bind('work', 'in', 'work')",
    );
    let place = &project_with_backlog(EMBEDDED, server);
    let host = &place.run();
    round_trip(server, 1_990..2_000);
    std::thread::scope(|scope| {
        let other = scope.spawn(|| {
            server.pika(
                "
                ids = []
                channel.basic_consume('work', lambda _, __, fields, ___: ids.append(fields.message_id), True)
                released = next(channel.consume('release', auto_ack=True, inactivity_timeout=60))[0]
                while released and len(ids) < 20: connection.process_data_events(None)
                print(json.dumps(ids))",
            )
        });
        await_health(host, CONNECTOR, Some("has another consumer"));
        until("only the other consumer is left", PATIENCE, || (counts(server, "work").1 == 1).then_some(()));
        assert!(host.log().contains("has another consumer"));
        assert!(place.sprag(&["doctor"]).stdout.contains("has another consumer"));
        send_numbers(server, &["work"], 2_000..2_020);
        server.pika("channel.basic_publish('', 'release', '')");
        let received = other.join().expect("the other consumer ends");
        assert_eq!(serde_json::from_str::<Value>(&received).expect("JSON"), json!(ids(2_000..2_020)));
    });
    round_trip(server, 2_020..2_030);
    await_health(host, CONNECTOR, None);
}

fn a_hand_over_lists_failures_and_delayed_messages(server: &RabbitMq, place: &Place, host: &Host) {
    produce(server, "send('later', 'b', 'schedule')\nsend('declined', 'a', 'failed no')\nsend('parked', 'a', 'ok')");
    host.outcome("later", "completed");
    host.outcome("parked", "deferred");
    until("the delayed message has left the outbox", PATIENCE, || host.items("/api/outbox").is_empty().then_some(()));
    let kinds = list_unfinished(place);
    for kind in ["parked", "delayed", "unresolved"] {
        assert!(kinds.as_array().expect("a list").contains(&json!(kind)), "{kinds}");
    }
    assert_eq!(counts(server, "work"), (0, 0));
}

/// The rate keeps the host reading and running when the command arrives.
fn a_running_endpoint_is_handed_over_midway(server: &RabbitMq) {
    let place = project(EMBEDDED, &server.url(), "", &["work"]);
    edit_config(&place, "handlers = ['probe']", "handlers = ['probe']\nrate = '10/s'");
    send_numbers(server, &["work"], 0..BACKLOG);
    let host = place.run();
    host.outcome("work-5", "completed");
    finish_hand_over(&place);
    let left = counts(server, "work").0;
    assert!(left > 0);
    expect_split(server, BACKLOG - left);
    assert_eq!(host.stop(), Some(0));
}

fn a_concurrency_of_one_publishes_in_order(server: &RabbitMq) {
    let place = project_with_backlog(EMBEDDED, server);
    edit_config(&place, "session_from = 'key'", "session_from = false");
    edit_config(&place, "handlers = ['probe']", "handlers = ['probe']\nconcurrency = 1");
    send_numbers(server, &["work"], 0..200);
    let host = place.run();
    until("all messages are published", PATIENCE, || (counts(server, "results").0 == 200).then_some(()));
    assert_eq!(take_ids(server, "results"), ids(0..200));
    assert_eq!(host.stop(), Some(0));
}

/// The command goes to the standby host. Neither host takes the other for another consumer.
fn two_hosts_hand_over_on_postgresql(server: &RabbitMq) {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let [first, second] = [(); 2].map(|()| project_with_backlog(POSTGRES, server));
    flow::set_url(&first, database.url());
    flow::set_url(&second, database.url());
    let reader = first.run();
    round_trip(server, 1_000..1_004);
    let standby = second.run();
    await_health(&standby, CONNECTOR, None);
    round_trip(server, 1_004..1_008);
    finish_hand_over(&second);
    assert_eq!(counts(server, "work"), (0, 0));
    second.sprag(&["offsets", "seek", "work", "--to", "committed"]).done();
    round_trip(server, 1_008..1_012);
    finish_hand_over(&first);
    for host in [&reader, &standby] {
        await_health(host, CONNECTOR, Some("handed over"));
        assert!(!host.log().contains("has another consumer"), "{}", host.log());
    }
    assert_eq!(standby.stop(), Some(0));

    first.sprag(&["offsets", "seek", "work", "--to", "committed"]).done();
    let stored = store_part_of_backlog(server, &first, &reader);
    assert_eq!(list_unfinished(&first), json!(["queued"]));
    reader.kill();
    let successor = second.run();
    second.sprag(&["endpoints", "resume", "work"]).done();
    finish_hand_over(&second);
    expect_split(server, stored);
    assert_eq!(successor.stop(), Some(0));
}

#[test]
fn another_consumer_continues_where_sprag_stopped() {
    let server = start_server_with_topology();
    let place = project_with_backlog(EMBEDDED, &server);
    let host = a_hand_over_survives_a_kill(&server, &place);
    a_seek_resumes_reading(&server, &place);
    a_reconnect_is_not_another_consumer(&server, &host);
    a_hand_over_lists_failures_and_delayed_messages(&server, &place, &host);
    assert_eq!(host.stop(), Some(0));
}

fn start_server_with_topology() -> RabbitMq {
    let server = RabbitMq::start(Setup::default());
    apply_topology(&server, &project_with_backlog(EMBEDDED, &server));
    server
}

#[test]
fn running_hosts_hand_over() {
    let server = start_server_with_topology();
    a_running_endpoint_is_handed_over_midway(&server);
    two_hosts_hand_over_on_postgresql(&server);
}

#[test]
fn messages_keep_their_order_for_other_consumers() {
    let server = start_server_with_topology();
    a_concurrency_of_one_publishes_in_order(&server);
    an_ordered_source_yields_to_another_consumer(&server);
}
