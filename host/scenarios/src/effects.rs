//! Reads what an execution has changed, as JSON that expectations match.

use std::{collections::BTreeMap, time::Duration};

use serde_json::{Value, json};
use sprag_core::{
    call::{self, Answer, CallState},
    format::{self, FormatConfig},
    ids::{EndpointName, EventType},
    message::{self, Body, Message, property},
    run::Outgoing,
    sql::{self, Mode, Statement},
    workflow::{self, Document, Phase, Workflow},
};
use sprag_embedded::Engine;
use sprag_runtime::recording::HttpRequest;
use sprag_store::{Sql as _, prelude::*, query::EventRow};

use crate::{Problem, numbers};

/// JSON if the bytes are JSON, and otherwise a string.
pub(crate) fn decode(bytes: &[u8]) -> Value {
    numbers::parse(bytes)
        .unwrap_or_else(|| str::from_utf8(bytes).map_or_else(|_| bytes.escape_ascii().to_string().into(), Value::from))
}

pub(crate) async fn state(broker: &Engine, endpoint: &EndpointName) -> Result<BTreeMap<String, Value>, Problem> {
    let entries = broker.state_scan(endpoint, "", None, u32::MAX).await.map_err(Problem::error)?;
    let read = |key: &str, value: bytes::Bytes| match call::is_key(key) {
        true if key.starts_with(workflow::keys::RECORDS) => {
            Workflow::decode(&value).map(workflow_record).map_err(Problem::error)
        }
        // A workflow's record stands for its journal and signals.
        true if workflow::keys::is_key(key) => Ok(Value::Null),
        true => call::Record::decode(&value).map(call_record).map_err(Problem::error),
        false => Ok(decode(&value)),
    };
    entries.into_iter().map(|(key, entry)| read(&key, entry.value).map(|value| (key, value))).collect()
}

/// What `expect.workflows` matches.
fn workflow_record(workflow: Workflow) -> Value {
    let json = |document: Option<&Document>| document.map_or(Value::Null, |document| decode(&document.body.0));
    let (phase, result, failure) = match (&workflow.phase, &workflow.failure) {
        (Phase::NotStarted, _) => ("not-started", None, None),
        (Phase::Running, None) => ("running", None, None),
        (Phase::Running, Some(failure)) | (Phase::Failed(failure), _) => ("failed", None, Some(failure)),
        (Phase::Completed(output), _) => ("completed", output.as_ref(), None),
        (Phase::Cancelled(_), _) => ("cancelled", None, None),
    };
    json!({
        "type": workflow.event_type,
        "session": workflow.session,
        "phase": phase,
        "status": json(workflow.status.as_ref()),
        "result": json(result),
        "error": failure,
        "waiting_for": workflow.waiting_for(),
        "unshielded": workflow.unshielded.names,
    })
}

pub(crate) fn statement(text: &str) -> Statement {
    let (time, unlimited) = (Duration::from_secs(60), usize::MAX);
    Statement {
        text: text.to_owned(),
        parameters: vec![],
        mode: Mode::Untyped,
        max_rows: unlimited,
        max_bytes: unlimited,
        time,
        run_time: time,
        in_savepoint: false,
        finds_indirect_writes: false,
    }
}

pub(crate) fn typed_statement(text: &str) -> Statement {
    Statement { mode: Mode::Typed, ..statement(text) }
}

pub(crate) async fn query(broker: &Engine, text: &str) -> Result<Vec<Value>, Problem> {
    rows(broker, statement(text)).await
}

/// Each row as an array. Changes are rolled back.
pub(crate) async fn rows(broker: &Engine, statement: Statement) -> Result<Vec<Value>, Problem> {
    let transaction = broker.begin(&"scenario".into()).await.map_err(Problem::error)?;
    let result = broker.statement(transaction, statement).await;
    broker.roll_back(transaction);
    to_json(result)
}

pub(crate) fn to_json(result: Result<sql::Rows, sql::StatementError>) -> Result<Vec<Value>, Problem> {
    Ok(result.map_err(Problem::error)?.rows.into_iter().map(|row| row.into_iter().map(cell).collect()).collect())
}

fn cell(value: sql::Value) -> Value {
    match value {
        sql::Value::Null => Value::Null,
        sql::Value::Boolean(flag) => flag.into(),
        sql::Value::Integer(number) | sql::Value::Timestamp(number) => number.into(),
        sql::Value::Float(number) => number.into(),
        sql::Value::Bytes(bytes) => bytes.escape_ascii().to_string().into(),
        sql::Value::Text(text)
        | sql::Value::Decimal(text)
        | sql::Value::Uuid(text)
        | sql::Value::Json(text)
        | sql::Value::Date(text) => text.into(),
        sql::Value::Array(elements) => elements.into_iter().map(cell).collect(),
    }
}

pub(crate) async fn tables(broker: &Engine) -> Result<Vec<String>, Problem> {
    let sql =
        "SELECT name FROM sqlite_schema WHERE type = 'table' AND name NOT GLOB 'sqlite_*' AND name NOT GLOB 'sprag_*'";
    Ok(query(broker, sql).await?.iter().filter_map(|row| row[0].as_str().map(str::to_owned)).collect())
}

pub(crate) fn event_type(message: &Message) -> EventType {
    let plain = Some(message.event_type()).filter(|name| !name.as_str().is_empty());
    let enveloped = || format::decode(message, &FormatConfig::default()).event_types.into_iter().next();
    plain.or_else(enveloped).unwrap_or_else(|| "(no type)".into())
}

pub(crate) fn label(outgoing: &Outgoing) -> String {
    format!("{} to {}", event_type(&outgoing.message), outgoing.entity)
}

fn without_nulls(mut object: Value) -> Value {
    if let Value::Object(fields) = &mut object {
        fields.retain(|_, value| !value.is_null());
    }
    object
}

pub(crate) fn published(Outgoing { entity, message }: &Outgoing) -> Value {
    let body = match (format::decode(message, &FormatConfig::default()).payload, &message.body) {
        (Some(ref bytes), _) | (None, &Body::Data(ref bytes)) => decode(bytes),
        (None, Body::None) => Value::Null,
        (None, other) => format!("{other:?}").into(),
    };
    let header = |value: &message::Value| match value {
        message::Value::Bool(flag) => json!(flag),
        message::Value::Double(number) => json!(number),
        message::Value::String(text) => json!(text),
        other => other.as_i64().map_or_else(|| format!("{other:?}").into(), Value::from),
    };
    let added_by_host =
        [property::EVENT_TYPE_ID, property::PARENT_MESSAGE_ID, property::ORIGINATING_MESSAGE_ID, property::HOP_COUNT];
    let own = message.properties.iter().filter(|(name, _)| !added_by_host.contains(&name.as_ref()));
    let headers: BTreeMap<_, _> = own.map(|(name, value)| (name, header(value))).collect();
    without_nulls(json!({
        "to": entity,
        "type": event_type(message),
        "id": message.message_id,
        "session": message.session_id,
        "correlation_id": message.correlation_id,
        "reply_to": message.reply_to,
        "reply_to_session": message.reply_to_session_id,
        "delay": message.scheduled_for.map(|due| humantime::format_duration(due.since(sprag_clock::now())).to_string()),
        "headers": (!headers.is_empty()).then_some(headers),
        "body": body,
    }))
}

pub(crate) fn request(request: &HttpRequest) -> Value {
    let headers: Value = request.headers.iter().cloned().collect();
    json!({ "method": request.method, "url": request.url, "headers": headers, "body": decode(&request.body.0) })
}

pub(crate) fn event(EventRow { endpoint, outcome, .. }: &EventRow) -> Value {
    without_nulls(json!({
        "endpoint": endpoint,
        "id": outcome.event_id,
        "type": outcome.event_type,
        "session": outcome.session,
        "outcome": outcome.outcome,
        "error": outcome.error.as_ref().map(|error| &error.kind),
        "reason": outcome.reason,
        "attempts": outcome.attempts,
    }))
}

/// A stored record as `expect.reply` sees it.
pub(crate) fn call_record(record: call::Record) -> Value {
    call_state(record.into_state())
}

pub(crate) fn call_state(state: CallState) -> Value {
    match state {
        CallState::Waiting(status) => json!({ "status": status }),
        CallState::Answered(Answer::Completed(None)) => json!({ "status": "completed" }),
        CallState::Answered(Answer::Completed(Some(reply))) => json!({
            "status": "completed",
            "type": reply.event_type,
            "content_type": reply.content_type,
            "body": decode(&reply.body),
        }),
        CallState::Answered(Answer::Failed { failure, .. }) => {
            json!({ "status": "failed", "error": failure.kind, "text": failure.text })
        }
    }
}
