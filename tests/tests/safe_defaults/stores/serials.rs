//! A serial never goes back. Where both engines can run a test, PostgreSQL confirms its expected values.

use sprag_tests::host::Place;

use super::{Postgres, call, shop, write};

const ITEM: &str = "CREATE TABLE item (id BIGSERIAL PRIMARY KEY, name TEXT UNIQUE);";
const INSERT: &str = "values INSERT INTO item (name) VALUES (NULL) RETURNING id";
const DELETE: &str = "sql @ DELETE FROM item";

/// `@` stands for the database's name.
fn run(place: &Place, database: &str, commands: &[&str]) -> Vec<String> {
    call(place, &commands.join("\n").replace('@', database))
}

/// Calls `test` with a migrated project and the name of its database, once for each engine.
fn on_both_engines(migration: &str, test: impl Fn(&Place, &str)) {
    let postgres = Postgres::new();
    for database in ["main", "embedded"] {
        let place = shop(migration);
        if database == "main" {
            postgres.serve(&place);
        }
        place.sprag(&["migrate"]).done();
        test(&place, database);
    }
}

/// An embedded engine that has given out the ids 1 and 2, and has no rows.
fn emptied() -> Place {
    let place = shop(ITEM);
    place.sprag(&["migrate"]).done();
    let host = place.run();
    assert_eq!(run(&place, "embedded", &[INSERT, INSERT, DELETE]), ["1", "2"]);
    assert_eq!(host.stop(), Some(0));
    place
}

#[test]
fn neither_a_deletion_nor_a_rollback_nor_a_restart_returns_an_id() {
    on_both_engines(ITEM, |place, database| {
        let host = place.run();
        assert_eq!(run(place, database, &[INSERT, DELETE, INSERT, DELETE]), ["1", "2"], "{database}");
        let fails = format!("{INSERT}\nfail on-purpose");
        let ended = place.sprag(&["call", "shop", "--type", "Write", "--session", "failing", "--body", &fails]);
        assert!(format!("{ended:?}").contains("on-purpose"), "{ended:?}");
        assert_eq!(run(place, database, &[INSERT, DELETE]), ["4"], "{database}");
        host.kill();

        let _host = place.run();
        let savepoint = ["level 0 1 INSERT INTO item (name) VALUES ('undone')", "undo 0", INSERT];
        assert_eq!(run(place, database, &savepoint), ["ok", "ok", "6"], "{database}");
    });
}

#[test]
fn counters_follow_renames_and_end_with_their_table() {
    on_both_engines(ITEM, |place, database| {
        let mut files = 1;
        let mut migrate_and_run = |migration: &str, insert: &str, table: &str| {
            files += 1;
            write(place, &format!("migrations/{files}_change.sql"), migration);
            place.sprag(&["migrate"]).done();
            let host = place.run();
            let ids = run(place, database, &[insert, &format!("sql @ DELETE FROM {table}")]);
            assert_eq!(host.stop(), Some(0));
            ids
        };
        assert_eq!(migrate_and_run("ALTER TABLE item ADD COLUMN n int", INSERT, "item"), ["1"], "{database}");
        let renames = "ALTER TABLE item RENAME TO article; ALTER TABLE article RENAME COLUMN id TO number";
        let insert = "values INSERT INTO article DEFAULT VALUES RETURNING number";
        assert_eq!(migrate_and_run(renames, insert, "article"), ["2"], "{database}");
        assert_eq!(migrate_and_run(ITEM, INSERT, "item"), ["1"], "{database}");
    });
}

/// SQLite's variant of an identity column is an `INTEGER PRIMARY KEY`, and it changes a column by rebuilding the table.
#[test]
fn an_integer_key_keeps_its_counter_when_its_table_is_rebuilt() {
    let place = shop("CREATE TABLE item (id INTEGER PRIMARY KEY, name TEXT); INSERT INTO item VALUES (7, 'seeded');");
    place.sprag(&["migrate"]).done();
    let host = place.run();
    assert_eq!(run(&place, "embedded", &[DELETE, INSERT, DELETE, INSERT, DELETE]), ["8", "9"]);
    assert_eq!(host.stop(), Some(0));

    let rebuild = "CREATE TABLE new_item (id INTEGER PRIMARY KEY, name TEXT DEFAULT ''); \
        INSERT INTO new_item SELECT * FROM item; DROP TABLE item; ALTER TABLE new_item RENAME TO item;";
    write(&place, "migrations/2_rebuild.sql", rebuild);
    place.sprag(&["migrate"]).done();
    let _host = place.run();
    assert_eq!(run(&place, "embedded", &[INSERT]), ["10"]);
}

#[test]
fn the_upgrade_starts_each_counter_at_the_highest_id() {
    let place = shop(ITEM);
    place.sprag(&["migrate"]).done();
    let without_counters = "INSERT INTO item (id) VALUES (4), (5); DELETE FROM sprag_serial; \
        DELETE FROM counter WHERE name = 'upgraded_to'";
    rusqlite::Connection::open(place.database()).unwrap().execute_batch(without_counters).unwrap();
    place.sprag(&["upgrade", "--apply"]).done();
    let _host = place.run();
    assert_eq!(run(&place, "embedded", &[DELETE, INSERT]), ["6"]);
}

#[test]
fn a_backup_keeps_the_counters() {
    let original = emptied();
    let backup = original.path().join("backup.db");
    let backup = backup.to_str().unwrap();
    let _original_host = original.run();
    original.sprag(&["backup", backup]).done();
    let restored = shop(ITEM);
    restored.sprag(&["restore", backup, "--tokens", "drop"]).done();
    let _host = restored.run();
    assert_eq!(run(&restored, "embedded", &[INSERT]), ["3"]);
}

#[test]
fn a_move_to_postgresql_keeps_the_counters() {
    let place = emptied();
    let postgres = Postgres::new();
    postgres.serve(&place);
    place.sprag(&["move"]).done();
    assert_eq!(postgres.number("INSERT INTO item DEFAULT VALUES RETURNING id"), 3);
}

#[test]
fn a_simulated_crash_does_not_change_a_scenario_s_ids() {
    let place = shop(ITEM);
    let step = |id| {
        format!("[[step]]\ncall = {{ type = 'Write', session = 's', body = '{INSERT}' }}\nexpect.reply.body = {id}\n")
    };
    write(&place, "scenarios/ids.toml", &(step(1) + &step(2)));
    let ended = place.sprag(&["test"]).done();
    assert!(ended.stdout.contains("1 passed"), "{ended:?}");
}
