//! Incoming webhooks on either engine. `tests/ingress` checks the signature schemes against the providers' libraries.

use std::{
    fs,
    io::{BufRead as _, BufReader, Write as _},
    net::TcpStream,
    time::{SystemTime, UNIX_EPOCH},
};

use ring::hmac;
use serde_json::{Value, json};
use sprag_core::{
    format::{FormatConfig, decode, ingress},
    message::{self, Body, Message, property},
};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, until},
};

const POSTGRES: &str = "host.engine = 'db'\nstore.db = { kind = 'postgres', url = 'file:database.txt' }";
const CONFIG: &str = r#"
host.console = "127.0.0.1:0"
host.applications = "127.0.0.1:0"
host.mask = ["$.email"]
queue = [
    { name = "events", requires_session = true, max_message_size = "4KiB" },
    { name = "full", duplicate_window = "7d", max_size = "1KiB" },
    { name = "large", duplicate_window = "7d", max_message_size = "1MiB" },
]
# The ledger handler has this name for the endpoint at which it counts and logs each body.
endpoint = [{ name = "tally", source.queue = "events", inbox = {}, type_from = "$.object", id_from = "$.object" }]
topic = [
    { name = "fan", duplicate_window = "7d", subscriptions = [{ name = "paid", filter = "EventTypeId = 'paid'" }] },
]
handler.ledger = { grant = ["state"], limits.time = "1h" }

[[ingress]]
name = "pay"
entity = "events"
verify = "stripe"
livemode = "both"
secret = ["file:new.txt", "file:old.txt"]
session_from = ["json:/order", "json:/customer"]

[[ingress]]
name = "other"
entity = "events"
verify = "stripe"
livemode = "both"
secret = "file:new.txt"
session_from = "text:fixed"

[[ingress]]
name = "batch"
entity = "events"
verify = "stripe"
livemode = "both"
secret = "file:new.txt"
split = "json:/events"
session_from = "json:/order"
correlation_from = "parent:/request"
types = ["paid"]
properties = { note = "parent:/note" }

[[ingress]]
name = "fan"
entity = "fan"
verify = "stripe"
livemode = "both"
secret = "file:new.txt"
split = "json:"

[[ingress]]
name = "form"
entity = "events"
verify = { token = "form:token" }
secret = "file:new.txt"
type_from = "form:kind"
id_from = "form:id"
session_from = "form:user"

[[ingress]]
name = "full"
entity = "full"
verify = "stripe"
livemode = "both"
secret = "file:new.txt"

[[ingress]]
name = "large"
entity = "large"
verify = "stripe"
livemode = "both"
secret = "file:new.txt"
"#;
const NEW: &str = "whsec_new0secret";
const OLD: &str = "whsec_old0secret";

fn sign(secret: &str, age_seconds: i64, body: &str) -> String {
    let now = i64::try_from(SystemTime::now().duration_since(UNIX_EPOCH).expect("the clock is after 1970").as_secs())
        .expect("the time fits");
    let time = now - age_seconds;
    let tag = hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes()), format!("{time}.{body}").as_bytes());
    format!("t={time},v1={}", tag.as_ref().iter().map(|byte| format!("{byte:02x}")).collect::<String>())
}

fn post(address: &str, name: &str, signature: &str, body: &str) -> (u16, Value) {
    let agent = ureq::Agent::config_builder().http_status_as_error(false).timeout_global(Some(PATIENCE)).proxy(None);
    let mut response = ureq::Agent::from(agent.build())
        .post(format!("{address}/ingress/{name}"))
        .header("host", "hooks.example")
        .header("stripe-signature", signature)
        .header("content-type", "application/cloudevents+json")
        .header("MessageType", "SkipRequest")
        .send(body)
        .expect("the host responds");
    (response.status().as_u16(), response.body_mut().read_json().expect("a JSON response"))
}

/// Returns the message id.
#[track_caller]
fn deliver(host: &Host, name: &str, secret: &str, body: &str) -> String {
    let (status, response) = post(host.address(), name, &sign(secret, 0, body), body);
    assert_eq!((status, &response["status"]), (200, &json!("accepted")), "{response}");
    response["message_id"].as_str().expect("a message id").to_owned()
}

fn event(id: &str) -> String {
    format!("{{ \"id\": \"{id}\",\t\"type\": \"invoice.paid\", \"object\": \"event\", \"order\": \"o-1\" }}")
}

/// The bodies that the handler has processed in a session.
fn processed(host: &Host, session: &str) -> Vec<String> {
    let log = host.get(&format!("/api/state/value?key=log/{session}&unmasked=true"));
    log["value"].as_str().expect("a text value").lines().map(str::to_owned).collect()
}

fn count(host: &Host, result: &str) -> f64 {
    host.metric(&format!("sprag_ingress_requests_total{{ingress=\"pay\",result=\"{result}\"}}"))
}

fn check_refusals(host: &Host) {
    let body = event("refused");
    for (name, signature, body, status, cause) in [
        ("pay", String::new(), body.clone(), 403, "no signature of the form v1=HEX"),
        ("pay", sign("whsec_wrong", 0, &body), body.clone(), 403, "check the secret"),
        ("pay", sign(NEW, 0, &body), body.replace("o-1", "o-2"), 403, "check the secret"),
        ("pay", sign(NEW, 0, &body).replace("t=", "t=1"), body.clone(), 403, "check the secret"),
        ("pay", sign(NEW, 0, &body).replace("t=", "x="), body.clone(), 403, "no timestamp"),
        ("pay", sign(NEW, 3_600, &body), body.clone(), 403, "in the past"),
        ("pay", sign(NEW, -3_600, &body), body.clone(), 403, "in the future"),
        ("other", sign(OLD, 0, &body), body.clone(), 403, "check the secret"),
        ("absent", sign(NEW, 0, &body), body.clone(), 404, "no ingress"),
    ] {
        let (actual, problem) = post(host.address(), name, &signature, &body);
        assert!(
            actual == status && problem["detail"].as_str().expect("a problem").contains(cause),
            "{cause}: {problem}"
        );
    }
    // The announced length is enough: the body is never sent.
    let mut stream = TcpStream::connect(host.address().trim_start_matches("http://")).expect("the host listens");
    stream
        .write_all(b"POST /ingress/pay HTTP/1.1\r\nHost: a\r\nContent-Length: 4097\r\n\r\n")
        .expect("the request is sent");
    let status_line = BufReader::new(stream).lines().next().expect("a response").expect("a status line");
    assert!(status_line.starts_with("HTTP/1.1 413"), "{status_line}");

    assert_eq!(["bad-signature", "bad-timestamp", "too-large"].map(|result| count(host, result)), [5.0, 2.0, 1.0]);
    let log = host.log();
    assert!(log.contains("ingress pay refused a request") && !log.contains("0secret"), "{log}");

    let body = format!("{:600}", event("large"));
    deliver(host, "full", NEW, &body);
    // PostgreSQL measures a queue in the background.
    let mut bodies = (0..).map(|number: u32| body.replace("large", &number.to_string()));
    until("the full queue refuses", PATIENCE, || {
        let body = bodies.next()?;
        (post(host.address(), "full", &sign(NEW, 0, &body), &body).0 == 507).then_some(())
    });
}

fn check_unusual_events(host: &Host) {
    let check = |body: &str, event_type: &str, session: Option<&str>| {
        let id = deliver(host, "pay", NEW, body);
        let event = host.outcome(&id, "completed");
        let session = session.unwrap_or(&id);
        assert_eq!((&event["event_type"], &event["session"]), (&json!(event_type), &json!(session)), "{event}");
        assert_eq!(processed(host, session), [body]);
        id
    };
    let numeric = r#"{"id": 123456789012345678901234567890, "type": "t", "order": null, "customer": 9007199254740993}"#;
    assert_eq!(check(numeric, "t", Some("9007199254740993")), "pay:123456789012345678901234567890");
    // Read as CloudEvents, the second would be a duplicate of the first.
    let envelope = r#"{"specversion": "1.0", "source": "s", "id": "e", "type": "SkipRequest", "customer": "c"}"#;
    assert_eq!(check(envelope, "SkipRequest", Some("c")), "pay:e");
    host.outcome(&deliver(host, "other", NEW, envelope), "completed");
    assert_eq!(processed(host, "fixed"), [envelope]);

    assert!(check(r#"{"id": "a\u0000b", "type": "t"}"#, "t", None).starts_with("pay:sha256:"));
    let in_session = |id: &str, session: &str| json!({ "id": id, "type": "t", "order": session }).to_string();
    let longest = "s".repeat(128);
    check(&in_session("longest", &longest), "t", Some(&longest));
    let digest = "sha256:e31d927ebc008be8d5cb8676e02f5b311fdb37fc1ad8c88d188a55ada7847dcc";
    check(&in_session("too-long", &"s".repeat(129)), "t", Some(digest));
    check("not JSON", "unknown", None);
    // Stripe's thin twin of an event has another type and session, and is still a duplicate.
    deliver(host, "pay", NEW, r#"{"id": "3", "type": "v1.invoice.paid", "order": "twin"}"#);
    check(r#"{"id": "after-twin", "type": "t", "order": "twin"}"#, "t", Some("twin"));
    assert_eq!(count(host, "incomplete"), 2.0);
}

fn check_batches(place: &Place, host: &Host) {
    let send = |name: &str, body: &str| post(host.address(), name, &sign(NEW, 0, body), body);
    let paid = |id: &str, order: &str| {
        format!(r#"{{ "id":"{id}", "type":"paid", "order":"{order}", "sum":1.10, "n":820982911946154508 }}"#)
    };
    let batch = |note: &str, events: &[String]| {
        format!(r#"{{"request": "r-1", "note": "{note}", "events": [{}]}}"#, events.join(" ,\n"))
    };
    let unwanted = r#"{"id": "0", "type": "other", "order": "b-1"}"#.to_owned();
    let first = batch("", &[unwanted, paid("9", "b-1"), paid("8", "b-2"), paid("7", "b-1"), paid("9", "b-1")]);
    let ids = ["batch:9", "batch:8", "batch:7", "batch:9"];
    assert_eq!(send("batch", &first), (200, json!({ "status": "accepted", "message_ids": ids, "ignored": 1 })));

    // The request fits the queue's 4 KiB, but its second event does not once it has its id and properties.
    let large = paid(&"6".repeat(100), &"x".repeat(500));
    let overhead = batch("", &[paid("5", "b-1"), large.clone()]).len();
    let (status, problem) = send("batch", &batch(&"n".repeat(4096 - overhead), &[paid("5", "b-1"), large]));
    assert_eq!(status, 400, "{problem}");

    assert_eq!(send("batch", &batch("", &[paid("7", "b-1"), paid("4", "b-1")])).0, 200);
    assert_eq!(host.outcome("batch:4", "completed")["correlation_id"], "r-1");
    assert_eq!(processed(host, "b-1"), ["9", "7", "4"].map(|id| paid(id, "b-1")));
    host.outcome("batch:8", "completed");
    place.sprag(&["forget", "--session", "b-2", "--reason", "test", "--yes"]).done();
    let status_of = |id: &str| host.api().get(&format!("/api/events/{id}")).expect("the host responds").status;
    assert_eq!(["batch:8", "batch:7"].map(status_of), [404, 200]);

    // A duplicate window and subscriptions' filters also apply to each event.
    let many = Vec::from_iter((0..1_000).rev().map(|number: u32| paid(&(number / 2).to_string(), "o")));
    let (status, response) = send("fan", &format!(r#"[{{"id": "a", "type": "other"}}, {}]"#, many.join(",")));
    assert_eq!((status, &response["ignored"]), (200, &json!(1)), "{response}");
    let stored = host.all_items("/api/peek?entity=fan/paid");
    let stored = Vec::from_iter(stored.iter().map(|item| item["message_id"].as_str().expect("an id").to_owned()));
    assert_eq!(stored, Vec::from_iter((0..500).rev().map(|number: u32| format!("fan:{number}"))));
    assert_eq!(send("fan", &format!("[{}0]", "0,".repeat(10_000))).0, 413);
}

fn check_forms(host: &Host) {
    let form = format!("token={NEW}&kind=signup&id=1&user=u-1&email=ada%40example.com&tag=a+b&tag=%C3%BC");
    assert_eq!(post(host.address(), "form", "", &form.replace(NEW, "whsec_wrong0secret")).0, 403);
    host.outcome(&deliver(host, "form", NEW, &form), "completed");
    let json = r#"{"email":"ada@example.com","id":"1","kind":"signup","tag":["a b","ü"],"token":"***","user":"u-1"}"#;
    let event = host.get("/api/events/form:1").to_string();
    assert!(event.contains("signup") && !event.contains("ada@") && !event.contains("0secret"), "{event}");
    assert_eq!(processed(host, "u-1"), [json]);
    assert!(!host.log().contains("0secret"), "{}", host.log());
}

fn check_rotation(place: &Place, host: &Host) {
    let reload = |old: &str| {
        fs::write(place.path().join("old.txt"), old).expect("the secret is written");
        host.signal(libc::SIGHUP).expect("the host runs");
    };
    let body = event("1");
    reload("");
    until("the reload fails", PATIENCE, || host.log().contains("the secret is empty").then_some(()));
    deliver(host, "pay", OLD, &body);
    reload(NEW);
    until("the old secret is refused", PATIENCE, || {
        (post(host.address(), "pay", &sign(OLD, 0, &body), &body).0 == 403).then_some(())
    });
    deliver(host, "pay", NEW, &body);
}

/// Unfinished bodies take bounded memory, and do not lock a provider out.
fn check_stalled_uploads(host: &Host) {
    let request =
        format!("POST /ingress/large HTTP/1.1\r\nHost: a\r\nContent-Length: 1048576\r\n\r\n{}", " ".repeat(1_000_000));
    let begin_request = |_| {
        let mut stream = TcpStream::connect(host.address().trim_start_matches("http://")).expect("the host listens");
        // The host may close a refused connection before all of it is written.
        stream.write_all(request.as_bytes()).map(|()| stream)
    };
    let connections = Vec::from_iter((0..70).map(begin_request));
    // 64 MiB have room for 67 of these bodies.
    host.wait_for_metric(r#"sprag_ingress_requests_total{ingress="large",result="not-stored"}"#, 3);
    deliver(host, "large", NEW, &(event("large") + &" ".repeat(500_000)));
    drop(connections);
}

fn webhooks_take_effect_once(engine: &str, url: &str) {
    let place = flow::place(&format!("{engine}{CONFIG}"), url);
    fs::write(place.path().join("new.txt"), NEW).expect("the secret is written");
    fs::write(place.path().join("old.txt"), OLD).expect("the secret is written");
    let host = place.run();
    place.sprag(&["endpoints", "pause", "tally", "--reason", "test"]).done();
    check_refusals(&host);
    assert_eq!(deliver(&host, "pay", OLD, &event("1")), "pay:1");
    let host_file: Value =
        serde_json::from_slice(&fs::read(place.path().join(".sprag/host.json")).expect("host.json exists"))
            .expect("host.json is JSON");
    for (secret, status) in [("whsec_wrong", 403), (NEW, 200)] {
        let (address, body) = (host_file["applications"].as_str().expect("an application listener"), event("2"));
        assert_eq!(post(address, "pay", &sign(secret, 0, &body), &body).0, status);
    }
    host.kill();

    let host = place.run();
    place.sprag(&["endpoints", "resume", "tally"]).done();
    host.outcome("pay:2", "completed");
    deliver(&host, "pay", NEW, &event("1"));
    check_rotation(&place, &host);
    host.outcome(&deliver(&host, "pay", NEW, &event("3")), "completed");
    assert_eq!(processed(&host, "o-1"), ["1", "2", "3"].map(event));
    check_unusual_events(&host);
    check_batches(&place, &host);
    check_forms(&host);
    check_stalled_uploads(&host);
}

#[test]
fn on_the_embedded_engine() {
    webhooks_take_effect_once("", "");
}

#[test]
fn only_a_form_with_one_json_field_has_a_payload() {
    let payload = |body: &'static str, properties: &[&str]| {
        let mut message = Message { body: Body::Data(body.into()), ..Message::default() };
        properties.iter().for_each(|name| message.set_property(name, message::Value::string("1")));
        decode(&message, &FormatConfig::default()).payload.map(|payload| String::from_utf8(payload.into()).unwrap())
    };
    let form = "payload=%7B%22a%22%3A%22b+c%2B%C3%BC%22%7D";
    assert_eq!(payload(form, &[ingress::PROPERTY]).as_deref(), Some(r#"{"a":"b c+ü"}"#));
    assert_eq!(payload(form, &[ingress::PROPERTY, property::HOP_COUNT]), None, "a handler published it");
    for body in ["payload=text", "payload=1&more=2", r#"{"title": "&payload={}&"}"#] {
        assert_eq!(payload(body, &[ingress::PROPERTY]), None, "{body}");
    }
}

mod variants {
    use super::*;

    #[test]
    fn on_the_postgresql_engine() {
        let runtime = flow::runtime();
        let database = runtime.block_on(migrated_database());
        webhooks_take_effect_once(POSTGRES, database.url());
    }
}
