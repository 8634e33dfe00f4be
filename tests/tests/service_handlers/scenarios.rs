//! Scenarios that state a service's results. guests/workflows/README.md describes `Script`.

use std::fs;

use sprag_tests::host::{Ended, Place};

use super::{assert_contains, output};

const CONFIG: &str = r#"
queue = [{ name = "out" }]
endpoint = [
  { name = "work", handlers = ["script"], inbox = { mode = "transaction" } },
  { name = "billing", handlers = ["billing"] },
]
handler.script.grant = ["state", "sql:embedded", "http:api.invalid"]
handler.billing.service = true
"#;

/// Each scenario also runs with duplicates and crashes.
fn run_scenario(text: &str) -> Ended {
    let place = Place::new(CONFIG, &[("workflows-rust", "script")]);
    fs::create_dir(place.path().join("scenarios")).unwrap();
    fs::write(place.path().join("scenarios/service.toml"), text).unwrap();
    place.sprag(&["test", "--no-build"])
}

#[test]
fn a_workflow_gets_the_first_stated_result_that_matches_and_has_a_use_left() {
    let ended = run_scenario(
        r#"
        [[service]]
        type = "Pay"
        body.cents = 1
        error = "too-little"

        [[service]]
        type = "Pay"
        times = 1
        result = "transient"
        text = "the bank is busy"

        [[service]]
        handler = "billing"
        type = "Pay"
        reply = { type = "Receipt", body = { number = 7 } }
        publish = [{ to = "out", type = "Paid", body = { cents = 500 } }]

        [[step]]
        call = { to = "work", type = "Script", session = "a", body = { call = "billing", type = "Pay", json.cents = 500 } }
        expect.events = [{ type = "Pay", outcome = "pending" }]

        [[step]]
        advance = "1m"
        expect.reply.body = { number = 7 }
        expect.published = [{ to = "out", type = "Paid", body = { cents = 500 } }]

        [[step]]
        expect.reply.body = { error = "too-little", then = "cancelled" }

        [step.call]
        to = "work"
        type = "Script"
        session = "b"
        body.try = { call = "billing", type = "Pay", json.cents = 1 }
        body.catch = { step = "cancel", value = "cancelled" }
        "#,
    );
    assert_contains(output(&ended.done()), "1 passed");
}

#[test]
fn a_missing_or_invalid_result_fails_the_scenario() {
    let step = "[[step]]\nsend = { to = 'billing', type = 'Pay', session = 's', body.cents = 5 }";
    for (stub, expected) in [
        ("type = 'Refund'", r#"no [[service]] states the result of Pay for billing, with the body {"cents":5}"#),
        ("type = 'Pay'\nhandler = 'script'", "unknown service `script`, expected one of: billing"),
        ("type = 'Pay'\nerror = 'declined'\nreply.type = 'Receipt'", "only the results `done` and `handoff`"),
        ("type = 'Pay'\npublish = [{ to = 'nowhere', type = 'Paid' }]", "nowhere"),
    ] {
        let ended = run_scenario(&format!("[[service]]\n{stub}\n{step}"));
        assert_eq!(ended.code, Some(1), "{}", output(&ended));
        assert_contains(output(&ended), expected);
    }
}
