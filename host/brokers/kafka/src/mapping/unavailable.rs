//! Removes Debezium's placeholder for a large value that an update has not changed.
//!
//! PostgreSQL does not log such a value. A handler that stored the placeholder would overwrite its copy of the value.

use std::{collections::BTreeSet, sync::LazyLock};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tracing::warn;

use crate::json::{self, Members};

/// The default of Debezium's `unavailable.value.placeholder`.
const PLACEHOLDER: &str = "__debezium_unavailable_value";
/// The name-based UUID of the placeholder, which stands in arrays of UUIDs.
const PLACEHOLDER_UUID: &str = "b68a35a7-17ad-35b3-af2a-ae46edb4545a";
/// The points that stand for PostGIS values, as extended WKB.
const GEOMETRIES: [&str; 2] = ["AQEAACDmEAAAAAAA/IPXl8EAAAD8g9eXwQ==", "AQEAACDmEAAADCHn/f9/ZkAYQs77/39WQA=="];
/// No form of the placeholder is longer, even with indentation.
const MAX_LENGTH: usize = 1_024;

/// The placeholder as each type of column has it in JSON.
static FORMS: LazyLock<Vec<Value>> = LazyLock::new(|| {
    let hex = data_encoding::HEXLOWER.encode(PLACEHOLDER.as_bytes());
    let hstore = json!({ PLACEHOLDER: PLACEHOLDER });
    let mut forms = vec![json!(PLACEHOLDER.as_bytes()), json!([PLACEHOLDER_UUID]), json!(hstore.to_string()), hstore];
    for text in [PLACEHOLDER, &BASE64_STANDARD.encode(PLACEHOLDER), &hex] {
        forms.extend([json!(text), json!([text])]);
    }
    forms.extend(GEOMETRIES.map(|wkb| json!({ "wkb": wkb, "srid": 4326 })));
    forms
});

pub(super) fn is_placeholder(value: &str) -> bool {
    let may_be = value.starts_with(['"', '[', '{']) && (PLACEHOLDER.len()..MAX_LENGTH).contains(&value.len());
    may_be && serde_json::from_str(value).is_ok_and(|value| FORMS.contains(&value))
}

/// A change event or a flattened row without its placeholders.
pub(super) struct Cleaned {
    pub(super) json: String,
    /// Those that are missing in the new row.
    pub(super) columns: Vec<String>,
}

/// `None` if there is no placeholder.
pub(super) fn remove_placeholders(event: &Members<'_>, is_envelope: bool) -> Result<Option<Cleaned>, String> {
    if !is_envelope {
        return clean_row(event);
    }
    let clean = |name| {
        let row = event.get(name).and_then(|row| Members::parse(row.as_bytes()));
        row.map_or(Ok(None), |row| clean_row(&row))
    };
    let before = clean("before")?;
    let after = clean("after")?;
    if before.is_none() && after.is_none() {
        return Ok(None);
    }
    let json = json::object::<String>(event.0.iter().map(|(name, value)| {
        let cleaned = match name.as_str() {
            "before" => before.as_ref(),
            "after" => after.as_ref(),
            _ => None,
        };
        (name, Ok(cleaned.map_or(*value, |row| &row.json).to_owned()))
    }))?;
    Ok(Some(Cleaned { json, columns: after.map(|row| row.columns).unwrap_or_default() }))
}

fn clean_row(row: &Members<'_>) -> Result<Option<Cleaned>, String> {
    let unavailable = row.0.iter().filter(|(_, value)| is_placeholder(value));
    let columns = Vec::from_iter(unavailable.map(|(name, _)| name.clone()));
    if columns.is_empty() {
        return Ok(None);
    }
    let kept = row.0.iter().filter(|(name, _)| !columns.contains(name));
    let json = json::object::<String>(kept.map(|(name, value)| (name, Ok((*value).to_owned()))))?;
    Ok(Some(Cleaned { json, columns }))
}

pub(super) fn warn_once(topic: &str, table: &str, columns: &[String]) {
    static WARNED: Mutex<BTreeSet<(String, String)>> = Mutex::new(BTreeSet::new());
    if WARNED.lock().insert((topic.to_owned(), table.to_owned())) {
        warn!(
            topic,
            table,
            ?columns,
            "a change lacks large values that it has not modified, so a handler must keep its copy of them; to get \
             whole rows, set the table's REPLICA IDENTITY to FULL"
        );
    }
}
