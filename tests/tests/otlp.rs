//! What a real host pushes by OTLP: the spans of a message on its way, the metrics, and that nobody waits for a collector.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    net::TcpListener,
    path::Path,
    time::Instant,
};

use opentelemetry_proto::tonic::{
    common::v1::KeyValue,
    metrics::v1::{Metric, metric::Data, number_data_point::Value as Number},
    trace::v1::span::SpanKind::{Client, Consumer, Producer},
};
use serde_json::{Value, json};
use sprag_tests::{
    collector::{Collector, Receiver, Span, texts},
    host::{Host, PATIENCE, Place, until},
};

/// The ledger keeps books of `work` and publishes to `tally`, where it counts what comes.
const CONFIG: &str = r#"
[embedded]
listen = "off"
administration = "off"

[host]
console = "127.0.0.1:0"

[[queue]]
name = "work"
requires_session = true

[[queue]]
name = "tally"
requires_session = true

[[endpoint]]
name = "work"
source = { queue = "work" }
handlers = ["ledger"]
# Its runs all write one counter: side by side they would be in each other's way, and how often one is repeated is chance.
concurrency = 1
inbox = { mode = "record" }
retry = { base = "50ms", attempts = 2, jitter = "none", on = ["once"] }

[[endpoint]]
name = "tally"
source = { queue = "tally" }
handlers = ["ledger"]
concurrency = 1
inbox = { mode = "record" }

[handler.ledger]
limits.time = "1h"
grant = ["state"]
"#;

/// A trace that somebody else has begun, and the span that sends.
const TRACE: &str = "0af7651916cd43dd8448eb211c80319c";
const SENDER: &str = "b7ad6b7169203331";

fn place(telemetry: &str) -> Place {
    Place::new(&format!("{CONFIG}\n[telemetry]\n{telemetry}"), &[("test-ledger", "ledger")])
}

/// A host that pushes soon.
fn run(place: &Place) -> Host {
    let mut host = place.spawn_with(&["run"], [("OTEL_BSP_SCHEDULE_DELAY", "50"), ("WORD", "Bearer let-me-in")]);
    host.ready();
    host
}

fn message(id: &str, body: &str, context: &str) -> Value {
    json!({ "id": id, "session": "anna", "type": "Work", "body": body, "headers": { "traceparent": context } })
}

fn one(spans: &[Span], wanted: impl Fn(&Span) -> bool) -> &Span {
    let found: Vec<_> = spans.iter().filter(|span| wanted(span)).collect();
    assert_eq!(found.len(), 1, "{found:#?} of {spans:#?}");
    found[0]
}

/// How many spans there are of a message that somebody sent to `work`, whose run publishes to `tally`.
const WHOLE_WAY: usize = 7;

fn check_the_way(spans: &[Span]) {
    let named = |name: &str| one(spans, |span| span.name == name);
    assert_eq!(spans.len(), WHOLE_WAY, "{spans:#?}");
    assert!(spans.iter().all(|span| span.trace == TRACE), "one trace: {spans:#?}");
    let (work, sent, tally) = (named("process work"), named("send tally"), named("process tally"));
    let (settled, counted) = (named("complete work"), named("complete tally"));
    let (received, passed_on) = (named("receive work"), named("receive tally"));
    let shape = |span: &Span| (span.kind, span.parent.clone());
    assert_eq!(shape(work), (Consumer, SENDER.to_owned()));
    assert_eq!(shape(sent), (Producer, work.id.clone()));
    assert_eq!(shape(settled), (Client, work.id.clone()));
    assert_eq!(shape(tally), (Consumer, sent.id.clone()), "a message names the span that sent it");
    assert_eq!(shape(counted), (Client, tally.id.clone()));
    assert_eq!(shape(received), (Client, SENDER.to_owned()));
    assert_eq!(shape(passed_on), (Client, sent.id.clone()));
    assert_eq!((received.get("messaging.message.id"), received.get("messaging.batch.message_count")), ("m-1", ""));
    for (name, value) in [
        ("messaging.system", "sprag"),
        ("messaging.operation.name", "process"),
        ("messaging.operation.type", "process"),
        ("messaging.destination.name", "work"),
        ("messaging.message.id", "m-1"),
        ("messaging.servicebus.message.delivery_count", "1"),
        ("sprag.endpoint", "work"),
        ("sprag.event.id", "m-1"),
        ("sprag.event.type", "Work"),
        ("sprag.session.id", "anna"),
        ("sprag.handler", "ledger"),
        ("sprag.attempt", "1"),
        ("sprag.outcome", "completed"),
        ("sprag.inbox.outcome", "new"),
    ] {
        assert_eq!(work.get(name), value, "{name} of {work:#?}");
    }
    assert_eq!(work.get("sprag.handler.digest").len(), 64);
    assert_eq!(sent.get("messaging.message.id"), tally.get("messaging.message.id"));
    assert_eq!(settled.get("messaging.servicebus.disposition_status"), "complete");
}

#[test]
fn one_message_through_two_endpoints_is_one_trace() {
    let receiver = Receiver::start();
    let telemetry = format!(
        "otlp = {:?}\nheaders = {{ authorization = \"env:WORD\" }}\nservice_name = \"books\"\nresource = {{ tier = \"test\" }}\nmetrics = false",
        receiver.url()
    );
    let place = place(&telemetry);
    let host = run(&place);
    // The first time the collector does not want it, and the host tries again.
    receiver.refuse(1);
    host.send("work", &[message("m-1", "ok+0000001", &format!("00-{TRACE}-{SENDER}-01"))]);
    check_the_way(&receiver.spans("all spans of the message", WHOLE_WAY, |_| true));
    assert_eq!(receiver.refusals_left(), 0);
    // The same again is a duplicate, and ends there.
    host.send("work", &[message("m-1", "ok+0000001", &format!("00-{TRACE}-{SENDER}-01"))]);
    let again = receiver.spans("the duplicate", 1, |span| span.get("sprag.outcome") == "duplicate");
    assert_eq!((again[0].get("sprag.inbox.outcome"), again[0].get("sprag.attempt")), ("duplicate", ""));
    assert_eq!(host.stop(), Some(0));
    let received = receiver.received();
    assert_eq!(received.resource["service.name"], "books");
    assert_eq!(received.resource["tier"], "test");
    assert!(received.headers.contains(&"authorization: bearer let-me-in".to_owned()), "{:?}", received.headers);
    for bytes in &received.bytes {
        assert!(!bytes.windows(10).any(|piece| piece == b"ok+0000001"), "a body was pushed");
    }
}

/// What a collector that others made understands and hands on is the same.
#[test]
fn a_collector_of_others_takes_it() {
    let receiver = Receiver::start();
    let folder = tempfile::tempdir().expect("a folder");
    let collector = Collector::start(folder.path(), &receiver);
    let place = place(&format!("otlp = {:?}\ninterval = \"1s\"", collector.url()));
    let host = run(&place);
    host.send("work", &[message("m-1", "ok", &format!("00-{TRACE}-{SENDER}-01"))]);
    check_the_way(&receiver.spans("all spans of the message", WHOLE_WAY, |_| true));
    until("the metrics come through, too", PATIENCE, || {
        let pushes = receiver.received().pushes;
        let runs = pushes.iter().flatten().filter(|metric| metric.name == "sprag.runs").flat_map(points);
        runs.map(|(_, value)| value).find(|value| *value == 1.0)
    });
    assert_eq!(host.stop(), Some(0));
}

/// A retry is a part of the same trace. What an operator resubmits and what was parked behind it come much later: they have traces of their own,
/// which are linked to those of their messages.
#[test]
fn retries_continue_a_trace_and_replays_are_linked_to_it() {
    let receiver = Receiver::start();
    let place = place(&format!("otlp = {:?}", receiver.url()));
    let host = run(&place);
    host.send("work", &[message("r-1", "once", &format!("00-{TRACE}-{SENDER}-01"))]);
    host.outcome("r-1", "completed");
    let processed =
        |event: &'static str| move |span: &Span| span.name == "process work" && span.get("sprag.event.id") == event;
    let runs = receiver.spans("both runs", 2, processed("r-1"));
    let first = one(&runs, |span| span.get("sprag.attempt") == "1");
    let second = one(&runs, |span| span.get("sprag.attempt") == "2");
    for run in [first, second] {
        assert_eq!((&*run.trace, &*run.parent), (TRACE, SENDER), "{run:#?}");
    }
    assert_eq!((first.get("sprag.outcome"), first.get("error.type")), ("failed", "once"));
    assert_eq!(first.error.as_deref(), Some("the first run fails"));
    let about = [("exception.message", "the first run fails"), ("exception.type", "once")];
    let about: BTreeMap<_, _> = about.map(|(name, text)| (name.to_owned(), text.to_owned())).into();
    assert_eq!(first.events, [("messaging.process.exception".to_owned(), about)]);
    let scheduled = receiver.spans("its retry is scheduled", 1, |span| span.name == "schedule work").remove(0);
    assert_eq!((scheduled.kind, &scheduled.parent), (Client, &first.id));
    assert_eq!(scheduled.links, [(TRACE.to_owned(), SENDER.to_owned())], "the retry carries what its event carried");
    assert_eq!((second.get("sprag.outcome"), &second.error), ("completed", &None));
    assert_eq!((second.get("sprag.replay"), second.get("sprag.replay_of")), ("retry", "r-1"));

    let (blocker, parked) = ("1111111111111111", "2222222222222222");
    host.send("work", &[message("f-1", "never", &format!("00-{TRACE}-{blocker}-01"))]);
    host.outcome("f-1", "failed");
    host.send("work", &[message("f-2", "ok", &format!("00-{TRACE}-{parked}-01"))]);
    host.outcome("f-2", "deferred");
    let put_aside = receiver.spans("it is parked", 1, processed("f-2")).remove(0);
    assert_eq!((&*put_aside.trace, &*put_aside.parent), (TRACE, parked));
    assert_eq!((put_aside.get("sprag.outcome"), put_aside.get("sprag.blocked_by")), ("deferred", "f-1"));
    assert!(!put_aside.get("sprag.parked.sequence").is_empty(), "{put_aside:#?}");
    let wish = json!({ "endpoint": "work", "body": "ok", "reason": "mended" });
    host.api().post("/api/events/f-1/resubmit", "mend-f-1", &wish).expect("the host answers").ok();
    host.outcome("f-2", "completed");
    for (event, replay, link) in [("f-1", "resubmission", blocker), ("f-2", "drain", parked)] {
        let done = |span: &Span| processed(event)(span) && span.get("sprag.outcome") == "completed";
        let done = receiver.spans("what was replayed", 1, done).remove(0);
        assert_ne!(done.trace, TRACE);
        assert_eq!(done.parent, "", "{done:#?}");
        assert_eq!(done.links, [(TRACE.to_owned(), link.to_owned())]);
        assert_eq!((done.get("sprag.replay"), done.get("sprag.replay_of")), (replay, event));
    }
    assert_eq!(host.stop(), Some(0));
}

/// A request's context goes on to its messages, each of which has a span of its own; an operator finds the trace with the event.
#[test]
fn what_is_sent_by_the_api_is_within_its_request() {
    let receiver = Receiver::start();
    let place = place(&format!("otlp = {:?}\nmetrics = false", receiver.url()));
    let host = run(&place);
    let bare = |id: &str, body: &str| json!({ "id": id, "session": "anna", "type": "Work", "body": body });
    let context = format!("00-{TRACE}-{SENDER}-01");
    let request = [("traceparent", context.as_str())];
    host.api().send_with(&request, "work", &[bare("a-1", "never")]).expect("the host answers").ok();
    let failed = host.outcome("a-1", "failed");
    assert_eq!(failed["trace_id"], TRACE);
    assert!(place.sprag(&["events", "show", "a-1"]).done().stdout.contains(TRACE));
    let spans = receiver.spans("the message on its way", 4, |span| span.trace == TRACE);
    let (sent, processed) = (one(&spans, |it| it.name == "send work"), one(&spans, |it| it.name == "process work"));
    assert_eq!((sent.kind, sent.parent.as_str(), sent.get("messaging.message.id")), (Producer, SENDER, "a-1"));
    assert_eq!((processed.kind, &processed.parent), (Consumer, &sent.id));
    // Nobody's request: a trace begins with the message.
    host.send("work", &[bare("a-2", "ok")]);
    let sent = |span: &Span| span.name == "send work" && span.get("messaging.message.id") == "a-2";
    let begun = receiver.spans("it is sent", 1, sent).remove(0);
    assert_eq!((begun.kind, begun.parent.as_str()), (Producer, ""));
    assert_eq!(host.stop(), Some(0));
}

/// Without sessions.
const PLAIN: &str = r#"
[embedded]
listen = "off"
administration = "off"

[host]
console = "127.0.0.1:0"

[[queue]]
name = "plain"
requires_session = false

[[endpoint]]
name = "plain"
source = { queue = "plain" }
inbox = false
handlers = ["probe"]
concurrency = 8

[handler.probe]
limits.time = "1h"
grant = ["state"]
config = { a = "b" }
"#;

/// Messages that are taken together are one `receive` with links to where each came from; one that ends undecided is given back.
#[test]
fn a_batch_is_received_at_once_and_what_is_undecided_is_abandoned() {
    let receiver = Receiver::start();
    let config = format!("{PLAIN}\n[telemetry]\notlp = {:?}\nmetrics = false", receiver.url());
    let place = Place::new(&config, &[("test-probe", "probe")]);
    let host = run(&place);
    let turn = |host: &Host, verb: &str| {
        let path = format!("/api/endpoints/plain/{verb}");
        host.api().post(&path, verb, &json!({ "reason": "to have some wait" })).expect("the host answers").ok();
    };
    turn(&host, "pause");
    // A host that starts paused has no receive in progress that could take the first message alone.
    assert_eq!(host.stop(), Some(0));
    let host = run(&place);
    let probe = |n: usize, body: &str| {
        let context = format!("00-{TRACE}-{n:016x}-01");
        json!({ "id": format!("p-{n}"), "type": "probe", "body": body, "headers": { "traceparent": context } })
    };
    host.send("plain", &[probe(1, "ok"), probe(2, "ok"), probe(3, "ok")]);
    turn(&host, "resume");
    let batch = receiver.spans("they are received", 1, |span| span.name == "receive plain").remove(0);
    assert_eq!((batch.kind, batch.parent.as_str(), batch.get("messaging.batch.message_count")), (Client, "", "3"));
    assert_ne!(batch.trace, TRACE);
    assert_eq!(batch.links, [1, 2, 3].map(|n| (TRACE.to_owned(), format!("{n:016x}"))));

    host.send("plain", &[probe(4, "transient busy")]);
    let back = receiver.spans("it is given back", 1, |span| span.name == "abandon plain").remove(0);
    let undecided = |span: &Span| span.id == back.parent;
    let processed = receiver.spans("what it was about", 1, undecided).remove(0);
    assert_eq!((processed.get("sprag.event.id"), processed.get("sprag.outcome")), ("p-4", "put-back"));
    assert_eq!((back.kind, back.get("messaging.servicebus.disposition_status")), (Client, "abandon"));
    assert_eq!((processed.get("error.type"), processed.error.as_deref()), ("transient", Some("busy")));
    assert_eq!(host.stop(), Some(0));
}

/// The broker of another host, which speaks as Service Bus does.
const BROKER: &str = r#"
[host]
console = "127.0.0.1:0"

[embedded]
listen = "127.0.0.1:0"
administration = "off"
keys = [{ name = "hosts", key = "file:key.txt" }]

[[queue]]
name = "work"
requires_session = true

[[queue]]
name = "work.deferred"
requires_session = true

[[queue]]
name = "tally"
"#;

const FAR: &str = r#"
[host]
console = "127.0.0.1:0"
control_key = "file:key.txt"

[servicebus.a]
connection = "file:connection.txt"

[[endpoint]]
name = "work"
source = { queue = "work", transport = "a" }
single_host = true
handlers = ["ledger"]
inbox = { mode = "record" }
publish = ["tally"]

[handler.ledger]
limits.time = "1h"
grant = ["state"]
"#;

/// On Service Bus a message is parked by sending a copy and completing it, and what a run publishes is created first and sent then. Each span says where.
#[test]
fn spans_on_service_bus_say_what_is_done_there() {
    const KEY: &str = "the key of all hosts";
    let write = |place: &Place, name: &str, text: &str| {
        fs::write(place.path().join(name), text).expect("the folder can be written");
    };
    let there = Place::new(BROKER, &[]);
    write(&there, "key.txt", KEY);
    let broker = there.run();
    let file = fs::read_to_string(there.path().join(".sprag/host.json")).expect("the host has written it");
    let file: Value = serde_json::from_str(&file).expect("it is JSON");
    let address = file["amqp"].as_str().expect("it serves AMQP");
    let connection =
        format!("Endpoint=sb://{address};SharedAccessKeyName=hosts;SharedAccessKey={KEY};UseDevelopmentEmulator=true");
    let receiver = Receiver::start();
    let here = format!("{FAR}\n[telemetry]\notlp = {:?}\nmetrics = false", receiver.url());
    let here = Place::new(&here, &[("test-ledger", "ledger")]);
    write(&here, "key.txt", KEY);
    write(&here, "connection.txt", &connection);
    let host = run(&here);
    broker.send("work", &[message("s-1", "ok", &format!("00-{TRACE}-{SENDER}-01"))]);
    let own = |name: &'static str| move |span: &Span| span.name == name && span.trace == TRACE;
    let created = receiver.spans("what is published", 1, own("create tally")).remove(0);
    let sent = receiver.spans("it leaves", 1, own("send tally")).remove(0);
    assert_eq!((created.kind, sent.kind, &sent.parent), (Producer, Client, &created.id));

    broker.send("work", &[message("s-2", "never", &format!("00-{TRACE}-{SENDER}-01"))]);
    host.outcome("s-2", "failed");
    broker.send("work", &[message("s-3", "ok", &format!("00-{TRACE}-{SENDER}-01"))]);
    host.outcome("s-3", "deferred");
    let copied = receiver.spans("a copy is parked", 1, own("send work.deferred")).remove(0);
    let parked = receiver.spans("what was parked", 1, |span| span.id == copied.parent).remove(0);
    let settled = receiver.spans("it is settled", 1, |span| span.name == "complete work" && span.parent == parked.id);
    assert_eq!((copied.kind, parked.get("sprag.event.id"), settled.len()), (Client, "s-3", 1));
    let (ip, port) = address.rsplit_once(':').expect("an address has a port");
    for span in [&created, &sent, &copied, &parked, &settled[0]] {
        let server = (span.get("messaging.system"), span.get("server.address"), span.get("server.port"));
        assert_eq!(server, ("servicebus", ip, port), "{span:#?}");
    }
    assert_eq!(host.stop(), Some(0));
    assert_eq!(broker.stop(), Some(0));
}

/// Whoever began a trace has decided whether it is kept; for others `sample` decides.
#[test]
fn what_is_not_sampled_is_not_pushed() {
    let receiver = Receiver::start();
    let place = place(&format!("otlp = {:?}\nsample = 0\nmetrics = false", receiver.url()));
    let host = run(&place);
    let dropped = json!({ "id": "d-1", "session": "anna", "type": "Work", "body": "ok" });
    host.send("work", &[dropped, message("d-2", "ok", &format!("00-{TRACE}-{SENDER}-00"))]);
    host.send("work", &[message("k-1", "ok", &format!("00-{TRACE}-{SENDER}-01"))]);
    receiver.spans("the one that is kept", WHOLE_WAY, |_| true);
    assert_eq!(host.stop(), Some(0));
    let spans = receiver.received().spans;
    assert!(spans.iter().all(|span| span.trace == TRACE) && spans.len() == WHOLE_WAY, "{spans:#?}");
}

/// Attributes and value of each point; of a histogram how many were observed.
fn points(metric: &Metric) -> Vec<(BTreeMap<String, String>, f64)> {
    let number = |value: Option<Number>| match value {
        Some(Number::AsInt(whole)) => whole as f64,
        Some(Number::AsDouble(number)) => number,
        None => panic!("a point without a value: {metric:?}"),
    };
    let known = |attributes: &[KeyValue]| texts(attributes.to_vec());
    match metric.data.as_ref().expect("a metric has data") {
        Data::Sum(sum) => sum.data_points.iter().map(|it| (known(&it.attributes), number(it.value))).collect(),
        Data::Gauge(gauge) => gauge.data_points.iter().map(|it| (known(&it.attributes), number(it.value))).collect(),
        Data::Histogram(all) => all.data_points.iter().map(|it| (known(&it.attributes), it.count as f64)).collect(),
        other => panic!("no host pushes this: {other:?}"),
    }
}

/// Waits for a push that counts so many messages at both endpoints.
fn pushed(receiver: &Receiver, runs: f64) -> Vec<Metric> {
    until(&format!("{runs} messages are pushed"), PATIENCE, || {
        receiver.received().pushes.into_iter().find(|push| {
            let critical = push.iter().filter(|metric| metric.name == "sprag.critical_time").flat_map(points);
            critical.filter(|(_, count)| *count >= runs).count() == 2
        })
    })
}

/// The metrics are those of `/metrics` under the names that docs/reference/metrics.md gives them, and no more series for more messages.
#[test]
fn metrics_have_their_names_and_no_ids() {
    let receiver = Receiver::start();
    let place = place(&format!("otlp = {:?}\ntraces = false\ninterval = \"1s\"", receiver.url()));
    let host = run(&place);
    let events = |from: usize, to: usize| -> Vec<Value> {
        let event = |n| json!({ "id": format!("secret-id-{n}"), "session": format!("secret-{}", n % 9), "type": "Work", "body": "ok" });
        (from..to).map(event).collect()
    };
    host.wait_for_store_sizes(2);
    host.send("work", &events(0, 10));
    let few = pushed(&receiver, 10.0);
    host.send("work", &events(10, 40));
    let many = pushed(&receiver, 40.0);
    let series = |push: &[Metric]| -> BTreeSet<(String, BTreeMap<String, String>)> {
        let of = |metric: &Metric| {
            points(metric).into_iter().map(|(attributes, _)| (metric.name.clone(), attributes)).collect::<Vec<_>>()
        };
        push.iter().flat_map(of).collect()
    };
    assert_eq!(series(&few), series(&many), "a series more for messages more");
    assert!(!format!("{many:?}").contains("secret"), "an id is pushed with a metric");
    let runs = many.iter().find(|metric| metric.name == "sprag.runs").expect("runs are pushed");
    let of_work = points(runs).into_iter().find(|(attributes, _)| attributes["sprag.endpoint"] == "work");
    assert!(of_work.is_some_and(|(_, count)| count >= 40.0), "{runs:?}");
    let consumed = many.iter().find(|metric| metric.name == "messaging.client.consumed.messages").expect("pushed");
    let of_work = points(consumed).into_iter().find(|(attributes, _)| attributes["sprag.endpoint"] == "work");
    assert!(of_work.is_some_and(|(it, _)| it["messaging.destination.name"] == "work"), "{consumed:?}");

    let page = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/reference/metrics.md");
    let page = fs::read_to_string(page).expect("the page is there");
    let rows = page.lines().map(|line| line.split('|').map(str::trim).collect::<Vec<_>>());
    let metrics = rows.filter(|row| row.len() == 7 && row[1].starts_with('`'));
    // One without any series has nothing to push.
    let scraped = host.scrape().text;
    let has_series = |name: &str| {
        let mut rests = scraped.lines().filter_map(|line| line.strip_prefix(name));
        rests.any(|rest| rest.starts_with(['{', ' ']) || rest.starts_with("_count"))
    };
    let metrics = metrics.filter(|row| has_series(row[1].trim_matches('`')));
    let listed: BTreeSet<String> = metrics.map(|row| row[2].trim_matches('`').to_owned()).collect();
    let names: BTreeSet<String> = many.iter().map(|metric| metric.name.clone()).collect();
    assert_eq!(listed, names, "docs/reference/metrics.md lists what is pushed");
    assert!(many.iter().all(|metric| !metric.unit.is_empty()), "{many:#?}");
    assert_eq!(host.stop(), Some(0));
}

/// A collector that takes connections and says nothing, and one that is not there: messages go on as ever, what was lost is counted, the host stops.
#[test]
fn a_dead_collector_harms_nothing() {
    let silent = TcpListener::bind("127.0.0.1:0").expect("there is a free port");
    // Bound and not listening, so connections are refused.
    let nobody = tokio::net::TcpSocket::new_v4().expect("a socket");
    nobody.bind(([127, 0, 0, 1], 0).into()).expect("there is a free port");
    for address in [silent.local_addr(), nobody.local_addr()].map(|address| address.expect("it is bound")) {
        let place = place(&format!("otlp = \"http://{address}\"\ntimeout = \"100ms\"\ninterval = \"1s\""));
        let (began, host) = (Instant::now(), run(&place));
        let events: Vec<Value> = (0..16)
            .map(|n| json!({ "id": format!("m-{n}"), "session": format!("s-{}", n % 8), "type": "Work", "body": "ok" }))
            .collect();
        host.send("work", &events);
        for n in 8..16 {
            host.outcome(&format!("m-{n}"), "completed");
        }
        until("it is counted", PATIENCE, || {
            let text = host.scrape().text;
            let value = |name: &str| text.lines().find_map(|line| line.strip_prefix(name)?.trim().parse::<f64>().ok());
            let dropped = value("sprag_telemetry_spans_dropped_total ").expect("it is exposed");
            (dropped > 0.0 && value("sprag_telemetry_failures_total ")? > 1.0).then_some(())
        });
        let said = host.log().matches("could not be pushed").count();
        let minutes = began.elapsed().as_secs() as usize / 60;
        assert!((1..=1 + minutes).contains(&said), "one line a minute: {}", host.log());
        assert_eq!(host.stop(), Some(0));
    }
}
