//! Converts the tokens of releases up to 0.6.0, for `sprag upgrade`. Their hashes do not change.
//!
//! Those releases stored application and deployer tokens as readers, and appended the real role and the rate to
//! `created_by`. Their tokens have no field `entities`.

use std::{fs, io, num::NonZeroU32, path::Path};

use serde::Deserialize;
use serde_json::{Value, json};
use sprag_core::ids::EntityName;
use sprag_store::{Error, shared::SharedState};

use super::{
    credentials::KEY,
    file::{TokenFileError, is_outdated},
};
use crate::access::Role;

/// Precedes the JSON of an [`Extension`]. Names of tokens and OIDC users have no spaces, so they cannot forge one.
const SEPARATOR: &str = " sprag-extension=";
const DEPLOYER_SUFFIX: &str = " sprag-role=deployer";

#[derive(Deserialize)]
struct OldToken {
    role: Role,
    created_by: String,
}

#[derive(Deserialize)]
struct Extension {
    /// Not empty exactly for application tokens.
    entities: Vec<EntityName>,
    rate: Option<NonZeroU32>,
}

/// Converts `tokens.json`, if it exists.
pub fn convert_file(path: &Path) -> Result<(), TokenFileError> {
    let mut tokens: Vec<Value> = match fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        bytes => serde_json::from_slice(&bytes?)?,
    };
    if convert_all(&mut tokens)? {
        sprag_files::replace(path, &serde_json::to_vec_pretty(&tokens)?, sprag_files::Readers::Owner)?;
    }
    Ok(())
}

/// Converts the tokens of an engine or a host group.
pub async fn convert_shared(state: &SharedState) -> Result<(), Error> {
    let convert = |mut credentials: Value| {
        let entries = credentials.get_mut("entries").and_then(Value::as_array_mut).into_iter().flatten();
        // The parser's message is omitted because it can quote a value.
        let has_changed = convert_all(entries.filter_map(|entry| entry.get_mut("line")))
            .map_err(|_| Error::Invalid(format!("the shared value {KEY:?} in sprag_state has an invalid token")))?;
        Ok(has_changed.then_some(credentials))
    };
    state.convert(KEY, convert).await
}

/// Returns whether any token was outdated.
fn convert_all<'a>(tokens: impl IntoIterator<Item = &'a mut Value>) -> serde_json::Result<bool> {
    let mut has_changed = false;
    for token in tokens.into_iter().filter(|token| is_outdated(token)) {
        convert(token)?;
        has_changed = true;
    }
    Ok(has_changed)
}

fn convert(token: &mut Value) -> serde_json::Result<()> {
    let OldToken { mut role, created_by } = OldToken::deserialize(&*token)?;
    let (mut creator, Extension { entities, rate }) = match created_by.split_once(SEPARATOR) {
        Some((creator, json)) => (creator, serde_json::from_str(json)?),
        None => (created_by.as_str(), Extension { entities: Vec::new(), rate: role.default_rate() }),
    };
    if let Some(name) = creator.strip_suffix(DEPLOYER_SUFFIX) {
        (role, creator) = (Role::Deployer, name);
    }
    if !entities.is_empty() {
        role = Role::App;
        token["endpoint"] = Value::Null;
    }
    token["role"] = json!(role);
    token["created_by"] = json!(creator);
    token["entities"] = json!(entities);
    token["rate"] = json!(rate);
    Ok(())
}
