//! The hashes of all secrets, with their permissions. Hosts that share a database store them in this form.

use std::num::NonZeroU32;

use serde::{Deserialize, Serialize};
use sprag_api::time::Time;
use sprag_core::{
    ids::{EndpointName, EntityName, HandlerName},
    time::Timestamp,
};

use super::{hash::TokenHash, views::TokenLine};
use crate::access::{Access, Origin, Role};

/// The key of [`Credentials`] in the shared state.
pub(super) const KEY: &str = "tokens";

#[derive(Default, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Credentials {
    pub entries: Vec<CreatedToken>,
    pub tickets: Vec<SignInTicket>,
    pub browsers: Vec<BrowserSession>,
}

#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct CreatedToken {
    pub hash: TokenHash,
    pub line: TokenLine,
}

impl CreatedToken {
    pub(super) fn access(&self) -> Access {
        let line = &self.line;
        Access {
            name: line.name.clone(),
            role: line.role,
            endpoint: line.endpoint.clone(),
            expires_at: line.expires_at,
            link: None,
            origin: Origin::Created(self.hash),
            second_role: None,
            entities: line.entities.clone(),
            handler: line.handler.clone(),
            rate: line.rate,
        }
    }
}

/// The ticket of a sign-in link that has not been used.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct SignInTicket {
    pub hash: TokenHash,
    pub until: Timestamp,
    /// The creator's access, with the link's name.
    #[serde(with = "StoredAccess")]
    pub access: Access,
}

/// The token for which a browser has exchanged a ticket.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct BrowserSession {
    pub hash: TokenHash,
    #[serde(with = "StoredAccess")]
    pub access: Access,
}

/// Unlike the API's form of [`Access`], this includes the token that the access depends on.
#[derive(Serialize, Deserialize)]
#[serde(remote = "Access")]
struct StoredAccess {
    name: String,
    role: Role,
    endpoint: Option<EndpointName>,
    expires_at: Option<Time>,
    link: Option<String>,
    #[serde(rename = "ground")]
    origin: Origin,
    /// Only owners create sign-in links, and they need no second role.
    #[serde(skip)]
    second_role: Option<Role>,
    /// Applications cannot sign in.
    #[serde(skip)]
    entities: Vec<EntityName>,
    /// Workers cannot sign in.
    #[serde(skip)]
    handler: Option<HandlerName>,
    /// Looked up from `origin` on each request.
    #[serde(skip)]
    rate: Option<NonZeroU32>,
}
