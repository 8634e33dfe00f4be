//! Where messages are sent.

use std::sync::Arc;

use sprag_core::{
    ids::{EntityName, SequenceNumber},
    message::Message,
    reserved_ids::mark_unverified,
};

use super::error::Error;
use crate::{
    Engine, Tier,
    entity::{Entity, EntityIndex, EntityKind},
    messages,
};

/// A queue or a topic. Cheap to clone; it stays of use when the entity's settings change, and says so when the entity has gone.
#[derive(Clone)]
pub struct Target {
    engine: Engine,
    at: EntityIndex,
    name: EntityName,
}

impl Engine {
    /// The queue or topic of this name.
    pub fn target(&self, name: &EntityName) -> Result<Target, Error> {
        let topology = self.shared.topology();
        let at = topology.position(name).ok_or_else(|| Error::NoSuchEntity(name.clone()))?;
        let spec = &topology.entities[at].spec;
        match spec.kind {
            EntityKind::Subscription(_) => {
                Err(Error::Refused(format!("{} is a subscription: send to its topic", spec.name)))
            }
            _ => Ok(Target { engine: self.clone(), at, name: spec.name.clone() }),
        }
    }
}

impl Target {
    /// As it was declared.
    pub fn name(&self) -> &EntityName {
        &self.name
    }

    pub fn max_message_size(&self) -> u64 {
        self.entity().spec.max_message_size.min(self.engine.tier().map_or(u64::MAX, Tier::max_message_size))
    }

    pub fn requires_session(&self) -> bool {
        self.entity().spec.requires_session
    }

    fn entity(&self) -> Arc<Entity> {
        Arc::clone(&self.engine.shared.topology().entities[self.at])
    }

    fn there(&self) -> Result<Arc<Entity>, Error> {
        let entity = self.entity();
        match entity.is_gone() {
            true => Err(Error::NoSuchEntity(self.name.clone())),
            false => Ok(entity),
        }
    }

    /// Whether a message could be sent now, without sending one.
    pub fn check(&self) -> Result<(), Error> {
        let entity = self.there()?;
        match entity.spec.status.sends() {
            true => Ok(()),
            false => Err(Error::Disabled { entity: self.name.clone() }),
        }
    }

    /// Sends all or none; those with `scheduled_for` become visible then. Answers their numbers once they are on the disk.
    pub async fn send(&self, mut messages: Vec<Message>) -> Result<Vec<SequenceNumber>, Error> {
        self.check()?;
        messages.iter_mut().for_each(mark_unverified);
        let (shared, batch) = (&self.engine.shared, self.engine.prepare(self.at, messages)?);
        // Service Bus charges a credit for each filter that a message is evaluated against.
        let topology = shared.topology();
        let filters: usize = self.entity().subscriptions.iter().map(|at| topology.entities[*at].rules.len()).sum();
        self.engine.meter().spend((filters * batch.len()) as u64);
        Ok(self.engine.send_prepared(self.at, batch).await?.iter().map(|receipt| receipt.sequence).collect())
    }

    /// Takes scheduled messages back. Those that are there are taken back even where another one is not.
    pub async fn cancel_scheduled(&self, sequences: &[SequenceNumber]) -> Result<(), Error> {
        self.there()?;
        let (sequences, at) = (sequences.to_vec(), self.at);
        let missing = self.engine.shared.write(64 * sequences.len(), move |tx| {
            let mut missing = None;
            for sequence in &sequences {
                if !messages::cancel(tx, at, sequence.0)? {
                    missing.get_or_insert(*sequence);
                }
            }
            Ok(missing)
        });
        match missing.await? {
            Some(sequence) => Err(Error::MessageNotFound(sequence)),
            None => Ok(()),
        }
    }
}
