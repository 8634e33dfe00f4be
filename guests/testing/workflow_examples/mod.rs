//! Runs and cancels the Rust workflows of the manual. `run` copies this into a new project, and sets
//! `WORKFLOW_EXAMPLES` to the output of extract.mjs.

mod driver;

use std::collections::BTreeSet;
use std::fs;
use std::pin::pin;
use std::time::Duration;

use driver::{Example, Route, TIMEOUT, has, request};
use sprag_handler::testing::TestHost;
use sprag_handler::workflow::{Context, Error, Workflow, try_join_all};
use sprag_handler::{Failure, Handler, Message};

/// The carriers and the sellers.
const PARTIES: [&str; 2] = ["a", "b"];

fn quote(carrier: &str, key: &str) -> Result<(), Failure> {
    request("quote", carrier, key)
}

fn charge(seller: &str, key: &str) -> Result<(), Failure> {
    request("charge", seller, key)
}

fn refund(seller: &str, key: &str) -> Result<(), Failure> {
    request("refund", seller, key)
}

fn pay(key: &str, seller: &str) -> Result<(), Failure> {
    request("pay", seller, key)
}

mod first {
    include!(concat!(env!("WORKFLOW_EXAMPLES"), "/rust/handlers-rust.workflows"));

    pub fn create_host() -> sprag_handler::testing::TestHost {
        sprag_handler::testing::TestHost::new::<Orders>()
    }
}

/// An example that is the body of a workflow. The caller names its two free variables, so that they are visible to it.
macro_rules! body {
    ($w:ident, $list:ident, $name:literal, $routes:expr, $is_balanced:expr) => {{
        #[allow(unused_variables, reason = "an example need not use its result")]
        async fn flow($w: Context, _: Message) -> Result<(), Error> {
            let $list = PARTIES.map(String::from);
            include!(concat!(env!("WORKFLOW_EXAMPLES"), "/rust/", $name));
            Ok(())
        }

        struct Flows;

        impl Handler for Flows {
            const WORKFLOWS: &[Workflow] = &[Workflow::new("Flow", &flow)];
        }

        let host = TestHost::new::<Flows>;
        Example { name: $name, host, event_type: "Flow", routes: $routes.into(), is_balanced: $is_balanced }
    }};
}

fn route(events: &'static [&'static str], effects: &'static [&'static str]) -> Route {
    Route { events, effects, ..Route::default() }
}

fn is_reserved_only_if_confirmed(host: &TestHost) -> bool {
    let output: serde_json::Value = host.workflow("PlaceOrder").output.json().unwrap();
    host.state.get_json("lamp") == Some(i64::from(output["confirmed"] == "lamp"))
}

fn is_each_charge_shipped_or_refunded(_: &TestHost) -> bool {
    PARTIES.iter().all(|seller| {
        let count = |effect| u8::from(has(&format!("{effect} {seller}")));
        count("charge") == count("Ship") + count("refund")
    })
}

fn list_examples() -> Vec<Example> {
    vec![
        Example {
            name: "handlers-rust.workflows",
            host: first::create_host,
            event_type: "PlaceOrder",
            routes: vec![route(&["Approved"], &[]), route(&[], &[])],
            is_balanced: is_reserved_only_if_confirmed,
        },
        body!(
            w,
            order,
            "handlers-rust.deadlines",
            [route(&[], &["Pick", "Ship"]), route(&[TIMEOUT], &["Pick", "Apologise"])],
            |_| !(has("Ship") && has("Apologise"))
        ),
        body!(
            w,
            order,
            "handlers-rust.deadlines.2",
            [route(&[], &["Ship"]), route(&[TIMEOUT], &["Ship", "Apologise"])],
            |_| has("Ship")
        ),
        body!(w, carriers, "handlers-rust.joins", [route(&[], &["quote a", "quote b"])], |_| true),
        body!(
            w,
            sellers,
            "handlers-rust.joins.2",
            [
                route(&[], &["charge a", "charge b", "Ship a", "Ship b"]),
                Route {
                    refused: &["Ship a"],
                    fails: true,
                    ..route(&[], &["charge a", "charge b", "refund a", "Ship b"])
                },
                Route {
                    refused: &["Ship a", "Ship b"],
                    fails: true,
                    ..route(&[], &["charge a", "charge b", "refund a", "refund b"])
                },
            ],
            is_each_charge_shipped_or_refunded
        ),
        body!(w, sellers, "handlers-rust.hash-maps", [route(&[], &["pay a", "pay b"])], |_| true),
    ]
}

#[test]
fn every_workflow_example_has_an_entry() {
    let files = fs::read_dir(concat!(env!("WORKFLOW_EXAMPLES"), "/rust")).unwrap();
    let found: BTreeSet<String> = files.map(|file| file.unwrap().file_name().into_string().unwrap()).collect();
    assert_eq!(found, list_examples().iter().map(|example| example.name.to_owned()).collect());
}

#[test]
fn each_example_is_balanced_wherever_it_is_cancelled() {
    for example in list_examples() {
        println!("{}: cancelled at {} points", example.name, example.cancel_everywhere());
    }
}
