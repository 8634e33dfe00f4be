//! Refuses a change between direct and connector mode that would strand or reorder messages.
//!
//! A host of the old mode may be frozen rather than stopped, so the change fences it. In direct mode, its commits carry
//! the endpoint's token. In connector mode, it finds the engine's queue empty and closed to new messages.

use std::{sync::Arc, time::Duration};

use futures_util::future::select_all;
use serde::{Deserialize, Serialize};
use sprag_config::{Config, SourceMode, StoreRef};
use sprag_core::{ids::EntityName, run::Version};
use sprag_embedded::EntityStatus;
use sprag_servicebus::connector::SourceQueue;
use sprag_split::EndpointFence;
use sprag_store::{Store, membership::HEARTBEAT, shared::SharedState};
use sprag_worker::EndpointConfig;
use tokio::time::timeout;
use tracing::warn;

use super::{
    stored_mode::{ModeRecord, StoredMode},
    unfinished::{self, Search},
};
use crate::{
    engine::HostEngine,
    failure::{Exit, Failure},
    resources::Resources,
    running_hosts::has_running_hosts,
};

/// Has each endpoint's [`LastSource`].
const NAMESPACE: &str = "\u{1}source-modes";
const CODE: &str = "SPR0509";
const BROKER_TIMEOUT: Duration = Duration::from_secs(10);

/// The modes of a host's endpoints on Service Bus.
pub(crate) struct SourceModes(Vec<EndpointMode>);

/// The source of the last host that started. The store and the engine each have a copy, which reveals that the other
/// was replaced together with the mode. Older data has neither copy.
#[derive(PartialEq, Serialize, Deserialize)]
struct LastSource {
    mode: SourceMode,
    queue: EntityName,
}

struct EndpointMode {
    endpoint: EndpointConfig,
    mode: SourceMode,
    queue: SourceQueue,
    engine: HostEngine,
    stored: StoredMode,
    /// `None` if the lock on the data directory already excludes other hosts.
    fence: Option<EndpointFence>,
    /// The change that this host has begun.
    change: Option<Version>,
}

impl SourceModes {
    /// `endpoints` are those of `config`, in its order.
    pub(crate) async fn check(
        config: &Config,
        resources: &Resources,
        endpoints: &[EndpointConfig],
    ) -> Result<Self, Failure> {
        let mut modes = Vec::new();
        for (settings, endpoint) in config.endpoints.iter().zip(endpoints) {
            let Some((queue, remote)) = settings.service_bus_entity() else { continue };
            let store = match settings.store {
                StoreRef::Memory(_) => resources.engine.store(),
                _ => Arc::clone(&endpoint.records.it),
            };
            let is_on_server = config.host.engine.is_some() || matches!(settings.store, StoreRef::Named(_));
            let mode = if settings.servicebus.is_some() { SourceMode::Connector } else { SourceMode::Direct };
            let mut mode = EndpointMode {
                endpoint: endpoint.clone(),
                mode,
                queue: SourceQueue { transport: resources.transport(Some(&remote.transport)), name: queue.clone() },
                engine: resources.engine.clone(),
                stored: StoredMode {
                    state: SharedState::in_namespace(store, endpoint.name.as_str()),
                    configured: mode,
                },
                fence: is_on_server.then(|| resources.fence(&endpoint.name)),
                change: None,
            };
            if let Some(obstacle) = mode.find_obstacle().await.map_err(|error| mode.unavailable(&*error))? {
                return Err(mode.refusal(&obstacle));
            }
            modes.push(mode);
        }
        Ok(Self(modes))
    }

    pub(crate) async fn record(&self) -> Result<(), Failure> {
        for mode in &self.0 {
            if !mode.activate().await.map_err(|error| mode.unavailable(&*error))? {
                return Err(mode.refusal(&mode.still_served()));
            }
        }
        Ok(())
    }

    /// Returns if another host has fenced this one. It can do so while this one is starting, frozen or cut off.
    pub(crate) async fn wait_until_changed(&self) -> Failure {
        let watches = self.0.iter().filter_map(|mode| Some(Box::pin(mode.wait_until_fenced(mode.fence.as_ref()?))));
        let watches = Vec::from_iter(watches);
        if watches.is_empty() {
            return std::future::pending().await;
        }
        select_all(watches).await.0
    }
}

impl EndpointMode {
    /// The configured mode's name, and the other's.
    fn names(&self) -> [&'static str; 2] {
        match self.mode {
            SourceMode::Direct => ["direct", "connector"],
            SourceMode::Connector => ["connector", "direct"],
        }
    }

    fn refusal(&self, obstacle: &str) -> Failure {
        let [mode, previous] = self.names();
        let text = format!("endpoint {:?} cannot change to `mode = \"{mode}\"`: {obstacle}", self.endpoint.name);
        let help = format!("finish its work with `mode = \"{previous}\"`, stop all its hosts, then change the mode");
        Failure::new(Exit::Configuration, text).code(CODE).help(help)
    }

    fn unavailable(&self, error: &dyn std::error::Error) -> Failure {
        let text = format!("cannot check the `mode` of endpoint {:?}: {error}", self.endpoint.name);
        Failure::new(Exit::TryAgain, text).code(CODE)
    }

    fn still_served(&self) -> String {
        format!("another host still serves it in {} mode", self.names()[1])
    }

    fn store(&self) -> Arc<dyn Store> {
        Arc::clone(self.stored.state.store())
    }

    async fn last_source(&self, store: Arc<dyn Store>) -> Search<Option<LastSource>> {
        Ok(SharedState::in_namespace(store, NAMESPACE).get(self.endpoint.name.as_str()).await?.0)
    }

    async fn is_recorded(&self) -> Search<bool> {
        Ok(self.stored.read().await?.0.mode == self.mode)
    }

    async fn find_obstacle(&mut self) -> Search {
        let engine_mode = self.last_source(self.engine.store()).await?.map(|source| source.mode);
        let previous = self.last_source(self.store()).await?;
        if previous.is_none() && engine_mode.is_some_and(|mode| mode != self.mode) {
            let text = "its `store` has changed too, which would leave its inbox and state behind; keep the store";
            return Ok(Some(text.to_owned()));
        }
        if self.is_recorded().await? {
            return Ok(None);
        }
        let obstacle = if self.mode == SourceMode::Direct && engine_mode != Some(SourceMode::Connector) {
            let text = "its connector has stored messages in another engine; change the mode first on a host with the \
                        same `[host] engine` or data directory";
            Some(text.to_owned())
        } else {
            self.begin_change(previous.as_ref()).await?
        };
        // If another host has made the change meanwhile, the work that was found belongs to the new mode.
        Ok(if self.is_recorded().await? { None } else { obstacle })
    }

    /// Returns the obstacle, if there is one.
    async fn begin_change(&mut self, previous: Option<&LastSource>) -> Search {
        if has_running_hosts(&self.endpoint, "the source's mode has changed").await? {
            return Ok(Some(self.still_served()));
        }
        // A change that is going to be refused should fence no host.
        if previous.is_some()
            && let Some(work) = self.find_unfinished(previous).await?
        {
            return Ok(Some(work));
        }
        self.change = Some(self.stored.begin_change().await?);
        self.update_inbound_status().await?;
        self.find_unfinished(previous).await
    }

    /// Lets the engine's queue accept messages only in connector mode. The mode can be in another database, so this
    /// repeats if another host has changed it meanwhile.
    async fn update_inbound_status(&self) -> Search<()> {
        let mut applied = Version::default();
        loop {
            let (record, version) = self.stored.read().await?;
            if version == applied {
                return Ok(());
            }
            let is_open = record == ModeRecord::active(SourceMode::Connector);
            let status = if is_open { EntityStatus::Active } else { EntityStatus::SendDisabled };
            self.engine.set_status(&unfinished::inbound_queue(&self.endpoint), status).await?;
            applied = version;
        }
    }

    /// Returns false if a host has started in the other mode since the check.
    async fn activate(&self) -> Search<bool> {
        let Some(token) = self.stored.activate(self.change).await? else { return Ok(false) };
        if let Some(fence) = &self.fence {
            fence.set_token(token);
        }
        self.update_inbound_status().await?;
        let key = self.endpoint.name.as_str();
        let source = LastSource { mode: self.mode, queue: self.queue.name.clone() };
        for store in [self.store(), self.engine.store()] {
            let state = SharedState::in_namespace(store, NAMESPACE);
            let (stored, version) = state.get::<LastSource>(key).await?;
            if stored.as_ref() != Some(&source) {
                // A conflict means that another host has just recorded its own start.
                state.compare_and_set(key, version, &source, None).await?;
            }
        }
        Ok(true)
    }

    async fn find_unfinished(&self, previous: Option<&LastSource>) -> Search {
        let endpoint = &self.endpoint;
        if let Some(work) = unfinished::in_store(endpoint).await? {
            return Ok(Some(work));
        }
        let is_new = previous.is_none() && !unfinished::has_events(endpoint, Vec::new()).await?;
        let name = previous.map_or(&self.queue.name, |source| &source.queue).clone();
        let queue = SourceQueue { name, ..self.queue.clone() };
        if self.mode == SourceMode::Direct {
            let engine = self.engine.transport();
            return unfinished::in_engine(endpoint, &queue, &*engine, self.engine.store()).await;
        }
        let search = timeout(BROKER_TIMEOUT, unfinished::on_broker(endpoint, &queue, queue.name == self.queue.name));
        match search.await.unwrap_or_else(|_| Err("Service Bus does not respond".into())) {
            // A new endpoint starts without the broker. The connector itself reads no session that is blocked there.
            Err(error) if is_new => {
                warn!(endpoint = %endpoint.name, %error, "cannot look for parked messages on Service Bus");
                Ok(None)
            }
            result => result,
        }
    }

    /// The polling only stops an idle host. The fence does not depend on it.
    async fn wait_until_fenced(&self, fence: &EndpointFence) -> Failure {
        let name = &self.endpoint.name;
        while timeout(HEARTBEAT, fence.wait_until_revoked()).await.is_err() {
            fence.refresh(&*self.store(), name).await;
        }
        // A supervisor must not restart a host whose mode is outdated, because it could change the mode back.
        if matches!(self.is_recorded().await, Ok(true)) {
            let text = format!("another host has tried to change the `mode` of endpoint {name:?}");
            return Failure::new(Exit::TryAgain, text).code(CODE).help("start this host again");
        }
        let text = format!("another host has changed endpoint {name:?} to `mode = \"{}\"`", self.names()[1]);
        Failure::new(Exit::Configuration, text).code(CODE).help("give all of the endpoint's hosts the same mode")
    }
}
