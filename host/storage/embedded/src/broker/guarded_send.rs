//! A send that commits together with a compare-and-set of one state key.

use bytes::Bytes;
use sprag_core::{
    effect::StoreWrite,
    ids::{EndpointName, EntityName},
    message::Message,
    run::{StateRead, StateWrite, UnitOfWork, Version},
};
use sprag_entities::Prepared;
use sprag_transport::{Error, Receipt};

use crate::{
    Engine,
    error::Stop,
    messages,
    tracking::{self, PreparedWrite},
};

impl Engine {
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
        let at = self.position(entity)?;
        let messages = self.prepare(at, messages)?;
        let unit = UnitOfWork {
            reads: writes.iter().map(|write| StateRead::Key { key: write.key.clone(), version }).collect(),
            writes,
            ..UnitOfWork::default()
        };
        let write = PreparedWrite::new(StoreWrite { unit, ..StoreWrite::default() }, false)?;
        let bytes = write.bytes() + messages.iter().map(Prepared::bytes).sum::<usize>();
        let written = self.shared.write(bytes, move |tx| {
            // Everything that can refuse comes before the first write.
            let standing = tracking::examine(tx, &namespace, &write, false)?;
            let receipts = messages::send_all(tx, at, &messages)?;
            tracking::write(tx, &namespace, &write, standing, false).map(|_| receipts)
        });
        match written.await {
            Ok(receipts) => Ok(Some(receipts)),
            Err(Stop::Store(sprag_store::Error::StateConflict)) => Ok(None),
            Err(stop) => Err(stop.into()),
        }
    }
}
