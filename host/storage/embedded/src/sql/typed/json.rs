//! `json` and `jsonb`, held as text so that numbers keep their digits.

use std::{cmp::Ordering, collections::BTreeMap};

use serde::Deserialize;
use serde_json::value::RawValue;
use sprag_core::sql::Value;

use super::{
    convert, decimal,
    error::{Result, failure, refusal, unsupported},
    types::{Kind, Type},
};

const MAX_DEPTH: usize = 128;

type Object<'a> = BTreeMap<String, &'a RawValue>;

pub(super) fn read<'a, T: Deserialize<'a>>(text: &'a str) -> Result<T> {
    serde_json::from_str(text)
        .map_err(|error| failure("22P02", format_args!("invalid input syntax for type json: {error}")))
}

pub(super) fn quote(text: &str) -> String {
    serde_json::Value::from(text).to_string()
}

fn members(text: &str) -> Option<Object<'_>> {
    serde_json::from_str(text).ok()
}

pub(super) fn elements(text: &str) -> Option<Vec<&str>> {
    Some(serde_json::from_str::<Vec<&RawValue>>(text).ok()?.into_iter().map(RawValue::get).collect())
}

/// The text that PostgreSQL prints for a `jsonb`: the last of each key, shorter keys first.
pub(super) fn normalize(text: &str) -> Result<String> {
    normalize_at(read::<&RawValue>(text)?.get(), 0)
}

fn normalize_at(text: &str, depth: usize) -> Result<String> {
    if depth > MAX_DEPTH {
        return Err(refusal(format_args!("nests jsonb at most {MAX_DEPTH} levels deep"), "use json or text"));
    }
    let nested = |value: &RawValue| normalize_at(value.get(), depth + 1);
    let string = |text: &str| match text.contains('\0') {
        true => Err(failure("22P05", r"jsonb cannot contain \u0000")),
        false => Ok(quote(text)),
    };
    Ok(match text.as_bytes().first() {
        Some(b'{') => {
            let mut members: Vec<_> = read::<Object<'_>>(text)?.into_iter().collect();
            members.sort_by_key(|(key, _)| key.len());
            let members = members.iter().map(|(key, value)| Ok(format!("{}: {}", string(key)?, nested(value)?)));
            format!("{{{}}}", members.collect::<Result<Vec<_>>>()?.join(", "))
        }
        Some(b'[') => {
            let elements = read::<Vec<&RawValue>>(text)?.into_iter().map(nested);
            format!("[{}]", elements.collect::<Result<Vec<_>>>()?.join(", "))
        }
        Some(b'"') => string(&read::<String>(text)?)?,
        Some(b't' | b'f' | b'n') => text.to_owned(),
        _ => decimal::parse(text)?.to_plain_string(),
    })
}

/// The `->` operator.
pub(super) fn get<'a>(text: &'a str, key: &Value) -> Option<&'a str> {
    match key {
        Value::Text(key) => members(text)?.get(key).map(|value| value.get()),
        Value::Integer(index) => {
            let elements = elements(text)?;
            let index = if *index < 0 { index + elements.len() as i64 } else { *index };
            elements.get(usize::try_from(index).ok()?).copied()
        }
        _ => None,
    }
}

/// The `#>` operator.
pub(super) fn get_path<'a>(text: &'a str, path: &[Value]) -> Option<&'a str> {
    path.iter().try_fold(text, |text, key| match key {
        Value::Text(index) if text.trim_start().starts_with('[') => get(text, &Value::Integer(index.parse().ok()?)),
        key => get(text, key),
    })
}

fn object<'a>(members: impl Iterator<Item = (&'a String, &'a str)>) -> Result<String> {
    let members: Vec<_> = members.map(|(key, value)| format!("{}:{value}", quote(key))).collect();
    normalize(&format!("{{{}}}", members.join(",")))
}

/// The `-` operator with a key.
pub(super) fn remove(text: &str, key: &str) -> Result<String> {
    if let Some(members) = members(text) {
        return object(members.iter().filter(|(name, _)| *name != key).map(|(name, value)| (name, value.get())));
    }
    let mut elements = elements(text).ok_or_else(|| failure("22023", "cannot delete from scalar"))?;
    elements.retain(|element| *element != quote(key));
    Ok(format!("[{}]", elements.join(", ")))
}

/// `jsonb_set` on a normalized value, whose limited depth bounds the recursion.
pub(super) fn set(text: &str, path: &[Value], value: &str) -> Result<String> {
    let (Some(members), [Value::Text(key), rest @ ..]) = (members(text), path) else {
        return Err(unsupported("jsonb_set with a path that does not consist of the keys of objects"));
    };
    let value = match members.get(key) {
        _ if rest.is_empty() => value.to_owned(),
        Some(inner) => set(inner.get(), rest, value)?,
        None => return Ok(text.to_owned()),
    };
    object(members.iter().map(|(name, value)| (name, value.get())).chain([(key, value.as_str())]))
}

/// A value as `->>` returns it.
pub(super) fn unquote(text: &str) -> Result<Option<String>> {
    if text == "null" || text.starts_with('"') { read(text) } else { Ok(Some(text.to_owned())) }
}

pub(super) fn type_name(text: &str) -> &'static str {
    match text.trim_start().as_bytes().first() {
        Some(b'{') => "object",
        Some(b'[') => "array",
        Some(b'"') => "string",
        Some(b't' | b'f') => "boolean",
        Some(b'n') => "null",
        _ => "number",
    }
}

/// The order of normalized values, unless both are arrays or both are objects.
pub(super) fn compare(left: &str, right: &str) -> Result<Ordering> {
    // In PostgreSQL, an empty array sorts before everything else.
    let order = ["null", "string", "number", "boolean", "array", "object"];
    let rank = |text: &str| order.iter().position(|name| *name == type_name(text)).filter(|_| text != "[]");
    Ok(match type_name(left) {
        _ if rank(left) != rank(right) || left == right => rank(left).cmp(&rank(right)),
        "number" => decimal::compare(left, right),
        "array" | "object" => return Err(unsupported("the order of two JSON arrays or objects")),
        _ => unquote(left)?.cmp(&unquote(right)?),
    })
}

/// The `?` operator.
pub(super) fn has_key(text: &str, key: &str) -> bool {
    match members(text) {
        Some(members) => members.contains_key(key),
        None => elements(text).unwrap_or(vec![text]).contains(&quote(key).as_str()),
    }
}

/// The `@>` operator on normalized values. Only at the top level does an array contain a scalar.
pub(super) fn contains(outer: &str, inner: &str) -> bool {
    match outer.starts_with('[') && !inner.starts_with(['[', '{']) {
        true => contains_nested(outer, &format!("[{inner}]")),
        false => contains_nested(outer, inner),
    }
}

fn contains_nested(outer: &str, inner: &str) -> bool {
    if let (Some(outer), Some(inner)) = (members(outer), members(inner)) {
        inner.iter().all(|(key, inner)| outer.get(key).is_some_and(|outer| contains_nested(outer.get(), inner.get())))
    } else if let (Some(outer), Some(inner)) = (elements(outer), elements(inner)) {
        inner.iter().all(|inner| outer.iter().any(|outer| contains_nested(outer, inner)))
    } else {
        decimal::compare(outer, inner).is_eq()
    }
}

/// The `||` operator.
pub(super) fn concatenate(left: &str, right: &str) -> Result<String> {
    if let (Some(mut left), Some(right)) = (members(left), members(right)) {
        left.extend(right);
        return object(left.iter().map(|(key, value)| (key, value.get())));
    }
    let all = [left, right].map(|side| elements(side).unwrap_or(vec![side])).concat();
    Ok(format!("[{}]", all.join(", ")))
}

/// PostgreSQL's `to_json`.
pub(super) fn from_value(value: &Value, ty: Type) -> Result<String> {
    Ok(match value {
        Value::Null => "null".to_owned(),
        Value::Json(text) => text.clone(),
        Value::Float(number) if !number.is_finite() => quote(&convert::to_text(value, ty)?),
        Value::Boolean(_) | Value::Integer(_) | Value::Float(_) | Value::Decimal(_) => convert::to_text(value, ty)?,
        Value::Timestamp(micros) => {
            quote(&(super::time::format(*micros)? + if ty.kind == Kind::TimestampTz { "+00:00" } else { "" }))
        }
        Value::Array(elements) => {
            let elements = elements.iter().map(|element| from_value(element, ty.element()));
            format!("[{}]", elements.collect::<Result<Vec<_>>>()?.join(","))
        }
        _ => quote(&convert::to_output(value, ty)?),
    })
}
