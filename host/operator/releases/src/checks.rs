//! Finds the reasons not to switch to a version.

use std::sync::Arc;

use sprag_api::{Caller, Error, Result};
use sprag_core::ids::{EndpointName, HandlerName};
use sprag_macros::async_trait;
use sprag_runtime::{Handler, Registry};

use crate::{
    claims::{self, TypeChange, endpoints_of},
    components::ComponentLoader,
    orphans::OrphanSearch,
    record::{Release, ReleaseRecord},
    store::{DAMAGED, ReleaseStore},
};

#[async_trait]
pub trait MigrationCheck: Send + Sync + 'static {
    /// One sentence per problem at the stores of these endpoints. `needed` is `Deploy::migrations`.
    async fn pending(&self, endpoints: &[EndpointName], needed: Option<&str>) -> Vec<String>;
}

/// An error refuses a switch. The returned problems are sentences, which `--force` overrides.
pub(crate) struct SwitchChecks {
    pub(crate) registry: Arc<Registry>,
    pub(crate) store: ReleaseStore,
    pub(crate) components: Arc<ComponentLoader>,
    pub(crate) orphans: OrphanSearch,
    pub(crate) migrations: Arc<dyn MigrationCheck>,
}

impl SwitchChecks {
    /// Refuses a component that this host could not serve under that name.
    pub(crate) async fn load(&self, name: &HandlerName, bytes: Vec<u8>) -> Result<Arc<Handler>> {
        if endpoints_of(&self.registry, name).is_empty() {
            let text = format!("no endpoint of this host lists a handler {:?}; see `sprag handlers`", name.as_str());
            return Err(Error::Invalid(text));
        }
        let loaded = self.components.load(name, bytes).await;
        loaded.map_err(|error| Error::Invalid(format!("nothing was changed; cannot load {name}: {error}")))
    }

    pub(crate) async fn load_stored(&self, name: &HandlerName, release: &Release, number: u32) -> Result<Arc<Handler>> {
        let version = release.versions.get(&number).ok_or_else(|| {
            Error::NotFound(format!("{name} has no stored version {number}; see `sprag handlers history {name}`"))
        })?;
        let bytes = self.store.component(name, version).await?.ok_or_else(|| Error::NotFound(DAMAGED.to_owned()))?;
        self.load(name, bytes).await
    }

    /// Refuses handlers that would claim another's type.
    pub(crate) fn type_changes(&self, record: &ReleaseRecord, handlers: &[Arc<Handler>]) -> Result<Vec<TypeChange>> {
        self.registry.check(handlers).map_err(|error| Error::Invalid(format!("nothing was changed; {error}")))?;
        Ok(claims::type_changes(&self.registry, record, handlers))
    }

    /// The waiting work that would lose its handler, and then the pending migrations.
    pub(crate) async fn problems(
        &self,
        changes: &[TypeChange],
        needed_migrations: Option<&str>,
        caller: &Caller,
    ) -> Result<Vec<String>> {
        let endpoints = Vec::from_iter(changes.iter().map(|change| change.endpoint.clone()));
        let pending = self.migrations.pending(&endpoints, needed_migrations).await;
        let mut problems = self.orphans.find(changes, &caller.cancellation).await?;
        problems.extend(pending);
        Ok(problems)
    }
}

/// Returns the problems as warnings if they are overridden.
pub(crate) fn refuse_unless(is_overridden: bool, problems: Vec<String>) -> Result<Vec<String>> {
    if is_overridden || problems.is_empty() {
        return Ok(problems);
    }
    Err(Error::Conflict(format!("nothing was changed; to switch anyway, add --force:\n{}", problems.join("\n"))))
}
