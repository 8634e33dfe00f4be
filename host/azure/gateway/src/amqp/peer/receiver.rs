//! A link on which the client receives. It fetches as far as credit, the session window and the output buffer allow.
//!
//! An error from a method means that the link must be detached.

use std::{collections::VecDeque, sync::Arc, time::Duration};

use bytes::Bytes;
use sprag_amqp::connection::{LinkKey, Outgoing};
use sprag_core::message::LockToken;
use sprag_embedded::{
    Operation,
    client::{ClientMessage, ClientSession, Error, Mode, Settle},
};

use super::{
    connection::{Connection, Unsettled},
    jobs::{Cancel, Done},
};
use crate::amqp::{
    consumer::Consumer,
    context::Counted,
    failure::Failure,
    message::{self, Handed},
};

/// The limits of one fetch. The one in bytes is applied through the average size of earlier messages.
const FETCH_MESSAGES: usize = 256;
const FETCH_BYTES: usize = 1 << 20;
const INITIAL_AVERAGE_SIZE: usize = 32 << 10;
/// The wait of a fetch that ends only with a message, a change of credit or a detach.
const FOREVER: Duration = Duration::from_secs(86_400 * 365);
/// How long a receive-and-delete link outlives its session lock. On Azure, such a receiver can wait for as long as the
/// lock lasts without getting an error. The session itself is released on time.
const DETACH_GRACE: Duration = Duration::from_secs(2);

pub(super) struct Receiver {
    pub(super) consumer: Consumer,
    link: LinkKey,
    mode: Mode,
    /// Present while a fetch, or the deletion of its messages, is in flight.
    fetch: Option<Cancel>,
    lock_watch: Cancel,
    is_draining: bool,
    /// Fetched messages. They stay here only if they are already deleted and the link has no credit.
    ready: VecDeque<ClientMessage>,
    average_size: usize,
    unsettled: usize,
    _counted_session: Option<Counted>,
}

impl Receiver {
    pub(super) fn start(conn: &mut Connection, link: LinkKey, consumer: Consumer, mode: Mode) -> Box<Self> {
        let lock_watch = Cancel::default();
        if let Some(session) = consumer.session() {
            let grace = if mode == Mode::Delete { DETACH_GRACE } else { Duration::ZERO };
            conn.jobs.wait(watch_lock(link, Arc::clone(session), grace, lock_watch.clone()));
        }
        Box::new(Self {
            _counted_session: consumer.session().map(|_| conn.context.sessions.count()),
            consumer,
            link,
            mode,
            fetch: None,
            lock_watch,
            is_draining: false,
            ready: VecDeque::new(),
            average_size: INITIAL_AVERAGE_SIZE,
            unsettled: 0,
        })
    }

    pub(super) fn cancel_waits(&self) {
        self.lock_watch.cancel();
        self.fetch.iter().for_each(Cancel::cancel);
    }

    pub(super) fn count_settlement(&mut self) {
        self.unsettled = self.unsettled.saturating_sub(1);
    }

    pub(super) fn handle_credit(&mut self, conn: &mut Connection, drain: bool) -> Result<(), Failure> {
        self.is_draining = drain;
        // A fetch in flight uses the old credit. The next one starts when it has returned.
        self.fetch.iter().for_each(Cancel::cancel);
        conn.touch(self.link);
        self.pump(conn)
    }

    /// Delivers ready messages, and starts a fetch if the client can take more and none is in flight.
    pub(super) fn pump(&mut self, conn: &mut Connection) -> Result<(), Failure> {
        self.deliver_ready(conn);
        if self.fetch.is_some() || conn.is_stopping {
            return Ok(());
        }
        let deliverable = conn.amqp.deliverable(self.link) as usize;
        let limit = conn.context.config.max_unsettled;
        if self.is_draining && conn.amqp.credit(self.link) == 0 {
            self.finish_drain(conn);
        } else if deliverable == 0 {
            // A flow frame resumes the link.
        } else if conn.is_output_full() {
            conn.awaiting_output.push(self.link);
        } else if self.unsettled >= limit && !self.reject_expired(conn) {
            let text = format!("{limit} messages of this link are not settled; settle before receiving more");
            return Err(Failure::too_many(text));
        } else {
            self.start_fetch(conn, deliverable);
        }
        Ok(())
    }

    fn start_fetch(&mut self, conn: &mut Connection, deliverable: usize) {
        let max = deliverable.min(FETCH_MESSAGES).min((FETCH_BYTES / self.average_size.max(1)).max(1));
        let wait = if self.is_draining { Duration::ZERO } else { FOREVER };
        let cancel = self.fetch.insert(Cancel::default()).clone();
        let link = self.link;
        let consumer = self.consumer.clone();
        let context = Arc::clone(&conn.context);
        conn.jobs.wait(async move {
            let fetch = async { consumer.receive(max.min(context.engine.meter().wait_to_deliver().await), wait).await };
            let messages = tokio::select! {
                biased;
                messages = fetch => messages,
                () = cancel.cancelled() => Ok(Vec::new()),
            };
            Done::Fetched { link, consumer, messages }
        });
    }

    pub(super) fn finish_fetch(
        &mut self,
        conn: &mut Connection,
        messages: Result<Vec<ClientMessage>, Error>,
    ) -> Result<(), Failure> {
        self.fetch = None;
        if self.mode == Mode::Delete && matches!(messages, Err(Error::SessionLockLost(_))) {
            // `watch_lock` detaches this link after a grace period.
            if self.is_draining {
                self.finish_drain(conn);
            }
            return Ok(());
        }
        let messages = messages?;
        if self.mode == Mode::Delete && !messages.is_empty() {
            self.start_deletion(conn, messages);
            return Ok(());
        }
        self.deliver_fetched(conn, messages)
    }

    /// Deletes the locked messages that the link can still transmit, and releases the others.
    fn start_deletion(&mut self, conn: &mut Connection, mut messages: Vec<ClientMessage>) {
        let deliverable = if conn.is_stopping { 0 } else { conn.amqp.deliverable(self.link) as usize };
        let surplus = locks(messages.split_off(deliverable.min(messages.len())));
        let link = self.link;
        let consumer = self.consumer.clone();
        self.fetch = Some(Cancel::default());
        conn.deletions += 1;
        conn.jobs.write(async move {
            // The surplus is released first, so that the next fetch starts with it.
            settle_all(&consumer, surplus, Settle::Release).await;
            Done::Deleted { link, messages: delete(&consumer, messages).await }
        });
    }

    pub(super) fn deliver_fetched(
        &mut self,
        conn: &mut Connection,
        messages: Vec<ClientMessage>,
    ) -> Result<(), Failure> {
        self.fetch = None;
        let is_exhausted = messages.is_empty();
        self.ready.extend(messages);
        self.deliver_ready(conn);
        if self.is_draining && is_exhausted && conn.amqp.deliverable(self.link) > 0 {
            self.finish_drain(conn);
            return Ok(());
        }
        self.pump(conn)
    }

    fn finish_drain(&mut self, conn: &mut Connection) {
        self.is_draining = false;
        // Fails if the client has detached.
        let _ = conn.amqp.drained(self.link);
    }

    /// Ends the deliveries whose locks have expired. Returns whether there were any.
    fn reject_expired(&mut self, conn: &mut Connection) -> bool {
        let Consumer::Entity(source) = &self.consumer else { return false };
        let held = conn.unsettled.iter().filter(|(_, it)| it.link == self.link && !it.is_settling);
        let expired = source.lapsed(held.map(|(lock, _)| *lock));
        let rejection = Failure::from(Error::LockLost).to_rejection();
        for lock in &expired {
            if let Some(unsettled) = conn.unsettled.remove(lock) {
                self.count_settlement();
                conn.settle_outgoing(unsettled.delivery, &rejection);
            }
        }
        !expired.is_empty()
    }

    /// Delivers as many messages as the credit allows, and releases the others unless they are already deleted.
    fn deliver_ready(&mut self, conn: &mut Connection) {
        while !self.ready.is_empty()
            && conn.amqp.credit(self.link) > 0
            && let Some(message) = self.ready.pop_front()
        {
            self.deliver(conn, &message);
        }
        if !self.ready.is_empty() && self.mode == Mode::PeekLock {
            unlock(conn, self.consumer.clone(), locks(self.ready.drain(..)), Settle::Release);
        }
    }

    fn deliver(&mut self, conn: &mut Connection, message: &ClientMessage) {
        let (tokens, is_strict) = (conn.context.tokens, conn.context.is_strict());
        conn.context.engine.meter().record_call(Operation::Receive);
        conn.context.engine.meter().record_messages(Operation::Receive, 1);
        let settled = self.mode == Mode::Delete;
        let lock = message.lock.map(|lock| lock.token).filter(|_| !settled);
        let (tag, handed) = match lock {
            Some(lock) => (tokens.tag(lock), Handed::Locked(tokens.uuid(lock))),
            None => {
                // This tag settles nothing, but the SDKs parse it as a UUID.
                let mut tag = [0; 16];
                tag[..8].copy_from_slice(&message.sequence.0.to_be_bytes());
                (tag, Handed::Deleted)
            }
        };
        let mut payload = Vec::with_capacity(message.message.body.len() + 512);
        message::write(&mut payload, message, handed, is_strict);
        self.average_size = (self.average_size * 3 + payload.len()) / 4;
        let tag = if is_strict && settled { Bytes::new() } else { Bytes::copy_from_slice(&tag) };
        match conn.amqp.deliver(self.link, Outgoing { tag, payload: payload.into(), format: 0, settled }) {
            Ok(delivery) => {
                conn.touch(self.link);
                if let Some(lock) = lock {
                    conn.unsettled.insert(lock, Unsettled { link: self.link, delivery, is_settling: false });
                    self.unsettled += 1;
                }
            }
            // The message exceeds the receiver's limit, or the link has just closed. The attempt counts as a delivery.
            Err(error) => {
                tracing::debug!(%error, sequence = message.sequence.0, "cannot deliver a message");
                if let Some(lock) = lock {
                    unlock(conn, self.consumer.clone(), vec![lock], Settle::Abandon { modified: Vec::new() });
                }
            }
        }
    }
}

/// Releases the messages of a fetch that outlived its link. A session's messages were released with the session.
pub(super) fn release_orphans(conn: &mut Connection, consumer: Consumer, fetched: Result<Vec<ClientMessage>, Error>) {
    if let (Consumer::Entity(_), Ok(messages)) = (&consumer, fetched) {
        unlock(conn, consumer, locks(messages), Settle::Release);
    }
}

fn locks(messages: impl IntoIterator<Item = ClientMessage>) -> Vec<LockToken> {
    messages.into_iter().filter_map(|message| Some(message.lock?.token)).collect()
}

/// Returns undelivered messages to their entity, in order.
fn unlock(conn: &mut Connection, consumer: Consumer, locks: Vec<LockToken>, settle: Settle) {
    conn.jobs.write(async move {
        settle_all(&consumer, locks, settle).await;
        Done::Nothing
    });
}

async fn settle_all(consumer: &Consumer, locks: Vec<LockToken>, settle: Settle) {
    for lock in locks {
        if let Err(error) = consumer.settle(lock, settle.clone()).await {
            tracing::debug!(%error, "cannot release an undelivered message");
        }
    }
}

/// Deletes messages and returns those that were deleted. The others are redelivered when their locks expire.
async fn delete(consumer: &Consumer, messages: Vec<ClientMessage>) -> Vec<ClientMessage> {
    let deletions = messages.into_iter().map(|message| async move {
        if let Err(error) = consumer.settle(message.lock?.token, Settle::Complete).await {
            tracing::warn!(sequence = message.sequence.0, %error, "cannot delete a message, so it is not delivered");
            return None;
        }
        Some(message)
    });
    futures_util::future::join_all(deletions).await.into_iter().flatten().collect()
}

/// Waits until the session's lock has expired without a renewal.
async fn watch_lock(link: LinkKey, session: Arc<ClientSession>, grace: Duration, cancel: Cancel) -> Done {
    loop {
        tokio::select! {
            biased;
            () = cancel.cancelled() => return Done::Nothing,
            () = tokio::time::sleep(session.remaining() + grace + Duration::from_millis(1)) => {}
        }
        if !session.is_held() {
            return Done::SessionLost { link, session: session.id().clone() };
        }
    }
}
