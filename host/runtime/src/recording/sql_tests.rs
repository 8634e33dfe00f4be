//! Recordings of statements in text mode.

use std::time::Duration;

use serde_json::json;
use sprag_core::sql::{ColumnType, Mode, Rows, Statement, StatementError, Value};

use super::{Recording, Redactor, SqlCall};

fn call(text: &str, result: Result<Rows, StatementError>) -> SqlCall {
    let statement = Statement {
        text: text.to_owned(),
        parameters: vec![Value::Null],
        mode: Mode::Text { parameter_types: vec![23] },
        max_rows: 1,
        max_bytes: 1,
        time: Duration::ZERO,
        run_time: Duration::ZERO,
        in_savepoint: false,
        finds_indirect_writes: false,
    };
    SqlCall::new((&statement).into(), result)
}

fn cell(column: &str, text: &str) -> Rows {
    let column_types = vec![ColumnType { oid: 1043, modifier: 104 }];
    Rows {
        columns: vec![column.to_owned()],
        column_types,
        rows: vec![vec![Value::Text(text.to_owned())]],
        affected: 1,
        ..Rows::default()
    }
}

fn failure(code: &str, field: &str, value: &str) -> StatementError {
    let fields = vec![(field.to_owned(), value.to_owned())];
    StatementError::Failed { code: code.to_owned(), constraint: None, text: "failed".to_owned(), fields }
}

#[test]
fn the_format_of_release_0_4_is_read_and_written_unchanged() {
    let rows = json!({"rows": {"columns": ["n"], "rows": [[{"type": "integer", "value": "1"}]], "affected": 1}});
    for result in [rows, json!({"failed": {"code": "23505", "constraint": null, "text": "no"}})] {
        let stored = json!({"statement": {"text": "SELECT n", "parameters": [], "typed": true}, "result": result});
        assert_eq!(json!(serde_json::from_value::<SqlCall>(stored.clone()).unwrap()), stored);
    }
}

#[test]
fn texts_column_types_and_error_fields_are_kept() {
    let reread = |result| serde_json::from_value::<SqlCall>(json!(call("", result))).unwrap().into_result().unwrap();
    for text in ["plain", r"\x", r"\x00ff", r"\x00FF", r"\x0"] {
        let rows = reread(Ok(cell("c", text))).unwrap();
        assert_eq!(rows.rows[0][0].to_literal().unwrap(), text);
        assert_eq!(rows.column_types, cell("c", text).column_types);
    }
    assert_eq!(reread(Err(failure("23505", "table", "t"))), Err(failure("23505", "table", "t")));
}

#[test]
fn secrets_are_removed_from_error_fields_labelled_columns_and_bytes() {
    let context = json!({
        "endpoint": "e", "source_entity": "q", "source": "s", "id_seed": "s", "event_id": "1", "event_type": "T",
        "attempt": 1, "enqueued_at": 0, "finished_at": 0, "max_body": 1,
    });
    let mut recording = Recording::empty("h".into(), serde_json::from_value(context).unwrap());
    let bytes = Value::Bytes("hidden-setting".into());
    recording.sql = vec![
        call("SELECT data", Ok(cell("data", &bytes.to_literal().unwrap()))),
        call("SELECT users.password AS users_password FROM users", Ok(cell("users_password", "hidden-1"))),
        call("", Err(failure("P0001", "hint", "try hidden-setting"))),
        call("", Err(failure("23505", "detail", "Key (tenant, \"apiKey\")=(1, hidden-2) already exists."))),
        call("", Err(failure("23502", "detail", "Failing row contains (null, hidden-3)."))),
        call("", Err(failure("23505", "detail", "Key (slug)=(visible) already exists."))),
    ];
    Redactor::new([(&"key".to_owned(), &"hidden-setting".to_owned())]).redact(&mut recording, &mut []);
    let stored = json!(recording).to_string();
    assert!(!stored.contains("hidden") && stored.contains("visible"), "{stored}");
    assert_eq!(stored.matches("[config:key]").count(), 2, "{stored}");
}
