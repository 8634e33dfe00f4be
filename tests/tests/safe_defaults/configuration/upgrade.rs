//! The upgrade's check of changed defaults, on data that has lost its completion mark. `compatibility` has the same
//! check for the data of released versions.

use serde_json::json;
use sprag_tests::{
    host::{PATIENCE, Place},
    upgrade::keep_defaults,
};

use super::{HOST, INVALID_CONFIGURATION, work, write};

/// A project with the data of a host that has run with `earlier`, and with the configuration `current`.
fn outdated(earlier: &str, current: &str) -> Place {
    let place = Place::new(&format!("{HOST}{earlier}"), &[("test-noop", "noop")]);
    write(&place, "secret", "whsec_example");
    assert_eq!(place.run().stop(), Some(0));
    let engine = rusqlite::Connection::open(place.database()).expect("the engine's file");
    engine.execute("DELETE FROM counter WHERE name = 'upgraded_to'", []).expect("the mark is removed");
    write(&place, "sprag.toml", &format!("{HOST}{current}"));
    place
}

const SHOP: &str = r#"
[[queue]]
name = "mail"
SESSIONS

[[queue]]
name = "unread"

[[topic]]
name = "shop"

[[topic.subscriptions]]
name = "billing"
SESSIONS

[[endpoint]]
name = "mail"
source = { queue = "mail" }
handlers = ["noop"]

[[endpoint]]
name = "billing"
source = { topic = "shop", subscription = "billing" }
handlers = ["noop"]
inbox = { retention = "1d" }
"#;

fn shop_without_statements() -> Place {
    outdated(&SHOP.replace("SESSIONS", "requires_session = false"), &SHOP.replace("SESSIONS\n", ""))
}

#[test]
fn the_printed_lines_keep_the_earlier_behaviour() {
    let place = shop_without_statements();
    let mut refused = place.spawn(&["run"]);
    assert_eq!(refused.wait(PATIENCE).code(), Some(INVALID_CONFIGURATION));
    let printed = [refused.log(), place.sprag(&["upgrade"]).stdout];
    drop(refused);
    assert_eq!(place.sprag(&["check"]).code, Some(1));

    let lines = keep_defaults(&place);
    let expected = [
        "mail: requires_session = false",
        "mail: inbox = false",
        "shop/billing: requires_session = false",
        r#"billing: inbox = { mode = "record", retention = "1d" }"#,
    ];
    assert_eq!(lines, expected);
    for (_, line) in expected.iter().filter_map(|it| it.split_once(": ")) {
        assert!(printed.iter().all(|text| text.contains(line)), "{line}: {printed:?}");
    }
    let host = place.run();
    for entity in ["mail", "shop"] {
        host.send(entity, &[work(entity, None, "")]);
        host.outcome(entity, "completed");
    }
}

#[test]
fn a_queue_that_is_stored_in_another_case_is_recognised() {
    let config = |name: &str, line: &str| {
        format!("[[queue]]\nname = {name:?}\n{line}\n[[endpoint]]\nname = \"jobs\"\nsource.queue = {name:?}\n")
    };
    let place = outdated(&config("Jobs", "requires_session = false"), &config("jobs", ""));
    assert_eq!(keep_defaults(&place), ["jobs: requires_session = false", "jobs: inbox = false"]);
}

#[test]
fn stating_the_new_values_adopts_them() {
    let place = shop_without_statements();
    let stated = SHOP.replace("SESSIONS", "requires_session = true").replace("\"mail\" }", "\"mail\" }\ninbox = true");
    write(&place, "sprag.toml", &format!("{HOST}{stated}"));
    let host = place.run();
    assert!(host.api().send("mail", &[work("none", None, "")]).expect("a response").status >= 400);
}

#[test]
fn the_short_form_and_a_new_endpoint_need_no_statement() {
    let earlier = "[[endpoint]]\nname = 'wallet'\nhandlers = ['noop']\n";
    let added = "[[queue]]\nname = 'new'\n[[endpoint]]\nname = 'new'\nsource = { queue = 'new' }\nhandlers = ['noop']";
    let place = outdated(earlier, &format!("{earlier}{added}"));
    let report = place.sprag(&["upgrade", "--json"]).done().json();
    assert_eq!((&report["status"], &report["defaults"]), (&json!("ready"), &json!([])));
    assert_eq!(place.run().stop(), Some(0));
}

#[test]
fn a_presets_limits_must_be_stated_for_a_stored_endpoint() {
    let entities = "[[queue]]\nname = \"events\"\n\n[[endpoint]]\nname = \"events\"\ninbox = true\n\n";
    let ingresses = "[[ingress]]\nname = 'stripe'\nentity = 'events'\nverify = 'stripe'\nsecret = 'file:secret'\n\
                     livemode = 'both'\n\
                     [[ingress]]\nname = 'github'\nentity = 'events'\nverify = 'github'\nsecret = 'file:secret'";
    let place = outdated(entities, &format!("{entities}{ingresses}"));
    let expected = [r#"events: inbox = { retention = "7d" }"#, r#"events: max_message_size = "1MiB""#];
    assert_eq!(keep_defaults(&place), expected);
    assert_eq!(place.sprag(&["upgrade", "--apply", "--json"]).done().json()["status"], "upgraded");
}
