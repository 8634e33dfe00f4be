//! What `sprag upgrade`, `sprag check` and a starting host decide about a release's data.

use std::fs;

use serde_json::{Value, json};
use sprag_tests::{
    host::{Ended, Host, PATIENCE, Place, guest, until},
    upgrade::keep_defaults,
};

use super::{
    fixtures::{Postgres, Release, rebuild_checkout, rebuild_orders},
    interruption::{embedded_version, open_embedded},
    moving,
    workflows::{LOOPING, approve, provider::Provider, wait_for_status},
};

const INVALID_CONFIGURATION: i32 = 78;
const IN_USE: i32 = 73;
/// The embedded schema of releases 0.5.0 and 0.6.0.
const RELEASED_SCHEMA: i64 = 11;
const COPY: &str = ".sprag/before-upgrade-12.db";

pub(super) fn report(place: &Place) -> Value {
    let ended = place.sprag(&["upgrade", "--json"]);
    let report = ended.json();
    assert_eq!(ended.code, Some(i32::from(report["status"] == "blocked")), "{ended:?}");
    report
}

pub(super) fn apply(place: &Place, flags: &[&str]) {
    let applied = place.sprag(&[&["upgrade", "--apply", "--yes", "--json"], flags].concat()).done();
    assert_eq!(applied.json()["status"], "upgraded");
}

/// The sorted sessions of a report's workflows that have this status.
pub(super) fn sessions_with(report: &Value, status: &str) -> Vec<String> {
    let workflows = report["workflows"].as_array().expect("a list").iter().filter(|it| it["status"] == status);
    let mut sessions = Vec::from_iter(workflows.map(|it| it["session"].as_str().expect("a session").to_owned()));
    sessions.sort_unstable();
    sessions
}

/// Returns what the host has written.
#[track_caller]
pub(super) fn assert_start_refused(place: &Place) -> String {
    fs::write(place.path().join("host.log"), "").expect("a writable directory");
    let mut host = place.spawn(&["run"]);
    let code = host.wait(PATIENCE).code();
    let log = host.log();
    assert!(code == Some(INVALID_CONFIGURATION) && log.contains("sprag upgrade"), "{code:?}: {log}");
    log
}

#[track_caller]
fn assert_failed(ended: &Ended, code: i32, text: &str) {
    let has_text = ended.stderr.contains(text) || ended.stdout.contains(text);
    assert!(ended.code == Some(code) && has_text, "{ended:?}");
}

/// The engine's file and its log. An absent log is an empty one.
fn embedded_data(place: &Place) -> [Vec<u8>; 2] {
    let log = place.database().with_extension("db-wal");
    let log = if log.exists() { fs::read(log).expect("a readable log") } else { Vec::new() };
    [fs::read(place.database()).expect("the engine's file"), log]
}

/// A digest of each table's rows.
fn postgres_data(postgres: &Postgres) -> String {
    postgres.value(
        "SELECT string_agg(tablename || ' ' || md5(query_to_xml(
            format('SELECT t::text FROM %I t ORDER BY 1', tablename), false, false, '')::text), ', ' ORDER BY tablename)
         FROM pg_tables WHERE schemaname = 'public'",
    )
}

fn unpack_workflows(storage: &str) -> Place {
    Release::V0_6.unpack_engine("workflows-rust-2026", storage)
}

/// The live version is a deployed component of edition 2026, and three workflows need a review.
fn check_refusals<T: PartialEq>(place: &Place, data: impl Fn() -> T) {
    let provider = Provider::start(place);
    let before = data();
    let without_build = report(place);
    assert_eq!(without_build["status"], "blocked");
    assert_eq!(without_build["handlers"][0]["status"], "needs-rebuild");
    assert_failed(&place.sprag(&["upgrade", "--apply", "--hold", "--yes"]), 1, "SPR0410");
    assert!(assert_start_refused(place).contains("rebuild"));
    assert_failed(&place.sprag(&["check", "--deployed"]), 1, "SPR0405");

    rebuild_checkout(place, "rust");
    let with_build = report(place);
    assert_eq!(with_build["status"], "blocked");
    assert_eq!(with_build["handlers"][0]["status"], "replaced");
    assert_eq!(sessions_with(&with_build, "needs-review"), ["cancelled", "long", "random"]);
    assert_failed(&place.sprag(&["upgrade", "--apply", "--yes"]), 1, "--hold");
    assert_start_refused(place);

    assert!(data() == before, "the data has changed");
    assert!(!place.path().join(COPY).exists());
    assert_eq!(provider.requests(), []);
}

#[test]
fn reports_and_refusals_leave_a_data_directory_unchanged() {
    let place = unpack_workflows("embedded");
    check_refusals(&place, || embedded_data(&place));
}

#[test]
fn reports_and_refusals_leave_a_postgresql_engine_unchanged() {
    let place = unpack_workflows("postgres");
    let postgres = Postgres::restore(&place);
    check_refusals(&place, || postgres_data(&postgres));
}

/// The recorded endpoint `jobs` names its source, and states neither sessions nor an inbox.
fn check_changed_defaults<T: PartialEq>(place: &Place, data: impl Fn() -> T) {
    let before = data();
    let refused = place.sprag(&["upgrade", "--apply", "--hold", "--yes"]);
    assert_failed(&refused, 1, "SPR0410");
    for line in [
        r#"[[queue]] "jobs" would require sessions; to keep it as it is, set requires_session = false"#,
        r#"[[endpoint]] "jobs" would get an inbox; to keep it as it is, set inbox = false"#,
    ] {
        assert_failed(&refused, 1, line);
    }
    assert_start_refused(place);
    assert!(data() == before, "the data has changed");
    assert!(!place.path().join(COPY).exists());
    assert_eq!(keep_defaults(place), ["jobs: requires_session = false", "jobs: inbox = false"]);
    assert_eq!(report(place)["status"], "ready");
}

#[test]
fn a_data_directory_waits_until_its_changed_defaults_are_stated() {
    let place = Release::V0_6.unpack("embedded");
    check_changed_defaults(&place, || embedded_data(&place));
}

#[test]
fn an_endpoint_that_may_publish_to_rabbitmq_keeps_the_plain_format() {
    let place = Release::V0_6.unpack("embedded");
    keep_defaults(&place);
    let file = place.path().join("sprag.toml");
    let broker = "\n[rabbitmq.main]\nurl = 'file:url.txt'\nexchanges = [{ name = 'labels' }]\n";
    fs::write(&file, fs::read_to_string(&file).unwrap() + broker).unwrap();
    // The upgrade does not connect to it.
    fs::write(place.path().join("url.txt"), "amqp://127.0.0.1:0").unwrap();

    assert_failed(&place.sprag(&["run"]), INVALID_CONFIGURATION, "needs `publish_format`");
    assert_failed(&place.sprag(&["upgrade", "--apply"]), 1, r#"to keep it as it is, set publish_format = "plain""#);
    let expected = ["orders", "calls", "jobs", "prices"].map(|name| format!(r#"{name}: publish_format = "plain""#));
    assert_eq!(keep_defaults(&place), expected);
    assert_eq!(report(&place)["status"], "ready");
}

#[test]
fn a_postgresql_engine_waits_for_the_command_a_backup_and_stopped_hosts() {
    let place = Release::V0_6.unpack("postgres");
    let postgres = Postgres::restore(&place);
    let before = postgres_data(&postgres);
    check_changed_defaults(&place, || postgres_data(&postgres));
    assert_start_refused(&place);
    assert_failed(&place.sprag(&["upgrade", "--apply"]), 2, "--yes");

    // The hosts of every release give their connections this name.
    let old_host = postgres.runtime.block_on(postgres.database.client());
    postgres.runtime.block_on(old_host.batch_execute("SET application_name = sprag")).unwrap();
    assert_eq!(report(&place)["status"], "ready");
    assert_failed(&place.sprag(&["upgrade", "--apply", "--yes"]), IN_USE, "SPR0410");
    assert_eq!(postgres_data(&postgres), before);

    drop(old_host);
    postgres.wait_until_unused();
    apply(&place, &[]);
    assert_eq!(report(&place)["status"], "up-to-date");
}

#[test]
fn a_locked_data_directory_is_reported_but_not_upgraded() {
    let place = Release::V0_6.unpack("embedded");
    keep_defaults(&place);
    let before = embedded_data(&place);
    // The hosts of every release hold this lock.
    let old_host = fs::File::create(place.path().join(".sprag/engine.lock")).unwrap();
    old_host.lock().unwrap();
    assert_eq!(report(&place)["status"], "ready");
    assert_failed(&place.sprag(&["upgrade", "--apply"]), IN_USE, "SPR0401");
    assert!(embedded_data(&place) == before, "the data has changed");
}

#[test]
fn a_move_asks_for_the_upgrade_first() {
    let place = Release::V0_6.unpack("embedded");
    let _postgres = moving::configure(&place);
    assert_failed(&moving::run_move(&place, &[]), INVALID_CONFIGURATION, "sprag upgrade");
}

/// The recorded workflows that remain need no review.
#[test]
fn an_embedded_host_with_nothing_to_decide_upgrades_itself_after_a_rebuild() {
    let place = Release::V0_5.unpack_engine("workflows-rust", "embedded");
    let _provider = Provider::start(&place);
    for session in LOOPING {
        let deleted = open_embedded(&place).execute("DELETE FROM state WHERE key LIKE ?1", [format!("%/{session}/%")]);
        assert!(deleted.unwrap() > 0);
    }
    assert!(assert_start_refused(&place).contains("rebuild"));

    rebuild_checkout(&place, "rust");
    let finish = |host: Host| {
        assert_eq!(host.get("/api/workflows/detail?session=signal")["status"], "waiting");
        place.sprag(&["endpoints", "resume", "checkout"]).done();
        approve(&host, "signal");
        let output = &wait_for_status(&host, "signal", "completed")["output"]["text"];
        assert_eq!(output, r#"["old reserve","approved","new ship"]"#);
        assert_eq!(host.stop(), Some(0));
    };
    finish(place.run());

    // The copy has the release's data, so the workflow finishes once more.
    fs::rename(place.path().join(COPY), place.path().join("copy.db")).unwrap();
    fs::remove_dir_all(place.path().join(".sprag")).unwrap();
    place.sprag(&["restore", "copy.db", "--tokens", "keep"]).done();
    assert_eq!(embedded_version(&place), RELEASED_SCHEMA);
    finish(place.run());
}

#[test]
fn check_fails_for_a_file_that_cannot_load() {
    let place = Release::V0_5.unpack("embedded");
    fs::remove_dir_all(place.path().join(".sprag")).unwrap();
    assert_failed(&place.sprag(&["check"]), 1, "sprag build --update-sdk");
    rebuild_orders(&place);
    place.sprag(&["check"]).done();
}

#[test]
fn a_workflow_that_does_not_fit_is_held_until_a_fitting_deployment_or_a_forced_cancellation() {
    let place = unpack_workflows("embedded");
    let provider = Provider::start(&place);
    // This build names the step `count` differently.
    let component = fs::read(guest("checkout-rust")).unwrap();
    fs::write(place.handler("checkout"), replace_bytes(&component, b"count", b"tally")).unwrap();
    assert_eq!(sessions_with(&report(&place), "does-not-fit"), ["long"]);
    apply(&place, &["--hold"]);

    let host = place.run();
    place.sprag(&["endpoints", "resume", "checkout"]).done();
    for session in ["long", "cancelled"] {
        assert_eq!(wait_for_status(&host, session, "failed")["error"]["kind"], "workflow-unavailable");
    }
    approve(&host, "long");
    let failure = wait_for_status(&host, "long", "failed")["event_id"].take();
    let attempts = host.outcome(failure.as_str().unwrap(), "failed")["attempts"].take();
    let retry = || place.sprag(&["workflows", "retry", "--session", "long", "--yes"]).done();
    retry();
    until("the retry has failed", PATIENCE, || {
        let event = host.get(&format!("/api/events/{}", failure.as_str().unwrap()));
        (event["attempts"] != attempts && event["outcome"] == "failed").then_some(())
    });

    fs::write(place.path().join("checkout.wasm"), component).unwrap();
    place.sprag(&["deploy", "checkout.wasm"]).done();
    retry();
    // No review has covered the order of its loop, so the next round needs a confirmation too.
    until("the loop stops", PATIENCE, || {
        (host.get("/api/workflows/detail?session=long")["error"]["kind"] == "nondeterministic").then_some(())
    });
    retry();
    let output = wait_for_status(&host, "long", "completed")["output"]["text"].take();
    let expected: Value = (1..=40).map(Value::from).chain([json!("approved"), json!(41)]).collect();
    assert_eq!(output, expected.to_string());

    place.sprag(&["workflows", "cancel", "--session", "cancelled", "--force", "--reason", "refunded", "--yes"]).done();
    wait_for_status(&host, "cancelled", "skipped");
    assert!(provider.requests().iter().all(|(step, _)| step != "cancelled/refund"), "a held workflow has run a step");

    assert_failed(&place.sprag(&["rollback", "checkout", "--to", "1"]), 2, "rebuild");
}

fn replace_bytes<const N: usize>(bytes: &[u8], from: &[u8; N], to: &[u8; N]) -> Vec<u8> {
    let mut changed = bytes.to_vec();
    for (offset, _) in bytes.windows(N).enumerate().filter(|(_, window)| window == from) {
        changed[offset..offset + N].copy_from_slice(to);
    }
    changed
}
