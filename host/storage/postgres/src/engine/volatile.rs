//! Sends a call without waiting for the disk, so that its answer's commit is the only one that does.
//!
//! The log is written in order, and a claim commits no earlier than the messages that it can fetch. A crash that loses
//! the call therefore also loses the claim, whose commit is then fenced, and flushing a claim flushes its calls. That
//! does not hold for a lane that is claimed already, so a send to one waits for the disk.
//!
//! So does a call without a session. Its repeat would get another lane, so no claim orders the two.

use std::sync::Arc;

use parking_lot::Mutex;
use sprag_core::{
    ids::{EndpointName, EntityName, MessageId},
    message::Message,
};
use sprag_entities::Prepared;
use sprag_macros::async_trait;
use sprag_sql::{pool::detach, sql_store::calls::Call as _};
use sprag_transport::{Awaited, Error, Receipt, SentCall, VolatileCall};

use super::{
    calls::{Durability, Insert},
    catalog::{Catalog, Entity},
    local_claims::{LocalClaims, Reservation},
    new_call::NewCall,
    queues::{Queues, transport_error},
    routing::Routed,
    wake::Backend,
};
use crate::connections::Value;

/// The host keeps an unflushed call in memory while its caller waits, so a larger one waits for the disk.
const MAX_BYTES: usize = 16 << 10;

/// Locking the row writes to the log, so the statement's commit waits for the disk. A message leaves its queue only by
/// such a commit. The header has the call's nonce, because sequence numbers can repeat after a crash. With a constant
/// part, the planner may scan all active messages.
const FLUSH: &str = "SELECT count(*) WHERE CASE WHEN EXISTS (SELECT FROM sprag_message \
     WHERE entity = $1 AND part = (SELECT 0) AND seq = $2 AND header = $3 FOR KEY SHARE) THEN true \
     ELSE EXISTS (SELECT FROM pg_stat_get_activity($4) WHERE backend_start = $5) END";

struct QueuedCall {
    queues: Queues,
    entity: i32,
    sequence: i64,
    message: Prepared,
    /// It began before the send, and a crash or a failover ends it.
    witness: Backend,
}

#[async_trait]
impl VolatileCall for QueuedCall {
    async fn flush(&self) -> Result<bool, Error> {
        let values: Vec<Value<'static>> = vec![
            Box::new(self.entity),
            Box::new(self.sequence),
            Box::new(self.message.parts().0.to_vec()),
            Box::new(self.witness.pid),
            Box::new(self.witness.started_at),
        ];
        Ok(self.queues.count(FLUSH, values).await.map_err(transport_error)? > 0)
    }
}

impl Queues {
    /// Returns `None` only if the endpoint already knows `new_id`.
    pub(super) async fn send_call(
        &self,
        name: &EntityName,
        endpoint: &EndpointName,
        message: Message,
        new_id: Option<&MessageId>,
        local_claims: Option<Arc<LocalClaims>>,
    ) -> Result<Option<SentCall>, Error> {
        let entity = self.entity(name).await?;
        // Other subscribers, and a store in another database, must not keep the effects of a message that is then lost.
        let is_direct = !entity.spec.passes_on() && self.0.served.read().contains(endpoint);
        let is_in_order = entity.spec.requires_session && message.scheduled_for.is_none();
        let messages = [Prepared::new(message)?];
        let witness = self.0.wake.listener().filter(|_| is_direct && is_in_order && messages[0].bytes() <= MAX_BYTES);
        let durability = witness.map_or(Durability::Flushed, |it| Durability::Volatile(it.server_started_at));
        let copies = Mutex::new(Vec::new());
        let route = |catalog: &Catalog, entity: &Entity| {
            let sends = catalog.route_sent(entity, &messages)?;
            if entity.spec.passes_on() {
                *copies.lock() = list_copies(catalog, &sends)?;
            }
            Ok(sends)
        };
        // A larger message is not prefetched, and the worker fetches those without a session one after another.
        let local_claims = local_claims.filter(|_| messages[0].bytes() <= MAX_BYTES);
        let commit = |change| {
            let slot = local_claims.as_ref().and_then(|claims| claims.reserve(self, &change));
            let insert = Insert { change, durability, claim: slot.as_ref().map(|slot| Arc::clone(&slot.request)) };
            // A claimed lane must reach the worker even if the caller disconnects.
            detach(Box::pin(self.clone().insert_call(insert, slot, endpoint.clone(), new_id.cloned())))
        };
        let Some(receipt) = self.route_and_commit(name, &route, commit).await?.pop() else { return Ok(None) };
        let [message] = messages;
        let volatile = witness.map(|witness| {
            let sequence = receipt.sequence.0;
            Box::new(QueuedCall { queues: self.clone(), entity: entity.id, sequence, message, witness }) as _
        });
        Ok(Some(SentCall { receipt, copies: copies.into_inner(), volatile }))
    }

    async fn insert_call(
        self,
        insert: Insert,
        slot: Option<Reservation>,
        endpoint: EndpointName,
        new_id: Option<MessageId>,
    ) -> Result<Vec<Receipt>, sprag_store::Error> {
        let work = self.work_of(&insert.change);
        let has_other_lanes = insert.change.lanes().count() > 1;
        let result = match new_id {
            Some(id) => NewCall { insert, endpoint, id }.submit(&self.0.new_calls, &self.0.pool).await,
            None => insert.submit(&self.0.inserts, &self.0.pool).await,
        };
        let mut is_claimed = false;
        match (&result, slot) {
            (Ok(_), Some(slot)) => is_claimed = slot.deliver(&self).await?,
            (Err(sprag_store::Error::Unavailable(_)), Some(slot)) => slot.release_in_doubt(&self),
            _ => {}
        }
        let receipts = result?;
        if !receipts.is_empty() && (has_other_lanes || !is_claimed) {
            self.announce(work);
        }
        Ok(receipts)
    }
}

fn list_copies(catalog: &Catalog, sends: &[Routed]) -> Result<Vec<(EntityName, Awaited)>, Error> {
    let mut copies = Vec::new();
    for lane in sends.iter().flat_map(Routed::lanes).filter(|lane| lane.session_id().is_none()) {
        let entity = catalog.by_id(lane.entity()).map_err(transport_error)?;
        copies.push((entity.spec.name.clone(), Awaited::Key(lane.0.clone())));
    }
    Ok(copies)
}
