//! A send that commits together with a compare-and-set of one state key.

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
use sprag_transport::Error;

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
        let messages = messages.into_iter().map(Prepared::new).collect::<Result<Vec<_>, _>>()?;
        let unit = UnitOfWork {
            reads: vec![StateRead::Key { key: key.to_owned(), version }],
            writes: vec![StateWrite { key: key.to_owned(), value: Some(value), ttl: None }],
            ..UnitOfWork::default()
        };
        let (store, namespace, unit) = (&self.queues.0.store, &namespace, &unit);
        let commit = |change: Change| async move {
            let destinations = change.destinations();
            let mut write =
                write::Prepared::new(namespace, StoreWrite { unit: unit.clone(), ..StoreWrite::default() })?;
            write.queues = Some(Box::new(change));
            match store.commit_with(vec![write], None).await {
                Ok(_) => {
                    self.queues.0.wake.notify(destinations);
                    Ok(true)
                }
                // A stale route is a conflict too. It leaves the key unchanged, and is repeated with a fresh catalog.
                Err(conflict @ sprag_store::Error::StateConflict) => {
                    let current = store.state_get(namespace, key).await?.map(|row| row.version).unwrap_or_default();
                    if current == version { Err(conflict) } else { Ok(false) }
                }
                Err(error) => Err(error),
            }
        };
        self.queues.route_and_commit(entity, &|catalog, entity| catalog.route_sent(entity, &messages), commit).await
    }
}
