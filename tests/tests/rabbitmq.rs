//! The RabbitMQ connector against a real server, with `pika` as producer and consumer.
//!
//! Starting a server is expensive, so each test runs several scenarios on one.

mod declarations;
mod frameworks;
mod hand_over;
mod sagas;

use std::{collections::BTreeMap, fs, ops::Range, path::Path};

use serde_json::{Value, json};
use sprag_testkit::databases::{
    PASSWORD, migrated_database,
    rabbitmq::{RabbitMq, Setup},
};
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, until},
    proxy::{Proxy, Slowness},
};

use crate::services::workflows::timeouts;

const EMBEDDED: &str = "[embedded]\nlisten = 'off'\nadministration = 'off'";
const POSTGRES: &str = "engine = 'db'\n[store.db]\nkind = 'postgres'\nurl = 'file:database.txt'";
const CERTIFICATES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tls");
const PREFETCH: usize = 8;
const MAX_BACKLOG: usize = 10;
/// Another application's declarations, which differ from those that `sprag topology apply` would make.
const DECLARE_QUORUM_QUEUE: &str = "\
    channel.queue_declare('work', durable=True, arguments={'x-queue-type': 'quorum', 'x-max-length': 9999})\n\
    channel.exchange_declare('out', 'fanout', durable=True)";

/// One endpoint per queue. The body `publish-id X` makes the handler publish a message with the id X to `out`.
fn project(engine: &str, url: &str, broker_keys: &str, queues: &[&str]) -> Place {
    let mut config = format!(
        "[host]\nconsole = '127.0.0.1:0'\n{engine}\n[handler.probe]\nlimits.time = '1h'\ngrant = ['state', 'config']\n\
         [rabbitmq.main]\nurl = 'file:url.txt'\nprefetch = {PREFETCH}\n{broker_keys}\n\
         exchanges = [{{ name = 'out' }}, {{ name = 'unbound' }}, {{ name = 'deleted' }}, \
         {{ name = 'optional', mandatory = false }}, {{ name = 'full', exchange = '' }}]\n"
    );
    for queue in queues {
        config += &format!(
            "[[endpoint]]\nname = '{queue}'\nhandlers = ['probe']\ninbox = {{}}\npublish_format = 'plain'\n\
             source = {{ queue = '{queue}', transport = 'main', \
             session_from = 'key', max_backlog = {MAX_BACKLOG}, bindings = [{{ exchange = 'in', \
             routing_key = '{queue}.#' }}] }}\n"
        );
    }
    let place = Place::new(&config, &[("test-probe", "probe")]);
    fs::write(place.path().join("url.txt"), url).expect("write the URL");
    place
}

/// Runs Python code that can call `send`.
#[track_caller]
fn produce(server: &RabbitMq, code: &str) -> String {
    server.pika(&format!(
        "def send(id, key, body, to='work', **more): channel.basic_publish('in', to, body, pika.BasicProperties(\
         message_id=id, type='probe', headers={{'key': key}} if key else None, delivery_mode=2, **more), True)\n{code}"
    ))
}

fn apply_topology(server: &RabbitMq, place: &Place) {
    place.sprag(&["topology", "apply"]).done();
    server.pika("channel.queue_declare('results', durable=True); channel.queue_bind('results', 'out', '#')");
}

/// Sends the numbers to each queue, alternating between two sessions.
fn send_numbers(server: &RabbitMq, queues: &[&str], Range { start, end }: Range<usize>) {
    let send = "send(f'{q}-{n}', f'{q}-{n % 2}', f'publish-id {q}-{n}', q)";
    produce(server, &format!("for q in {queues:?}:\n for n in range({start}, {end}): {send}"));
}

/// Consumes `results` until every number has arrived, and checks each session's order. Delivery is at least once.
#[track_caller]
fn expect_numbers(server: &RabbitMq, queues: &[&str], numbers: Range<usize>) {
    let mut expected = BTreeMap::<String, Vec<String>>::new();
    for queue in queues {
        for number in numbers.clone() {
            expected.entry(format!("{queue}-{}", number % 2)).or_default().push(format!("{queue}-{number}"));
        }
    }
    let ids: Vec<_> = expected.values().flatten().collect();
    let received = server.pika(&format!(
        "
        missing, sessions = set({ids:?}), {{}}
        for _, properties, _ in channel.consume('results', auto_ack=True, inactivity_timeout=60):
            if properties and properties.message_id in missing:
                assert properties.delivery_mode == 2
                missing.remove(properties.message_id)
                sessions.setdefault(properties.headers['session-id'], []).append(properties.message_id)
            if not properties or not missing: break
        print(json.dumps(sessions))"
    ));
    assert_eq!(serde_json::from_str::<Value>(&received).expect("JSON"), json!(expected));
}

fn round_trip(server: &RabbitMq, numbers: Range<usize>) {
    send_numbers(server, &["work"], numbers.clone());
    expect_numbers(server, &["work"], numbers);
}

/// Ready messages and consumers.
fn counts(server: &RabbitMq, queue: &str) -> (usize, usize) {
    let code = format!("q = channel.queue_declare('{queue}', True).method; print([q.message_count, q.consumer_count])");
    serde_json::from_str(&server.pika(&code)).expect("two counts")
}

fn contains(value: &Value, text: &str) -> bool {
    value.as_str().is_some_and(|value| value.contains(text))
}

fn await_health(host: &Host, name: &str, problem: Option<&str>) {
    until(&format!("{name} reports {problem:?}"), PATIENCE, || {
        let health = host.get("/api/health");
        let check = health["checks"].as_array()?.iter().find(|check| check["name"] == name)?;
        problem.map_or(check["ok"] == true, |text| contains(&check["reason"], text)).then_some(())
    });
}

fn await_outbox_error(host: &Host, entity: &str, text: &str) -> Value {
    until(&format!("a message to {entity} fails with {text}"), PATIENCE, || {
        host.items("/api/outbox").into_iter().find(|row| row["entity"] == entity && contains(&row["error"], text))
    })
}

/// `work` is a quorum queue without a delivery limit, where a careless pause reorders messages.
fn backlog_limit_pauses_consuming(server: &RabbitMq, place: &Place, host: &Host) {
    flow::settle(host);
    place.sprag(&["endpoints", "pause", "work", "--reason", "test"]).done();
    send_numbers(server, &["work"], 100..200);
    let (stored, ready) = until("the consumer has left", PATIENCE, || {
        let ((ready, consumers), stored) = (counts(server, "work"), flow::waiting(&host.api())?);
        (consumers == 0 && stored >= MAX_BACKLOG).then_some((stored, ready))
    });
    assert!(stored < MAX_BACKLOG + PREFETCH && ready > 50, "{stored} stored, {ready} on RabbitMQ");
    place.sprag(&["endpoints", "resume", "work"]).done();
    expect_numbers(server, &["work"], 100..200);
}

fn unreadable_messages_become_dead_letters(server: &RabbitMq, place: &Place, host: &Host) {
    produce(
        server,
        "send('keyless', None, 'ok')\nsend('binary', 'a', 'ok', correlation_id=b'\\xff\\xfe')\n\
         send('long-key', 'k' * 129, 'ok')\nsend('odd-route', 'a', 'ok', b'work.\\xff')\nsend('scheduled', 'b', 'schedule')",
    );
    host.outcome("odd-route", "completed");
    let mut reasons: Vec<_> = host.items("/api/dead-letters").iter().map(|it| it["reason"].to_string()).collect();
    reasons.sort();
    reasons.dedup();
    assert_eq!(reasons, ["\"InvalidMessage\"", "\"NoSessionId\"", "\"UnreadableProperties\""]);
    let letters = host.items("/api/dead-letters");
    let number =
        letters.iter().find(|it| it["message_id"] == "long-key").expect("it is listed")["sequence_number"].clone();
    let replayed = place.sprag(&["dead-letters", "replay", "work.inbound", &number.to_string()]);
    assert!(replayed.stderr.contains("has no valid session id"), "{replayed:?}");
    host.outcome("scheduled", "completed");
    until("the delayed message has left the outbox", PATIENCE, || host.items("/api/outbox").is_empty().then_some(()));
    let erased = place.sprag(&["forget", "--session", "b", "--reason", "test", "--yes", "--json"]).done().json();
    assert_eq!(erased["counts"]["outbox_messages"], 1, "{erased}");
}

fn undeliverable_messages_wait_in_the_outbox(server: &RabbitMq, place: &Place, host: &Host) {
    produce(
        server,
        "channel.exchange_delete('deleted')\n\
         channel.queue_declare('full', durable=True, arguments={'x-max-length': 1, 'x-overflow': 'reject-publish'})\n\
         send('fan-out', 'work-0', 'publish-done unbound deleted optional full full')",
    );
    round_trip(server, 200..210);
    let unroutable = await_outbox_error(host, "unbound", "NO_ROUTE");
    await_outbox_error(host, "deleted", "no exchange 'deleted'");
    await_outbox_error(host, "full", "is full");
    place.sprag(&["topology", "apply"]).done();
    server.pika(
        "channel.queue_declare('late', durable=True); channel.queue_bind('late', 'unbound', '#')\n\
         channel.queue_bind('results', 'deleted', '#'); channel.queue_purge('full')",
    );
    until("the outbox is empty", PATIENCE, || host.items("/api/outbox").is_empty().then_some(()));
    assert_eq!(unroutable["message_id"], server.pika("print(channel.basic_get('late')[1].message_id)").trim());
}

fn an_alarm_blocks_only_publishing(server: &RabbitMq, place: &Place, host: &Host) {
    place.sprag(&["endpoints", "pause", "work", "--reason", "test"]).done();
    send_numbers(server, &["work"], 300..340);
    produce(server, "send('declined', 'c', 'failed no')");
    server.ctl(&["set_disk_free_limit", "1000000GB"]);
    place.sprag(&["endpoints", "resume", "work"]).done();
    await_health(host, "rabbitmq main", Some("alarm"));
    host.outcome("declined", "failed");
    place.sprag(&["skip", "declined", "--reason", "test"]).done();
    host.outcome("declined", "skipped");
    server.ctl(&["set_disk_free_limit", "1MB"]);
    expect_numbers(server, &["work"], 300..340);
    await_health(host, "rabbitmq main", None);
}

/// The limit is the default of 16 MiB. The second message exceeds it only with its header.
fn oversized_messages_move_to_a_side_queue(server: &RabbitMq, host: &Host) {
    produce(
        server,
        "send('huge', 'a', 'x' * 17_000_000, expiration='600000')\n\
         send('padded', 'k' * 2000, 'x' * (2**24 - 1000))\nsend('after-huge', 'a', 'ok')",
    );
    host.outcome("after-huge", "deferred");
    let error = &host.outcome("huge:placeholder", "failed")["error"];
    assert!(error["kind"] == "bad-body" && contains(&error["text"], "MessageSizeExceeded"), "{error}");
    let resubmit = |key: &str, request: Value| {
        let action = host.api().post("/api/events/huge:placeholder/resubmit", key, &request).expect("a response").ok();
        host.get(&format!("/api/actions/{}?wait=60s", action["id"]));
    };
    resubmit("empty", json!({}));
    assert_eq!(host.get("/api/events/huge:placeholder")["error"]["kind"], "bad-body");
    resubmit("replaced", json!({ "body": "ok" }));
    host.outcome("huge:placeholder", "completed");
    host.outcome("after-huge", "completed");
    for id in ["huge:oversized", "padded:oversized"] {
        let letter =
            until(id, PATIENCE, || host.items("/api/dead-letters").into_iter().find(|it| it["message_id"] == id));
        assert_eq!(letter["reason"], "MessageSizeExceeded");
        assert!(contains(&letter["description"], "moved to the RabbitMQ queue \"work.sprag-oversized\""), "{letter}");
    }
    let moved = server.pika(
        "for _ in range(2):\n _, p, body = channel.basic_get('work.sprag-oversized', True)\n \
         print(p.message_id, p.type, body.count(b'x'), len(p.headers['key']), p.expiration, \
         p.headers['sprag-original-routing-key'])",
    );
    assert_eq!(moved, "huge probe 17000000 1 None work\npadded probe 16776216 2000 None work\n");

    // A message that cannot be moved is kept whole.
    produce(
        server,
        "channel.queue_delete('work.sprag-oversized')\n\
         channel.queue_declare('work.sprag-oversized', durable=True, \
         arguments={'x-max-length': 0, 'x-overflow': 'reject-publish'})\nsend('unmovable', 'a', 'x' * 17_000_000)",
    );
    let letter = until("the message is stored", PATIENCE, || {
        host.items("/api/dead-letters").into_iter().find(|it| it["message_id"] == "unmovable")
    });
    assert!(contains(&letter["description"], "could not be moved"), "{letter}");
    host.outcome("unmovable:placeholder", "failed");
    host.api()
        .post("/api/events/unmovable:placeholder/skip", "skip", &json!({ "reason": "test" }))
        .expect("a response")
        .ok();
    host.outcome("unmovable:placeholder", "skipped");
}

#[test]
fn the_embedded_engine_consumes_and_publishes_over_tls() {
    let pem = |name: &str| Path::new(CERTIFICATES).join(format!("{name}.pem"));
    let server = RabbitMq::start(Setup { tls: Some((pem("server"), pem("server-key"))), ..Setup::default() });
    let trusting = |ca, url: &str| project(EMBEDDED, url, &format!("ca_files = [{:?}]", pem(ca)), &["work"]);
    let url = server.tls_url();
    let wrong_password = url.replace(PASSWORD, &format!("{PASSWORD}x"));
    for (ca, url, expected) in [("other-root", &url, "certificate"), ("root", &wrong_password, "ACCESS_REFUSED")] {
        let ended = trusting(ca, url).sprag(&["topology", "show"]);
        assert!(ended.code == Some(1) && ended.stderr.contains(expected), "{ended:?}");
        assert!(!format!("{ended:?}").contains(PASSWORD));
    }

    let place = trusting("root", &url);
    let check = place.sprag(&["check"]);
    assert!(check.code == Some(1) && check.stderr.contains("queue work does not exist"), "{check:?}");
    server.pika(DECLARE_QUORUM_QUEUE);
    let diff = place.sprag(&["topology", "diff", "--json"]);
    let missing: Value =
        diff.json()["main"]["changes"].as_array().unwrap().iter().map(|it| it["entity"].clone()).collect();
    assert_eq!((diff.code, missing), (Some(1), json!(["unbound", "deleted", "optional", "in", "in -> work (work.#)"])));
    apply_topology(&server, &place);
    place.sprag(&["topology", "diff"]).done();
    assert!(place.sprag(&["topology", "show"]).done().stdout.contains("queue work: exists"));

    server.pika("channel.exchange_declare('legacy', 'direct')");
    let unmatched = trusting("root", &url);
    let file = unmatched.path().join("sprag.toml");
    let config = fs::read_to_string(&file).unwrap().replace("bindings = [", "bindings = [{ exchange = 'legacy' }, ");
    fs::write(&file, config).unwrap();
    for command in [&["check"][..], &["topology", "apply"]] {
        let ended = unmatched.sprag(command);
        assert!(ended.code == Some(1) && ended.stderr.contains("exchange legacy is direct"), "{ended:?}");
    }

    // The host starts with a wrong password and picks up the right one.
    fs::write(place.path().join("url.txt"), &wrong_password).unwrap();
    let mut host = place.spawn_with(&["run"], [("SPRAG_LOG", "debug")]);
    host.ready();
    await_health(&host, "connector work", Some("ACCESS_REFUSED"));
    fs::write(place.path().join("url.txt"), &url).unwrap();
    await_health(&host, "connector work", None);
    assert!(!place.sprag(&["check"]).done().stderr.contains("SPR0506"));

    produce(&server, "send('large', 'a', 'ok ' + 'x' * 9_000_000)");
    host.outcome("large", "completed");

    server.ctl(&["close_all_connections", "test"]);
    round_trip(&server, 0..10);
    server.kill();
    await_health(&host, "connector work", Some(""));
    server.start_again();
    await_health(&host, "connector work", None);
    round_trip(&server, 10..20);
    // This follows the kill, because RabbitMQ 3 cannot recover a quorum queue that it has only just created.
    server.pika("channel.queue_delete('work')");
    await_health(&host, "connector work", Some("no queue 'work'"));
    place.sprag(&["topology", "apply"]).done();
    round_trip(&server, 20..30);

    assert!(!host.log().contains(PASSWORD));
    assert_eq!(host.stop(), Some(0));
    until("all messages are acknowledged", PATIENCE, || (counts(&server, "work") == (0, 0)).then_some(()));
}

#[test]
fn backlogs_and_bad_messages_lose_nothing() {
    let server = RabbitMq::start(Setup::default());
    server.pika(DECLARE_QUORUM_QUEUE);
    let place = project(EMBEDDED, &server.url(), "", &["work"]);
    apply_topology(&server, &place);
    let host = place.run();
    await_health(&host, "connector work", None);
    backlog_limit_pauses_consuming(&server, &place, &host);
    unreadable_messages_become_dead_letters(&server, &place, &host);
    undeliverable_messages_wait_in_the_outbox(&server, &place, &host);
    oversized_messages_move_to_a_side_queue(&server, &host);
    assert!(!host.log().contains("different priorities"));
    produce(&server, "send('urgent', 'a', 'ok', priority=9)");
    host.outcome("urgent", "completed");
    until("the host warns about priorities", PATIENCE, || host.log().contains("different priorities").then_some(()));

    assert_eq!(host.stop(), Some(0));
    until("all messages are acknowledged", PATIENCE, || (counts(&server, "work") == (0, 0)).then_some(()));
}

#[test]
fn signals_and_the_requests_of_frameworks_arrive() {
    let server = RabbitMq::start(Setup::default());
    timeouts::check_quorum_queue_on_the_embedded_engine(&server);
    frameworks::check(&server);
}

/// The server's URL with other ports on loopback.
fn url_with_ports(server: &RabbitMq, ports: &[u16]) -> String {
    let hosts: Vec<_> = ports.iter().map(|port| format!("127.0.0.1:{port}")).collect();
    server.url().replace(&format!("127.0.0.1:{}", server.port()), &hosts.join(","))
}

#[test]
#[ignore = "takes a minute; ./x soak runs it"]
fn a_slow_broker_gets_each_message_once() {
    let server = RabbitMq::start(Setup::default());
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let line = Proxy::start(&runtime, ([127, 0, 0, 1], server.port()).into(), Slowness::default());
    let place = project(POSTGRES, &url_with_ports(&server, &[line.address().port()]), "heartbeat = '30s'", &["work"]);
    flow::set_url(&place, database.url());
    apply_topology(&server, &place);
    let host = place.run();
    let silence = |is_on: bool| line.silence(is_on);
    let alarm = |is_on: bool| drop(server.ctl(&["set_vm_memory_high_watermark", if is_on { "0" } else { "0.9" }]));
    let faults: [(&dyn Fn(bool), u64); 3] = [(&|_| {}, 0), (&silence, 15), (&alarm, 35)];
    for (round, (set_fault, seconds)) in faults.into_iter().enumerate() {
        set_fault(true);
        let message = |n: usize| {
            let id = format!("{round}-{n}");
            json!({ "id": id, "type": "probe", "session": format!("s{}", n % 10), "body": format!("publish-id {id}") })
        };
        host.send("work.inbound", &Vec::from_iter((0..30).map(message)));
        for n in 0..30 {
            host.outcome(&format!("{round}-{n}"), "completed");
        }
        #[allow(clippy::disallowed_methods, reason = "the duration of the fault; the alarm outlasts a claim")]
        std::thread::sleep(std::time::Duration::from_secs(seconds));
        set_fault(false);
        until("the outbox is empty", PATIENCE, || host.items("/api/outbox").is_empty().then_some(()));
        assert_eq!(counts(&server, "results").0, 30 * (round + 1), "{}", host.log());
    }
}

/// Delayed messages wait in the store, so the broker need not respond.
#[test]
fn delayed_messages_can_be_listed_and_cancelled_also_without_their_destination() {
    let closed = tokio::net::TcpSocket::new_v4().unwrap();
    closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
    let place = project(EMBEDDED, &format!("amqp://{}", closed.local_addr().unwrap()), "", &["work"]);
    let mut host = place.run();
    let messages = ["a", "b", "c"].map(|id| json!({ "id": id, "type": "probe", "session": id, "body": "schedule" }));
    host.send("work", &messages);
    let all = until("all are listed", PATIENCE, || Some(host.items("/api/scheduled")).filter(|all| all.len() == 3));
    assert_eq!([&all[0]["kind"], &all[0]["endpoint"], &all[0]["entity"]], ["outgoing", "work", "out"]);
    assert!(contains(&all[0]["due_at"], "2100-01-01") && all[0]["sequence_number"].as_i64() < Some(1 << 53));
    let first = host.get("/api/scheduled?limit=2");
    assert_eq!(host.items(&format!("/api/scheduled?after={}", first["next"].as_str().unwrap())), all[2..]);
    for (filter, count) in [("session=b", 1), ("endpoint=work", 3), ("until=2099-01-01T00:00:00Z", 0), ("type=X", 0)] {
        assert_eq!(host.items(&format!("/api/scheduled?{filter}")).len(), count, "{filter}");
    }

    let file = place.path().join("sprag.toml");
    let removals = [
        ("name = 'out'", "name = 'new-0'", "no longer in `exchanges`"),
        ("name = 'work'", "name = 'new-1'\nstart_without = ['endpoint:work']", "not in this host's configuration"),
    ];
    for (index, (name, replacement, warning)) in removals.into_iter().enumerate() {
        host.stop();
        fs::write(&file, fs::read_to_string(&file).unwrap().replace(name, replacement)).unwrap();
        host = place.run();
        until(warning, PATIENCE, || host.log().contains(warning).then_some(()));
        let cancel = ["scheduled", "cancel", "out", &all[index]["sequence_number"].to_string()];
        place.sprag(&cancel).done();
        assert!(place.sprag(&cancel).stderr.contains("has no delayed message"));
        assert_eq!(host.items("/api/scheduled?entity=out"), all[index + 1..]);
    }
    assert_eq!(host.items("/api/audit?verb=scheduled-cancel").len(), 2);
}

/// `work` has a single active consumer. `plain` has none, so RabbitMQ also keeps counting its dead consumer.
#[test]
#[ignore = "needs RabbitMQ 4.2 and takes minutes; ./x soak runs it"]
fn an_ordered_source_resumes_while_its_node_stays_dead() {
    const QUEUES: &[&str] = &["work", "plain"];
    let first = RabbitMq::start(Setup::default());
    let (second, third) = (first.add_node(), first.add_node());
    let (runtime, url) = (flow::runtime(), url_with_ports(&first, &[third.port(), second.port(), first.port()]));
    let database = runtime.block_on(migrated_database());
    let places = ["heartbeat = '5s'", ""].map(|broker| project(POSTGRES, &url, broker, QUEUES));
    places.iter().for_each(|place| flow::set_url(place, database.url()));
    first.pika(
        "for q in ['plain', 'results']: channel.queue_declare(q, durable=True, arguments={'x-queue-type': 'quorum'})",
    );
    places[0].sprag(&["topology", "apply"]).done();
    first.pika("channel.queue_bind('results', 'out', '#')");
    let host = places[0].run();
    send_numbers(&first, QUEUES, 0..8);
    expect_numbers(&first, QUEUES, 0..8);

    // The node dies while its consumers hold unacknowledged messages.
    host.signal(libc::SIGSTOP).unwrap();
    send_numbers(&first, QUEUES, 8..24);
    third.kill();
    host.signal(libc::SIGCONT).unwrap();
    until("the dead consumer is ignored", 3 * PATIENCE, || host.log().contains("other consumer appears").then_some(()));
    expect_numbers(&first, QUEUES, 8..24);
    assert!(host.log().contains("ignoring its lock"));
    assert!(!places[0].sprag(&["check"]).done().stderr.contains("SPR0506"));

    // The spare lock excludes a successor for as long as its holder is connected.
    host.signal(libc::SIGSTOP).unwrap();
    flow::execute(&runtime, &runtime.block_on(database.client()), flow::EXPIRE_LEASES);
    send_numbers(&first, &["work"], 24..48);
    let successor = places[1].run();
    expect_numbers(&first, &["work"], 24..48);
    assert_eq!(successor.stop(), Some(0));
}

mod variants {
    use super::*;

    #[test]
    fn a_host_without_the_broker_leaves_publishing_to_the_others() {
        let (server, runtime) = (RabbitMq::start(Setup::default()), flow::runtime());
        let database = runtime.block_on(migrated_database());
        let client = runtime.block_on(database.client());
        let start_proxy = || Proxy::start(&runtime, ([127, 0, 0, 1], server.port()).into(), Slowness::default());
        let (line, silent) = (start_proxy(), start_proxy());
        silent.silence(true);
        // A bound socket that does not listen refuses connections.
        let closed = tokio::net::TcpSocket::new_v4().unwrap();
        closed.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let [line_port, silent_port, closed_port] =
            [line.address(), silent.address(), closed.local_addr().unwrap()].map(|address| address.port());
        // The second broker's exchange `direct` delivers to the queue of that name.
        let host_with = |main: &[u16], keys: &str| {
            let place = project(POSTGRES, &url_with_ports(&server, main), keys, &["work"]);
            let file = place.path().join("sprag.toml");
            let section =
                "[rabbitmq.second]\nurl = 'file:second.txt'\nexchanges = [{ name = 'direct', exchange = '' }]";
            // The queue has to move from the killed host without its lease expiring.
            let config =
                fs::read_to_string(&file).unwrap().replace("session_from", "lock_duration = '5m', session_from");
            fs::write(&file, config + section).unwrap();
            fs::write(place.path().join("second.txt"), server.url()).unwrap();
            flow::set_url(&place, database.url());
            place
        };
        let publish = |host: &Host, id: &str, session: &str, body: &str| {
            host.send("work.inbound", &[json!({ "id": id, "type": "probe", "session": session, "body": body })]);
        };
        let publish_numbers = |host: &Host, numbers: Range<usize>| {
            for n in numbers {
                publish(host, &format!("work-{n}"), &format!("work-{}", n % 2), &format!("publish-id work-{n}"));
            }
        };
        let await_free_rows = |count: i64| {
            let free = "SELECT count(*) FROM sprag_outbox WHERE tries = 0 AND claimed_until = 0 \
                        AND again_at <= extract(epoch FROM clock_timestamp()) * 1000";
            until("no row is claimed or delayed", PATIENCE, || {
                (flow::number(&runtime, &client, free) == count).then_some(())
            });
        };

        let partitioned = host_with(&[closed_port, line_port], "heartbeat = '1s'");
        apply_topology(&server, &partitioned);
        server.pika("channel.queue_declare('direct', durable=True)");
        let partitioned = partitioned.run();
        await_health(&partitioned, "rabbitmq main", None);
        line.silence(true);
        publish_numbers(&partitioned, 0..4);
        await_outbox_error(&partitioned, "out", "connect");
        publish_numbers(&partitioned, 4..8);
        publish(&partitioned, "marker", "work-0", "publish-done direct");
        until("the other broker gets its message", PATIENCE, || (counts(&server, "direct").0 == 1).then_some(()));
        await_free_rows(8);

        let refused = host_with(&[closed_port], "");
        let refused = refused.run();
        await_outbox_error(&refused, "out", "refused");
        await_free_rows(8);

        let healthy = host_with(&[silent_port, server.port()], "heartbeat = '5m'");
        let healthy = healthy.run();
        publish_numbers(&refused, 8..12);
        expect_numbers(&server, &["work"], 0..12);

        // Reconnecting starts with the address that worked.
        await_health(&healthy, "connector work", None);
        partitioned.kill();
        let attempts = silent.accepted();
        server.ctl(&["close_all_connections", "test"]);
        round_trip(&server, 12..16);
        assert_eq!(silent.accepted(), attempts);
    }
}

mod stress {
    use super::*;

    #[test]
    fn a_tenants_backlog_does_not_hold_up_another_with_the_default_limit() {
        let server = RabbitMq::start(Setup::default());
        for (queue, limit, session) in
            [("sessions", "rate = '2/s'", "'big'"), ("keys", "per_key = { from = 'tenant', rate = '2/s' }", "f's{n}'")]
        {
            let place = project(EMBEDDED, &server.url(), "", &[queue]);
            let path = place.path().join("sprag.toml");
            let config = fs::read_to_string(&path).unwrap().replace(&format!("max_backlog = {MAX_BACKLOG}, "), "");
            fs::write(path, format!("{config}{limit}\n").replace(&format!("prefetch = {PREFETCH}"), "")).unwrap();
            apply_topology(&server, &place);
            server.pika(&format!(
                "def send(id, key, tenant): channel.basic_publish('', '{queue}', 'ok', pika.BasicProperties(\
                 message_id=id, type='probe', headers={{'key': key, 'tenant': tenant}}))\n\
                 for n in range(20_000): send(str(n), {session}, 'big')\n\
                 send('small', 'small', 'small')"
            ));
            place.run().outcome("small", "completed");
        }
    }

    #[test]
    fn order_survives_a_frozen_connector_on_postgresql() {
        const QUEUES: &[&str] = &["work", "quorum-single", "classic", "classic-single"];
        let server = RabbitMq::start(Setup::default());
        let runtime = flow::runtime();
        let database = runtime.block_on(migrated_database());
        let [first, second] = ["heartbeat = '1s'", ""].map(|broker| {
            let place = project(POSTGRES, &server.url(), broker, QUEUES);
            flow::set_url(&place, database.url());
            place
        });
        server.pika(&format!(
            "for q in {QUEUES:?}: channel.queue_declare(q, durable=True, arguments={{\
             'x-queue-type': 'classic' if 'classic' in q else 'quorum', 'x-single-active-consumer': 'single' in q}})"
        ));
        apply_topology(&server, &first);
        let frozen = first.run();
        for queue in QUEUES {
            await_health(&frozen, &format!("connector {queue}"), None);
        }
        frozen.signal(libc::SIGSTOP).unwrap();
        // The first host loses its leases before RabbitMQ disconnects it.
        flow::execute(&runtime, &runtime.block_on(database.client()), flow::EXPIRE_LEASES);
        let mut host = second.spawn(&["run"]);
        send_numbers(&server, QUEUES, 0..24);
        host.ready();
        expect_numbers(&server, QUEUES, 0..24);
        frozen.signal(libc::SIGCONT).unwrap();
        send_numbers(&server, QUEUES, 24..32);
        expect_numbers(&server, QUEUES, 24..32);
        assert_eq!(frozen.stop(), Some(0));

        backlog_limit_pauses_consuming(&server, &second, &host);
        unreadable_messages_become_dead_letters(&server, &second, &host);
        an_alarm_blocks_only_publishing(&server, &second, &host);
        assert_eq!(host.stop(), Some(0));
        timeouts::check_classic_queue_on_postgresql(&server);
    }
}
