//! A Rust function repeats its polls in every replay, and a loop moves to a new version only if its order is proven.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use sprag_tests::host::Host;

use super::fixture::{
    Engine, Project, RUST, answer, call, count, deploy, finish, go, patched, sprag, start, until_status,
};

/// The number of polls is a step's argument, so a replay with other polls would not fit.
#[test]
fn a_replay_repeats_the_polls_of_retries_and_joins() {
    let project = Project::new(Engine::Embedded, RUST, "");
    let host = project.run();
    let names = ["a", "b", "c", "d"];
    let steps = names.map(|name| {
        let mut step = project.step("s", name);
        step["args"] = json!([name]);
        step
    });
    let join = json!({ "all": steps });
    let chains = json!({ "all": steps.map(|step| json!({ "seq": [step, step] })) });
    let rounds = json!({ "repeat": 5, "do": { "polls": { "seq": [join, chains] } } });
    let retry = json!({ "polls": { "all": [{ "step": "retried", "errors": 1 }, { "step": "other" }] } });
    start(&host, &[("s", json!({ "seq": [{ "polls": { "step": "first" } }, retry, rounds, join, go()] }))]);

    let report = deploy(&project, &patched(b"version-1", b"version-2"), &[]).done().stdout;
    assert!(report.contains("1 move"), "{report}");
    finish(&host, "s");
    for name in names {
        let keys = project.provider.keys(&format!("s/{name}"));
        assert_eq!((keys.len(), BTreeSet::from_iter(&keys).len()), (16, 16), "{name}");
    }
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
        ("to-list", [Some(12), None], false, 6, false),
        ("to-set", [None, Some(12)], false, 6, false),
        ("list", [None, None], false, 6, false),
        ("other-arguments", [Some(12), Some(500)], true, 6, false),
        ("not-begun", [Some(12), Some(500)], false, 0, true),
        ("first-round", [None, None], false, 1, true),
        ("same-arguments", [Some(12), Some(12)], true, 6, true),
    ];
    start(&host, &cases.map(|(name, capacities, args, paid, _)| (name, payout(name, capacities, args, paid, &go()))));

    let report = deploy(&project, &patched(b"version-1", b"version-2"), &[]).done().stdout;
    assert!(report.contains("3 move to this version, 5 stay"), "{report}");
    for (session, .., moves) in cases {
        assert_eq!(finish(&host, session)[1] == true, moves, "{session}");
        assert_eq!(payments(&host, session), [1; 12], "{session}");
    }
}

#[test]
fn an_operators_retry_moves_a_failed_loop_unless_its_arguments_differ() {
    let project = Project::new(Engine::Embedded, RUST, "");
    let host = project.run();
    let cases = [("unproven", 12, false, true), ("different", 500, true, false)];
    project.provider.refuse("all/check");
    for (session, capacity, args, _) in cases {
        let script = payout(session, [Some(12), Some(capacity)], args, 6, &project.step("all", "check"));
        call(&host, session, &script, "1ms");
        until_status(&host, session, "failed");
    }
    project.provider.accept("all/check");
    let report = deploy(&project, &patched(b"version-1", b"version-2"), &[]).done().stdout;
    assert!(report.contains("0 move to this version, 2 stay"), "{report}");
    for (session, .., moves) in cases {
        sprag(&project, &format!("workflows retry --session {session} --yes")).done();
        until_status(&host, session, "completed");
        assert_eq!(answer(&host, session).ok()[1] == true, moves, "{session}");
        assert_eq!(payments(&host, session), [1; 12], "{session}");
    }
}
