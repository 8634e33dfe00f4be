//! The state that a host's release tasks and requests share.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use async_trait::async_trait;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sprag_api::{Result, releases::Component, shared::SharedState, view};
use sprag_core::ids::{EndpointName, EventType, HandlerName};
use sprag_runtime::{Handler, HandlerConfig, LoadError, Registry, Runtime, registry::Deployment, watch::Configs};
use sprag_store::membership::{Membership, Topic};
use sprag_worker::handlers::{Handlers, Registered};
use tokio::sync::{Notify, watch};

use super::{
    checks::TypeChange,
    folder::Folder,
    record::{Record, Release},
    router::{LoadedTrial, Router},
    shadow::Throttle,
    storage,
};

/// The prefix of the hosts' status keys.
const HOSTS: &str = "release-status/";

pub struct DeploymentsConfig {
    pub membership: Membership,
    pub state: SharedState,
    /// Other hosts may use the same state.
    pub is_shared: bool,
    pub runtime: Runtime,
    pub registry: Arc<Registry>,
    pub configs: Configs,
    pub migrations: Arc<dyn Migrations>,
    pub handlers_folder: PathBuf,
    pub data_folder: PathBuf,
    /// Becomes true when the files that were in the folder at the start are loaded or refused.
    pub has_scanned: watch::Receiver<bool>,
}

#[async_trait]
pub trait Migrations: Send + Sync + 'static {
    /// One sentence per problem at the stores of these endpoints. `needed` is `Deploy::migrations`.
    async fn pending(&self, endpoints: &[EndpointName], needed: Option<&str>) -> Vec<String>;
}

/// What a host tells the others.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct HostStatus {
    pub(super) host: String,
    /// The handlers that its endpoints list. `None` if an endpoint takes all.
    pub(super) listed: Option<BTreeSet<HandlerName>>,
    pub(super) handlers: BTreeMap<HandlerName, HandlerStatus>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct HandlerStatus {
    pub(super) revision: u64,
    /// The digest of the version that serves.
    pub(super) serving: Option<String>,
    /// The digest of the file in its folder.
    pub(super) file: Option<String>,
    pub(super) error: Option<String>,
    pub(super) candidate_error: Option<String>,
    /// Messages that were routed during an ended trial are still running.
    pub(super) is_draining: bool,
}

impl HostStatus {
    /// `None` if the host has no endpoint for the handler.
    fn of(&self, name: &HandlerName) -> Option<HandlerStatus> {
        let has_endpoint = self.listed.as_ref().is_none_or(|listed| listed.contains(name));
        has_endpoint.then(|| self.handlers.get(name).cloned().unwrap_or_default())
    }
}

/// What serves in place of the files.
pub(super) fn overrides(
    record: &Record,
    loaded: impl Fn(&HandlerName) -> Option<Arc<Handler>>,
) -> BTreeMap<HandlerName, Deployment> {
    let deployment = |name, release: &Release| match loaded(name) {
        _ if release.is_retired => Deployment::Retired,
        Some(handler) => Deployment::Serving(handler),
        None => Deployment::NotLoaded,
    };
    let overriding = record.iter().filter(|(_, release)| release.overrides_folder());
    overriding.map(|(name, release)| (name.clone(), deployment(name, release))).collect()
}

/// The stored handler versions, as one host serves them.
pub struct Deployments {
    pub(super) config: DeploymentsConfig,
    pub(super) statuses: Topic<HostStatus>,
    host: String,
    pub(super) router: Arc<Router>,
    pub(super) folder: tokio::sync::Mutex<Folder>,
    pub(super) configs: Mutex<Configs>,
    pub(super) is_reconfigured: AtomicBool,
    /// The record that was last applied, and the result for each handler.
    pub(super) applied: Mutex<(Arc<Record>, BTreeMap<HandlerName, HandlerStatus>)>,
    /// Trials that have ended, until their last runs have and their results are saved.
    pub(super) ended: Mutex<Vec<Arc<LoadedTrial>>>,
    /// Changes that have taken effect without a check for dropped types.
    pub(super) unchecked: Mutex<Vec<TypeChange>>,
    /// Why a handler's file is not what this host serves.
    pub(super) file_notices: Mutex<BTreeMap<HandlerName, String>>,
    /// The current error of each background step.
    problems: Mutex<BTreeMap<&'static str, String>>,
    pub(super) shadow_throttle: Arc<Throttle>,
    pub(super) record_changed: Notify,
    pub(super) status_changed: Notify,
}

impl Deployments {
    /// Call this before the worker starts, so that no message runs on a file that a deployment has replaced.
    pub async fn open(config: DeploymentsConfig) -> Result<Arc<Self>> {
        let record = storage::read(&config.state).await?;
        config.registry.set_deployed(overrides(&record, |_| None));
        let registered = Registered(Arc::clone(&config.registry));
        Ok(Arc::new(Self {
            statuses: config.membership.topic(config.state.clone(), HOSTS),
            host: format!("{}/{}", sprag_platform::host_name(), std::process::id()),
            router: Arc::new(Router {
                registered,
                deployed: Default::default(),
                tally: Arc::default(),
                stranded: Default::default(),
            }),
            folder: Folder::open(&config.data_folder)?.into(),
            configs: Mutex::new(Arc::clone(&config.configs)),
            is_reconfigured: false.into(),
            applied: Mutex::default(),
            ended: Mutex::default(),
            unchecked: Mutex::default(),
            file_notices: Mutex::default(),
            problems: Mutex::default(),
            shadow_throttle: Arc::default(),
            record_changed: Notify::new(),
            status_changed: Notify::new(),
            config,
        }))
    }

    /// The handlers for the worker.
    pub fn handlers(&self) -> Arc<dyn Handlers> {
        self.router.clone()
    }

    /// The candidate of a canary that has this session or message, or that alone claims its type.
    pub(crate) fn canary_for(&self, name: &HandlerName, key: &str, event_type: &EventType) -> Option<Arc<Handler>> {
        let deployed = self.router.deployed.read();
        let deployed = deployed.get(name)?;
        let trial = deployed.trial.as_ref()?;
        let is_chosen = trial.includes(key) == Some(true) || deployed.adds(std::slice::from_ref(event_type));
        is_chosen.then(|| Arc::clone(&trial.candidate))
    }

    /// Gives the deployed versions new secrets.
    pub fn reconfigure(&self, configs: Configs) {
        *self.configs.lock() = configs;
        self.is_reconfigured.store(true, Relaxed);
        self.record_changed.notify_one();
    }

    /// Only the failing ones. An endpoint that must wait has a check of its own, which decides readiness.
    pub fn checks(&self) -> Vec<view::HealthCheck> {
        let mut failing = Vec::from_iter(self.problems.lock().values().map(|it| ("releases".to_owned(), it.clone())));
        for (name, status) in &self.applied.lock().1 {
            let errors = status.error.iter().chain(&status.candidate_error);
            failing.extend(errors.map(|error| (format!("release {name}"), error.clone())));
        }
        let check = |(name, reason)| view::HealthCheck { name, ok: false, needed: false, reason: Some(reason) };
        failing.into_iter().map(check).collect()
    }

    /// Logs an error once, and shows it in the health checks until the step succeeds.
    pub(super) fn note(&self, step: &'static str, result: Result<()>) {
        let mut problems = self.problems.lock();
        match result {
            Ok(()) => _ = problems.remove(step),
            Err(error) => {
                if problems.insert(step, format!("cannot {step}: {error}")).is_none() {
                    tracing::warn!(%error, "cannot {step}; retrying");
                }
            }
        }
    }

    pub(super) async fn update<T>(
        &self,
        components: &[Component],
        change: impl Fn(&mut Record) -> Result<T>,
    ) -> Result<T> {
        let result = storage::update(&self.config.state, components, change).await?;
        self.record_changed.notify_one();
        Ok(result)
    }

    /// The running hosts that have an endpoint for the handler, by name.
    pub(super) async fn hosts_of(&self, name: &HandlerName) -> Result<Vec<(String, HandlerStatus)>> {
        let others = if self.config.is_shared { self.statuses.peers().await? } else { Vec::new() };
        let others = others.into_iter().map(|(_, status)| status);
        let hosts = std::iter::once(self.status()).chain(others);
        Ok(hosts.filter_map(|host| host.of(name).map(|status| (host.host, status))).collect())
    }

    pub(super) fn record(&self) -> Arc<Record> {
        Arc::clone(&self.applied.lock().0)
    }

    pub(super) fn handler_config(&self, name: &HandlerName) -> HandlerConfig {
        let configs = Arc::clone(&self.configs.lock());
        HandlerConfig { name: Some(name.clone()), ..configs(name) }
    }

    pub(super) async fn load(
        &self,
        name: &HandlerName,
        bytes: Vec<u8>,
    ) -> std::result::Result<Arc<Handler>, LoadError> {
        self.config.runtime.load_async(bytes, self.handler_config(name), |_| {}).await
    }

    /// This host's endpoints that take the handler.
    pub(super) fn endpoints_of(&self, name: &HandlerName) -> Vec<EndpointName> {
        let endpoints = self.config.registry.endpoints().into_iter();
        endpoints.filter(|endpoint| endpoint.takes(name)).map(|endpoint| endpoint.endpoint).collect()
    }

    pub(super) fn status(&self) -> HostStatus {
        let lists = self.config.registry.endpoints().into_iter().map(|endpoint| endpoint.handlers);
        let listed = lists.collect::<Option<Vec<_>>>().map(|lists| lists.into_iter().flatten().collect());
        let mut handlers = self.applied.lock().1.clone();
        for trial in self.ended.lock().iter().filter(|trial| trial.shadow.is_none()) {
            handlers.entry(trial.candidate.name().clone()).or_default().is_draining = true;
        }
        HostStatus { host: self.host.clone(), listed, handlers }
    }
}
