//! Workflows in the real process: restarts, new versions, backups, moves and erasure.
//!
//! Every test runs the Rust handler of `guests/workflows`, whose README describes the scripts.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

use std::fs;

use serde_json::{Value, json};
use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Host, PATIENCE, Place, guest, until},
    host_group::Broker,
};

use super::fixture::{
    COMMON, ENDPOINT, call, deploy, digest, finish, go, is_on_disk, on_postgres, original, progress, project, renamed,
    signal, sprag, start, with_section,
};

/// The numbers of the stored versions, newest first.
fn stored_versions(host: &Host) -> Vec<u64> {
    let history = host.get("/api/handlers/work/history");
    history["versions"].as_array().unwrap().iter().map(|version| version["number"].as_u64().unwrap()).collect()
}

/// Its journal fits only the versions that give the `random` node's steps the same names.
pub(super) fn fragile() -> Value {
    json!({ "seq": [{ "random": true }, go()] })
}

/// Sends `Go`, and returns the digest of the version on which the workflow ends.
pub(super) fn finishing_version(host: &Host, session: &str) -> String {
    finish(host, session);
    let turns = host.items(&format!("/api/events?session={session}&type=Script.continue&limit=1"));
    turns[0]["digest"].as_str().unwrap().to_owned()
}

/// Waits for `Go` with a journal of several parts, and then receives two `Item` signals. Its steps count under `key`.
fn long_script(key: &str, text: &str) -> Value {
    let step = json!({ "step": "count", "args": [key], "count": key, "value": text.repeat(200) });
    let item = json!({ "receive": ["Item"] });
    json!({ "seq": [{ "status": text }, { "repeat": 6, "do": step }, go(), item, item] })
}

fn start_with_kept_signals(host: &Host, session: &str, text: &str) {
    start(host, &[(session, long_script(session, text))]);
    signal(host, session, "Item", &format!("first {text}"));
    signal(host, session, "Item", &format!("second {text}"));
}

fn assert_finishes_with_kept_signals(host: &Host, session: &str, text: &str) {
    let signals = ["go".to_owned(), format!("first {text}"), format!("second {text}")].map(|it| json!({ "text": it }));
    assert_eq!(finish(host, session), json!([null, text.repeat(200), signals[0], signals[1], signals[2]]));
    let count = host.get(&format!("/api/state/value?endpoint=work&key={session}"));
    assert_eq!(count["value"], "6", "no step ran again");
}

#[test]
fn a_call_gets_the_result_after_a_restart() {
    let place = project("");
    let host = place.run();
    start_with_kept_signals(&host, "a", "some text");
    host.kill();
    assert_finishes_with_kept_signals(&place.run(), "a", "some text");
}

#[test]
fn an_unfit_workflow_keeps_its_version_until_it_ends() {
    let place = project("");
    let host = place.run();
    start(&host, &[("unfit", fragile()), ("fit-1", go()), ("fit-2", go())]);

    let report = deploy(&place, &renamed(), &[]).done().stdout;
    assert!(report.contains("running workflows: 2 move to this version, 1 stay on their own"), "{report}");
    let difference = "first difference, in Script of session \"unfit\": \
                      after `step draw`, the journal has `step record`, but the function has `step recall`";
    assert!(report.contains(difference), "{report}");
    assert_eq!(finishing_version(&host, "fit-1"), digest(&renamed()));

    // These have no workflow at all, and compile quickly.
    let noop = fs::read(guest("test-noop")).unwrap();
    for number in 3..=12 {
        deploy(&place, &with_section(noop.clone(), number), &["--no-wait"]).done();
    }
    deploy(&place, &with_section(renamed(), 13), &[]).done();
    let newest: [u64; 10] = [13, 12, 11, 10, 9, 8, 7, 6, 5, 4];
    let with_first = [&newest[..], &[1]].concat();
    until("versions 2 and 3 are purged", PATIENCE, || (stored_versions(&host) == with_first).then_some(()));

    // Only the engine has the first version now.
    host.kill();
    fs::remove_file(place.handler("work")).unwrap();
    let host = place.run();
    assert_eq!(finishing_version(&host, "fit-2"), digest(&with_section(renamed(), 13)));
    assert_eq!(finishing_version(&host, "unfit"), digest(&original()));

    // A host searches for unused versions when it starts, after each switch, and hourly.
    host.kill();
    let host = place.run();
    until("version 1 is purged", PATIENCE, || (stored_versions(&host) == newest).then_some(()));
    let database = rusqlite::Connection::open(place.database()).unwrap();
    let count = || database.query_row("SELECT count(DISTINCT id) FROM sprag_component", [], |row| row.get(0));
    until("only their components are left", PATIENCE, || (count() == Ok(10)).then_some(()));
}

#[test]
fn a_rollback_moves_only_the_workflows_that_fit() {
    let place = project("");
    let host = place.run();
    deploy(&place, &renamed(), &[]).done();
    start(&host, &[("unfit", fragile()), ("fit", go())]);

    let report = sprag(&place, "rollback work").done().stdout;
    assert!(report.contains("running workflows: 1 move to this version, 1 stay on their own"), "{report}");
    assert!(report.contains("the journal has `step recall`, but the function has `step record`"), "{report}");
    assert_eq!(finishing_version(&host, "fit"), digest(&original()));
    assert_eq!(finishing_version(&host, "unfit"), digest(&renamed()));
}

/// Returns a session that the canary serves, once it is active.
fn canary_session(host: &Host, prefix: &str) -> String {
    let mut number = 0;
    until("the canary serves a session", PATIENCE, || {
        number += 1;
        let session = format!("{prefix}-{number}");
        let id = format!("probe-{session}");
        host.send("work", &[json!({ "id": id, "session": session, "type": "Other", "body": { "seq": [] } })]);
        (host.outcome(&id, "completed")["digest"] == digest(&renamed())).then_some(session)
    })
}

/// Fails three workflows, and returns the event of the last. The first needs a new call, and the second the canary.
fn fail_on_canary(host: &Host) -> String {
    let step = json!({ "step": "pay", "fail": "declined" });
    let call = json!({ "call": "work", "type": "Plain", "session": "callee", "json": { "discard": "unwanted" } });
    let mut event = String::new();
    for (number, script) in [call, json!({ "seq": [{ "random": true }, step] }), step].into_iter().enumerate() {
        let session = canary_session(host, &format!("failing-{number}"));
        host.send("work", &[json!({ "id": session, "session": session, "type": "Script", "body": script })]);
        let path = format!("/api/events?session={session}&outcome=failed");
        let failed = until("the workflow fails", PATIENCE, || host.items(&path).pop());
        failed["event_id"].as_str().unwrap().clone_into(&mut event);
    }
    event
}

#[test]
fn a_canary_takes_the_workflows_that_fit_and_keeps_its_own_after_a_withdrawal() {
    let place = project("");
    let host = place.run();
    // The canary gets nearly every session, so it gets at least one of each kind.
    let unfit = ["unfit-1", "unfit-2", "unfit-3", "unfit-4"];
    let fit = ["fit-1", "fit-2", "fit-3", "fit-4"];
    start(&host, &unfit.map(|session| (session, fragile())));
    start(&host, &fit.map(|session| (session, go())));

    let report = deploy(&place, &renamed(), &["--canary", "99%"]).done().stdout;
    assert!(report.contains("running workflows: 4 fit this version, 4 do not"), "{report}");
    let unfit_on_canary = canary_session(&host, "new-unfit");
    let fit_on_canary = canary_session(&host, "new-fit");
    start(&host, &[(unfit_on_canary.as_str(), fragile()), (fit_on_canary.as_str(), go())]);
    assert!(fit.map(|session| finishing_version(&host, session)).contains(&digest(&renamed())));
    for session in unfit {
        assert_eq!(finishing_version(&host, session), digest(&original()), "{session}");
    }

    let failed = fail_on_canary(&host);

    sprag(&place, "rollback work --to 1").done();
    until("the last failure is resubmitted", PATIENCE, || {
        (host.outcome(&failed, "failed")["digest"] == digest(&original())).then_some(())
    });
    assert_eq!(host.items("/api/audit?verb=resubmit").len(), 1, "only that one is");
    assert_eq!(finishing_version(&host, &fit_on_canary), digest(&original()));
    assert_eq!(finishing_version(&host, &unfit_on_canary), digest(&renamed()));
}

#[test]
fn a_changed_file_takes_only_the_workflows_that_fit() {
    let place = project("host.watch = true");
    let host = place.run();
    start(&host, &[("unfit-1", fragile()), ("unfit-2", fragile()), ("fit", go())]);

    let saved = place.path().join("saved.wasm");
    fs::write(&saved, renamed()).unwrap();
    fs::rename(saved, place.handler("work")).unwrap();
    until("the host has replayed the workflows", PATIENCE, || host.log().contains("kept=2").then_some(()));
    assert_eq!(finishing_version(&host, "fit"), digest(&renamed()));
    assert_eq!(finishing_version(&host, "unfit-1"), digest(&original()));

    host.kill();
    assert_eq!(finishing_version(&place.run(), "unfit-2"), digest(&original()));
}

#[test]
fn a_queued_call_outlasts_refused_configurations_and_a_new_signing_key() {
    let configure = |place: &Place, name: &str, source: &str| {
        let config = format!(
            "{COMMON}queue = [{{ name = 'work', requires_session = true }}, {{ name = 'new', requires_session = true }}]\n\
             [[endpoint]]\nname = '{name}'\nsource.queue = '{source}'\nqueries = ['Progress']\n\
             inbox.mode = 'transaction'\npublish = ['callee']\nhandlers = ['work']\n\
             start_without = ['endpoint:work']\n\
             [[endpoint]]\nname = 'callee'\nhandlers = ['work']\ninbox.mode = 'transaction'"
        );
        fs::write(place.path().join("sprag.toml"), config).unwrap();
    };
    let place = project("");
    configure(&place, "work", "work");
    let host = place.run();
    sprag(&place, "endpoints pause callee --reason test").done();
    let script = json!({ "call": "callee", "type": "Plain", "json": { "value": "answer" } });
    assert_eq!(call(&host, "a", &script, "1ms").status, 202);
    until("the call is sent", PATIENCE, || (progress(&host, "a")["phase"] == "running").then_some(()));
    assert_eq!(host.stop(), Some(0));

    for (name, source, change) in [("work", "new", "its source is now new"), ("new", "work", "belongs to endpoint new")]
    {
        configure(&place, name, source);
        let refused = sprag(&place, "run");
        assert!(refused.stderr.contains("SPR0408") && refused.stderr.contains(change), "{refused:?}");
    }

    configure(&place, "new", "new");
    let host = place.run();
    assert!(host.log().contains("an endpoint with running workflows is not in the configuration"), "{}", host.log());
    assert_eq!(host.stop(), Some(0));

    configure(&place, "work", "work");
    fs::remove_file(place.path().join(".sprag/control.key")).unwrap();
    let host = place.run();
    sprag(&place, "endpoints resume callee").done();
    assert_eq!(call(&host, "a", &script, "50s").ok(), "answer");
    assert_eq!(host.stop(), Some(0));

    configure(&place, "work", "new");
    assert_eq!(place.run().stop(), Some(0));
}

#[test]
fn a_backup_keeps_a_waiting_workflow_and_its_signals() {
    let place = project("");
    let host = place.run();
    start_with_kept_signals(&host, "a", "some text");
    let backup = place.path().join("backup.db");
    place.sprag(&["backup", backup.to_str().unwrap()]).done();
    host.kill();

    let restored = project("");
    restored.sprag(&["restore", backup.to_str().unwrap()]).done();
    assert_finishes_with_kept_signals(&restored.run(), "a", "some text");
}

#[test]
fn a_move_to_postgresql_keeps_waiting_workflows_with_their_signals_and_versions() {
    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    let place = project("");
    let host = place.run();
    start_with_kept_signals(&host, "a", "some text");
    start(&host, &[("unfit", fragile())]);
    deploy(&place, &renamed(), &[]).done();
    assert_eq!(host.stop(), Some(0));

    let sql_role = runtime.block_on(database.role());
    fs::write(place.path().join("sprag.toml"), on_postgres(&format!("{COMMON}{ENDPOINT}"), &sql_role)).unwrap();
    flow::set_url(&place, database.url());
    sprag(&place, "move").done();
    fs::remove_dir_all(place.path().join(".sprag")).unwrap();
    fs::remove_file(place.handler("work")).unwrap();
    let host = place.run();
    assert_finishes_with_kept_signals(&host, "a", "some text");
    assert_eq!(finishing_version(&host, "unfit"), digest(&original()));
}

#[test]
fn forget_leaves_no_trace_of_a_workflow() {
    let place = project("");
    let host = place.run();
    signal(&host, "ada", "Item", "early ada@example.com");
    start_with_kept_signals(&host, "ada", "ada@example.com");
    start_with_kept_signals(&host, "bob", "bob@example.com");
    assert!(is_on_disk(&place, "ada@example.com"));

    let refused = sprag(&place, "forget --session ada --reason request --yes");
    assert!(refused.code == Some(1) && refused.stderr.contains("--force"), "{refused:?}");
    let preview = sprag(&place, "forget --session ada --json").done().json();
    assert_eq!(preview["running"], json!([{ "endpoint": "work", "session": "ada", "type": "Script" }]));
    let report = sprag(&place, "forget --session ada --force --reason request --yes").done().stdout;
    // The early signal is also kept for `Other`, which has not started.
    assert!(report.contains("workflows: 2"), "{report}");
    assert!(!is_on_disk(&place, "ada@example.com"));
    for range in ["workflow", "workflow-data"] {
        assert!(!is_on_disk(&place, &format!("$sprag/call/{range}/ada/")), "{range}");
        assert!(is_on_disk(&place, &format!("$sprag/call/{range}/bob/")), "{range}");
    }
    assert_eq!(progress(&host, "ada"), Value::Null);
    assert_finishes_with_kept_signals(&host, "bob", "bob@example.com");
}

#[test]
fn scans_and_the_state_listing_skip_journals() {
    let place = project(
        "queue = [{ name = 'reports' }]\n\
         handler.scan = { limits.time = '1h', grant = ['state', 'http:127.0.0.1'], config = {} }",
    );
    fs::copy(guest("conformance-rust"), place.handler("scan")).unwrap();
    let host = place.run();
    start_with_kept_signals(&host, "a", "some text");

    let scans = ["", "$"].map(|prefix| json!({ "op": "state-scan", "prefix": prefix, "after": null, "limit": 1 }));
    let body = json!({ "steps": scans, "report": "reports" });
    host.send("work", &[json!({ "id": "scan", "session": "a", "type": "Conformance", "body": body })]);
    host.outcome("scan", "completed");
    let reports = host.items("/api/peek?entity=reports");
    let report: Value = serde_json::from_str(reports[0]["body"].as_str().unwrap()).unwrap();
    assert_eq!(report["results"], json!([{ "ok": [["a", "6"]] }, { "ok": [] }]));

    let listing = sprag(&place, "state list --json").done().json();
    let keys: Vec<&Value> = listing["items"].as_array().unwrap().iter().map(|item| &item["key"]).collect();
    assert_eq!(keys, [&json!("a")], "{listing}");
}

fn assert_is_refused(place: &Place, reason: &str) {
    // A host without any handler does not become ready.
    fs::copy(guest("test-noop"), place.handler("noop")).unwrap();
    let host = place.run();
    let refused = deploy(place, &original(), &[]);
    assert_eq!(refused.code, Some(2), "{refused:?}");
    assert!(refused.stderr.contains("nothing was changed") && refused.stderr.contains(reason), "{refused:?}");
    assert_eq!(host.stop(), Some(0));

    fs::write(place.handler("work"), original()).unwrap();
    let refused = sprag(place, "check");
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert!(refused.stderr.contains(&format!("cannot run the workflow Script of work: {reason}")), "{refused:?}");
}

#[test]
fn check_and_deploy_refuse_an_endpoint_without_sessions() {
    let endpoint = "queue = [{ name = 'work', requires_session = false }]\n\
                    endpoint = [{ name = 'work', source.queue = 'work', inbox.mode = 'transaction' }]";
    let place = Place::new(&format!("{COMMON}{endpoint}"), &[]);
    assert_is_refused(&place, "workflows need a source with sessions");
}

#[test]
fn check_and_deploy_refuse_an_endpoint_on_a_remote_broker() {
    const KEY: &str = "the key of the broker and of the host";
    const BROKER: &str = r#"
        host.console = "127.0.0.1:0"
        embedded.listen = "127.0.0.1:0"
        embedded.administration = "127.0.0.1:0"
        embedded.keys = [{ name = "admin", key = "file:key.txt" }]
        queue = [{ name = "work", requires_session = true }]
    "#;
    let broker = Place::new(BROKER, &[]);
    fs::write(broker.path().join("key.txt"), KEY).unwrap();
    let _broker_host = broker.run();
    let ports: Value = serde_json::from_slice(&fs::read(broker.path().join(".sprag/host.json")).unwrap()).unwrap();
    let (_, administration_port) = ports["administration"].as_str().unwrap().rsplit_once(':').unwrap();
    let remote = format!(
        "host.control_key = 'file:key.txt'\n\
         servicebus.remote = {{ connection = 'file:connection.txt', administration_port = {administration_port} }}\n\
         [[endpoint]]\nname = 'work'\nsource = {{ transport = 'remote', queue = 'work' }}\n\
         single_host = true\ninbox.mode = 'transaction'"
    );
    let place = Place::new(&format!("{COMMON}{remote}"), &[]);
    fs::write(place.path().join("key.txt"), KEY).unwrap();
    let address = ports["amqp"].as_str().unwrap();
    let connection =
        format!("Endpoint=sb://{address};SharedAccessKeyName=admin;SharedAccessKey={KEY};UseDevelopmentEmulator=true");
    fs::write(place.path().join("connection.txt"), connection).unwrap();
    sprag(&place, "topology apply").done();
    assert_is_refused(&place, "workflows need a source and a store on the embedded or the PostgreSQL engine");
}

#[test]
fn a_workflow_that_two_endpoints_serve_is_named() {
    let payments = "{ name = 'payments', handlers = ['work'], inbox.mode = 'transaction' }";
    let endpoints = ENDPOINT.replace("[{ ", &format!("[{payments}, {{ handlers = ['work'], "));
    let place = project("");
    assert!(!sprag(&place, "check").done().stderr.contains("is served by"));

    fs::write(place.path().join("sprag.toml"), format!("{COMMON}{endpoints}")).unwrap();
    let warning = "the workflow Script of work is served by the endpoints";
    let output = sprag(&place, "check").done().stderr;
    assert!(output.contains(&format!("{warning} \"payments\" and \"work\"")), "{output}");
    assert!(output.contains("`topics = [...]`"), "{output}");
    let host = place.run();
    until("the host logs the warning", PATIENCE, || host.log().contains(warning).then_some(()));
}

mod stress {
    use super::*;

    #[test]
    fn a_host_group_keeps_the_version_that_a_stopped_host_needs() {
        let runtime = flow::runtime();
        let database = runtime.block_on(migrated_database());
        let broker = Broker::start();
        let shared = "{ name = 'orders', source = { transport = 'bus', queue = 'orders' }, store = 'main', \
                      handlers = ['noop'] }";
        let config = COMMON.to_owned() + &ENDPOINT.replace("[{ ", &format!("[{shared}, {{ handlers = ['work'], "));
        let [first, second] = [project(""), project("")];
        let host = first.run();
        start(&host, &[("unfit", fragile())]);
        host.stop();
        for place in [&first, &second] {
            fs::copy(guest("test-noop"), place.handler("noop")).unwrap();
            broker.configure(place, &config, "postgres", database.url());
        }
        first.run().stop();

        let host = second.run();
        deploy(&second, &renamed(), &[]).done();
        let noop = fs::read(guest("test-noop")).unwrap();
        for number in 3..=12 {
            deploy(&second, &with_section(noop.clone(), number), &["--no-wait"]).done();
        }
        deploy(&second, &with_section(renamed(), 13), &[]).done();
        until("version 2 is purged", PATIENCE, || (!stored_versions(&host).contains(&2)).then_some(()));

        fs::remove_file(first.handler("work")).unwrap();
        assert_eq!(finishing_version(&first.run(), "unfit"), digest(&original()));
    }
}
