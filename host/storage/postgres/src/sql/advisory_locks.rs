//! Keeps handlers' advisory locks off Sprag's keys.
//!
//! A key must reach the server unchanged, so that it excludes the application's own connections. It can be any
//! expression, so each call is rewritten to check its key first. Plain SQL cannot raise an error: a reserved key is
//! replaced with text that is not a number.
//!
//! The locks of single state keys cannot be listed. Commits bypass them instead, in `sprag_lock_state`.

use std::{borrow::Cow, ops::Range};

use sprag_core::sql::Value;

use super::lexer::{Token, call_delimiters};
use crate::{
    abandoned,
    locks::{AdvisoryLock, RESERVED_KEYS},
};

pub(super) const FUNCTIONS: [&str; 4] = [
    "pg_advisory_xact_lock",
    "pg_advisory_xact_lock_shared",
    "pg_try_advisory_xact_lock",
    "pg_try_advisory_xact_lock_shared",
];

/// Replaces a reserved key, so it appears in the server's error in any language. It must contain no comma.
pub(super) const REFUSAL: &str = "this advisory lock key is reserved for Sprag; use another key";

/// The host's own state is locked like that of endpoints with these names. One that is missing here is reserved only
/// while it has rows.
const NAMESPACES: [&str; 9] =
    ["cluster", "event-types", "inbox-purges", "kafka-keys", "limits", "locks", "positions", "probe", "sprag"];

/// The statement that precedes a handler's locks, as the store's user. It takes the marker, and stores a regular
/// expression for the reserved keys, in which a pair is `first,second`.
pub(super) struct Reservation {
    pub(super) sql: String,
    pub(super) parameters: Vec<Value>,
}

impl Reservation {
    pub(super) fn for_store(endpoints: &[String]) -> Self {
        let namespaces = NAMESPACES.map(|name| format!("\u{1}{name}"));
        let names = endpoints.iter().cloned().chain(namespaces).map(Value::Text).collect();
        Self::new(include_str!("store_lock_keys.sql"), vec![Value::Array(names)])
    }

    pub(super) fn for_scratch() -> Self {
        Self::new("SELECT NULL", Vec::new())
    }

    fn new(store_keys: &str, parameters: Vec<Value>) -> Self {
        let sql = format!(
            "SELECT pg_advisory_lock_shared({}), \
             set_config('sprag.reserved_locks', '^(?:(?:{}|{}),.*|' || string_agg(key, '|') || ')$', true) IS NULL \
             FROM (SELECT generate_series({}, {})::text UNION ALL ({store_keys}) UNION ALL \
             SELECT oid::integer || ',0' FROM pg_class WHERE relname LIKE 'sprag\\_%' AND relkind IN ('r', 'S')\
             ) AS reserved(key)",
            AdvisoryLock::HandlersMarker.key(),
            abandoned::MID_STATEMENT,
            abandoned::BETWEEN_STATEMENTS,
            RESERVED_KEYS.start(),
            RESERVED_KEYS.end(),
        );
        Self { sql, parameters }
    }
}

/// A part of the statement and its replacement.
pub(super) type Edit = (Range<usize>, String);

/// The edits for the call of `function` at `position`. Adding zero gives a key the casts that the function would.
pub(super) fn check_call(tokens: &[Token<'_>], position: usize, function: &str) -> Result<Vec<Edit>, String> {
    let refusal = || format!("{function} is not allowed in handlers, except in a call with one or two keys");
    let start = match &tokens[..position] {
        [.., schema, dot] if dot.is('.') && schema.name() == Some("pg_catalog") => schema.span.start,
        [.., dot] if dot.is('.') => return Err(refusal()),
        _ => tokens[position].span.start,
    };
    let head = |open: usize| start..tokens[open].span.end;
    let span = |delimiter: usize| tokens[delimiter].span.clone();
    let replacement = format!("pg_catalog.current_setting('sprag.reserved_locks'), '{REFUSAL}'");
    Ok(match call_delimiters(tokens, position).ok_or_else(refusal)?[..] {
        [open, close] => vec![
            (head(open), format!(" pg_catalog.{function}(pg_catalog.regexp_replace(pg_catalog.int8pl(0, ")),
            (span(close), format!(")::pg_catalog.text, {replacement})::bigint)")),
        ],
        // The check needs both keys, and the subquery evaluates each only once.
        [open, comma, close] => {
            let pair = format!("pg_catalog.regexp_replace(a || ',' || b, {replacement})");
            let call = format!("pg_catalog.{function}(pg_catalog.split_part({pair}, ',', 1)::integer, b)");
            vec![
                (head(open), format!("(SELECT {call} FROM (SELECT pg_catalog.int4pl(0, ")),
                (span(comma), "), pg_catalog.int4pl(0, ".to_owned()),
                (span(close), ") OFFSET 0) AS keys(a, b))".to_owned()),
            ]
        }
        _ => return Err(refusal()),
    })
}

pub(super) fn apply(text: &str, mut edits: Vec<Edit>) -> Cow<'_, str> {
    if edits.is_empty() {
        return text.into();
    }
    edits.sort_unstable_by_key(|(span, _)| span.start);
    let mut edited = String::new();
    let mut copied = 0;
    for (span, replacement) in edits {
        edited.push_str(&text[copied..span.start]);
        edited.push_str(&replacement);
        copied = span.end;
    }
    (edited + &text[copied..]).into()
}
