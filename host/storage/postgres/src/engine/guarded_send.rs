//! A send that commits together with a compare-and-set of one state key.

use std::sync::Arc;

use bytes::Bytes;
use sprag_core::{
    effect::StoreWrite,
    ids::{EndpointName, EntityName},
    message::Message,
    run::{StateRead, StateWrite, UnitOfWork, Version},
};
use sprag_entities::Prepared;
use sprag_sql::common::write;
use sprag_store::prelude::*;
use sprag_transport::{Error, Receipt};

use super::{change::Change, handle::PostgresEngine};

impl PostgresEngine {
    /// Sends `messages` and sets `key` in one transaction. Returns false, and does neither, unless `key` has `version`.
    pub async fn send_and_set(
        &self,
        entity: &EntityName,
        messages: Vec<Message>,
        namespace: EndpointName,
        (key, version): (&str, Version),
        value: Bytes,
    ) -> Result<bool, Error> {
        let write = StateWrite { key: key.to_owned(), value: Some(value), ttl: None };
        Ok(self.send_if(entity, messages, namespace, version, vec![write]).await?.is_some())
    }

    /// Sends `messages` and applies `writes` in one transaction. Returns `None`, and does neither, unless each written
    /// key has `version`.
    pub async fn send_if(
        &self,
        entity: &EntityName,
        messages: Vec<Message>,
        namespace: EndpointName,
        version: Version,
        writes: Vec<StateWrite>,
    ) -> Result<Option<Vec<Receipt>>, Error> {
        let messages = messages.into_iter().map(Prepared::new).collect::<Result<Vec<_>, _>>()?;
        let unit = UnitOfWork {
            reads: writes.iter().map(|write| StateRead::Key { key: write.key.clone(), version }).collect(),
            writes,
            ..UnitOfWork::default()
        };
        let (store, namespace, unit) = (&self.queues.0.store, &namespace, &unit);
        let commit = |mut change: Change| async move {
            let receipts = Arc::clone(change.receipts.insert(Arc::default()));
            let destinations = change.destinations();
            let mut write =
                write::Prepared::new(namespace, StoreWrite { unit: unit.clone(), ..StoreWrite::default() })?;
            write.queues = Some(Box::new(change));
            match store.commit_with(vec![write], None).await {
                Ok(_) => {
                    self.queues.0.wake.notify(destinations);
                    Ok(Some(std::mem::take(&mut *receipts.lock())))
                }
                // A stale route is a conflict too. It leaves the keys unchanged, and is repeated with a fresh catalog.
                Err(conflict @ sprag_store::Error::StateConflict) => {
                    for write in &unit.writes {
                        let stored = store.state_get(namespace, &write.key).await?;
                        if stored.map(|row| row.version).unwrap_or_default() != version {
                            return Ok(None);
                        }
                    }
                    Err(conflict)
                }
                Err(error) => Err(error),
            }
        };
        self.queues.route_and_commit(entity, &|catalog, entity| catalog.route_sent(entity, &messages), commit).await
    }
}
