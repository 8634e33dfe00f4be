//! Decides which entities and endpoints a caller can send to, call and query, and which services it can work for.
//!
//! A refusal is the same whether or not its target exists, so an application cannot probe for names.

use sprag_api::EndpointSources;
use sprag_core::{
    call::CALLER,
    ids::{EndpointName, EntityName, HandlerName},
};

use super::{
    permissions::{Access, Origin},
    role::Role,
};
use crate::problem::{FORBIDDEN, Problem};

impl Access {
    /// Checks that the caller can send to or call `entity`.
    pub fn authorize_entity(&self, sources: &dyn EndpointSources, entity: &EntityName) -> Result<(), Problem> {
        if self.role == Role::App && !self.has_entity(entity.as_str()) {
            return Err(self.out_of_scope(&format!("access entity {entity}")));
        }
        let Some(endpoint) = &self.endpoint else { return Ok(()) };
        match sources.endpoint_source(endpoint) {
            Some(source) if source == entity => Ok(()),
            Some(source) if topic_of(source) == Some(entity.as_str()) => Err(self.endpoint_refusal(
                endpoint,
                &format!(
                    "topic {entity}, which can also deliver to other endpoints; use an application token: \
                     `sprag token create NAME --role app --entity {entity}`"
                ),
            )),
            _ => Err(self.endpoint_refusal(endpoint, &format!("entity {entity}"))),
        }
    }

    /// Refuses a token that is restricted to an endpoint, unless `entity` is that endpoint's source.
    pub fn authorize_source(&self, sources: &dyn EndpointSources, entity: &EntityName) -> Result<(), Problem> {
        match &self.endpoint {
            Some(own) if sources.endpoint_source(own) != Some(entity) => {
                Err(self.endpoint_refusal(own, &format!("entity {entity}")))
            }
            _ => Ok(()),
        }
    }

    /// A handler's reply would take the caller's data to this address, so the caller must be able to send there.
    pub fn authorize_reply_to(&self, sources: &dyn EndpointSources, address: Option<&str>) -> Result<(), Problem> {
        let Some(address) = address.filter(|address| !address.is_empty()) else { return Ok(()) };
        if self.role == Role::App && !self.has_entity(address) {
            return Err(self.out_of_scope(&format!("set `reply_to` to {address:?}")));
        }
        if address == CALLER { Ok(()) } else { self.authorize_source(sources, &address.into()) }
    }

    /// Checks that the caller can query `endpoint` or read its replies.
    pub fn authorize_endpoint(&self, sources: &dyn EndpointSources, endpoint: &EndpointName) -> Result<(), Problem> {
        if self.role != Role::App {
            return self.scope_endpoint(Some(endpoint.clone())).map(drop);
        }
        let is_allowed = sources.endpoint_source(endpoint).is_some_and(|source| {
            self.has_entity(source.as_str()) || topic_of(source).is_some_and(|topic| self.has_entity(topic))
        });
        if is_allowed { Ok(()) } else { Err(self.out_of_scope(&format!("access endpoint {endpoint}"))) }
    }

    /// Checks that a caller with the role `service` or `owner` can connect a worker to `handler`.
    pub fn authorize_worker(&self, handler: &HandlerName) -> Result<(), Problem> {
        self.require_unrestricted(&format!("service {handler}"))?;
        let is_allowed = match self.role {
            Role::Service => self.origin == Origin::Host || self.handler.as_ref() == Some(handler),
            role => role == Role::Owner && self.link.is_none(),
        };
        if is_allowed {
            return Ok(());
        }
        let detail = format!(
            "the token {:?} cannot connect a worker to {handler}; create one with `sprag token create NAME --role \
             service --handler {handler}`",
            self.name
        );
        Err(Problem::new(FORBIDDEN, detail))
    }

    /// Brokers ignore the case of entity names.
    fn has_entity(&self, name: &str) -> bool {
        self.entities.iter().any(|entity| entity.as_str().eq_ignore_ascii_case(name))
    }

    fn out_of_scope(&self, action: &str) -> Problem {
        let entities = Vec::from_iter(self.entities.iter().map(EntityName::as_str)).join(", ");
        Problem::new(FORBIDDEN, format!("the token {:?} is restricted to {entities} and cannot {action}", self.name))
    }
}

/// A subscription is named `topic/subscription`.
fn topic_of(source: &EntityName) -> Option<&str> {
    source.as_str().rsplit_once('/').map(|(topic, _)| topic)
}
