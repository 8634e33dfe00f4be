//! Loads stored versions, and keeps each result while the record uses the version.

use std::{collections::HashMap, sync::Arc, time::Duration};

use sprag_core::ids::HandlerName;
use sprag_runtime::{Handler, LoadError, Registry};
use tokio::time::Instant;

use crate::{
    components::ComponentLoader,
    record::Release,
    store::{DAMAGED, ReleaseStore},
};

/// How long a version that did not load stays refused. A missing folder or CA file may have appeared by then.
const RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Why this host cannot serve a version.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum VersionError {
    #[error("version {number} is purged")]
    Purged { number: u32 },
    #[error("cannot load version {number}: {DAMAGED}")]
    Damaged { number: u32 },
    #[error("cannot load version {number}: {source}")]
    Refused { number: u32, source: LoadError },
}

pub(crate) type LoadedVersion = Result<Arc<Handler>, VersionError>;

struct CachedVersion {
    result: LoadedVersion,
    loaded_at: Instant,
}

pub(crate) struct VersionCache {
    registry: Arc<Registry>,
    store: ReleaseStore,
    components: Arc<ComponentLoader>,
    versions: HashMap<(HandlerName, u32), CachedVersion>,
}

impl VersionCache {
    pub(crate) fn new(registry: Arc<Registry>, store: ReleaseStore, components: Arc<ComponentLoader>) -> Self {
        Self { registry, store, components, versions: HashMap::new() }
    }

    /// The outer error means that the store is unavailable. A loaded file with the version's content is used as it is.
    pub(crate) async fn load(
        &mut self,
        name: &HandlerName,
        release: &Release,
        number: u32,
    ) -> sprag_api::Result<LoadedVersion> {
        let Some(version) = release.versions.get(&number) else { return Ok(Err(VersionError::Purged { number })) };
        let key = (name.clone(), number);
        let file = self.registry.file(name).filter(|file| file.digest().to_string() == version.digest);
        let result = if let Some(file) = file {
            Ok(file)
        } else if let Some(cached) = self.versions.get(&key) {
            return Ok(cached.result.clone());
        } else if let Some(bytes) = self.store.component(name, version).await? {
            self.components.load(name, bytes).await.map_err(|source| VersionError::Refused { number, source })
        } else {
            Err(VersionError::Damaged { number })
        };
        self.versions.insert(key, CachedVersion { result: result.clone(), loaded_at: Instant::now() });
        Ok(result)
    }

    /// Forgets the unused versions, and the refusals that are due for another attempt.
    pub(crate) fn retain(&mut self, is_used: impl Fn(&HandlerName, u32) -> bool) {
        self.versions.retain(|(name, number), cached| {
            is_used(name, *number) && (cached.result.is_ok() || cached.loaded_at.elapsed() < RETRY_INTERVAL)
        });
    }

    /// Applies new secrets, if there are any.
    pub(crate) async fn refresh_secrets(&mut self) {
        if !self.components.take_reconfigured() {
            return;
        }
        // A bad secret may have been the reason for a refusal.
        self.versions.retain(|_, cached| cached.result.is_ok());
        for ((name, number), cached) in &mut self.versions {
            let Ok(handler) = &mut cached.result else { continue };
            match handler.reconfigure_async(self.components.config_of(name)).await {
                Ok(updated) => *handler = updated,
                Err(error) => tracing::error!(handler = %name, %error, "version {number} keeps its previous secrets"),
            }
        }
    }
}
