//! The refusals that `--force` overrides: waiting work that would lose its handler, and pending migrations.

use std::{
    fs::{self, File},
    path::Path,
    process::{Child, Command},
    thread,
    time::Duration,
};

use serde_json::{Value, json};
use tempfile::TempDir;

use crate::support::{Said, command, refused};

const HOST: &str = "[host]\nconsole = '127.0.0.1:0'\nmigrations = 'migrations'\n\
    [embedded]\nlisten = 'off'\nadministration = 'off'\n";

fn guest(name: &str) -> String {
    format!("{}/../../guests/out/test-{name}.wasm", env!("CARGO_MANIFEST_DIR"))
}

fn write(directory: &Path, name: &str, content: impl AsRef<[u8]>) {
    let file = directory.join(name);
    fs::create_dir_all(file.parent().expect("a parent")).expect("a directory");
    fs::write(file, content).expect("a file");
}

fn project(config: &str) -> TempDir {
    let directory = tempfile::tempdir().expect("a directory");
    write(directory.path(), "sprag.toml", format!("{HOST}{config}"));
    fs::create_dir(directory.path().join("migrations")).expect("a directory");
    directory
}

/// The arguments are separated by spaces.
fn command_in(directory: &Path, arguments: &str) -> Command {
    let mut command = command();
    let shared = concat!(env!("CARGO_TARGET_TMPDIR"), "/../tests-compiled");
    command.env("SPRAG_CACHE", std::env::var_os("SPRAG_CACHE").unwrap_or_else(|| shared.into()));
    command.current_dir(directory).args(arguments.split(' '));
    command
}

fn run(command: &mut Command) -> Said {
    command.output().expect("sprag starts").into()
}

#[track_caller]
fn succeed(command: &mut Command) -> Said {
    let output = run(command);
    assert_eq!(output.exit, 0, "{output:?}");
    output
}

/// `sprag run`, which unlike `dev` applies no migrations. Its handler is named `work`.
struct RunProcess {
    process: Child,
    directory: TempDir,
}

impl RunProcess {
    fn start(directory: TempDir, handler: &str) -> Self {
        write(directory.path(), "handlers/work.wasm", fs::read(guest(handler)).expect("the test guests are built"));
        let log = File::create(directory.path().join("host.log")).expect("a file");
        let process = command_in(directory.path(), "run").stderr(log).spawn().expect("sprag starts");
        let server = Self { process, directory };
        server.wait_for("handlers history work", |history| history["hosts"][0]["version"] == 1);
        server
    }

    fn command(&self, arguments: &str) -> Command {
        command_in(self.directory.path(), arguments)
    }

    #[track_caller]
    fn succeed(&self, arguments: &str) -> Said {
        succeed(&mut self.command(arguments))
    }

    /// Repeats a command until its JSON meets the condition.
    #[track_caller]
    #[expect(clippy::disallowed_methods, reason = "the interval of a bounded poll")]
    fn wait_for(&self, arguments: &str, condition: impl Fn(&Value) -> bool) {
        for _ in 0..1_200 {
            let output = run(self.command(arguments).arg("--json"));
            if output.exit == 0 && condition(&output.json()) {
                return;
            }
            thread::sleep(Duration::from_millis(50));
        }
        panic!("timed out on {arguments}: {:?}", fs::read_to_string(self.directory.path().join("host.log")));
    }

    #[track_caller]
    fn wait_for_items(&self, listing: &str, count: usize) {
        self.wait_for(listing, |listing| listing["items"].as_array().is_some_and(|items| items.len() == count));
    }

    /// Deploys a test guest from a checkout of the project.
    fn deploy(&self, checkout: &Path, handler: &str) -> Command {
        let host = fs::read(self.directory.path().join(".sprag/host.json")).expect("the host is running");
        let host: Value = serde_json::from_slice(&host).expect("JSON");
        let mut command = command_in(checkout, "deploy --name work");
        command.arg(guest(handler));
        for (variable, field) in [("SPRAG_HOST", "address"), ("SPRAG_TOKEN", "token")] {
            command.env(variable, host[field].as_str().expect(field));
        }
        command
    }

    fn versions(&self) -> usize {
        self.succeed("handlers history work --json").json()["versions"].as_array().expect("a list").len()
    }
}

impl Drop for RunProcess {
    fn drop(&mut self) {
        // It may have ended already.
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

const SUBSCRIBER: &str = r#"
[[topic]]
name = "shop"
subscriptions = [{ name = "work", requires_session = true, filter = "skip IS NULL" }]
[[queue]]
name = "elsewhere"
[[endpoint]]
name = "work"
source = { topic = "shop", subscription = "work" }
inbox = { mode = "transaction" }
retry = { strategy = "fixed", base = "1h", max = "1h", attempts = 2, jitter = "none", on = ["again"] }
[handler.work]
grant = ["state", "sql:embedded", "http:localhost"]
[[schedule]]
name = "reaches"
cron = "0 0 29 2 *"
entity = "shop"
type = "Read"
[[schedule]]
name = "passes"
cron = "0 0 29 2 *"
entity = "elsewhere"
type = "Read"
"#;

#[test]
fn a_version_that_drops_a_type_is_refused_while_work_waits() {
    let server = RunProcess::start(project(SUBSCRIBER), "query");
    let send = |session: &str, event_type: &str, body: &str, options: &str| {
        let arguments = format!("send shop --session {session} --type {event_type}{options} --body");
        succeed(server.command(&arguments).arg(body));
    };
    // A failure after the timers are set keeps them from running, however slow the machine is.
    send("timers", "Write", "timer kept\ntimer cancelled\ntimer replaced", "");
    send("timers", "Write", "cancel cancelled\ntimer replaced", "");
    send("timers", "Write", "fail final text", "");
    send("retry", "Read", "fail again text", "");
    send("job", "Write", "handoff job", "");
    send("job", "Read", "", "");
    server.wait_for_items("events --outcome failed,handoff", 3);
    server.wait_for_items("parked --session job", 1);
    server.succeed("endpoints pause work --reason test");
    send("later", "Write", "", " --at 2100-01-01T00:00:00Z");
    send("later", "Write", "", " --at 2100-01-01T00:00:00Z --header skip=yes");
    // More than one page, with a type that stays unhandled and one that the new version claims.
    let types = ["Unknown", "Count"].into_iter().chain(["Write"; 1_001]);
    let lines = types.map(|name| format!("{}\n", json!({ "type": name, "session": "backlog" })));
    write(server.directory.path(), "backlog.jsonl", String::from_iter(lines));
    server.succeed("send shop --file backlog.jsonl");

    let deploy = || server.deploy(server.directory.path(), "counter");
    let expected = [
        r#"1 recurring schedule of type "Read""#,
        r#"1 parked message of type "Read""#,
        r#"1 retry of type "Read""#,
        r#"1 failed event of type "Read""#,
        r#"1001 queued messages of type "Write""#,
        r#"1 scheduled message of type "Write""#,
        r#"2 timers of type "Write""#,
        r#"1 failed event of type "Write""#,
        r#"1 handed-off event of type "Write""#,
    ];
    refused(&run(&mut deploy()), 1, &expected);
    assert_eq!(server.versions(), 1);

    let forced = succeed(deploy().args(["--force", "--json"])).json();
    let warnings = forced["warnings"].as_array().expect("a list");
    assert_eq!(warnings.len(), expected.len(), "{warnings:?}");
    for warning in warnings {
        let command = warning.as_str().and_then(|text| text.split('`').nth(1)?.strip_prefix("sprag "));
        let listing = server.succeed(&format!("{} --json", command.expect("a command"))).json();
        assert!(listing["items"][0].is_object(), "{warning}");
    }

    refused(&run(&mut server.command("rollback work")), 1, &[r#"1 queued message of type "Count""#]);
    server.succeed("rollback work --force");
    // A handler of `*` drops nothing.
    succeed(&mut server.deploy(server.directory.path(), "noop"));
    refused(&run(&mut deploy()), 1, &[r#"1 queued message of type "Unknown""#]);
}

const SQL_ENDPOINT: &str = "[[queue]]\nname = 'work'\nrequires_session = false\n[[endpoint]]\nname = 'work'\n\
                            source = { queue = 'work' }\n\
    inbox = { mode = 'transaction' }\n[handler.work]\ngrant = ['state', 'config']\n";

#[test]
fn pending_migrations_of_the_host_or_the_checkout_refuse_a_deployment() {
    let host = project(SQL_ENDPOINT);
    let checkout = project(SQL_ENDPOINT);
    let view = "migrations/R__view.sql";
    let added = "migrations/2_added.sql";
    for directory in [host.path(), checkout.path()] {
        write(directory, "migrations/1_items.sql", "CREATE TABLE item (n int)");
        write(directory, added, "CREATE TABLE added (n int)");
        write(directory, view, "CREATE VIEW new AS SELECT n FROM item");
    }
    succeed(&mut command_in(host.path(), "migrate"));
    // The host still has the previous release's files.
    fs::remove_file(host.path().join(added)).expect("a file");
    write(host.path(), view, "CREATE VIEW old AS SELECT n FROM item");
    write(checkout.path(), "migrations/3_other.postgres.sql", "CREATE EXTENSION citext");
    let server = RunProcess::start(host, "noop");
    succeed(&mut server.deploy(checkout.path(), "counter"));

    let deploy = || server.deploy(checkout.path(), "probe");
    write(checkout.path(), "migrations/4_new.sql", "CREATE TABLE later (n int)");
    refused(&run(&mut deploy()), 1, &["store embedded: 1 of the new version's 4 migration files is pending"]);
    write(checkout.path(), added, "CREATE TABLE added (n int, m int)");
    refused(&run(&mut deploy()), 1, &["2 of the new version's 4 migration files are pending or changed"]);
    write(checkout.path(), added, "CREATE TABLE added (n int)");

    write(server.directory.path(), "migrations/4_new.sql", "CREATE TABLE later (n int)");
    let pending = "store embedded: migration 4_new is pending; run `sprag migrate`";
    refused(&run(&mut deploy()), 1, &[pending]);
    assert_eq!(server.versions(), 2);
    assert_eq!(succeed(deploy().args(["--force", "--json"])).json()["warnings"], json!([pending]));
}
