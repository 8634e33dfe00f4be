//! Runs the same migration and typed statements on PostgreSQL and on the embedded engine, and compares the results.

mod clock;
mod division;

use std::{fs, path::Path};

use serde_json::Value as Json;
use sprag_core::sql::{Mode, Rows, Statement, StatementError, TransactionId, Value};
use sprag_embedded::Engine;
use sprag_migrations::{self as migrations, Dialect, Migration, MigrationError};
use sprag_postgres::{Options, PostgresStore};
use sprag_sql::SqlStore;
use sprag_store::{
    Records as _, Sql,
    run_history::{RunHistory, Write},
};
use sprag_testkit::{
    databases::{Database, migrated_database},
    store::sample,
};
use tempfile::TempDir;

use crate::support::{HANG_GUARD, options};

/// A line of `statements.sql`, whose head describes the format.
struct Case<'a> {
    statement: Statement,
    /// The SQLSTATE on both engines, or `refused`.
    fails: Option<&'a str>,
    /// Part of the message with which only the embedded engine refuses.
    embedded_refuses: Option<&'a str>,
    has_other_detail: bool,
    before_version: Option<i32>,
}

fn parameter(json: &Json) -> Value {
    match json {
        Json::Null => Value::Null,
        Json::Bool(flag) => Value::Boolean(*flag),
        Json::Number(number) => {
            number.as_i64().map_or_else(|| Value::Float(number.as_f64().expect("a number")), Value::Integer)
        }
        Json::String(text) => Value::Text(text.clone()),
        Json::Array(elements) => Value::Array(elements.iter().map(parameter).collect()),
        Json::Object(tagged) => match tagged.iter().next().map(|(tag, value)| (tag.as_str(), value)).expect("a tag") {
            ("timestamp", micros) => Value::Timestamp(micros.as_i64().expect("microseconds")),
            ("json", value) => Value::Json(value.to_string()),
            ("bytes", Json::String(text)) => Value::Bytes(text.clone().into()),
            ("decimal", Json::String(text)) => Value::Decimal(text.clone()),
            ("date", Json::String(text)) => Value::Date(text.clone()),
            other => panic!("unknown parameter {other:?}"),
        },
    }
}

fn typed(text: &str, parameters: Vec<Value>) -> Statement {
    Statement { mode: Mode::Typed, time: HANG_GUARD, ..sample::statement(text, parameters) }
}

fn parse_case(line: &str, as_text: bool) -> Case<'_> {
    let note = |name: &str| line.split(" -- ").skip(1).find_map(|note| note.strip_prefix(name));
    let parameters: Vec<Json> = serde_json::from_str(note("with ").unwrap_or("[]")).expect("parameters are JSON");
    let mut statement =
        typed(line.split(" -- ").next().expect("a statement"), parameters.iter().map(parameter).collect());
    if as_text {
        let oids = note("types ").map(|oids| serde_json::from_str(oids).expect("types are OIDs"));
        statement.mode = Mode::Text { parameter_types: oids.unwrap_or_else(|| vec![0; parameters.len()]) };
        for value in &mut statement.parameters {
            *value = value.to_literal().map_or(Value::Null, |text| Value::Text(text.into_owned()));
        }
    }
    Case {
        statement,
        fails: note("fails "),
        embedded_refuses: note("embedded refuses "),
        has_other_detail: note("other detail").is_some(),
        before_version: note("before version ").map(|number| number.parse().expect("a major version")),
    }
}

fn visible_to_handler(Rows { columns, column_types, rows, affected, is_write, .. }: Rows) -> Rows {
    Rows { columns, column_types, rows, affected, is_write, ..Rows::default() }
}

fn error_code(result: &Result<Rows, StatementError>) -> Option<&str> {
    match result {
        Err(StatementError::Failed { code, .. }) => Some(code),
        Err(StatementError::Refused(_)) => Some("refused"),
        _ => None,
    }
}

/// The message, the constraint and the fields of a constraint violation.
fn violation(result: &Result<Rows, StatementError>, case: &Case<'_>) -> Option<String> {
    let Err(StatementError::Failed { code, constraint, text, fields }) = result else { return None };
    let field = |wanted: &str| fields.iter().find(|(name, _)| name == wanted);
    let detail = field("detail").filter(|_| !case.has_other_detail);
    let described = format!("{text} {constraint:?} {:?} {detail:?}", ["schema", "table", "column"].map(field));
    (code.starts_with("23") && case.statement.mode.is_text()).then_some(described)
}

async fn open_postgres(migration: &str) -> (SqlStore, Database) {
    let database = migrated_database().await;
    let role = database.role().await;
    let setup = format!(
        "DO $$ BEGIN EXECUTE format('ALTER DATABASE %I SET timezone = UTC', current_database()); END $$;
         ALTER DEFAULT PRIVILEGES GRANT ALL ON TABLES TO {role};
         ALTER DEFAULT PRIVILEGES GRANT ALL ON SEQUENCES TO {role};
         SET timezone = UTC; {migration}"
    );
    database.client().await.batch_execute(&setup).await.expect("the tables are created");
    let store = PostgresStore::open(Options { sql_role: Some(role), ..options(database.url()) }).await;
    (store.expect("the store opens"), database)
}

/// Applies a migration to a new embedded engine.
async fn migrate_embedded(migration: &str) -> Result<(Engine, TempDir), MigrationError> {
    let directory = tempfile::tempdir().expect("a temporary directory");
    let engine = Engine::open(sprag_embedded::Options::new(directory.path().join("data"))).expect("the engine opens");
    engine.migrate_next(&only_migration(directory.path(), migration)).await?;
    Ok((engine, directory))
}

fn only_migration(project: &Path, text: &str) -> Vec<Migration> {
    let directory = project.join("migrations");
    fs::create_dir_all(&directory).expect("the directory is created");
    fs::write(directory.join("001_test.sql"), text).expect("the migration is written");
    migrations::load(&directory, Dialect::Sqlite, &[]).expect("the migration loads").migrations
}

async fn open_embedded(data: &Path, migrations: &Path) -> (Engine, TransactionId) {
    let engine = Engine::open(sprag_embedded::Options::new(data)).expect("the engine opens");
    let loaded = migrations::load(migrations, Dialect::Sqlite, &[]).expect("the migrations load");
    engine.migrate_next(&loaded.migrations).await.expect("the migration applies");
    let transaction = engine.begin(&sample::endpoint()).await.expect("a transaction begins");
    (engine, transaction)
}

#[tokio::test(flavor = "multi_thread")]
async fn the_embedded_engine_gives_the_results_of_postgresql() {
    compare_engines(false).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_embedded_engine_gives_the_text_types_and_error_fields_of_postgresql() {
    compare_engines(true).await;
}

async fn compare_engines(as_text: bool) {
    let files = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/postgres/typed_sql");
    let migration = fs::read_to_string(files.join("migrations/001_shop.sql")).expect("the migration is readable");
    let (store, database) = open_postgres(&format!("CREATE TYPE \"Plan\" AS ENUM ('FREE', 'PRO'); {migration}")).await;
    let client = database.client().await;
    let major_version = "SELECT current_setting('server_version_num')::int / 10000";
    let version: i32 = client.query_one(major_version, &[]).await.expect("the version is readable").get(0);
    let postgres = store.sql().expect("the store has SQL");
    let on_postgres = postgres.begin(&sample::endpoint()).await.expect("a transaction begins");
    // As in the repeat of a run, each query takes its locks as it reads, which must not change its result.
    let history = RunHistory::default();
    let tables = client.query("SELECT tablename::text FROM pg_tables WHERE schemaname = 'public'", &[]).await;
    let tables = tables.expect("the tables can be listed");
    history.findings.lock().writes.extend(tables.iter().map(|row| (row.get(0), Write::Change)));
    postgres.set_history(on_postgres, &history.into());
    let data = tempfile::tempdir().expect("a temporary directory");
    let (embedded, on_embedded) = open_embedded(data.path(), &files.join("migrations")).await;

    let script = fs::read_to_string(files.join("statements.sql")).expect("the statements are readable");
    let mut differences = Vec::new();
    for line in script.lines().filter(|line| !line.is_empty() && !line.starts_with("--")) {
        let case = parse_case(line, as_text);
        // These cases are about values that typed statements cannot represent.
        if as_text && case.fails == Some("refused") {
            continue;
        }
        if case.before_version.is_some_and(|changed| version >= changed) {
            continue;
        }
        let expected = postgres.statement(on_postgres, case.statement.clone()).await.map(visible_to_handler);
        let actual = embedded.statement(on_embedded, case.statement.clone()).await.map(visible_to_handler);
        let agrees = match (case.fails, case.embedded_refuses) {
            (Some(code), _) => error_code(&expected) == Some(code) && error_code(&actual) == Some(code),
            (_, Some(part)) => {
                expected.is_ok() && matches!(&actual, Err(StatementError::Refused(text)) if text.contains(part))
            }
            _ => expected.is_ok() && actual == expected,
        };
        if !agrees || violation(&expected, &case) != violation(&actual, &case) {
            differences.push(format!("{line}\n  PostgreSQL: {expected:?}\n  embedded:   {actual:?}"));
        }
    }
    assert!(differences.is_empty(), "{}", differences.join("\n"));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_embedded_engine_keeps_its_limits_and_its_untyped_values() {
    let migrations = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/postgres/typed_sql/migrations");
    let data = tempfile::tempdir().unwrap();
    let (engine, transaction) = open_embedded(data.path(), &migrations).await;
    let run = |statement| engine.statement(transaction, statement);

    let chain = |length| typed(&format!("SELECT 1{}", "+1".repeat(length)), vec![]);
    assert_eq!(run(chain(100)).await.unwrap().rows, [[Value::Integer(101)]]);
    let list = |item: &str| vec![item; 1_500].join(", ");
    let long = format!("SELECT cardinality(ARRAY[{}]) WHERE (1, 2) IN ({})", list("1"), list("(1, 2)"));
    assert_eq!(run(typed(&long, vec![])).await.unwrap().rows, [[Value::Integer(1_500)]]);
    let deep_type = typed(&format!("SELECT NULL::int{}", "[]".repeat(4_900)), vec![]);
    let deep_union = typed(&format!("SELECT 1 > ALL (SELECT 1{})", " UNION SELECT 1".repeat(4_900)), vec![]);
    for statement in
        [chain(9_000), chain(400_000), deep_type, deep_union, typed("SELECT * FROM sprag_migration", vec![])]
    {
        assert_eq!(error_code(&run(statement).await), Some("refused"));
    }

    let insert = typed("INSERT INTO orders (total, gift) VALUES ('30.30', false) RETURNING id", vec![]);
    let too_large = run(Statement { max_rows: 0, ..insert.clone() }).await;
    assert!(matches!(too_large, Err(StatementError::TooMuch(_))), "{too_large:?}");
    run(insert).await.unwrap();
    let untyped = run(sample::statement("SELECT total, gift FROM orders", vec![])).await.unwrap();
    assert_eq!(untyped.rows, [[Value::Float(30.3), Value::Integer(0)]]);

    run(sample::statement("UPDATE orders SET total = 0.1 + 0.2", vec![])).await.unwrap();
    let total = run(typed("SELECT total FROM orders WHERE total = 0.3", vec![])).await.unwrap();
    assert_eq!(total.rows, [[Value::Decimal("0.30".to_owned())]]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_migration_that_sqlite_rejects_says_what_to_write_instead() {
    let (data, directory) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    let engine = Engine::open(sprag_embedded::Options::new(data.path())).unwrap();
    for (sql, advice) in [
        ("CREATE TABLE t (at TIMESTAMPTZ NOT NULL DEFAULT NOW())", "DEFAULT (now())"),
        ("CREATE TABLE t (id UUID DEFAULT gen_random_uuid())", "DEFAULT (gen_random_uuid())"),
        ("CREATE TABLE t (id BIGINT GENERATED ALWAYS AS IDENTITY)", "BIGSERIAL"),
        ("CREATE TABLE t (id BIGINT GENERATED BY DEFAULT AS IDENTITY PRIMARY KEY)", "BIGSERIAL"),
        ("CREATE TABLE t (details JSONB DEFAULT '{}'::jsonb)", "leave out the cast"),
        ("CREATE TYPE mood AS ENUM ('good')", ".sqlite.sql"),
    ] {
        fs::write(directory.path().join("001_t.sql"), sql).unwrap();
        let loaded = migrations::load(directory.path(), Dialect::Sqlite, &[]).unwrap();
        let error = engine.migrate_next(&loaded.migrations).await.unwrap_err().to_string();
        assert!(error.contains(advice), "{sql}: {error}");
    }
}
