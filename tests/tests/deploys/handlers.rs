//! Handler files that are missing, broken, renamed or retired.

use std::fs;

use sprag_tests::host::{Place, guest};

use super::{CONFIG, message, wait_for_health, wait_for_log};

const REMEDY: &str = "sprag handlers retire clock";

fn project(watch: bool) -> Place {
    let config = format!("{CONFIG}watch = {watch}\n[handler.clock]\nlimits.time = '1h'");
    Place::new(&config, &[("test-probe", "probe"), ("test-wasi", "clock")])
}

fn deploy_clock(place: &Place) {
    fs::copy(guest("test-wasi"), place.handler("clock")).unwrap();
}

#[test]
fn messages_wait_for_a_missing_file_until_it_returns_or_is_retired() {
    let place = project(true);
    let mut host = place.run();
    fs::remove_file(place.handler("clock")).unwrap();
    wait_for_health(&mut host, 503, REMEDY);
    wait_for_log(&host, REMEDY);
    assert_eq!(host.items("/api/handlers")[0]["state"], "missing");
    host.send("work", &[message("1", "wasi", "nap")]);
    deploy_clock(&place);
    host.outcome("1", "completed");

    fs::remove_file(place.handler("clock")).unwrap();
    wait_for_health(&mut host, 503, REMEDY);
    host.send("work", &[message("2", "wasi", "nap")]);
    place.sprag(&["handlers", "retire", "clock", "--reason", "obsolete"]).done();
    assert_eq!(host.outcome("2", "failed")["error"]["kind"], "no-handler");
    assert!(host.items("/api/audit").iter().any(|it| it["verb"] == "retire-handler" && it["reason"] == "obsolete"));
    host.kill();
    assert_eq!(place.run().items("/api/handlers").len(), 1);
}

#[test]
fn a_file_that_is_broken_or_missing_at_startup_is_awaited_without_watching() {
    let place = project(false);
    for (id, is_missing) in [("broken", false), ("missing", true)] {
        fs::write(place.handler("clock"), b"\0asm").unwrap();
        if is_missing {
            fs::remove_file(place.handler("clock")).unwrap();
        }
        assert!(place.sprag(&["check"]).stderr.contains(REMEDY));
        let mut host = place.spawn(&["run"]);
        wait_for_health(&mut host, 503, REMEDY);
        host.send("work", &[message(id, "wasi", "nap")]);
        deploy_clock(&place);
        host.outcome(id, "completed");
        assert_eq!(host.stop(), Some(0));
    }
}

#[test]
fn renaming_a_handler_or_deleting_a_stray_file_needs_no_retirement() {
    let place = project(true);
    let mut host = place.run();
    fs::rename(place.handler("clock"), place.handler("timer")).unwrap();
    wait_for_log(&host, "handler file removed");
    host.send("work", &[message("1", "wasi", "nap")]);
    assert_eq!(host.outcome("1", "completed")["handler"], "timer");

    fs::write(place.handler("stray"), "not a component").unwrap();
    wait_for_health(&mut host, 503, "stray.wasm was refused");
    fs::remove_file(place.handler("stray")).unwrap();
    host.ready();
    assert_eq!(host.items("/api/handlers").len(), 2);
}

#[test]
fn a_handler_whose_file_stays_is_retired_across_restarts_until_restored() {
    let place = project(false);
    let host = place.run();
    assert_eq!(place.sprag(&["handlers", "retire", "../handlers/clock"]).code, Some(1));
    assert_eq!(place.sprag(&["handlers", "restore", "clock"]).code, Some(1));
    place.sprag(&["handlers", "retire", "clock"]).done();
    host.send("work", &[message("1", "wasi", "nap")]);
    assert_eq!(host.outcome("1", "failed")["error"]["kind"], "no-handler");
    host.kill();

    let host = place.run();
    assert_eq!(host.items("/api/handlers")[0]["state"], "retired");
    place.sprag(&["handlers", "restore", "clock"]).done();
    host.send("work", &[message("2", "wasi", "nap")]);
    host.outcome("2", "completed");
}

#[test]
fn a_handler_that_an_endpoint_lists_cannot_be_retired() {
    let place = Place::new(&CONFIG.replace("concurrency = 32", "handlers = ['probe']"), &[("test-probe", "probe")]);
    let _host = place.run();
    let refused = place.sprag(&["handlers", "retire", "probe"]);
    assert!(refused.stderr.contains("endpoint work lists probe"), "{refused:?}");
}
