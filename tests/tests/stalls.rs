//! Work that waits without progress is named by `/readyz`, the API, `doctor`, the log and the metrics.

use std::fs;

use serde_json::{Value, json};
use sprag_testkit::databases::{
    migrated_database,
    rabbitmq::{RabbitMq, Setup},
};
use sprag_tests::{
    flow,
    gate::Gate,
    host::{Host, PATIENCE, Place, until},
};

const EMBEDDED: &str = "[embedded]\nlisten = 'off'\nadministration = 'off'";
const POSTGRES: &str = "engine = 'db'\n[store.db]\nkind = 'postgres'\nurl = 'file:database.txt'";
const ENDPOINTS: &str = "
    [[queue]]
    name = 'work'
    requires_session = true
    max_delivery_count = 1000
    [[queue]]
    name = 'plain'
    requires_session = false
    max_delivery_count = 1000
    [[endpoint]]
    name = 'work'
    source = { queue = 'work' }
    handlers = ['conformance']
    inbox = {}
    [[endpoint]]
    name = 'plain'
    source = { queue = 'plain' }
    handlers = ['conformance']
    inbox = {}";

fn project(engine: &str, endpoints: &str, gate: &Gate) -> Place {
    let config = format!(
        "[host]\nconsole = '127.0.0.1:0'\nstall_after = '1s'\n{engine}\n{endpoints}\n\
         [handler.conformance]\nlimits.time = '1h'\nconfig = {{ key = 'value' }}\n{}",
        gate.grant()
    );
    Place::new(&config, &[("conformance-rust", "conformance")])
}

fn message(id: &str, session: Option<&str>, steps: Value) -> Value {
    json!({ "id": id, "session": session, "type": "Conformance", "body": { "steps": steps } })
}

/// The delay is just short enough for the message to stay at the head of its session.
fn returning(id: &str, session: Option<&str>) -> Value {
    let end = json!({ "as": "transient", "text": "card 4111 is busy", "retry_after": 29_000 });
    json!({ "id": id, "session": session, "type": "Conformance", "body": { "steps": [], "end": end } })
}

fn hanging(id: &str, session: &str, gate: &Gate) -> Value {
    message(id, Some(session), json!([{ "op": "http", "method": "GET", "url": gate.held_url(), "headers": {} }]))
}

fn stalls(health: &Value) -> &[Value] {
    health["stalls"].as_array().expect("a list of stalls")
}

/// Whether each expected field equals the stall's or, for `cause` and `error`, is part of it.
fn matches(stall: &Value, expected: &Value) -> bool {
    expected.as_object().expect("an object").iter().all(|(name, value)| match (stall[name].as_str(), value.as_str()) {
        (Some(text), Some(part)) if ["cause", "error"].contains(&name.as_str()) => text.contains(part),
        _ => stall[name] == *value,
    })
}

#[track_caller]
fn await_stall(host: &Host, path: &str, expected: Value) -> Value {
    until(&format!("{path} reports {expected}"), PATIENCE, || {
        Some(host.get(path)).filter(|health| stalls(health).iter().any(|stall| matches(stall, &expected)))
    })
}

#[track_caller]
fn await_recovery(host: &Host, expected: Value) {
    until(&format!("{expected} is no longer reported"), PATIENCE, || {
        stalls(&host.get("/api/health")).iter().all(|stall| !matches(stall, &expected)).then_some(())
    });
}

fn reason(health: &Value, name: &str) -> String {
    let check = health["checks"].as_array().expect("checks").iter().find(|check| check["name"] == name);
    check.and_then(|check| check["reason"].as_str()).unwrap_or_default().to_owned()
}

fn stuck_sessions_are_named(place: &Place, host: &Host, gate: &Gate) {
    host.send("work", &[returning("r", Some("order-17")), hanging("h", "order-18", gate)]);
    host.send("work", &[message("flows", Some("order-19"), json!([]))]);
    host.outcome("flows", "completed");
    let expected = json!({ "kind": "session", "endpoint": "work", "session": "order-17", "error": "card 4111" });
    await_stall(host, "/api/health", expected);
    await_stall(host, "/api/health", json!({ "session": "order-18", "error": "event h is running" }));

    let public = await_stall(host, "/readyz", json!({ "session": "order-17", "cause": "released it" }));
    assert!(public["ready"] == true && !public.to_string().contains("card 4111"), "{public}");
    assert!(reason(&public, "progress work").starts_with("a session has not progressed for "), "{public}");
    assert!(host.metric("sprag_stall_age_seconds") >= 1.0);
    until("the log names the endpoint", PATIENCE, || host.log().contains("progress work: ").then_some(()));
    let doctor = place.sprag(&["doctor", "--json"]).done().json();
    let names_it = |it: &Value| it["name"] == "stalled: work" && it["text"].to_string().contains("order-18");
    assert!(doctor["items"].as_array().expect("findings").iter().any(names_it), "{doctor}");

    gate.open();
    host.outcome("h", "completed");
    await_recovery(host, json!({ "session": "order-18" }));
}

fn a_pause_is_named_as_the_cause(place: &Place, host: &Host) {
    place.sprag(&["endpoints", "pause", "work", "--reason", "stocktaking"]).done();
    host.send("work", &[message("paused", Some("order-20"), json!([]))]);
    await_stall(host, "/api/health", json!({ "kind": "endpoint", "endpoint": "work", "cause": "stocktaking" }));
    place.sprag(&["endpoints", "resume", "work"]).done();
    await_recovery(host, json!({ "kind": "endpoint", "endpoint": "work" }));
}

fn messages_without_sessions_and_the_outbox_are_covered(host: &Host) {
    // `work` refuses a message without a session.
    let publish = json!([{ "op": "publish", "entity": "work", "event_type": "Conformance" }]);
    host.send("plain", &[returning("r-plain", None), message("publishes", None, publish)]);
    await_stall(host, "/api/health", json!({ "kind": "message", "endpoint": "plain", "error": "card 4111" }));
    await_stall(host, "/api/health", json!({ "kind": "outbox", "entity": "work", "error": "session" }));
}

#[test]
fn on_the_embedded_engine() {
    let gate = Gate::closed();
    let place = project(EMBEDDED, ENDPOINTS, &gate);
    let host = place.run();
    a_pause_is_named_as_the_cause(&place, &host);
    stuck_sessions_are_named(&place, &host, &gate);
    messages_without_sessions_and_the_outbox_are_covered(&host);

    let request = json!({ "name": "team", "role": "reader", "endpoint": "plain" });
    let created = host.api().post("/api/tokens", "key", &request).unwrap().ok();
    let limited = host.api().with_token(created["token"].as_str().unwrap()).get("/api/health").unwrap().ok();
    assert!(!stalls(&limited).is_empty() && !limited.to_string().contains("order-"), "{limited}");
}

#[test]
fn locked_sessions_and_failing_upkeep_on_postgres() {
    let (runtime, gate) = (flow::runtime(), Gate::closed());
    let database = runtime.block_on(migrated_database());
    let client = runtime.block_on(database.client());
    let execute = |sql: &str| flow::execute(&runtime, &client, sql);
    let place = project(&format!("console_names = ['sprag.example']\n{POSTGRES}"), ENDPOINTS, &gate);
    flow::set_url(&place, database.url());
    let host = place.run();

    place.sprag(&["endpoints", "pause", "work", "--reason", "test"]).done();
    host.send("work", &[message("locked", Some("order-1"), json!([])), message("lost", Some("order-2"), json!([]))]);
    // One statement, because a claim that began before the pause can still take the lane.
    let lock = "SELECT count(*) FROM (SELECT FROM sprag_lane WHERE substring(lane FROM 5) = 'order-1' \
                AND token IS NULL FOR UPDATE SKIP LOCKED) AS lane";
    execute("BEGIN");
    until("the unclaimed lane is locked", PATIENCE, || (flow::number(&runtime, &client, lock) == 1).then_some(()));
    place.sprag(&["endpoints", "resume", "work"]).done();
    host.outcome("lost", "completed");
    let process = flow::number(&runtime, &client, "SELECT pg_backend_pid()::bigint");
    let cause = format!("PostgreSQL process {process}");
    await_stall(&host, "/api/health", json!({ "session": "order-1", "cause": cause }));
    let public = await_stall(&host, "/readyz", json!({ "endpoint": "work", "cause": cause }));
    assert!(!public.to_string().contains("order-1"), "other machines can reach this host: {public}");
    execute("UPDATE sprag_lane SET ready_at = NULL WHERE substring(lane FROM 5) = 'order-1'; COMMIT");
    await_stall(&host, "/api/health", json!({ "session": "order-1", "cause": "does not offer" }));
    execute("UPDATE sprag_lane SET ready_at = 0 WHERE substring(lane FROM 5) = 'order-1'");
    host.outcome("locked", "completed");

    execute(
        "CREATE FUNCTION refuse() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN RAISE disk_full; END $$; \
         CREATE TRIGGER refuse BEFORE DELETE ON sprag_staged EXECUTE FUNCTION refuse(); \
         SELECT sprag_send('work', '{\"steps\": []}'::jsonb, 'Conformance', 'order-3', 'staged')",
    );
    let public =
        await_stall(&host, "/readyz", json!({ "kind": "routing", "entity": "work", "cause": "upkeep failed" }));
    assert!(reason(&public, "routing").contains("disk is full"), "{public}");
    execute("DROP TRIGGER refuse ON sprag_staged");
    host.outcome("staged", "completed");
    await_recovery(&host, json!({}));
}

mod services {
    use super::*;

    /// The broker is a second host, which emulates Service Bus.
    #[test]
    fn on_remote_service_bus() {
        let broker_config = "[host]\nconsole = '127.0.0.1:0'\n[embedded]\nlisten = '127.0.0.1:0'\n\
            administration = '127.0.0.1:0'\nemulate = 'standard'\nkeys = [{ name = 'admin', key = 'file:key.txt' }]";
        let broker_place = Place::new(broker_config, &[]);
        fs::write(broker_place.path().join("key.txt"), "the key of both hosts").unwrap();
        let _broker = broker_place.run();
        let ports: Value =
            serde_json::from_slice(&fs::read(broker_place.path().join(".sprag/host.json")).unwrap()).unwrap();
        let namespace = format!(
            "control_key = 'file:connection.txt'\n{EMBEDDED}\n[servicebus.bus]\nconnection = 'file:connection.txt'\n\
             administration_port = {}",
            ports["administration"].as_str().unwrap().rsplit(':').next().unwrap()
        );
        let endpoint = "[[endpoint]]\nname = 'work'\nsingle_host = true\ninbox = {}\n\
            source = { transport = 'bus', queue = 'work', requires_session = true }";
        let gate = Gate::closed();
        let place = project(&namespace, endpoint, &gate);
        let connection = format!(
            "Endpoint=sb://{};SharedAccessKeyName=admin;SharedAccessKey=the key of both hosts;UseDevelopmentEmulator=true",
            ports["amqp"].as_str().unwrap()
        );
        fs::write(place.path().join("connection.txt"), connection).unwrap();
        place.sprag(&["topology", "apply"]).done();
        let host = place.run();
        a_pause_is_named_as_the_cause(&place, &host);
        stuck_sessions_are_named(&place, &host, &gate);
    }
}

mod variants {
    use super::*;

    #[test]
    fn on_the_postgres_engine() {
        let (runtime, gate) = (flow::runtime(), Gate::closed());
        let database = runtime.block_on(migrated_database());
        let place = project(POSTGRES, ENDPOINTS, &gate);
        flow::set_url(&place, database.url());
        let host = place.run();
        a_pause_is_named_as_the_cause(&place, &host);
        stuck_sessions_are_named(&place, &host, &gate);
        messages_without_sessions_and_the_outbox_are_covered(&host);
    }

    #[test]
    fn on_remote_rabbitmq_that_delivers_to_another_consumer() {
        use std::{
            io::{BufRead as _, BufReader},
            process::Stdio,
        };

        let (server, gate) = (RabbitMq::start(Setup::default()), Gate::closed());
        server.pika(
            "channel.queue_declare('in', durable=True, arguments={'x-single-active-consumer': True})\n\
             for id in 'ab': channel.basic_publish('', 'in', '{\"steps\": []}', \
             pika.BasicProperties(message_id=id, type='Conformance'))",
        );
        // It takes one message and holds it until its standard input ends.
        let code = "import os, pika, sys\n\
            channel = pika.BlockingConnection(pika.URLParameters(os.environ['RABBITMQ_URL'])).channel()\n\
            channel.basic_qos(prefetch_count=1)\nmessages = channel.consume('in')\nnext(messages)\n\
            print(flush=True)\nsys.stdin.read()";
        let mut other = server.python();
        other.args(["-c", code]).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut other = other.spawn().unwrap();
        assert_eq!(BufReader::new(other.stdout.take().unwrap()).lines().next().unwrap().unwrap(), "");

        let endpoint = "[rabbitmq.main]\nurl = 'file:url.txt'\n\
            [[endpoint]]\nname = 'work'\ninbox = {}\n\
            source = { transport = 'main', queue = 'in', session_from = false }";
        let place = project(EMBEDDED, endpoint, &gate);
        fs::write(place.path().join("url.txt"), server.url()).unwrap();
        let host = place.run();
        let problem = || reason(&host.get("/readyz"), "connector work");
        until("the connector reports it", PATIENCE, || problem().contains("delivers none").then_some(()));
        assert!(other.wait().unwrap().success());
        host.outcome("b", "completed");
        until("the connector recovers", PATIENCE, || problem().is_empty().then_some(()));
    }
}
