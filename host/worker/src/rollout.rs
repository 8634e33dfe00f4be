//! Keeps sessions in order while hosts run different versions of their handlers.
//!
//! Each host announces its event types in the endpoint's store, before it runs a message with the handlers that claim
//! them. A host without a handler for a message reads the announcements, and leaves the message to a host that has one.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use sprag_clock::random;
use sprag_core::{
    effect::StoreWrite,
    ids::{EndpointName, EventType},
    machine::Arrival,
    run::{StateWrite, UnitOfWork},
};
use sprag_store::{Error, Store};
use tokio::{
    sync::watch,
    time::{Instant, sleep, timeout},
};
use tracing::debug;

use crate::{config::EndpointConfig, handlers, handlers::Handlers, stop::Stop};

/// Endpoint names cannot contain control characters, so handlers cannot reach this state.
const NAMESPACE: &str = "\u{1}event-types";
const HEARTBEAT: Duration = Duration::from_secs(5);
/// A host counts as live for this long after its last announcement.
const TTL: Duration = Duration::from_secs(15);
/// How long runs wait for an announcement. A silent store must not stop the endpoints of other stores.
const ANNOUNCE_WAIT: Duration = Duration::from_secs(3);
const PAGE: u32 = 100;

/// This host's announcements, for the endpoints that it shares with other hosts.
pub(crate) struct Rollout {
    handlers: Arc<dyn Handlers>,
    changes: watch::Receiver<u64>,
    /// The value of `changes` that was last announced.
    announced: AtomicU64,
    endpoints: Vec<Announcer>,
}

struct Announcer {
    endpoint: EndpointName,
    store: Arc<dyn Store>,
    key: String,
    /// The version of the handlers at the last finished attempt.
    attempted: watch::Sender<Option<u64>>,
    contact: Mutex<Contact>,
}

/// An outage also expires the announcements of live hosts, so their absence proves nothing for a while afterwards.
struct Contact {
    announced_at: Instant,
    trusted_from: Instant,
}

impl Rollout {
    pub(crate) fn new(endpoints: &[EndpointConfig], handlers: Arc<dyn Handlers>) -> Arc<Self> {
        let (host, now) = (format!("{:x}{:x}", random().to_bits(), random().to_bits()), Instant::now());
        let announcer = |config: &EndpointConfig| Announcer {
            endpoint: config.name.clone(),
            store: Arc::clone(&config.records.it),
            key: prefix(&config.name) + &host,
            attempted: watch::Sender::new(None),
            contact: Mutex::new(Contact { announced_at: now, trusted_from: now }),
        };
        Arc::new(Self {
            changes: handlers.changes(),
            handlers,
            announced: AtomicU64::new(u64::MAX),
            endpoints: endpoints.iter().filter(|config| config.engine.is_shared()).map(announcer).collect(),
        })
    }

    /// Repeats the announcements until the host stops. Each endpoint has its own loop, so that a silent store delays
    /// no other.
    pub(crate) async fn keep_announcing(self: Arc<Self>, stop: Stop) {
        let repeat = async |announcer: &Announcer| {
            let mut changes = self.changes.clone();
            loop {
                let version = *changes.borrow_and_update();
                if let Err(error) = announcer.announce(&self.handlers.event_types(&announcer.endpoint)).await {
                    debug!(endpoint = %announcer.endpoint, %error, "cannot announce this host's event types; retrying");
                }
                announcer.attempted.send_replace(Some(version));
                tokio::select! {
                    () = sleep(HEARTBEAT) => {}
                    Ok(()) = changes.changed() => {}
                }
            }
        };
        tokio::select! {
            _ = join_all(self.endpoints.iter().map(repeat)) => {}
            () = stop.wait() => {}
        }
    }

    /// Call before each run: a new handler may publish a type that only this host claims yet.
    pub(crate) async fn wait_until_announced(&self) {
        if self.endpoints.is_empty() {
            return;
        }
        let version = *self.changes.borrow();
        if self.announced.load(Relaxed) != version {
            let attempted = async |announcer: &Announcer| {
                announcer.attempted.subscribe().wait_for(|attempted| *attempted >= Some(version)).await.is_ok()
            };
            if timeout(ANNOUNCE_WAIT, join_all(self.endpoints.iter().map(attempted))).await.is_err() {
                debug!("a store has not taken this host's event types yet; continuing");
            }
            self.announced.store(version, Relaxed);
        }
    }

    pub(crate) fn has_peers(&self, endpoint: &EndpointName) -> bool {
        self.endpoints.iter().any(|announcer| announcer.endpoint == *endpoint)
    }

    /// Whether a live host may have a handler for a message that has none here.
    pub(crate) async fn is_claimed_elsewhere(&self, config: &EndpointConfig, arrival: &Arrival) -> Result<bool, Error> {
        let Some(own) = self.endpoints.iter().find(|announcer| announcer.endpoint == config.name) else {
            return Ok(false);
        };
        // Hosts would pass an undecodable message back and forth, whatever they claim.
        if arrival.decoded.malformed.is_some() || arrival.unsigned_control.is_some() {
            return Ok(false);
        }
        if own.contact.lock().had_recent_outage() {
            return Ok(true);
        }
        let (names, prefix, mut after) = (handlers::names(&config.formats, arrival), prefix(&config.name), None);
        loop {
            let mut rows = own.store.state_scan(&NAMESPACE.into(), &prefix, after.as_deref(), PAGE).await?;
            for (_, row) in rows.iter().filter(|(key, _)| *key != own.key) {
                let types: Vec<EventType> = serde_json::from_slice(&row.value)
                    .map_err(|error| Error::Invalid(format!("another host's event types are unreadable: {error}")))?;
                if types.iter().any(|claimed| claimed.as_str() == "*" || names.contains(claimed)) {
                    return Ok(true);
                }
            }
            if rows.len() < PAGE as usize {
                return Ok(false);
            }
            after = rows.pop().map(|(key, _)| key);
        }
    }
}

impl Announcer {
    async fn announce(&self, types: &[EventType]) -> Result<(), Error> {
        let value = serde_json::to_vec(types).map_err(|error| Error::Invalid(error.to_string()))?;
        let writes = vec![StateWrite { key: self.key.clone(), value: Some(value.into()), ttl: Some(TTL) }];
        let unit = UnitOfWork { writes, ..Default::default() };
        self.store.write(&NAMESPACE.into(), StoreWrite { unit, ..Default::default() }).await?;
        let (mut contact, now) = (self.contact.lock(), Instant::now());
        if contact.is_overdue() {
            contact.trusted_from = now + TTL;
        }
        contact.announced_at = now;
        Ok(())
    }
}

impl Contact {
    fn is_overdue(&self) -> bool {
        self.announced_at.elapsed() > TTL - HEARTBEAT
    }

    fn had_recent_outage(&self) -> bool {
        self.is_overdue() || Instant::now() < self.trusted_from
    }
}

fn prefix(endpoint: &EndpointName) -> String {
    format!("{endpoint}\u{1}")
}
