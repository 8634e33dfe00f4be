//! The workflow of `samples/orders`, on two PostgreSQL hosts with kills and a deployment.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

mod providers;

use std::{
    fs,
    ops::Range,
    path::{Path, PathBuf},
    thread,
};

use providers::Providers;
use serde_json::{Value, json};
use sprag_testkit::{
    databases::{Client, Database, migrated_database},
    soak_rounds,
};
use sprag_tests::{
    flow,
    host::{Ended, Host, PATIENCE, Place, until, until_none_is_left},
    random::is_soak,
};
use tokio::runtime::Runtime;

/// A host is killed during each batch.
const BATCH: usize = 10;
/// In turn, the kill comes after one of these has taken effect, and before its step commits.
const INTERRUPTED_PATHS: [&str; 6] = ["charges", "refunds", "bookings", "reservations", "cancellations", "releases"];

const CONFIG: &str = r#"
host = { console = "127.0.0.1:0", engine = "db" }
store.db = { kind = "postgres", url = "file:database.txt" }
queue = [{ name = "orders", requires_session = true, max_delivery_count = 1000 }]

[[endpoint]]
name = "orders"
source.queue = "orders"
inbox = {}
queries = ["OrderStatus"]
host_ended_limit = 100

[handler.orders]
limits.time = "1h"
grant = ["state", "http:ADDRESS"]
config = { inventory = "http://ADDRESS/HOST", payment = "http://ADDRESS/HOST", carrier = "http://ADDRESS/HOST" }
"#;

/// What happens to an order.
#[derive(Debug, Clone, Copy, PartialEq)]
enum Case {
    InStock,
    PartAccepted,
    PartDeclined,
    CardDeclined,
    ParcelRefused,
    /// The carrier is down for one parcel, until the customer cancels.
    Cancelled,
}

impl Case {
    fn of(number: usize) -> Self {
        use Case::{Cancelled, CardDeclined, InStock, ParcelRefused, PartAccepted, PartDeclined};
        [InStock, PartAccepted, PartDeclined, CardDeclined, ParcelRefused, Cancelled][number % 6]
    }

    /// Sorted.
    fn effects(self) -> &'static [&'static str] {
        match self {
            Self::InStock | Self::PartAccepted => &["bookings north", "bookings south", "charges", "reservations"],
            Self::PartDeclined | Self::CardDeclined => &["releases", "reservations"],
            Self::ParcelRefused | Self::Cancelled => &[
                "bookings north",
                "cancellations north",
                "cancellations south",
                "charges",
                "refunds",
                "releases",
                "reservations",
            ],
        }
    }
}

fn sample(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../samples/orders").join(path)
}

fn component() -> Vec<u8> {
    fs::read(sample("handlers/orders.wasm")).expect("./x setup builds the sample")
}

/// A version that does not fit the orders that have reached their payment, because that step has another name.
fn renamed_component() -> Vec<u8> {
    const NAME: &[u8] = b"charge card";
    let mut component = component();
    let windows = component.windows(NAME.len()).enumerate();
    let starts: Vec<usize> = windows.filter(|(_, window)| *window == NAME).map(|(start, _)| start).collect();
    for start in starts {
        component[start..start + NAME.len()].copy_from_slice(b"take amount");
    }
    component
}

fn order_id(number: usize) -> String {
    format!("order-{number}")
}

fn message(number: usize, event_type: &str, body: Value) -> Value {
    json!({ "id": format!("{event_type}-{number}"), "session": order_id(number), "type": event_type, "body": body })
}

fn place_order(number: usize) -> Value {
    let mut order = json!({ "id": order_id(number), "items": ["book", "lamp"], "card": "tok_visa", "country": "DE" });
    match Case::of(number) {
        Case::InStock => {}
        Case::PartAccepted | Case::PartDeclined => order["items"] = json!(["book", "lamp", "piano"]),
        Case::CardDeclined => order["card"] = json!("tok_declined"),
        Case::ParcelRefused => order["country"] = json!("IS"),
        Case::Cancelled => order["country"] = json!("AQ"),
    }
    message(number, "PlaceOrder", order)
}

/// The message without which the order keeps waiting.
fn customer_message(number: usize) -> Option<Value> {
    match Case::of(number) {
        Case::PartAccepted => Some(message(number, "CustomerDecided", json!({ "accept": true }))),
        Case::PartDeclined => Some(message(number, "CustomerDecided", json!({ "accept": false }))),
        Case::Cancelled => Some(message(number, "sprag.CancelWorkflow", json!({ "reason": "too slow" }))),
        Case::InStock | Case::CardDeclined | Case::ParcelRefused => None,
    }
}

struct Cluster {
    hosts: Vec<Host>,
    places: Vec<Place>,
    providers: Providers,
    client: Client,
    _database: Database,
    runtime: Runtime,
}

impl Cluster {
    fn start() -> Self {
        let runtime = flow::runtime();
        let database = runtime.block_on(migrated_database());
        let client = runtime.block_on(database.client());
        let providers = Providers::start(&runtime);
        let mut places = Vec::new();
        for number in ["0", "1"] {
            let place = Place::new(&CONFIG.replace("ADDRESS", &providers.address).replace("HOST", number), &[]);
            flow::set_url(&place, database.url());
            fs::write(place.handler("orders"), component()).unwrap();
            places.push(place);
        }
        let mut hosts: Vec<Host> = places.iter().map(|place| place.spawn(&["run"])).collect();
        hosts.iter_mut().for_each(Host::ready);
        Self { hosts, places, providers, client, _database: database, runtime }
    }

    /// Ending the leases also interrupts the other host's steps.
    fn kill_and_restart(&mut self, index: usize) {
        self.hosts.remove(index).kill();
        flow::execute(&self.runtime, &self.client, flow::EXPIRE_LEASES);
        self.hosts.insert(index, self.places[index].run());
    }

    fn progress(&self, number: usize) -> Value {
        let path = format!("/api/query/orders?type=OrderStatus&session={}", order_id(number));
        self.hosts[0].api().post(&path, "query", &json!({})).unwrap().ok()
    }

    /// Waits until these orders have ended, or wait for their customer.
    fn wait_for_customers(&self, numbers: Range<usize>) {
        for number in numbers {
            let stage = match Case::of(number) {
                Case::PartAccepted | Case::PartDeclined => "deciding",
                Case::Cancelled => "shipping",
                Case::InStock | Case::CardDeclined | Case::ParcelRefused => continue,
            };
            until(&format!("order {number} is {stage}"), PATIENCE, || {
                (self.progress(number)["status"]["stage"] == stage).then_some(())
            });
        }
    }

    /// A killed host stays listed for 15 seconds, so the command does not wait for all hosts.
    fn deploy_renamed_step(&self) {
        let place = &self.places[0];
        fs::write(place.path().join("orders.wasm"), renamed_component()).unwrap();
        let released = place.sprag(&["deploy", "orders.wasm", "--no-wait", "--json"]).done().json();
        let workflows = &released["handlers"][0]["workflows"];
        eprintln!("the deployment found {workflows}");
        assert!(workflows["fit"].as_u64() > Some(0) && workflows["unfit"].as_u64() > Some(0), "{released}");
        let difference = workflows["first_unfit"]["difference"].as_str().unwrap();
        assert!(difference.contains("`step charge card`, but the function has `step take amount`"), "{difference}");
        for host in &self.hosts {
            until("the host serves version 2", PATIENCE, || {
                (host.items("/api/handlers")[0]["version"] == 2).then_some(())
            });
        }
    }

    fn wait_for_all(&self, count: usize) {
        let mut running: Vec<usize> = (0..count).collect();
        let left = || {
            // An order has no phase until it has started.
            running.retain(|number| matches!(self.progress(*number)["phase"].as_str(), None | Some("running")));
            running.len()
        };
        let failed_events = || self.hosts[0].get("/api/events?outcome=failed").to_string();
        until_none_is_left("running orders", left, failed_events);
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        if thread::panicking() {
            for host in &self.hosts {
                eprintln!("--- {} ---\n{}", host.address(), host.log());
            }
        }
    }
}

/// Only the soak adds duplicates and crashes.
#[test]
fn the_sample_passes_its_scenarios() {
    let mut command = Place::of(&sample("")).command(&["test", "--no-build"]);
    if !is_soak() {
        command.arg("--no-faults");
    }
    command.env("SPRAG_HANDLER__ORDERS__LIMITS__TIME", "1h");
    assert!(Ended::of(command).done().stdout.ends_with("4 passed, 0 failed\n"));
}

/// Blank lines and comments do not count.
#[test]
fn the_business_code_has_at_most_110_lines() {
    let mut count = 0;
    for file in ["handler.ts", "providers.ts"] {
        let source = fs::read_to_string(sample("src/orders").join(file)).unwrap();
        let is_code = |line: &&str| !line.is_empty() && !line.starts_with("//") && !line.starts_with("/**");
        count += source.lines().map(str::trim).filter(is_code).count();
    }
    assert!(count <= 110, "the sample has {count} lines");
}

mod stress {
    use super::*;

    #[test]
    fn every_order_is_shipped_or_refunded_once_on_two_postgresql_hosts() {
        let count = soak_rounds(30, 500);
        let mut cluster = Cluster::start();
        let batches = count / BATCH;
        // The customers of a batch act during the next one, so orders are waiting at every kill and at the deployment.
        let mut customer_messages = Vec::new();
        for batch in 0..batches {
            let numbers = batch * BATCH..(batch + 1) * BATCH;
            cluster.providers.hold_next(INTERRUPTED_PATHS[batch % INTERRUPTED_PATHS.len()]);
            let messages: Vec<Value> = numbers.clone().map(place_order).chain(customer_messages).collect();
            cluster.hosts[batch % 2].send("orders", &messages);
            let held_host = cluster.providers.wait_for_held_host();
            cluster.kill_and_restart(held_host);
            cluster.wait_for_customers(numbers.clone());
            if batch == batches / 2 {
                cluster.deploy_renamed_step();
            }
            customer_messages = numbers.filter_map(customer_message).collect();
        }
        cluster.hosts[0].send("orders", &customer_messages);
        cluster.wait_for_all(count);

        let effects = cluster.providers.effects();
        assert_eq!(effects.len(), count);
        for number in 0..count {
            let case = Case::of(number);
            let progress = cluster.progress(number);
            assert_eq!(effects[&order_id(number)], case.effects(), "order {number}, {case:?}: {progress}");
            match case {
                Case::InStock | Case::PartAccepted => {
                    let tracking = ["north", "south"].map(|warehouse| format!("order-{number}/{warehouse}"));
                    assert_eq!(progress["output"], json!({ "outcome": "shipped", "tracking": tracking }));
                }
                Case::Cancelled => assert_eq!(progress["phase"], "cancelled", "{progress}"),
                Case::CardDeclined => assert_eq!(progress["output"]["reason"], "the card was declined", "{progress}"),
                Case::PartDeclined => assert_eq!(progress["output"]["kind"], "declined", "{progress}"),
                Case::ParcelRefused => assert_eq!(progress["output"]["kind"], "discarded", "{progress}"),
            }
        }
        let problems = cluster.hosts[0].items("/api/events?outcome=failed,dead-lettered,unsupported");
        assert!(problems.is_empty(), "{problems:#?}");
        assert!(cluster.hosts.iter().all(|host| !host.log().contains("panicked")));
    }
}
