//! The tables that a handler's statement reports, and whether it has only drawn a value.

use sprag_core::sql::{Mode, Rows, Statement, Tables, TransactionId};
use sprag_embedded::Engine;
use sprag_store::{Records as _, Sql as _};
use sprag_testkit::store::sample;
use tempfile::TempDir;

const MODES: [Mode; 3] = [Mode::Untyped, Mode::Typed, Mode::Text { parameter_types: Vec::new() }];

async fn execute(engine: &Engine, id: TransactionId, mode: &Mode, text: &str) -> Rows {
    let result = engine.statement(id, Statement { mode: mode.clone(), ..sample::statement(text, vec![]) }).await;
    result.map_err(|error| format!("{mode:?} {text}: {error}")).expect("the statement succeeds")
}

async fn begin(engine: &Engine) -> TransactionId {
    engine.begin(&sample::endpoint()).await.expect("a transaction begins")
}

async fn open() -> (Engine, TempDir) {
    let dir = tempfile::tempdir().expect("a temporary folder");
    let engine = crate::support::open_for_test(dir.path());
    let id = begin(&engine).await;
    for text in [
        "CREATE TABLE Account (name text PRIMARY KEY, balance bigint)",
        "CREATE TABLE card (id serial PRIMARY KEY, name text REFERENCES account ON DELETE CASCADE)",
        "CREATE TABLE log (n bigint)",
        "CREATE VIEW rich AS SELECT name FROM account WHERE balance > 50",
        "CREATE VIEW holder AS SELECT 1 AS found FROM account JOIN card USING (name)",
    ] {
        execute(&engine, id, &Mode::Untyped, text).await;
    }
    let mut write = sample::record(&["setup"]);
    write.unit.transaction = Some(id);
    engine.write(&sample::endpoint(), write).await.expect("the tables are committed");
    (engine, dir)
}

#[tokio::test(flavor = "multi_thread")]
async fn queries_and_writes_name_their_tables() {
    let (engine, _dir) = open().await;
    let queries = [
        ("SELECT 'FROM account'", ""),
        ("SELECT balance FROM account", "account"),
        ("SELECT count(*) FROM ACCOUNT", "account"),
        ("SELECT name FROM rich", "account"),
        ("SELECT count(*) FROM rich", "account"),
        ("WITH a AS MATERIALIZED (SELECT n FROM log) SELECT count(*) FROM a", "log"),
        ("SELECT 1 FROM log WHERE EXISTS (SELECT 1 FROM card)", "card log"),
        ("SELECT count(*) FROM account JOIN card USING (name)", "account card"),
        ("SELECT found FROM holder", "account card"),
    ];
    let writes = [
        ("INSERT INTO account SELECT 'ada', count(*) FROM log", "account"),
        ("INSERT INTO card (name) VALUES ('ada')", "card"),
        ("UPDATE ACCOUNT SET balance = 1 WHERE name = 'nobody'", "account"),
        ("WITH a AS (SELECT name FROM rich) DELETE FROM log WHERE EXISTS (SELECT 1 FROM a)", "log"),
        ("DELETE FROM account", "account card"),
    ];
    for mode in &MODES {
        let id = begin(&engine).await;
        // The second round of queries uses the writer's connection.
        for (cases, is_write) in [(&queries[..], false), (&writes, true), (&queries, false), (&writes, true)] {
            for (text, names) in cases {
                let mut tables = execute(&engine, id, mode, text).await.tables;
                tables.read.sort();
                tables.written.sort();
                let names = Vec::from_iter(names.split_whitespace().map(str::to_owned));
                let (read, written) = if is_write { (Vec::new(), names) } else { (names, Vec::new()) };
                assert_eq!(tables, Tables { read, written }, "{mode:?} {text}");
            }
        }
        engine.roll_back(id);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_query_is_drawn_only_if_it_depends_on_nothing_but_chance_and_time() {
    let (engine, _dir) = open().await;
    let common = [
        ("SELECT random()", true),
        ("SELECT CURRENT_TIMESTAMP", true),
        ("WITH a AS MATERIALIZED (SELECT random()) SELECT count(*) FROM a", true),
        ("SELECT 'random()'", false),
        ("SELECT random(), count(*) FROM log", false),
        ("SELECT random() FROM account JOIN card USING (name)", false),
        ("INSERT INTO log VALUES (1) RETURNING random()", false),
    ];
    let untyped = [
        ("SELECT hex(randomblob(16)), value FROM json_each('[1]')", true),
        ("SELECT unixepoch()", true),
        ("SELECT random(), last_insert_rowid()", false),
        ("SELECT random() FROM sqlite_schema", false),
    ];
    let typed = [
        ("SELECT gen_random_uuid() FROM generate_series(1, 3)", true),
        ("SELECT now()", true),
        ("SELECT clock_timestamp()", true),
        ("SELECT current_date", true),
        ("SELECT now(), pg_try_advisory_xact_lock(1)", false),
    ];
    for mode in &MODES {
        let id = begin(&engine).await;
        let own = if *mode == Mode::Untyped { &untyped[..] } else { &typed };
        for (text, is_drawn) in own.iter().chain(&common).chain(own) {
            assert_eq!(execute(&engine, id, mode, text).await.is_drawn, *is_drawn, "{mode:?} {text}");
        }
        engine.roll_back(id);
    }
}
