//! A migration that divides decimals gives PostgreSQL's result on the embedded engine, or is refused there.

use sprag_core::sql::Value;
use sprag_embedded::{Engine, Options};
use sprag_store::{Records as _, Sql};
use sprag_testkit::store::sample;

use super::{migrate_embedded, only_migration, open_postgres, typed};

/// Each case has its own tables: `#` stands for its number.
const TABLES: &str = "CREATE TABLE t# (id SERIAL, amount NUMERIC(12,2), qty INTEGER, cents BIGINT);
INSERT INTO t# VALUES (1, 1999, 7, 1999); CREATE TABLE u# (id SERIAL, amount NUMERIC(12,2), qty INTEGER);";

/// Statements, the end of a query, and its result.
const ACCEPTED: &[(&str, &str, &str)] = &[
    ("UPDATE t# SET amount = amount / 100", "amount FROM t#", "19.99"),
    ("UPDATE t# SET amount = amount / qty", "amount FROM t#", "285.57"),
    ("UPDATE t# SET amount = 10000 / amount", "amount FROM t#", "5.00"),
    ("UPDATE t# SET amount = amount / 3; UPDATE t# SET amount = amount * 3", "amount FROM t#", "1998.99"),
    ("UPDATE t# SET amount = CAST(cents AS NUMERIC) / 100", "amount FROM t#", "19.99"),
    ("UPDATE t# SET amount = 5.5; UPDATE t# SET amount = amount % 2", "amount FROM t#", "1.50"),
    ("UPDATE t# SET qty = amount / 100", "qty FROM t#", "20"),
    ("DELETE FROM t# WHERE amount / 100 > 19", "count(*) FROM t#", "0"),
    ("INSERT INTO u# (amount) SELECT x / 100 FROM (SELECT amount AS x FROM t#) s", "amount + id FROM u#", "20.99"),
    ("INSERT INTO u# (amount) SELECT sum(cents) / 100 FROM t#", "amount FROM u#", "19.99"),
    ("INSERT INTO t# (qty) VALUES (8); INSERT INTO u# (qty) SELECT avg(qty) FROM t#", "qty FROM u#", "8"),
    ("WITH c(x) AS (SELECT amount FROM t#) INSERT INTO u# (amount) SELECT x / 100 FROM c", "amount FROM u#", "19.99"),
    (
        "CREATE VIEW v# AS SELECT amount AS x FROM t#; INSERT INTO u# (amount) SELECT x / 100 FROM v#",
        "amount FROM u#",
        "19.99",
    ),
    // Integers are divided as integers.
    ("UPDATE t# SET amount = cents / 100 + qty % 4", "amount FROM t#", "22.00"),
    ("CREATE VIEW v# AS SELECT amount, qty / 2 AS x FROM t#", "x FROM v#", "3"),
    ("CREATE VIEW v# AS SELECT sum(CASE WHEN amount > 0 THEN 7 END) / 2 AS x FROM t#", "x FROM v#", "3"),
    ("CREATE VIEW v# AS WITH c(a, q) AS (SELECT amount, qty FROM t#) SELECT q / 2 AS x FROM c", "x FROM v#", "3"),
    (
        "CREATE TABLE g# (net NUMERIC(12,2), n INT CHECK (n % 2 = 1), x INT GENERATED ALWAYS AS (n / 2) STORED);
         CREATE INDEX i# ON g# ((n / 2)); INSERT INTO g# (n) VALUES (7)",
        "x FROM g#",
        "3",
    ),
    // The remedies that the refusals suggest.
    (
        "CREATE TABLE g# (net NUMERIC(12,2), x NUMERIC(12,2) GENERATED ALWAYS AS (net * 19 / 100.0) STORED);
         INSERT INTO g# (net) VALUES (10)",
        "x FROM g#",
        "1.90",
    ),
    ("CREATE VIEW v# AS SELECT amount * 1.0 / qty AS x FROM t#", "round(x, 2) FROM v#", "285.57"),
    (
        "CREATE TABLE g# (a NUMERIC(12,2) CHECK (CAST(round(a * 100.0) AS BIGINT) % 5 = 0));
         INSERT INTO g# VALUES (1.15)",
        "a FROM g#",
        "1.15",
    ),
    ("CREATE TABLE g# (a NUMERIC); INSERT INTO g# SELECT amount / 100.0 FROM t#", "round(a, 2) FROM g#", "19.99"),
];

/// PostgreSQL accepts all of these.
const REFUSED: &[&str] = &[
    "CREATE TABLE g# (net NUMERIC(12,2), tax NUMERIC(12,2) GENERATED ALWAYS AS (net * 19 / 100) STORED)",
    "CREATE TABLE g# (net DECIMAL(12,2), n INT, CHECK ((net + 1) / n > 1))",
    "CREATE TABLE g# (net NUMERIC(12,2) CHECK (net % 0.05 = 0))",
    "CREATE TABLE g# (share NUMERIC(12,2) DEFAULT (CAST(1 AS NUMERIC(12,2)) / 4))",
    "ALTER TABLE t# ADD COLUMN n INT CHECK (coalesce(amount, 0.0) / 100 > 19)",
    "CREATE INDEX i# ON t# ((amount / 100))",
    "CREATE UNIQUE INDEX i# ON t# (id) WHERE -amount / 100 < -19",
    "CREATE VIEW v# AS SELECT t#.amount / 100 AS x FROM t#",
    "CREATE VIEW v# AS SELECT sum(cents) / count(*) AS x FROM t#",
    "CREATE VIEW v# AS SELECT sum(amount) FILTER (WHERE id > 0) OVER () / 100 AS x FROM t#",
    "CREATE VIEW v# AS SELECT x / 100 AS y FROM (SELECT amount x FROM t#) s",
    "CREATE VIEW v# AS SELECT CASE WHEN id > 0 THEN qty ELSE 0.5 END / 2 AS x FROM t#",
    "CREATE VIEW v#(x) AS SELECT amount FROM t#; CREATE VIEW w# AS SELECT x / 100 AS y FROM v#",
    "CREATE TABLE g# AS SELECT amount / 100 AS x FROM t#",
    "CREATE TABLE g# AS SELECT sum(amount) AS x FROM t#; UPDATE g# SET x = x / 100",
    "CREATE TABLE g# (a NUMERIC); INSERT INTO g# SELECT amount / 3 FROM t#",
];

fn numbered(text: &str, number: usize) -> String {
    text.replace('#', &number.to_string())
}

fn script<'a>(cases: impl Iterator<Item = &'a str>) -> String {
    cases.enumerate().map(|(number, case)| numbered(&format!("{TABLES}\n{case};\n"), number)).collect()
}

async fn select(sql: &dyn Sql, query: &str) -> String {
    let id = sql.begin(&sample::endpoint()).await.expect("a transaction begins");
    let rows = sql.statement(id, typed(&format!("SELECT {query}"), vec![])).await;
    sql.roll_back(id);
    let rows = rows.unwrap_or_else(|error| panic!("{query}: {error}")).rows;
    rows.iter().flatten().filter_map(Value::to_literal).collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_divides_as_postgresql_does() {
    let migration = script(ACCEPTED.iter().map(|case| case.0));
    let (store, _database) = open_postgres(&migration).await;
    let (engine, _directory) = migrate_embedded(&migration).await.unwrap();
    for (number, (statements, query, expected)) in ACCEPTED.iter().enumerate() {
        let query = numbered(query, number);
        assert_eq!(select(store.sql().unwrap(), &query).await, *expected, "PostgreSQL: {statements}");
        assert_eq!(select(&engine, &query).await, *expected, "embedded: {statements}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_that_would_drop_a_fraction_is_refused_with_its_line_and_a_remedy() {
    let (store, _database) = open_postgres(&(script(REFUSED.iter().copied()) + "INSERT INTO g0 VALUES (10)")).await;
    assert_eq!(select(store.sql().unwrap(), "tax FROM g0").await, "1.90");

    let directory = tempfile::tempdir().unwrap();
    let engine = Engine::open(Options::new(directory.path().join("data"))).unwrap();
    let only_sqlite = "UPDATE OR IGNORE t# SET amount = ifnull(amount, 0) / 100";
    for case in REFUSED.iter().copied().chain([only_sqlite]) {
        let result = engine.migrate_next(&only_migration(directory.path(), &script([case].into_iter()))).await;
        let error = result.expect_err(case).to_string();
        assert!(error.contains("100.0") && error.contains("001_test.sql:3"), "{case}: {error}");
    }
    assert_eq!(Engine::foreign_tables(&directory.path().join("data")).unwrap(), [""; 0]);
}

#[tokio::test(flavor = "multi_thread")]
async fn sqlites_own_sql_still_divides_integers_beside_decimals() {
    let case = "INSERT OR IGNORE INTO u# SELECT id, amount, ifnull(qty, 0) / 2 + strftime('%s', '1970-01-02') / 3600 \
                FROM t# WHERE amount > 0";
    let (engine, _directory) = migrate_embedded(&script([case].into_iter())).await.unwrap();
    assert_eq!(select(&engine, "qty FROM u0").await, "27");
}

#[tokio::test(flavor = "multi_thread")]
async fn an_applied_migration_is_not_checked_again() {
    let directory = tempfile::tempdir().unwrap();
    let engine = Engine::open(Options::new(directory.path().join("data"))).unwrap();
    let applied = only_migration(directory.path(), &numbered(REFUSED[0], 0));
    engine.record_baseline(&[(applied[0].name.clone(), applied[0].checksum())].into()).await.unwrap();
    assert_eq!(engine.migrate_next(&applied).await.unwrap(), [0; 0]);
}
