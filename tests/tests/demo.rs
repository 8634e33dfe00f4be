//! `sprag demo` in an empty directory.

use std::{path::Path, process::Command, time::Duration};

use serde_json::Value;
use sprag_tests::host::{PATIENCE, Place, binary, until};

/// The hang guard of a build.
const BUILD_TIMEOUT: Duration = Duration::from_secs(150);

#[test]
fn the_demo_blocks_a_session_and_its_printed_command_unblocks_it() {
    let directory = tempfile::tempdir().unwrap();
    let tools = Path::new(env!("CARGO_MANIFEST_DIR")).join("../.work/tools");
    let mut command = Place::of(directory.path()).command(&["demo", "--lang", "rust"]);
    command.env("SPRAG_TOOLS", std::env::var_os("SPRAG_TOOLS").unwrap_or(tools.into()));
    // The demo must use its own host, whatever the environment names.
    command.env("SPRAG_TOKEN", "the token of another host");
    let mut demo = Place::of(directory.path()).start(command);
    until("the demo sends its messages", BUILD_TIMEOUT, || {
        assert_eq!(demo.ended(), None, "{}", demo.log());
        demo.log().contains("$ sprag send").then_some(())
    });

    let project = Place::of(&directory.path().join("sprag-demo-rust"));
    let wait_for = |id: &str, field: &str, expected: Value| {
        until(&format!("{field} of {id} is {expected}"), PATIENCE, || {
            let shown = project.sprag(&["events", "show", id, "--json"]);
            (shown.code == Some(0) && shown.json()[field] == expected).then_some(())
        });
    };
    wait_for("a1", "duplicates", 1.into());
    wait_for("b2", "outcome", "deferred".into());

    let log = demo.log();
    let printed = log.lines().find_map(|line| line.strip_prefix("  sprag resubmit")).expect("a resubmit command");
    let mut shell = Command::new("sh");
    shell.arg("-c").arg(format!("\"$0\" resubmit {printed}")).arg(binary());
    assert!(shell.env_clear().current_dir(project.path()).status().unwrap().success());
    wait_for("b2", "outcome", "completed".into());
    assert_eq!(demo.stop(), Some(0));
}
