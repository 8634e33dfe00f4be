//! What calls need from a broker: where a message will go, and a way to wake its caller.

use std::{collections::HashMap, sync::Arc, time::Duration};

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_core::{
    ids::{EndpointName, EntityName, SequenceNumber, SessionId},
    message::Message,
};
use sprag_macros::async_trait;
use tokio::sync::watch;

use crate::{Error, Receipt};

/// A queue or subscription in which a message would be stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Destination {
    pub entity: EntityName,
    /// Why the message would become a dead letter there.
    pub rejection: Option<String>,
    /// How long the message may wait there.
    pub ttl: Option<Duration>,
}

/// The result of [`CallSupport::send_call`].
pub struct SentCall {
    pub receipt: Receipt,
    /// The copies without sessions that a topic or a forwarding queue has stored. The receipt numbers only the first.
    pub copies: Vec<(EntityName, Awaited)>,
    /// Set if a crash of the database can lose the call while this host keeps running.
    pub volatile: Option<Box<dyn VolatileCall>>,
}

/// A call that is in its queue, but may not be on disk.
#[async_trait]
pub trait VolatileCall: Send + Sync {
    /// Makes the call durable. Returns false if it has left its queue and the database may have crashed since the send.
    /// It is then lost, unless it has a record.
    async fn flush(&self) -> Result<bool, Error>;
}

/// The work for which a caller waits.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Awaited {
    /// Has no effect on a source without sessions.
    Session(SessionId),
    /// Has no effect on a source with sessions.
    Message(SequenceNumber),
    /// A message without a session, by a key of the engine that has returned it in [`SentCall::copies`].
    Key(Vec<u8>),
}

/// Dropping it ends the effect of [`CallSupport::prioritize`].
pub type Priority = Box<dyn Send + Sync>;

#[async_trait]
pub trait CallSupport: Send + Sync {
    /// Where filters and forwarding take a message that is sent to `entity`. Without one: where they can take any.
    async fn destinations(&self, entity: &EntityName, message: Option<&Message>) -> Result<Vec<Destination>, Error>;

    /// Sends a call that `endpoint` will answer. A power failure may lose it until its record has committed, or both
    /// [`Self::sync_calls`] and [`VolatileCall::flush`] have returned.
    async fn send_call(
        &self,
        entity: &EntityName,
        endpoint: &EndpointName,
        message: Message,
    ) -> Result<SentCall, Error>;

    /// Like [`Self::send_call`], if the same round trip shows that `endpoint` has stored nothing under the call's id.
    /// `None`: nothing was sent, and the caller has to look the id up.
    async fn send_new_call(
        &self,
        _entity: &EntityName,
        _endpoint: &EndpointName,
        _message: &Message,
    ) -> Result<Option<SentCall>, Error> {
        Ok(None)
    }

    /// Makes all calls durable that have been sent without a [`VolatileCall`].
    async fn sync_calls(&self) -> Result<(), Error> {
        Ok(())
    }

    /// Makes this host claim the work before the rest of the source's backlog, which keeps a share of the claims. The
    /// order within a session does not change.
    fn prioritize(&self, _source: &EntityName, _awaited: Awaited) -> Option<Priority> {
        None
    }

    /// The callers that wait on this host.
    fn callers(&self) -> &Callers;

    /// Wakes the callers of this key on all hosts, after a commit. A notification to another host can be lost.
    fn notify_callers(&self, key: u64) {
        self.callers().wake(key);
    }
}

/// A call's record as this host last committed it.
type OfferedRecord = Option<Bytes>;

/// Waiting callers, by [`sprag_core::call::notification_key`].
#[derive(Clone, Default)]
pub struct Callers(Arc<Mutex<HashMap<u64, watch::Sender<OfferedRecord>>>>);

impl Callers {
    /// Subscribe before reading the call's state, so that no later change is missed.
    pub fn subscribe(&self, key: u64) -> Subscription {
        let changes = self.0.lock().entry(key).or_default().subscribe();
        Subscription { callers: self.clone(), key, changes: Some(changes) }
    }

    /// Saves the callers a read of a record that is durable. It does not wake them.
    pub fn offer_record(&self, key: u64, record: Bytes) {
        if let Some(callers) = self.0.lock().get(&key) {
            callers.send_if_modified(|offered| {
                *offered = Some(record);
                false
            });
        }
    }

    pub fn wake(&self, key: u64) {
        if let Some(callers) = self.0.lock().get(&key) {
            callers.send_modify(|_| {});
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.lock().is_empty()
    }

    pub fn wake_all(&self) {
        self.0.lock().values().for_each(|callers| callers.send_modify(|_| {}));
    }
}

pub struct Subscription {
    callers: Callers,
    key: u64,
    /// `None` only while it is dropped.
    changes: Option<watch::Receiver<OfferedRecord>>,
}

impl Subscription {
    /// From the last [`Callers::offer_record`]. The store may have a newer one.
    pub fn offered_record(&self) -> Option<Bytes> {
        self.changes.as_ref()?.borrow().clone()
    }

    /// Returns once there has been a notification since the previous return. Cancelling the call loses nothing.
    pub async fn changed(&mut self) {
        if let Some(changes) = &mut self.changes {
            changes.changed().await.expect("the sender outlives its last subscription");
        }
    }
}

impl Drop for Subscription {
    fn drop(&mut self) {
        let mut callers = self.callers.0.lock();
        self.changes = None;
        if callers.get(&self.key).is_some_and(watch::Sender::is_closed) {
            callers.remove(&self.key);
        }
    }
}
