//! How the handlers folder and the history of versions affect each other.

use std::fs;

use sprag_tests::{
    host::{Host, Place},
    orders::{order, version},
};

use super::{
    CONFIG, completed_by, deploy, digest, process, project, release, run, wait_for_states, wait_for_version,
    write_atomically,
};

fn change_file(place: &Place, behaviour: &str) {
    write_atomically(&place.handler("orders"), &version(behaviour));
}

/// Kills the host, and starts it again with an order of `session` already in its queue.
fn restart_with_waiting_order(host: Host, place: &Place, session: &str) -> Host {
    host.kill();
    let config = place.path().join("sprag.toml");
    fs::write(&config, CONFIG.replace(r#"source.queue = "orders""#, r#"source.queue = "idle""#)).unwrap();
    let idle = place.run();
    idle.send("orders", &[order(session, 1)]);
    idle.kill();
    fs::write(config, CONFIG).unwrap();
    place.run()
}

#[test]
fn folder_versions_have_a_history_and_can_be_rolled_back() {
    let place = project(&format!("{CONFIG}watch = true"));
    let host = place.run();
    wait_for_states(&host, "1 live");
    let refused = run(&place, "rollback orders");
    assert_eq!(refused.code, Some(1), "there is no earlier version: {refused:?}");

    change_file(&place, "round-up");
    let history = wait_for_states(&host, "2 live, 1 inactive");
    let newest = &history["versions"][0];
    assert!(newest["digest"] == digest("round-up") && newest["by"].is_null(), "{history}");
    assert_eq!(newest["size"], version("round-up").len());
    assert_eq!(process(&host, "a"), digest("round-up"));

    let rolled_back = release(&place, "rollback orders");
    assert!(rolled_back["version"] == 1 && rolled_back["before"] == 2, "{rolled_back}");
    assert_eq!(process(&host, "b"), digest("round-down"));
    assert_eq!(fs::read(place.handler("orders")).unwrap(), version("round-up"), "the folder is not written to");

    let host = restart_with_waiting_order(host, &place, "c");
    assert_eq!(completed_by(&host, "c-1"), digest("round-down"));
    wait_for_states(&host, "2 inactive, 1 live");
}

#[test]
fn a_restart_with_an_unchanged_folder_keeps_a_deployment() {
    let place = project(CONFIG);
    let host = place.run();
    deploy(&place, "round-up", "");
    let host = restart_with_waiting_order(host, &place, "a");
    assert_eq!(completed_by(&host, "a-1"), digest("round-up"));
    wait_for_states(&host, "2 live, 1 inactive");
}

#[test]
fn in_dev_a_file_that_changes_replaces_a_deployment() {
    let place = project(CONFIG);
    let host = place.dev();
    deploy(&place, "round-up", "");
    change_file(&place, "copy-card");
    wait_for_version(&host, 3);
    assert_eq!(process(&host, "a"), digest("copy-card"));

    release(&place, "rollback orders");
    assert_eq!(process(&host, "b"), digest("round-up"));
    change_file(&place, "round-down");
    wait_for_version(&host, 1);
    assert_eq!(process(&host, "c"), digest("round-down"));
    wait_for_states(&host, "3 inactive, 2 inactive, 1 live");
}

#[test]
fn in_dev_a_file_that_changes_between_starts_replaces_a_deployment() {
    let place = project(CONFIG);
    let mut host = place.dev();
    // The second file is one that the history already has.
    for (behaviour, expected) in
        [("copy-card", "3 live, 2 inactive, 1 inactive"), ("round-down", "3 inactive, 2 inactive, 1 live")]
    {
        assert_eq!(deploy(&place, "round-up", "")["version"], 2);
        assert_eq!(host.stop(), Some(0));
        change_file(&place, behaviour);
        host = place.dev();
        assert_eq!(process(&host, behaviour), digest(behaviour));
        wait_for_states(&host, expected);
    }
}
