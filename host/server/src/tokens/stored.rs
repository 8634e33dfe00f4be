//! The stored form of a token, in `tokens.json` and in the PostgreSQL engine.
//!
//! Release 0.2.0 can share the list during a rolling upgrade, or read it after a rollback. It rejects the whole list if
//! a role is unknown, and drops unknown fields when it rewrites the list. So newer settings are appended to
//! `created_by`, which it preserves, and application and deployer tokens are stored as readers. That release lists and
//! revokes both. It accepts a deployer as a reader, and cannot authenticate an application: see `TokenHash::of`.

use std::num::NonZeroU32;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _, ser::Error as _};
use sprag_api::time::Time;
use sprag_core::ids::{EndpointName, EntityName};

use super::views::TokenLine;
use crate::access::Role;

/// Precedes the JSON of an [`Extension`]. Names of tokens and OIDC users have no spaces, so they cannot forge one.
const SEPARATOR: &str = " sprag-extension=";
/// Follows the creator's name in a deployer token. It is not part of the [`Extension`], because a host that knows only
/// applications rewrites that without unknown fields.
const DEPLOYER_SUFFIX: &str = " sprag-role=deployer";
/// Shown as the endpoint of an application token by a host that does not know the role.
const APP_ENDPOINT: &str = "(application token)";

#[derive(Serialize, Deserialize)]
struct StoredToken {
    name: String,
    role: Role,
    endpoint: Option<EndpointName>,
    created_at: Time,
    created_by: String,
    expires_at: Option<Time>,
}

#[derive(Serialize, Deserialize)]
struct Extension {
    /// Not empty exactly for application tokens.
    entities: Vec<EntityName>,
    rate: Option<NonZeroU32>,
}

pub(super) fn serialize<S: Serializer>(line: &TokenLine, serializer: S) -> Result<S::Ok, S::Error> {
    let TokenLine { name, role, endpoint, entities, rate, created_at, mut created_by, expires_at } = line.clone();
    if role == Role::Deployer {
        created_by += DEPLOYER_SUFFIX;
    }
    if role == Role::App || rate != role.default_rate() {
        created_by += SEPARATOR;
        created_by += &serde_json::to_string(&Extension { entities, rate }).map_err(S::Error::custom)?;
    }
    let (role, endpoint) = match role {
        Role::App => (Role::Reader, Some(APP_ENDPOINT.into())),
        Role::Deployer => (Role::Reader, endpoint),
        Role::Reader | Role::Operator | Role::Owner => (role, endpoint),
    };
    StoredToken { name, role, endpoint, created_at, created_by, expires_at }.serialize(serializer)
}

pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<TokenLine, D::Error> {
    let StoredToken { name, role, endpoint, created_at, created_by, expires_at } =
        StoredToken::deserialize(deserializer)?;
    let (created_by, Extension { entities, rate }) = match created_by.split_once(SEPARATOR) {
        Some((creator, json)) => (creator.to_owned(), serde_json::from_str(json).map_err(D::Error::custom)?),
        None => (created_by, Extension { entities: Vec::new(), rate: role.default_rate() }),
    };
    let (role, created_by) = match created_by.strip_suffix(DEPLOYER_SUFFIX) {
        Some(creator) => (Role::Deployer, creator.to_owned()),
        None => (role, created_by),
    };
    let (role, endpoint) = if entities.is_empty() { (role, endpoint) } else { (Role::App, None) };
    Ok(TokenLine { name, role, endpoint, entities, rate, created_at, created_by, expires_at })
}
