//! Keeps current what the hubs tell their workers for `once`: the destinations, and which markers to keep.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use sprag_config::Config;
use sprag_core::time::Timestamp;
use sprag_embedded::EntitySpec;
use sprag_runtime::Service;
use sprag_worker::{
    EndpointConfig,
    services::{Hub, ServiceEndpoints, find_keep_since},
};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{
    destinations::listing::{DestinationLister, Entities, EntityRules},
    engine::HostEngine,
    entities,
    resources::Resources,
};

const DESTINATION_INTERVAL: Duration = Duration::from_secs(1);
const MIN_SEARCH_INTERVAL: Duration = Duration::from_secs(60);
/// A search reads all unresolved events. The pause after it is at least this many times as long as the search.
const SEARCH_PAUSE_FACTOR: u32 = 100;

pub(crate) struct HubUpdates {
    engine: HostEngine,
    declared: Entities,
    services: Vec<ServiceDestinations>,
    /// By store.
    endpoints: BTreeMap<Arc<str>, ServiceEndpoints>,
}

struct ServiceDestinations {
    hub: Arc<Hub>,
    service: Service,
    listers: Vec<DestinationLister>,
}

impl HubUpdates {
    /// `endpoints` are those of the configuration, in its order.
    pub(crate) fn new(
        config: &Config,
        engine: &HostEngine,
        resources: &Resources,
        endpoints: &[EndpointConfig],
    ) -> Self {
        let (mut services, mut by_store) = (BTreeMap::new(), BTreeMap::new());
        for (settings, endpoint) in config.endpoints.iter().zip(endpoints) {
            let Some(hub) = &endpoint.service else { continue };
            let service = services.entry(hub.handler()).or_insert_with(|| ServiceDestinations {
                hub: Arc::clone(hub),
                service: Service::new(config.handler(hub.handler())),
                listers: Vec::new(),
            });
            let destinations = resources.destinations(settings, config);
            service.listers.push(DestinationLister { endpoint: endpoint.clone(), destinations });
            let in_store = by_store.entry(Arc::clone(&endpoint.records.name)).or_insert_with(|| ServiceEndpoints {
                store: Arc::clone(&endpoint.records.it),
                names: Default::default(),
            });
            in_store.names.insert(endpoint.name.clone());
        }
        let declared = to_entities(entities::specs(config));
        Self { engine: engine.clone(), declared, services: services.into_values().collect(), endpoints: by_store }
    }

    /// Sets the destinations before it returns, so that a first `welcome` has them.
    pub(crate) fn start(self, tasks: &mut JoinSet<()>) {
        if self.services.is_empty() {
            return;
        }
        let this = Arc::new(self);
        let entities = this.read_entities();
        this.list_destinations(&entities);
        if this.engine.embedded().is_some() {
            tasks.spawn(Arc::clone(&this).follow_entities(entities));
        }
        tasks.spawn(this.follow_unresolved_events());
    }

    /// Only the embedded engine lets clients create entities.
    fn read_entities(&self) -> Entities {
        match self.engine.embedded() {
            Some(engine) => to_entities(engine.inventory().into_iter().map(|entity| entity.spec)),
            None => self.declared.clone(),
        }
    }

    fn list_destinations(&self, entities: &Entities) {
        for ServiceDestinations { hub, service, listers } in &self.services {
            let lists = listers.iter().map(|it| (&it.endpoint.name, it.list(entities, service.limits())));
            let json = serde_json::to_string(&BTreeMap::from_iter(lists)).expect("it has only texts and numbers");
            hub.set_destinations(&json);
        }
    }

    async fn follow_entities(self: Arc<Self>, mut listed: Entities) {
        loop {
            sleep(DESTINATION_INTERVAL).await;
            let entities = self.read_entities();
            if entities != listed {
                self.list_destinations(&entities);
                listed = entities;
            }
        }
    }

    /// Services can share a table of markers, so all get the same time. An earlier result stays safe after a failure.
    async fn follow_unresolved_events(self: Arc<Self>) {
        loop {
            let began = Instant::now();
            match self.find_earliest().await {
                Ok(Some(time)) => self.services.iter().for_each(|service| service.hub.set_keep_since(time)),
                Ok(None) => {
                    tracing::warn!("too many events are changing to find the oldest; markers are kept longer")
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot find the oldest unresolved event; markers are kept longer")
                }
            }
            sleep(MIN_SEARCH_INTERVAL.max(began.elapsed() * SEARCH_PAUSE_FACTOR)).await;
        }
    }

    async fn find_earliest(&self) -> Result<Option<Timestamp>, sprag_store::Error> {
        let mut times = Vec::new();
        for endpoints in self.endpoints.values() {
            let Some(time) = find_keep_since(endpoints).await? else { return Ok(None) };
            times.push(time);
        }
        Ok(times.into_iter().min())
    }
}

fn to_entities(specs: impl IntoIterator<Item = EntitySpec>) -> Entities {
    let to_entry = |EntitySpec { name, max_message_size, requires_session, .. }| {
        (name, EntityRules { max_message_size, requires_session })
    };
    specs.into_iter().map(to_entry).collect()
}
