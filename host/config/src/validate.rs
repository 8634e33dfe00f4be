//! Checks the TOML tree against the schema and prepares it for serde.
//!
//! Serde stops at the first error, so this pass finds them all beforehand. Its output has defaults filled in, units
//! converted and secrets read.

use std::net::SocketAddr;

use serde_json::{Value, json};
use sprag_core::identity::MAX_ENDPOINT;
use toml::de::DeValue;

use super::{
    document::{BAD_VALUE, MISSING, Node, RESERVED_KEY, SECRET, UNKNOWN_KEY, nearest, suggest},
    java_properties,
    schema::{Kind, SchemaKey},
    secrets, units,
};

/// Returns `None` if the value is absent or has been reported as invalid.
pub(super) fn validate(node: &Node<'_>, key: SchemaKey) -> Option<Value> {
    match (key.kind(), node.value?) {
        (Kind::Table | Kind::TextOrTable, DeValue::Table(_)) => Some(validate_table(node, key)),
        (Kind::Table, DeValue::Boolean(is_on)) if key.accepts_bool() => {
            Some(if *is_on { validate_table(node, key) } else { Value::Null })
        }
        (Kind::List, DeValue::Array(_)) => validate_list(node, key),
        (Kind::List, _) if key.accepts_one() => Some(json!([validate(node, key.element())?])),
        (Kind::Map, DeValue::Table(_)) => {
            let entry = |name| Some((name, validate(&node.entry(name), key.element())?));
            Some(node.names().into_iter().filter_map(entry).collect())
        }
        (Kind::Secret, _) => read_secret(node).map(Value::from),
        (_, value) => node.check(BAD_VALUE, convert(node, value, key)),
    }
}

pub(super) fn read_secret(node: &Node<'_>) -> Option<String> {
    let reference = node.text().filter(|text| secrets::is_reference(text));
    let reference = reference.ok_or("inline secrets are not allowed; use \"env:NAME\" or \"file:PATH\"");
    node.check(SECRET, node.document.dereference(node.check(SECRET, reference)?))
}

fn validate_table(node: &Node<'_>, table: SchemaKey) -> Value {
    let known = table.strings("x-order");
    for (key, _) in node.table().into_iter().flatten() {
        let name: &str = key.get_ref();
        if table.reserved().contains(&name) {
            let text = format!("`{name}` in {} is not supported; remove it", node.label);
            node.document.report(key.span(), RESERVED_KEY, text);
        } else if !known.contains(&name) {
            let advice = advise_on_unknown_key(name, table);
            node.document.report(key.span(), UNKNOWN_KEY, format!("unknown key `{name}` in {}; {advice}", node.label));
        }
    }
    let field = |key: SchemaKey| {
        let name = key.name;
        let child = node.get(key.name);
        if key.is_required && child.value.is_none() {
            if node.document.is_offline && key.element().kind() == Kind::Secret {
                // An environment override may supply it when the host runs.
                return Some((name, if key.accepts_one() { json!([]) } else { json!("") }));
            }
            node.report(MISSING, format!("{} needs `{name}`, for instance {name} = {}", node.label, key.example()));
        }
        // The default also replaces an invalid value, so that the checks across keys can still run.
        let value = validate(&child, key).or_else(|| {
            let text = key.to_toml(key.schema.get("default")?);
            let default = DeValue::parse(&text).expect("defaults are valid TOML");
            validate(&Node { value: Some(default.get_ref()), ..child }, key)
        });
        Some((name, value?))
    };
    table.keys().filter_map(field).collect()
}

fn advise_on_unknown_key(name: &str, table: SchemaKey) -> String {
    if let Some(advice) = suggest_other_section(name, table) {
        return advice;
    }
    let known = table.strings("x-order");
    match nearest(name, known.iter().copied()) {
        Some(key) => format!("did you mean `{key}`?"),
        None => format!("valid keys: {}", known.join(", ")),
    }
}

/// Both `[[ingress]]` and `[[webhook]]` configure webhooks, in opposite directions, so they are easily confused.
fn suggest_other_section(name: &str, table: SchemaKey) -> Option<String> {
    let (other, difference) = match table.name {
        "webhook" => ("ingress", "receives webhooks, while [[webhook]] sends notifications"),
        "ingress" => ("webhook", "sends notifications, while [[ingress]] receives webhooks into its `entity`"),
        _ => return None,
    };
    let section = table.section(other)?.element();
    let has_key = section.schema["properties"].get(name).is_some();
    has_key.then(|| format!("it is a key of [[{other}]], which {difference}"))
}

/// One invalid item invalidates the list, so items and their nodes always have the same index.
fn validate_list(node: &Node<'_>, list: SchemaKey) -> Option<Value> {
    let items = node.items();
    if items.is_empty() && list.schema["minItems"] == 1 {
        let alternative = if list.is_required { "" } else { " or remove the key" };
        node.report(BAD_VALUE, format!("{} is empty; add an entry{alternative}", node.subject));
        return None;
    }
    let mut values = Vec::new();
    for item in &items {
        let Some(value) = validate(item, list.element()) else { continue };
        // Two secrets may be equal at the end of a rotation, and the error would quote them.
        if value.is_string() && list.element().kind() != Kind::Secret && values.contains(&value) {
            item.report(BAD_VALUE, format!("{}: {value} is listed twice", item.subject));
        }
        values.push(value);
    }
    (values.len() == items.len()).then(|| values.into())
}

fn convert(node: &Node<'_>, value: &DeValue<'_>, key: SchemaKey) -> Result<Value, String> {
    let found = match value {
        DeValue::Integer(number) => format!("the number {number}"),
        DeValue::Boolean(flag) => flag.to_string(),
        other => format!("a value of type {}", other.type_str()),
    };
    let (min, max) = key.range().unwrap_or_default();
    let out_of_range = |shown: String| format!("{shown} is not between {min} and {max}");
    let ratio = |digits: &str| {
        let ratio = digits.parse::<f64>().ok().filter(|ratio| (0.0..=1.0).contains(ratio));
        ratio.map(Value::from).ok_or_else(|| out_of_range(digits.to_owned()))
    };
    let address = |text: &str| text.replace("localhost:", "127.0.0.1:").parse().map(|it: SocketAddr| json!(it));
    match (key.kind(), value) {
        (Kind::Any, _) => Ok(Value::Null),
        (Kind::Bool, DeValue::Boolean(flag)) => Ok(json!(flag)),
        (Kind::Bool, DeValue::String(text)) if key.accepts_both() && text == "both" => Ok(Value::Null),
        (Kind::Bool, _) if key.accepts_both() => Err(format!("expected true, false or \"both\", not {found}")),
        (Kind::Bool, _) => Err(format!("expected true or false, not {found}")),
        (Kind::Integer, DeValue::Integer(digits)) => {
            let number = i64::from_str_radix(digits.as_str(), digits.radix()).ok();
            let is_valid = (min.parse().ok()..=max.parse().ok()).contains(&number);
            is_valid.then(|| json!(number)).ok_or_else(|| out_of_range(digits.to_string()))
        }
        (Kind::Integer, DeValue::String(text)) if key.accepts_auto() && text == "auto" => Ok(json!(text)),
        (Kind::Integer, _) if key.accepts_auto() => Err(format!("expected a whole number or \"auto\", not {found}")),
        (Kind::Integer, _) => Err(format!("expected a whole number, not {found}")),
        (Kind::Ratio, DeValue::Integer(digits)) => ratio(digits.as_str()),
        (Kind::Ratio, DeValue::Float(digits)) => ratio(digits.as_str()),
        (Kind::Ratio, _) => Err(format!("expected a number from 0 to 1, not {found}")),
        (Kind::List, _) if node.depth == 1 => Err(format!("write [[{}]], not {found}", key.name)),
        (Kind::List, _) => Err(format!("expected a list such as {}, not {found}", key.example())),
        (Kind::Table, _) if key.accepts_bool() => {
            Err(format!("expected true, false or a table such as {}, not {found}", key.example()))
        }
        (Kind::Table | Kind::Map, _) if key.schema["examples"].is_null() => {
            Err(format!("expected a table, not {found}"))
        }
        (Kind::Table | Kind::Map, _) => Err(format!("expected a table such as {}, not {found}", key.example())),
        (Kind::Duration, DeValue::String(text)) => match units::duration(text)? {
            time if (units::duration(&min)?..=units::duration(&max)?).contains(&time) => Ok(json!(time)),
            _ => Err(out_of_range(format!("{text:?}"))),
        },
        (Kind::Size, DeValue::String(text)) => match units::bytes(text)? {
            size if (units::bytes(&min)?..=units::bytes(&max)?).contains(&size) => Ok(json!(size)),
            _ => Err(out_of_range(format!("{text:?}"))),
        },
        (Kind::Duration | Kind::Size, _) => {
            Err(format!("expected a quoted string, not {found}, such as {}", key.example()))
        }
        (Kind::Address, DeValue::String(text)) => {
            address(text).map_err(|_| format!("{text:?} is not an address such as {}", key.example()))
        }
        (Kind::AddressOrOff, DeValue::String(text)) if text == "off" => Ok(Value::Null),
        (Kind::AddressOrOff, DeValue::String(text)) => {
            address(text).map_err(|_| format!("{text:?} is neither an address such as {} nor \"off\"", key.example()))
        }
        (_, DeValue::String(text)) => check_text(text, key).map(|()| json!(text)),
        (Kind::Text, DeValue::Boolean(false)) if key.accepts_false() => Ok(Value::Null),
        (Kind::Text, _) if key.accepts_false() => Err(format!("expected a quoted string or false, not {found}")),
        (Kind::TextOrTable, _) => Err(format!("expected a string such as {}, or a table, not {found}", key.example())),
        _ => Err(format!("expected a quoted string, not {found}")),
    }
}

fn check_text(text: &str, key: SchemaKey) -> Result<(), String> {
    let choices = key.strings("enum");
    let length = text.chars().count() as u64;
    match (key.kind(), key.schema["maxLength"].as_u64()) {
        (Kind::Name, _) => check_name(text),
        (Kind::Choice, _) if !choices.contains(&text) => {
            let known = java_properties::advise_on_mechanism(text).filter(|_| key.name == "mechanism");
            let advice = known.map(str::to_owned).or_else(|| suggest(text, &choices));
            let advice = advice.map(|advice| format!("; {advice}")).unwrap_or_default();
            Err(format!("{text:?} is not one of {}{advice}", choices.join(", ")))
        }
        (_, Some(max)) if length > max => Err(format!("it has {length} characters; at most {max} are allowed")),
        _ if text.is_empty() && key.schema["minLength"] != 0 => Err("it is empty".to_owned()),
        _ => Ok(()),
    }
}

/// Names become part of database keys, file names and messages.
pub(super) fn check_name(text: &str) -> Result<(), String> {
    match text.encode_utf16().count() {
        _ if text.trim().is_empty() => Err("a name must not be blank".to_owned()),
        _ if text.contains(char::is_control) => Err(format!("the name {text:?} has control characters")),
        0..=MAX_ENDPOINT => Ok(()),
        units => Err(format!("the name has {units} UTF-16 units; at most {MAX_ENDPOINT} are allowed")),
    }
}
