//! The transport.

use std::{
    collections::{HashMap, HashSet, VecDeque},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use async_trait::async_trait;
use parking_lot::Mutex;
use sprag_clock::Backoff;
use sprag_core::{
    ids::{EntityName, MessageId, SequenceNumber, SessionId},
    message::{Body, Delivery, LockToken, Message, MessageType},
    time::Timestamp,
};
use sprag_transport::{
    Depth, EntityInfo, EntityMonitor, EntitySettings as Settings, Error, MessageBrowser, MessageReceiver,
    MessageSender, Metered, Part, Peeked, Place, SCAN_LIMIT, Scan, Session, SessionInfo, SessionPage, Settlement,
};
use tokio::time::Instant;

use crate::{
    BuildError, address,
    browser::HeldLinks,
    config::{Config, EntitySettings},
    connection::Client,
    counts::{self, CountCache},
    fault::{Fault, condition},
    link::{From, Link},
    listing::{self, Query},
    management::{Management, PAGE},
    message::{alias, is_simple},
    plain::{self, Plain},
    session::HeldSession,
    session_listing,
    settle::Locks,
    way::Way,
};

/// A named session that somebody holds is asked for again after this long, at first and at most.
const ASK_AGAIN: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
/// The next session is asked for during this part of a lock at a time. One that is held has half of its lock left, at the least.
const ASKED_FOR: u32 = 4;
/// The beginning of a lock is known well enough if it is known to this part of its duration.
const KNOWN_WITHIN: u32 = 8;
/// Scheduled messages of our own whose numbers are remembered. One that is forgotten is looked for.
const REMEMBERED: usize = 10_000;
/// Clock differences up to this are not reported.
const CLOCK_SKEW: Duration = Duration::from_secs(3);

/// Azure Service Bus as a transport. Cheap to clone.
#[derive(Clone)]
pub struct ServiceBus {
    pub(crate) shared: Arc<Shared>,
}

/// What a transport has open, and what it has sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Counts {
    /// To the broker.
    pub connections: usize,
    /// To entities, since the beginning.
    pub requests: u64,
    /// AMQP sessions begun. Each costs a round trip.
    pub begins: u64,
}

pub(crate) struct Shared {
    pub(crate) client: Arc<Client>,
    pub(crate) locks: Locks,
    pub(crate) plain: Plain,
    pub(crate) held: HeldLinks,
    pub(crate) counts: CountCache,
    warnings: Mutex<HashSet<(EntityName, String)>>,
    scheduled: Mutex<Remembered>,
}

/// Numbers of scheduled messages, by entity and id.
#[derive(Default)]
struct Remembered {
    numbers: HashMap<(EntityName, MessageId), SequenceNumber>,
    order: VecDeque<(EntityName, MessageId)>,
}

impl Remembered {
    fn put(&mut self, entity: &EntityName, id: &MessageId, number: SequenceNumber) {
        let key = (entity.clone(), id.clone());
        if self.numbers.insert(key.clone(), number).is_none() {
            self.order.push_back(key);
        }
        while self.order.len() > REMEMBERED {
            if let Some(oldest) = self.order.pop_front() {
                self.numbers.remove(&oldest);
            }
        }
    }
}

impl ServiceBus {
    /// Does not connect: the first call does.
    pub fn new(config: Config) -> Result<Self, BuildError> {
        let shared = Shared {
            client: Arc::new(Client::new(config)?),
            locks: Locks::default(),
            plain: Plain::default(),
            held: HeldLinks::default(),
            counts: CountCache::default(),
            warnings: Mutex::default(),
            scheduled: Mutex::default(),
        };
        Ok(Self { shared: Arc::new(shared) })
    }

    /// What it costs at the moment.
    pub async fn counts(&self) -> Counts {
        Counts {
            connections: self.shared.client.connections().await,
            requests: self.shared.client.requests.load(Relaxed),
            begins: self.shared.client.begins.load(Relaxed),
        }
    }

    async fn granted(&self, source: &EntityName, from: From) -> Result<Arc<dyn Session>, Fault> {
        let mut since = Instant::now();
        let link = Link::open(&self.shared.client, &address::path(source), from).await?;
        let id = link.session().cloned().ok_or_else(|| Fault::Gone("the broker grants no session".to_owned()))?;
        // The lock began when the broker granted, at some time since we asked. After a long wait it is renewed, to know.
        if since.elapsed() > self.shared.settings(source, true).lock_duration / KNOWN_WITHIN {
            since = Instant::now();
            let expiry = Management::of_link(&link, source).renew_session(&id).await?;
            self.shared.check_lock_duration(source, since, expiry);
        }
        let session = HeldSession::new(Arc::clone(&self.shared), source.clone(), id, link, since);
        Ok(Arc::new(session))
    }
}

impl Shared {
    /// What is configured, or what is usual.
    pub(crate) fn settings(&self, entity: &EntityName, requires_session: bool) -> EntitySettings {
        let known = self.client.config.entities.iter().find(|known| known.name == *entity);
        known.cloned().unwrap_or_else(|| EntitySettings { requires_session, ..EntitySettings::plain(entity.clone()) })
    }

    /// The entity that holds the parked messages of `source`. A source without sessions has none.
    pub(crate) fn parking(&self, source: &EntityName) -> Option<EntityName> {
        self.settings(source, true).requires_session.then(|| self.way(source).parked(source))
    }

    pub(crate) fn warn_once(&self, entity: &EntityName, text: &str) {
        if self.warnings.lock().insert((entity.clone(), text.to_owned())) {
            tracing::warn!(%entity, "{text}");
        }
    }

    /// Compares a renewed lock with the configuration, which nothing else checks without the Manage permission.
    pub(crate) fn check_lock_duration(&self, entity: &EntityName, asked: Instant, expiry: Option<Timestamp>) {
        let Some(expiry) = expiry else { return };
        let configured = self.settings(entity, false).lock_duration;
        if expiry.since(sprag_clock::now()) + asked.elapsed() + CLOCK_SKEW < configured {
            let text = "the broker's locks expire earlier than `lock_duration` says; set it to the entity's lock \
                        duration, or correct this machine's clock";
            self.warn_once(entity, text);
        }
    }

    /// Gives the message an [`alias`] if it goes to a source queue. Other consumers would not restore the id.
    pub(crate) fn aliased(&self, entity: &EntityName, mut message: Message) -> Message {
        if self.way(entity) == Way::Own && self.client.config.entities.iter().any(|source| source.name == *entity) {
            alias::assign(&mut message, &self.client);
        }
        message
    }

    pub(crate) fn way(&self, entity: &EntityName) -> Way {
        Way::of(entity, &self.client.config.nimbus)
    }

    /// The way on which a message in this place has come: it may be one of parked messages, or of dead letters.
    pub(crate) fn way_into(&self, place: &EntityName) -> Way {
        Way::into(&address::without_dead_letters(place), &self.client.config.nimbus)
    }

    /// The named session's link, and a moment before it was granted. Asked for again while somebody holds it.
    pub(crate) async fn named(
        &self,
        entity: &EntityName,
        session: &SessionId,
        wait: Duration,
    ) -> Result<(Link, Instant), Fault> {
        let until = Instant::now() + wait;
        let mut backoff = ASK_AGAIN;
        loop {
            let (since, pause) = (Instant::now(), backoff.next_delay());
            let result = Link::open(&self.client, &address::path(entity), From::Session(session.clone())).await;
            match result {
                Err(fault) if fault.is(condition::SESSION_HELD) => {
                    if Instant::now() + pause > until {
                        return Err(fault);
                    }
                }
                other => return other.map(|link| (link, since)),
            }
            tokio::time::sleep(pause).await;
        }
    }

    pub(crate) async fn send(&self, entity: &EntityName, messages: &[Message]) -> Result<(), Error> {
        let way = self.way(entity);
        self.put(&way.entry(entity), &way.addressed(messages)).await.map_err(|fault| fault.about(entity))
    }

    /// As they stand, to where they are sent.
    pub(crate) async fn put(&self, entry: &EntityName, messages: &[Message]) -> Result<(), Fault> {
        let path = address::path(entry);
        let send = || async { self.client.connected().await?.sender(&path).await?.send(messages).await };
        self.client.throttle.retry(send).await?;
        self.client.changes.fetch_add(1, Relaxed);
        Ok(())
    }

    async fn schedule(&self, entity: &EntityName, messages: &[Message]) -> Result<Vec<SequenceNumber>, Error> {
        let way = self.way(entity);
        let entry = Management::of(&self.client, &way.entry(entity));
        let numbers = entry.schedule(&way.addressed(messages)).await.map_err(|fault| fault.about(entity))?;
        self.client.changes.fetch_add(1, Relaxed);
        Ok(numbers)
    }

    /// Refuses what the broker or other receivers could not read.
    pub(crate) fn check(&self, entity: &EntityName, messages: &[Message]) -> Result<(), Error> {
        let configured = self.client.config.entities.iter().find(|known| known.name == *entity);
        let requires_session = configured.is_some_and(|known| known.requires_session);
        for message in messages {
            if requires_session && message.session_id.is_none() {
                let id = message.message_id.as_ref().map_or("without an id", |id| id.as_str());
                return Err(Error::Refused(format!(
                    "{entity} has sessions, and the message {id} of type {:?} has none",
                    message.event_type().as_str()
                )));
            }
            if let Some((name, _)) = message.properties.iter().find(|(_, value)| !is_simple(value)) {
                return Err(Error::Refused(format!("the property {name:?} is not of a simple type")));
            }
        }
        Ok(())
    }
}

#[async_trait]
impl MessageReceiver for ServiceBus {
    /// The broker is asked for a part of the time, again and again: what a host that is frozen had asked for is granted to it, and nobody has it for
    /// as long as a lock holds. So no question is open any more when the first of its locks lapses (A27).
    async fn accept_next(&self, source: &EntityName, wait: Duration) -> Result<Option<Arc<dyn Session>>, Error> {
        self.shared.client.throttle.admit().await;
        let until = Instant::now() + wait;
        let most = self.shared.settings(source, true).lock_duration / ASKED_FOR;
        loop {
            let asked = Instant::now();
            let part = until.saturating_duration_since(asked).min(most);
            match self.granted(source, From::NextSession(part)).await {
                Ok(session) => return Ok(Some(session)),
                Err(fault) if !fault.is(condition::TIMEOUT) => return Err(fault.about(source)),
                // A broker that says so before the time is over is about to stop.
                Err(_) if asked.elapsed() < part || Instant::now() >= until => return Ok(None),
                Err(_) => {}
            }
        }
    }

    async fn accept(
        &self,
        source: &EntityName,
        session: &SessionId,
        wait: Duration,
    ) -> Result<Arc<dyn Session>, Error> {
        match self.shared.named(source, session, wait).await {
            Ok((link, since)) => {
                let (shared, id) = (Arc::clone(&self.shared), session.clone());
                Ok(Arc::new(HeldSession::new(shared, source.clone(), id, link, since)))
            }
            Err(fault) if fault.is(condition::SESSION_HELD) => Err(Error::SessionHeld(session.clone())),
            Err(fault) => Err(fault.about(source)),
        }
    }

    async fn receive(&self, source: &EntityName, max: usize, wait: Duration) -> Result<Vec<Delivery>, Error> {
        self.shared.client.throttle.admit().await;
        plain::receive(&self.shared, source, max, wait).await
    }

    async fn renew(&self, source: &EntityName, lock: LockToken) -> Result<Duration, Error> {
        plain::renew(&self.shared, source, lock).await
    }

    async fn settle(&self, source: &EntityName, lock: LockToken, settlement: Settlement) -> Result<(), Error> {
        plain::settle(&self.shared, source, lock, settlement).await
    }
}

#[async_trait]
impl MessageSender for ServiceBus {
    /// Numbers are told for messages that are all scheduled, and not otherwise.
    async fn send(&self, entity: &EntityName, messages: Vec<Message>) -> Result<Vec<SequenceNumber>, Error> {
        self.shared.check(entity, &messages)?;
        if messages.is_empty() {
            return Ok(Vec::new());
        }
        if messages.iter().all(|message| message.scheduled_for.is_some()) {
            return self.shared.schedule(entity, &messages).await;
        }
        self.shared.send(entity, &messages).await.map(|()| Vec::new())
    }

    async fn enqueue(&self, source: &EntityName, mut message: Message) -> Result<(), Error> {
        self.shared.check(source, std::slice::from_ref(&message))?;
        if message.time_to_live.is_none() {
            message.clear_expiry();
        }
        // AMQP requires a body section, so control messages get an empty one.
        let carries_event =
            matches!(message.message_type(), MessageType::Event | MessageType::Retry | MessageType::Resubmission);
        if !carries_event && message.body == Body::None {
            message.body = Body::Data(bytes::Bytes::new());
        }
        let id = message.message_id.clone().filter(|_| !message.is_timer());
        let numbers = self.send(source, vec![self.shared.aliased(source, message)]).await?;
        if let (Some(id), [number]) = (id, &*numbers) {
            self.shared.scheduled.lock().put(source, &id, *number);
        }
        Ok(())
    }

    async fn cancel_scheduled(&self, entity: &EntityName, sequence: SequenceNumber) -> Result<(), Error> {
        let none = || Error::NoSuchScheduled(sequence, entity.clone());
        if sequence.0 < 0 {
            return Err(none());
        }
        let entry = self.shared.way(entity).entry(entity);
        self.shared.client.changes.fetch_add(1, Relaxed);
        match Management::of(&self.shared.client, &entry).cancel(sequence).await {
            Err(fault) if fault.is(condition::MESSAGE_NOT_FOUND) => Err(none()),
            result => result.map_err(|fault| fault.about(entity)),
        }
    }

    async fn cancel_scheduled_id(&self, source: &EntityName, id: &MessageId) -> Result<bool, Error> {
        let remembered = self.shared.scheduled.lock().numbers.remove(&(source.clone(), id.clone()));
        let number = match remembered {
            Some(number) => Some(number),
            // A stale retry is ignored on delivery, which is cheaper than a long search inside a commit.
            None if self.shared.client.peek_budget.is_exhausted() => None,
            None => {
                let query =
                    Query { part: Part::Scheduled, session: None, from: SequenceNumber(0), max: PAGE, limit: PAGE };
                let scan = listing::scan(&self.shared, source, query).await.map_err(|fault| fault.about(source))?;
                scan.messages.iter().find(|it| it.message.message_id.as_ref() == Some(id)).map(|it| it.sequence)
            }
        };
        let Some(number) = number else { return Ok(false) };
        match self.cancel_scheduled(source, number).await {
            Ok(()) => Ok(true),
            Err(Error::NoSuchScheduled(..)) => Ok(false),
            Err(error) => Err(error),
        }
    }

    fn parks_in(&self, source: &EntityName) -> Option<EntityName> {
        Some(self.shared.way(source).parked(source))
    }

    async fn replay_dead_letters(&self, entity: &EntityName, sequences: &[SequenceNumber]) -> Result<u64, Error> {
        listing::end_dead_letters(&self.shared, entity, sequences, listing::Ended::Replayed).await
    }

    async fn remove_dead_letters(&self, entity: &EntityName, sequences: &[SequenceNumber]) -> Result<u64, Error> {
        listing::end_dead_letters(&self.shared, entity, sequences, listing::Ended::Removed).await
    }
}

#[async_trait]
impl MessageBrowser for ServiceBus {
    async fn peek(
        &self,
        entity: &EntityName,
        part: Part,
        session: Option<&SessionId>,
        from: SequenceNumber,
        max: usize,
    ) -> Result<Vec<Peeked>, Error> {
        let query = Query { part, session, from, max, limit: usize::MAX };
        Ok(listing::scan(&self.shared, entity, query).await.map_err(|fault| fault.about(entity))?.messages)
    }

    fn places(&self, source: &EntityName) -> Vec<Place> {
        let waiting = [Part::Active, Part::Scheduled].map(|part| Place::new(source.clone(), part));
        let parked = self.shared.parking(source).map(|it| Place { is_optional: true, ..Place::new(it, Part::Active) });
        waiting.into_iter().chain(parked).chain(self.dead_letter_places(source)).collect()
    }

    fn dead_letter_places(&self, source: &EntityName) -> Vec<Place> {
        listing::dead_letter_places(&self.shared, source)
    }

    fn metered(&self) -> Option<&dyn Metered> {
        Some(self)
    }

    async fn sessions(
        &self,
        entity: &EntityName,
        after: Option<&SessionId>,
        max: usize,
    ) -> Result<Vec<SessionInfo>, Error> {
        let SessionPage { mut sessions, mut next } = self.session_page(entity, None, false, PAGE).await?;
        while let Some(cursor) = next {
            let page = self.session_page(entity, Some(&cursor), false, PAGE).await?;
            sessions.extend(page.sessions);
            next = page.next;
        }
        sessions.retain(|info| after.is_none_or(|after| info.session > *after));
        sessions.sort_by(|left, right| left.session.cmp(&right.session));
        sessions.truncate(max);
        Ok(sessions)
    }

    async fn session(&self, entity: &EntityName, session: &SessionId) -> Result<Option<SessionInfo>, Error> {
        session_listing::inspect(&self.shared, entity, session, SCAN_LIMIT).await.map_err(|fault| fault.about(entity))
    }
}

#[async_trait]
impl EntityMonitor for ServiceBus {
    async fn probe(&self, source: &EntityName) -> Result<(), Error> {
        Management::of(&self.shared.client, source).probe().await.map_err(|fault| fault.about(source))
    }

    async fn settings(&self, entity: &EntityName) -> Result<Settings, Error> {
        Management::of(&self.shared.client, entity).exists().await.map_err(|fault| fault.about(entity))?;
        let known = self.shared.settings(entity, false);
        Ok(Settings {
            requires_session: known.requires_session,
            lock_duration: known.lock_duration,
            max_delivery_count: known.max_delivery_count,
        })
    }

    async fn describe(&self, entity: &EntityName) -> Result<EntityInfo, Error> {
        Ok(counts::measure(&self.shared, entity).await.map_err(|fault| fault.about(entity))?.info)
    }

    async fn depth(&self, entity: &EntityName) -> Result<Depth, Error> {
        counts::cached(&self.shared, entity).await
    }

    fn throttled(&self) -> u64 {
        self.shared.client.throttle.count()
    }

    async fn entities(&self) -> Result<Vec<EntityInfo>, Error> {
        let mut all = Vec::new();
        for known in &self.shared.client.config.entities {
            all.push(self.describe(&known.name).await?);
        }
        Ok(all)
    }

    async fn names(&self) -> Result<Vec<EntityName>, Error> {
        Ok(self.shared.client.config.entities.iter().map(|known| known.name.clone()).collect())
    }
}

#[async_trait]
impl Metered for ServiceBus {
    async fn scan(
        &self,
        entity: &EntityName,
        part: Part,
        session: Option<&SessionId>,
        from: SequenceNumber,
        max: usize,
    ) -> Result<Scan, Error> {
        let query = Query { part, session, from, max, limit: SCAN_LIMIT };
        listing::scan(&self.shared, entity, query).await.map_err(|fault| fault.about(entity))
    }

    async fn session_page(
        &self,
        entity: &EntityName,
        cursor: Option<&str>,
        with_state: bool,
        max: usize,
    ) -> Result<SessionPage, Error> {
        session_listing::page(&self.shared, entity, cursor, with_state, max).await.map_err(|fault| fault.about(entity))
    }

    async fn dead_letter_count(&self, place: &Place) -> Option<u64> {
        counts::dead_letters(&self.shared, &place.entity, self.poll_interval() / 2).await
    }

    fn poll_interval(&self) -> Duration {
        self.shared.client.config.dead_letter_interval
    }
}
