//! Finds the one queue or subscription that each of a function's calls goes to.

use std::collections::BTreeMap;

use sprag_core::{
    identity::utf16_len,
    ids::{EntityName, SessionId},
    message::Message,
    workflow::{Call, CallRoutes, OperationId, control::unmarked_message},
};
use sprag_transport::{Destination, Error};

use super::services::WorkflowServices;

/// In UTF-16 units, as for published messages.
const MAX_SESSION: usize = 128;

impl WorkflowServices {
    pub(super) async fn route_calls(
        &self,
        session: &SessionId,
        calls: &[(OperationId, &Call)],
    ) -> Result<CallRoutes<'_>, Error> {
        let mut destinations = BTreeMap::new();
        for (id, call) in calls {
            destinations.insert(*id, self.route_call(call, call.session.as_ref().unwrap_or(session)).await?);
        }
        Ok(CallRoutes { seal: &self.seal, destinations })
    }

    /// The inner error is the reason that the function gets. The outer one is an outage.
    async fn route_call(&self, call: &Call, session: &SessionId) -> Result<Result<EntityName, String>, Error> {
        let text = session.as_str();
        if text.trim().is_empty() || text.chars().any(char::is_control) || utf16_len(text) > MAX_SESSION {
            return Ok(Err(format!("a session id needs 1 to {MAX_SESSION} characters, and no control characters")));
        }
        let message = unmarked_message("call".into(), session, call.event_type.as_str(), call.input.as_ref());
        // A queue's name can contain a slash too.
        let whole = EntityName::from(call.entity.as_str());
        let refusal = match self.config.destinations.check(&whole) {
            Ok(()) => return Ok(self.destinations(&whole, &message).await?.and_then(|all| only(&whole, all))),
            Err(refusal) => refusal,
        };
        let topic = call.entity.rsplit_once('/').map(|(topic, _)| EntityName::from(topic));
        let Some(topic) = topic.filter(|topic| self.config.destinations.check(topic).is_ok()) else {
            return Ok(Err(refusal));
        };
        Ok(self.destinations(&topic, &message).await?.and_then(|mut all| {
            all.retain(|destination| destination.entity.as_str().eq_ignore_ascii_case(whole.as_str()));
            only(&whole, all)
        }))
    }

    async fn destinations(
        &self,
        entity: &EntityName,
        message: &Message,
    ) -> Result<Result<Vec<Destination>, String>, Error> {
        let not_local = || format!("{entity} is not a queue or topic of the host's own engine");
        let Some(support) = self.config.transport.call_support() else { return Ok(Err(not_local())) };
        match support.destinations(entity, Some(message)).await {
            Ok(destinations) => Ok(Ok(destinations)),
            Err(Error::NoSuchEntity(_)) => Ok(Err(not_local())),
            Err(error @ Error::Unavailable(_)) => Err(error),
            Err(refusal) => Ok(Err(refusal.to_string())),
        }
    }
}

fn only(entity: &EntityName, mut destinations: Vec<Destination>) -> Result<EntityName, String> {
    if destinations.len() > 1 {
        let names: Vec<&str> = destinations.iter().map(|destination| destination.entity.as_str()).collect();
        return Err(format!("{entity} passes the message to several subscriptions; call one of {}", names.join(", ")));
    }
    match destinations.pop() {
        None => Err(format!("no subscription filter routes the message to {entity}")),
        Some(Destination { entity, rejection: Some(cause), .. }) => {
            Err(format!("the message would be dead-lettered in {entity}: {cause}"))
        }
        Some(destination) => Ok(destination.entity),
    }
}
