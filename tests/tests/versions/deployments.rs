//! Deployments and rollbacks on the embedded engine.

use std::{fs, thread};

use serde_json::{Value, json};
use sprag_core::ids::Digest;
use sprag_tests::{
    host::{Host, PATIENCE, Place, guest, until},
    orders::{order, version, version_claiming},
};

use super::{
    CONFIG, HISTORY, audit, audit_verbs, completed_by, deploy, digest, in_order, process, project, release, run,
    session_state, states, wait_for, wait_for_states, wait_for_version,
};

#[test]
fn deployments_and_rollbacks_switch_versions_and_are_audited() {
    let place = project(CONFIG);
    let host = place.run();
    let deployed = deploy(&place, "round-up", "--label v2.0 --reason rounding");
    let expected = json!({
        "name": "orders", "version": 2, "digest": digest("round-up"), "state": "live", "before": 1, "withdrawn": null,
        "workflows": null,
    });
    assert_eq!(deployed, expected);
    assert_eq!(process(&host, "a"), digest("round-up"));
    assert_eq!(deploy(&place, "copy-card", "")["version"], 3);

    let refused = run(&place, "rollback orders --to 9");
    assert_eq!(refused.code, Some(1), "{refused:?}");
    assert_eq!(release(&place, "rollback orders --to 1 --reason complaints")["before"], 3);
    assert_eq!(process(&host, "b"), digest("round-down"));

    let history = host.get(HISTORY);
    assert_eq!(states(&history), "3 inactive, 2 inactive, 1 live");
    assert_eq!(audit_verbs(&host), ["deploy", "deploy", "rollback"]);
    let (second, entries) = (&history["versions"][1], audit(&host));
    assert!(second["label"] == "v2.0" && second["by"] == entries[0]["by"], "{second} {entries:?}");
    for (entry, reason) in [(&entries[0], "rounding"), (&entries[2], "complaints")] {
        assert!(entry["reason"].as_str().unwrap().contains(reason), "{entry}");
        assert!(entry["target"].as_str().unwrap().contains("orders"), "{entry}");
    }
}

#[test]
fn a_host_with_an_empty_folder_serves_a_deployment() {
    let place = Place::new(&CONFIG.replace("host_ended_limit", "handlers = ['orders']\nhost_ended_limit"), &[]);
    let mut host = place.spawn(&["run"]);
    until("the host answers", PATIENCE, || {
        assert_eq!(host.ended(), None, "{}", host.log());
        host.found().then(|| host.api().get("/api/handlers"))?.ok().filter(|answer| answer.status == 200)
    });
    host.send("orders", &[order("waiting", 1)]);
    let deployed = deploy(&place, "round-up", "");
    assert!(deployed["version"] == 1 && deployed["before"].is_null(), "{deployed}");
    assert_eq!(completed_by(&host, "waiting-1"), digest("round-up"));

    host.kill();
    assert_eq!(process(&place.run(), "later"), digest("round-up"));
}

#[test]
fn an_invalid_component_or_a_missing_grant_is_refused() {
    let place = project(CONFIG);
    let host = place.run();
    let valid = version("round-up");
    let needs_config = fs::read(guest("test-probe")).unwrap();
    for (bytes, cause) in [(&valid[..valid.len() / 2], "orders"), (&needs_config[..], "config")] {
        fs::write(place.path().join("orders.wasm"), bytes).unwrap();
        for flags in ["", "--force", "--shadow", "--canary 10%"] {
            let refused = run(&place, &format!("deploy orders.wasm {flags}"));
            let output = format!("{}{}", refused.stdout, refused.stderr);
            assert!(refused.code != Some(0) && output.contains(cause), "{flags}: {refused:?}");
        }
    }
    assert_eq!(process(&host, "a"), digest("round-down"));
    wait_for_states(&host, "1 live");
    assert_eq!(audit(&host), [Value::Null; 0]);
}

#[test]
fn a_directory_is_deployed_whole_or_not_at_all() {
    let config = format!("{CONFIG}[handler.refunds]\nlimits.time = '1h'\ngrant = ['state']");
    let place = Place::new(&config, &[]);
    fs::write(place.handler("orders"), version_claiming("round-down", "Order Refund")).unwrap();
    fs::write(place.handler("refunds"), version_claiming("round-down", "Credit")).unwrap();
    let host = place.run();
    let mut sent = 0;
    let mut refund = || {
        sent += 1;
        let mut message = order("s", sent);
        message["type"] = json!("Refund");
        host.send("orders", &[message]);
        host.outcome(&format!("s-{sent}"), "completed")["handler"].take()
    };

    // The new versions move `Refund` from one handler to the other.
    let directory = place.path().join("release");
    let refunds = version_claiming("round-down", "Credit Refund");
    fs::create_dir(&directory).unwrap();
    fs::write(directory.join("orders.wasm"), version("round-down")).unwrap();
    fs::write(directory.join("refunds.wasm"), &refunds[..refunds.len() / 2]).unwrap();
    let refused = run(&place, "deploy release");
    assert!(refused.code != Some(0) && format!("{refused:?}").contains("refunds"), "{refused:?}");
    assert_eq!(refund(), "orders");
    wait_for_states(&host, "1 live");

    fs::write(directory.join("refunds.wasm"), &refunds).unwrap();
    thread::scope(|scope| {
        let deployment = scope.spawn(|| run(&place, "deploy release").done());
        while !deployment.is_finished() {
            refund();
        }
    });
    assert_eq!(refund(), "refunds");
    assert_eq!(completed_by(&host, &format!("s-{sent}")), Digest::of(&refunds).to_string());
    assert_eq!(session_state(&host, "s"), in_order(sent, 199 * sent));
    assert_eq!(process(&host, "a"), digest("round-down"));
}

#[test]
fn old_versions_are_purged_with_their_components() {
    let place = project(CONFIG);
    let host = place.run();
    deploy(&place, "round-up", "");
    for number in 3..=13 {
        assert_eq!(deploy(&place, &format!("round-up v{number}"), "--shadow --no-wait")["version"], number);
    }
    let withdrawn: String = (4..=12).rev().map(|number| format!("{number} withdrawn, ")).collect();
    wait_for_states(&host, &format!("13 shadow, {withdrawn}2 live, 1 inactive"));

    let database = rusqlite::Connection::open(place.database()).unwrap();
    let is_stored = |number: u32| -> bool {
        let sql = "SELECT EXISTS (SELECT 1 FROM sprag_component WHERE instr(id, ?1) = 1)";
        database.query_row(sql, [digest(&format!("round-up v{number}"))], |row| row.get(0)).unwrap()
    };
    until("the purged component is deleted", PATIENCE, || (!is_stored(3)).then_some(()));
    assert!(is_stored(4));

    assert_eq!(run(&place, "rollback orders --to 3").code, Some(1));
    release(&place, "rollback orders --to 4");
    assert_eq!(process(&host, "a"), digest("round-up v4"));
}

#[test]
fn a_deployed_handler_can_be_retired_and_restored() {
    let place = Place::new(CONFIG, &[("test-wasi", "clock")]);
    let host = place.run();
    deploy(&place, "round-up", "");
    run(&place, "handlers retire orders").done();
    let assert_retired = |host: &Host, session: &str| {
        wait_for(host, HISTORY, |history| states(history) == "1 inactive" && history["hosts"][0]["is_current"] == true);
        host.send("orders", &[order(session, 1)]);
        assert_eq!(host.outcome(&format!("{session}-1"), "failed")["error"]["kind"], "no-handler");
    };
    assert_retired(&host, "a");
    host.kill();

    let host = place.run();
    assert_retired(&host, "b");
    run(&place, "handlers restore orders").done();
    wait_for_version(&host, 1);
    assert_eq!(process(&host, "c"), digest("round-up"));
}

#[test]
fn the_history_counts_the_runs_and_failures_of_each_version() {
    let place = project(CONFIG);
    let host = place.run();
    process(&host, "a");
    process(&host, "b");
    deploy(&place, "round-up", "");
    host.send("orders", &[json!({ "id": "invalid", "session": "c", "type": "Order", "body": {} })]);
    host.outcome("invalid", "failed");
    assert_eq!(run(&place, "resubmit invalid --reason test").code, Some(1));
    wait_for(&host, "/api/events/invalid", |event| event["attempts"] == 2 && event["outcome"] == "failed");
    process(&host, "d");
    process(&host, "e");

    let counts = |history: &Value| {
        [0, 1].map(|index| ["runs", "failures"].map(|name| history["versions"][index][name].as_u64().unwrap()))
    };
    let expected = [[3, 1], [2, 0]];
    wait_for(&host, HISTORY, |history| counts(history) == expected);
    assert_eq!(host.stop(), Some(0));
    wait_for(&place.run(), HISTORY, |history| counts(history) == expected);
}

#[test]
fn a_backup_restores_the_deployed_version_and_its_history() {
    let place = project(CONFIG);
    let _host = place.run();
    deploy(&place, "round-up", "");
    let backup = place.path().join("backup.db");
    place.sprag(&["backup", backup.to_str().unwrap()]).done();

    let other = project(CONFIG);
    other.sprag(&["restore", backup.to_str().unwrap()]).done();
    let restored = other.run();
    assert_eq!(process(&restored, "a"), digest("round-up"));
    release(&other, "rollback orders --no-wait");
    wait_for_version(&restored, 1);
    assert_eq!(process(&restored, "b"), digest("round-down"));
}
