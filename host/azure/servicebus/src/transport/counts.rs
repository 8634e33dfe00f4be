//! Message counts: from the administration API, or by peeking up to a cap if that is unavailable.

use std::{
    collections::HashMap,
    num::NonZeroU32,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::ids::{EntityName, SequenceNumber};
use sprag_transport::{Depth, EntityInfo, Error};
use tokio::time::{Instant, timeout};

use super::browser::{Browser, or_nothing};
use crate::{
    address,
    administration::{self, Administration, MessageCounts, Path},
    connection_string::{ConnectionString, Credential},
    fault::{Fault, ForEntity as _, condition},
    links::client::Client,
    message::State,
    sessions::namespace::Namespace,
};

/// Counting by peeking stops here, in each queue.
const PEEK_CAP: usize = 500;
const MAX_AGE: Duration = Duration::from_secs(30);
/// Applies after this host has sent or settled a message, and to errors.
const MAX_AGE_WHEN_ACTIVE: Duration = Duration::from_secs(2);
/// If a refresh takes longer than this, the caller gets the previous counts, unless they are older than [`MAX_STALE`].
const REFRESH_WAIT: Duration = Duration::from_millis(500);
const MAX_STALE: Duration = Duration::from_secs(120);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the administration API is left alone after it has denied access.
const DENIED_PAUSE: Duration = Duration::from_secs(300);

pub(super) struct CountCache {
    namespace: Arc<Namespace>,
    api: tokio::sync::Mutex<Api>,
    depths: Mutex<HashMap<EntityName, Arc<Slot>>>,
}

#[derive(Default)]
struct Api {
    /// Rebuilt when the credential is rotated.
    client: Option<(Credential, Administration)>,
    /// Until when the API is not used, and why.
    outage: Option<(Instant, String)>,
    counts: HashMap<EntityName, (Instant, MessageCounts)>,
}

enum NoCounts {
    /// Peeking may work instead.
    Unavailable(String),
    Failed(Fault),
}

/// Why there is no client for the administration API.
#[derive(Debug, thiserror::Error)]
enum NoClient {
    #[error("`administration_port` is not set")]
    NoPort,
    #[error("{0}")]
    Outage(String),
    #[error(transparent)]
    Build(#[from] crate::BuildError),
}

impl Api {
    fn administration(&mut self, client: &Client) -> Result<Administration, NoClient> {
        let (config, credential) = (&client.config, client.credential());
        // The default port could belong to another broker on the same machine.
        if config.administration_port.is_none() && (config.connector.is_some() || !config.connection.has_default_port())
        {
            return Err(NoClient::NoPort);
        }
        if let Some((_, administration)) = self.client.as_ref().filter(|(used, _)| *used == credential) {
            return match &self.outage {
                Some((until, reason)) if Instant::now() < *until => Err(NoClient::Outage(reason.clone())),
                _ => Ok(administration.clone()),
            };
        }
        let connection = ConnectionString { credential: credential.clone(), ..config.connection.clone() };
        let administration = Administration::new(administration::Config {
            tokens: config.tokens.clone(),
            port: config.administration_port,
            proxy: config.proxy.clone(),
            extra_roots: config.extra_roots.clone(),
            request_timeout: REQUEST_TIMEOUT,
            tries: NonZeroU32::new(3).expect("not zero"),
            longest_wait: REQUEST_TIMEOUT,
            ..administration::Config::new(connection)
        })?;
        (self.client, self.outage) = (Some((credential, administration.clone())), None);
        Ok(administration)
    }

    async fn get(
        &mut self,
        client: &Client,
        entity: &EntityName,
        max_age: Duration,
    ) -> Result<MessageCounts, NoCounts> {
        use administration::Error::{Busy, NotFound, Unauthorized};
        if let Some((_, counts)) = self.counts.get(entity).filter(|(at, _)| at.elapsed() < max_age) {
            return Ok(*counts);
        }
        let administration = self.administration(client).map_err(|error| NoCounts::Unavailable(error.to_string()))?;
        let failed = |condition, text: String| NoCounts::Failed(Fault::broker(condition, text));
        let (pause, reason) = match administration.get(&Path::of_source(entity)).await.map(|it| it.counts()) {
            Ok(Some(counts)) => {
                self.counts.insert(entity.clone(), (Instant::now(), counts));
                return Ok(counts);
            }
            Ok(None) => (DENIED_PAUSE, "it reports no counts".to_owned()),
            Err(error @ NotFound { .. }) => return Err(failed(condition::NOT_FOUND, error.to_string())),
            // Peeking would cost a throttled namespace even more.
            Err(error @ Busy { status: 429, .. }) => return Err(failed(condition::SERVER_BUSY, error.to_string())),
            Err(Unauthorized { .. }) => (DENIED_PAUSE, "it requires the Manage permission".to_owned()),
            Err(error) => (MAX_AGE, error.to_string()),
        };
        self.outage = Some((Instant::now() + pause, reason.clone()));
        Err(NoCounts::Unavailable(reason))
    }
}

#[derive(Default)]
struct Slot {
    refreshing: tokio::sync::Mutex<()>,
    last: Mutex<Option<Measurement>>,
}

#[derive(Clone)]
struct Measurement {
    at: Instant,
    changes: u64,
    result: Result<Depth, Error>,
}

impl CountCache {
    pub(super) fn new(namespace: Arc<Namespace>) -> Self {
        Self { namespace, api: tokio::sync::Mutex::default(), depths: Mutex::default() }
    }

    /// The counts of the administration API. Without them the caller peeks, and sees any error there.
    pub(super) async fn reported(&self, entity: &EntityName, max_age: Duration) -> Option<MessageCounts> {
        self.api.lock().await.get(&self.namespace.client, entity, max_age).await.ok()
    }

    /// The reported size of a dead-letter or transfer dead-letter queue.
    pub(super) async fn dead_letters(&self, queue: &EntityName, max_age: Duration) -> Option<u64> {
        let counts = self.reported(&address::without_dead_letters(queue), max_age).await?;
        if address::is_transfer_dead_letters(queue) { counts.transfer_dead_letters } else { Some(counts.dead_letters) }
    }

    /// Counts one of the entities of `source`, and sets `caveat` if a count is capped.
    async fn count(
        &self,
        source: &EntityName,
        entity: &EntityName,
        caveat: &mut Option<String>,
    ) -> Result<MessageCounts, Fault> {
        let namespace = &*self.namespace;
        let reason = match self.api.lock().await.get(&namespace.client, entity, Duration::ZERO).await {
            Ok(counts) => return Ok(counts),
            Err(NoCounts::Failed(fault)) => return Err(fault),
            Err(NoCounts::Unavailable(reason)) => reason,
        };
        let (route, mut counts) = (namespace.route(source), MessageCounts::default());
        let is_topic = entity != source && *entity == route.entry(source);
        let dead_letters = (!is_topic).then(|| address::dead_letters(entity));
        for queue in std::iter::once(entity).chain(&dead_letters) {
            let scanned =
                Browser::unlocked(namespace, queue, None).scan(SequenceNumber(0), usize::MAX, PEEK_CAP, |it| {
                    match it.state {
                        _ if queue != entity => counts.dead_letters += 1,
                        State::Active => counts.active += 1,
                        State::Scheduled => counts.scheduled += u64::from(route.leads_here(&it.message)),
                        State::Deferred => {}
                    }
                    true
                });
            if scanned.await?.is_some() {
                let text = format!("counts stop at {PEEK_CAP} messages per queue without the administration API");
                *caveat = Some(format!("{text}: {reason}"));
                namespace.warn_once(entity, &text);
            }
        }
        Ok(counts)
    }

    /// Reads the current counts.
    pub(super) async fn measure(&self, entity: &EntityName) -> Result<Depth, Fault> {
        let (namespace, mut caveat) = (&*self.namespace, None);
        let main = self.count(entity, entity, &mut caveat).await?;
        let entry = namespace.route(entity).entry(entity);
        let on_topic = if entry == *entity { 0 } else { self.count(entity, &entry, &mut caveat).await?.scheduled };
        let (mut parked, mut oldest_parked_at) = (MessageCounts::default(), None);
        if let Some(parking) = namespace.parking(entity) {
            parked = or_nothing(self.count(entity, &parking, &mut caveat).await)?;
            if parked.active > 0 {
                let scanned = Browser::unlocked(namespace, &parking, None).scan(SequenceNumber(0), 1, 1, |first| {
                    oldest_parked_at = Some(first.enqueued_at);
                    true
                });
                scanned.await?;
            }
        }
        let settings = namespace.settings(entity);
        let info = EntityInfo {
            name: entity.clone(),
            requires_session: settings.requires_session,
            lock_duration: settings.lock_duration,
            max_delivery_count: settings.max_delivery_count,
            active: main.active,
            scheduled: main.scheduled + on_topic,
            parked: parked.active,
            dead_letters: main.dead_letters + parked.dead_letters,
        };
        Ok(Depth { info, oldest_parked_at, caveat })
    }

    async fn refresh(self: Arc<Self>, slot: Arc<Slot>, entity: EntityName) -> Result<Depth, Error> {
        let _refreshing = slot.refreshing.lock().await;
        let changes = self.namespace.client.changes.load(Relaxed);
        if let Some(last) = &*slot.last.lock() {
            // Capped counts are the most expensive ones, and the least likely to change.
            let is_stable = last.result.as_ref().is_ok_and(|depth| last.changes == changes || depth.caveat.is_some());
            if last.at.elapsed() < if is_stable { MAX_AGE } else { MAX_AGE_WHEN_ACTIVE } {
                return last.result.clone();
            }
        }
        let result = self.measure(&entity).await.for_entity(&entity);
        *slot.last.lock() = Some(Measurement { at: Instant::now(), changes, result: result.clone() });
        result
    }

    /// Returns cached counts. A refresh outlives its caller, so a scrape that times out still benefits the next one.
    pub(super) async fn cached(self: &Arc<Self>, entity: &EntityName) -> Result<Depth, Error> {
        let slot = Arc::clone(self.depths.lock().entry(entity.clone()).or_default());
        let previous = slot.last.lock().clone().filter(|last| last.at.elapsed() < MAX_STALE);
        let refresh = tokio::spawn(Arc::clone(self).refresh(slot, entity.clone()));
        let joined = match previous {
            Some(previous) => timeout(REFRESH_WAIT, refresh).await.unwrap_or(Ok(previous.result)),
            None => refresh.await,
        };
        joined.map_err(|error| Error::Unavailable(format!("counting messages failed: {error}")))?
    }
}
