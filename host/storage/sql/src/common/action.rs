//! The key of an operator action's target.

use sprag_core::ids::{Digest, EndpointName, EventId, SessionId};

use super::write::{Key, event_key};

/// An action on an event has the event's key. One on a whole session has a key that no event has.
pub fn action_key(endpoint: &EndpointName, event: Option<&EventId>, session: Option<&SessionId>) -> Key {
    match event {
        Some(event) => event_key(endpoint, event),
        None => {
            let endpoint = endpoint.as_str();
            let session = session.map(|session| format!("some {session}")).unwrap_or_default();
            Digest::of(format!("session {}:{endpoint}{session}", endpoint.len()).as_bytes()).0.to_vec()
        }
    }
}
