//! Decides which entities and endpoints a caller can send to, call and query.
//!
//! A refusal is the same whether or not its target exists, so an application cannot probe for names.

use sprag_core::{
    call::CALLER,
    format::ingress,
    ids::{EndpointName, EntityName},
    message::{Message, property},
};

use super::{Access, Role};
use crate::{
    problem::{FORBIDDEN, Problem},
    routes::Context,
};

impl Context {
    /// Checks that the caller can send to or call `entity`.
    pub(crate) fn authorize_entity(&self, entity: &EntityName) -> Result<(), Problem> {
        if self.access.role == Role::App && !self.access.has_entity(entity.as_str()) {
            return Err(self.access.out_of_scope(&format!("access entity {entity}")));
        }
        let Some(endpoint) = &self.access.endpoint else { return Ok(()) };
        match self.operations.endpoint_source(endpoint) {
            Some(source) if source == entity => Ok(()),
            Some(source) if topic_of(source) == Some(entity.as_str()) => Err(self.access.limited(
                endpoint,
                &format!(
                    "topic {entity}, which can also deliver to other endpoints; use an application token: \
                     `sprag token create NAME --role app --entity {entity}`"
                ),
            )),
            _ => Err(self.access.limited(endpoint, &format!("entity {entity}"))),
        }
    }

    /// Refuses a token that is restricted to an endpoint, unless `entity` is that endpoint's source.
    pub(crate) fn entity_of(&self, entity: &EntityName) -> Result<(), Problem> {
        match &self.access.endpoint {
            Some(only) if self.operations.endpoint_source(only) != Some(entity) => {
                Err(self.access.limited(only, &format!("entity {entity}")))
            }
            _ => Ok(()),
        }
    }

    /// Keeps an application from posing as a webhook or a schedule. Ids in envelopes and bodies, which only the
    /// endpoint decodes, are kept apart by [`sprag_core::reserved_ids`].
    pub(crate) fn authorize_origin(&self, message: &Message) -> Result<(), Problem> {
        if self.access.role != Role::App {
            return Ok(());
        }
        let id = message.message_id.as_ref().map_or("", |id| id.as_str());
        let prefix = self.reserved_id_prefixes.iter().find(|prefix| id.starts_with(*prefix));
        let header = [ingress::PROPERTY, property::SCHEDULE].into_iter().find(|name| message.property(name).is_some());
        let reserved = match (prefix, header) {
            (Some(prefix), _) => format!("an id that starts with {prefix:?}"),
            (None, Some(header)) => format!("the header {header}"),
            (None, None) => return Ok(()),
        };
        Err(Problem::new(FORBIDDEN, format!("{reserved} is reserved for webhooks and schedules")))
    }

    /// A handler's reply would take the caller's data to this address, so the caller must be able to send there.
    pub(crate) fn authorize_reply_to(&self, address: Option<&str>) -> Result<(), Problem> {
        let Some(address) = address.filter(|address| !address.is_empty()) else { return Ok(()) };
        if self.access.role == Role::App && !self.access.has_entity(address) {
            return Err(self.access.out_of_scope(&format!("set `reply_to` to {address:?}")));
        }
        if address == CALLER { Ok(()) } else { self.entity_of(&address.into()) }
    }

    /// Checks a call's entity and endpoint. Returns the endpoint that the request or the token selects.
    pub(crate) fn authorize_call(
        &self,
        entity: &EntityName,
        endpoint: Option<EndpointName>,
    ) -> Result<Option<EndpointName>, Problem> {
        self.authorize_entity(entity)?;
        if let Some(endpoint) = &endpoint {
            self.authorize_endpoint(endpoint)?;
        }
        self.access.only(endpoint)
    }

    /// Checks that the caller can query `endpoint` or read its replies.
    pub(crate) fn authorize_endpoint(&self, endpoint: &EndpointName) -> Result<(), Problem> {
        if self.access.role != Role::App {
            return self.access.only(Some(endpoint.clone())).map(drop);
        }
        let is_allowed = self.operations.endpoint_source(endpoint).is_some_and(|source| {
            self.access.has_entity(source.as_str())
                || topic_of(source).is_some_and(|topic| self.access.has_entity(topic))
        });
        if is_allowed { Ok(()) } else { Err(self.access.out_of_scope(&format!("access endpoint {endpoint}"))) }
    }
}

impl Access {
    /// A send with a reason is audited.
    pub(crate) fn authorize_reason(&self, reason: Option<&str>) -> Result<(), Problem> {
        if self.role == Role::App && reason.is_some() {
            return Err(Problem::new(FORBIDDEN, "an application token cannot write to the audit log; omit `reason`"));
        }
        Ok(())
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
