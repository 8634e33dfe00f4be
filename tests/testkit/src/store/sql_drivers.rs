//! What database drivers need from a store's SQL: savepoints, results as text, and error fields.

use sprag_core::sql::{ColumnType, Mode, SETTINGS_TEXT, Statement, StatementError, TransactionId, Value};
use sprag_store::{Sql, Suspension, Written};

use super::{
    Subject, sample,
    sql::{balances, begin, commit, run, transfer},
};
use crate::wait::HANG_GUARD;

fn sql(store: &Subject) -> &dyn Sql {
    store.sql().expect("a store with SQL")
}

fn text_statement(text: &str, parameters: &[(&str, u32)]) -> Statement {
    let mode = Mode::Text { parameter_types: parameters.iter().map(|(_, oid)| *oid).collect() };
    let values = parameters.iter().map(|(value, _)| Value::Text((*value).to_owned())).collect();
    Statement { mode, ..sample::statement(text, values) }
}

/// Executes statements that are separated by `; `. A number is a transfer of that amount.
async fn script(store: &Subject, id: TransactionId, steps: &str) {
    for step in steps.split("; ") {
        if let Ok(amount) = step.parse() {
            transfer(store, id, amount).await;
        } else {
            sql(store).statement(id, text_statement(step, &[])).await.expect(step);
        }
    }
}

async fn assert_fails(store: &Subject, id: TransactionId, text: &str, expected: &str) {
    let result = sql(store).statement(id, text_statement(text, &[])).await;
    assert!(matches!(&result, Err(StatementError::Failed { code, .. }) if code == expected), "{text}: {result:?}");
}

async fn assert_commits(store: &Subject, id: TransactionId, transferred: i64) {
    assert_eq!(commit(store, id, "m").await.expect("it commits"), Written::Done);
    assert_eq!(balances(store).await, [100 - transferred, transferred]);
    assert!(sample::ask(store, &sample::endpoint(), "m", None).await.own_recorded);
}

pub async fn a_rollback_undoes_only_the_writes_since_its_savepoint(store: &Subject) {
    let id = begin(store).await;
    script(store, id, "SAVEPOINT first; SELECT 1; 1; ROLLBACK TO first; 2").await;
    script(store, id, "SAVEPOINT a; SAVEPOINT b; 4; RELEASE b; SAVEPOINT c; ROLLBACK TO SAVEPOINT A").await;
    assert_fails(store, id, "RELEASE c", "3B001").await;
    assert_fails(store, id, "RELEASE \"A\"", "3B001").await;
    // A repeated name hides the earlier savepoint until it is released.
    script(store, id, "8; SAVEPOINT a; 16; RELEASE a; ROLLBACK TO a; 32").await;
    assert_fails(store, id, "UPDATE account SET balance = -1", "23514").await;
    script(store, id, "SAVEPOINT last; 64").await;
    run(store, id, "ROLLBACK TO last", vec![]).await.expect("untyped statements have the same savepoints");
    assert_commits(store, id, 2 + 32).await;

    let next = begin(store).await;
    assert_fails(store, next, "ROLLBACK TO first", "3B001").await;
    sql(store).roll_back(next);
}

pub async fn no_name_reaches_a_savepoint_of_the_host(store: &Subject) {
    let names = ["run", "statement", "handler_0", "handler_1", "\"a\"\"; COMMIT --\""];
    let id = begin(store).await;
    script(store, id, "SAVEPOINT own; 1").await;
    for name in names {
        assert_fails(store, id, &format!("ROLLBACK TO {name}"), "3B001").await;
        assert_fails(store, id, &format!("RELEASE {name}"), "3B001").await;
    }
    for text in ["ROLLBACK TO 'run'", "RELEASE [run]", "ROLLBACK TO U&\"handler_0\"", "SAVEPOINT a; COMMIT"] {
        assert!(run(store, id, text, vec![]).await.is_err(), "{text}");
    }
    assert!(run(store, id, "ROLLBACK TO run", vec![Value::Null]).await.is_err());
    assert_commits(store, id, 1).await;

    // The host's rollback of a duplicate must not stop at the handler's savepoints.
    let duplicate = begin(store).await;
    script(store, duplicate, "SAVEPOINT released; 2; RELEASE released").await;
    for name in names {
        run(store, duplicate, &format!("SAVEPOINT {name}"), vec![]).await.expect(name);
        transfer(store, duplicate, 4).await;
    }
    assert_eq!(commit(store, duplicate, "m").await.expect("it is written"), Written::AlreadyDecided);
    assert_eq!(balances(store).await, [99, 1]);
}

pub async fn savepoints_survive_a_suspension(store: &Subject) {
    let id = begin(store).await;
    script(store, id, "SAVEPOINT a; SELECT balance FROM account").await;
    assert_eq!(sql(store).suspend(id), Suspension::Suspended);
    let other = begin(store).await;
    script(store, other, "INSERT INTO note (id) VALUES (1)").await;
    commit(store, other, "other").await.expect("it commits");
    script(store, id, "SAVEPOINT b; 1; ROLLBACK TO a; 2").await;
    assert_commits(store, id, 2).await;

    let locker = begin(store).await;
    script(store, locker, "SELECT pg_advisory_xact_lock(1)").await;
    assert_eq!(sql(store).suspend(locker), Suspension::Refused);
    sql(store).roll_back(locker);
}

pub async fn queries_have_savepoints_and_text(store: &Subject) {
    let snapshot = store.snapshot(&sample::endpoint(), sprag_clock::real::instant() + HANG_GUARD).await;
    let snapshot = snapshot.expect("the store has snapshots").expect("one is free");
    let execute = async |text: &str| snapshot.statement(text_statement(text, &[])).await;
    for text in ["SAVEPOINT a", "SELECT 1", "ROLLBACK TO a", "RELEASE a"] {
        assert!(execute(text).await.expect(text).is_some(), "{text}");
    }
    assert!(matches!(execute("RELEASE a").await, Err(StatementError::Failed { code, .. }) if code == "3B001"));
    let found = execute("SELECT max(balance) FROM account").await.expect("a query").expect("it only reads");
    assert_eq!(found.rows, [[Value::Text("100".to_owned())]]);
    assert_eq!(execute("DELETE FROM account").await, Ok(None));
}

pub async fn text_results_have_every_column_and_errors_have_fields(store: &Subject) {
    let id = begin(store).await;
    let join = "SELECT a.name, b.name, $1, a.balance::numeric(5,1) FROM account a, account b \
        WHERE a.balance > b.balance AND a.balance = $2";
    let found = sql(store).statement(id, text_statement(join, &[("yes", 16), ("100", 0)])).await.expect("a query");
    assert_eq!(found.columns, ["name", "name", "?column?", "balance"]);
    let types = [(25, -1), (25, -1), (16, -1), (1700, 327_685)];
    assert_eq!(found.column_types, types.map(|(oid, modifier)| ColumnType { oid, modifier }));
    assert_eq!(found.rows, [["ada", "bob", "t", "100.0"].map(|text| Value::Text(text.to_owned()))]);

    let result = sql(store).statement(id, text_statement("INSERT INTO account VALUES ($1, 1)", &[("ada", 0)])).await;
    let Err(StatementError::Failed { code, constraint, fields, .. }) = result else { panic!("{result:?}") };
    assert_eq!((code.as_str(), constraint.as_deref()), ("23505", Some("account_pkey")));
    for (name, value) in [("table", "account"), ("detail", "Key (name)=(ada) already exists.")] {
        assert!(fields.contains(&(name.to_owned(), value.to_owned())), "{fields:?}");
    }
    sql(store).roll_back(id);
}

pub async fn settings_are_available_to_runs_and_queries(store: &Subject) {
    let request = || Statement { mode: Mode::Settings, ..sample::statement(SETTINGS_TEXT, vec![]) };
    let id = begin(store).await;
    let settings = sql(store).statement(id, request()).await.expect("the store has settings");
    for name in ["server_version", "client_encoding", "DateStyle", "IntervalStyle", "TimeZone"] {
        assert!(settings.columns.iter().any(|column| column == name), "{name}: {settings:?}");
    }
    assert_commits(store, id, 0).await;

    let snapshot = store.snapshot(&sample::endpoint(), sprag_clock::real::instant() + HANG_GUARD).await;
    let snapshot = snapshot.expect("the store has snapshots").expect("one is free");
    assert_eq!(snapshot.statement(request()).await, Ok(Some(settings)));
}

pub async fn binary_parameters_have_the_format_of_their_type(store: &Subject) {
    let id = begin(store).await;
    let select = async |ty: &str, bytes: &'static [u8]| {
        let statement = text_statement(&format!("SELECT $1::{ty}"), &[("", 0)]);
        match sql(store).statement(id, Statement { parameters: vec![Value::Bytes(bytes.into())], ..statement }).await {
            Ok(found) => found.rows[0][0].to_literal().expect("it is not null").into_owned(),
            Err(StatementError::Failed { code, .. }) => code,
            Err(error) => panic!("{ty}: {error}"),
        }
    };
    assert_eq!(select("bytea", b"\0\xff").await, r"\x00ff");
    assert_eq!(select("text", "größe".as_bytes()).await, "größe");
    assert_eq!(select("int", b"\0\0\x01\x02").await, "258");
    assert_eq!(select("boolean", b"\x01").await, "t");
    assert_eq!(select("jsonb", b"\x01[1]").await, "[1]");
    assert_eq!(select("text", b"\xff").await, "22021");
    assert_eq!(select("int", b"12345").await, "22P03");
    sql(store).roll_back(id);
}

pub async fn a_driver_recovers_from_an_error_at_its_own_savepoint(store: &Subject) {
    let id = begin(store).await;
    script(store, id, "1; SAVEPOINT outer_one; 2; SAVEPOINT inner_one; 4").await;
    let failing = Statement { in_savepoint: true, ..text_statement("UPDATE account SET balance = -1", &[]) };
    let result = sql(store).statement(id, failing).await;
    assert!(matches!(&result, Err(StatementError::Failed { code, .. }) if code == "23514"), "{result:?}");
    script(store, id, "ROLLBACK TO inner_one; 8; RELEASE outer_one").await;
    assert_commits(store, id, 1 + 2 + 8).await;
}

pub async fn a_drivers_timeout_cancels_only_its_statement(store: &Subject) {
    let endless = "WITH RECURSIVE up (n) AS (SELECT 1 UNION ALL SELECT n FROM up) SELECT count(*) FROM up";
    let statement = text_statement(&format!("{endless}\n--sprag:timeout=20"), &[]);
    let id = begin(store).await;
    // Before and after the transaction's first write.
    for amount in [1, 2] {
        let result = sql(store).statement(id, statement.clone()).await;
        let Err(StatementError::Failed { code, text, .. }) = &result else { panic!("{result:?}") };
        assert_eq!((&**code, &**text), ("57014", "canceling statement due to statement timeout"));
        transfer(store, id, amount).await;
    }
    assert_commits(store, id, 1 + 2).await;
}
