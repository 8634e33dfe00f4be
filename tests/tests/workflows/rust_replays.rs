//! A Rust function repeats its hash order and its polls in every replay and every build.

use serde_json::json;

use super::fixture::{Engine, Project, RUST, deploy, finish, go, patched, start};

#[test]
fn hash_order_and_polls_are_repeated_by_a_build_with_another_map() {
    let project = Project::new(Engine::Embedded, RUST, "");
    let host = project.run();
    let order = json!({ "order": Vec::from_iter('a'..='z') });
    let added = json!({ "version": "version-2", "do": order });
    let steps = json!({ "all": [{ "step": "retried", "errors": 1 }, { "step": "other" }] });
    let polls = json!({ "seq": [{ "polls": { "step": "first" } }, { "polls": steps }] });
    start(&host, &[("s", json!({ "seq": [added, order, polls, go(), order] }))]);

    deploy(&project, &patched(b"version-1", b"version-2"), &[]).done();
    let values = finish(&host, "s");
    // The first map of the new build has the place that the second had in the old one.
    assert_eq!(values[0].as_array().map(Vec::len), Some(26), "{values}");
    assert_eq!([&values[1], &values[4]], [&values[0]; 2]);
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
