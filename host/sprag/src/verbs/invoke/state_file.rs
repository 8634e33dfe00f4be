//! Reads the file of `--state`: a JSON object with one member per key.

use std::{fs, io, path::Path};

use serde_json::value::RawValue;
use sprag_assembly::failure::Failure;
use sprag_core::input::{json, text};
use sprag_replay::FixedState;

#[derive(Debug, thiserror::Error)]
enum StateFileError {
    #[error(transparent)]
    Io(io::Error),
    #[error(transparent)]
    Encoding(text::DecodeError),
    #[error(transparent)]
    NotJson(serde_json::Error),
    #[error("it is not a JSON object")]
    NotAnObject(#[source] serde_json::Error),
    #[error("key {key:?}: {}", json::cause(.source))]
    InvalidString { key: String, source: serde_json::Error },
    #[error("the key \"\" is empty")]
    EmptyKey,
    #[error("the key {0:?} is repeated")]
    RepeatedKey(String),
}

pub(super) fn read(file: &Path) -> Result<FixedState, Failure> {
    fs::read(file).map_err(StateFileError::Io).and_then(|bytes| parse(&bytes)).map_err(|cause| {
        Failure::usage(format!("cannot read the state in {}: {cause}", file.display()))
            .help(r#"the file holds one JSON object, such as {"balance/c1": 100, "note": "text"}"#)
    })
}

fn parse(bytes: &[u8]) -> Result<FixedState, StateFileError> {
    let text = text::decode(bytes).map_err(StateFileError::Encoding)?;
    let object: &RawValue = serde_json::from_str(&text).map_err(StateFileError::NotJson)?;
    let mut state = FixedState::default();
    for (key, value) in json::members(object).map_err(StateFileError::NotAnObject)? {
        // Other values stay as written, so that numbers keep their digits.
        let value: String = match value.get() {
            string if string.starts_with('"') => serde_json::from_str(string)
                .map_err(|source| StateFileError::InvalidString { key: key.clone(), source })?,
            other => other.to_owned(),
        };
        if key.is_empty() {
            return Err(StateFileError::EmptyKey);
        }
        if state.0.insert(key.clone(), value.into()).is_some() {
            return Err(StateFileError::RepeatedKey(key));
        }
    }
    Ok(state)
}
