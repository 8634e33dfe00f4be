//! Lets operators see and control all hosts of one engine through any of them.
//!
//! Hosts do not connect to each other. Each writes only its own keys in the shared state and polls those of the others,
//! so a frozen host blocks none. Message processing does not depend on any of this.

mod feed;
mod status;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sprag_api::{
    Result,
    shared::SharedState,
    view::{HealthCheck, LiveEvent},
};
use sprag_core::{
    ids::{EndpointName, EntityName},
    session_state::SessionState,
};
use sprag_endpoints::EndpointDirectory;
use sprag_store::membership::{Membership, Topic};
use sprag_worker::{EndpointConfig, signal::Signals};
use tokio::sync::broadcast;

use crate::rates::{Minutes, Rates};
use feed::Feed;
use status::{EndpointStatus, HostStatus, Peers};

pub(crate) use feed::erase_live_events;

const HOSTS: &str = "host/";
const RATES: &str = "rates/";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const RATES_TTL: Duration = Duration::from_secs(3_600);

/// This host's view of the others.
pub struct Cluster {
    state: SharedState,
    id: String,
    statuses: Topic<HostStatus>,
    minutes: Topic<Minutes>,
    directory: EndpointDirectory,
    entities: BTreeSet<EntityName>,
    rates: Arc<Rates>,
    remote_events: broadcast::Sender<LiveEvent>,
    peers: Mutex<Peers>,
    intake_changes: Mutex<BTreeMap<EndpointName, u64>>,
    error: Mutex<Option<String>>,
    published: tokio::sync::Mutex<Published>,
}

/// The values last written, so that unchanged ones are not written again.
struct Published {
    feed: Feed,
    minutes: Minutes,
}

impl Cluster {
    /// Call this before the worker starts, and [`Cluster::run`] afterwards.
    pub async fn join(
        membership: &Membership,
        state: SharedState,
        directory: EndpointDirectory,
        signals: &Signals,
        rates: Arc<Rates>,
        entities: BTreeSet<EntityName>,
    ) -> Result<Arc<Self>> {
        let published = Published { feed: Feed::new(signals), minutes: Minutes::new() };
        let cluster = Self {
            id: membership.id().to_string(),
            statuses: membership.topic(state.clone(), HOSTS),
            minutes: membership.topic(state.clone(), RATES).with_ttl(RATES_TTL),
            state,
            directory,
            entities,
            rates,
            remote_events: broadcast::Sender::new(4_096),
            peers: Mutex::default(),
            intake_changes: Mutex::default(),
            error: Mutex::default(),
            published: published.into(),
        };
        cluster.synchronize(true).await?;
        Ok(Arc::new(cluster))
    }

    /// Polls until `stop`, then publishes the final counts and hands this host's duties over.
    /// The future is boxed so that it is compiled in this crate.
    #[inline(never)]
    pub fn run(self: Arc<Self>, stop: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        Box::pin(self.poll_until(stop))
    }

    async fn poll_until(self: Arc<Self>, mut stop: BoxFuture<'static, ()>) {
        let mut is_serving = true;
        while is_serving {
            is_serving = tokio::time::timeout(POLL_INTERVAL, &mut stop).await.is_err();
            let error = self.synchronize(is_serving).await.err().map(|error| error.to_string());
            let previous = std::mem::replace(&mut *self.error.lock(), error.clone());
            if previous.is_none()
                && let Some(error) = error
            {
                tracing::warn!(%error, "cannot exchange status with the other hosts");
            }
        }
    }

    async fn synchronize(&self, is_serving: bool) -> Result<()> {
        let mut published = self.published.lock().await;
        let peers: Peers = self.statuses.peers().await?.into_iter().collect();
        let previous = std::mem::replace(&mut *self.peers.lock(), peers.clone());
        let mut endpoints = BTreeMap::new();
        for endpoint in self.directory.endpoints().iter().filter(|_| is_serving) {
            self.follow_peers(endpoint, &previous, &peers);
            let intake_changes = self.intake_changes.lock().get(&endpoint.name).copied().unwrap_or(0);
            let status = EndpointStatus { intake_changes, unreadable: endpoint.unreadable.sessions() };
            endpoints.insert(endpoint.name.clone(), status);
        }
        published.feed.receive(&self.state, &peers, &self.remote_events).await?;
        let is_wanted = peers.values().any(|peer| peer.has_listeners);
        let status = HostStatus {
            has_listeners: is_serving && self.remote_events.receiver_count() > 0,
            next_event: published.feed.publish(&self.state, &self.id, is_wanted).await?,
            endpoints,
            entities: if is_serving { self.entities.clone() } else { BTreeSet::new() },
        };
        self.statuses.announce(&status).await?;
        let minutes = self.rates.busy_minutes(sprag_clock::now());
        if minutes != published.minutes {
            self.minutes.renew(&minutes).await?;
            published.minutes = minutes;
        }
        Ok(())
    }

    fn follow_peers(&self, endpoint: &EndpointConfig, previous: &Peers, peers: &Peers) {
        let has_older_host =
            peers.iter().any(|(id, peer)| *id < self.id && peer.endpoints.contains_key(&endpoint.name));
        endpoint.intake.set_follower(has_older_host);
        let changes = |peers: &Peers, id: &String| {
            peers.get(id).and_then(|peer| peer.endpoints.get(&endpoint.name)).map_or(0, |it| it.intake_changes)
        };
        if peers.keys().any(|id| changes(peers, id) > changes(previous, id)) {
            endpoint.intake.notify_remote_change();
        }
    }

    pub(crate) fn announce_intake_change(&self, endpoint: &EndpointName) {
        *self.intake_changes.lock().entry(endpoint.clone()).or_default() += 1;
    }

    pub(crate) fn subscribe(&self) -> broadcast::Receiver<LiveEvent> {
        self.remote_events.subscribe()
    }

    /// The entities in the configurations of the other running hosts.
    pub(crate) async fn remote_entities(&self) -> Result<BTreeSet<EntityName>> {
        Ok(self.statuses.peers().await?.into_iter().flat_map(|(_, status)| status.entities).collect())
    }

    /// The counts of the other hosts, including those that have stopped.
    pub(crate) async fn remote_minutes(&self) -> Result<Minutes> {
        let hosts = self.minutes.peers_including_dead().await?;
        Ok(hosts.into_iter().flat_map(|(_, minutes)| minutes).collect())
    }

    /// Rereads each reported session, because only the host that repaired one stops reporting it at once.
    pub(crate) async fn count_unreadable(&self, endpoint: &EndpointConfig) -> Result<u64> {
        let mut sessions = endpoint.unreadable.sessions();
        for status in self.peers.lock().values().filter_map(|peer| peer.endpoints.get(&endpoint.name)) {
            sessions.extend(status.unreadable.iter().cloned());
        }
        if endpoint.transport.metered().is_some() {
            return Ok(sessions.len() as u64);
        }
        let mut count = 0;
        for session in &sessions {
            let state = endpoint.transport.session(&endpoint.source, session).await?.and_then(|info| info.state);
            count += u64::from(SessionState::from_bytes(state.as_deref()).is_err());
        }
        Ok(count)
    }

    pub(crate) fn health(&self) -> HealthCheck {
        let reason = self.error.lock().clone();
        HealthCheck { name: "engine".to_owned(), ok: reason.is_none(), needed: true, reason }
    }
}
