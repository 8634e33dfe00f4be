//! Keeps a host that was frozen during a change of mode from relaying the new mode's messages.
//!
//! A name without a prefix means Service Bus in direct mode, and the engine in connector mode. The mode changes only
//! with an empty outbox, so a token that is current after a claim shows that the rows are from this host's mode.

use std::collections::BTreeMap;

use sprag_core::ids::EndpointName;
use sprag_store::{ENDPOINT_FENCE_KEY, Error, OutboxRow, Store};

use crate::config::ModeToken;

pub(crate) type ModeTokens = BTreeMap<EndpointName, ModeToken>;

pub(super) async fn check(tokens: &ModeTokens, store: &dyn Store, rows: &[OutboxRow]) -> Result<(), Error> {
    for (endpoint, token) in tokens {
        let Some(token) = token.get() else { continue };
        if rows.iter().any(|row| row.endpoint == *endpoint) {
            let stored = store.state_get(endpoint, ENDPOINT_FENCE_KEY).await?;
            if stored.map(|row| row.version).unwrap_or_default() != *token {
                return Err(Error::Fenced);
            }
        }
    }
    Ok(())
}
