//! Changes variables while workflows are between the two rounds of a loop.

use serde_json::{Value, json};
use sprag_tests::host::{Host, Place};

use super::{CONFIG, FIRST_KEY, RELOADED, call, change, send, wait_for_workflow, write};

pub(super) fn a_new_reference_stops_the_loops_that_have_read_it(place: &Place, host: &Host) {
    start(host, &[("Members", "stopped"), ("Declared", "accepted"), ("Copied", "copied")]);
    change(place, host, "regions", "us,eu", RELOADED);

    expect_stop(host, "stopped", "environment-changed");
    send(host, "Next", "copied");
    assert_eq!(result(host, "copied"), json!(["eu", "us"]));

    expect_stop(host, "accepted", "nondeterministic");
    retry(place, "accepted");
    assert_eq!(result(host, "accepted"), json!(["eu", "eu"]));

    change(place, host, "regions", "eu,us", RELOADED);
    retry(place, "stopped");
    assert_eq!(result(host, "stopped"), json!(["eu", "us"]));
}

pub(super) fn a_written_value_stops_only_loops_without_arguments(place: &Place) {
    write(place, "key", FIRST_KEY);
    let run_with = |regions: &str, more: &str| {
        write(place, "sprag.toml", &(CONFIG.replace("file:regions", regions) + more));
        place.run()
    };
    let host = run_with("oslo,riga", "");
    start(&host, &[("Members", "restored"), ("Declared", "declared"), ("Client", "client")]);
    host.stop();

    let host = run_with("riga,oslo", "SERVICE_VERSION = \"1.4.3\"\n");
    expect_stop(&host, "restored", "environment-changed");
    send(&host, "Next", "client");
    assert_eq!(result(&host, "client"), json!(["charged"]));
    host.stop();

    let host = run_with("oslo,riga", "");
    retry(place, "restored");
    send(&host, "Next", "declared");
    for session in ["restored", "declared"] {
        assert_eq!(result(&host, session), json!(["oslo", "riga"]), "{session}");
    }
    host.stop();
}

fn start(host: &Host, cases: &[(&str, &str)]) {
    for (event_type, session) in cases {
        call(host, event_type, session, "1ms");
        wait_for_workflow(host, session, "waiting_for=receive+Next");
    }
}

fn expect_stop(host: &Host, session: &str, kind: &str) {
    send(host, "Next", session);
    let error = wait_for_workflow(host, session, "status=failed")["error"].take();
    assert_eq!(error["kind"], kind, "{session}: {error}");
}

fn retry(place: &Place, session: &str) {
    place.sprag(&["workflows", "retry", "--session", session, "--yes"]).done();
}

fn result(host: &Host, session: &str) -> Value {
    wait_for_workflow(host, session, "status=completed");
    let detail = host.get(&format!("/api/workflows/detail?session={session}"));
    serde_json::from_str(detail["output"]["text"].as_str().expect("it has an output")).expect("the output is JSON")
}
