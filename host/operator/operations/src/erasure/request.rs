//! The checks of a request that need no stored data.

use std::collections::BTreeSet;

use sprag_api::{Error, Result, erasure::Forget};

/// The start of all state keys that Sprag itself writes for an endpoint.
const RESERVED: &str = "$sprag/";

pub(super) fn validate(request: &Forget) -> Result<()> {
    if request.sessions.is_empty() || request.sessions.iter().any(|session| session.as_str().is_empty()) {
        return Err(Error::Invalid("name at least one session; a session id cannot be empty".into()));
    }
    if request.all_endpoints && !request.endpoints.is_empty() {
        return Err(Error::Invalid("`endpoints` cannot be combined with `all_endpoints`".into()));
    }
    for prefix in &request.state_prefixes {
        if prefix.is_empty() {
            return Err(Error::Invalid("a state prefix cannot be empty: it would erase every key".into()));
        }
        if RESERVED.starts_with(prefix.as_str()) || prefix.starts_with(RESERVED) {
            return Err(reserved("prefix", prefix));
        }
        if !prefix.ends_with(is_separator) {
            return Err(Error::Invalid(format!(
                "the state prefix {prefix:?} does not end with a separator, so it would also match the keys of longer \
                 ids, such as {:?}. End it with a separator such as `/`, or name one key with --state-key",
                format!("{prefix}0")
            )));
        }
    }
    for key in &request.state_keys {
        if key.is_empty() {
            return Err(Error::Invalid("a state key cannot be empty".into()));
        }
        if key.starts_with(RESERVED) {
            return Err(reserved("key", key));
        }
    }
    Ok(())
}

fn is_separator(character: char) -> bool {
    character.is_ascii() && !character.is_ascii_alphanumeric()
}

fn reserved(kind: &str, text: &str) -> Error {
    Error::Invalid(format!(
        "the state {kind} {text:?} reaches the keys under {RESERVED}, which hold the timers and call answers of all \
         sessions. Those of the erased session need no {kind}"
    ))
}

/// Returns the prefixes without those that another one covers.
pub(super) fn outermost(prefixes: &[String]) -> Vec<String> {
    let mut kept: Vec<String> = Vec::new();
    for prefix in BTreeSet::from_iter(prefixes) {
        if kept.last().is_none_or(|last| !prefix.starts_with(last.as_str())) {
            kept.push(prefix.clone());
        }
    }
    kept
}
