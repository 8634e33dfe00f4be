//! `sprag test --database`, and HTTP requests after SQL writes. The handler is `guests/test/query`.

mod rules;

use std::fs;

use sprag_testkit::databases::{Client, Database, PASSWORD, USER, fresh_database};
use sprag_tests::{
    flow,
    gate::Gate,
    host::{Ended, PATIENCE, Place, until},
};
use tokio::runtime::Runtime;

const CONFIG: &str = r#"
queue = [{ name = "shop", requires_session = true }]

[[endpoint]]
name = "shop"
source = { queue = "shop" }
inbox = { mode = "transaction" }
queries = ["Read"]

[handler.script]
grant = ["state", "sql:embedded", "http:api.invalid"]
limits.time = "1h"

[host]
migrations = "migrations"
"#;
const ITEM: &str = "CREATE TABLE item (id bigserial, n numeric(6, 2) UNIQUE DEFERRABLE INITIALLY DEFERRED);";
/// Everything that a run could leave behind or change.
const INVENTORY: &str = "SELECT concat_ws(' ', array(SELECT nspname FROM pg_namespace WHERE nspname !~ '^pg_' ORDER BY 1), \
    array(SELECT relname FROM pg_class WHERE relnamespace = 'public'::regnamespace), array(TABLE public.item), \
    array(SELECT extname FROM pg_extension), array(SELECT datname FROM pg_database WHERE datname LIKE 'sprag\\_test\\_%\\_' \
    || (SELECT oid FROM pg_database WHERE datname = current_database())))";

/// A database that already has a table `item`.
struct Server {
    client: Client,
    database: Database,
    runtime: Runtime,
}

impl Server {
    fn start() -> Self {
        let runtime = flow::runtime();
        let database = runtime.block_on(fresh_database());
        let client = runtime.block_on(database.client());
        flow::execute(&runtime, &client, "CREATE TABLE item AS SELECT 7 AS n");
        Self { client, database, runtime }
    }

    fn inventory(&self) -> String {
        self.runtime.block_on(self.client.query_one(INVENTORY, &[])).expect("the server answers").get(0)
    }

    /// Also checks that the database is as it was, and that the password is not shown.
    fn test(&self, place: &Place, url: &str, options: &[&str]) -> Ended {
        let before = self.inventory();
        let mut command = place.command(&[&["test", "--database", "env:URL"], options].concat());
        command.env("URL", url);
        let ended = Ended::of(command);
        assert_eq!(self.inventory(), before, "{ended:?}");
        assert!(!format!("{ended:?}").contains(PASSWORD), "{ended:?}");
        ended
    }
}

fn project(config: &str, migration: &str, scenarios: &[&str]) -> Place {
    let place = Place::new(config, &[("test-query", "script")]);
    let numbered = scenarios.iter().enumerate().map(|(index, text)| (format!("scenarios/{index}.toml"), *text));
    for (name, text) in numbered.chain([("migrations/1_item.sql".to_owned(), migration)]) {
        let file = place.path().join(name);
        fs::create_dir_all(file.parent().expect("a directory")).and_then(|()| fs::write(file, text)).expect("a file");
    }
    place
}

/// A step that sends, calls or queries with these commands.
fn step(verb: &str, script: &str, expectations: &str) -> String {
    let kind = if verb == "query" { "Read" } else { "Write" };
    format!("[[step]]\n{verb} = {{ type = '{kind}', session = 's', body = {script:?} }}\n{expectations}\n")
}

#[track_caller]
fn assert_fails(ended: &Ended, expected: &str) {
    assert!(ended.code == Some(1) && ended.stdout.contains(expected), "{expected}: {ended:?}");
}

#[test]
fn scenarios_run_on_postgresql_and_leave_nothing_behind() {
    let rows = |rows: &str| format!("expect.sql = [{{ query = 'SELECT id, n FROM item ORDER BY 1', rows = {rows} }}]");
    let insert = "select embedded INSERT INTO item (n) VALUES ('30.3'::numeric) RETURNING id";
    // The reply has the serial id, which must not differ after a crash.
    let commits = "given.sql = ['INSERT INTO item (n) VALUES (1)']\n".to_owned()
        + &step(
            "call",
            &format!("{insert}\nset k v"),
            &(rows("[[1, 1], [2, '30.30']]") + "\nexpect.state.shop.k = 'v'"),
        );
    let failed =
        |error: &str| format!("expect.events = [{{ error = '{error}' }}]\n{}\nexpect.absent.shop = ['k']", rows("[]"));
    let fails =
        "faults = []\n".to_owned() + &step("call", &format!("{insert}\nfail on-purpose x"), &failed("on-purpose"));
    let violates =
        "faults = []\n".to_owned() + &step("call", &format!("{insert}\n{insert}\nset k v"), &failed("component-error"));
    let waits = "faults = []\n".to_owned()
        + &step("call", &format!("{insert}\ntimer t"), "expect.timers = ['t']")
        + "[[step]]\nadvance = '1m'\nexpect.timers = []\n"
        + &step("query", "select embedded SELECT count(*) FROM item", "expect.reply = { body = 1 }")
        + &step("query", "sql embedded DELETE FROM item", "expect.reply = { error = 'read-only' }");
    let escapes = step("send", "sql embedded DELETE FROM public.item", "");

    let server = Server::start();
    let place = project(CONFIG, ITEM, &[&commits, &fails, &violates, &waits, &escapes]);
    let ended = server.test(&place, server.database.url(), &[]);
    assert_fails(&ended, "4.toml:1: PostgreSQL: `public.item` is outside the temporary schema");
    assert_fails(&ended, "4 passed, 1 failed");
}

#[test]
fn one_scenario_checks_decimals_booleans_and_arrays_on_both_engines() {
    let migration = "CREATE TABLE item (n numeric(6, 2), gift boolean, tags text[])";
    let check = "expect.sql = [{ query = 'SELECT n * 3, gift, tags FROM item', rows = [['30.30', true, ['a']]] }]";
    let scenario = "faults = []\ngiven.sql = [\"INSERT INTO item VALUES (10.10, true, ARRAY['a'])\"]\n".to_owned()
        + &step("call", "set k v", check);
    let (server, place) = (Server::start(), project(CONFIG, migration, &[&scenario]));
    place.sprag(&["test"]).done();
    server.test(&place, server.database.url(), &[]).done();
}

#[test]
fn migrations_that_leave_the_schema_get_a_database() {
    let server = Server::start();
    let scenario = "faults = []\n".to_owned()
        + &step(
            "call",
            "select embedded INSERT INTO public.item VALUES (length(gen_salt('md5'))) RETURNING n",
            "expect.reply = { body = 11 }",
        );
    let migration = "DROP TABLE IF EXISTS public.item;\nCREATE EXTENSION pgcrypto; CREATE TABLE item (n bigint)";
    let outside = project(CONFIG, migration, &[&scenario]);
    server.test(&outside, server.database.url(), &[]).done();
    let roles = project(CONFIG, "SELECT 1;\nCREATE ROLE clerk", &[&scenario]);
    assert_fails(&server.test(&roles, server.database.url(), &[]), "`create role` would change the whole server");

    let user = server.runtime.block_on(server.database.role());
    let execute = |sql: String| flow::execute(&server.runtime, &server.client, &sql);
    execute(format!("ALTER ROLE {user} LOGIN PASSWORD '{PASSWORD}'"));
    let url = server.database.url().replacen(&format!("{USER}:"), &format!("{user}:"), 1);
    let inside = project(CONFIG, ITEM, &[&step("call", "select embedded INSERT INTO item (n) VALUES (1)", "")]);
    assert_fails(&server.test(&inside, &url, &["--no-faults"]), "run GRANT CREATE ON DATABASE");
    execute(format!("GRANT CREATE ON DATABASE {} TO {user}", server.database.name()));
    server.test(&inside, &url, &["--no-faults"]).done();
    assert_fails(&server.test(&outside, &url, &[]), "1_item.sql:1 has `public.item`, but the user may not create one");
}

#[test]
fn handlers_have_the_privileges_of_the_configured_role() {
    let server = Server::start();
    let role = server.runtime.block_on(server.database.role());
    let config = CONFIG.replace("sql:embedded", "sql:main").replace("queries =", "store = 'main'\nqueries =")
        + &format!("[store.main]\nkind = 'postgres'\nurl = 'env:UNSET'\nsql_role = '{role}'");
    let scenario = "faults = []\n".to_owned()
        + &step("call", "select main INSERT INTO item (n) VALUES (1)", "")
        + &step("call", "select main DELETE FROM item", "expect.reply = { status = 'failed' }");
    let place = project(&config, &format!("{ITEM} REVOKE DELETE ON item FROM {role}"), &[&scenario]);
    server.test(&place, server.database.url(), &[]).done();
}

#[test]
fn an_interrupted_run_is_removed_and_a_running_one_is_not() {
    let server = Server::start();
    let clean = server.inventory();
    let count = |sql: &str| flow::number(&server.runtime, &server.client, sql);
    let stalls =
        project(CONFIG, ITEM, &[&step("send", "sql embedded INSERT INTO item SELECT 1 FROM pg_sleep(3000)", "")]);
    let start = |sleepers: i64| {
        let process = stalls.spawn(&["test", "--database", server.database.url()]);
        let sql = "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event = 'PgSleep'";
        until("the handler's statement runs", PATIENCE, || (count(sql) == sleepers).then_some(()));
        process
    };
    let (mut interrupted, killed) = (start(1), start(2));
    let schemas = "SELECT count(*) FROM pg_namespace WHERE nspname LIKE 'sprag_test%'";
    assert_eq!(count(schemas), 2);
    interrupted.signal(libc::SIGINT).unwrap();
    assert_eq!((interrupted.wait(PATIENCE).code(), count(schemas)), (Some(130), 1));

    killed.kill();
    let holders =
        "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'sprag'";
    until("the server notices the lost connection", PATIENCE, || (count(holders) == 0).then_some(()));
    let next = project(CONFIG, ITEM, &[&step("send", "set k v", "")]);
    next.sprag(&["test", "--no-faults", "--database", server.database.url()]).done();
    assert_eq!(server.inventory(), clean);
}

#[test]
fn a_request_after_a_write_fails_its_scenario_and_names_the_remedy() {
    let scenario = |script: &str| "[[http]]\nurl = '*'\n".to_owned() + &step("send", script, "");
    let (write, request) = ("sql embedded DELETE FROM item", "http POST https://api.invalid/");
    let late = scenario(&format!("{write}\n{request}"));
    let early = scenario(&format!("sql embedded SELECT * FROM item\n{request}\n{write}"));
    let on_server = CONFIG.replace("sql:embedded", "sql:main").replace("queries =", "store = 'main'\nqueries =")
        + "[store.main]\nkind = 'postgres'\nurl = 'env:UNSET'\nsql_role = 'handlers'";
    let test = |config: &str, scenario: &str| {
        project(config, "CREATE TABLE item (n bigint)", &[scenario]).sprag(&["test", "--no-faults"])
    };
    test(CONFIG, &early).done();
    for ended in [test(CONFIG, &late), test(&on_server, &late.replace("embedded", "main"))] {
        assert_fails(&ended, "script sends an HTTP request after a SQL write when it handles Write");
        assert_fails(&ended, "[handler.script] allow_requests_after_writes = true");
    }
}

#[test]
fn a_host_names_an_allowed_request_after_a_write_as_the_cause_of_a_timeout() {
    let gate = Gate::closed();
    let config = CONFIG
        .replace("http:api.invalid", &format!("http:{}", gate.free_url().split('/').nth(2).expect("an address")))
        .replace("limits.time", "allow_requests_after_writes = true\nlimits.time")
        + "console = '127.0.0.1:0'\n[embedded]\nlisten = 'off'\nadministration = 'off'";
    let place = project(&config, "CREATE TABLE item (n bigint)", &[]);
    let host = place.dev();
    let send = |session: &str, url: String| {
        let script = format!("sql embedded DELETE FROM item\nhttp POST {url}");
        place
            .sprag(&["send", "shop", "--type", "Write", "--session", session, "--id", session, "--body", &script])
            .done();
    };
    send("slow", gate.held_url());
    gate.wait_for_request();
    // The engine accepts this message only after the first run's transaction has exceeded its time.
    send("next", gate.held_url());
    gate.open();
    let has_ended = |event: &serde_json::Value| event["outcome"] == "failed" || event["outcome"] == "completed";
    until("both runs end", PATIENCE, || {
        (host.items("/api/events").iter().filter(|it| has_ended(it)).count() == 2).then_some(())
    });
    let event = host.outcome("slow", "failed").to_string();
    assert!(event.contains("the run sent an HTTP request after a SQL write"), "{event}");
}
