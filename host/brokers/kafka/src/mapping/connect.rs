//! The envelope of Kafka Connect's JSON converter: `{"schema": ..., "payload": ...}`.

use std::collections::BTreeMap;

use base64::{Engine as _, prelude::BASE64_STANDARD};
use serde::Deserialize;

use crate::json::{self, Json, Members};

const DECIMAL: &str = "org.apache.kafka.connect.data.Decimal";
const VARIABLE_SCALE_DECIMAL: &str = "io.debezium.data.VariableScaleDecimal";

#[derive(Default, Deserialize)]
#[serde(default)]
struct Schema {
    name: Option<String>,
    parameters: BTreeMap<String, serde_json::Value>,
    /// Its name in the enclosing struct.
    field: String,
    fields: Vec<Schema>,
    items: Option<Box<Schema>>,
    keys: Option<Box<Schema>>,
    values: Option<Box<Schema>>,
}

/// The payload with readable decimals. `None` if the bytes are not an envelope.
pub(super) fn payload(bytes: &[u8]) -> Option<Json> {
    let envelope = Members::parse(bytes).filter(|members| members.0.len() == 2)?;
    let schema = envelope.get("schema").filter(|schema| schema.starts_with('{') || *schema == "null")?;
    let payload = envelope.get("payload")?;
    if !schema.contains("Decimal") {
        return Some(Ok(payload.to_owned()));
    }
    let schema = serde_json::from_str(schema).map_err(|error| format!("invalid Kafka Connect schema: {error}"));
    Some(schema.and_then(|schema| convert(payload, Some(&schema))))
}

fn convert(value: &str, schema: Option<&Schema>) -> Json {
    let Some(schema) = schema.filter(|_| value != "null") else { return Ok(value.to_owned()) };
    let members = || Members::parse(value.as_bytes()).ok_or("a struct or map is not a valid JSON object");
    match (schema.name.as_deref(), value.chars().next()) {
        // The converter's `decimal.format = NUMERIC`.
        (Some(DECIMAL), Some('-' | '0'..='9')) => Ok(json::string(value)),
        (Some(DECIMAL), _) => {
            decimal(json::as_string(value), schema.parameters.get("scale").map(|it| json::unquote(&it.to_string())))
        }
        (Some(VARIABLE_SCALE_DECIMAL), _) => {
            let members = members()?;
            decimal(members.text("value"), members.text("scale"))
        }
        (_, Some('{')) => {
            let fields = BTreeMap::from_iter(schema.fields.iter().map(|field| (&field.field, field)));
            let schema_of = |name: &String| fields.get(name).copied().or(schema.values.as_deref());
            json::object(members()?.0.iter().map(|(name, value)| (name, convert(value, schema_of(name)))))
        }
        (_, Some('[')) => json::array(json::items(value).into_iter().flatten().map(|item| convert_item(item, schema))),
        _ => Ok(value.to_owned()),
    }
}

/// A map whose keys are not strings is an array of pairs.
fn convert_item(item: &str, parent: &Schema) -> Json {
    if parent.keys.is_some()
        && let Some([key, value]) = json::items(item).as_deref()
    {
        return json::array([convert(key, parent.keys.as_deref()), convert(value, parent.values.as_deref())]);
    }
    convert(item, parent.items.as_deref())
}

fn decimal(base64: Option<String>, scale: Option<String>) -> Json {
    let unscaled = base64.and_then(|text| BASE64_STANDARD.decode(text).ok()).ok_or("a decimal is not Base64")?;
    json::decimal(&unscaled, scale.and_then(|text| text.parse().ok()).ok_or("a decimal has no scale")?)
}
