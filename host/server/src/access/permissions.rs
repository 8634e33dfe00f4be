//! A caller's role, and its restriction to one endpoint.

use std::num::NonZeroU32;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_api::time::Time;
use sprag_core::ids::{EndpointName, EntityName, HandlerName};

use super::role::Role;
use crate::{
    problem::{FORBIDDEN, Problem},
    tokens::TokenHash,
};

/// The authenticated caller.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Access {
    pub name: String,
    pub role: Role,
    /// The endpoint that the token is restricted to; null for all endpoints.
    pub endpoint: Option<EndpointName>,
    /// Expiry time; null if it never expires.
    pub expires_at: Option<Time>,
    /// The sign-in link that was used, as named in the audit log.
    pub link: Option<String>,
    #[serde(skip)]
    pub(crate) origin: Origin,
    /// An identity provider can grant both operator and deployer, and neither includes the other.
    #[serde(skip)]
    pub(crate) second_role: Option<Role>,
    /// The entities of an application.
    #[serde(skip)]
    pub(crate) entities: Vec<EntityName>,
    /// The handler of a service token.
    #[serde(skip)]
    pub(crate) handler: Option<HandlerName>,
    /// Requests per second. `None` is unlimited.
    #[serde(skip)]
    pub(crate) rate: Option<NonZeroU32>,
}

/// The token from which an access derives. A sign-in link passes it on, and ends with it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Origin {
    /// The host's own token, which lasts as long as the process.
    Host,
    /// A created token, which lasts until it is revoked.
    #[serde(rename = "Kept")]
    Created(TokenHash),
    /// An identity provider's token, which cannot be revoked here.
    Provider,
}

impl Access {
    /// A worker that `sprag dev` admits without a token. It can connect to any service.
    pub(crate) fn local_worker() -> Self {
        Self {
            name: "local worker".to_owned(),
            role: Role::Service,
            endpoint: None,
            expires_at: None,
            link: None,
            origin: Origin::Host,
            second_role: None,
            entities: Vec::new(),
            handler: None,
            rate: None,
        }
    }

    /// Whether the caller presented the host's own token, and not a sign-in that derives from it.
    pub(crate) fn is_host_token(&self) -> bool {
        self.origin == Origin::Host && self.link.is_none()
    }

    pub fn require_role(&self, role: Role) -> Result<(), Problem> {
        self.require_either_role(role, None)
    }

    pub(crate) fn require_either_role(&self, role: Role, alternative: Option<Role>) -> Result<(), Problem> {
        let has = |role| self.role.includes(role) || self.second_role.is_some_and(|second| second.includes(role));
        if has(role) || alternative.is_some_and(has) {
            return Ok(());
        }
        let needed = if role == Role::App { "operator or app" } else { role.name() };
        let needed = alternative.map_or_else(|| needed.to_owned(), |other| format!("{needed} or {}", other.name()));
        let detail =
            format!("this needs the role {needed}; the token {:?} has the role {}", self.name, self.role.name());
        Err(Problem::new(FORBIDDEN, detail))
    }

    /// The endpoint that a request may use: the requested one, or else the token's. `None` stands for all.
    pub fn scope_endpoint(&self, requested: Option<EndpointName>) -> Result<Option<EndpointName>, Problem> {
        match (&self.endpoint, requested) {
            (None, requested) => Ok(requested),
            (Some(own), None) => Ok(Some(own.clone())),
            (Some(own), Some(requested)) if *own == requested => Ok(Some(requested)),
            (Some(own), Some(requested)) => Err(self.endpoint_refusal(own, &format!("endpoint {requested}"))),
        }
    }

    /// Refuses a token that is restricted to an endpoint.
    pub fn require_unrestricted(&self, resource: &str) -> Result<(), Problem> {
        self.endpoint.as_ref().map_or(Ok(()), |own| Err(self.endpoint_refusal(own, resource)))
    }

    /// The problem for a token that is restricted to `own`.
    pub fn endpoint_refusal(&self, own: &EndpointName, resource: &str) -> Problem {
        let detail = format!("the token {:?} is restricted to endpoint {own} and cannot access {resource}", self.name);
        Problem::new(FORBIDDEN, detail)
    }

    /// Whether the caller may see an item of this endpoint.
    pub fn can_see(&self, endpoint: Option<&EndpointName>) -> bool {
        self.endpoint.as_ref().is_none_or(|own| endpoint == Some(own))
    }
}
