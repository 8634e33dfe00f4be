//! `sprag migrate` on the embedded engine, PostgreSQL and the fake SQL Server. Tables are read with other clients.

use std::{fs, thread};

use sprag_testkit::databases::{Database, fresh_database, tds::Fake};
use sprag_tests::host::{PATIENCE, Place, until};
use tokio::runtime::Runtime;

fn project(store: &str) -> Place {
    let config = format!(
        "[host]\nconsole = '127.0.0.1:0'\nmigrations = 'migrations'\n[store.main]\n{store}\n[[queue]]\nname = 'q'\n\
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
    fs::write(place.path().join("migrations").join(name), sql).expect("a file");
}

#[track_caller]
fn assert_rejected(place: &Place, name: &str, sql: &str, expected: &str) {
    write(place, name, sql);
    let ended = place.sprag(&["migrate"]);
    assert!(ended.code == Some(1) && ended.stderr.contains(name) && ended.stderr.contains(expected), "{ended:?}");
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
