//! Stores the router's copies in the transaction that accepts the message, and forwards stored rows.

use std::time::Duration;

use sprag_core::ids::SequenceNumber;
use sprag_entities::{Address, EntityIndex, Letters, Placement, Prepared, Router, Sink, Unmatched};
use sprag_transport::Receipt;

use super::rows::{self, DEAD, SCHEDULED, TRANSFER, alive, bury, delete, find_by_id, put_row, read_row, unreadable};
use crate::{
    error::Stop,
    index::{Change, Detached, NEVER, Place, Settled, Slot},
    writer::Tx,
};

impl<'a> Tx<'a> {
    pub(crate) fn router(&self) -> Router<'a> {
        Router::new(self.topology, self.now)
    }
}

/// Sends all messages, or refuses before it writes any.
pub(crate) fn send_all(tx: &mut Tx<'_>, entity: EntityIndex, batch: &[Prepared]) -> Result<Vec<Receipt>, Stop> {
    alive(tx, entity)?;
    tx.admit(entity, batch.iter().map(|message| u64::from(message.size)).sum())?;
    let send_one = |message| {
        let (copies, unmatched) = (tx.effects.changes.len(), tx.effects.unmatched.len());
        let duplicates = tx.effects.duplicates;
        let sequence = send(tx, entity, message)?;
        let is_unmatched =
            tx.effects.changes.len() == copies && tx.effects.unmatched[unmatched..].iter().any(|it| !it.is_duplicate());
        Ok(Receipt { sequence, is_unmatched, is_duplicate: tx.effects.duplicates > duplicates })
    };
    batch.iter().map(send_one).collect()
}

/// Sends: through duplicate detection, to every subscription of a topic whose rules let it through, onward where the entity forwards.
pub(crate) fn send(tx: &mut Tx<'_>, entity: EntityIndex, prepared: &Prepared) -> Result<SequenceNumber, Stop> {
    alive(tx, entity)?;
    tx.router().send(tx, entity, prepared).map(SequenceNumber)
}

/// Puts a message of the host's own: no duplicate detection, but nothing (`None`) if the host has enqueued that id already.
pub(crate) fn enqueue(
    tx: &mut Tx<'_>,
    entity: EntityIndex,
    prepared: &Prepared,
) -> Result<Option<SequenceNumber>, Stop> {
    alive(tx, entity)?;
    if !prepared.id_assigned && find_by_id(tx, entity, prepared.id_hash, prepared.id(), false)?.is_some() {
        return Ok(None);
    }
    Ok(Some(SequenceNumber(tx.router().send_own(tx, entity, prepared)?)))
}

/// A scheduled message becomes one that can be received, under a new number: it takes its place behind what is there now.
pub(crate) fn come_due(tx: &mut Tx<'_>, entity: EntityIndex, seq: i64) -> Result<(), Stop> {
    if tx.topology.entities[entity].spec.passes_on() {
        let Some(row) = read_row(tx.connection, seq).map_err(unreadable)?.filter(|row| row.state == SCHEDULED) else {
            return Ok(());
        };
        let mut prepared = Prepared::new(row.message)?;
        (prepared.id_assigned, prepared.enqueue_seq) = (row.id_assigned, row.enqueue_seq.or(Some(seq)));
        tx.router().pass_on(tx, entity, &prepared)?;
        delete(tx, seq)?;
        tx.change(Change::Unscheduled { seq, active: None });
        return Ok(());
    }
    let new = tx.local.next_sequence();
    // Its lifetime starts now, as on a topic. The cap prevents an overflow, which SQLite would store as a float.
    let moved = tx.first(
        "UPDATE message SET seq = ?2, enqueue_seq = coalesce(enqueue_seq, seq), state = 0, due = NULL, \
         enqueued_at = ?3, expires_at = ?3 + min(expires_at - due, ?4 - ?3) WHERE seq = ?1 AND state = 1 \
         RETURNING expires_at, size",
        (seq, new, tx.now.0, NEVER - 1),
        |row| Ok((row.get::<_, Option<i64>>(0)?, row.get(1)?)),
    )?;
    // Otherwise it was taken back in the meantime.
    if let Some((expires_at, size)) = moved {
        let slot = Slot { seq: new, expires_at: expires_at.unwrap_or(NEVER), deliveries: 0, size };
        tx.change(Change::Unscheduled { seq, active: Some(slot) });
    }
    Ok(())
}

/// To the dead letters of its entity, or on to where those go. Answers what has become of it: dead, or gone from here. A transfer dead letter
/// stays one.
pub(crate) fn to_dead_letters(
    tx: &mut Tx<'_>,
    at: Address,
    slot: Slot,
    reason: Option<&str>,
    description: Option<&str>,
) -> Result<Settled, Stop> {
    if at.part == Letters::Transfer {
        bury(tx, slot, TRANSFER, reason, description)?;
        return Ok(Settled::Dead);
    }
    let forwards = tx.topology.entities[at.entity].spec.forward_dead_letters_to.is_some();
    if forwards && forward_dead(tx, at.entity, slot.seq, reason, description)? {
        return Ok(Settled::Gone);
    }
    bury(tx, slot, DEAD, reason, description)?;
    Ok(Settled::Dead)
}

impl Sink for Tx<'_> {
    type Number = i64;
    type Error = Stop;

    fn store(&mut self, entity: EntityIndex, message: &Prepared, placement: Placement<'_>) -> Result<i64, Stop> {
        match placement {
            Placement::Queued { due, ttl, is_own } => put_row(self, entity, message, due.map(|at| at.0), ttl, is_own),
            Placement::Dead { is_transfer, reason, description } => {
                let seq = put_row(self, entity, message, None, None, false)?;
                let state = if is_transfer { TRANSFER } else { DEAD };
                let slot = Slot { seq, expires_at: NEVER, deliveries: 0, size: message.size };
                bury(self, slot, state, Some(reason), Some(description))?;
                // The cached message would lack the dead-letter properties.
                self.effects.fresh.pop();
                if let Some(Change::Insert { place, .. }) = self.effects.changes.last_mut() {
                    *place = if is_transfer { Place::Transfer } else { Place::Dead };
                }
                Ok(seq)
            }
        }
    }

    fn discard(&mut self, message: Unmatched) -> i64 {
        self.effects.unmatched.push(message);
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
        if let Some(first) = rows::seen_before(self, target, message, window)? {
            self.effects.duplicates += 1;
            self.effects.unmatched.push(Unmatched::duplicate(&target.spec, message));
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
        self.admit(entity, bytes).map_err(|stop| stop.to_string())
    }
}

/// A message that waits on an entity which forwards since. Answers where it is when it could not go on: among the transfer dead letters of this
/// one, or, a dead letter, where it was.
pub(crate) fn forward_row(tx: &mut Tx<'_>, taken: &Detached) -> Result<Option<Place>, Stop> {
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
            bury(tx, taken.slot, TRANSFER, Some(reason), Some(&problem))?;
            Ok(Some(Place::Transfer))
        }
    }
}

/// A dead letter goes on to the entity that takes those of this one. False: it cannot.
fn forward_dead(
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
