//! Builds the component of `docs/handlers/components.md` with Cargo alone, and drops it into a running host.

use std::{env, fs, os::unix::fs::symlink, path::PathBuf};

use sprag_tests::host::{PATIENCE, Place, until};

use super::{
    PORTS,
    pages::{code_blocks, read_page, repository, run_transcript},
    tools, typed,
};

#[test]
fn a_component_without_an_sdk_is_dropped_in_and_called() {
    let page = read_page("docs/handlers/components.md");
    let [create, start, build_and_copy] = code_blocks(&page, "sh")[..] else {
        panic!("the page's steps have changed; update this test");
    };
    let [manifest, configuration] = code_blocks(&page, "toml")[..] else {
        panic!("the page's files have changed; update this test");
    };

    let directory = tempfile::tempdir().expect("a temporary directory");
    symlink(repository(), directory.path().join("sprag")).expect("the directory is writable");
    typed(directory.path(), create);
    let project = Place::of(&directory.path().join("visits"));
    for (name, text) in [
        ("wit/world.wit", code_blocks(&page, "wit")[0]),
        ("Cargo.toml", manifest),
        ("src/lib.rs", code_blocks(&page, "rust")[0]),
        ("sprag.toml", configuration),
    ] {
        assert!(page.contains(&format!("`{name}`")), "the page does not name {name}");
        fs::write(project.path().join(name), text).expect("the project is writable");
    }

    assert_eq!(start, "sprag dev --no-build\n");
    let tools_directory = tools().display().to_string();
    let variables = PORTS.into_iter().chain([("SPRAG_TOOLS", tools_directory.as_str())]);
    let mut host = project.spawn_with(&["dev", "--no-build", "--amqp", "off"], variables);
    until("the host waits for a handler", PATIENCE, || host.log().contains("for handlers to load").then_some(()));

    // With the profile, versions and target directory of the test handlers, Cargo reuses their build of wit-bindgen.
    fs::copy(repository().join("guests/test/Cargo.lock"), project.path().join("Cargo.lock")).expect("a lock file");
    let target = env::var_os("SPRAG_GUEST_TARGET").map_or_else(|| tools().join("rust"), PathBuf::from);
    symlink(target, project.path().join("target")).expect("the project is writable");
    typed(project.path(), &format!("export CARGO_TARGET_DIR=$(readlink target); unset RUSTFLAGS\n{build_and_copy}"));

    host.ready();
    run_transcript(project.path(), code_blocks(&page, "console")[0]);
    assert_eq!(host.stop(), Some(0));
}
