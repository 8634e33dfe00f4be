//! Git must not see the files that Sprag writes in a repository, and must still see the user's.

#![expect(clippy::unwrap_used, reason = "test helpers fail by panicking")]

use std::{fs, os::unix::fs::PermissionsExt as _, process::Command};

use sprag_testkit::databases::migrated_database;
use sprag_tests::{
    flow,
    host::{Ended, Host, Place},
};

const HOST: &str = "[embedded]\nlisten = 'off'\nadministration = 'off'\n[host]\nconsole = '127.0.0.1:0'\n";
const POSTGRES: &str = "[store.db]\nkind = 'postgres'\nurl = 'file:database.txt'\n\
                        [host]\nconsole = '127.0.0.1:0'\nengine = 'db'\n";
const TRACKED: &str = "Git tracks secrets and data";

fn git(place: &Place, arguments: &[&str]) -> String {
    let mut command = Command::new("git");
    command.args(["-c", "core.excludesFile=/dev/null"]).args(arguments).current_dir(place.path());
    Ended::of(command).done().stdout
}

fn repository(config: &str) -> Place {
    let place = Place::new(config, &[]);
    git(&place, &["init", "--quiet"]);
    // The test's own files.
    write(&place, ".git/info/exclude", "/host.log\n/database.txt\n/backup.db\n/sprag.toml\n");
    place
}

fn write(place: &Place, name: &str, text: &str) {
    let file = place.path().join(name);
    fs::create_dir_all(file.parent().unwrap()).unwrap();
    fs::write(file, text).unwrap();
}

/// The files that `git add --all` would add.
fn untracked(place: &Place) -> Vec<String> {
    git(place, &["ls-files", "--others", "--exclude-standard"]).lines().map(str::to_owned).collect()
}

fn run_with_token(place: &Place) -> Host {
    let host = place.run();
    place.sprag(&["token", "create", "ci", "--role", "reader"]).done();
    host
}

#[test]
fn the_default_directory_is_ignored_and_tracked_secrets_are_reported() {
    let place = repository(HOST);
    let host = run_with_token(&place);
    assert_eq!(untracked(&place), [""; 0]);
    assert!(!host.log().contains(TRACKED));
    host.kill();

    // As an earlier release left it.
    fs::remove_file(place.path().join(".sprag/.gitignore")).unwrap();
    git(&place, &["add", ".sprag/control.key"]);
    let host = place.run();
    assert_eq!(untracked(&place), [""; 0]);
    assert!(host.log().lines().any(|line| line.contains(TRACKED) && line.contains("control.key")), "{}", host.log());
}

#[test]
fn a_new_data_directory_is_closed_to_other_users() {
    let place = repository(HOST);
    let data = place.path().join(".sprag");
    let mode = || data.metadata().unwrap().permissions().mode() & 0o777;
    let host = place.run();
    assert_eq!(mode(), 0o700);
    place.sprag(&["backup", "backup.db"]).done();
    host.kill();

    fs::remove_dir_all(&data).unwrap();
    place.sprag(&["restore", "backup.db"]).done();
    assert_eq!(mode(), 0o700);
}

#[test]
fn a_configured_directory_is_ignored_by_every_command_that_writes_it() {
    let config = format!(
        "{HOST}data = 'var/data'\n[[endpoint]]\nname = 'q'\nsource.queue = 'q'\ninbox = false\n[[queue]]\n\
                 name = 'q'\nrequires_session = false"
    );
    let place = repository(&config);
    write(&place, ".git/info/exclude", "/host.log\n/database.txt\n/backup.db\n/sprag.toml\n/handlers\n");
    fs::copy(sprag_tests::host::guest("test-noop"), place.handler("noop")).unwrap();
    let mut host = place.spawn_with(&["run"], [("SPRAG_CACHE", "cache")]);
    host.ready();
    place.sprag(&["token", "create", "ci", "--role", "reader"]).done();
    place.sprag(&["backup", "backup.db"]).done();
    assert!(fs::read_dir(place.path().join("cache")).unwrap().count() > 1);
    assert_eq!(untracked(&place), [""; 0]);
    host.kill();

    place.sprag(&["restore", "backup.db", "--data", "restored", "--tokens", "keep"]).done();
    fs::remove_file(place.path().join("var/data/.gitignore")).unwrap();
    place.sprag(&["restore", "backup.db", "--replace"]).done();
    assert_eq!(untracked(&place), [""; 0]);

    let runtime = flow::runtime();
    let database = runtime.block_on(migrated_database());
    flow::set_url(&place, database.url());
    write(&place, "sprag.toml", &format!("{POSTGRES}data = 'scratch'\n"));
    fs::remove_file(place.path().join("restored/.gitignore")).unwrap();
    place.sprag(&["move", "--from", "restored"]).done();
    let _host = place.run();
    write(&place, "scratch/notes.txt", "");
    assert_eq!(untracked(&place), ["scratch/notes.txt"]);
}

#[test]
fn a_project_root_as_the_data_directory_keeps_the_users_files_visible() {
    let place = repository(&format!("{HOST}data = '.'\n"));
    write(&place, ".gitignore", "/private");
    for name in ["private", "flight-booking/handler.js", "src/tokens.json"] {
        write(&place, name, "");
    }
    assert_eq!(run_with_token(&place).stop(), Some(0));
    let first = fs::read(place.path().join(".gitignore")).unwrap();
    let _host = place.run();
    assert_eq!(untracked(&place), [".gitignore", "flight-booking/handler.js", "src/tokens.json"]);
    assert_eq!(fs::read(place.path().join(".gitignore")).unwrap(), first);
}

/// The only program on the `PATH` is a fake Python, which fails after it has begun to install the C compiler.
#[test]
fn a_tools_directory_is_ignored_by_the_build_that_fills_it() {
    let place = repository("");
    place.sprag(&["new", "orders", "--lang", "c", "--dir", "apps"]).done();
    write(&place, "bin/python3", "#!/bin/sh\n: > \"$3/pyvenv.cfg\"\necho interrupted >&2\nexit 1\n");
    fs::set_permissions(place.path().join("bin/python3"), fs::Permissions::from_mode(0o755)).unwrap();
    git(&place, &["add", "--all"]);

    let tools = place.path().join("tools");
    let mut command = place.command(&["build"]);
    command.env("SPRAG_TOOLS", &tools).env("PATH", place.path().join("bin"));
    let build = Ended::of(command);
    assert!(build.code == Some(1) && build.stderr.contains("interrupted"), "{build:?}");
    let ignored = git(&place, &["ls-files", "--others", "--ignored", "--exclude-standard", "tools"]);
    assert!(ignored.contains("/pyvenv.cfg\n") && ignored.contains(".lock\n"), "{ignored}");

    // Successful builds write the first two. A pattern that also hid the third would empty Python's wheels.
    for name in ["tools/built/stamp.json", "tools/rust/CACHEDIR.TAG", "tools/notes.txt"] {
        write(&place, name, "");
    }
    assert_eq!(untracked(&place), ["tools/notes.txt"]);
}

#[test]
fn a_new_handler_makes_the_repository_ignore_its_components() {
    let place = repository("");
    for name in ["orders", "billing"] {
        place.sprag(&["new", name, "--lang", "c", "--dir", "apps"]).done();
    }
    assert_eq!(fs::read_to_string(place.path().join(".gitignore")).unwrap(), "/handlers/*.wasm\n/.sprag\n");
}
