//! Tokens as the API shows them.

use std::num::NonZeroU32;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_api::time::Time;
use sprag_core::ids::{EndpointName, EntityName, HandlerName};

use crate::access::Role;

/// A token without its secret value.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct TokenLine {
    pub name: String,
    pub role: Role,
    pub endpoint: Option<EndpointName>,
    /// The queues and topics of an application token; empty for other roles.
    #[serde(default)]
    pub entities: Vec<EntityName>,
    /// The handler of a service token; null for other roles.
    #[serde(default)]
    pub handler: Option<HandlerName>,
    /// The limit in requests per second on each host; null if there is none.
    pub rate: Option<NonZeroU32>,
    pub created_at: Time,
    pub created_by: String,
    pub expires_at: Option<Time>,
}

/// A new token. Its value is returned only once.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct NewToken {
    pub token: String,
    #[serde(flatten)]
    pub line: TokenLine,
    /// Why the audit entry could not be written; null on success. The action took effect in either case.
    pub audit_error: Option<String>,
}

/// A token that has been revoked.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Revoked {
    pub count: u64,
    /// Tokens created with this one. They stay valid, so that services outlive their creator's access.
    pub made: Vec<String>,
    /// Why the audit entry could not be written; null on success. The action took effect in either case.
    pub audit_error: Option<String>,
}
