//! Receiving for network clients.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use bytes::Bytes;
use sprag_core::{
    ids::{EntityName, SequenceNumber, SessionId},
    message::LockToken,
    time::Timestamp,
};
use sprag_entities::{Address, Entity, EntityKind};

use super::{
    error::Error,
    message::{ClientMessage, Mode, deliver},
};
use crate::{
    Engine,
    index::{Demand, Index, NEVER, Slot},
    messages::Settle,
    peek,
    receiver::{Receiver, Role},
};

/// A queue, a subscription, or the dead letters of one. It follows changes of the entity's settings.
#[derive(Clone)]
pub struct Source {
    engine: Engine,
    at: Address,
    name: EntityName,
}

/// Which sessions of an entity are listed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sessions {
    /// With messages or a state.
    All,
    /// With active messages.
    WithMessages,
    /// Whose state was set after this.
    UpdatedSince(Timestamp),
}

impl Engine {
    /// The queue or subscription of this name (`topic/subscription`), its dead letters (`…/$DeadLetterQueue`), or
    /// those that it could not forward (`…/$Transfer/$DeadLetterQueue`).
    pub fn source(&self, name: &EntityName) -> Result<Source, Error> {
        let source = self.looked_at(name)?;
        if source.entity().spec.kind == EntityKind::Topic {
            return Err(Error::Refused(format!("{} is a topic: receive from one of its subscriptions", source.name)));
        }
        Ok(source)
    }

    /// A source for peeking. It can be a topic, because, as on Azure, nothing else shows a topic's scheduled messages.
    pub fn looked_at(&self, name: &EntityName) -> Result<Source, Error> {
        let topology = self.shared.topology();
        let at = topology.address(name)?;
        Ok(Source { engine: self.clone(), at, name: topology.entities[at.entity].spec.name.clone() })
    }
}

impl Source {
    /// The entity's declared name, also for its dead letters.
    pub fn name(&self) -> &EntityName {
        &self.name
    }

    /// The lower-case name that per-entity limits apply to: a subscription's topic, or the queue.
    pub fn top_level(&self) -> String {
        let entity = self.entity();
        entity.spec.topic_name().unwrap_or(entity.spec.name.as_str()).to_lowercase()
    }

    pub fn is_dead_letters(&self) -> bool {
        self.at.is_dead()
    }

    /// Whether messages are received through sessions. Dead letters never are.
    pub fn requires_session(&self) -> bool {
        self.entity().spec.requires_session && !self.at.is_dead()
    }

    pub fn lock_duration(&self) -> Duration {
        self.entity().spec.lock_duration
    }

    /// Fails if receiving is not allowed now.
    pub fn check(&self) -> Result<(), Error> {
        Ok(self.engine.shared.index.lock().check_open(self.at)?)
    }

    fn entity(&self) -> Arc<Entity> {
        Arc::clone(&self.engine.shared.topology().entities[self.at.entity])
    }

    fn receiver(&self) -> Receiver {
        Receiver::new(&self.engine.shared, self.at, Role::Client)
    }

    fn check_sessions(&self, expected: bool) -> Result<(), Error> {
        match (self.requires_session(), expected) {
            (true, false) => Err(Error::SessionRequired(self.name.clone())),
            (false, true) => Err(Error::NoSessions(self.name.clone())),
            _ => Ok(()),
        }
    }

    /// Up to `max` messages, as soon as there is one. Returns none after `wait`.
    pub async fn receive(&self, max: usize, wait: Duration, mode: Mode) -> Result<Vec<ClientMessage>, Error> {
        self.check_sessions(false)?;
        let receiver = self.receiver();
        Ok(deliver(&receiver, &receiver.lock(Demand::Credit(max), wait).await?, mode).await?)
    }

    /// All of these deferred messages, or none.
    pub async fn receive_deferred(&self, numbers: &[SequenceNumber], mode: Mode) -> Result<Vec<ClientMessage>, Error> {
        self.check_sessions(false)?;
        let receiver = self.receiver();
        Ok(deliver(&receiver, &receiver.lock_deferred(numbers)?, mode).await?)
    }

    pub async fn settle(&self, lock: LockToken, how: Settle) -> Result<(), Error> {
        Ok(self.receiver().settle(lock, how).await?)
    }

    /// Extends each lock independently, and returns its new end.
    pub fn renew(&self, locks: &[LockToken]) -> Vec<Result<Timestamp, Error>> {
        let (receiver, now) = (self.receiver(), sprag_clock::now());
        self.entity().touch(now);
        self.engine
            .shared
            .with_index(|index| locks.iter().map(|lock| Ok(now.after(index.renew(&receiver.scope, lock.0)?))).collect())
    }

    /// Those of `locks` that have expired or never existed.
    pub fn lapsed(&self, locks: impl IntoIterator<Item = LockToken>) -> Vec<LockToken> {
        let mut index = self.engine.shared.index.lock();
        locks.into_iter().filter(|lock| !index.queue(self.at).is_locked(lock.0)).collect()
    }

    /// Lists messages of any state in sequence order, without locking them.
    pub async fn peek(
        &self,
        from: SequenceNumber,
        max: usize,
        session: Option<&SessionId>,
    ) -> Result<Vec<ClientMessage>, Error> {
        let (entity, at) = (self.entity(), self.at);
        entity.touch(sprag_clock::now());
        if entity.is_gone() {
            return Err(Error::NoSuchEntity(self.name.clone()));
        }
        let select = |index: &Index, from, max| index.browse(at.entity, session, from, max, |it| it.part() == at.part);
        let page = peek::read_page(&self.engine.shared, session, from.0, max, select).await?;
        let peeked = page.into_iter().map(|(slot, place, row)| {
            // The index does not know when a scheduled message will expire.
            let slot = Slot { expires_at: row.expires_at.unwrap_or(NEVER), ..slot };
            ClientMessage::new(slot, place, None, row.into())
        });
        Ok(peeked.collect())
    }

    /// The named session, whether or not it has messages. Fails if another receiver still holds it after `wait`.
    pub async fn accept(&self, session: &SessionId, wait: Duration) -> Result<ClientSession, Error> {
        self.check_sessions(true)?;
        Ok(self.hold(self.receiver().accept(session, wait).await?))
    }

    /// The session with active messages that has waited longest. Returns `None` after `wait`.
    pub async fn accept_next(&self, wait: Duration) -> Result<Option<ClientSession>, Error> {
        self.check_sessions(true)?;
        Ok(self.receiver().accept_next(1, wait).await?.pop().map(|receiver| self.hold(receiver)))
    }

    fn hold(&self, receiver: Receiver) -> ClientSession {
        ClientSession { source: self.clone(), receiver, is_released: AtomicBool::new(false) }
    }

    /// Sessions in the order of their ids.
    pub fn sessions(&self, which: Sessions, skip: usize, max: usize) -> Result<Vec<SessionId>, Error> {
        self.check_sessions(true)?;
        let index = self.engine.shared.index.lock();
        index.check_open(self.at)?;
        let wanted = index.entities[self.at.entity].sessions.iter().filter(|(_, session)| match which {
            Sessions::All => session.state.is_some() || session.has_messages(),
            Sessions::WithMessages => session.all_active().next().is_some(),
            Sessions::UpdatedSince(time) => session.state.is_some() && session.state_at > time.0,
        });
        let mut ids: Vec<_> = wanted.map(|(id, _)| id).collect();
        ids.sort_unstable();
        Ok(ids.into_iter().skip(skip).take(max).cloned().collect())
    }
}

/// A session that a client holds. Unlike a worker's, it is released when it is dropped, because its connection is gone.
///
/// Messages arrive in order and stay locked as long as the session. An abandoned message returns to its position.
pub struct ClientSession {
    source: Source,
    receiver: Receiver,
    is_released: AtomicBool,
}

impl Drop for ClientSession {
    fn drop(&mut self) {
        // This fails only if the lock has already ended.
        let _ = self.receiver.release(Duration::ZERO);
    }
}

impl ClientSession {
    pub fn id(&self) -> &SessionId {
        self.receiver.session().0
    }

    pub fn source(&self) -> &Source {
        &self.source
    }

    /// The index reports one error for a lost message, a lost session and a removed entity.
    fn explain(&self, error: impl Into<Error>) -> Error {
        match error.into() {
            Error::LockLost if self.is_held() => Error::LockLost,
            Error::LockLost if self.source.entity().is_gone() => Error::NoSuchEntity(self.source.name.clone()),
            Error::LockLost => Error::SessionLockLost(self.id().clone()),
            other => other,
        }
    }

    pub fn is_held(&self) -> bool {
        !self.remaining().is_zero()
    }

    /// When the lock expires unless it is renewed, or now if it is lost.
    pub fn locked_until(&self) -> Timestamp {
        sprag_clock::now().after(self.remaining())
    }

    /// Zero if the lock is lost.
    pub fn remaining(&self) -> Duration {
        self.receiver.remaining()
    }

    /// Extends the lock, and returns its new end.
    pub fn renew(&self) -> Result<Timestamp, Error> {
        let duration = self.receiver.renew(self.receiver.session().1).map_err(|error| self.explain(error))?;
        Ok(sprag_clock::now().after(duration))
    }

    pub fn state(&self) -> Result<Option<Bytes>, Error> {
        self.receiver.state().map_err(|error| self.explain(error))
    }

    pub async fn set_state(&self, state: Option<Bytes>) -> Result<(), Error> {
        if let (Some(tier), Some(state)) = (self.source.engine.tier(), &state) {
            let (size, limit) = (state.len() as u64, tier.max_message_size());
            if size > limit {
                let problem = format!("the session state has {size} bytes; Service Bus {tier:?} allows {limit}");
                return Err(Error::TooLarge(problem));
            }
        }
        self.receiver.set_state(state).await.map_err(|error| self.explain(error))
    }

    /// Up to `max` messages in order, as soon as there is one. Returns none after `wait`.
    pub async fn receive(&self, max: usize, wait: Duration, mode: Mode) -> Result<Vec<ClientMessage>, Error> {
        let locked = self.receiver.lock(Demand::Credit(max), wait).await.map_err(|error| self.explain(error))?;
        deliver(&self.receiver, &locked, mode).await.map_err(|error| self.explain(error))
    }

    /// All of these deferred messages, or none.
    pub async fn receive_deferred(&self, numbers: &[SequenceNumber], mode: Mode) -> Result<Vec<ClientMessage>, Error> {
        let locked = self.receiver.lock_deferred(numbers).map_err(|error| self.explain(error))?;
        deliver(&self.receiver, &locked, mode).await.map_err(|error| self.explain(error))
    }

    /// Fails with [`Error::LockLost`] if the session is held but the message is not locked.
    pub async fn settle(&self, lock: LockToken, how: Settle) -> Result<(), Error> {
        self.receiver.settle(lock, how).await.map_err(|error| self.explain(error))
    }

    /// Unsettled messages are available to the next holder at once, and their deliveries do not count.
    pub async fn release(&self) -> Result<(), Error> {
        if self.is_released.swap(true, Relaxed) {
            return Ok(());
        }
        self.receiver.release(Duration::ZERO).map_err(|error| self.explain(error))
    }
}
