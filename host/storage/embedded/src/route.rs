//! Stores the router's copies in the transaction that accepts the message, and forwards stored rows.

use std::time::Duration;

use sprag_entities::{EntityIndex, Placement, Router, Sink, Unmatched};
use sprag_transport::Receipt;

use crate::{
    capacity::check_room,
    error::Stop,
    index::{Change, NEVER, Place, Slot, Taken},
    messages::{self, Prepared, delete, put_row, read_row, unreadable},
    writer::Tx,
};

impl<'a> Tx<'a> {
    pub(crate) fn router(&self) -> Router<'a> {
        Router::new(self.topology, self.now)
    }

    /// Sends a message, and reports whether it was discarded without leaving a copy anywhere.
    pub(crate) fn send_with_receipt(&mut self, entity: EntityIndex, message: &Prepared) -> Result<Receipt, Stop> {
        let (copies, unmatched) = (self.changes.len(), self.unmatched.len());
        let sequence = messages::send(self, entity, message)?;
        Ok(Receipt { sequence, is_unmatched: self.changes.len() == copies && self.unmatched.len() > unmatched })
    }
}

impl Sink for Tx<'_> {
    type Number = i64;
    type Error = Stop;

    fn store(&mut self, entity: EntityIndex, message: &Prepared, placement: Placement<'_>) -> Result<i64, Stop> {
        match placement {
            Placement::Queued { due, ttl, is_own } => put_row(self, entity, message, due.map(|at| at.0), ttl, is_own),
            Placement::Dead { is_transfer, reason, description } => {
                let seq = put_row(self, entity, message, None, None, false)?;
                let state = if is_transfer { messages::TRANSFER } else { messages::DEAD };
                let slot = Slot { seq, expires_at: NEVER, deliveries: 0, size: message.size };
                messages::bury(self, slot, state, Some(reason), Some(description))?;
                // The cached message would lack the dead-letter properties.
                self.fresh.pop();
                if let Some(Change::Insert { place, .. }) = self.changes.last_mut() {
                    *place = if is_transfer { Place::Transfer } else { Place::Dead };
                }
                Ok(seq)
            }
        }
    }

    fn discard(&mut self, message: Unmatched) -> i64 {
        self.unmatched.push(message);
        self.local.next_sequence()
    }

    fn deduplicate(
        &mut self,
        entity: EntityIndex,
        message: &Prepared,
        window: Duration,
        route: &dyn Fn(&mut Self) -> Result<i64, Stop>,
    ) -> Result<i64, Stop> {
        let target = &self.topology.entities[entity];
        if let Some(first) = messages::seen_before(self, target, message, window)? {
            return Ok(first.0);
        }
        let seq = route(self)?;
        self.execute(
            "INSERT INTO seen (entity, id_hash, message_id, at, seq) VALUES (?1, ?2, ?3, ?4, ?5)",
            (target.id, message.id_hash, message.id().as_str(), self.now.0, seq),
        )?;
        Ok(seq)
    }

    fn check_room(&self, entity: EntityIndex, bytes: u64) -> Result<(), String> {
        check_room(self, entity, bytes).map_err(|stop| stop.to_string())
    }
}

/// A message that waits on an entity which forwards since. Answers where it is when it could not go on: among the transfer dead letters of this
/// one, or, a dead letter, where it was.
pub(crate) fn forward_row(tx: &mut Tx<'_>, taken: &Taken) -> Result<Option<Place>, Stop> {
    let (entity, seq) = (taken.entity, taken.slot.seq);
    let Some(row) = read_row(tx.connection, seq).map_err(unreadable)? else { return Ok(None) };
    if taken.place == Place::Dead {
        let gone = forward_dead(tx, entity, seq, row.reason.as_deref(), row.description.as_deref())?;
        return Ok((!gone).then_some(Place::Dead));
    }
    let to = tx.topology.entities[entity].forward_to;
    let mut prepared = Prepared::exact(row.message)?;
    (prepared.id_assigned, prepared.enqueue_seq) = (row.id_assigned, row.enqueue_seq);
    match tx.router().forward(tx, to, &prepared)? {
        Ok(_) => {
            delete(tx, seq)?;
            Ok(None)
        }
        Err((reason, problem)) => {
            messages::bury(tx, taken.slot, messages::TRANSFER, Some(reason), Some(&problem))?;
            Ok(Some(Place::Transfer))
        }
    }
}

/// A dead letter goes on to the entity that takes those of this one. False: it cannot.
pub(crate) fn forward_dead(
    tx: &mut Tx<'_>,
    entity: EntityIndex,
    seq: i64,
    reason: Option<&str>,
    description: Option<&str>,
) -> Result<bool, Stop> {
    let Some(row) = read_row(tx.connection, seq).map_err(unreadable)? else { return Ok(false) };
    let forwarded = tx.router().forward_dead(tx, entity, &row.message, row.id_assigned, reason, description)?;
    if forwarded {
        delete(tx, seq)?;
    }
    Ok(forwarded)
}
