//! A Rust function repeats its hash order and its polls in every replay and every build.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use sprag_tests::host::{Host, PATIENCE, until};

use super::fixture::{
    Engine, Project, RUST, answer, call, count, deploy, finish, go, patched, sprag, start, until_status,
};

#[test]
fn hash_order_and_polls_are_repeated_by_a_build_with_another_map() {
    let project = Project::new(Engine::Embedded, RUST, "");
    let host = project.run();
    let order = json!({ "order": Vec::from_iter('a'..='z') });
    let added = json!({ "version": "version-2", "do": order });
    let steps = json!({ "all": [{ "step": "retried", "errors": 1 }, { "step": "other" }] });
    let polls = json!({ "seq": [{ "polls": { "step": "first" } }, { "polls": steps }] });
    start(&host, &[("s", json!({ "seq": [polls, { "sleep": 1 }, added, order, go(), order] }))]);

    deploy(&project, &patched(b"version-1", b"version-2"), &[]).done();
    let values = finish(&host, "s");
    // The first map of the new build has the place that the second had in the old one.
    assert_eq!(values[2].as_array().map(Vec::len), Some(26), "{values}");
    assert_eq!([&values[3], &values[5]], [&values[2]; 2]);
}

#[test]
fn a_loop_of_joins_reuses_its_instances_and_repeats_its_polls() {
    let project = Project::new(Engine::Embedded, RUST, "");
    let host = project.run();
    let names = ["a", "b", "c", "d"];
    let steps = names.map(|name| {
        let mut step = project.step("s", name);
        step["countInInstance"] = true.into();
        step
    });
    let join = json!({ "all": steps });
    let chains = json!({ "all": steps.map(|step| json!({ "seq": [step, step] })) });
    // An instance whose polls differ does not fit the journal, and is replaced.
    let rounds = json!({ "repeat": 5, "do": { "polls": { "seq": [join, chains] } } });
    start(&host, &[("s", json!({ "seq": [rounds, join, go()] }))]);

    let report = deploy(&project, &patched(b"version-1", b"version-2"), &[]).done().stdout;
    assert!(report.contains("1 move"), "{report}");
    let counts: Vec<u32> = serde_json::from_value(finish(&host, "s")[1].take()).unwrap();
    assert!(counts.iter().sum::<u32>() >= 32, "the last instances have run {counts:?} of 64 steps");
    for name in names {
        let keys = project.provider.keys(&format!("s/{name}"));
        assert_eq!((keys.len(), BTreeSet::from_iter(&keys).len()), (16, 16), "{name}");
    }
}

#[test]
fn only_a_workflow_without_a_hash_map_moves_to_another_compiler() {
    let project = Project::new(Engine::Embedded, RUST, "");
    let host = project.run();
    let moved = json!({ "version": "version-2", "do": { "step": "moved", "value": true } });
    let with_map = json!({ "seq": [{ "order": ["a"] }, go(), moved] });
    start(&host, &[("with", with_map), ("without", json!({ "seq": [go(), moved] }))]);

    let mut component = patched(b"version-1", b"version-2");
    for start in 0..component.len() {
        if component[start..].starts_with(b"/rustc/") {
            component[start + "/rustc/".len()..][..8].fill(b'0');
        }
    }
    deploy(&project, &component, &[]).done();
    assert_eq!(finish(&host, "with")[2], json!(null));
    assert_eq!(finish(&host, "without")[1], true);
}

fn sellers(session: &str) -> Vec<String> {
    Vec::from_iter((0..12).map(|number| format!("{session}-{number}")))
}

/// Pays twelve sellers, with the node `pause` after the first `paid`. Its last value is true on the second version.
fn payout(session: &str, capacities: [Option<u32>; 2], args: bool, paid: u32, pause: &Value) -> Value {
    let each = json!({ "each": sellers(session), "capacities": capacities, "args": args, "pause": [paid, pause] });
    json!({ "seq": [each, { "version": "version-2", "do": { "step": "moved", "value": true } }] })
}

fn payments(host: &Host, session: &str) -> Vec<u64> {
    Vec::from_iter(sellers(session).iter().map(|seller| count(host, seller)))
}

#[test]
fn a_loop_moves_only_if_the_replay_proves_its_order() {
    let project = Project::new(Engine::Embedded, RUST, "");
    let host = project.run();
    let cases = [
        ("capacity", [Some(12), Some(500)], false, 6, false),
        ("first-round", [Some(12), Some(500)], false, 1, false),
        ("to-list", [Some(12), None], false, 6, false),
        ("to-set", [None, Some(12)], false, 6, false),
        ("not-begun", [Some(12), Some(500)], false, 0, true),
        ("arguments", [Some(12), Some(12)], true, 6, true),
        ("list", [None, None], false, 6, true),
    ];
    start(&host, &cases.map(|(name, capacities, args, paid, _)| (name, payout(name, capacities, args, paid, &go()))));

    let report = deploy(&project, &patched(b"version-1", b"version-2"), &[]).done().stdout;
    assert!(report.contains("3 move to this version, 4 stay"), "{report}");
    for (session, .., moves) in cases {
        assert_eq!(finish(&host, session)[1] == true, moves, "{session}");
        assert_eq!(payments(&host, session), [1; 12], "{session}");
    }
}

#[test]
fn an_operator_decides_whether_a_failed_loop_moves() {
    let project = Project::new(Engine::Embedded, RUST, "");
    let host = project.run();
    let retry = |session: &str| sprag(&project, &format!("workflows retry --session {session} --yes"));
    project.provider.refuse("all/check");
    for (session, capacity) in [("same", 12), ("changed", 500)] {
        let script = payout(session, [Some(12), Some(capacity)], false, 6, &project.step("all", "check"));
        call(&host, session, &script, "1ms");
        until_status(&host, session, "failed");
    }
    project.provider.accept("all/check");
    deploy(&project, &patched(b"version-1", b"version-2"), &[]).done();
    for session in ["same", "changed"] {
        retry(session);
        until("the operator is asked", PATIENCE, || {
            let workflow = host.items(&format!("/api/workflows?session={session}&status=failed")).pop()?;
            workflow.to_string().contains("sets in another order").then_some(())
        });
    }
    assert_eq!(project.provider.keys("all/check").len(), 2);

    retry("same").done();
    until_status(&host, "same", "completed");
    sprag(&project, "rollback work").done();
    retry("changed").done();
    until_status(&host, "changed", "completed");
    for (session, has_moved) in [("same", true), ("changed", false)] {
        assert_eq!(answer(&host, session).ok()[1] == true, has_moved, "{session}");
        assert_eq!(payments(&host, session), [1; 12], "{session}");
    }
}
