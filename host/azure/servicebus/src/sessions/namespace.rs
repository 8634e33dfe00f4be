//! The client of a namespace, with the configuration of its entities and the sessions that this host holds.

use std::{
    collections::{HashMap, HashSet},
    sync::{Arc, Weak},
    time::Duration,
};

use parking_lot::Mutex;
use sprag_clock::Backoff;
use sprag_core::{
    ids::{EntityName, SessionId},
    message::Message,
    time::Timestamp,
};
use tokio::time::Instant;

use super::failures::SessionFailures;
use crate::{
    config::{BuildError, Config, EntitySettings},
    fault::{Fault, condition},
    links::{
        client::Client,
        receive::{ReceiveLink, Scope},
    },
    message::alias,
    route::Route,
};

/// The delays between attempts to lock a session that another receiver holds.
const HELD_BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_millis(500));
/// Clock differences up to this are not reported.
const CLOCK_SKEW: Duration = Duration::from_secs(3);

pub(crate) struct Namespace {
    pub(crate) client: Arc<Client>,
    pub(super) failures: SessionFailures,
    /// Listings peek through these links, because Azure peeks a session reliably only for its holder.
    held: Mutex<HashMap<(EntityName, SessionId), Weak<ReceiveLink>>>,
    warnings: Mutex<HashSet<(EntityName, String)>>,
}

impl Namespace {
    pub(crate) fn new(config: Config) -> Result<Self, BuildError> {
        let failures = SessionFailures::new(Backoff::new(config.backoff.0, config.backoff.1));
        Ok(Self {
            client: Arc::new(Client::new(config)?),
            failures,
            held: Mutex::default(),
            warnings: Mutex::default(),
        })
    }

    pub(crate) fn configured(&self, entity: &EntityName) -> Option<&EntitySettings> {
        self.client.config.entities.iter().find(|known| known.name == *entity)
    }

    /// The configured settings, or the defaults.
    pub(crate) fn settings(&self, entity: &EntityName) -> EntitySettings {
        self.configured(entity).cloned().unwrap_or_else(|| EntitySettings::plain(entity.clone()))
    }

    pub(crate) fn route(&self, entity: &EntityName) -> Route {
        Route::of(entity, &self.client.config.nimbus)
    }

    /// The entity that holds the parked messages of `source`. A source without sessions has none.
    pub(crate) fn parking(&self, source: &EntityName) -> Option<EntityName> {
        self.configured(source).is_none_or(|known| known.requires_session).then(|| self.route(source).parked(source))
    }

    /// Gives the message an [`alias`] if it goes to a source queue. Other consumers would not restore the id.
    pub(crate) fn aliased(&self, entity: &EntityName, mut message: Message) -> Message {
        if self.route(entity) == Route::Direct && self.configured(entity).is_some() {
            alias::assign(&mut message, |suffix| self.client.names.unique(suffix));
        }
        message
    }

    pub(crate) fn warn_once(&self, entity: &EntityName, text: &str) {
        if self.warnings.lock().insert((entity.clone(), text.to_owned())) {
            tracing::warn!(%entity, "{text}");
        }
    }

    /// Compares a renewed lock with the configuration, which nothing else checks without the Manage permission.
    pub(super) fn check_lock_duration(&self, entity: &EntityName, requested_at: Instant, expiry: Option<Timestamp>) {
        let Some(expiry) = expiry else { return };
        let actual = expiry.since(sprag_clock::now()) + requested_at.elapsed();
        if actual + CLOCK_SKEW < self.settings(entity).lock_duration {
            let text = "the broker's locks expire earlier than `lock_duration` says; set it to the entity's lock \
                        duration, or correct this machine's clock";
            self.warn_once(entity, text);
        }
    }

    /// Waits up to `wait` while another receiver holds the session. Also returns a time before the lock began.
    pub(crate) async fn lock_session(
        &self,
        entity: &EntityName,
        id: &SessionId,
        wait: Duration,
    ) -> Result<(ReceiveLink, Instant), Fault> {
        let attempt = || async {
            let requested_at = Instant::now();
            Ok((ReceiveLink::open(&self.client, entity, Scope::Session(id.clone())).await?, requested_at))
        };
        retry_while_held(HELD_BACKOFF, wait, attempt).await
    }

    pub(super) fn register(&self, entity: &EntityName, id: &SessionId, link: ReceiveLink) -> Arc<ReceiveLink> {
        let (link, mut held) = (Arc::new(link), self.held.lock());
        held.retain(|_, link| link.strong_count() > 0);
        held.insert((entity.clone(), id.clone()), Arc::downgrade(&link));
        link
    }

    /// The link on which this host is processing a session.
    pub(crate) fn held_link(&self, entity: &EntityName, id: &SessionId) -> Option<Arc<ReceiveLink>> {
        self.held.lock().get(&(entity.clone(), id.clone()))?.upgrade().filter(|link| link.end().is_none())
    }
}

/// Repeats an attempt to lock a session for up to `wait`, while another receiver holds it.
pub(crate) async fn retry_while_held<T, F: Future<Output = Result<T, Fault>>>(
    mut backoff: Backoff,
    wait: Duration,
    mut attempt: impl FnMut() -> F,
) -> Result<T, Fault> {
    let deadline = Instant::now() + wait;
    loop {
        let delay = backoff.next_delay();
        match attempt().await {
            Err(fault) if fault.is(condition::SESSION_HELD) && Instant::now() + delay <= deadline => {}
            result => return result,
        }
        tokio::time::sleep(delay).await;
    }
}
