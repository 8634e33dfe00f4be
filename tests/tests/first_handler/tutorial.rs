//! Runs the code and the commands of the README and the two tutorials, and checks the balances that they predict.

use std::{fs, path::Path};

use sprag_testkit::databases::{Server, Setup};
use sprag_tests::host::{PATIENCE, Place, until};

use super::{
    BUILD, PORTS, at_host, digest,
    pages::{code_blocks, read_page, run_transcript},
    tools, typed,
};

/// Every `balance/SESSION = NUMBER` of one session, in order.
fn balances(text: &str, session: &str) -> Vec<u64> {
    text.split(&format!("balance/{session} = "))
        .skip(1)
        .filter_map(|rest| rest.split(|letter: char| !letter.is_ascii_digit()).next()?.parse().ok())
        .collect()
}

/// Applies a diff that replaces one line.
fn apply_diff(source: &str, diff: &str) -> String {
    let (removed, added) = diff.trim_start_matches('-').split_once("\n+").expect("a removed and an added line");
    assert!(source.contains(removed), "the handler has no line {removed:?}");
    source.replace(removed, added.trim_end())
}

#[test]
fn the_tutorial_works_as_written() {
    let page = read_page("docs/start/getting-started.md");
    let handler = code_blocks(&page, "typescript");
    let [create, build, start, send_twice, fail, inspect, repair, call] = code_blocks(&page, "sh")[..] else {
        panic!("the tutorial's steps have changed; update this test");
    };

    let directory = tempfile::tempdir().expect("a temporary directory");
    // With the imports of the JavaScript conformance handler, the build reuses its prepared engine.
    typed(directory.path(), &create.replace("--with state", "--with state,config,http"));
    let project = Place::of(&directory.path().join("wallet"));
    fs::write(project.path().join("handler.ts"), handler[0]).expect("the project is writable");
    typed(project.path(), build);
    assert!(project.path().join("handlers/wallet.wasm").is_file());
    fs::create_dir_all(project.path().join("scenarios")).expect("the project is writable");
    fs::write(project.path().join("scenarios/deposit.toml"), code_blocks(&page, "toml")[0])
        .expect("the project is writable");
    typed(project.path(), "sprag test");
    assert_eq!(start, "sprag dev\n");
    let tools = tools().display().to_string();
    let variables = PORTS.into_iter().chain([("SPRAG_TOOLS", tools.as_str())]);
    let mut host = project.spawn_with(&["dev", "--amqp", "off"], variables);
    until("the handler is built and loaded", BUILD, || host.log().contains("; try: ").then_some(()));
    host.ready();

    let output = typed(project.path(), send_twice).stdout;
    assert!(output.contains(code_blocks(&page, "text")[0]), "{output}");
    typed(project.path(), fail);
    host.outcome("d2", "failed");
    host.outcome("d3", "deferred");
    host.outcome("d4", "completed");
    let output = typed(project.path(), inspect).stdout;
    assert!(output.contains("invalid-amount") && output.contains("d3"), "{output}");

    run_the_readme(project.path(), handler[0], &format!("{create}{start}"));

    let first_version = digest(&host);
    let corrected = apply_diff(handler[0], code_blocks(&page, "diff")[0]);
    fs::write(project.path().join("handler.ts"), corrected).expect("the project is writable");
    until("the handler is rebuilt and reloaded", BUILD, || host.log().contains("reloaded ").then_some(()));
    assert_ne!(digest(&host), first_version);
    typed(project.path(), repair);
    host.outcome("d3", "completed");
    until("the last deposit is logged", PATIENCE, || (balances(&host.log(), "anna").len() >= 3).then_some(()));
    for session in ["anna", "ben"] {
        assert_eq!(balances(&host.log(), session), balances(&page, session), "{}", host.log());
    }
    assert_eq!(typed(project.path(), &at_host(call, &host)).stdout, code_blocks(&page, "json")[0].trim());
    assert_eq!(host.stop(), Some(0));

    run_on_two_hosts(project.path());
}

/// The README has the tutorial's handler and set-up with other customers, so it can use the tutorial's host.
fn run_the_readme(project: &Path, handler: &str, set_up: &str) {
    let page = read_page("README.md");
    assert_eq!(code_blocks(&page, "typescript")[0], handler);
    let [start, _demo_and_test] = code_blocks(&page, "sh")[..] else {
        panic!("the README's steps have changed; update this test");
    };
    let commands = start.lines().map(|line| line.split('#').next().unwrap_or_default().trim());
    // `guests/testing/run` runs the unit tests of a new project.
    let commands = commands.filter(|command| !command.starts_with("cargo install") && *command != "npm test");
    assert_eq!(commands.collect::<Vec<_>>(), set_up.lines().collect::<Vec<_>>());

    run_transcript(project, code_blocks(&page, "console")[0]);
}

fn run_on_two_hosts(project: &Path) {
    let page = read_page("docs/run/postgresql.md");
    let section = page.split("\n## ").find(|it| it.starts_with("Run two hosts")).expect("the section exists");
    let [_create_database, prepare, start, send, send_after_crash] = code_blocks(section, "sh")[..] else {
        panic!("the tutorial's steps have changed; update this test");
    };
    let server = Server::start(Setup::default());
    let for_added_imports = "grant = ['state', 'http:unused.invalid']\nconfig = {}";
    let shared = code_blocks(section, "toml")[0].replace(r#"grant = ["state"]"#, for_added_imports);
    fs::write(project.join("shared.toml"), shared).expect("the project is writable");
    typed(project, prepare);
    let places = ["host-a", "host-b"].map(|name| {
        assert!(start.contains(&format!("sprag run --config ../{name}/sprag.toml")), "{start}");
        Place::of(&project.with_file_name(name))
    });
    let [mut first, mut second] =
        places.each_ref().map(|place| place.spawn_with(&["run"], [("DATABASE_URL", server.url("postgres"))]));
    first.ready();
    second.ready();

    assert_eq!(typed(project, send).stdout.lines().last(), Some("500"));
    first.kill();
    assert_eq!(typed(project, send_after_crash).stdout.lines().last(), Some("600"));
    assert_eq!(second.stop(), Some(0));
}
