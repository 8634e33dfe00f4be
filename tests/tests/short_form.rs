//! An `[[endpoint]]` with only a name, in a real host on both engines.

use std::fs;

use serde_json::json;
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Ended, PATIENCE, Place, until},
};

const COMMON: &str = "host.console = '127.0.0.1:0'\nhandler.ledger = { limits.time = '1h', grant = ['state'] }\n";
const POSTGRES: &str = "host.engine = 'db'\nstore.db = { kind = 'postgres', url = 'file:database.txt' }\n";
/// The handler publishes to this endpoint's queue.
const TALLY: &str = "[[endpoint]]\nname = 'tally'\nhandlers = ['ledger']\n";
const SHORT: &str = "[[endpoint]]\nname = 'work'\nhandlers = ['ledger']\n";
const LONG: &str = "[[queue]]\nname = 'work'\nrequires_session = true\n\
                    [[endpoint]]\nname = 'work'\nsource = { queue = 'work' }\nhandlers = ['ledger']\n\
                    inbox = { mode = 'record' }\n";

fn sprag(place: &Place, line: &str) -> Ended {
    place.sprag(&Vec::from_iter(line.split(' ')))
}

fn configure(place: &Place, sections: &str) {
    fs::write(place.path().join("sprag.toml"), format!("{COMMON}{sections}{TALLY}")).expect("the file can be written");
}

#[test]
fn messages_and_deduplication_survive_the_change_to_the_short_form_and_a_move() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let place = flow::place(&format!("{COMMON}{LONG}{TALLY}"), database.url());
    let send = |id: &str| sprag(&place, &format!("send work --type Work --session s --body ok --id {id}")).done();
    let mut host = place.run();
    send("first");
    host.outcome("first", "completed");

    for (duplicates, engine) in [(1, ""), (2, POSTGRES)] {
        let waiting = format!("waiting-{duplicates}");
        sprag(&place, "endpoints pause work --reason change").done();
        send("first");
        send(&waiting);
        assert_eq!(host.stop(), Some(0));

        configure(&place, &format!("{engine}{SHORT}"));
        if engine == POSTGRES {
            sprag(&place, "move").done();
            fs::remove_dir_all(place.path().join(".sprag")).expect("the old data directory can be removed");
        }
        assert_eq!(sprag(&place, "check").done().stderr, "");
        host = place.run();
        sprag(&place, "endpoints resume work").done();
        host.outcome(&waiting, "completed");
        until("the duplicate is counted", PATIENCE, || {
            (host.get("/api/events/first")["duplicates"] == duplicates).then_some(())
        });
        let without_session = host.api().send("work", &[json!({ "type": "Work", "body": "ok" })]);
        assert!(without_session.expect("a response").status >= 400);
    }
}

#[test]
fn a_host_that_only_takes_deployments_needs_no_handlers_directory() {
    let place = flow::place(&format!("{COMMON}{SHORT}{TALLY}"), "");
    fs::rename(place.path().join("handlers"), place.path().join("dist")).expect("the directory can be renamed");
    let mut host = place.spawn(&["run"]);
    until("the host starts", PATIENCE, || host.found().then_some(()));
    sprag(&place, "deploy dist").done();
    sprag(&place, "send work --type Work --session s --body ok --wait").done();
    let log = host.log();
    assert!(log.contains("handlers must come from `sprag deploy`") && !log.contains("ERROR"), "{log}");
}
