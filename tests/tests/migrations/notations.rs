//! Files as other tools name and write them. The notations come from each tool's documentation or parser.

use std::fs;

use super::{assert_rejected, count_embedded, project, write};

/// Adds one row if only its up section runs. `UP` and `DOWN` stand for the sections' statements.
const UP_AND_DOWN: [&str; 26] = [
    "-- migrate:up\nUP\n-- migrate:down\nDOWN",
    "-- migrate:up\nSELECT 1;\n-- migrate:down\nDOWN\n-- migrate:up\nUP\n-- migrate:down transaction:false\nDOWN",
    "-- +goose Up\n-- +goose StatementBegin\nUP\n-- +goose StatementEnd\n-- +goose Down\n-- up\nDOWN",
    "-- +migrate Up\nUP\n--  +migrate   Down notransaction\nDOWN",
    "-- Up Migration\nUP\n-- Down Migration\nDOWN",
    "--- down migration\nDOWN\n--- up migration\nUP",
    "-- // Add a row\nUP\n-- //@UNDO\nDOWN",
    "# The shop's rows\n# --- !Ups\nUP\n# --- !Downs\nDOWN",
    "UP\n---- create above / drop below ----\nDOWN",
    "--------\n-- Up\n--------\nUP\n--------\n-- Down\n--------\nDOWN",
    "--liquibase formatted sql\n--changeset ann:1\nUP\n--rollback DOWN\n--changeset ann:2\nSELECT 1;\n--rollback empty",
    "UP\n/* liquibase rollback\nDOWN\n*/",
    "SELECT 1;\n-- Download counts\n-- down payments\nUP",
    "SELECT 1;\n-- Rollback:\n--   DOWN\nUP",
    "SELECT 'a\n-- migrate:down\n',\n-- down\n2;\nUP",
    "BEGIN;\nUP\nCOMMIT;",
    "-- +goose Up\nSELECT 1;\n-- Down migration drops this too\nUP\n-- +goose Down\nDOWN",
    "-- +goose Up\n-- Down migration is not provided, on purpose\nUP",
    "-- Down migration is not provided, on purpose\n-- Up\nUP",
    "-- Up\nSELECT 1;\n-- Down migration drops this too\nUP\n-- == down: ==\nDOWN",
    "-- migrate:up\nSELECT 1;\n-- migrate:down drops this too\nUP\n-- migrate:down\nDOWN",
    "SELECT 1;\n-- @undo is not possible\nUP\n-- //@UNDO\nDOWN",
    "# --- !Ups\nSELECT 1;\n# See !Downs\nUP\n# --- !Downs\n# Reverses !Ups\nDOWN",
    "-- rambler up\nSELECT 1;\n-- rambler down\nDOWN\n-- rambler up\nUP\n-- rambler down\nDOWN",
    "-- Up\n-- Set up\nSELECT 1;\n-- Download counts\n-- Tear down\nUP\n-- Rollback\n-- DOWN",
    "SELECT 1;\n-- Rollback: DOWN\nUP",
];

/// Writes the files of [`UP_AND_DOWN`], numbered from 2, and returns how many rows they add to `item`.
pub(super) fn write_sections(place: &sprag_tests::host::Place) -> i64 {
    for (index, text) in UP_AND_DOWN.iter().enumerate() {
        let sql = text.replace("UP", "INSERT INTO item VALUES (1);").replace("DOWN", "DROP TABLE item;");
        write(place, &format!("{}_tool.sql", index + 2), &sql);
    }
    UP_AND_DOWN.len().try_into().expect("a small number")
}

#[test]
fn a_down_section_is_never_executed() {
    let place = project("kind = 'embedded'");
    write(&place, "1_create.sql", "CREATE TABLE item (n int)");
    let rows = write_sections(&place);
    place.sprag(&["migrate"]).done();
    for heading in ["-- Down Migration", "-- Down", "/* DOWN */", "-- == Rollback ==", "-- down: drop it", "-- db:down"]
    {
        let sql = format!("INSERT INTO item VALUES (1);\n{heading}\nDROP TABLE item;");
        assert_rejected(&place, "50_a.sql", &sql, ":2: this comment seems to start a down section");
    }
    for (up, down) in [
        ("-- Up", "-- Rollback: drop the table"),
        ("-- Up", "-- To roll back:"),
        ("-- Up", "-- Down script (rollback of the above)"),
        ("-- Up", "-- Undo the above"),
        ("-- Up", "-- Rollback\n-- DELETE FROM item;"),
        ("-- Up: add a row", "-- Rollback (manual)\n-- DELETE FROM item;"),
        ("-- shift up", "-- shift down\n-- DELETE FROM item;"),
        ("-- migrate:up", "-- migrate:down drops the table"),
        ("-- +goose Up", "-- Down migration is not provided, on purpose"),
        ("-- Adds a row", "-- @undo is not possible"),
    ] {
        let sql = format!("{up}\nINSERT INTO item VALUES (1);\n{down}\nDROP TABLE item;");
        assert_rejected(&place, "50_a.sql", &sql, ":3: this comment seems to start a down section");
    }
    for (sql, expected) in [
        ("-- Up\n-- Rollback\nDROP TABLE item;", ":2: this comment seems to start"),
        ("-- shift down\nDROP TABLE item;\n-- shift up\nSELECT 1;", ":1: this comment seems to start"),
        ("SELECT 1;\n-- Down\n-- Up migration made this\nDROP TABLE item;", ":3: this comment seems to end"),
        ("-- Up\nSELECT 1;\n-- Down\nDROP TABLE item;\n-- Up\nSELECT 2;", ":5: this comment seems to end"),
    ] {
        assert_rejected(&place, "50_a.sql", sql, expected);
    }
    for name in ["50_a.down.sql", "50_a.down.sqlite.sql", "U50__a.sql", "51_b-down.sql", "52_c/down.sql"] {
        write(&place, name, "DROP TABLE item");
    }
    for name in ["50_a.up.sql", "51_b-up.sql", "52_c/up.sql", "53_scale_down.sql"] {
        write(&place, name, "INSERT INTO item VALUES (1)");
    }
    place.sprag(&["migrate"]).done();
    assert_eq!(count_embedded(&place, "item"), rows + 4);
}

#[test]
fn a_setting_runs_a_file_whose_comment_only_looks_like_a_heading() {
    let place = project("kind = 'embedded'");
    let sql = "CREATE TABLE item (n int);\n-- Reverse\nINSERT INTO item VALUES (1);";
    assert_rejected(&place, "1_a/up.sql", sql, "runWholeFile=true in metadata.toml");
    assert_rejected(&place, "1_a.sql", sql, "runWholeFile=true in 1_a.sql.conf");
    write(&place, "1_a.sql.conf", "runWholeFile=true");
    assert_rejected(&place, "1_a.sql", "-- +goose Up\nSELECT 1;\n-- +goose Down\nSELECT 2;", ":3: this marker starts");
    write(&place, "1_a.sql", sql);
    place.sprag(&["migrate"]).done();
    assert_eq!(count_embedded(&place, "item"), 1);
}

#[test]
fn a_file_that_is_empty_on_purpose_is_recorded() {
    let place = project("kind = 'embedded'");
    assert_rejected(&place, "1_a.sql", "\n", "write /* empty */");
    write(&place, "1_a.sql", "/* retired */");
    write(&place, "2_b/migration.sql", "-- This is an empty migration.");
    write(&place, "3_c.sql", "-- Retired\n;");
    place.sprag(&["migrate"]).done();
    assert_eq!(count_embedded(&place, "sprag_migration"), 3);
}

#[test]
fn other_files_may_stand_beside_the_migrations() {
    let place = project("kind = 'embedded'");
    write(&place, "001_a.sql", "CREATE TABLE item (n int)");
    for name in ["reporting/V1__a.sql", "2023/old.sql", "v1/notes.txt", "001_gen.py"] {
        write(&place, name, "NONSENSE");
    }
    let warnings = place.sprag(&["migrate"]).done().stderr;
    assert!(warnings.contains("reporting are not applied") && warnings.contains("2023 are not applied"), "{warnings}");
    assert_eq!((warnings.matches("are not applied").count(), count_embedded(&place, "sprag_migration")), (2, 1));
}

#[test]
fn names_of_other_tools_are_applied_in_order() {
    let layouts: [&[&str]; 9] = [
        &["V1__a.sql", "V1.9__b.sql", "V1.10__c.sql", "V2__to_v1.2.sqlite.sql", "R__a.sql", "R__b.sql"],
        &["V1_9__a.sql", "V1_10__b.sql", "V10__c.sql"],
        &["2026-01-05_a.sql", "2026-02-01_b.sql", "2027-1-1_c.sql"],
        &["0_init/migration.sql", "20260105120000_a/migration.sql", "20260106120000_b/migration.sqlite.sql"],
        &["00000000000000_setup/up.sql", "20170105120000_a/up.sql", "2026-01-05-120000-0000_b/up.sql"],
        &["2026-01-05-120000-0000_b/up.sql", "2026-01-05-120000-0001_a/up.sql"],
        &["2026_01_05_090000_a.sql", "2026_01_05_100000_b.sql", "20260105_9_c.sql", "20260105_10_d.sql"],
        &["1_a.sql", "1.9_2024_b.sql", "1.10_c.sql"],
        &["1_9lives.sql", "2_2024_report.sql", "10.sql"],
    ];
    for names in layouts {
        let place = project("kind = 'embedded'");
        write(&place, "migration_lock.toml", "provider = \"sqlite\"");
        write(&place, names[0], "CREATE TABLE step0 (n int)");
        for (index, name) in names.iter().enumerate().skip(1) {
            write(&place, name, &format!("ALTER TABLE step{} RENAME TO step{index}", index - 1));
        }
        place.sprag(&["migrate"]).done();
        assert_eq!(count_embedded(&place, &format!("step{}", names.len() - 1)), 0, "{names:?}");
    }
}

#[test]
fn a_repeatable_migration_runs_again_only_when_it_changes() {
    let place = project("kind = 'embedded'");
    write(&place, "V1__create.sql", "CREATE TABLE item (n int)");
    write(&place, "R__fill.sql", "INSERT INTO item VALUES (1)");
    place.sprag(&["migrate"]).done();
    write(&place, "V2__index.sql", "CREATE INDEX by_n ON item (n)");
    place.sprag(&["migrate"]).done();
    assert_eq!(count_embedded(&place, "item"), 1);
    write(&place, "R__fill.sql", "INSERT INTO item VALUES (2)");
    place.sprag(&["migrate"]).done();
    assert_eq!(count_embedded(&place, "item"), 2);
}

#[test]
fn a_file_that_cannot_be_applied_is_never_ignored() {
    let place = project("kind = 'embedded'");
    assert_rejected(&place, "sql/1_a.sql", "SELECT 1", "is not named after a store");
    assert_rejected(&place, "release/V2__a.sql", "SELECT 1", "not named after a store");
    assert_rejected(&place, "2_a/tables.sql", "SELECT 1", "must hold migration.sql or up.sql");
    write(&place, "V1__create.sql", "CREATE TABLE item (n int)");
    for (name, sql, expected) in [
        ("B2__all.sql", "SELECT 1", "baseline"),
        ("V1.0__twin.sql", "SELECT 1", "same number"),
        ("00002_fill.go", "package migrations", "only .sql files"),
        ("001_2024_report.sql", "SELECT 1", "same number"),
        ("views/R__v.sql", "SELECT 1", "repeatable migrations in subdirectories"),
        ("V2__a.sql", "SELECT '${tenant}'", "placeholders"),
        ("2_a.sql", "-- +goose Up\n-- +goose ENVSUB ON\nSELECT '${A}';", "environment variables"),
        ("2_a.sql", "-- migrate:up\n-- migrate:down\nDROP TABLE item;", "no statements"),
        ("2_a.sql", "BEGIN; SELECT 1;", "transaction statement"),
    ] {
        assert_rejected(&place, name, sql, expected);
    }
    write(&place, "2_a/up.sql", "SELECT 1");
    assert_rejected(&place, "2_a/tables.sql", "SELECT 1", "must hold migration.sql or up.sql");
    fs::remove_dir_all(place.path().join("migrations/2_a")).unwrap();
    write(&place, "V2__a.sql.conf", "shouldExecute=${environment}==test");
    assert_rejected(&place, "V2__a.sql", "SELECT 1", "shouldExecute");

    write(&place, "2_a.sql", &format!("SELECT 1 1{}", "x".repeat(1 << 20)));
    let ended = place.sprag(&["migrate"]);
    assert!(ended.code == Some(1) && ended.stderr.len() < 5_000, "{}", ended.stderr.len());

    write(&place, "2_a.sql", "SELECT '${kept}'");
    write(&place, "other_store/1_a.sql", "NONSENSE");
    assert!(place.sprag(&["migrate"]).done().stderr.contains("other_store are not applied"));
}

#[test]
fn prisma_rebuilds_a_table_on_the_embedded_engine() {
    let place = project("kind = 'embedded'");
    let create = "CREATE TABLE a (n int PRIMARY KEY); CREATE TABLE b (n REFERENCES a ON DELETE CASCADE); \
        INSERT INTO a VALUES (1); INSERT INTO b VALUES (1);";
    let rebuild = "PRAGMA defer_foreign_keys=ON;\nPRAGMA foreign_keys=OFF;\nCREATE TABLE new_a (n int PRIMARY KEY, m);\n\
        INSERT INTO new_a (n) SELECT n FROM a;\nDROP TABLE a;\nALTER TABLE new_a RENAME TO a;\n\
        PRAGMA foreign_keys=ON;\nPRAGMA defer_foreign_keys=OFF;";
    write(&place, "1_create/migration.sql", create);
    write(&place, "2_rebuild/migration.sql", rebuild);
    place.sprag(&["migrate"]).done();
    assert_eq!(count_embedded(&place, "b"), 1);
}

/// Version 0.3 executed this file whole, and stored the SHA-256 of its text without trailing white space.
#[test]
fn a_released_history_still_matches() {
    let place = project("kind = 'embedded'");
    write(&place, "1_create.sql", "CREATE TABLE item (n int)");
    place.sprag(&["migrate"]).done();
    write(&place, "V2_1__a.up.sql", "SELECT 1;\n-- Down\nSELECT 2;\n");
    let connection = rusqlite::Connection::open(place.database()).unwrap();
    connection
        .execute(
            "INSERT INTO sprag_migration VALUES ('V2_1__a', ?1, 0)",
            ["c7ed26ba395466664f23908ed7fb7ff44d50f5b6cb5f8600b9116d95e9ab2cc5"],
        )
        .unwrap();
    assert!(place.sprag(&["migrate"]).done().stdout.contains("up to date; migrations so far: 2"));
}
