//! Recognises and replaces the saved responses that describe an erased session.

use axum::http::{HeaderMap, HeaderValue, header};
use serde_json::Value;
use sprag_core::ids::SessionId;

use super::entry::SavedResponse;
use crate::problem::{Problem, TAKEN};

/// Whether a JSON body has a `session` field, at any depth, with one of these ids. The response to a send has only
/// message ids, and stays.
pub(super) fn names_session(body: &[u8], sessions: &[SessionId]) -> bool {
    const FIELD: &[u8] = b"\"session\"";
    body.windows(FIELD.len()).any(|window| window == FIELD)
        && serde_json::from_slice(body).is_ok_and(|json| has_session(&json, sessions))
}

fn has_session(json: &Value, sessions: &[SessionId]) -> bool {
    match json {
        Value::Array(items) => items.iter().any(|item| has_session(item, sessions)),
        Value::Object(fields) => {
            sessions.iter().any(|id| json["session"] == id.as_str())
                || fields.values().any(|field| has_session(field, sessions))
        }
        _ => false,
    }
}

pub(super) fn replacement() -> SavedResponse {
    let problem = Problem::new(TAKEN, "this request has already been answered, and `sprag forget` erased the response");
    let content_type = (header::CONTENT_TYPE, HeaderValue::from_static("application/problem+json"));
    (TAKEN.0, HeaderMap::from_iter([content_type]), serde_json::json!(problem).to_string().into())
}
