//! Finds a host's group, and the groups that it has left.
//!
//! A group keeps its tokens and handler versions in its endpoint's store. Unrelated services can use the same
//! database, so each group has its own namespace, and the store maps endpoint names to groups.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    sync::Arc,
};

use sprag_api::shared::SharedState;
use sprag_config::{Config, Endpoint};
use sprag_core::ids::EndpointName;
use sprag_store::{
    Error, State, Store,
    shared::{self, SharedReader},
};

use crate::{
    databases::{self, Opened, OpenedDatabases, Problem},
    failure::Failure,
    hostfile::random_hex,
};

const NAMESPACE: &str = "\u{1}host-groups";
/// In the store: the group id of each endpoint.
const ENDPOINTS: &str = "endpoints";
/// In the engine: the id of the group whose tokens and versions the data directory has a copy of.
const LAST_GROUP: &str = "host-group";
/// In a group: the endpoints of the member that started last. [`ENDPOINTS`] also has those that were removed.
const ACTIVE_ENDPOINTS: &str = "active-endpoints";
/// In a group: the [`ENGINE_ID`] of the engine that has taken over from it.
pub(super) const SUCCESSOR: &str = "successor";
/// In an engine that has taken over from a group: a random id.
pub(super) const ENGINE_ID: &str = "host-group-successor-id";

type GroupIds = BTreeMap<EndpointName, String>;

pub(crate) struct HostGroup {
    /// The NAME of its `[store.NAME]`.
    pub store_name: String,
    pub state: SharedState,
    /// False if the data directory comes from another group, whose tokens and versions must stay out of this one.
    pub imports: bool,
    pub(super) id: String,
}

pub(super) struct FormerGroup {
    pub store_name: String,
    pub state: SharedState,
    pub id: String,
}

/// A store in which this host has Service Bus endpoints.
struct Candidate<'a> {
    name: &'a str,
    directory: SharedState,
    endpoints: Vec<&'a EndpointName>,
    /// Whether other hosts may serve one of them.
    is_shared: bool,
}

impl HostGroup {
    /// Finds or creates the group. `None` if the host shares its engine, or has never shared an endpoint.
    ///
    /// A single host stays in its endpoint's group, so that it needs no persistent data directory.
    pub(crate) async fn find(
        config: &Config,
        engine: Arc<dyn Store>,
        databases: &OpenedDatabases,
    ) -> Result<Option<Self>, Failure> {
        if config.host.engine.is_some() {
            return Ok(None);
        }
        let candidates = candidates(config, databases);
        let local = SharedState::new(engine);
        let mut last = local.get::<String>(LAST_GROUP).await.map_err(engine_failure)?.0;
        let mut known = Vec::new();
        for candidate in &candidates {
            let stored = candidate.directory.get::<GroupIds>(ENDPOINTS).await;
            let ids = stored.map_err(|error| store_failure(candidate.name, error))?.0.unwrap_or_default();
            known.extend(candidate.endpoints.iter().filter_map(|it| Some((candidate, *it, ids.get(*it)?.clone()))));
        }
        let chosen = known.iter().find(|(.., id)| last.as_ref() == Some(id)).or(known.first());
        let candidate = chosen.map(|(candidate, ..)| *candidate).or(candidates.iter().find(|it| it.is_shared));
        let Some(candidate) = candidate else { return Ok(None) };
        if known.is_empty() {
            // After an endpoint or its database is replaced, the new group starts with this host's copy.
            local.delete(LAST_GROUP).await.map_err(engine_failure)?;
            last = None;
        }
        let registered = candidate.register(chosen.map(|(.., id)| id)).await;
        let id = registered.map_err(|error| store_failure(candidate.name, error))?;
        for (_, endpoint, _) in known.iter().filter(|(.., other)| *other != id) {
            tracing::warn!(%endpoint, "this endpoint is in another host group, with its own tokens and deployments");
        }
        let state = group_state(candidate.directory.store(), &id);
        candidate.record_active(&state).await.map_err(|error| store_failure(candidate.name, error))?;
        let is_returning = is_successor(&local, &state).await.map_err(|error| store_failure(candidate.name, error))?;
        let imports = is_returning || last.is_none_or(|last| last == id);
        if !imports {
            tracing::warn!(
                "this data directory was used in another host group; its tokens and deployments are replaced"
            );
        }
        tracing::info!(group = id, "tokens and deployments are shared through [store.{}]", candidate.name);
        Ok(Some(Self { store_name: candidate.name.to_owned(), state, imports, id }))
    }

    /// Call this once the host's own tokens and versions are imported or replaced.
    pub(crate) async fn remember(&self, engine: Arc<dyn Store>) -> Result<(), Failure> {
        let local = SharedState::new(engine);
        let (last, version) = local.get::<String>(LAST_GROUP).await.map_err(engine_failure)?;
        if last.as_ref() != Some(&self.id) {
            local.compare_and_set(LAST_GROUP, version, &self.id, None).await.map_err(engine_failure)?;
        }
        Ok(())
    }

    pub(crate) fn failure(&self, error: impl Display) -> Failure {
        store_failure(&self.store_name, error)
    }
}

impl FormerGroup {
    /// Whether it has endpoints that this host lacks, and therefore continues on other hosts.
    pub(super) async fn continues_elsewhere(&self, config: &Config) -> Result<bool, Error> {
        let active: Vec<String> = self.state.get(ACTIVE_ENDPOINTS).await?.0.unwrap_or_default();
        let (own, others): (Vec<_>, Vec<_>) =
            active.into_iter().partition(|name| config.endpoints.iter().any(|it| it.name.as_str() == name));
        if !own.is_empty() && !others.is_empty() {
            tracing::warn!(
                "the host group in [store.{}] also has the endpoints {}, so it keeps its tokens, deployments, schedule \
                 positions and unsent messages. To take these over, start once with all of its endpoints",
                self.store_name,
                others.join(", ")
            );
        }
        Ok(!others.is_empty())
    }
}

impl Candidate<'_> {
    async fn record_active(&self, group: &SharedState) -> Result<(), Error> {
        let (_, version) = group.get::<Vec<EndpointName>>(ACTIVE_ENDPOINTS).await?;
        // After a conflict, another member has started last.
        group.compare_and_set(ACTIVE_ENDPOINTS, version, &self.endpoints, None).await.map(drop)
    }

    /// Adds the endpoints that have no group to the `chosen` one, or else to a new one. Returns its id.
    async fn register(&self, chosen: Option<&String>) -> Result<String, Error> {
        loop {
            let (stored, version) = self.directory.get::<GroupIds>(ENDPOINTS).await?;
            let stored = stored.unwrap_or_default();
            // Another host may have created the group meanwhile.
            let existing = chosen.or_else(|| self.endpoints.iter().find_map(|endpoint| stored.get(*endpoint)));
            let id = existing.cloned().unwrap_or_else(|| random_hex(8));
            let mut ids = stored.clone();
            for &endpoint in &self.endpoints {
                ids.entry(endpoint.clone()).or_insert_with(|| id.clone());
            }
            if ids == stored || self.directory.compare_and_set(ENDPOINTS, version, &ids, None).await? {
                return Ok(id);
            }
        }
    }
}

/// The groups in the configured stores that had one of the host's endpoints, or its data directory, and no longer do.
pub(super) async fn former_groups(
    config: &Config,
    databases: &OpenedDatabases,
    previous: Option<&String>,
) -> Result<Vec<FormerGroup>, Error> {
    let is_embedded = config.host.engine.is_none();
    let mut former = BTreeMap::new();
    let mut current = BTreeSet::new();
    for (name, store) in stores(databases) {
        let directory = SharedState::in_namespace(Arc::clone(store), NAMESPACE);
        let ids: GroupIds = directory.get(ENDPOINTS).await?.0.unwrap_or_default();
        for (endpoint, id) in ids {
            let endpoint = config.endpoints.iter().find(|it| it.name == endpoint);
            // An endpoint with neither can belong to another service, which opens the database only for its SQL.
            let has_source = endpoint.is_some_and(|it| it.namespace().is_some());
            let has_store = endpoint.is_some_and(|it| it.store.place() == name);
            if is_embedded && has_source && has_store {
                current.insert(id);
            } else if has_source || has_store || (is_embedded && previous == Some(&id)) {
                let state = group_state(store, &id);
                former.insert(id.clone(), FormerGroup { store_name: name.to_owned(), state, id });
            }
        }
    }
    Ok(former.into_values().filter(|group| !current.contains(&group.id)).collect())
}

/// The namespaces of all groups in a store.
pub(crate) async fn group_namespaces(store: &dyn State) -> Result<BTreeSet<EndpointName>, Error> {
    Ok(read_directory(store).await?.values().map(|id| group_namespace(id).into()).collect())
}

/// The store and the namespace of the existing group that [`HostGroup::find`] would choose. Changes nothing.
///
/// `stores` are the configured ones that have tables, sorted by name.
pub(crate) async fn stored_group<'a>(
    config: &Config,
    engine: Option<&dyn State>,
    stores: impl IntoIterator<Item = (&'a str, &'a dyn State)>,
) -> Result<Option<(&'a str, EndpointName)>, Error> {
    if config.host.engine.is_some() {
        return Ok(None);
    }
    let last: Option<String> = match engine {
        Some(state) => SharedReader { state, namespace: &shared::NAMESPACE.into() }.get(LAST_GROUP).await?.0,
        None => None,
    };
    let mut known = Vec::new();
    for (name, store) in stores {
        let ids = read_directory(store).await?;
        let endpoints = BTreeSet::from_iter(service_bus_endpoints(config, name).map(|it| &it.name));
        known.extend(endpoints.into_iter().filter_map(|endpoint| Some((name, ids.get(endpoint)?.clone()))));
    }
    let chosen = known.iter().find(|(_, id)| last.as_ref() == Some(id)).or(known.first());
    Ok(chosen.map(|(name, id)| (*name, group_namespace(id).into())))
}

async fn read_directory(state: &dyn State) -> Result<GroupIds, Error> {
    Ok(SharedReader { state, namespace: &NAMESPACE.into() }.get(ENDPOINTS).await?.0.unwrap_or_default())
}

fn service_bus_endpoints<'a>(config: &'a Config, store: &'a str) -> impl Iterator<Item = &'a Endpoint> + Clone {
    config.endpoints.iter().filter(move |it| it.namespace().is_some() && it.store.place() == store)
}

pub(super) async fn is_successor(engine: &SharedState, group: &SharedState) -> Result<bool, Error> {
    let successor = group.get::<String>(SUCCESSOR).await?.0;
    Ok(successor.is_some() && successor == engine.get::<String>(ENGINE_ID).await?.0)
}

pub(super) fn stores(databases: &OpenedDatabases) -> impl Iterator<Item = (&str, &Arc<dyn Store>)> {
    databases.iter().filter_map(|(name, opened)| match opened {
        Opened::Store(store) => Some((name.as_str(), store)),
        Opened::Inbox(_) => None,
    })
}

fn group_state(store: &Arc<dyn Store>, id: &str) -> SharedState {
    SharedState::in_namespace(Arc::clone(store), &group_namespace(id))
}

fn group_namespace(id: &str) -> String {
    format!("{NAMESPACE}/{id}")
}

/// Sorted by name, so that the order in the file does not matter.
fn candidates<'a>(config: &'a Config, databases: &'a OpenedDatabases) -> Vec<Candidate<'a>> {
    let mut candidates = Vec::new();
    for (name, store) in stores(databases) {
        let stored = service_bus_endpoints(config, name);
        let is_shared = stored.clone().any(|it| it.remote.is_some() && !it.single_host);
        let mut endpoints = Vec::from_iter(stored.map(|it| &it.name));
        endpoints.sort();
        if !endpoints.is_empty() {
            let directory = SharedState::in_namespace(Arc::clone(store), NAMESPACE);
            candidates.push(Candidate { name, directory, endpoints, is_shared });
        }
    }
    candidates
}

fn store_failure(name: &str, error: impl Display) -> Failure {
    databases::not_opened(name, &Problem::Away(error.to_string()))
}

fn engine_failure(error: Error) -> Failure {
    Failure::failed(format!("cannot access the embedded engine: {error}")).code("SPR0406")
}
