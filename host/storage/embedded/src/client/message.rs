//! Messages as clients receive them.

use std::sync::Arc;

use sprag_core::{
    ids::SequenceNumber,
    message::{LockToken, Message},
    time::Timestamp,
};

use crate::{
    error::Stop,
    index::{Locked, NEVER, Place, Slot},
    memory::cache::CachedMessage,
    messages::Settle,
    receiver::Receiver,
};

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// The message is locked until it is settled or the lock expires.
    PeekLock,
    /// The message is deleted from the file before it is returned.
    Delete,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MessageState {
    Active,
    /// Deferred by a client, or parked by a worker.
    Deferred,
    Scheduled,
}

/// The right to settle a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Lock {
    pub token: LockToken,
    /// When it expires unless it is renewed. In a session, this is when the session's lock expires.
    pub until: Timestamp,
}

/// A received or peeked message.
#[derive(Debug, Clone)]
pub struct ClientMessage {
    pub sequence: SequenceNumber,
    /// The number under which it was accepted, which differs if it was scheduled.
    pub enqueue_sequence: SequenceNumber,
    pub state: MessageState,
    /// `None` if it was peeked, or received in [`Mode::Delete`].
    pub lock: Option<Lock>,
    /// Includes this delivery.
    pub delivery_count: u32,
    pub enqueued_at: Timestamp,
    pub expires_at: Option<Timestamp>,
    /// The sender gave no id, so the engine has assigned one.
    pub id_assigned: bool,
    /// A dead letter has the properties `DeadLetterReason` and `DeadLetterErrorDescription`. A forwarded one also has
    /// `rare.dead_letter_source`.
    pub message: Arc<Message>,
}

impl ClientMessage {
    pub(super) fn new(slot: Slot, place: Place, lock: Option<Lock>, loaded: CachedMessage) -> Self {
        Self {
            sequence: SequenceNumber(slot.seq),
            enqueue_sequence: SequenceNumber(loaded.enqueue_seq.unwrap_or(slot.seq)),
            state: match place {
                Place::Active | Place::Dead | Place::Transfer => MessageState::Active,
                Place::Scheduled(_) => MessageState::Scheduled,
                _ => MessageState::Deferred,
            },
            lock,
            delivery_count: slot.deliveries,
            enqueued_at: loaded.enqueued_at,
            expires_at: (slot.expires_at != NEVER).then_some(Timestamp(slot.expires_at)),
            id_assigned: loaded.id_assigned,
            message: loaded.message,
        }
    }
}

/// Reads locked messages. In [`Mode::Delete`] it returns those that it could delete; the others are redelivered.
pub(super) async fn deliver(receiver: &Receiver, locked: &[Locked], mode: Mode) -> Result<Vec<ClientMessage>, Stop> {
    let (instant, wall) = (sprag_clock::Instant::now(), sprag_clock::now());
    let messages = receiver.read(locked, |locked, loaded| {
        let lock = Lock { token: LockToken(locked.lock), until: wall.after(locked.until - instant) };
        ClientMessage::new(locked.slot, locked.place, Some(lock), loaded)
    })?;
    if mode == Mode::PeekLock {
        return Ok(messages);
    }
    // All are queued before the first is awaited, so that they share a transaction.
    let queue = |mut it: ClientMessage| Some((receiver.queue_settlement(it.lock.take()?.token, Settle::Complete), it));
    let pending: Vec<_> = messages.into_iter().filter_map(queue).collect();
    let (mut deleted, mut failure) = (Vec::with_capacity(pending.len()), None);
    for (completion, message) in pending {
        match async { completion?.await }.await {
            Ok(()) => deleted.push(message),
            Err(error) => failure = Some(error),
        }
    }
    failure.filter(|_| deleted.is_empty()).map_or(Ok(deleted), Err)
}
