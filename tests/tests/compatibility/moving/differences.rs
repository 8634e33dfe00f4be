//! Columns that would change a value or behave differently.

use std::fs;

use sprag_tests::host::Place;

use super::{Postgres, configure, edit_source, run_move, tables::CONFIGURATION, write};

/// The project after its migrations and `rows`, with a new database as its engine.
fn project(sqlite: &str, postgres: &str, rows: &str) -> (Place, Postgres) {
    let place = Place::new(CONFIGURATION, &[]);
    fs::create_dir(place.path().join("migrations")).expect("a writable directory");
    write(&place, "migrations/001_tables.sqlite.sql", sqlite);
    write(&place, "migrations/001_tables.postgres.sql", postgres);
    place.sprag(&["migrate"]).done();
    edit_source(&place, rows);
    let postgres = configure(&place);
    postgres.execute(&format!("ALTER DATABASE {} SET timezone = 'UTC'", postgres.database.name()));
    (place, postgres)
}

/// The lines of the error that name this column.
fn findings(stderr: &str, name: &str) -> String {
    let (_, error) = stderr.split_once("error:").expect("an error");
    let names_it = |line: &&str| line.trim().split(": ").next().is_some_and(|it| it.split(", ").any(|it| it == name));
    error.lines().filter(names_it).collect()
}

/// A type, a stored value, and what PostgreSQL returns for it if that is another value.
const VALUES: &[(&str, &str, Option<&str>)] = &[
    ("REAL", "1767225601.5", Some("1.7672256e+09")),
    ("REAL", "1e-60", Some("0")),
    ("REAL", "0.1", None),
    ("DOUBLE PRECISION", "0.1 + 0.2", None),
    ("NUMERIC(8,2)", "1.005", Some("1.01")),
    ("NUMERIC(8,2)", "'30.30'", None),
    ("NUMERIC", "0.1 + 0.2", Some("0.3")),
    ("BIGINT", "9007199254740993", None),
    ("BOOLEAN", "2", Some("t")),
    ("BOOLEAN", "1", None),
    ("DATE", "'2026-01-31 09:30:00'", Some("2026-01-31")),
    ("DATE", "'2026-01-31T00:00:00Z'", None),
    ("TIMESTAMP", "'2026-01-31T09:30:00+02:00'", Some("2026-01-31 09:30:00")),
    ("TIMESTAMP(0)", "'2026-01-31 09:30:00.6'", Some("2026-01-31 09:30:01")),
    ("TIMESTAMPTZ", "'2026-01-31T09:30:00.123456789Z'", Some("2026-01-31 09:30:00.123457+00")),
    ("TIMESTAMPTZ", "'2026-01-31T09:30:00.123456+02:00'", None),
    ("TIME(0)", "'09:30:00.7'", Some("09:30:01")),
    ("INTERVAL", "'90 minutes'", Some("01:30:00")),
    ("CHAR(4)", "'ab'", Some("ab  ")),
    ("CHAR(2)", "'ab'", None),
    ("VARCHAR(3)", "'abc  '", Some("abc")),
    ("BYTEA", "x'00ff'", None),
    ("UUID", "'A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11'", None),
    ("JSONB", r#"'{"a":1,"a":2}'"#, Some(r#"{"a": 2}"#)),
    ("JSONB", r#"'{"b":1,"a":2}'"#, Some(r#"{"a": 2, "b": 1}"#)),
    ("JSONB", r#"'{"a":[1,"x y"]}'"#, None),
    ("JSON", r#"'{"b":1,"b":2}'"#, None),
    ("DATE[]", r#"'["2026-01-31T09:30:00",null]'"#, Some("{2026-01-31,NULL}")),
    ("REAL[]", "'{0.5,0.1}'", None),
    ("INTEGER GENERATED ALWAYS AS (7 / 2.0 * 2) STORED", "", None),
    ("INTEGER GENERATED ALWAYS AS (CAST(2.7 AS INTEGER)) STORED", "", Some("3")),
];

#[test]
fn moving_names_each_value_that_postgresql_would_store_differently() {
    let columns = VALUES.iter().enumerate().map(|(index, (sql_type, ..))| format!(", c{index} {sql_type}"));
    let table = format!("CREATE TABLE t (id INT PRIMARY KEY{})", columns.collect::<String>());
    let values = Vec::from_iter(VALUES.iter().map(|(_, value, _)| *value).filter(|value| !value.is_empty()));
    let rows = format!("INSERT INTO t (id) VALUES (1); INSERT INTO t VALUES (7, {})", values.join(", "));
    let (place, postgres) = project(&table, &table, &rows);

    let refused = run_move(&place, &[]);
    assert_eq!((refused.code, postgres.value("SELECT count(*) FROM t").as_str()), (Some(1), "0"), "{refused:?}");
    let accepted = run_move(&place, &["--accept", "t"]).done();
    assert!(accepted.stderr.contains(r#"in row 2 (id = 7), "1.005" becomes "1.01""#), "{accepted:?}");
    for (index, case @ (_, _, changed)) in VALUES.iter().enumerate() {
        let found = findings(&refused.stderr, &format!("t.c{index}"));
        let announced = found.split_once(" becomes ").map(|(_, rest)| rest);
        assert_eq!(announced.is_some(), changed.is_some(), "{case:?}: {}", refused.stderr);
        let Some((announced, changed)) = announced.zip(*changed) else { continue };
        assert!(announced.starts_with(&format!("{changed:?}")), "{case:?}: {found}");
        assert_eq!(postgres.value(&format!("SELECT format('%s', c{index}) FROM t WHERE id = 7")), changed);
    }
}

#[test]
fn moving_names_each_table_with_a_rule_that_only_one_engine_has() {
    let deferred = "INT REFERENCES parent (id) DEFERRABLE INITIALLY DEFERRED";
    let cases = [
        (
            deferred,
            "INT REFERENCES parent (id)",
            "only the embedded engine has a constraint that is INITIALLY DEFERRED",
        ),
        (deferred, deferred, ""),
        ("INT UNIQUE", "INT UNIQUE NULLS NOT DISTINCT", "only PostgreSQL has a unique key with NULLS NOT DISTINCT"),
        ("INT", "INT, EXCLUDE (c WITH =)", "only PostgreSQL has an EXCLUDE constraint"),
        ("INT", "positive", "only PostgreSQL has a CHECK constraint"),
    ];
    let mut sqlite = "CREATE TABLE parent (id INT PRIMARY KEY);".to_owned();
    let mut postgres = format!("{sqlite} CREATE DOMAIN positive AS INT CHECK (VALUE > 0);");
    for (index, (embedded, other, _)) in cases.iter().enumerate() {
        sqlite += &format!("CREATE TABLE t{index} (c {embedded});");
        postgres += &format!("CREATE TABLE t{index} (c {other});");
    }
    let (place, _postgres) = project(&sqlite, &postgres, "INSERT INTO parent VALUES (1)");
    let refused = run_move(&place, &[]);
    for (index, case @ (_, _, expected)) in cases.iter().enumerate() {
        let found = findings(&refused.stderr, &format!("t{index}"));
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{case:?}: {}", refused.stderr);
    }
}

/// A column on the embedded engine, on PostgreSQL if it differs, and a part of its finding.
const DEFINITIONS: &[(&str, &str, &str)] = &[
    ("INTEGER PRIMARY KEY", "", "only the embedded engine numbers it"),
    ("INT PRIMARY KEY", "", ""),
    ("BIGSERIAL PRIMARY KEY", "", ""),
    ("INTEGER PRIMARY KEY", "BIGINT PRIMARY KEY GENERATED BY DEFAULT AS IDENTITY", ""),
    ("INTEGER PRIMARY KEY", "INT PRIMARY KEY GENERATED ALWAYS AS IDENTITY", "an insert that sets it will fail"),
    ("BIGINT", "INTEGER", "its type is BIGINT on the embedded engine, but integer"),
    ("INTEGER", "BOOLEAN", "but boolean"),
    ("TEXT COLLATE NOCASE", "TEXT", "COLLATE NOCASE"),
    ("TEXT", r#"TEXT COLLATE "en-x-icu""#, "instead of code points"),
    ("TEXT NOT NULL DEFAULT 'new'", r#"TEXT COLLATE "C" NOT NULL DEFAULT 'new'"#, ""),
    ("NUMERIC(8,2) DEFAULT 0", "", ""),
    ("BOOLEAN DEFAULT 0", "BOOLEAN DEFAULT false", ""),
    ("JSONB DEFAULT '{}'", "", ""),
    ("TIMESTAMPTZ DEFAULT CURRENT_TIMESTAMP", "TIMESTAMPTZ DEFAULT now()", ""),
    ("UUID DEFAULT (gen_random_uuid())", "", ""),
    ("TEXT DEFAULT CURRENT_TIMESTAMP", "", "with a fraction and a zone"),
    ("TEXT DEFAULT (datetime('now'))", "TEXT DEFAULT now()", "with a fraction and a zone"),
    ("INT DEFAULT 1", "INT DEFAULT 2", "its default is 1 on the embedded engine, but 2"),
    ("INT DEFAULT 1", "INT", "but NULL"),
    ("INT", "INT NOT NULL", "only PostgreSQL refuses null"),
    ("INT UNIQUE", "INT", "only the embedded engine has a unique key"),
    ("INT UNIQUE REFERENCES t1 (c) ON DELETE CASCADE CHECK (c > 0)", "", ""),
    ("INT REFERENCES t1 (c) ON DELETE CASCADE", "INT REFERENCES t1 (c)", "ON DELETE CASCADE"),
    ("INT", "INT GENERATED ALWAYS AS (1) STORED", "only PostgreSQL generates it"),
];

#[test]
fn moving_names_each_column_that_would_behave_differently() {
    let mut sqlite = String::new();
    let mut postgres = String::new();
    for (index, (embedded, other, _)) in DEFINITIONS.iter().enumerate() {
        sqlite += &format!("CREATE TABLE t{index} (id INT, c {embedded});");
        postgres += &format!("CREATE TABLE t{index} (id INT, c {});", if other.is_empty() { embedded } else { other });
    }
    let (place, postgres) = project(&sqlite, &postgres, "INSERT INTO t0 (id) VALUES (1)");
    let refused = run_move(&place, &[]);
    let mut flags = Vec::new();
    for (index, case @ (_, _, expected)) in DEFINITIONS.iter().enumerate() {
        let found = findings(&refused.stderr, &format!("t{index}.c"));
        assert!(found.contains(expected) && found.is_empty() == expected.is_empty(), "{case:?}: {}", refused.stderr);
        flags.extend((index > 0 && !found.is_empty()).then(|| format!("--accept=t{index}.c")));
    }
    let flags = Vec::from_iter(flags.iter().map(String::as_str));

    postgres.execute(&format!("ALTER DATABASE {} SET timezone = 'Europe/London'", postgres.database.name()));
    let set_zone =
        |zone| write(&place, "database.txt", &format!("{}&options=-ctimezone%3D{zone}", postgres.database.url()));
    set_zone("Europe/London");
    let refused = run_move(&place, &flags);
    assert!(findings(&refused.stderr, "t13.c").contains("Europe/London"), "{refused:?}");
    assert!(!findings(&refused.stderr, "t0.c").is_empty() && findings(&refused.stderr, "t4.c").is_empty());

    // The remedies that the findings name.
    set_zone("UTC");
    write(&place, "migrations/002_identity.sqlite.sql", "/* empty */");
    write(
        &place,
        "migrations/002_identity.postgres.sql",
        "ALTER TABLE t0 ALTER c ADD GENERATED BY DEFAULT AS IDENTITY",
    );
    place.sprag(&["migrate", "--config", "embedded.toml"]).done();
    run_move(&place, &flags).done();
    postgres.execute("INSERT INTO t0 (id) VALUES (2)");
    assert_eq!(postgres.value("SELECT string_agg(c::text, ' ' ORDER BY id) FROM t0"), "1 2");
}
