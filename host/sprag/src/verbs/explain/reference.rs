//! Generates `docs/reference/failure-kinds.md` from the catalogue, and checks that it is current.

use std::{env, fs, path::Path};

use super::kinds::{self, GROUPS, Group, Kind};

const INTRODUCTION: &str = "\
# Failure kinds and dead-letter reasons

<!-- Generated from host/sprag/src/verbs/explain/kinds. To update it, see host/sprag/src/verbs/explain/reference.rs. -->

Every failure has a kind, and every dead letter has a reason. This page lists those that Sprag and its SDKs produce. To
look one up in a terminal:
";

const USAGE: &str = "
- A handler can choose kinds and reasons of its own, such as `card-declined`. They are not listed here.
- [Retry rules](../start/concepts.md#retries) can match a failure's kind.
- On an endpoint without sessions, a failure that has no retry left becomes a dead letter, with its kind as the reason.
";

fn render() -> String {
    let example = kinds::describe("stack-overflow").expect("the example is in the catalogue");
    let mut text = format!("{INTRODUCTION}\n```console\n$ sprag explain stack-overflow\n{example}\n```\n{USAGE}");
    for Group { title, page, kinds } in GROUPS {
        text += &format!("\n## {title}\n\nSee also [{page}](../{page}).\n");
        text += "\n| Kind | Meaning | What to do |\n|---|---|---|\n";
        for Kind { name, meaning, advice } in *kinds {
            text += &format!("| `{name}` | {meaning} | {advice} |\n");
        }
    }
    text
}

#[test]
fn the_failure_kind_reference_is_current() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference/failure-kinds.md");
    let text = render();
    if env::var_os("SPRAG_WRITE_DOCS").is_some() {
        fs::write(&file, &text).unwrap();
    }
    assert!(
        fs::read_to_string(&file).unwrap() == text,
        "docs/reference/failure-kinds.md is outdated; \
         run: SPRAG_WRITE_DOCS=1 ./x test the_failure_kind_reference_is_current"
    );
}
