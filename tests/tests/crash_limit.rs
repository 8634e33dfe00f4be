//! A message that crashes the host reaches `host_ended_limit` although every host starts with an empty data directory.
//!
//! The handler of a poison message connects to the test, which then kills the host with SIGKILL.

#![expect(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::{fs, net::TcpListener, time::Duration};

use serde_json::{Value, json};
use sprag_embedded::{
    Engine, Options,
    client::{Mode, Settle},
};
use sprag_testkit::databases::{Client, Database, migrated_database};
use sprag_tests::{
    flow,
    gate::Gate,
    host::{Host, PATIENCE, Place, until},
};
use tokio::runtime::Runtime;

const KEY: &str = "the key of all hosts";

/// The broker stands in for Service Bus.
const BROKER: &str = r#"
[host]
console = "127.0.0.1:0"

[embedded]
listen = "127.0.0.1:0"
administration = "127.0.0.1:0"
emulate = "standard"
keys = [{ name = "hosts", key = "file:key.txt" }]
"#;

struct Fixture {
    config: String,
    /// The Service Bus broker with its directory. `None` on the PostgreSQL engine.
    broker: Option<(Host, Place)>,
    trap: TcpListener,
    gate: Gate,
    client: Client,
    database: Database,
    runtime: Runtime,
}

impl Fixture {
    /// `host` continues the `[host]` section, and `endpoint` the endpoint's.
    fn new(host: &str, endpoint: &str, broker: Option<(Host, Place)>) -> Self {
        let (runtime, gate, trap) = (flow::runtime(), Gate::closed(), TcpListener::bind("127.0.0.1:0").unwrap());
        trap.set_nonblocking(true).unwrap();
        let grant = gate.grant().replace(']', &format!(", 'http:{}']", trap.local_addr().unwrap()));
        let config = format!(
            r#"
            [host]
            console = "127.0.0.1:0"
            control_key = "file:key.txt"
            {host}

            [store.main]
            kind = "postgres"
            url = "file:database.txt"

            [handler.http]
            limits.time = "1h"
            {grant}

            [[endpoint]]
            name = "work"
            {endpoint}
            "#
        );
        let database = runtime.block_on(migrated_database());
        Self { config, broker, trap, gate, client: runtime.block_on(database.client()), database, runtime }
    }

    fn on_service_bus(source: &str, endpoint: &str) -> Self {
        let dir = Place::new(BROKER, &[]);
        fs::write(dir.path().join("key.txt"), KEY).unwrap();
        let source = format!("source = {{ transport = 'a', queue = 'work', {source} }}");
        let fixture = Self::new("", &format!("store = 'main'\n{source}\n{endpoint}"), Some((dir.run(), dir)));
        fixture.new_disk().sprag(&["topology", "apply"]).done();
        fixture
    }

    fn with_sessions() -> Self {
        Self::on_service_bus("lock_duration = '5m'", "inbox = {}")
    }

    fn new_disk(&self) -> Place {
        let place = Place::new(&self.config, &[("test-http", "http")]);
        fs::write(place.path().join("key.txt"), KEY).unwrap();
        flow::set_url(&place, self.database.url());
        if let Some((_, dir)) = &self.broker {
            let ports: Value = serde_json::from_slice(&fs::read(dir.path().join(".sprag/host.json")).unwrap()).unwrap();
            let amqp = ports["amqp"].as_str().unwrap();
            let port = ports["administration"].as_str().unwrap().rsplit(':').next().unwrap();
            let section = format!("[servicebus.a]\nconnection = 'file:connection.txt'\nadministration_port = {port}");
            fs::write(place.path().join("sprag.toml"), format!("{}\n{section}", self.config)).unwrap();
            let credential = format!("SharedAccessKeyName=hosts;SharedAccessKey={KEY}");
            let connection = format!("Endpoint=sb://{amqp};{credential};UseDevelopmentEmulator=true");
            fs::write(place.path().join("connection.txt"), connection).unwrap();
        }
        place
    }

    /// The event named `poison` hangs, and the one named `bad` fails.
    fn messages(&self, ids: &[&str]) -> Vec<Value> {
        let body = |id| match id {
            "poison" => format!("charge http://{}/", self.trap.local_addr().unwrap()),
            "bad" => "large not-a-size".to_owned(),
            _ => format!("charge {}", self.gate.free_url()),
        };
        let message = |id| json!({ "id": id, "session": "s", "type": "http", "body": body(id) });
        ids.iter().copied().map(message).collect()
    }

    fn send(&self, ids: &[&str]) {
        self.broker.as_ref().unwrap().0.send("work", &self.messages(ids));
    }

    /// Kills the host if it runs the poison message. Returns it instead if that message has failed.
    fn kill_during_run(&self, host: Host) -> Option<Host> {
        let connection = until("the poison message runs or fails", PATIENCE, || {
            let event = host.api().get("/api/events/poison").unwrap().json;
            let has_failed = event["outcome"] == "failed" || event["outcome"] == "dead-lettered";
            if has_failed { Some(None) } else { self.trap.accept().ok().map(Some) }
        });
        if connection.is_none() {
            return Some(host);
        }
        host.kill();
        flow::execute(&self.runtime, &self.client, flow::EXPIRE_LEASES);
        flow::execute(&self.runtime, &self.client, "UPDATE sprag_lease SET expires_at = 1");
        None
    }

    /// Does what an expired lock does: it releases the message and counts its delivery. The broker gets new ports.
    fn expire_lock(&mut self) {
        let (broker, dir) = self.broker.take().unwrap();
        // A broker that stops forgets its locks, but does not count their deliveries.
        assert_eq!(broker.stop(), Some(0));
        self.runtime.block_on(async {
            let engine = Engine::open(Options::new(dir.path().join(".sprag"))).unwrap();
            let source = engine.source(&"work".into()).unwrap();
            let message = source.receive(1, Duration::ZERO, Mode::PeekLock).await.unwrap().remove(0);
            source.settle(message.lock.unwrap().token, Settle::Abandon { modified: Vec::new() }).await.unwrap();
            engine.close().await;
        });
        self.broker = Some((dir.run(), dir));
    }

    /// Starts hosts until one fails the poison message. `first` is called with the first of them.
    fn crash_until_failed(&self, mut first: Option<&dyn Fn(&Host)>) -> (usize, Host, Place) {
        for crashes in 0..8 {
            let disk = self.new_disk();
            let host = disk.run();
            first.take().into_iter().for_each(|first| first(&host));
            if let Some(host) = self.kill_during_run(host) {
                assert_eq!(host.get("/api/events/poison")["error"]["kind"], "host-ended");
                return (crashes, host, disk);
            }
        }
        panic!("the poison message is still running after 8 crashes");
    }
}

#[test]
fn in_a_service_bus_session() {
    let fixture = Fixture::with_sessions();
    fixture.send(&["a", "b", "poison", "c"]);
    let (crashes, host, _disk) = fixture.crash_until_failed(None);
    assert_eq!(crashes, 3);
    for (id, outcome) in [("a", "completed"), ("b", "completed"), ("c", "deferred")] {
        host.outcome(id, outcome);
    }
    host.api().post("/api/events/poison/skip", "skip", &json!({ "reason": "test" })).unwrap().ok();
    assert!(!host.outcome("c", "completed").to_string().contains("crash"));
}

#[test]
fn kills_during_different_messages_fail_none_of_them() {
    let fixture = Fixture::with_sessions();
    let ids = ["a", "b", "c", "d"];
    let mut messages = fixture.messages(&["poison"; 4]);
    messages.iter_mut().zip(ids).for_each(|(message, id)| message["id"] = id.into());
    fixture.broker.as_ref().unwrap().0.send("work", &messages);
    let accept = || until("a message runs", PATIENCE, || fixture.trap.accept().ok()).0;
    for round in 0..=ids.len() {
        let disk = fixture.new_disk();
        let host = disk.run();
        if let Some(interrupted) = round.checked_sub(1) {
            let mut connection = accept();
            // The client discards a response that arrives before its request has left.
            std::io::Read::read_exact(&mut connection, &mut [0; 3]).unwrap();
            std::io::Write::write_all(
                &mut connection,
                b"HTTP/1.1 200 OK\r\nconnection: close\r\ncontent-length: 0\r\n\r\n",
            )
            .unwrap();
            assert!(!host.outcome(ids[interrupted], "completed").to_string().contains("crash"));
        }
        let _running = (round < ids.len()).then(accept);
        host.kill();
    }
}

/// Only an expired lock returns the message. A short one could also expire under a slow host, and count as a crash.
fn without_sessions(endpoint: &str) {
    let mut fixture = Fixture::on_service_bus("requires_session = false, lock_duration = '5m'", endpoint);
    fixture.send(&["poison"]);
    for crashes in 0..3 {
        let disk = fixture.new_disk();
        assert!(fixture.kill_during_run(disk.run()).is_none(), "the message failed after {crashes} crashes");
        fixture.expire_lock();
    }
    assert_eq!(fixture.crash_until_failed(None).0, 0);
}

#[test]
fn on_the_postgresql_engine() {
    for queue in ["requires_session = true", "requires_session = false"] {
        let host = format!("engine = 'main'\n[[queue]]\nname = 'work'\nlock_duration = '5m'\n{queue}");
        let fixture = Fixture::new(&host, "source = { queue = 'work' }\ninbox = {}", None);
        let send = |host: &Host| host.send("work", &fixture.messages(&["poison"]));
        assert_eq!(fixture.crash_until_failed(Some(&send)).0, 3, "{queue}");
    }
}

mod variants {
    use super::*;

    #[test]
    fn in_a_drain_on_service_bus() {
        let fixture = Fixture::with_sessions();
        fixture.send(&["bad", "a", "poison", "b"]);
        let (crashes, host, _disk) = fixture.crash_until_failed(Some(&|host| {
            host.outcome("b", "deferred");
            host.api().post("/api/events/bad/skip", "skip", &json!({ "reason": "test" })).unwrap().ok();
        }));
        assert_eq!(crashes, 3);
        host.outcome("a", "completed");
        host.outcome("b", "deferred");
    }

    #[test]
    fn on_service_bus_without_sessions() {
        without_sessions("inbox = { mode = 'lease' }\nsingle_host = true");
        if sprag_tests::random::is_soak() {
            without_sessions("inbox = { mode = 'lease' }");
            without_sessions("inbox = { mode = 'record' }");
        }
    }
}
