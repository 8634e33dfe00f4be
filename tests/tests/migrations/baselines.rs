//! The first migration of a database whose tables another tool has created.

#![allow(clippy::unwrap_used, reason = "a failing helper fails its test")]

use std::fs;

use sprag_migrations::{Dialect, History, baseline_rows, load};
use sprag_testkit::databases::{fresh_database, tds::Fake};
use sprag_tests::host::Place;
use tokio::runtime::Runtime;

use super::{on_server, project, write};

/// The database has `table` with the amount 1200, because another tool has applied the first two files.
fn check_baseline(place: &Place, table: &str, amount: &dyn Fn() -> i64) {
    write(place, "V1__prices.sql", &format!("CREATE TABLE {table} (amount bigint)"));
    write(place, "V2__cents.sql", &format!("UPDATE {table} SET amount = amount * 100"));
    write(place, "V3__fee.sql", &format!("UPDATE {table} SET amount = amount + 1"));
    for (command, text) in [
        ("migrate", "--baseline none"),
        ("migrate --dry-run", "--baseline VERSION"),
        ("dev .", "sprag migrate --baseline"),
        ("migrate --baseline 7", "not the version of a migration"),
    ] {
        let refused = place.sprag(&Vec::from_iter(command.split(' ')));
        assert!(refused.code == Some(1) && refused.stderr.contains(text), "{command}: {refused:?}");
    }
    let listed = place.sprag(&["migrate", "--dry-run", "--baseline", "2"]).done().stdout;
    assert_eq!((listed.matches("skipped").count(), listed.matches("pending").count(), amount()), (2, 1, 1200));

    for command in [&["migrate", "--baseline", "2"][..], &["migrate", "--baseline", "2"], &["migrate"]] {
        place.sprag(command).done();
        assert_eq!(amount(), 1201);
    }
    write(place, "V4__double.sql", &format!("UPDATE {table} SET amount = amount * 2"));
    let late = place.sprag(&["migrate", "--baseline", "4"]);
    assert!(late.code == Some(1) && late.stderr.contains("only to the first migration"), "{late:?}");
    assert_eq!(amount(), 1201);
}

#[test]
fn the_embedded_engine_needs_a_baseline() {
    let place = project("kind = 'embedded'");
    assert_eq!(place.run().stop(), Some(0));
    let connect = || rusqlite::Connection::open(place.database()).unwrap();
    connect().execute_batch("CREATE TABLE price (amount bigint); INSERT INTO price VALUES (1200)").unwrap();
    check_baseline(&place, "price", &|| connect().query_row("SELECT amount FROM price", [], |row| row.get(0)).unwrap());
}

#[test]
fn postgresql_needs_a_baseline_for_tables_in_any_schema() {
    let runtime = Runtime::new().unwrap();
    let database = runtime.block_on(fresh_database());
    let (place, _) = on_server(&runtime, "postgres", database.url(), &database);
    let client = runtime.block_on(database.client());
    runtime.block_on(client.batch_execute(SHOP)).unwrap();
    check_baseline(&place, "shop.price", &|| runtime.block_on(client.query_one(AMOUNT, &[])).unwrap().get(0));
}

const SHOP: &str = "CREATE SCHEMA shop; CREATE TABLE shop.price (amount bigint); INSERT INTO shop.price VALUES (1200)";
const AMOUNT: &str = "SELECT amount FROM shop.price";

#[test]
fn the_fake_sql_server_needs_a_baseline() {
    let runtime = Runtime::new().unwrap();
    let fake = runtime.block_on(Fake::start());
    let (place, _) = on_server(&runtime, "sqlserver", &fake.url(), fake.database());
    let client = runtime.block_on(fake.database().client());
    runtime.block_on(client.batch_execute(SHOP)).unwrap();
    check_baseline(&place, "[shop].[price]", &|| runtime.block_on(client.query_one(AMOUNT, &[])).unwrap().get(0));
}

#[test]
fn a_baseline_cannot_skip_the_files_of_an_empty_database() {
    let place = project("kind = 'embedded'");
    write(&place, "1_prices.sql", "CREATE TABLE price (amount bigint)");
    let refused = place.sprag(&["migrate", "--baseline", "1"]);
    assert!(refused.code == Some(1) && refused.stderr.contains("has no tables"), "{refused:?}");
    assert!(place.sprag(&["migrate"]).done().stdout.contains("applied"));
}

#[test]
fn a_baseline_covers_the_versioned_files_up_to_the_named_one() {
    let flyway = ["V1__a.sql", "V1_2__b.sql", "V1.10__c.sql", "V2__d.sql", "R__view.sql"];
    let diesel = ["2026-01-05-120000_a/up.sql", "2026-02-05-120000_b/up.sql"];
    let table: [(&[&str], &str, Option<usize>); 12] = [
        (&flyway, "1", Some(1)),
        (&flyway, "1.2", Some(2)),
        (&flyway, "V1_10", Some(3)),
        (&flyway, "002", Some(4)),
        (&flyway, "V2__d", Some(4)),
        (&flyway, "3", None),
        (&flyway, "2x", None),
        (&flyway, "", None),
        (&flyway, "R__view", None),
        (&diesel, "2026-01-05-120000", Some(1)),
        (&diesel, "20260205120000", Some(2)),
        (&diesel, "2026", None),
    ];
    for (files, text, expected) in table {
        let directory = tempfile::tempdir().unwrap();
        for file in files.iter().map(|file| directory.path().join(file)) {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(file, "SELECT 1").unwrap();
        }
        let migrations = load(directory.path(), Dialect::Postgres, &[]).unwrap().migrations;
        let rows = baseline_rows(&migrations, &History::new(), &["price".into()], Some(&text.parse().unwrap()));
        assert_eq!(rows.ok().map(|rows| rows.len()), expected, "{text}");
    }
}
