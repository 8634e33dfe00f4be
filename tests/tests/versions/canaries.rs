//! What a canary does to calls and to other endpoints, on both engines.

use std::fs;

use serde_json::{Value, json};
use sprag_testkit::databases::{Database, migrated_database};
use sprag_tests::{
    flow,
    host::{Answer, Host, Place, guest},
    orders::{order, version_claiming},
};

use super::{
    HISTORY, array, completed_by, deploy, digest, in_order, process, release, run, session_state, wait_for,
    wait_for_states,
};

/// `[host]` comes last.
const CONFIG: &str = r#"
queue = [{ name = "orders", requires_session = true }, { name = "invoices", requires_session = false }]

[host]
console = "127.0.0.1:0"
"#;
/// Each handler's name, queue and event type. `orders` publishes an `Invoice` to `invoices` in each run.
const HANDLERS: [(&str, &str, &str); 2] = [("orders", "orders", "Order"), ("billing", "invoices", "Credit")];
/// With this many, a 50% canary practically always gets enough sessions for a withdrawal, and leaves enough.
const SESSIONS: usize = 80;

/// A project with the endpoints and handlers of these names. Nothing claims `Invoice`.
fn project(names: &[&str], database: Option<&Database>) -> Place {
    let mut config = CONFIG.to_owned();
    if database.is_some() {
        config += "engine = 'db'\n[store.db]\nkind = 'postgres'\nurl = 'file:database.txt'\n";
    }
    let handlers = HANDLERS.iter().filter(|(name, ..)| names.contains(name));
    for (name, queue, _) in handlers.clone() {
        config += &format!(
            "[[endpoint]]\nname = '{name}'\nsource.queue = '{queue}'\nhandlers = ['{name}']\ninbox = false\n\
             [handler.{name}]\nlimits.time = '1h'\ngrant = ['state']\n"
        );
    }
    let place = Place::new(&config, &[]);
    for (name, _, event_type) in handlers {
        fs::write(place.handler(name), version_claiming("round-down", event_type)).unwrap();
    }
    database.into_iter().for_each(|database| flow::set_url(&place, database.url()));
    place
}

/// Calls with the order's id, so that a repeat returns the current answer.
fn call(host: &Host, session: &str, position: usize) -> Answer {
    let path = format!("/api/call/orders?type=Order&session={session}&timeout=1m");
    host.api().post(&path, &format!("{session}-{position}"), &order(session, position)["body"]).unwrap()
}

fn wait_for_kept_calls(host: &Host, count: usize) {
    wait_for(host, HISTORY, |history| history["versions"][0]["calls_not_resubmitted"] == count);
}

fn a_withdrawal_keeps_refusals(place: &Place) {
    let host = place.run();
    deploy(place, "dead-letter", "--canary 99.99999%");
    assert_eq!(call(&host, "refused", 1).status, 422);
    host.send("orders", &[order("dropped", 1)]);
    host.outcome("dropped-1", "dead-lettered");
    let queue = "orders/$DeadLetterQueue";
    place.sprag(&["dead-letters", "drop", queue, "--all", "--session", "dropped", "--reason", "test"]).done();
    host.send("orders", &[order("copied", 1), order("sent", 1)]);
    host.outcome("copied-1", "dead-lettered");
    place.sprag(&["resubmit", "copied-1", "--to", "billing", "--no-wait"]).done();
    host.outcome("sent-1", "dead-lettered");

    let ended = run(place, "rollback orders").done().json();
    assert!(ended["warnings"][0].as_str().unwrap().contains("not resubmitting 1 call that"), "{ended}");
    wait_for_kept_calls(&host, 1);
    assert_eq!(completed_by(&host, "sent-1"), digest("round-down"));
    // This call follows any resubmission in its session.
    assert_eq!(call(&host, "refused", 2).status, 204);
    assert_eq!(call(&host, "refused", 1).status, 422);
    assert_eq!(session_state(&host, "refused")["applied"], 1);
    wait_for(&host, "/api/audit?verb=keep-failed-calls", |audit| audit["items"][0]["count"] == 1);
    let history = place.sprag(&["handlers", "history", "orders"]).done().stdout;
    assert!(history.contains("failed calls that were not resubmitted: 1"), "{history}");

    // An automatic withdrawal, of a version whose failures block their sessions. The live version strands all of its
    // invoices, which must not hide these failures.
    deploy(place, "fail", "--canary 50%");
    let sessions = (0..SESSIONS).map(|number| format!("s{number}"));
    let refused = Vec::from_iter(sessions.filter(|session| call(&host, session, 1).status == 422));
    wait_for_states(&host, "3 withdrawn, 2 withdrawn, 1 live");
    wait_for_kept_calls(&host, refused.len());
    assert_eq!(host.items("/api/audit?verb=resubmit").len(), 1, "only the sent message");
    for session in &refused {
        assert_eq!(call(&host, session, 1).status, 422, "{session}");
    }

    let event = format!("{}-1", refused[0]);
    place.sprag(&["resubmit", &event]).done();
    assert_eq!(call(&host, &refused[0], 1).status, 204);
    assert_eq!(session_state(&host, &refused[0]), in_order(1, 199));
}

#[test]
fn a_withdrawal_keeps_refusals_on_the_embedded_engine() {
    a_withdrawal_keeps_refusals(&project(&["orders", "billing"], None));
}

fn typed(mut message: Value, event_type: &str) -> Value {
    message["type"] = json!(event_type);
    message
}

fn deploy_bytes(place: &Place, name: &str, component: &[u8], flags: &str) {
    fs::write(place.path().join(format!("{name}.wasm")), component).unwrap();
    release(place, &format!("deploy {name}.wasm {flags}"));
}

/// `host` runs the endpoint `orders`, and `billing_host` the endpoint `billing`.
fn new_types_are_routed_and_stranded_messages_counted(
    (place, host): (&Place, &Host),
    (billing_place, billing_host): (&Place, &Host),
) {
    // This canary gets practically no session.
    let candidate = version_claiming("round-up", "Order Refund");
    deploy_bytes(place, "orders", &candidate, "--canary 0.00001%");
    assert_eq!(process(host, "a"), digest("round-down"));
    host.send("orders", &[typed(order("a", 2), "Refund")]);
    host.outcome("a-2", "completed");
    assert_eq!(session_state(host, "a"), in_order(2, 399));

    // Both versions strand their invoices, which does not speak against the candidate.
    let one = json!({ "runs": 1, "failures": 1, "stranded": 1 });
    wait_for(host, HISTORY, |history| history["trial"]["live"] == one && history["trial"]["candidate"] == one);

    // The canary of `billing` gets the invoices as a new type, and fails them. That strands them too. The envelope's id
    // keeps the invoice from naming its cause.
    deploy_bytes(billing_place, "billing", &version_claiming("round-down", "Credit Invoice"), "--canary 0.00001%");
    let mut message = typed(order("b", 1), "Refund");
    message["headers"] = json!({
        "cloudEvents:specversion": "1.0", "cloudEvents:id": "other", "cloudEvents:source": "/shop",
        "cloudEvents:type": "Refund",
    });
    host.send("orders", &[message]);
    wait_for(billing_host, "/api/events?endpoint=billing&outcome=dead-lettered", |events| {
        array(&events["items"]).len() == 1
    });
    wait_for(host, HISTORY, |history| history["trial"]["candidate"]["stranded"] == 2);
    release(billing_place, "rollback billing");

    // Only the candidate publishes now.
    deploy_bytes(place, "orders", &fs::read(guest("test-noop")).unwrap(), "");
    deploy(place, "round-up", "--canary 50%");
    let orders = (0..SESSIONS).map(|number| order(&format!("s{number}"), 1));
    host.send("orders", &Vec::from_iter(orders));
    let history = wait_for_states(host, "4 withdrawn, 3 live, 2 withdrawn, 1 inactive");
    let withdrawn = &history["versions"][0];
    assert!(withdrawn["withdrawn_because"].as_str().unwrap().contains("stranded a message"), "{history}");
    assert!(withdrawn["stranded"].as_u64() > Some(1) && history["versions"][1]["stranded"] == 0, "{history}");
}

#[test]
fn new_types_are_routed_and_stranded_messages_counted_on_the_embedded_engine() {
    let place = project(&["orders", "billing"], None);
    let host = place.run();
    new_types_are_routed_and_stranded_messages_counted((&place, &host), (&place, &host));
}

mod variants {
    use super::*;

    #[test]
    fn a_withdrawal_keeps_refusals_on_postgres() {
        let runtime = flow::runtime();
        let database = runtime.block_on(migrated_database());
        a_withdrawal_keeps_refusals(&project(&["orders", "billing"], Some(&database)));
    }

    /// The host at which the invoices strand has neither the endpoint nor the handler that published them.
    #[test]
    fn new_types_are_routed_and_stranded_messages_counted_on_two_postgres_hosts() {
        let runtime = flow::runtime();
        let database = runtime.block_on(migrated_database());
        let [orders, billing] = ["orders", "billing"].map(|name| project(&[name], Some(&database)));
        new_types_are_routed_and_stranded_messages_counted((&orders, &orders.run()), (&billing, &billing.run()));
    }
}
