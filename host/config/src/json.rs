//! Converts a value in a handler's `config` table to JSON.

use serde_json::Value;
use toml::de::DeValue;

/// Decimal numbers keep the digits that were written.
pub(super) fn to_json(value: &DeValue<'_>) -> String {
    let quote = |text: &str| Value::from(text).to_string();
    match value {
        DeValue::String(text) => quote(text),
        DeValue::Integer(number) => i64::from_str_radix(&number.as_str().replace('_', ""), number.radix())
            .map_or_else(|_| quote(&number.to_string()), |number| number.to_string()),
        // JSON has no `inf` or `nan`.
        DeValue::Float(number) if number.as_str().contains('n') => "null".to_owned(),
        DeValue::Float(number) => number.as_str().trim_start_matches('+').replace('_', ""),
        DeValue::Boolean(flag) => flag.to_string(),
        DeValue::Datetime(at) => quote(&at.to_string()),
        DeValue::Array(items) => {
            format!("[{}]", items.iter().map(|item| to_json(item.get_ref())).collect::<Vec<_>>().join(","))
        }
        DeValue::Table(table) => {
            let members = table.iter().map(|(key, value)| quote(key.get_ref()) + ":" + &to_json(value.get_ref()));
            format!("{{{}}}", members.collect::<Vec<_>>().join(","))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decimals_are_not_rounded() {
        let value = DeValue::parse("{ a = [+19.90, 1_234_567_890.123456789012, 0xff], b = 'x' }").unwrap();
        assert_eq!(to_json(value.get_ref()), r#"{"a":[19.90,1234567890.123456789012,255],"b":"x"}"#);
    }
}
