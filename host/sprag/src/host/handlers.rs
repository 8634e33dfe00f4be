//! The handlers of a host: loaded by the runtime, served to the worker, shown to operators.

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
    sync::{Arc, OnceLock},
};

use parking_lot::Mutex;
use sprag_api::{shared::SharedState, view};
use sprag_config::{self as config, Config};
use sprag_core::{
    ids::{EndpointName, HandlerName},
    time::Timestamp,
};
use sprag_operations::{
    HandlerListing,
    releases::{Deployments, DeploymentsConfig},
};
use sprag_runtime::{
    ControlError, Folder, HandlerConfig, Registry, Runtime,
    watch::{self, Control, HandlerEvent, Roster, WatchConfig, Watcher},
};
use sprag_telemetry::Changes;
use sprag_worker::signal::Signals;
use tokio::sync::watch as notice;

use super::{Plan, engine::HostEngine, migrations::DeployCheck, parts, say, shared::RosterSync, telemetry};
use crate::failure::Failure;

/// What is known of each file beside what serves.
#[derive(Debug, Clone, Default)]
struct Note {
    state: Option<&'static str>,
    error: Option<String>,
    loaded_at: Option<Timestamp>,
}

/// Remembers what happened to the handlers' files, and tells it.
pub(crate) struct Board {
    folder: PathBuf,
    /// `dev`: a line each. Else the log.
    lines: bool,
    notes: Mutex<BTreeMap<HandlerName, Note>>,
    looked: notice::Sender<bool>,
    /// Who is told of handlers that changed while the host runs. None for `check`.
    pub(super) tells: OnceLock<Signals>,
    pub(super) changes: Arc<Changes>,
}

impl Board {
    pub(crate) fn new(folder: PathBuf, lines: bool) -> Arc<Self> {
        Arc::new(Self {
            folder,
            lines,
            notes: Mutex::default(),
            looked: notice::Sender::new(false),
            tells: OnceLock::new(),
            changes: Arc::default(),
        })
    }

    fn observer(self: &Arc<Self>) -> watch::OnEvent {
        let board = Arc::clone(self);
        Arc::new(move |event| board.note(&event))
    }

    fn note(&self, event: &HandlerEvent) {
        telemetry::count(&self.changes, event);
        self.tell(event);
        {
            let mut notes = self.notes.lock();
            match event {
                HandlerEvent::Compiling { name, .. } => notes.entry(name.clone()).or_default().state = Some("loading"),
                HandlerEvent::Loaded { name, .. } | HandlerEvent::Replaced { name, .. } => {
                    notes.insert(name.clone(), Note { loaded_at: Some(sprag_clock::now()), ..Note::default() });
                }
                HandlerEvent::Refused { name, error, .. } => {
                    let note = notes.entry(name.clone()).or_default();
                    note.state = Some("refused");
                    note.error = Some(error.to_string());
                }
                HandlerEvent::Removed { name } => {
                    notes.remove(name);
                }
                HandlerEvent::Retired { name } => {
                    notes.insert(name.clone(), Note { state: Some("retired"), ..Note::default() });
                }
                HandlerEvent::FirstPass { .. } => {
                    self.looked.send_replace(true);
                }
                // What serves is what the file holds again: an earlier refusal is over.
                HandlerEvent::Unchanged { name } => {
                    if let Some(note) = notes.get_mut(name) {
                        note.state = None;
                        note.error = None;
                    }
                }
                HandlerEvent::PollingOnly { .. } | HandlerEvent::FolderUnreadable { .. } => {}
            }
        }
        if self.lines {
            say::handler(event);
        } else if matches!(event, HandlerEvent::FolderUnreadable { .. }) && self.starts_without_folder() {
            tracing::info!("{} does not exist, so handlers must come from `sprag deploy`", self.folder.display());
        } else {
            watch::log_event(event);
        }
    }

    /// A host that only takes deployments needs no directory. A dangling link, or a directory that disappears, is an
    /// error.
    fn starts_without_folder(&self) -> bool {
        let is_absent = self.folder.symlink_metadata().is_err_and(|error| error.kind() == std::io::ErrorKind::NotFound);
        is_absent && !*self.looked.borrow()
    }

    /// What serves from the start on is no reload.
    fn tell(&self, event: &HandlerEvent) {
        let Some(signals) = self.tells.get() else { return };
        match event {
            HandlerEvent::Replaced { name, before, digest, .. } => {
                signals.handler_reloaded(name, *digest, Some(*before));
            }
            HandlerEvent::Loaded { name, digest, .. } if *self.looked.borrow() => {
                signals.handler_reloaded(name, *digest, None);
            }
            _ => {}
        }
    }

    /// Waits until everything that was in the folder at start is loaded or refused.
    pub(super) async fn first_pass(&self) {
        let mut looked = self.looked.subscribe();
        // The sender lives as long as this value.
        let _ = looked.wait_for(|looked| *looked).await;
    }

    /// A file that was refused, while the version before it may still serve.
    pub(super) fn checks(&self) -> Vec<view::HealthCheck> {
        let notes = self.notes.lock();
        let check = |(name, note): (&HandlerName, &Note)| {
            let reason = note.error.as_ref().map(|error| format!("its file was refused: {error}"));
            view::HealthCheck { name: format!("handler {name}"), ok: reason.is_none(), needed: false, reason }
        };
        notes.iter().map(check).collect()
    }

    fn refusals(&self) -> Vec<(HandlerName, String)> {
        self.notes.lock().iter().filter_map(|(name, note)| Some((name.clone(), note.error.clone()?))).collect()
    }
}

/// Warnings about a configuration that is valid but would not run the handlers that its author expects.
pub(crate) fn unused_settings(config: &Config, components: &[HandlerName]) -> Vec<String> {
    let mut warnings = Vec::new();
    for name in config.handlers.keys() {
        let file = config.host.handlers.join(format!("{name}.wasm"));
        if !file.exists() {
            let advice = match config::nearest(name.as_str(), components.iter().map(HandlerName::as_str)) {
                Some(nearest) => format!("did you mean [handler.{nearest}]?"),
                None => "build the handler or remove the section".to_owned(),
            };
            warnings.push(format!("[handler.{name}] has no component: {} does not exist; {advice}", file.display()));
        }
    }
    if config.endpoints.is_empty() {
        warnings.push(
            "no [[endpoint]] is configured, so no handler will run; add one unless this host is only a broker"
                .to_owned(),
        );
    }
    warnings
}

/// Reads the list of handlers that this host has served or retired.
pub(crate) fn roster(config: &Config) -> Result<Roster, Failure> {
    let file = config.host.data.join("handlers.json");
    Roster::open(&file).map_err(|error| {
        Failure::failed(format!("cannot read {}: {error}", file.display()))
            .code("SPR0403")
            .help("fix the file, or delete it to forget which handlers are expected or retired")
    })
}

pub(super) fn configs(config: &Config) -> watch::Configs {
    let config = config.clone();
    Arc::new(move |name: &HandlerName| config.handler(name))
}

/// Loads every component once, as a host would, and returns the refused ones with their errors.
pub(crate) fn load_all(
    config: &Config,
    registry: &Arc<Registry>,
    roster: Roster,
) -> Result<Vec<(HandlerName, String)>, Failure> {
    let executor = parts::executor()?;
    let runtime = executor.block_on(parts::runtime(config))?;
    let board = Board::new(config.host.handlers.clone(), false);
    let folder = WatchConfig { roster, ..WatchConfig::new(&config.host.handlers, configs(config)) };
    watch::load_folder(&runtime, registry, folder, board.observer());
    Ok(board.refusals())
}

pub(super) fn start(
    runtime: &Runtime,
    registry: &Arc<Registry>,
    plan: &Plan,
    roster: Roster,
    board: &Arc<Board>,
) -> Result<Watcher, Failure> {
    let folder = &plan.config.host.handlers;
    if plan.watch
        && let Err(error) = std::fs::create_dir_all(folder)
    {
        return Err(Failure::failed(format!("cannot create the handlers directory {}: {error}", folder.display()))
            .code("SPR0403"));
    }
    let config = WatchConfig {
        hot_reload: plan.watch,
        notices: plan.watch,
        roster,
        ..WatchConfig::new(folder, configs(&plan.config))
    };
    Watcher::start(runtime, registry, config, board.observer())
        .map_err(|error| Failure::failed(format!("cannot watch {}: {error}", folder.display())))
}

/// Call this before [`start`], so that the files of deployed handlers never serve.
pub(super) async fn deployments(
    runtime: &Runtime,
    registry: &Arc<Registry>,
    config: &Config,
    engine: &HostEngine,
    membership: &sprag_store::membership::Membership,
    board: &Board,
) -> Result<Arc<Deployments>, Failure> {
    let opened = Deployments::open(DeploymentsConfig {
        membership: membership.clone(),
        state: SharedState::new(engine.store()),
        is_shared: engine.embedded().is_none(),
        runtime: runtime.clone(),
        registry: Arc::clone(registry),
        configs: configs(config),
        migrations: Arc::new(DeployCheck(config.clone())),
        handlers_folder: config.host.handlers.clone(),
        data_folder: config.host.data.clone(),
        has_scanned: board.looked.subscribe(),
    });
    opened.await.map_err(|error| match error {
        sprag_api::Error::Invalid(text) => Failure::failed(text).code("SPR0403"),
        error => super::shared::unavailable(error),
    })
}

/// The endpoints of a folder without a file, by what its handlers claim (P28).
pub(crate) fn endpoints_for(folder: &Path, config: Config, registry: &Registry) -> Config {
    let handlers = registry.files();
    let claims = |handler: &sprag_runtime::Handler, other: &sprag_runtime::Handler| {
        handler.name() != other.name()
            && handler.info().event_types.iter().any(|event_type| other.info().event_types.contains(event_type))
    };
    let (conflicting, rest): (Vec<_>, Vec<_>) =
        handlers.iter().partition(|handler| handlers.iter().any(|other| claims(handler, other)));
    if conflicting.is_empty() {
        return config;
    }
    let names = |handlers: Vec<&Arc<sprag_runtime::Handler>>| {
        handlers.iter().map(|handler| handler.name().clone()).collect::<Vec<_>>()
    };
    let only_deployed = registry.deployed().into_iter().filter(|name| registry.file(name).is_none());
    config.with_conflicts(folder, &names(conflicting), &Vec::from_iter(names(rest).into_iter().chain(only_deployed)))
}

/// What operators see of the handlers.
pub(super) struct Listing {
    pub registry: Arc<Registry>,
    pub board: Arc<Board>,
    pub control: Control,
    pub roster_sync: Option<Arc<RosterSync>>,
}

impl Listing {
    fn endpoints_of(&self, name: &HandlerName) -> Vec<EndpointName> {
        let takes = |handlers: &Option<Vec<HandlerName>>| handlers.as_ref().is_none_or(|names| names.contains(name));
        self.registry
            .endpoints()
            .into_iter()
            .filter(|endpoint| takes(&endpoint.handlers))
            .map(|endpoint| endpoint.endpoint)
            .collect()
    }
}

/// Everything that a handler may reach beside its message: `grant`, its own settings, and folders.
fn granted(config: &HandlerConfig) -> Vec<String> {
    let settings = config.config.as_ref().map(|_| "config".to_owned());
    let folder = |folder: &Folder| format!("folder {} ({})", folder.guest, if folder.write { "write" } else { "read" });
    config.grant.iter().cloned().chain(settings).chain(config.folders.iter().map(folder)).collect()
}

impl HandlerListing for Listing {
    fn handlers(&self) -> Vec<view::Handler> {
        let notes = self.board.notes.lock().clone();
        let mut names: std::collections::BTreeSet<HandlerName> = notes.keys().cloned().collect();
        names.extend(self.registry.handlers().iter().map(|handler| handler.name().clone()));
        names.extend(self.registry.endpoints().into_iter().filter_map(|endpoint| endpoint.handlers).flatten());
        names.extend(self.registry.unavailable());
        names.extend(self.registry.deployed());
        names.extend(self.registry.unloaded_files().into_keys().filter(|name| !self.endpoints_of(name).is_empty()));
        names
            .into_iter()
            .map(|name| {
                let note = notes.get(&name).cloned().unwrap_or_default();
                let serving = self.registry.get(&name);
                let state = match (&note.state, &serving) {
                    (Some(state), _) => state,
                    (None, Some(_)) => "serving",
                    (None, None) => "missing",
                };
                let endpoints = self.endpoints_of(&name);
                let known = note.state.is_some() || serving.is_some();
                view::Handler {
                    file: known.then(|| self.board.folder.join(format!("{name}.wasm")).display().to_string()),
                    digest: serving.as_ref().map(|handler| handler.digest().to_string()),
                    version: None,
                    trial: None,
                    event_types: serving
                        .iter()
                        .flat_map(|handler| &handler.info().event_types)
                        .map(ToString::to_string)
                        .collect(),
                    endpoints,
                    state: state.to_owned(),
                    error: note.error,
                    file_notice: None,
                    loaded_at: note.loaded_at.map(Into::into),
                    isolation: serving.as_ref().map(|handler| handler.config().isolation.name().to_owned()),
                    grants: serving.iter().flat_map(|handler| granted(handler.config())).collect(),
                    limits: serving
                        .as_ref()
                        .map(|handler| config::show_limits(&handler.config().limits))
                        .unwrap_or_default(),
                    running: self
                        .registry
                        .running(&name)
                        .into_iter()
                        .map(|(digest, runs)| view::Running { digest: digest.to_string(), runs: runs as u64 })
                        .collect(),
                    name,
                }
            })
            .collect()
    }

    fn deployed(&self, name: &HandlerName) -> Option<Arc<sprag_runtime::Handler>> {
        self.registry.get(name)
    }

    fn set_retired(&self, name: HandlerName, retired: bool) -> sprag_api::Result<()> {
        let runtime = tokio::runtime::Handle::current();
        let synchronize = || self.roster_sync.as_ref().map_or(Ok(()), |sync| runtime.block_on(sync.exchange()));
        synchronize()?;
        let result = if retired { self.control.retire(name) } else { self.control.restore(name) };
        result.map_err(|error| match error {
            ControlError::NotFound(text) => sprag_api::Error::NotFound(text),
            ControlError::Conflict(text) => sprag_api::Error::Conflict(text),
            ControlError::Unavailable(text) => sprag_api::Error::Unavailable(text),
        })?;
        synchronize().map_err(|error| {
            sprag_api::Error::Unavailable(format!("applied on this host, but not yet saved for the others: {error}"))
        })
    }

    fn of_endpoint(&self, endpoint: &EndpointName) -> Vec<HandlerName> {
        let named =
            self.registry.endpoints().into_iter().find(|it| it.endpoint == *endpoint).and_then(|it| it.handlers);
        named.unwrap_or_else(|| self.registry.handlers().iter().map(|handler| handler.name().clone()).collect())
    }

    fn reasons(&self, endpoint: &EndpointName) -> Vec<String> {
        let Err(why) = self.registry.ready(endpoint) else { return Vec::new() };
        let refused =
            self.board.refusals().into_iter().map(|(name, error)| format!("{name}.wasm was refused: {error}"));
        std::iter::once(why.to_string()).chain(refused).collect()
    }
}
