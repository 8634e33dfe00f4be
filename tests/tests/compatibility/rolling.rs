//! A released host and a current one share workflows on PostgreSQL.
//!
//! Both run the recorded components of `tests/compatibility/checkout`. Release 0.5.0 has recorded only the one in Rust.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

mod backfills;
mod cluster;
mod operations;

use std::{collections::BTreeSet, fs, thread};

use serde_json::{Value, json};
use sprag_testkit::databases::{Database, fresh_database};
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, until},
};

use super::fixtures::{Release, next_number, read};
use crate::services::workflows::provider::Provider;

#[test]
#[ignore = "needs the binary of release 0.4.0"]
fn rust_workflows_pass_between_releases() {
    share_workflows(Release::V0_4, Release::V0_4, "rust");
}

#[test]
#[ignore = "needs the binary of release 0.4.0"]
fn javascript_workflows_pass_between_releases() {
    share_workflows(Release::V0_4, Release::V0_4, "javascript");
}

#[test]
#[ignore = "needs the binary of release 0.4.0"]
fn python_workflows_pass_between_releases() {
    share_workflows(Release::V0_4, Release::V0_4, "python");
}

#[test]
#[ignore = "needs the binary of release 0.5.0"]
fn workflows_pass_to_and_from_release_0_5() {
    // Only the recordings of 0.4.0 have their components as files.
    for language in ["rust", "javascript", "python"] {
        share_workflows(Release::V0_5, Release::V0_4, language);
    }
}

fn share_workflows(binary: Release, component: Release, language: &str) {
    let runtime = flow::runtime();
    let database = runtime.block_on(fresh_database());
    let old = Node::new(component.unpack_workflows(language, "postgres"), &database, Some(binary));
    let new = Node::new(component.unpack_workflows(language, "postgres"), &database, None);
    alternate([&old, &new], "from-old");
    run_together([&old, &new]);
    alternate([&new, &old], "from-new");
}

/// A host's directory. Each has its own provider, which shows the host that has sent a request.
struct Node {
    place: Place,
    provider: Provider,
    /// `None` for the current binary.
    release: Option<Release>,
}

impl Node {
    fn new(place: Place, database: &Database, release: Option<Release>) -> Self {
        let provider = Provider::start();
        let config = place.path().join("sprag.toml");
        fs::write(&config, read(&config).replace("PROVIDER", &provider.address)).unwrap();
        fs::rename(place.path().join("component.wasm"), place.handler("checkout")).unwrap();
        flow::set_url(&place, database.url());
        Self { place, provider, release }
    }

    fn run(&self) -> Host {
        let Some(release) = self.release else { return self.place.run() };
        let mut host = self.place.start(release.command(&self.place, &["run"]));
        host.ready();
        host
    }

    fn replace(&self, host: Host) -> Host {
        assert_eq!(host.stop(), Some(0));
        self.run()
    }

    /// Ends the backoff delay of the session's `charge` until this node has tried it.
    fn try_charge(&self, host: &Host, session: &str) {
        until(&format!("the host tries the charge of {session}"), PATIENCE, || {
            retry(host, session);
            self.provider.keys(&format!("{session}/charge")).pop()
        });
    }
}

impl Drop for Node {
    fn drop(&mut self) {
        if thread::panicking() {
            let log = fs::read_to_string(self.place.path().join("host.log"));
            eprintln!("--- release: {:?} ---\n{}", self.release, log.unwrap_or_else(|error| error.to_string()));
        }
    }
}

fn send(host: &Host, session: &str, event_type: &str, body: Value) {
    let id = format!("{session}-{}", next_number());
    host.send("checkout", &[json!({ "id": id, "session": session, "type": event_type, "body": body })]);
    host.outcome(&id, "completed");
}

fn retry(host: &Host, session: &str) {
    let request = json!({ "filter": { "session": session }, "confirm": true });
    host.api().post("/api/workflows/retry", &next_number().to_string(), &request).unwrap().ok();
}

fn wait_for(host: &Host, session: &str, filter: &str) {
    let path = format!("/api/workflows?session={session}&{filter}");
    until(&format!("{session} has {filter}"), PATIENCE, || host.items(&path).pop());
}

fn output(host: &Host, session: &str) -> Value {
    wait_for(host, session, "status=completed");
    let workflow = host.get(&format!("/api/workflows/detail?session={session}"));
    serde_json::from_str(workflow["output"]["text"].as_str().unwrap()).unwrap()
}

fn keys(nodes: [&Node; 2], path: &str) -> Vec<String> {
    nodes.map(|node| node.provider.keys(path)).concat()
}

fn distinct_keys(nodes: [&Node; 2], path: &str) -> BTreeSet<String> {
    BTreeSet::from_iter(keys(nodes, path))
}

/// Each of the three steps has committed once with its own key, and only `charge` has repeated its request.
fn check_steps(nodes: [&Node; 2], host: &Host, session: &str) {
    let mut all = Vec::from_iter(distinct_keys(nodes, &format!("{session}/charge")));
    assert_eq!(all.len(), 1, "the charge of {session} has the keys {all:?}");
    all.extend(keys(nodes, &format!("{session}/reserve")));
    all.extend(keys(nodes, &format!("{session}/ship")));
    assert_eq!((all.len(), BTreeSet::from_iter(&all).len()), (3, 3), "{session}: {all:?}");
    assert_eq!(host.get(&format!("/api/state/value?endpoint=checkout&key={session}"))["value"], "3", "{session}");
}

fn assert_no_problems(host: &Host) {
    let problems = host.items("/api/events?outcome=failed,dead-lettered,unsupported");
    assert!(problems.is_empty(), "{problems:#?}");
}

/// One host runs at a time, and each continues what the other has left. A step's result is the provider's empty body.
fn alternate(nodes: [&Node; 2], session: &str) {
    let [first, second] = nodes;
    let charge = format!("{session}/charge");
    let cancelled = format!("{session}-cancelled");
    let earlier_reservations = keys(nodes, "child/reserve").len();
    let earlier_shipments = distinct_keys(nodes, "child/ship").len();
    first.provider.refuse(&charge);
    second.provider.refuse(&charge);

    // Both keep signals, and both try the charge.
    let host = first.run();
    send(&host, session, "Approved", json!(1));
    let operations = json!(["draw", "reserve", "charge", "receive", "receive", "call", "receive", "timeout", "ship"]);
    send(&host, session, "Checkout", operations);
    send(&host, &cancelled, "Checkout", json!(["sleep"]));
    first.try_charge(&host, session);
    let host = second.replace(host);
    send(&host, session, "Approved", json!(2));
    second.try_charge(&host, session);
    send(&host, &cancelled, "sprag.CancelWorkflow", json!({}));
    wait_for(&host, &cancelled, "status=cancelled");

    // The first calls the child.
    let host = first.replace(host);
    send(&host, session, "Approved", json!(3));
    first.provider.accept(&charge);
    retry(&host, session);
    wait_for(&host, "child", "waiting_for=Approved");

    // The child and its parent fail on the second.
    let host = second.replace(host);
    send(&host, session, "Approved", json!(4));
    second.provider.decline("child/ship");
    send(&host, "child", "Approved", json!(5));
    wait_for(&host, session, "status=failed");
    second.provider.accept("child/ship");

    // The first repairs both.
    let host = first.replace(host);
    retry(&host, "child");
    wait_for(&host, "child", "status=completed");
    retry(&host, session);
    assert_eq!(output(&host, session), json!([true, "", "", 1, 2, ["", 5, ""], 3, 4, ""]));
    check_steps(nodes, &host, session);
    assert_eq!(keys(nodes, "child/reserve").len(), earlier_reservations + 1);
    assert_eq!(distinct_keys(nodes, "child/ship").len(), earlier_shipments + 1);
    assert_no_problems(&host);
    assert_eq!(host.stop(), Some(0));
}

/// Both hosts run, take starts and signals in turn, and try every charge.
fn run_together(nodes: [&Node; 2]) {
    let hosts = nodes.map(Node::run);
    for number in 0..8 {
        let session = format!("together-{number}");
        let charge = format!("{session}/charge");
        let first = &hosts[number % 2];
        let second = &hosts[1 - number % 2];
        for node in nodes {
            node.provider.refuse(&charge);
        }
        send(
            first,
            &session,
            "Checkout",
            json!(["reserve", "receive", "charge", "call", "receive", "receive", "ship"]),
        );
        send(second, &session, "Approved", json!(1));
        send(first, &session, "Approved", json!(2));
        for (node, host) in nodes.iter().zip(&hosts) {
            node.try_charge(host, &session);
        }
        for node in nodes {
            node.provider.accept(&charge);
        }
        retry(first, &session);
        wait_for(second, "child", "waiting_for=Approved");
        send(second, "child", "Approved", json!(3));
        send(second, &session, "Approved", json!(4));
        for host in &hosts {
            assert_eq!(output(host, &session), json!(["", 1, "", ["", 3, ""], 2, 4, ""]));
        }
        check_steps(nodes, first, &session);
    }
    assert_no_problems(&hosts[0]);
    assert_eq!(hosts.map(Host::stop), [Some(0); 2]);
}
