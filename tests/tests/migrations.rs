//! `sprag migrate` on the embedded engine, PostgreSQL and the fake SQL Server. Tables are read with other clients.

mod baselines;
mod notations;
mod postgres;

use std::{fs, thread};

use serde_json::{Value, json};
use sprag_migrations::Dialect;
use sprag_testkit::databases::{Database, fresh_database, tds::Fake};
use sprag_tests::host::{Host, PATIENCE, Place, until};
use tokio::runtime::Runtime;

fn project(store: &str) -> Place {
    let config = format!(
        "[host]\nconsole = '127.0.0.1:0'\nmigrations = 'migrations'\n[store.main]\n{store}\n[[queue]]\nname = 'q'\n\
         requires_session = false\n\
         [[endpoint]]\nname = 'q'\nsource = {{ queue = 'q' }}\nstore = 'main'\ninbox = {{ mode = 'transaction' }}"
    );
    let place = Place::new(&config, &[("test-noop", "noop")]);
    fs::create_dir(place.path().join("migrations")).expect("a directory");
    place
}

fn on_server(runtime: &Runtime, kind: &str, url: &str, database: &Database) -> (Place, String) {
    let role = runtime.block_on(database.role());
    let place = project(&format!("kind = '{kind}'\nurl = 'file:url'\nsql_role = '{role}'"));
    fs::write(place.path().join("url"), url).expect("a file");
    (place, role)
}

fn write(place: &Place, name: &str, sql: &str) {
    let file = place.path().join("migrations").join(name);
    fs::create_dir_all(file.parent().expect("a directory")).expect("a directory");
    fs::write(file, sql).expect("a file");
}

/// The check of the store's migrations in `/readyz`, which must answer 200.
fn health(host: &Host) -> Value {
    let health = host.get("/readyz");
    let mut checks = health["checks"].as_array().expect("a list").iter();
    checks.find(|check| check["name"] == "migrations main").expect("the check exists").clone()
}

#[track_caller]
fn assert_rejected(place: &Place, name: &str, sql: &str, expected: &str) {
    write(place, name, sql);
    let ended = place.sprag(&["migrate"]);
    let first = name.split('/').next().unwrap_or(name);
    assert!(ended.code == Some(1) && ended.stderr.contains(first) && ended.stderr.contains(expected), "{ended:?}");
    fs::remove_file(place.path().join("migrations").join(name)).expect("a file");
}

/// The rules of every store. `count` gives the number of rows in `table`.
fn check_rules(place: &Place, table: &str, separator: &str, processes: usize, count: &dyn Fn() -> i64) {
    let insert = format!("INSERT INTO {table} (n) VALUES (1){separator}");
    write(place, "2_create.sql", &format!("CREATE TABLE {table} (n bigint NOT NULL)"));
    write(place, "10_fill.sql", &insert);
    assert!(place.sprag(&["migrate", "--dry-run"]).done().stdout.contains("pending       ./migrations/10_fill.sql"));
    let output: String = thread::scope(|scope| {
        let racing: Vec<_> = (0..processes).map(|_| scope.spawn(|| place.sprag(&["migrate"]).done().stdout)).collect();
        racing.into_iter().map(|process| process.join().expect("it succeeds")).collect()
    });
    assert_eq!((output.matches("10_fill.sql").count(), count()), (1, 1), "{output}");

    assert_rejected(place, "11_bad.sql", &format!("{insert}NONSENSE"), "changed nothing");
    assert_rejected(place, "11_commit.sql", &format!("{insert}COMMIT{separator}"), "transaction");
    assert_rejected(place, "5_late.sql", &insert, "numbered before 10_fill");
    assert_rejected(place, "10_fill.sql", &insert.replace('1', "2"), "was changed");
    assert!(place.sprag(&["migrate"]).stderr.contains("10_fill was applied, but its file is missing"));
    assert_eq!(count(), 1);

    write(place, "10_fill.sql", &format!("\u{feff}{}", insert.replace('\n', "\r\n")));
    write(place, "11_more.sql", &insert);
    place.sprag(&["migrate"]).done();
    assert_eq!(count(), 2);
}

fn count_embedded(place: &Place, table: &str) -> i64 {
    let connection = rusqlite::Connection::open(place.database()).expect("the engine's file");
    connection.query_row(&format!("SELECT count(*) FROM {table}"), [], |row| row.get(0)).expect("the table")
}

#[test]
fn the_embedded_engine_applies_each_file_once_or_not_at_all() {
    let place = project("kind = 'embedded'");
    check_rules(&place, "item", ";\n", 1, &|| count_embedded(&place, "item"));
    for (name, sql, expected) in [
        ("12_a.sql", "SELECT 'ü';\n\nSELEC 1;\nSELECT 2;", "12_a.sql:3"),
        ("12_a.sql", "DROP TABLE message", "restrictions"),
        ("12_a.sql", "ALTER TABLE item ADD m int DEFAULT 0 CHECK (m > 0)", "CHECK constraint"),
        ("12_a.sql", "CREATE TABLE a (n int PRIMARY KEY, m REFERENCES a); INSERT INTO a VALUES (1, 2)", "foreign key"),
        ("12_a.sql", "-- later", "no statements"),
        ("12_a.sql", "SELECT 1;\n-- migrate:down\nDROP TABLE item", "down section"),
        ("12_a.pg.sql", "SELECT 1", "unknown dialect"),
        ("11_twin.sql", "SELECT 1", "same number"),
        ("tables.sql", "SELECT 1", "start with a number"),
    ] {
        assert_rejected(&place, name, sql, expected);
    }
    write(&place, "12_a.sql", "NONSENSE");
    let sql = "ALTER TABLE item ADD m int NOT NULL DEFAULT 1 CHECK (m > 0); ALTER TABLE item DROP n; \
        CREATE TABLE a (id integer PRIMARY KEY AUTOINCREMENT); ALTER TABLE item RENAME TO article; DROP TABLE a";
    write(&place, "12_a.sqlite.sql", sql);
    place.sprag(&["migrate"]).done();
    assert_eq!(count_embedded(&place, "article"), 2);
}

#[test]
fn dev_migrates_at_start_and_on_save() {
    let place = project("kind = 'embedded'");
    fs::create_dir(place.path().join("migrations/main")).unwrap();
    write(&place, "1_other_stores.sql", "NONSENSE");
    write(&place, "main/1_create.sql", "CREATE TABLE item (n int)");
    let host = place.dev();
    assert_eq!(count_embedded(&place, "item"), 0);
    write(&place, "main/2_fill.sql", "INSERT INTO item VALUES (1)");
    until("the saved file is applied", PATIENCE, || (count_embedded(&place, "item") == 1).then_some(()));
    let refused = place.sprag(&["migrate"]);
    assert!(refused.code == Some(73) && refused.stderr.contains("stop the host"), "{refused:?}");
    assert_eq!(host.stop(), Some(0));
}

#[test]
fn dev_migrates_a_server_only_at_start() {
    let runtime = Runtime::new().unwrap();
    let database = runtime.block_on(fresh_database());
    let (place, _) = on_server(&runtime, "postgres", database.url(), &database);
    write(&place, "1_create.sql", "CREATE TABLE item (n int)");
    let host = place.dev();
    write(&place, "2_fill.sql", "INSERT INTO item VALUES (1)");
    until("the saved file is reported", PATIENCE, || host.log().contains("to apply pending migrations").then_some(()));
    let client = runtime.block_on(database.client());
    assert!(runtime.block_on(client.query("TABLE item", &[])).unwrap().is_empty());
    assert_eq!(host.stop(), Some(0));
}

#[test]
fn postgresql_applies_each_file_once_and_grants_only_new_tables() {
    let runtime = Runtime::new().unwrap();
    let database = runtime.block_on(fresh_database());
    let (place, role) = on_server(&runtime, "postgres", database.url(), &database);
    let client = runtime.block_on(database.client());
    let execute = |sql: &str| runtime.block_on(client.batch_execute(sql));
    execute(&format!("CREATE TABLE payroll (n int); SET ROLE {role}")).unwrap();
    write(&place, "1_nothing.sql", "/* empty */");
    place.sprag(&["migrate", "--baseline", "none"]).done();
    let count = || runtime.block_on(client.query_one("SELECT count(*) FROM item", &[])).unwrap().get(0);
    check_rules(&place, "item", ";\n", 3, &count);
    assert_rejected(&place, "12_a.sql", "SELECT 'ü';\n\nSELEC 1;\nSELECT 2;", "12_a.sql:3");

    assert_eq!(place.run().stop(), Some(0));
    assert_rejected(&place, "12_a.sql", &format!("GRANT ALL ON ALL TABLES IN SCHEMA public TO {role}"), "sprag_inbox");
    let sql = "SELECT * FROM payroll; SET search_path = ''; CREATE SCHEMA shop; \
        CREATE FUNCTION shop.one() RETURNS int LANGUAGE plpgsql AS $$ BEGIN RETURN 1; END $$; \
        CREATE TABLE shop.\"Order\" (id serial, n int DEFAULT shop.one()); \
        CREATE VIEW shop.orders AS TABLE shop.\"Order\" -- the end";
    write(&place, "12_a.postgres.sql", sql);
    place.sprag(&["migrate"]).done();
    execute("INSERT INTO shop.\"Order\" DEFAULT VALUES; TABLE shop.orders").unwrap();
    for sql in ["TABLE payroll", "TABLE sprag_migration", "DROP TABLE item"] {
        assert_eq!(execute(sql).unwrap_err().code().map(|state| state.code()), Some("42501"), "{sql}");
    }
}

#[test]
fn the_fake_sql_server_applies_each_file_once_or_not_at_all() {
    let runtime = Runtime::new().unwrap();
    let fake = runtime.block_on(Fake::start());
    let (place, _) = on_server(&runtime, "sqlserver", &fake.url(), fake.database());
    let client = runtime.block_on(fake.database().client());
    let count = || runtime.block_on(client.query_one("SELECT count(*) FROM shop.item", &[])).unwrap().get(0);
    write(&place, "1_schema.sql", "CREATE SCHEMA [shop]");
    check_rules(&place, "[shop].[item]", "\nGO\n", 3, &count);
}

#[test]
fn splits_at_go_and_rejects_transaction_statements() {
    let directory = tempfile::tempdir().unwrap();
    let batches = |sql: &str| {
        fs::write(directory.path().join("1.sql"), sql).unwrap();
        let loaded = sprag_migrations::load(directory.path(), Dialect::SqlServer, &[]).unwrap();
        let script = loaded.migrations[0].script().map_err(|error| error.to_string())?;
        Ok::<Vec<_>, String>(script.steps.iter().map(|step| (step.line, step.sql.clone())).collect())
    };
    let first = "SELECT 'it''s\nGO\n', [a]]commit] /* /* */\nGO\nCOMMIT */ -- ROLLBACK\n, 1";
    let second = "-- Checks a.\nCREATE OR ALTER TRIGGER t ON a AFTER INSERT AS\n-- Rollback\nROLLBACK\n-- The end.";
    let script = format!("{first}\n go -- next\n{second}\nGO\n-- end\n");
    let found = batches(&script).unwrap();
    assert_eq!(
        found.iter().map(|(line, sql)| (*line, sql.trim())).collect::<Vec<_>>(),
        [(1, first), (7, &*format!("-- next\n{second}"))]
    );
    assert!(batches("SELECT 1\nGO\nDROP TRIGGER t;commit").unwrap_err().contains("1.sql:3: remove the transaction"));
    assert!(batches("BEGIN TRAN").unwrap_err().contains("1.sql:1: remove the transaction"));
}

#[test]
fn the_embedded_engine_reports_pending_migrations_while_it_runs() {
    let place = project("kind = 'embedded'");
    write(&place, "1_create.sql", "CREATE TABLE item (n int)");
    place.sprag(&["migrate"]).done();
    write(&place, "2_fill.sql", "INSERT INTO item VALUES (1)");
    let host = place.run();
    assert_eq!(health(&host)["reason"], "migration 2_fill is pending; run `sprag migrate`");
    assert!(place.sprag(&["check"]).done().stderr.contains("migration 2_fill is pending"));
    assert_eq!(host.stop(), Some(0));
}

#[test]
fn a_statement_that_ends_its_transaction_is_not_a_timeout() {
    let config = "[host]\nconsole = '127.0.0.1:0'\nmigrations = 'migrations'\n[[queue]]\nname = 'q'\n\
                  requires_session = false\n[[endpoint]]\n\
        name = 'q'\nsource = { queue = 'q' }\ninbox = { mode = 'transaction' }\n[handler.sql]\ngrant = ['sql:embedded']\n\
        limits = { time = '60s', sql_time = '30s' }";
    let place = Place::new(config, &[("test-sql", "sql")]);
    write(&place, "1_create.sql", "CREATE TABLE item (n int NOT NULL)");
    let host = place.dev();
    host.send("q", &[json!({ "id": "m", "type": "t", "body": "INSERT OR ROLLBACK INTO item VALUES (NULL)" })]);
    let event = host.outcome("m", "dead-lettered").to_string();
    assert!(event.contains("\"sql-aborted\"") && event.contains("NOT NULL"), "{event}");
    assert_eq!(host.stop(), Some(0));
}

mod variants {
    use super::*;

    #[test]
    fn the_fake_sql_server_gives_way_resumes_and_understands_other_tools() {
        let runtime = Runtime::new().unwrap();
        let fake = runtime.block_on(Fake::start());
        let (place, role) = on_server(&runtime, "sqlserver", &fake.url(), fake.database());
        let client = runtime.block_on(fake.database().client());
        let execute = |sql: &str| runtime.block_on(client.batch_execute(sql)).unwrap();
        let count =
            || runtime.block_on(client.query_one("SELECT count(*) FROM shop.item", &[])).unwrap().get::<_, i64>(0);
        let insert = "INSERT INTO [shop].[item] (n) VALUES (1)";
        write(
            &place,
            "1_create.sql",
            "CREATE SCHEMA [shop]\n go -- next\nCREATE TABLE [shop].[item] (n bigint NOT NULL)",
        );
        write(&place, "2_dbmate.sql", &format!("-- migrate:up\n{insert}\n-- migrate:down\nDELETE FROM [shop].[item]"));
        let prisma = format!(
            "BEGIN TRY\n\nBEGIN TRAN;\n\n{insert};\n\nCOMMIT TRAN;\n\nEND TRY\nBEGIN CATCH\n\nIF @@TRANCOUNT > 0\nBEGIN\n    \
             ROLLBACK TRAN;\nEND;\nTHROW\n\nEND CATCH\n"
        );
        write(&place, "3_prisma/migration.sql", &prisma);
        let warnings = place.sprag(&["check"]).done().stderr;
        assert!(warnings.contains("3 migrations are pending") && !warnings.contains("sprag.outbox"), "{warnings}");
        place.sprag(&["migrate"]).done();
        assert_eq!(count(), 2);
        assert_rejected(&place, "4_a.sql", &format!("{insert}\n-- Down\nDELETE FROM [shop].[item]"), "down section");

        write(&place, "4_steps.sql", &format!("-- no-transaction\n{insert}\nGO\nNONSENSE"));
        assert!(place.sprag(&["migrate"]).stderr.contains("earlier statements stay applied"));
        write(&place, "4_steps.sql", &format!("-- no-transaction\n{insert}\nGO\n{insert}"));
        place.sprag(&["migrate"]).done();
        assert_eq!(count(), 4);

        write(&place, "5_blocked.sql", insert);
        execute("BEGIN; LOCK TABLE shop.item");
        let mut process = place.spawn(&["migrate", "--lock-wait", "1h"]);
        until("the blocker is named", PATIENCE, || process.log().contains("is held by session").then_some(()));
        execute("COMMIT");
        assert!(process.wait(PATIENCE).success(), "{}", process.log());
        assert_eq!(count(), 5);

        execute(&format!("COMMENT ON ROLE {role} IS 'shop'; CREATE SCHEMA dbo; CREATE TABLE dbo.item (n bigint)"));
        assert_rejected(&place, "6_a.sql", "DELETE FROM item", "dbo.item in a migration, but shop.item in a handler");
    }
}
