//! Finds a store by its recorded name, and tells whether it holds an endpoint's data.

use std::sync::Arc;

use sprag_config::{Config, StoreRef};
use sprag_core::ids::{EndpointName, MessageId};
use sprag_store::{
    ENDPOINT_FENCE_KEY, Error, Store,
    inbox::{Inbox, InboxOf},
    query::{InboxFilter, Page},
};

use super::keys::Keys;
use crate::databases::{Opened, OpenedDatabases};

pub(super) struct Stores<'a> {
    pub config: &'a Config,
    pub engine: Arc<dyn Store>,
    pub databases: &'a OpenedDatabases,
}

impl Stores<'_> {
    /// `None` for the store in memory, and for one that is no longer configured.
    pub(super) fn store(&self, name: &str) -> Option<Arc<dyn Store>> {
        match self.databases.get(name) {
            Some(Opened::Store(store)) => Some(Arc::clone(store)),
            Some(Opened::Inbox(_)) => None,
            None => (self.config.host.default_store().place() == name).then(|| Arc::clone(&self.engine)),
        }
    }

    pub(super) fn inbox(&self, name: &str) -> Option<Arc<dyn Inbox>> {
        match self.databases.get(name) {
            Some(Opened::Inbox(inbox)) => Some(Arc::clone(inbox)),
            _ => Some(Arc::new(InboxOf::new(self.store(name)?))),
        }
    }

    /// Whether the stores that `keys` names have state, timers or inbox records of the endpoint.
    pub(super) async fn has_data(&self, endpoint: &EndpointName, keys: &Keys) -> Result<bool, Error> {
        Ok(self.has_state(endpoint, &keys.store, "").await?
            || self.any_record(endpoint, keys.inbox_store()).await?.is_some())
    }

    pub(super) async fn has_state(&self, endpoint: &EndpointName, store: &str, prefix: &str) -> Result<bool, Error> {
        let Some(store) = self.store(store) else { return Ok(false) };
        Ok(store.state_scan(endpoint, prefix, None, 2).await?.iter().any(|(key, _)| key != ENDPOINT_FENCE_KEY))
    }

    /// The id of one of the endpoint's inbox records.
    pub(super) async fn any_record(&self, endpoint: &EndpointName, store: &str) -> Result<Option<MessageId>, Error> {
        let Some(inbox) = self.inbox(store) else { return Ok(None) };
        let filter = InboxFilter { endpoint: Some(endpoint.clone()), ..InboxFilter::default() };
        let mut page = Page::default();
        loop {
            let listing = inbox.list(&filter, &page).await?;
            let record = listing.items.into_iter().find(|row| row.lease.is_none());
            if record.is_some() || listing.next.is_none() {
                return Ok(record.map(|row| row.message_id));
            }
            page.after = listing.next;
        }
    }
}

/// Data in memory does not outlast the host anyway.
pub(super) fn is_volatile(store: &str) -> bool {
    StoreRef::Memory(String::new()).place() == store
}

pub(super) fn is_embedded(store: &str) -> bool {
    StoreRef::default().place() == store
}
