//! Reads and compares a scenario's values, as `docs/reference/scenario-files.md` specifies.

use std::time::Duration;

use serde_json::Value;

pub(super) fn matches(expected: &Value, actual: &Value) -> bool {
    match (expected, actual) {
        (Value::Object(expected), Value::Object(_)) => expected.iter().all(|(name, it)| matches(it, &actual[name])),
        (Value::Array(expected), Value::Array(actual)) => {
            expected.len() == actual.len() && expected.iter().zip(actual).all(|(left, right)| matches(left, right))
        }
        (_, Value::Null) => expected == "null",
        _ => expected == actual,
    }
}

/// Removes a different item for each expected one, and returns the others.
pub(super) fn remove_expected(expected: &Value, mut actual: Vec<Value>) -> Vec<Value> {
    for item in items(expected) {
        let position = actual.iter().position(|candidate| matches(item, candidate));
        actual.remove(position.unwrap_or_else(|| panic!("expected {item} among {}", Value::from(&actual[..]))));
    }
    actual
}

/// Fails on a key that the runner would otherwise ignore.
pub(super) fn require_known_keys(table: &Value, known: &[&str]) {
    for (key, _) in members(table) {
        assert!(known.contains(&key.as_str()), "the runner does not support the key {key}");
    }
}

pub(super) fn members(table: &Value) -> impl Iterator<Item = (&String, &Value)> {
    table.as_object().into_iter().flatten()
}

pub(super) fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

pub(super) fn text(value: &Value) -> String {
    match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        json => json.to_string(),
    }
}

pub(super) fn duration(text: &str) -> Duration {
    let units = [("ms", 1), ("s", 1_000), ("m", 60_000), ("h", 3_600_000), ("d", 86_400_000)];
    let millis = units.iter().find_map(|(unit, millis)| Some(text.strip_suffix(unit)?.parse::<u64>().ok()? * millis));
    Duration::from_millis(millis.expect("a duration has a number and a unit"))
}
