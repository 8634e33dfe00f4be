//! Reads the file of `--state`: a JSON object with one member per key.

use std::{fs, path::Path};

use serde_json::value::RawValue;
use sprag_assembly::failure::Failure;
use sprag_core::input::{json, text};
use sprag_replay::FixedState;

pub(super) fn read(file: &Path) -> Result<FixedState, Failure> {
    fs::read(file).map_err(|error| error.to_string()).and_then(|bytes| parse(&bytes)).map_err(|cause| {
        Failure::usage(format!("cannot read the state in {}: {cause}", file.display()))
            .help(r#"the file holds one JSON object, such as {"balance/c1": 100, "note": "text"}"#)
    })
}

fn parse(bytes: &[u8]) -> Result<FixedState, String> {
    let text = text::decode(bytes).map_err(|error| error.to_string())?;
    let object: &RawValue = serde_json::from_str(&text).map_err(|error| error.to_string())?;
    let mut state = FixedState::default();
    for (key, value) in json::members(object).map_err(|_| "it is not a JSON object")? {
        // Other values stay as written, so that numbers keep their digits.
        let value: String = match value.get() {
            string if string.starts_with('"') => {
                serde_json::from_str(string).map_err(|error| format!("key {key:?}: {}", json::cause(&error)))?
            }
            other => other.to_owned(),
        };
        if key.is_empty() || state.0.insert(key.clone(), value.into()).is_some() {
            return Err(format!("the key {key:?} is {}", if key.is_empty() { "empty" } else { "repeated" }));
        }
    }
    Ok(state)
}
