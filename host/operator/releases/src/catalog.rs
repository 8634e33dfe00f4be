//! Lists a host's handlers, with the version that serves and the state of each file.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use sprag_api::view;
use sprag_core::ids::{EndpointName, EventType, HandlerName};
use sprag_runtime::{Handler, HandlerConfig, Registry};

use crate::{
    claims::endpoints_of,
    folder::{
        notices::FileNotices,
        states::{FilePhase, FileState, FileStates},
    },
    retirement::Retirement,
    router::VersionRouter,
    serving::{FolderEntry, ServingChoice, decide},
    status::{AppliedRecord, HandlerStatus, StatusBoard},
};

/// Formats a handler's limits with the names and units of the configuration.
pub type ShowLimits = fn(&HandlerConfig) -> BTreeMap<String, String>;

pub struct HandlerCatalog {
    pub(crate) registry: Arc<Registry>,
    pub(crate) router: Arc<VersionRouter>,
    pub(crate) status: Arc<StatusBoard>,
    pub(crate) files: Arc<FileStates>,
    pub(crate) notices: Arc<FileNotices>,
    pub(crate) retirement: Retirement,
    pub(crate) show_limits: ShowLimits,
}

impl HandlerCatalog {
    /// Every handler that serves, is awaited, or has a file or a deployed version, by name. The caller adds the workers
    /// of services.
    pub fn list(&self) -> Vec<view::Handler> {
        let mut files = self.files.all();
        let overridden = self.registry.deployed();
        let mut names = BTreeSet::from_iter(files.keys().chain(&overridden).cloned());
        names.extend(self.registry.handlers().iter().map(|handler| handler.name().clone()));
        names.extend(self.registry.endpoints().into_iter().filter_map(|endpoint| endpoint.handlers).flatten());
        names.extend(self.registry.unavailable());
        let unloaded = self.registry.unloaded_files().into_keys();
        names.extend(unloaded.filter(|name| !endpoints_of(&self.registry, name).is_empty()));
        let applied = self.status.applied();
        let describe = |name: HandlerName| {
            let file = files.remove(&name).unwrap_or_default();
            let is_overridden = overridden.contains(&name);
            self.describe(name, file, &applied, is_overridden)
        };
        names.into_iter().map(describe).collect()
    }

    /// The handlers that the endpoint lists or, if it lists none, those that serve.
    pub fn handlers_of(&self, endpoint: &EndpointName) -> Vec<HandlerName> {
        let found = self.registry.endpoints().into_iter().find(|it| it.endpoint == *endpoint);
        let listed = found.and_then(|endpoint| endpoint.handlers);
        listed.unwrap_or_else(|| self.registry.handlers().iter().map(|handler| handler.name().clone()).collect())
    }

    /// Why the endpoint takes no messages now. Empty if it does.
    pub fn reasons_to_wait(&self, endpoint: &EndpointName) -> Vec<String> {
        let Err(cause) = self.registry.ready(endpoint) else { return Vec::new() };
        let refusals = self.files.refusals().into_iter();
        let refusals = refusals.map(|(name, error)| format!("{name}.wasm was refused: {error}"));
        std::iter::once(cause.to_string()).chain(refusals).collect()
    }

    /// The component that would run a message now. `key` is its session, or else its event id.
    pub fn select_version(&self, name: &HandlerName, key: &str, event_type: &EventType) -> Option<Arc<Handler>> {
        self.router.routes.canary_for(name, key, event_type).or_else(|| self.registry.get(name))
    }

    pub fn is_service(&self, name: &HandlerName) -> bool {
        self.registry.is_service(name)
    }

    pub fn retirement(&self) -> &Retirement {
        &self.retirement
    }

    /// `is_overridden`: the registry does not serve the file. That already holds before the record is first applied.
    fn describe(
        &self,
        name: HandlerName,
        file: FileState,
        applied: &AppliedRecord,
        is_overridden: bool,
    ) -> view::Handler {
        let release = applied.record.get(&name);
        let status = applied.statuses.get(&name);
        let folder = FolderEntry {
            loaded: self.registry.file(&name).map(|file| file.digest()),
            is_retired: file.phase == Some(FilePhase::Retired),
        };
        let decision = decide(folder, release);
        let is_stored = decision.is_from_record() || is_overridden;
        let handler = self.registry.get(&name);
        let handler = handler.as_deref();
        let digest = handler.map(|handler| handler.digest().to_string());
        let load_error = status.filter(|_| is_stored).and_then(HandlerStatus::first_error);
        let state = match decision {
            _ if is_stored && handler.is_some() => "serving",
            ServingChoice::RetiredRelease => "retired",
            _ if load_error.is_some() => "refused",
            _ if is_stored => "loading",
            ServingChoice::RetiredFile => "retired",
            _ if file.phase == Some(FilePhase::Compiling) => "loading",
            _ if file.phase == Some(FilePhase::Refused) => "refused",
            _ if handler.is_some() => "serving",
            _ => "missing",
        };
        let is_of_file = !is_stored || status.is_some_and(|status| status.file.is_some() && status.file == digest);
        let has_file = is_of_file && (file.phase.is_some() || handler.is_some());
        let event_types = handler.map(|handler| handler.info().event_types.as_slice()).unwrap_or_default();
        let running = self.registry.running(&name).into_iter();
        let component = handler.filter(|handler| !handler.is_service());
        view::Handler {
            service: self.is_service(&name).then(view::Service::default),
            file: has_file.then(|| self.files.path_of(&name).display().to_string()),
            version: release.zip(digest.as_ref()).and_then(|(release, digest)| release.number_of(digest)),
            digest,
            trial: release.and_then(|release| release.trial).map(|trial| trial.state()),
            event_types: event_types.iter().map(ToString::to_string).collect(),
            endpoints: endpoints_of(&self.registry, &name),
            state: state.to_owned(),
            error: load_error.or_else(|| file.error.map(|error| error.to_string())),
            file_notice: self.notices.get(&name),
            loaded_at: file.loaded_at.filter(|_| is_of_file).map(Into::into),
            isolation: component.map(|handler| handler.config().isolation.name().to_owned()),
            grants: handler.map(|handler| grants(handler.config())).unwrap_or_default(),
            limits: handler.map(|handler| (self.show_limits)(handler.config())).unwrap_or_default(),
            running: running.map(|(it, runs)| view::Running { digest: it.to_string(), runs: runs as u64 }).collect(),
            name,
        }
    }
}

/// Everything that a handler can reach besides its message: `grant`, its own settings, and folders.
fn grants(config: &HandlerConfig) -> Vec<String> {
    let mut grants = config.grant.clone();
    if config.config.is_some() {
        grants.push("config".to_owned());
    }
    for folder in &config.folders {
        grants.push(format!("folder {} ({})", folder.guest, if folder.write { "write" } else { "read" }));
    }
    grants
}
