//! The queue or subscription that a connector reads.

use std::sync::Arc;

use sprag_core::ids::{EntityName, SequenceNumber};
use sprag_transport::{Error, Metered, Part, Peeked, ReceivingTransport};

use crate::{address, transport::browser::FIRST_PARTITIONED};

/// The ledger and the probe rely on peeks in one sequence, and each partition has its own. Without the Manage right,
/// only a message's number reveals partitions.
pub(super) fn refuse_partitioned(queue: &EntityName, sequence: SequenceNumber) -> Result<(), Error> {
    if sequence.0 < FIRST_PARTITIONED {
        return Ok(());
    }
    Err(Error::Refused(format!(
        "{queue} is partitioned. In a Standard namespace, forward it to an unpartitioned queue, and read that. A \
         partitioned Premium namespace has no such queues, so move the queue to an unpartitioned namespace"
    )))
}

#[derive(Clone)]
pub struct SourceQueue {
    /// Shared with the namespace's other users, so that throttling slows the intake before it delays their sends.
    pub transport: Arc<dyn ReceivingTransport>,
    pub name: EntityName,
}

impl SourceQueue {
    fn metered(&self) -> Result<&dyn Metered, Error> {
        self.transport.metered().ok_or_else(|| Error::Refused(format!("{} is not on Service Bus", self.name)))
    }

    pub(super) async fn peek(&self, from: SequenceNumber, max: usize) -> Result<Vec<Peeked>, Error> {
        let page = self.metered()?.peek_page(&self.name, from, max).await?;
        page.iter().try_for_each(|peeked| refuse_partitioned(&self.name, peeked.sequence))?;
        Ok(page)
    }

    /// Whether direct mode has left parked messages.
    pub async fn has_parked(&self) -> Result<bool, Error> {
        Ok(!self.transport.peek(&self.name, Part::Parked, None, SequenceNumber(0), 1).await?.is_empty())
    }

    /// Describes the broker's first dead letter, here or on the subscription that forwards here.
    pub async fn describe_dead_letters(&self) -> Result<Option<String>, Error> {
        let parking = address::parked(&self.name);
        for place in self.transport.dead_letter_places(&self.name) {
            let entity = address::without_dead_letters(&place.entity);
            if entity == parking {
                continue;
            }
            let page = match self.transport.peek(&place.entity, place.part, None, SequenceNumber(0), 1).await {
                Err(Error::NoSuchEntity(_)) if place.is_optional => continue,
                page => page?,
            };
            let Some(first) = page.first() else { continue };
            let id = first.message.message_id.as_ref().map_or("", |id| id.as_str());
            let reason = first.dead_letter_reason.as_deref().unwrap_or_default();
            let advice = if address::is_transfer_dead_letters(&place.entity) {
                "resend or delete them with Service Bus Explorer".to_owned()
            } else {
                // Nothing can be sent to a subscription.
                let action = if entity.as_str().contains('/') { "resend and" } else { "replay or" };
                format!("list them with `sprag dead-letters --entity {entity}`, then {action} drop them")
            };
            let queue = place.entity;
            return Ok(Some(format!("Service Bus has dead letters in {queue}, first {id:?} ({reason:?}); {advice}")));
        }
        Ok(None)
    }
}
