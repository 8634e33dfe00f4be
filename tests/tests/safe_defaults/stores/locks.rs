//! Hosts that share a store never send one invoice number twice, from their first runs on.

use std::{collections::BTreeMap, fs, ops::Range, sync::Arc};

use axum::{Router, extract::Path, routing::post};
use parking_lot::Mutex;
use serde_json::{Value, json};
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, until, until_none_is_left},
};
use tokio::{net::TcpListener, sync::watch};

use super::{Postgres, write};

/// With a fixed concurrency, no host can take all messages while the provider holds its responses.
const HOST: &str = r#"
[store.main]
kind = "postgres"
url = "file:database.txt"

[handler.script]
grant = ["state", "http:PROVIDER"]
limits.time = "1h"

[[endpoint]]
name = "shop"
store = "main"
concurrency = 8
"#;

const ON_POSTGRESQL: &str = r#"
source = { queue = "shop" }

[host]
engine = "main"
console = "127.0.0.1:0"

[[queue]]
name = "shop"
"#;

const ON_SERVICE_BUS: &str = r#"
source = { queue = "shop", transport = "bus", lock_duration = "5m", max_delivery_count = 2000 }

[host]
console = "127.0.0.1:0"
control_key = "file:key.txt"

[servicebus.bus]
connection = "file:connection.txt"
administration_port = PORT
"#;

const SERVICE_BUS: &str = r#"
queue = [
  { name = "shop", requires_session = true, lock_duration = "5m", max_delivery_count = 2000 },
  { name = "shop.deferred", requires_session = true, lock_duration = "5m", max_delivery_count = 2000 },
]

[host]
console = "127.0.0.1:0"

[embedded]
listen = "127.0.0.1:0"
administration = "127.0.0.1:0"
emulate = "standard"
keys = [{ name = "hosts", key = "file:key.txt" }]
"#;
const KEY: &str = "the key of all hosts";

/// Selects the leases and reservations among the rows of `sprag_state`.
const IS_LEASE: &str = "endpoint = E'\\x01locks' AND position('keys/'::bytea IN key) > 0";

/// A database, and a provider that holds its responses until it is opened.
struct Fixture {
    /// The numbers that have arrived, by counter.
    numbers: Arc<Mutex<BTreeMap<String, Vec<usize>>>>,
    is_open: watch::Sender<bool>,
    address: String,
    postgres: Postgres,
}

impl Fixture {
    fn new() -> Self {
        let postgres = Postgres::new();
        let listener = postgres.runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a free port");
        let address = listener.local_addr().expect("a bound socket").to_string();
        let numbers = Arc::<Mutex<BTreeMap<String, Vec<usize>>>>::default();
        let is_open = watch::Sender::new(false);
        let (received, gate) = (Arc::clone(&numbers), is_open.clone());
        let receive = move |Path(counter): Path<String>, number: String| async move {
            received.lock().entry(counter).or_default().push(number.parse().expect("a number"));
            gate.subscribe().wait_for(|is_open| *is_open).await.expect("this task holds a sender");
        };
        postgres.runtime.spawn(axum::serve(listener, Router::new().route("/{counter}", post(receive))).into_future());
        Self { numbers, is_open, address, postgres }
    }

    fn place(&self, engine: &str) -> Place {
        let place = Place::new(&(HOST.replace("PROVIDER", &self.address) + engine), &[("test-http", "script")]);
        flow::set_url(&place, self.postgres.database.url());
        place
    }

    /// Each order has its own session, and takes the next number of one of the counters.
    fn orders(&self, ids: Range<usize>, command: &str, counters: &[&str]) -> Vec<Value> {
        let order = |(id, counter)| {
            let body = format!("{command} {counter} http://{}/{counter}", self.address);
            json!({ "id": format!("o{id}"), "session": format!("s{id}"), "type": "http", "body": body })
        };
        ids.zip(counters.iter().cycle()).map(order).collect()
    }

    fn requests(&self) -> usize {
        self.numbers.lock().values().map(Vec::len).sum()
    }

    /// Returns once a host waits for a key that another holds, or has sent a number without waiting.
    fn wait_for_competition(&self) {
        let reservations =
            format!("SELECT count(*) FROM sprag_state WHERE {IS_LEASE} AND position('/next'::bytea IN key) > 0");
        until("two hosts compete for a key", PATIENCE, || {
            let has_overtaken = self.numbers.lock().values().any(|numbers| numbers.len() > 1);
            (has_overtaken || self.requests() > 0 && self.postgres.number(&reservations) > 0).then_some(())
        });
    }

    /// Lets the provider respond, and returns what it has received once all orders have completed.
    fn finish(&self, orders: i64) -> BTreeMap<String, Vec<usize>> {
        self.is_open.send_replace(true);
        let completed = "SELECT count(*) FROM sprag_event WHERE outcome = 'completed'";
        let left = || usize::try_from(orders - self.postgres.number(completed)).expect("no order completes twice");
        until_none_is_left("all orders have completed", left, || format!("{:?}", self.numbers.lock()));
        self.numbers.lock().clone()
    }

    /// Starts a host whose first order waits for the provider.
    fn start_holder(&self, place: &Place) -> Host {
        let host = place.run();
        host.send("shop", &self.orders(0..1, "number", &["invoices"]));
        until("the first request has arrived", PATIENCE, || (self.requests() == 1).then_some(()));
        host
    }
}

fn from_one_to(last: usize, counters: &[&str]) -> BTreeMap<String, Vec<usize>> {
    counters.iter().map(|counter| ((*counter).to_owned(), Vec::from_iter(1..=last))).collect()
}

fn check_new_hosts<const HOSTS: usize>(command: &str, counters: &[&str]) {
    let fixture = Fixture::new();
    let places = [(); HOSTS].map(|()| fixture.place(ON_POSTGRESQL));
    let hosts = places.each_ref().map(Place::run);
    hosts[0].send("shop", &fixture.orders(0..60, command, counters));
    fixture.wait_for_competition();
    assert_eq!(fixture.finish(60), from_one_to(60 / counters.len(), counters));
}

#[test]
fn two_new_hosts_send_the_numbers_1_to_60() {
    check_new_hosts::<2>("number", &["invoices"]);
}

#[test]
fn three_new_hosts_take_turns_on_several_keys() {
    check_new_hosts::<3>("number", &["a", "b", "c"]);
}

#[test]
fn two_new_hosts_take_turns_on_a_scan() {
    check_new_hosts::<2>("count", &["invoices"]);
}

#[test]
fn two_new_hosts_on_service_bus_send_the_numbers_1_to_60() {
    let fixture = Fixture::new();
    let bus = Place::new(SERVICE_BUS, &[]);
    write(&bus, "key.txt", KEY);
    let broker = bus.run();
    let file: Value = serde_json::from_slice(&fs::read(bus.path().join(".sprag/host.json")).unwrap()).unwrap();
    let [amqp, administration] = ["amqp", "administration"].map(|listener| file[listener].as_str().unwrap());
    let connection =
        format!("Endpoint=sb://{amqp};SharedAccessKeyName=hosts;SharedAccessKey={KEY};UseDevelopmentEmulator=true");
    let places = [(); 2].map(|()| {
        let place = fixture.place(&ON_SERVICE_BUS.replace("PORT", administration.rsplit(':').next().unwrap()));
        write(&place, "key.txt", KEY);
        write(&place, "connection.txt", &connection);
        place
    });
    let _hosts = places.each_ref().map(Place::run);
    broker.send("shop", &fixture.orders(0..60, "number", &["invoices"]));
    fixture.wait_for_competition();
    assert_eq!(fixture.finish(60), from_one_to(60, &["invoices"]));
}

#[test]
fn a_host_that_joins_waits_for_the_key_of_one_that_was_alone() {
    let fixture = Fixture::new();
    let places = [(); 2].map(|()| fixture.place(ON_POSTGRESQL));
    let _first = fixture.start_holder(&places[0]);
    let leases = format!("SELECT count(*) FROM sprag_state WHERE {IS_LEASE}");
    assert_eq!(fixture.postgres.number(&leases), 0, "a host that is alone needs no lease");

    let second = places[1].run();
    second.send("shop", &fixture.orders(1..60, "number", &["invoices"]));
    fixture.wait_for_competition();
    assert_eq!(fixture.finish(60), from_one_to(60, &["invoices"]));
}

#[test]
fn the_key_of_a_killed_host_passes_to_the_other() {
    let fixture = Fixture::new();
    let places = [(); 2].map(|()| fixture.place(ON_POSTGRESQL));
    let first = fixture.start_holder(&places[0]);
    let second = places[1].run();
    second.send("shop", &fixture.orders(1..60, "number", &["invoices"]));
    fixture.wait_for_competition();
    first.kill();
    // The killed run has not committed the number that it sent.
    assert_eq!(fixture.finish(60)["invoices"], Vec::from_iter([1].into_iter().chain(1..=60)));
}
