//! Finds out what an upgrade would do, without changing anything.

use std::{path::Path, sync::Arc};

use sprag_config::Config;
use sprag_core::{
    format::FormatConfig,
    ids::{EndpointName, EntityName},
};
use sprag_releases::{FilePolicy, FileStates, HandlerFinding, NextStart, ROSTER_KEY, StartInputs, StoredReleases};
use sprag_runtime::{
    Registry, Runtime,
    watch::{self, Roster, WatchConfig},
};
use sprag_store::shared::{NAMESPACE, SharedReader};
use sprag_worker::{
    handlers::Registered,
    workflows::upgrade::{Assessment, OldWorkflows, Verdict},
};

use super::{
    defaults::{self, OldData},
    report::{OutdatedStore, Report, Status, WorkflowFinding, WorkflowVerdict},
    services,
    stores::{self, ReadableStore, store_failure},
};
use crate::{
    dev::HostSettings, engine::blocking, failure::Failure, handlers, host_group::stored_group, resources, shared,
};

/// A host that is not running.
#[derive(Clone, Copy)]
pub(super) struct Installation<'a> {
    pub config: &'a Config,
    /// As in [`HostSettings`].
    pub has_default_endpoint: bool,
    pub folder: &'a Path,
    pub runtime: &'a Runtime,
    pub file_policy: FilePolicy,
}

impl<'a> Installation<'a> {
    pub(super) fn new(settings: &'a HostSettings, folder: &'a Path, runtime: &'a Runtime) -> Self {
        Self {
            config: &settings.config,
            has_default_endpoint: settings.has_default_endpoint,
            folder,
            runtime,
            file_policy: FilePolicy::Replace,
        }
    }
}

/// It holds no connection to a store.
pub(super) struct Survey {
    pub report: Report,
    /// With the endpoints that follow from the handlers, if it declares none.
    pub config: Config,
    pub versions: NextStart,
    /// `None` if the store for that record has no tables yet.
    pub record: Option<RecordLocation>,
    pub endpoints: Vec<StoredEndpoint>,
}

/// Where the record of handler versions is: in the host's group, or else in its engine.
pub(super) struct RecordLocation {
    /// As in [`ReadableStore`].
    pub server: Option<String>,
    pub namespace: EndpointName,
}

/// An endpoint that has state in an outdated engine.
pub(super) struct StoredEndpoint {
    pub server: Option<String>,
    pub name: EndpointName,
    /// `None` if the configuration does not have the endpoint on this engine. No handler resolves then.
    pub source: Option<EntityName>,
    formats: FormatConfig,
    handlers: Registered,
}

impl StoredEndpoint {
    pub(super) fn workflows<'a>(&'a self, state: &'a dyn sprag_store::State) -> OldWorkflows<'a> {
        OldWorkflows { state, endpoint: &self.name, formats: &self.formats, handlers: &self.handlers }
    }
}

impl Survey {
    pub(super) async fn take(installation: Installation<'_>, outdated: Vec<OutdatedStore>) -> Result<Self, Failure> {
        let stores = stores::open_for_reading(installation.config).await?;
        let record = locate_record(installation.config, &stores).await?;
        let releases = read_releases(record.as_ref(), &stores).await?;
        let (config, registry, versions) = plan_start(installation, &stores, &releases, true).await?;

        let entities = stores::outdated_entities(&config, &outdated).await?;
        let mut defaults = defaults::changed(&config, &OldData { stores: &outdated, entities });
        defaults.extend(defaults::unnamed_time_zones(&config).await?);
        let handlers = versions.findings.clone();
        let services = services::review(&config, &registry, &outdated).await?;
        let mut report = Report { defaults, handlers, services, stores: outdated, ..Report::default() };
        let mut endpoints = Vec::new();
        // A separate store of this host can be the engine of others.
        for store in stores.iter().filter(|store| report.stores.iter().any(|it| it.server == store.server)) {
            // The names of the hosts' own namespaces start with a control character.
            for name in store.endpoints.iter().filter(|name| !name.as_str().starts_with(char::is_control)) {
                let endpoint = describe_endpoint(&config, &registry, store, name);
                let mut note = |assessment| report.workflows.push(finding(name, assessment));
                let assessed = endpoint.workflows(&*store.state).assess(&mut note).await;
                assessed.map_err(|error| store_failure(store.server.as_deref(), error))?;
                endpoints.push(endpoint);
            }
        }
        report.status = if report.obstacles().is_empty() { Status::Ready } else { Status::Blocked };
        Ok(Self { report, config, versions, record, endpoints })
    }
}

pub(super) async fn unloadable_versions(config: &Config) -> Result<Vec<HandlerFinding>, Failure> {
    let stores = stores::open_for_reading(config).await?;
    let record = locate_record(config, &stores).await?;
    let releases = read_releases(record.as_ref(), &stores).await?;
    if !releases.has_deployments() {
        return Ok(Vec::new());
    }
    let runtime = &resources::runtime(config).await?;
    let installation = Installation {
        config,
        has_default_endpoint: false,
        folder: Path::new("."),
        runtime,
        file_policy: FilePolicy::Decline,
    };
    Ok(plan_start(installation, &stores, &releases, false).await?.2.findings)
}

fn engine_of<'a>(config: &Config, stores: &'a [ReadableStore]) -> Option<&'a ReadableStore> {
    stores.iter().find(|store| store.server == config.host.engine)
}

async fn locate_record(config: &Config, stores: &[ReadableStore]) -> Result<Option<RecordLocation>, Failure> {
    let engine = engine_of(config, stores);
    let servers = stores.iter().filter_map(|store| Some((store.server.as_deref()?, &*store.state)));
    let group = stored_group(config, engine.map(|engine| &*engine.state), servers).await;
    Ok(
        match group.map_err(|error| Failure::failed(format!("cannot find the host group: {error}")).code("SPR0504"))? {
            Some((name, namespace)) => Some(RecordLocation { server: Some(name.to_owned()), namespace }),
            None => engine.map(|engine| RecordLocation { server: engine.server.clone(), namespace: NAMESPACE.into() }),
        },
    )
}

async fn read_releases<'a>(
    record: Option<&'a RecordLocation>,
    stores: &'a [ReadableStore],
) -> Result<StoredReleases<'a>, Failure> {
    let reader = record.and_then(|RecordLocation { server, namespace }| {
        let store = stores.iter().find(|store| store.server == *server)?;
        Some(SharedReader { state: &*store.state, namespace })
    });
    let server = record.and_then(|record| record.server.as_deref());
    StoredReleases::read(reader).await.map_err(|error| store_failure(server, error))
}

/// Loads the handlers in the order of a starting host. The registry has those that would serve.
async fn plan_start(
    installation: Installation<'_>,
    stores: &[ReadableStore],
    releases: &StoredReleases<'_>,
    is_upgrade: bool,
) -> Result<(Config, Arc<Registry>, NextStart), Failure> {
    let Installation { config, has_default_endpoint, folder, runtime, file_policy } = installation;
    let registry = Registry::new(if has_default_endpoint { Vec::new() } else { resources::handlers_of(config) });
    handlers::add_services(runtime, &registry, config);
    releases.override_files(&registry);

    let files = Arc::new(FileStates::new(config.host.handlers.clone()));
    let roster = read_roster(config, stores).await?;
    let watched = WatchConfig { roster, ..WatchConfig::new(&config.host.handlers, handlers::configs(config)) };
    let (loader, loaded, observed) = (runtime.clone(), Arc::clone(&registry), Arc::clone(&files));
    blocking(move || watch::load_folder(&loader, &loaded, watched, Arc::new(move |it| observed.observe(&it)))).await?;
    let mut config = config.clone();
    if has_default_endpoint {
        config = handlers::endpoints_for(folder, config, &registry);
        registry.set_endpoints(resources::handlers_of(&config));
    }

    let planned = releases.plan(StartInputs {
        registry: &registry,
        files: &files,
        runtime: runtime.clone(),
        configs: handlers::configs(&config),
        data_folder: &config.host.data,
        is_upgrade,
        file_policy,
    });
    let plan = planned.await.map_err(|error| Failure::failed(format!("cannot load the handlers: {error}")))?;
    Ok((config, registry, plan))
}

/// The hosts of a PostgreSQL engine share theirs.
async fn read_roster(config: &Config, stores: &[ReadableStore]) -> Result<Roster, Failure> {
    let mut roster = shared::local_roster(config)?.read_only();
    if let Some(engine) = engine_of(config, stores).filter(|engine| engine.server.is_some()) {
        let shared = SharedReader { state: &*engine.state, namespace: &NAMESPACE.into() }.get(ROSTER_KEY).await;
        if let (Some(entries), _) = shared.map_err(shared::unavailable)? {
            roster.entries = entries;
        }
    }
    Ok(roster)
}

fn describe_endpoint(
    config: &Config,
    registry: &Arc<Registry>,
    store: &ReadableStore,
    name: &EndpointName,
) -> StoredEndpoint {
    let is_here = |endpoint: &&sprag_config::Endpoint| {
        endpoint.name == *name && store.server == config.host.engine && resources::is_atomic(endpoint, config)
    };
    let configured = config.endpoints.iter().find(is_here);
    StoredEndpoint {
        server: store.server.clone(),
        name: name.clone(),
        source: configured.map(|endpoint| endpoint.source.clone()),
        formats: configured.map(|endpoint| endpoint.formats.clone()).unwrap_or_default(),
        handlers: Registered(configured.map_or_else(|| Registry::new(Vec::new()), |_| Arc::clone(registry))),
    }
}

pub(super) fn finding(
    endpoint: &EndpointName,
    Assessment { session, event_type, verdict }: Assessment,
) -> WorkflowFinding {
    let (status, reason) = match verdict {
        Verdict::Continues => (WorkflowVerdict::Continues, None),
        Verdict::NeedsReview(reason) => (WorkflowVerdict::NeedsReview, Some(reason)),
        Verdict::DoesNotFit(reason) => (WorkflowVerdict::DoesNotFit, Some(reason)),
    };
    WorkflowFinding { endpoint: endpoint.clone(), session, event_type, status, reason }
}
