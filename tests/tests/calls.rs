//! `POST` and `GET /api/call` on the embedded and the PostgreSQL engine.
#![expect(clippy::unwrap_used, reason = "a failed request in a helper fails the test")]

mod identity;

use std::{
    fs,
    io::{Read as _, Write as _},
    net::TcpStream,
    thread,
};

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    gate::Gate,
    host::{Host, PATIENCE, Place, until},
};

/// `orders` has no inbox, and `jobs` no sessions.
const CONFIG: &str = r#"
embedded = { listen = "off", administration = "off" }
queue = [
  { name = "orders", requires_session = true },
  { name = "retried", requires_session = true, duplicate_window = "10m" },
  { name = "jobs", requires_session = false },
  { name = "front", forward_to = "orders" },
  { name = "expiring", requires_session = false, ttl = "1s", dead_letter_on_expiry = true },
  { name = "windowed", requires_session = false, ttl = "1s", dead_letter_on_expiry = false, duplicate_window = "10m" },
  { name = "unread" },
]
topic = [{ name = "news", subscriptions = [
  { name = "a", requires_session = false },
  { name = "b", requires_session = false, filter = "region = 'b'" },
] }]
endpoint = [
  { name = "orders", source = { queue = "orders" }, handlers = ["old", "new"], inbox = false, publish = ["unread"], publish_format = "cloudevents" },
  { name = "retried", source = { queue = "retried" }, handlers = ["old", "new"], inbox = {}, retry = { base = "1h", max = "1h", attempts = 2, jitter = "none" } },
  { name = "jobs", source = { queue = "jobs" }, handlers = ["old", "new"], inbox = false },
  { name = "expiring", source = { queue = "expiring" }, handlers = ["old", "new"], inbox = false },
  { name = "windowed", source = { queue = "windowed" }, handlers = ["old", "new"], inbox = false },
  { name = "a", source = { topic = "news", subscription = "a" }, handlers = ["old", "new"], inbox = false },
  { name = "b", source = { topic = "news", subscription = "b" }, handlers = ["old", "new"], inbox = false },
]

[handler.old]
limits.time = "1h"
grant = ["state"]
config = {}

[handler.new]
limits.time = "1h"
GRANT
config = {}

[host]
console = "127.0.0.1:0"
"#;
const HANDLERS: &[(&str, &str)] = &[("conformance-rust", "new"), ("test-probe", "old")];
const STORE: &str = "[store.db]\nkind = 'postgres'\nurl = 'file:database.txt'\n";

fn project(gate: &Gate, database: Option<&str>) -> Place {
    let config = CONFIG.replace("GRANT", &gate.grant());
    let config = match database {
        Some(_) => config.replace("embedded = {", "# {") + "engine = 'db'\n" + STORE,
        None => config,
    };
    let place = Place::new(&config, HANDLERS);
    database.into_iter().for_each(|url| flow::set_url(&place, url));
    place
}

#[derive(Debug)]
struct Response {
    status: u16,
    headers: ureq::http::HeaderMap,
    /// JSON, or else the text.
    body: Value,
}

impl Response {
    fn header(&self, name: &str) -> &str {
        self.headers.get(name).map_or("", |value| value.to_str().unwrap())
    }

    fn repeat(&self) -> [&str; 2] {
        ["sprag-repeated", "sprag-body-differs"].map(|name| self.header(name))
    }

    #[track_caller]
    fn assert_reply(&self, body: &str) {
        assert_eq!((self.status, &self.body), (200, &json!(body)));
    }

    #[track_caller]
    fn assert_failure(&self, kind: &str, outcome: &str) {
        assert!(self.status == 422 && self.body["kind"] == kind && self.body["outcome"] == outcome, "{self:?}");
    }

    #[track_caller]
    fn assert_problem(&self, status: u16, text: &str) {
        let detail = self.body["detail"].as_str().unwrap_or_default();
        assert!(self.status == status && detail.contains(text), "{self:?}");
    }

    /// Returns the location.
    #[track_caller]
    fn assert_waiting(&self, status: &str) -> String {
        assert!(self.status == 202 && self.body["status"] == status, "{self:?}");
        assert_eq!(self.body["location"], self.header("location"));
        self.header("location").to_owned()
    }
}

struct Client {
    agent: ureq::Agent,
    address: String,
    authorization: String,
}

impl Client {
    fn new(place: &Place, host: &Host) -> Self {
        let file: Value = serde_json::from_slice(&fs::read(place.path().join(".sprag/host.json")).unwrap()).unwrap();
        let agent = ureq::Agent::config_builder().http_status_as_error(false).timeout_global(Some(PATIENCE));
        Self {
            agent: agent.proxy(None).build().into(),
            address: host.address().to_owned(),
            authorization: format!("Bearer {}", file["token"].as_str().unwrap()),
        }
    }

    fn post(&self, target: &str, headers: &[(&str, &str)], body: &str) -> Response {
        let mut request = self.agent.post(format!("{}/api/call/{target}", self.address));
        for (name, value) in [("authorization", self.authorization.as_str())].iter().chain(headers) {
            request = request.header(*name, *value);
        }
        read(request.send(body).unwrap())
    }

    /// Calls the conformance handler. `target` ends with a query.
    fn call(&self, target: &str, command: &Value) -> Response {
        let timeout = if target.contains("timeout") { "" } else { "&timeout=5m" };
        self.post(&format!("{target}&type=Conformance{timeout}"), &[], &command.to_string())
    }

    fn get(&self, location: &str, timeout: &str) -> Response {
        let request = self.agent.get(format!("{}{location}&timeout={timeout}", self.address));
        read(request.header("authorization", &self.authorization).call().unwrap())
    }

    /// Sends a request without its body, on a new connection.
    fn send_head(&self, method: &str, target: &str, content_length: usize) -> TcpStream {
        let address = self.address.trim_start_matches("http://");
        let mut connection = TcpStream::connect(address).unwrap();
        let headers =
            format!("host: {address}\r\nauthorization: {}\r\ncontent-length: {content_length}", self.authorization);
        connection.write_all(format!("{method} {target} HTTP/1.1\r\n{headers}\r\n\r\n").as_bytes()).unwrap();
        connection
    }
}

fn read(mut response: ureq::http::Response<ureq::Body>) -> Response {
    let text = response.body_mut().read_to_string().unwrap();
    let body = serde_json::from_str(&text).unwrap_or(Value::String(text));
    Response { status: response.status().as_u16(), headers: response.headers().clone(), body }
}

fn reply_step(body: &str) -> Value {
    json!({ "op": "reply", "event_type": "Größe", "body": body })
}

fn reply(body: &str) -> Value {
    json!({ "steps": [reply_step(body)] })
}

fn held_reply(gate: &Gate, body: &str) -> Value {
    json!({ "steps": [{ "op": "http", "method": "GET", "url": gate.held_url(), "headers": {} }, reply_step(body)] })
}

fn end(result: &str) -> Value {
    json!({ "steps": [reply_step("early")], "end": { "as": result, "kind": "k", "reason": "r", "text": "t" } })
}

#[track_caller]
fn act(host: &Host, path: &str, body: &Value) {
    host.api().post(&format!("/api/{path}"), path, body).unwrap().ok();
}

fn runs(host: &Host, event: &str) -> usize {
    let event = host.get(&format!("/api/events/{event}"));
    event["history"].as_array().unwrap().iter().filter(|line| line["kind"] == "run").count()
}

fn check_replies(host: &Host, client: &Client) {
    let first = client.call("orders?session=s&id=%C3%A9+1", &reply("one"));
    first.assert_reply("one");
    assert_eq!(["sprag-message-id", "sprag-reply-type"].map(|it| first.header(it)), ["%C3%A9%201", "Gr%C3%B6%C3%9Fe"]);
    assert!(first.header("content-security-policy").starts_with("sandbox"));
    assert_eq!(first.repeat(), ["", ""]);
    for (body, differs) in [("one", "false"), ("two", "true")] {
        let repeat = client.call("orders?session=s&id=%C3%A9+1", &reply(body));
        repeat.assert_reply("one");
        assert_eq!(repeat.repeat(), ["true", differs]);
    }
    client.call("orders?session=t&id=%C3%A9+1", &reply("two")).assert_problem(409, "another type or session");
    client.call("front?session=s", &reply("forwarded")).assert_reply("forwarded");
    assert_eq!(client.call("orders?session=s", &json!({})).status, 204);

    // A component of WIT 0.1.0 replies by publishing.
    let old = |body| client.post("orders?type=probe&session=old&timeout=5m", &[("idempotency-key", "key")], body);
    old("publish-done $caller unread").assert_reply("hello");
    assert_eq!(old("failed").header("sprag-message-id"), "key");
    assert_eq!(runs(host, "key"), 1);
    assert_eq!(host.items("/api/peek?entity=unread")[0]["message"]["reply_to"], Value::Null);

    // Neither a handler nor an operator sees the stored answers.
    let scan = client.post("orders?type=probe&session=old&timeout=5m", &[], "state +!=1 +z=2 *");
    assert_eq!(scan.body["text"], "[!=1,z=2]");
    assert_eq!(host.items("/api/state?prefix=$sprag"), [] as [Value; 0]);

    let send = |id: &str, reply_to: Option<&str>| {
        let body = reply("lost");
        host.send(
            "retried",
            &[json!({ "id": id, "session": "s", "type": "Conformance", "reply_to": reply_to, "body": body })],
        );
        host.outcome(id, "completed");
        client.call(&format!("retried?session=s&id={id}"), &body).assert_problem(409, "not a call");
    };
    send("sent", None);
    let envelope = r#"{"specversion": "1.0", "source": "app", "id": "e1", "type": "Conformance", "data": {}}"#;
    let call_as = |id| client.post(&format!("retried?type=Conformance&session=s&id={id}&timeout=5m"), &[], envelope);
    call_as("other").assert_problem(400, "ce:app#e1");
    assert_eq!(call_as("ce:app%23e1").status, 204);
    send("sent-to-caller", Some("$caller"));
}

fn check_routing(client: &Client) {
    let region = "headers=%7B%22region%22:%22b%22%7D";
    client.call("news?id=n1", &reply("only a")).assert_reply("only a");
    client.call(&format!("news?id=n2&endpoint=b&{region}"), &reply("b")).assert_reply("b");
    for (target, status, text) in [
        (&*format!("news?{region}"), 400, "one of: a, b"),
        ("news?endpoint=b", 400, "filters do not route"),
        ("news?endpoint=jobs", 400, "receives nothing from news"),
        ("unread?id=u", 400, "no endpoint"),
        ("missing?id=u", 404, "missing"),
        ("orders?id=u", 400, "session"),
        ("front?id=u", 400, "dead-lettered"),
        ("jobs?timeout=301s", 400, "maximum"),
        ("jobs?headers=%7B%22SpragCall%22:1%7D", 400, "reserved"),
    ] {
        client.call(target, &reply("never")).assert_problem(status, text);
    }
}

fn check_failures(host: &Host, client: &Client) {
    client.call("orders?session=ends", &end("discard")).assert_failure("discarded", "skipped");
    client.call("orders?session=ends", &end("dead-letter")).assert_failure("r", "dead-lettered");
    client.call("jobs?id=j", &end("failed")).assert_failure("k", "dead-lettered");
    client.post("jobs?type=Unknown&timeout=5m", &[], "").assert_failure("no-handler", "unsupported");
    let twice = client.call("jobs?id=twice", &json!({ "steps": [reply_step("1"), reply_step("2")] }));
    twice.assert_problem(422, "twice");
    client
        .post("jobs?type=probe&timeout=5m", &[], "publish-and-fail $caller")
        .assert_failure("after-publish", "dead-lettered");

    client.call("orders?session=f&id=f1", &end("failed")).assert_failure("k", "failed");
    let corrected = client.call("orders?session=f&id=f1", &reply("no"));
    corrected.assert_failure("k", "failed");
    assert_eq!(corrected.repeat(), ["true", "true"]);
    let parked =
        ["f2", "f3"].map(|id| client.call(&format!("orders?session=f&id={id}"), &reply(id)).assert_waiting("parked"));
    client.get(&parked[0], "0s").assert_waiting("parked");
    act(host, "events/f3/skip", &json!({ "reason": "unwanted" }));
    client.get(&parked[1], "5m").assert_failure("skipped", "skipped");
    act(host, "events/f1/resubmit", &json!({ "body": reply("repaired") }));
    client.get(&parked[0], "5m").assert_reply("f2");
    client.call("orders?session=f&id=f1", &end("failed")).assert_reply("repaired");

    // A forced rerun is a new event, and leaves the call's answer as it is.
    act(host, "events/f3/resubmit", &json!({ "again": true, "body": end("handoff") }));
    host.outcome("f3", "handoff");
    client.get(&parked[1], "0s").assert_failure("skipped", "skipped");

    let handed_off = client.call("orders?session=h&id=h", &end("handoff")).assert_waiting("handed-off");
    act(host, "events/h/handoff/complete", &json!({}));
    client.get(&handed_off, "5m").assert_reply("early");

    // With a separate store, the caller can see the failure before the broker has the block and the retry.
    let fail = |session: &str| {
        let response = client.call(&format!("retried?session={session}&id={session}"), &end("failed"));
        until("the failure is settled", PATIENCE, || {
            host.items(&format!("/api/sessions?session={session}&blocked=true")).pop()?;
            host.items(&format!("/api/peek?entity=retried&session={session}")).is_empty().then_some(())
        });
        (response.assert_waiting("retrying"), host.items(&format!("/api/scheduled?session={session}")).remove(0))
    };
    let (retrying, _) = fail("r1");
    act(host, "sessions/r1/skip", &json!({ "reason": "unwanted", "endpoint": "retried" }));
    client.get(&retrying, "5m").assert_failure("skipped", "skipped");
    let (retrying, retry) = fail("r2");
    act(host, "scheduled/cancel", &json!({ "entity": "retried", "sequence_number": retry["sequence_number"] }));
    client.get(&retrying, "5m").assert_failure("k", "failed");
    let transient = json!({ "end": { "as": "transient", "text": "t", "retry_after": 3_600_000 } });
    client.call("orders?session=later", &transient).assert_waiting("retrying");
}

/// A dead letter's id is final, but the call is open again once its resubmission has scheduled a retry.
fn check_resubmitted_dead_letter(host: &Host, client: &Client) {
    let call = || client.call("retried?session=reopened&id=reopened", &end("dead-letter"));
    let resubmit = |body: Value, outcome: &str| {
        host.api().post("/api/events/reopened/resubmit", outcome, &json!({ "body": body })).unwrap().ok();
        host.outcome("reopened", outcome);
    };
    call().assert_failure("r", "dead-lettered");
    resubmit(end("failed"), "failed");
    let location = call().assert_waiting("retrying");
    resubmit(reply("repaired"), "completed");
    client.get(&location, "5m").assert_reply("repaired");
}

/// Calls that queue up behind a held run commit in batches, and their repeats do not run.
fn check_backlog(host: &Host, clients: [&Client; 2], gate: &Gate) {
    let held = ["orders?session=b&id=held", "jobs?id=held-job"];
    let locations = held.map(|target| {
        clients[0].call(&format!("{target}&timeout=0s"), &held_reply(gate, "first")).assert_waiting("pending")
    });
    gate.wait_for_requests(2);
    for target in held {
        clients[1].call(&format!("{target}&timeout=0s"), &reply("second")).assert_waiting("pending");
    }
    let count =
        |n: usize| json!({ "steps": [{ "op": "state-scan", "prefix": "", "limit": 9 }, reply_step(&format!("#{n}"))] });
    let queue = |n: usize| clients[n % 2].call(&format!("orders?session=b&id=b{}&timeout=0s", n % 20), &count(n));
    let queued: Vec<String> = (0..40).map(|n| queue(n).assert_waiting("pending")).collect();
    clients[0].call("jobs?id=marker", &reply("marker")).assert_reply("marker");
    thread::scope(|scope| {
        let waiting = clients.map(|client| scope.spawn(|| client.get(&queued[19], "5m")));
        gate.open();
        waiting.into_iter().for_each(|thread| thread.join().unwrap().assert_reply("#19"));
    });
    clients[1].call("orders?session=b", &reply("last")).assert_reply("last");
    (0..20).for_each(|n| clients[1].get(&queued[n], "5m").assert_reply(&format!("#{n}")));
    locations.iter().for_each(|location| clients[1].get(location, "5m").assert_reply("first"));
    assert_eq!(["held", "held-job", "b0", "b19"].map(|id| runs(host, id)), [1; 4]);
}

/// Starts a call at a paused endpoint, whose message expires there.
fn start_expiring(host: &Host, client: &Client) -> String {
    act(host, "endpoints/expiring/pause", &json!({ "reason": "test" }));
    client.call("expiring?id=e&timeout=0s", &reply("late")).assert_waiting("pending")
}

#[test]
fn calls_on_the_embedded_engine() {
    let gate = Gate::closed();
    let place = project(&gate, None);
    let host = place.run();
    let client = Client::new(&place, &host);
    let expiring = start_expiring(&host, &client);
    check_replies(&host, &client);
    check_routing(&client);
    check_failures(&host, &client);
    check_resubmitted_dead_letter(&host, &client);
    check_backlog(&host, [&client; 2], &gate);
    identity::check(&place, &host, &client);
    client.get(&expiring, "5m").assert_failure("TTLExpiredException", "dead-lettered");
    let replay = place.sprag(&["replay", "twice"]);
    assert!(replay.stdout.contains("twice"), "{replay:?}");

    host.kill();
    let host = place.run();
    let client = Client::new(&place, &host);
    client.call("orders?session=f&id=f2", &reply("again")).assert_reply("f2");

    act(&host, "endpoints/jobs/pause", &json!({ "reason": "test" }));
    thread::scope(|scope| {
        let waiting = scope.spawn(|| client.call("jobs?id=interrupted", &reply("late")));
        until("the call is stored", PATIENCE, || (!host.items("/api/peek?entity=jobs").is_empty()).then_some(()));
        assert_eq!(host.stop(), Some(0));
        waiting.join().unwrap().assert_waiting("pending");
    });
}

fn read_status(mut connection: &TcpStream) -> String {
    connection.set_nonblocking(false).unwrap();
    connection.set_read_timeout(Some(PATIENCE)).unwrap();
    let mut status = [0; 12];
    connection.read_exact(&mut status).unwrap();
    String::from_utf8_lossy(&status).into_owned()
}

/// Makes 1,001 requests that wait, and returns their connections once the host has refused one.
fn reach_waiting_limit(client: &Client, method: &str, target: &str) -> Vec<TcpStream> {
    let request = |timeout| client.send_head(method, &format!("{target}&timeout={timeout}"), 0);
    let mut connections = vec![request("5m")];
    // A response between the batches keeps the listener's backlog and the database pool's queue short. None follows the
    // last batch, because its request could take the last place from a request that waits.
    for _ in 0..10 {
        assert_eq!(read_status(&request("0s")), "HTTP/1.1 202");
        connections.extend((0..100).map(|_| request("5m")));
    }
    connections.iter().for_each(|connection| connection.set_nonblocking(true).unwrap());
    let refused = until("the limit is reached", PATIENCE, || connections.iter().find(|it| it.peek(&mut [0]).is_ok()));
    assert_eq!(read_status(refused), "HTTP/1.1 429");
    connections
}

/// `engine` ends the configuration.
fn waiting_calls_and_bodies_are_limited(engine: &str, url: &str) {
    let config = "queue = [{ name = 'q', requires_session = false }, \
                  { name = 'other', requires_session = false, max_message_size = '1KiB' }]\n\
                  endpoint = [{ name = 'q', handlers = ['noop'], inbox = false }, \
                  { name = 'other', handlers = ['noop'], inbox = false }]\n\
                  host.console = '127.0.0.1:0'\nhandler.noop.limits.time = '1h'";
    let place = Place::new(&format!("{config}\n{engine}"), &[("test-noop", "noop")]);
    flow::set_url(&place, url);
    let host = place.run();
    let client = Client::new(&place, &host);
    let files = getrlimit(Resource::Nofile);
    setrlimit(Resource::Nofile, Rlimit { current: files.maximum, ..files }).unwrap();

    let location = "/api/call/q?id=unsent";
    let connections = reach_waiting_limit(&client, "GET", location);
    let refused = client.get(location, "0s");
    assert_eq!((refused.status, refused.header("retry-after")), (429, "1"));
    assert_eq!(client.post("q?type=Work&timeout=5m", &[], "").status, 204);
    client.get("/api/call/other?id=unsent", "0s").assert_waiting("pending");
    drop(connections);
    until("a place is free", PATIENCE, || (client.get(location, "0s").status == 202).then_some(()));

    place.sprag(&["endpoints", "pause", "q", "--reason", "test"]).done();
    let _connections = reach_waiting_limit(&client, "POST", "/api/call/q?type=Work");
    assert_eq!(client.post("other?type=Work&timeout=5m", &[], "").status, 204);
    assert_eq!(client.post("q?type=Work&timeout=0s", &[], "").status, 429);

    // The announced length is enough for the refusal: the body is never sent.
    for target in ["/api/call/other?type=Work", "/api/query/other?type=Work"] {
        assert_eq!(read_status(&client.send_head("POST", target, 20 << 20)), "HTTP/1.1 400", "{target}");
    }
    client.post("other?type=Work", &[], &"x".repeat(1_025)).assert_problem(400, "accepts at most 1024 bytes");
}

#[test]
fn waiting_calls_and_bodies_are_limited_on_the_embedded_engine() {
    waiting_calls_and_bodies_are_limited("embedded = { listen = 'off', administration = 'off' }", "");
}

#[test]
fn the_response_to_a_head_request_is_not_saved() {
    let config = "queue = [{ name = 'q', requires_session = false }]\nendpoint = [{ name = 'q', inbox = false }]\n\
                  host.console = '127.0.0.1:0'\nembedded = { listen = 'off', administration = 'off' }";
    let place = Place::new(config, &[("test-noop", "noop")]);
    let host = place.run();
    let client = Client::new(&place, &host);
    // If the first response were saved, the second request would get 422 for reusing the key.
    for id in ["first", "second"] {
        let request = client.agent.head(format!("{}/api/call/q?id={id}&timeout=0s", client.address));
        let request = request.header("authorization", &client.authorization).header("idempotency-key", "key");
        assert_eq!(request.call().unwrap().status().as_u16(), 202, "{id}");
    }
}

#[test]
fn scenarios_check_replies() {
    let gate = Gate::closed();
    let place = project(&gate, None);
    let call = |id: &str, command: &Value| {
        format!(
            "[[step]]\ncall = {{ to = 'retried', type = 'Conformance', session = 's', id = '{id}', body = '{command}' }}\n"
        )
    };
    let scenario = [
        call("1", &reply("{\"n\": 1, \"m\": 2}"))
            + "expect.reply = { type = 'Größe', body = { n = 1 } }\nexpect.published = []",
        call("1", &reply("other")) + "expect.reply.body = { n = 1 }",
        call("2", &end("failed")) + "expect.reply.status = 'retrying'",
        call("3", &reply("later")) + "expect.reply.status = 'parked'",
        "[[step]]\nadvance = '3h'\nexpect.reply = { id = '2', error = 'k', text = 't' }".to_owned(),
    ];
    fs::create_dir(place.path().join("scenarios")).unwrap();
    fs::write(place.path().join("scenarios/right.toml"), scenario.join("\n")).unwrap();
    fs::write(place.path().join("scenarios/wrong.toml"), call("1", &reply("a")) + "expect.reply.body = 'b'").unwrap();
    let ended = place.sprag(&["test"]);
    assert!(
        ended.stdout.contains("wrong.toml:3: wrong reply") && ended.stdout.contains("1 passed, 1 failed"),
        "{ended:?}"
    );
}

mod services {
    use super::*;

    #[test]
    fn calls_through_two_hosts_on_postgresql() {
        let runtime = flow::runtime();
        let database = runtime.block_on(migrated_database());
        let gate = Gate::closed();
        let places = [(); 2].map(|()| project(&gate, Some(database.url())));
        let hosts = places.each_ref().map(Place::run);
        let [a, b] = [0, 1].map(|n| Client::new(&places[n], &hosts[n]));
        check_replies(&hosts[0], &b);
        check_routing(&a);
        check_failures(&hosts[1], &a);
        check_resubmitted_dead_letter(&hosts[1], &a);
        // The remaining calls are answered although the hosts lose their notification connections.
        let disconnect = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity \
                          WHERE datname = current_database() AND query ~ '^(NOTIFY|SELECT pg_notify)'";
        flow::execute(&runtime, &runtime.block_on(database.client()), disconnect);
        check_backlog(&hosts[0], [&a, &b], &gate);
        let [first, second] = hosts;
        assert_eq!(second.stop(), Some(0));
        identity::check(&places[0], &first, &a);
        let permanent = "SELECT count(*) FROM sprag_state WHERE expires_at IS NULL AND value LIKE '%retrying%' \
                         AND endpoint = 'orders'";
        let permanent = flow::number(&runtime, &runtime.block_on(database.client()), permanent);
        assert_eq!(permanent, 1, "a call that a transient result has parked keeps its record");
    }
}

mod variants {
    use super::*;

    #[test]
    fn calls_with_a_store_apart_from_the_broker() {
        let runtime = flow::runtime();
        let database = runtime.block_on(migrated_database());
        let gate = Gate::closed();
        let config = CONFIG.replace("GRANT", &gate.grant()).replace("source =", "store = 'db', source =") + STORE;
        let place = Place::new(&config, HANDLERS);
        flow::set_url(&place, database.url());
        let host = place.run();
        let client = Client::new(&place, &host);
        check_failures(&host, &client);
        check_backlog(&host, [&client; 2], &gate);
    }

    #[test]
    fn waiting_calls_and_bodies_are_limited_on_postgresql() {
        let runtime = flow::runtime();
        let database = runtime.block_on(migrated_database());
        waiting_calls_and_bodies_are_limited(&format!("host.engine = 'db'\n{STORE}"), database.url());
    }
}
