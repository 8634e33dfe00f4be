//! The stored versions that have workflows, and their components for the workflows that stay on them.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use parking_lot::{Mutex, RwLock};
use sprag_core::{
    ids::{Digest, EndpointName, HandlerName},
    workflow::Definition,
};
use sprag_runtime::{Handler, Registry};
use sprag_worker::handlers::VersionError;
use tokio::time::Instant;

use crate::{
    claims::endpoints_of,
    components::ComponentLoader,
    record::ReleaseRecord,
    store::{DAMAGED, ReleaseStore},
};

/// A loaded version is dropped when no workflow has used it for this long.
const IDLE_TIME: Duration = Duration::from_secs(600);

type VersionKey = (HandlerName, String);

pub(crate) struct PinnedVersions {
    registry: Arc<Registry>,
    store: ReleaseStore,
    components: Arc<ComponentLoader>,
    index: RwLock<WorkflowIndex>,
    loaded: Mutex<HashMap<VersionKey, (Arc<Handler>, Instant)>>,
    /// For each handler, the last version that a workflow needed before it was stored.
    awaited: Mutex<BTreeMap<HandlerName, Digest>>,
    /// Held during a load, so that the workflows of one version compile it once.
    loading: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct WorkflowIndex {
    definitions: HashMap<EndpointName, Arc<[Definition]>>,
    versions: HashSet<VersionKey>,
}

impl PinnedVersions {
    pub(crate) fn new(registry: Arc<Registry>, store: ReleaseStore, components: Arc<ComponentLoader>) -> Self {
        Self {
            registry,
            store,
            components,
            index: RwLock::default(),
            loaded: Mutex::default(),
            awaited: Mutex::default(),
            loading: ().into(),
        }
    }

    /// `record` must include the handlers that no endpoint lists any more, because their workflows still run.
    pub(crate) fn follow(&self, record: &ReleaseRecord) {
        let mut definitions: HashMap<EndpointName, Vec<Definition>> = HashMap::new();
        let mut versions = HashSet::new();
        for (name, release) in record.iter().filter(|(_, release)| release.has_workflows()) {
            let mut endpoints = BTreeSet::from_iter(endpoints_of(&self.registry, name));
            endpoints.extend(release.workflow_endpoints.iter().cloned());
            for version in release.versions.values().filter(|version| !version.workflows.is_empty()) {
                versions.insert((name.clone(), version.digest.clone()));
                for endpoint in &endpoints {
                    let known = definitions.entry(endpoint.clone()).or_default();
                    for definition in &version.workflows {
                        if !known.contains(definition) {
                            known.push(definition.clone());
                        }
                    }
                }
            }
        }
        self.loaded.lock().retain(|key, (_, used_at)| versions.contains(key) && used_at.elapsed() < IDLE_TIME);
        let definitions = definitions.into_iter().map(|(endpoint, known)| (endpoint, known.into())).collect();
        *self.index.write() = WorkflowIndex { definitions, versions };
    }

    pub(crate) fn definitions(&self, endpoint: &EndpointName) -> Option<Arc<[Definition]>> {
        self.index.read().definitions.get(endpoint).cloned()
    }

    pub(crate) fn is_stored(&self, name: &HandlerName, digest: Digest) -> bool {
        self.index.read().versions.contains(&(name.clone(), digest.to_string()))
    }

    /// Notes that a workflow needs a version that is not stored, and logs it once.
    pub(crate) fn note_awaited(&self, name: &HandlerName, digest: Digest) {
        if self.awaited.lock().insert(name.clone(), digest) != Some(digest) {
            tracing::info!(handler = %name, "{}", describe_wait(digest));
        }
    }

    /// The handlers whose workflows cannot start yet, each with the reason.
    pub(crate) fn waiting_starts(&self) -> Vec<(HandlerName, String)> {
        let mut awaited = self.awaited.lock().clone();
        awaited.retain(|name, digest| {
            !self.is_stored(name, *digest) && self.registry.get(name).is_some_and(|it| it.digest() == *digest)
        });
        awaited.into_iter().map(|(name, digest)| (name, describe_wait(digest))).collect()
    }

    pub(crate) async fn get(&self, name: &HandlerName, digest: &str) -> Result<Arc<Handler>, VersionError> {
        let mut in_use = self.registry.get(name).into_iter().chain(self.registry.file(name));
        if let Some(handler) = in_use.find(|handler| handler.digest().to_string() == digest) {
            return Ok(handler);
        }
        let key = (name.clone(), digest.to_owned());
        if let Some(handler) = self.cached(&key)? {
            return Ok(handler);
        }
        let _loading = self.loading.lock().await;
        if let Some(handler) = self.cached(&key)? {
            return Ok(handler);
        }
        let handler = self.load(name, digest).await?;
        self.loaded.lock().insert(key, (Arc::clone(&handler), Instant::now()));
        Ok(handler)
    }

    /// With the handler's current secrets.
    fn cached(&self, key: &VersionKey) -> Result<Option<Arc<Handler>>, VersionError> {
        let mut loaded = self.loaded.lock();
        let Some((handler, used_at)) = loaded.get_mut(key) else { return Ok(None) };
        let values = self.components.config_of(&key.0);
        if values.env != handler.config().env {
            // Its top-level code has to run again, which takes too long to hold the lock.
            return Ok(None);
        }
        if values.config != handler.config().config {
            *handler = handler.reconfigure(values).map_err(|error| VersionError::Unloadable(error.to_string()))?;
        }
        *used_at = Instant::now();
        Ok(Some(Arc::clone(handler)))
    }

    async fn load(&self, name: &HandlerName, digest: &str) -> Result<Arc<Handler>, VersionError> {
        let unavailable = |error: sprag_api::Error| VersionError::Store(error.to_string());
        let unloadable = |text: &str| VersionError::Unloadable(text.to_owned());
        let record = self.store.read().await.map_err(unavailable)?;
        let mut versions = record.get(name).into_iter().flat_map(|release| release.versions.values());
        let version =
            versions.find(|version| version.digest == digest).ok_or_else(|| unloadable("it is not stored"))?;
        let bytes = self.store.component(name, version).await.map_err(unavailable)?;
        let loaded = self.components.load(name, bytes.ok_or_else(|| unloadable(DAMAGED))?).await;
        loaded.map_err(|error| VersionError::Unloadable(error.to_string()))
    }
}

fn describe_wait(digest: Digest) -> String {
    format!("new workflows wait until component {} is stored in the database", digest.short())
}
