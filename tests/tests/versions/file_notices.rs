//! A host reports a file that is not what it serves.

use std::fs;

use sprag_tests::{
    host::{Host, PATIENCE, Place, until},
    orders::version,
};

use super::{CONFIG, array, deploy, project, release, run, wait_for, wait_for_version, write_atomically};

/// Waits until the handler's notice has all `parts`, and checks that the log and `doctor` have it too.
#[track_caller]
fn assert_notice(place: &Place, host: &Host, name: &str, parts: &[&str]) {
    let notice = until(&format!("a notice with {parts:?}"), PATIENCE, || {
        let handler = host.items("/api/handlers").into_iter().find(|handler| handler["name"] == name)?;
        let notice = handler["file_notice"].as_str()?.to_owned();
        parts.iter().all(|part| notice.contains(part)).then_some(notice)
    });
    until("the notice is logged", PATIENCE, || host.log().contains(&notice).then_some(()));
    let token = run(place, &format!("token create doctor-{} --role reader", host.log().len())).done().json();
    let doctor = ["doctor", "--host", host.address(), "--token", token["token"].as_str().unwrap()];
    let findings = place.sprag(&doctor).done().stdout;
    assert!(findings.contains(&notice), "{findings}");
}

fn wait_for_no_notice(host: &Host) {
    wait_for(host, "/api/handlers", |handlers| array(&handlers["items"]).iter().all(|it| it["file_notice"].is_null()));
}

#[test]
fn commands_that_replace_a_file_are_reported_with_the_way_back() {
    let place = project(CONFIG);
    let host = place.run();
    deploy(&place, "round-up", "--canary 10%");
    wait_for_no_notice(&host);
    release(&place, "promote orders");
    let stale = ["orders.wasm, version 1", "this host serves version 2", "`sprag rollback orders --to 1`"];
    assert_notice(&place, &host, "orders", &stale);
    assert_eq!(host.stop(), Some(0));

    // A new container has the old image's file, and no memory of it.
    fs::remove_file(place.path().join(".sprag/handler-files.json")).unwrap();
    let host = place.run();
    assert_notice(&place, &host, "orders", &stale);
    let health = host.get("/api/health");
    assert!(
        array(&health["checks"])
            .iter()
            .all(|check| !check["name"].to_string().contains("orders") || check["ok"] == true)
    );
    release(&place, "rollback orders --to 1");
    wait_for_no_notice(&host);
    run(&place, "handlers retire orders").done();
    assert_notice(&place, &host, "orders", &["retired", "sprag handlers restore orders"]);
}

#[test]
fn changes_that_a_host_does_not_reload_are_reported() {
    let place = project(CONFIG);
    let host = place.run();
    wait_for_version(&host, 1);
    write_atomically(&place.handler("orders"), &version("round-up"));
    assert_notice(&place, &host, "orders", &["`watch` is off", "serves version 1", "restart", "sprag deploy"]);
    fs::remove_file(place.handler("orders")).unwrap();
    assert_notice(&place, &host, "orders", &["is gone", "serves version 1"]);
    write_atomically(&place.handler("orders"), &version("round-down"));
    wait_for_no_notice(&host);
    write_atomically(&place.handler("added"), &version("round-up"));
    assert_notice(&place, &host, "added", &["added.wasm is not served", "serves no version"]);
}

#[test]
fn a_refused_or_retired_file_is_reported() {
    let place = project(&format!("{CONFIG}watch = true"));
    let host = place.run();
    wait_for_version(&host, 1);
    write_atomically(&place.handler("orders"), b"no component");
    assert_notice(&place, &host, "orders", &["refused", "serves version 1"]);
    write_atomically(&place.handler("orders"), &version("round-up"));
    wait_for_version(&host, 2);
    wait_for_no_notice(&host);
    run(&place, "handlers retire orders").done();
    assert_notice(&place, &host, "orders", &["retired", "sprag handlers restore orders"]);
}
