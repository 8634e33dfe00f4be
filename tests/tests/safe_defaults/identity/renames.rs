//! A host does not start without an endpoint's data, and timers are never shared for lack of a session.

use std::fs;

use serde_json::json;
use sprag_tests::{
    flow,
    host::{PATIENCE, Place, until},
};

use super::{
    DATABASE, EMBEDDED, GRANT, POSTGRES, assert_duplicate, balance, configure, deposit, new_database, project, send,
};

const WALLET: &str = "[[endpoint]]\nname = 'wallet'\n";
const PURSE: &str = "[[endpoint]]\nname = 'purse'\n";

/// A refusal changes nothing, so a second start is refused too.
#[track_caller]
pub(super) fn assert_refused(place: &Place, entry: &str) {
    for _ in 0..2 {
        fs::write(place.path().join("host.log"), "").unwrap();
        let mut host = place.spawn(&["run"]);
        assert!(!host.wait(PATIENCE).success());
        let log = host.log();
        assert!(log.contains("SPR0420") && log.contains(&format!("start_without = [{entry:?}]")), "{log}");
    }
}

fn fill(place: &Place, config: &str) {
    configure(place, config);
    let host = place.run();
    send(place, "wallet", "d1", "ada", &deposit(500)).done();
    host.stop();
}

fn assert_keeps_data(place: &Place, config: &str, queue: &str) {
    configure(place, config);
    let host = place.run();
    assert_duplicate(send(place, queue, "d1", "ada", &deposit(500)));
    assert_eq!(balance(place, "wallet"), "500");
    host.stop();
}

fn assert_starts(place: &Place, config: &str) {
    configure(place, config);
    assert_eq!(place.run().stop(), Some(0));
}

fn check_renames(engine: &str) {
    let place = project();
    let _database = engine.contains("store.db").then(|| new_database(&place));
    fill(&place, &format!("{engine}{WALLET}"));
    let on_old_queue = format!("{engine}{PURSE}source.queue = 'wallet'\n[[queue]]\nname = 'wallet'");
    for renamed in [&format!("{engine}{PURSE}"), &on_old_queue] {
        configure(&place, renamed);
        assert_refused(&place, "endpoint:wallet");
    }
    // The remedy: the queue can have any name.
    assert_keeps_data(&place, &format!("{engine}{WALLET}source.queue = 'purse'\n[[queue]]\nname = 'purse'"), "purse");

    // A removal is allowed, and a rename in two steps is still one.
    assert_starts(&place, &format!("{engine}[[queue]]\nname = 'purse'"));
    configure(&place, &format!("{engine}{PURSE}"));
    assert_refused(&place, "endpoint:wallet");
    assert_starts(&place, &format!("{engine}{PURSE}start_without = ['endpoint:wallet']"));
    assert_starts(&place, &format!("{engine}{PURSE}"));
}

#[test]
fn a_renamed_endpoint_is_refused_on_the_embedded_engine() {
    check_renames(EMBEDDED);
}

#[test]
fn a_renamed_endpoint_is_refused_on_postgresql() {
    check_renames(POSTGRES);
}

#[test]
fn a_new_host_of_an_engine_recognises_a_rename() {
    let [first, second, third] = [project(), project(), project()];
    let database = new_database(&first);
    configure(&first, &format!("{POSTGRES}{WALLET}"));
    let host = first.run();
    send(&first, "wallet", "d1", "ada", &deposit(500)).done();
    flow::set_url(&second, database.url());
    flow::set_url(&third, database.url());
    // While another host serves the endpoint, nothing has replaced it.
    assert_starts(&second, &format!("{POSTGRES}[[endpoint]]\nname = 'other'"));
    host.stop();

    let runtime = flow::runtime();
    let expire = "UPDATE sprag_state SET expires_at = 1 WHERE endpoint = chr(1) || 'event-types'";
    flow::execute(&runtime, &runtime.block_on(database.client()), expire);
    configure(&third, &format!("{POSTGRES}{PURSE}"));
    assert_refused(&third, "endpoint:wallet");
}

#[test]
fn changes_that_leave_nothing_behind_are_allowed() {
    let place = project();
    assert_starts(&place, &format!("{EMBEDDED}{PURSE}"));
    fill(&place, &format!("{EMBEDDED}{WALLET}"));
    let added = format!("{EMBEDDED}{WALLET}handlers = ['steps']\n[[endpoint]]\nname = 'other'\nhandlers = ['steps']");
    assert_keeps_data(&place, &added, "wallet");
    fs::copy(place.handler("steps"), place.handler("renamed")).unwrap();
    assert_keeps_data(
        &place,
        &format!("{EMBEDDED}handler.renamed = {{ {GRANT}, config = {{}} }}\n{WALLET}handlers = ['renamed']"),
        "wallet",
    );
}

#[test]
fn a_renamed_project_directory_is_refused() {
    let root = tempfile::tempdir().unwrap();
    let [old, new] = ["wallet", "purse"].map(|name| root.path().join(name));
    fs::create_dir(&old).unwrap();
    let place = Place::at(&old, "", &[("test-noop", "steps")]);
    fs::remove_file(old.join("sprag.toml")).unwrap();
    let dev = ["dev", ".", "--console", "127.0.0.1:0", "--amqp", "off", "--administration", "off"];
    let mut host = place.spawn(&dev);
    host.ready();
    place.sprag(&["send", "wallet", "--type", "Count", "--session", "ada", "--body", "1", "--wait"]).done();
    host.stop();

    fs::rename(&old, &new).unwrap();
    let place = Place::of(&new);
    let mut host = place.spawn(&dev);
    assert!(!host.wait(PATIENCE).success());
    assert!(host.log().contains("`name = \"wallet\"`"), "{}", host.log());

    // A second handler for the type would give each handler an endpoint of its own.
    fs::rename(&new, &old).unwrap();
    let place = Place::of(&old);
    fs::copy(place.handler("steps"), place.handler("second")).unwrap();
    let mut host = place.spawn(&dev);
    assert!(!host.wait(PATIENCE).success());
    assert!(host.log().contains("in place of endpoint wallet"), "{}", host.log());
}

#[test]
fn dev_keeps_its_configuration_when_an_endpoint_is_renamed() {
    let place = project();
    configure(&place, &format!("{EMBEDDED}{WALLET}"));
    let host = place.dev();
    send(&place, "wallet", "d1", "ada", &deposit(500)).done();
    configure(&place, &format!("{EMBEDDED}{PURSE}"));
    let is_back = || host.log().split_once("not applied").is_some_and(|(_, rest)| rest.contains("ready in"));
    until("the previous configuration serves again", PATIENCE, || is_back().then_some(()));
    assert!(host.log().contains("SPR0420"), "{}", host.log());
    assert_duplicate(send(&place, "wallet", "d1", "ada", &deposit(500)));
}

#[test]
fn a_moved_store_or_inbox_is_refused() {
    let place = project();
    let _first = new_database(&place);
    let wallet = format!("{EMBEDDED}{DATABASE}{WALLET}");
    fill(&place, &wallet);
    for (change, entry) in [("store = 'db'", "store:embedded"), ("inbox.store = 'db'", "inbox:embedded")] {
        configure(&place, &format!("{wallet}{change}"));
        assert_refused(&place, entry);
    }
    assert_keeps_data(&place, &wallet, "wallet");

    fill(&place, &format!("{wallet}store = 'db'\nstart_without = ['store:embedded']"));
    // The store's name does not matter, but its database does.
    let renamed = format!("{}store = 'main'", wallet.replace("store.db", "store.main"));
    assert_keeps_data(&place, &renamed, "wallet");
    configure(&place, &wallet);
    assert_refused(&place, "store:main");
    let _second = new_database(&place);
    configure(&place, &renamed);
    assert_refused(&place, "store:main");
}

#[test]
fn an_engine_in_another_database_is_refused() {
    let place = project();
    let _first = new_database(&place);
    fill(&place, &format!("{POSTGRES}{WALLET}"));
    let _second = new_database(&place);
    assert_refused(&place, "store:db");
    configure(&place, &format!("{EMBEDDED}{WALLET}"));
    assert_refused(&place, "store:db");
}

#[test]
fn a_changed_id_from_is_refused() {
    let place = project();
    fill(&place, &format!("{EMBEDDED}{WALLET}id_from = '$.key'"));
    configure(&place, &format!("{EMBEDDED}{WALLET}id_from = '$.id'"));
    assert_refused(&place, "id_from:$.key");
}

#[test]
fn timers_need_a_session_and_keep_their_source() {
    let place = project();
    let queue = |name| {
        format!(
            "{EMBEDDED}{WALLET}source.queue = '{name}'\n[[queue]]\nname = '{name}'\nrequires_session = false\n\
             [[queue]]\nname = 'reports'"
        )
    };
    configure(&place, &queue("wallet"));
    let host = place.run();
    let timer =
        json!({ "op": "set-timer", "name": "payment", "delay": 3_600_000, "event_type": "Conformance", "body": "" });
    let body = json!({ "steps": [timer], "report": "reports" });
    host.send("wallet", &[json!({ "id": "none", "type": "Conformance", "body": body })]);
    host.outcome("none", "completed");
    assert_eq!(host.items("/api/peek?entity=reports")[0]["body"], r#"{"results":[{"error":"invalid"}]}"#);
    for session in ["o1", "o2"] {
        send(&place, "wallet", session, session, &body).done();
    }
    assert_eq!(host.items("/api/scheduled").len(), 2);
    host.stop();

    configure(&place, &queue("purse"));
    assert_refused(&place, "source:wallet");
}
