//! The host's memory budget. `./x soak backlogs` drains larger backlogs under a real limit.

use serde_json::{Value, json};
use sprag_tests::{
    gate::Gate,
    host::{PATIENCE, Place, until},
};

fn place(gate: &Gate) -> Place {
    let config = format!(
        r#"
        host = {{ console = "127.0.0.1:0", memory = "512MiB" }}
        endpoint = [
            {{ name = "exports", handlers = ["http"] }},
            {{ name = "orders", handlers = ["http"], concurrency = "auto" }},
        ]
        [handler.http]
        limits = {{ time = "1h", memory = "1GiB" }}
        {}
        "#,
        gate.grant()
    );
    Place::new(&config, &[("test-http", "http")])
}

fn hold(id: &str, mebibytes: usize, url: &str) -> Value {
    json!({ "id": id, "session": id, "type": "http", "body": format!("hold {mebibytes} {url}") })
}

#[test]
fn messages_wait_for_memory_while_another_endpoint_continues() {
    let gate = Gate::closed();
    let place = place(&gate);
    let host = place.run();
    let ids = Vec::from_iter((0..40).map(|number| format!("e{number}")));
    host.send("exports", &Vec::from_iter(ids.iter().map(|id| hold(id, 30, &gate.held_url()))));
    gate.wait_for_requests(5);
    until("the limit is logged", PATIENCE, || host.log().contains("memory budget is spent").then_some(()));
    host.send("orders", &[hold("order", 1, &gate.free_url())]);
    host.outcome("order", "completed");
    assert!(gate.held_requests() <= (512 - 64) / 30, "{}", gate.held_requests());
    gate.open();
    for id in &ids {
        assert_eq!(host.outcome(id, "completed")["attempts"], 1);
    }
}

#[test]
fn runs_that_only_fit_one_at_a_time_complete_and_a_larger_one_fails() {
    let gate = Gate::closed();
    let place = place(&gate);
    let host = place.run();
    let ids = ["a", "b", "c", "d"];
    host.send("exports", &ids.map(|id| hold(id, 300, &gate.free_url())));
    for id in ids {
        assert_eq!(host.outcome(id, "completed")["attempts"], 1);
    }
    host.send("exports", &[hold("huge", 500, &gate.free_url())]);
    let error = &host.outcome("huge", "failed")["error"];
    assert_eq!(error["kind"], "memory-limit");
    assert!(error.to_string().contains("give the host more memory"), "{error}");
    assert!(place.sprag(&["doctor"]).done().stdout.contains("512 MiB (`memory` in [host])"));
}
