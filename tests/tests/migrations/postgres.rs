//! Search paths, locks and files without a transaction, on PostgreSQL.

use std::{fs, process::Command, time::Duration};

use sprag_core::sql::{Mode, Statement, Value};
use sprag_postgres::{Options, PostgresStore};
use sprag_store::{Outbox as _, Records as _};
use sprag_testkit::databases::{Client, Database, fresh_database, until_blocking};
use sprag_tests::host::{Ended, PATIENCE, Place, until};
use tokio::runtime::Runtime;

use super::{assert_rejected, notations, on_server, write};

struct Fixture {
    place: Place,
    role: String,
    client: Client,
    database: Database,
    runtime: Runtime,
}

impl Fixture {
    fn new() -> Self {
        let runtime = Runtime::new().expect("a runtime");
        let database = runtime.block_on(fresh_database());
        let (place, role) = on_server(&runtime, "postgres", database.url(), &database);
        Self { place, role, client: runtime.block_on(database.client()), database, runtime }
    }

    /// With the table `item` in `public`.
    fn with_table() -> Self {
        let fixture = Self::new();
        write(&fixture.place, "1_create.sql", "CREATE TABLE item (n int)");
        fixture.migrate().done();
        fixture
    }

    fn migrate(&self) -> Ended {
        self.place.sprag(&["migrate"])
    }

    #[track_caller]
    fn assert_fails(&self, expected: &str) {
        let ended = self.migrate();
        assert!(ended.code == Some(1) && ended.stderr.contains(expected), "{ended:?}");
    }

    #[track_caller]
    fn execute(&self, sql: &str) {
        self.runtime.block_on(self.client.batch_execute(sql)).expect("the statement runs");
    }

    #[track_caller]
    fn count(&self, source: &str) -> i64 {
        let row = self.runtime.block_on(self.client.query_one(&format!("SELECT count(*) FROM {source}"), &[]));
        row.expect("the query runs").get(0)
    }

    #[track_caller]
    fn count_as_handler(&self, table: &str) -> Value {
        self.runtime.block_on(async {
            let options = Options { sql_role: Some(self.role.clone()), ..Options::new(self.database.url()) };
            let store = PostgresStore::open(options).await.expect("the store opens");
            let sql = store.sql().expect("the store has SQL");
            let (text, time) = (format!("SELECT count(*) FROM {table}"), PATIENCE);
            let statement = Statement {
                text,
                parameters: vec![],
                mode: Mode::Untyped,
                max_rows: 1,
                max_bytes: 99,
                time,
                run_time: time,
                in_savepoint: false,
                finds_indirect_writes: false,
            };
            let id = sql.begin(&"q".into()).await.expect("a transaction begins");
            let rows = sql.statement(id, statement).await;
            sql.roll_back(id);
            rows.expect("the handler can read the table").rows.remove(0).remove(0)
        })
    }
}

#[test]
fn each_file_runs_once_whatever_the_search_path_does() {
    let fixture = Fixture::new();
    let (place, database) = (&fixture.place, fixture.database.name());
    write(place, "1_create.sql", "CREATE TABLE item (n int); INSERT INTO item VALUES (1)");
    write(place, "2_schema.sql", "CREATE SCHEMA AUTHORIZATION CURRENT_USER; SET search_path = ''");
    write(place, "3_own_schema.sql", "CREATE TABLE report AS TABLE item");
    assert_eq!(fixture.migrate().done().stdout.matches("applied").count(), 3);
    assert_eq!(fixture.count("pg_tables WHERE tablename = 'report' AND schemaname = current_user"), 1);
    assert_eq!(["item", "report"].map(|table| fixture.count_as_handler(table)), [1, 1].map(Value::Integer));
    assert_rejected(place, "4_twin.sql", "CREATE TABLE item (n int)", "but public.item in a handler");

    let sql = format!("CREATE SCHEMA app; ALTER DATABASE {database} SET search_path = app");
    assert_rejected(place, "4_path.sql", &sql, "hosts would not find Sprag's tables");
    write(place, "4_path.sql", &format!("{sql}, \"$user\""));
    write(place, "5_fill.sql", "INSERT INTO public.item VALUES (2)");
    assert_eq!(fixture.migrate().done().stdout.matches("applied").count(), 2);
    assert!(fixture.migrate().done().stdout.contains("up to date"));
    assert_eq!(fixture.count("pg_tables WHERE tablename = 'sprag_migration'"), 1);

    // Version 0.3 wrote no comment, so its history may be another application's.
    fixture.execute("COMMENT ON TABLE public.sprag_migration IS NULL");
    fixture.assert_fails("public.sprag_migration records 1_create, but is not on the search path");
    assert_eq!(fixture.count("public.item"), 2);
}

#[test]
fn sprags_own_tables_are_upgraded_where_they_are() {
    let fixture = Fixture::new();
    fixture.execute(concat!(
        include_str!("../../../host/storage/postgres/src/schema_v1.sql"),
        "CREATE TABLE sprag_schema (one boolean PRIMARY KEY DEFAULT true CHECK (one), version integer NOT NULL); \
         INSERT INTO sprag_schema (version) VALUES (1); CREATE SCHEMA AUTHORIZATION CURRENT_USER"
    ));
    fixture.runtime.block_on(PostgresStore::migrate_schema(Options::new(fixture.database.url()))).unwrap();
    assert_eq!(fixture.count("pg_tables WHERE starts_with(tablename, 'sprag_') AND schemaname <> 'public'"), 0);
}

#[test]
fn two_histories_on_the_path_are_refused_until_they_are_merged() {
    let fixture = Fixture::with_table();
    write(&fixture.place, "2_schema.sql", "CREATE SCHEMA AUTHORIZATION CURRENT_USER");
    fixture.migrate().done();
    // The state in which version 0.3 left these two files.
    fixture.execute(
        "CREATE TABLE item (n int); CREATE TABLE sprag_migration (LIKE public.sprag_migration INCLUDING ALL); \
         INSERT INTO sprag_migration SELECT * FROM public.sprag_migration WHERE name = '1_create'",
    );
    let advice = fixture.migrate().stderr;
    let merge = advice.split_once("merge them: ").and_then(|(_, rest)| rest.split_once("NOTHING")).expect(&advice).0;
    fixture.execute(&format!("{merge}NOTHING"));
    assert_rejected(&fixture.place, "3_fill.sql", "INSERT INTO item VALUES (1)", "but public.item in a handler");
    write(&fixture.place, "3_fill.sql", "INSERT INTO public.item VALUES (1)");
    fixture.migrate().done();
    assert_eq!(fixture.count_as_handler("item"), Value::Integer(1));
}

#[test]
fn each_schema_that_a_url_names_has_its_own_history() {
    let fixture = Fixture::new();
    fixture.execute("CREATE SCHEMA north; CREATE SCHEMA south");
    write(&fixture.place, "1_create.sql", "CREATE TABLE item (n int)");
    let (file, url) = (fixture.place.path().join("url"), fixture.database.url());
    for schema in ["north", "south"] {
        let separator = if url.contains('?') { '&' } else { '?' };
        fs::write(&file, format!("{url}{separator}options=-csearch_path%3D{schema}")).unwrap();
        fixture.migrate().done();
    }
    fs::write(&file, url).unwrap();
    fixture.assert_fails("(LIKE north.sprag_migration INCLUDING ALL)");
    fixture.execute("CREATE TABLE public.sprag_migration (LIKE north.sprag_migration INCLUDING ALL)");
    fixture.migrate().done();
    assert_eq!(fixture.count("pg_tables WHERE tablename = 'item'"), 3);
}

#[test]
fn a_migration_gives_way_names_its_blocker_and_retries() {
    let fixture = Fixture::with_table();
    write(&fixture.place, "2_column.sql", "INSERT INTO item VALUES (1); ALTER TABLE item ADD name text");
    fixture.execute("SET application_name = 'nightly report'; BEGIN; TABLE item");
    let ended = fixture.place.sprag(&["migrate", "--lock-wait", "1ms"]);
    assert!(ended.code == Some(75) && ended.stderr.contains("2_column.sql needs a lock"), "{ended:?}");

    let mut process = fixture.place.spawn(&["migrate", "--lock-wait", "1h"]);
    until("the blocker is named", PATIENCE, || process.log().contains("application nightly report").then_some(()));
    fixture.execute("COMMIT");
    assert!(process.wait(PATIENCE).success(), "{}", process.log());
    assert_eq!(fixture.count("item WHERE name IS NULL"), 1);
}

#[test]
fn a_running_migration_stops_neither_the_outbox_nor_check() {
    let fixture = Fixture::with_table();
    write(&fixture.place, "2_slow.sql", "SET lock_timeout = 0; SELECT pg_advisory_xact_lock(7)");
    fixture.execute("SELECT pg_advisory_lock(7)");
    let mut process = fixture.place.spawn(&["migrate"]);
    fixture.runtime.block_on(until_blocking(&fixture.client));
    fixture.runtime.block_on(async {
        let store = PostgresStore::open(Options::new(fixture.database.url())).await.unwrap();
        store.outbox_claim(&["q".into()], sprag_store::Try::First, 1, Duration::from_secs(1)).await.unwrap();
    });
    assert!(fixture.place.sprag(&["check"]).done().stderr.contains("migration 2_slow is pending"));
    fixture.execute("SELECT pg_advisory_unlock(7)");
    assert!(process.wait(PATIENCE).success(), "{}", process.log());
}

#[test]
fn every_notation_for_leaving_the_transaction_builds_an_index_concurrently() {
    let fixture = Fixture::with_table();
    let (place, index) = (&fixture.place, "CREATE INDEX CONCURRENTLY ON item (n);");
    assert_rejected(place, "2_plain.sql", index, "-- no-transaction");
    let headers = [
        "-- no-transaction",
        "-- +goose NO TRANSACTION\n-- +goose Up",
        "-- migrate:up transaction:false",
        "-- +migrate Up notransaction",
    ];
    for (number, header) in (2..).zip(headers) {
        write(place, &format!("{number}_index.sql"), &format!("{header}\nSELECT ';';\n{index}"));
    }
    write(place, "V6__flyway.sql", index);
    write(place, "V6__flyway.sql.conf", "executeInTransaction=false");
    write(place, "7_diesel/up.sql", index);
    write(place, "7_diesel/metadata.toml", "run_in_transaction = false\n");
    // A process that waits for its turn must not hold up the other one's index.
    for mut process in [place.spawn(&["migrate"]), place.spawn(&["migrate"])] {
        assert!(process.wait(PATIENCE).success(), "{}", process.log());
    }
    assert_eq!(fixture.count("pg_index WHERE indrelid = 'item'::regclass AND indisvalid"), 6);
}

#[test]
fn a_file_without_a_transaction_resumes_after_its_completed_statements() {
    let fixture = Fixture::new();
    let sql = "-- no-transaction\nCREATE SCHEMA app;\nSET search_path = app;\nBEGIN;\nCREATE TABLE item (n int);\n\
        INSERT INTO item VALUES (1), (1);\nCOMMIT;\nCREATE UNIQUE INDEX CONCURRENTLY IF NOT EXISTS by_n ON item (n);";
    write(&fixture.place, "1_index.sql", sql);
    fixture.assert_fails("1_index.sql:8: could not create unique index \"by_n\"; an invalid index remains");
    fixture.execute("DELETE FROM app.item");
    fixture.assert_fails("DROP INDEX CONCURRENTLY app.by_n");
    write(&fixture.place, "1_index.sql", &sql.replace("(1), (1)", "(1)"));
    fixture.assert_fails("already ran without a transaction");

    let cleanup = "DROP INDEX CONCURRENTLY IF EXISTS by_n;\nCREATE UNIQUE";
    write(&fixture.place, "1_index.sql", &sql.replace("CREATE UNIQUE", cleanup));
    fixture.execute("INSERT INTO app.item VALUES (2), (2)");
    fixture.assert_fails("could not create unique index");
    fixture.execute("DELETE FROM app.item");
    fixture.migrate().done();
    assert_eq!(fixture.count("pg_index WHERE indrelid = 'app.item'::regclass AND indisvalid"), 1);
    assert_eq!(fixture.count_as_handler("app.item"), Value::Integer(0));
    assert!(fixture.migrate().done().stdout.contains("up to date"));
}

#[test]
fn pending_migrations_are_reported_without_making_the_host_unready() {
    let fixture = Fixture::new();
    write(&fixture.place, "1_create.sql", "CREATE TABLE item (n int)");
    let warnings = fixture.place.sprag(&["check"]).done().stderr;
    assert!(warnings.contains("store main: migration 1_create is pending"), "{warnings}");
    assert!(warnings.contains("[store.main]: Sprag's tables are missing; the host will create them"), "{warnings}");
    assert_eq!(fixture.count("pg_tables WHERE schemaname = 'public'"), 0);

    let host = fixture.place.run();
    assert_eq!(super::health(&host)["reason"], "migration 1_create is pending; run `sprag migrate`");
    fixture.migrate().done();
    until("the check passes", PATIENCE, || (super::health(&host)["ok"] == true).then_some(()));
    assert_eq!(host.stop(), Some(0));
}

mod variants {
    use super::*;

    #[test]
    fn down_sections_and_the_output_of_pg_dump_are_understood() {
        let source = Fixture::with_table();
        let rows = notations::write_sections(&source.place);
        let function = "CREATE FUNCTION one() RETURNS text LANGUAGE plpgsql AS $f$ BEGIN\n-- Down\nRETURN E'\\';'; END $f$;\n\
            CREATE FUNCTION two() RETURNS int LANGUAGE sql BEGIN ATOMIC SELECT CASE WHEN true THEN 2 END; END;";
        write(&source.place, "50_functions.sql", function);
        source.migrate().done();
        assert_eq!(source.count("item"), rows);

        let dump = |option: &str| {
            let url = source.database.url();
            let output = Command::new("pg_dump").args([option, "--no-acl", "-T", "sprag_*", url]).output().unwrap();
            assert!(output.status.success(), "{output:?}");
            String::from_utf8(output.stdout).unwrap()
        };
        let target = Fixture::new();
        assert_rejected(&target.place, "1_dump.sql", &dump("--no-owner"), "run pg_dump with --inserts");
        assert_rejected(&target.place, "1_dump.sql", "\\connect shop\nSELECT 1;", "\\connect is a psql command");
        write(&target.place, "1_dump.sql", &dump("--inserts"));
        write(&target.place, "2_fill.sql", "INSERT INTO item VALUES (two())");
        target.migrate().done();
        assert_eq!(target.count_as_handler("item"), Value::Integer(rows + 1));
    }
}
