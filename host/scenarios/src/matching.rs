//! Compares actual values with a scenario's patterns.

use serde_json::Value;

use crate::{
    Problem, effects,
    file::{Delay, Json},
};

/// Gives header names, delays and bodies one spelling.
pub(crate) fn normalize(item: &Value, is_pattern: bool) -> Value {
    let mut item = item.clone();
    if let Some(headers) = item["headers"].as_object() {
        item["headers"] = headers.iter().map(|(name, value)| (name.to_lowercase(), value.clone())).collect();
    }
    if let Ok(Delay(delay)) = Delay::try_from(Json(item["delay"].clone())) {
        item["delay"] = humantime::format_duration(delay).to_string().into();
    }
    if let Some(text) = item["body"].as_str().filter(|_| is_pattern) {
        item["body"] = effects::decode(text.as_bytes());
    }
    item
}

pub(crate) fn mismatch(title: &str, expected: &[Value], actual: &[Value]) -> Problem {
    let list = |values: &[Value]| match values {
        [] => "nothing".to_owned(),
        _ => values.iter().map(Value::to_string).collect::<Vec<_>>().join("\n          "),
    };
    Problem::failure(format!("{title}\nexpected: {}\nactual:   {}", list(expected), list(actual)))
}

pub(crate) fn all_match(expected: &[Value], actual: &[Value]) -> bool {
    expected.len() == actual.len() && expected.iter().zip(actual).all(|(expected, actual)| matches(expected, actual))
}

/// An object matches if the expected fields do. TOML has no null, so the string "null" matches it.
pub(crate) fn matches(expected: &Value, actual: &Value) -> bool {
    match (expected, actual) {
        (Value::Object(expected), Value::Object(actual)) => {
            expected.iter().all(|(key, value)| matches(value, actual.get(key).unwrap_or(&Value::Null)))
        }
        (Value::Array(expected), Value::Array(actual)) => all_match(expected, actual),
        (Value::Number(expected), Value::Number(actual)) => crate::numbers::are_equal(expected, actual),
        (Value::String(text), Value::Null) => text == "null",
        _ => expected == actual,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn objects_match_partially_and_everything_else_exactly() {
        let actual = json!({ "a": [1, { "b": 2, "c": null }], "d": "5", "e": 9_007_199_254_740_993_i64 });
        assert!(matches(&json!({ "a": [1.0, { "c": "null" }] }), &actual));
        for wrong in [json!({ "a": [1] }), json!({ "d": 5 }), json!({ "x": 1 }), json!({ "e": 1_i64 << 53 })] {
            assert!(!matches(&wrong, &actual), "{wrong}");
        }
    }

    #[test]
    fn a_rounded_number_does_not_match() {
        let compare =
            |left: &str, right: &str| matches(&effects::decode(left.as_bytes()), &effects::decode(right.as_bytes()));
        for (exact, rounded) in [
            ("[820982911946154508]", "[8.209829119461545e17]"),
            ("[18446744073709551617]", "[18446744073709552000]"),
            ("[1.00000000000000000001]", "[1]"),
            ("[1e-999]", "[0]"),
        ] {
            assert!(compare(exact, exact) && !compare(exact, rounded) && !compare(rounded, exact), "{exact}");
        }
        assert!(compare("[0.10000000000000001, 1e2]", "[0.1, 100]"));
    }
}
