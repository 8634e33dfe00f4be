//! The work of a killed process moves at once, and that of a live one stays. No lease expires during a test.

#![expect(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::{
    net::{TcpListener, TcpStream},
    thread,
};

use serde_json::{Value, json};
use sprag_testkit::databases::{Server, Setup, migrated_database};
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, until},
};

use super::takeover::accept;

const CONFIG: &str = r#"
host = { console = "127.0.0.1:0", engine = "db" }
store.db = { kind = "postgres", url = "file:database.txt" }
queue = [{ name = "orders", lock_duration = "5m" }, { name = "jobs", requires_session = false, lock_duration = "5m" }]

[[endpoint]]
name = "orders"
source.queue = "orders"
handlers = ["probe"]
inbox = false
host_ended_limit = 100

[[endpoint]]
name = "jobs"
source.queue = "jobs"
handlers = ["probe"]
inbox = { mode = "lease", lease = "1h" }
host_ended_limit = 100

[handler.probe]
grant = ["state", "config", "http:SERVICE"]
limits.time = "1h"
"#;

/// The HTTP server that handlers call. A run lasts until the test drops its request.
struct Service(TcpListener);

impl Service {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        listener.set_nonblocking(true).unwrap();
        Self(listener)
    }

    fn project(&self, database: &str) -> Place {
        let config = CONFIG.replace("SERVICE", &self.0.local_addr().unwrap().to_string());
        let place = Place::new(&config, &[("conformance-rust", "probe")]);
        flow::set_url(&place, database);
        place
    }

    /// Makes the handler call this server, and then reply.
    fn command(&self) -> Value {
        let url = format!("http://{}/", self.0.local_addr().unwrap());
        let reply = json!({ "op": "reply", "event_type": "Done", "body": "42" });
        json!({ "steps": [{ "op": "http", "method": "GET", "url": url }, reply] })
    }

    fn request(&self) -> TcpStream {
        until("a handler's request arrives", PATIENCE, || accept(&self.0))
    }

    /// Returns the request of the run, which waits.
    fn start_run(&self, host: &Host, queue: &str, id: &str) -> TcpStream {
        let url = format!("http://{}/", self.0.local_addr().unwrap());
        let body = json!({ "steps": [{ "op": "http", "method": "GET", "url": url }] });
        let session = (queue == "orders").then_some(id);
        host.send(queue, &[json!({ "id": id, "session": session, "type": "Conformance", "body": body })]);
        self.request()
    }
}

#[test]
fn a_restarted_host_and_then_another_take_over_from_killed_ones() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let service = Service::new();
    let [first, second] = [(); 2].map(|()| service.project(database.url()));
    let call = "/api/call/orders?session=s&id=call&type=Conformance";

    let host = first.run();
    let accepted = host.api().post(&format!("{call}&timeout=1ms"), "first", &service.command()).unwrap();
    assert_eq!(accepted.status, 202, "{accepted:?}");
    let _requests = [service.request(), service.start_run(&host, "jobs", "job")];
    host.kill();
    std::fs::remove_dir_all(first.path().join(".sprag")).unwrap();
    let restarted = first.run();
    let _requests = [service.request(), service.request()];

    let survivor = second.run();
    let api = survivor.api();
    let command = service.command();
    let caller = thread::spawn(move || api.post(&format!("{call}&timeout=1m"), "second", &command).unwrap());
    restarted.kill();
    drop(service.request());
    drop(service.request());
    assert_eq!(caller.join().unwrap().ok(), 42);
    survivor.outcome("job", "completed");
    assert!(survivor.log().contains("released its locks"), "{}", survivor.log());
}

#[test]
fn a_send_that_a_kill_interrupted_can_be_repeated_on_another_host() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let client = runtime.block_on(database.client());
    let service = Service::new();
    let places = [(); 2].map(|()| service.project(database.url()));
    let [victim, survivor] = places.each_ref().map(Place::run);
    let message = json!({ "id": "job", "type": "Conformance", "body": { "steps": [] } });
    // Only a request of over 1 MiB reserves its key before it commits.
    let padding = json!({ "type": "Padding", "body": "x".repeat(600 << 10) });
    let request = json!({ "entity": "jobs", "messages": [message, padding, padding] });

    flow::execute(&runtime, &client, "BEGIN; LOCK sprag_message IN SHARE MODE");
    let api = victim.api();
    thread::scope(|scope| {
        let interrupted = scope.spawn(|| api.post("/api/send", "key", &request));
        let reserved = "SELECT count(*) FROM sprag_state WHERE key LIKE 'request/%'";
        until("the key is reserved", PATIENCE, || (flow::number(&runtime, &client, reserved) == 1).then_some(()));
        victim.kill();
        interrupted.join().unwrap().unwrap_err();
    });
    flow::execute(&runtime, &client, "COMMIT; UPDATE sprag_state SET expires_at = NULL WHERE key LIKE 'request/%'");
    let repeated = until("the key is free", PATIENCE, || {
        Some(survivor.api().post("/api/send", "key", &request).unwrap()).filter(|answer| answer.status != 409)
    });
    repeated.ok();
    survivor.outcome("job", "completed");
}

#[test]
fn a_call_that_a_database_crash_loses_is_answered() {
    let runtime = flow::runtime();
    let settings = [("fsync", "off"), ("wal_writer_delay", "10s")];
    let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let server = Server::start(Setup { settings, ..Setup::default() });
    let service = Service::new();
    let place = service.project(&server.url("postgres"));
    let host = place.run();
    let command = json!({ "steps": [{ "op": "reply", "event_type": "Done", "body": "42" }] });
    let mut calls = 0;
    // Any other commit of the host can flush the call before the crash.
    until("a crash has lost a call", PATIENCE, || {
        calls += 1;
        let path = format!("/api/call/orders?session=s{calls}&id=call{calls}&type=Conformance&timeout=1m");
        place.sprag(&["endpoints", "pause", "orders", "--reason", "test"]).done();
        let api = host.api();
        thread::scope(|scope| {
            let caller = scope.spawn(|| api.post(&path, "key", &command).unwrap());
            let client = runtime.block_on(server.client("postgres"));
            let queued = "SELECT count(*) FROM sprag_message";
            until("the call is queued", PATIENCE, || (flow::number(&runtime, &client, queued) == 1).then_some(()));
            server.kill();
            server.start_again();
            let resume =
                || place.command(&["endpoints", "resume", "orders"]).output().unwrap().status.success().then_some(());
            until("the host has reconnected", PATIENCE, resume);
            assert_eq!(caller.join().unwrap().ok(), 42);
        });
        assert_eq!(host.outcome(&format!("call{calls}"), "completed")["attempts"], 1);
        host.log().contains("sending it again").then_some(())
    });
}

#[test]
fn a_live_host_keeps_its_session_through_freezes_and_database_restarts() {
    let runtime = flow::runtime();
    // A shutdown waits for the login timeout of a host that froze while it connected.
    let settings = [("fsync", "off"), ("authentication_timeout", "5s"), ("wal_writer_delay", "10s")];
    let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned())).into();
    let server = Server::start(Setup { settings, ..Setup::default() });
    let service = Service::new();
    let [slow, other] = [(); 2].map(|()| service.project(&server.url("postgres")));
    let mut slow = slow.spawn_with(&["run"], [("SPRAG_LOG", "sprag_postgres=debug,sprag_worker::state=debug")]);
    slow.ready();
    let request = service.start_run(&slow, "orders", "held");

    // The marker's host is the only one that runs, and it is new, so it has not seen the restart.
    let restarts: [(&str, &dyn Fn()); 3] = [
        // The server recovers from the crash of one process, and keeps its start time. This comes first, so that only
        // the host can have flushed its claim.
        ("crash", &|| {
            let client = runtime.block_on(server.client("postgres"));
            let backend = flow::number(&runtime, &client, "SELECT pg_backend_pid()::bigint");
            let backend = rustix::process::Pid::from_raw(backend.try_into().unwrap()).unwrap();
            rustix::process::kill_process(backend, rustix::process::Signal::KILL).unwrap();
            let has_recovered = |log: &str| Some(log.split_once("reinitializing")?.1.contains("ready to accept"));
            until("the server recovers", PATIENCE, || has_recovered(&server.log())?.then_some(()));
        }),
        ("no-restart", &|| {}),
        ("clean-restart", &|| {
            server.stop_in_order();
            server.start_again();
        }),
    ];
    for (marker, restart) in restarts {
        slow.signal(libc::SIGSTOP).unwrap();
        restart();
        let host = other.run();
        let _request = service.start_run(&host, "orders", marker);
        host.kill();
        let host = other.run();
        drop(service.request());
        host.outcome(marker, "completed");
        assert_eq!(host.stop(), Some(0));

        slow.signal(libc::SIGCONT).unwrap();
        let client = runtime.block_on(server.client("postgres"));
        let registered = "SELECT count(*) FROM sprag_host WHERE died_at IS NULL \
            AND started_at < (SELECT min(enqueued_at) FROM sprag_message)";
        until("the host is a member", PATIENCE, || (flow::number(&runtime, &client, registered) == 1).then_some(()));
    }

    // One run ends while the database is down, and another reads its state.
    let mut command = service.command();
    command["steps"][1] = json!({ "op": "state-get", "key": "any" });
    slow.send("jobs", &[json!({ "id": "reader", "type": "Conformance", "body": command })]);
    let readers_request = service.request();
    let logged = slow.log().len();
    let wait_for_log = |text: &str| until(text, PATIENCE, || slow.log()[logged..].contains(text).then_some(()));
    server.stop_in_order();
    wait_for_log("cannot reconnect to show");
    drop(request);
    wait_for_log("a commit waits for the database");
    drop(readers_request);
    wait_for_log("a read of state waits for the store");
    server.start_again();
    assert_eq!(slow.outcome("held", "completed")["attempts"], 1);
    slow.outcome("reader", "completed");
    assert!(accept(&service.0).is_none(), "a request was repeated");
}
