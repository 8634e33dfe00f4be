//! Outbox rows that no handler's run has committed: those of schedules and webhooks, and delayed messages.

use std::collections::{BTreeMap, BTreeSet};

use sprag_core::{
    effect::StoreWrite,
    ids::{EndpointName, EntityName},
    limits,
    message::Message,
    run::{Outgoing, UnitOfWork},
};
use sprag_store::{Error, Store, query::Page, shared::SharedState};
use tokio::sync::watch;
use tracing::warn;

use super::delayed;
use crate::config::Named;

/// The endpoint that listings and metrics show for the rows of schedules and webhooks.
pub const HOST: &str = "$host";

/// The endpoint to show for a row. A row that was committed with the host's own state has that state's namespace.
pub fn sender_of(stored: &EndpointName) -> EndpointName {
    match stored.as_str().strip_prefix(delayed::NAMESPACE_PREFIX) {
        Some(endpoint) => endpoint.into(),
        None if stored.as_str().starts_with(char::is_control) => HOST.into(),
        None => stored.clone(),
    }
}

/// The outbox through which schedules and incoming webhooks send to remote brokers.
#[derive(Clone)]
pub struct HostOutbox {
    /// Shared by the hosts that have the same schedules.
    pub state: SharedState,
    /// The store of `state`.
    pub store: Named<dyn Store>,
    /// A destination on Service Bus has its size limit.
    pub destinations: BTreeMap<EntityName, Option<usize>>,
    /// At startup, it had rows for other destinations.
    pub has_stranded_rows: bool,
    pub wake_relay: watch::Sender<()>,
}

impl HostOutbox {
    /// Whether listings, metrics and health checks must include it.
    pub fn is_used(&self) -> bool {
        self.has_stranded_rows || !self.destinations.is_empty()
    }

    /// Warns about rows that this host will not send, because an `entity` was changed or removed.
    pub async fn find_stranded_rows(&mut self) {
        let stored = self.stored_destinations().await.unwrap_or_else(|error| {
            warn!(%error, "cannot check the outbox for unsent messages of schedules and webhooks");
            BTreeSet::new()
        });
        for entity in stored.iter().filter(|entity| !self.destinations.contains_key(*entity)) {
            self.has_stranded_rows = true;
            warn!(
                "the outbox has unsent messages for {entity}, which is no longer the `entity` of a schedule or \
                 webhook; restore that setting to send them, or remove them with `sprag outbox drop`"
            );
        }
    }

    /// Reads only as many rows as the store counts. The watchdog reports later ones when they become the oldest.
    async fn stored_destinations(&self) -> Result<BTreeSet<EntityName>, Error> {
        let sender = self.state.namespace();
        let size = self.store.outbox_size().await?.into_iter().find(|(name, _)| name == sender);
        let mut remaining = size.map_or(0, |(_, size)| size.waiting + size.poison);
        let mut destinations = BTreeSet::new();
        let mut page = Page { after: None, limit: 1_000 };
        while remaining > 0 {
            let listing = self.store.outbox(&page).await?;
            for row in listing.items.into_iter().filter(|row| row.endpoint == *sender) {
                remaining = remaining.saturating_sub(1);
                destinations.insert(row.entity);
            }
            let Some(next) = listing.next else { break };
            page.after = Some(next);
        }
        Ok(destinations)
    }

    pub fn serves(&self, destination: &EntityName) -> bool {
        self.destinations.contains_key(destination)
    }

    /// Commits the messages together with `unit`, whose keys are those of [`Self::state`].
    pub async fn send(&self, entity: &EntityName, messages: Vec<Message>, mut unit: UnitOfWork) -> Result<(), Error> {
        for message in messages {
            if let Some(Some(limit)) = self.destinations.get(entity) {
                limits::check_service_bus(&message, *limit)
                    .map_err(|violation| Error::Invalid(format!("cannot send to {entity}: {violation}")))?;
            }
            unit.outgoing.push(Outgoing { entity: entity.clone(), message });
        }
        self.store.write(self.state.namespace(), StoreWrite { unit, ..StoreWrite::default() }).await?;
        self.wake_relay.send_replace(());
        Ok(())
    }
}
