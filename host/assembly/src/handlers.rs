//! Starts a host's handler watcher and handler versions from its configuration.

use std::{path::Path, sync::Arc};

use sprag_api::shared::SharedState;
use sprag_config::{self as config, Config};
use sprag_core::ids::HandlerName;
use sprag_releases::{FileStates, GroupConfig, HandlerVersions, VersionsConfig};
use sprag_runtime::{
    Registry, Runtime,
    watch::{self, Roster, WatchConfig, Watcher},
};
use sprag_telemetry::Changes;

use crate::{
    engine::HostEngine, failure::Failure, host_group::HostGroup, migrations::DeployCheck, plan::Plan, resources, say,
    telemetry,
};

/// Warnings about a configuration that is valid but would not run the handlers that its author expects.
pub fn unused_settings(config: &Config, components: &[HandlerName]) -> Vec<String> {
    let mut warnings = Vec::new();
    for (name, _) in config.handlers.iter().filter(|(_, handler)| !handler.service) {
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

pub(crate) fn configs(config: &Config) -> watch::Configs {
    let config = config.clone();
    Arc::new(move |name: &HandlerName| config.handler(name))
}

/// Call this first, so that no file or deployed version takes a service's name.
pub(crate) fn add_services(runtime: &Runtime, registry: &Registry, config: &Config) {
    for name in config.services() {
        registry.insert_service(runtime.load_service(config.handler(name)));
    }
}

/// Loads every component once, as a host would, and returns the refused ones with their errors.
pub fn load_all(
    config: &Config,
    registry: &Arc<Registry>,
    roster: Roster,
) -> Result<Vec<(HandlerName, String)>, Failure> {
    let executor = resources::executor()?;
    let runtime = executor.block_on(resources::runtime(config))?;
    add_services(&runtime, registry, config);
    let files = Arc::new(FileStates::new(config.host.handlers.clone()));
    let folder = WatchConfig { roster, ..WatchConfig::new(&config.host.handlers, configs(config)) };
    let observed = Arc::clone(&files);
    let observer = move |event| {
        observed.observe(&event);
        observed.log(&event);
    };
    watch::load_folder(&runtime, registry, folder, Arc::new(observer));
    Ok(files.refusals().into_iter().map(|(name, error)| (name, error.to_string())).collect())
}

pub(crate) fn start(
    runtime: &Runtime,
    registry: &Arc<Registry>,
    plan: &Plan,
    roster: Roster,
    files: Arc<FileStates>,
    changes: Arc<Changes>,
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
    let is_dev = plan.show.is_some();
    let observer = move |event| {
        telemetry::count(&changes, &event);
        files.observe(&event);
        if is_dev { say::handler(&event) } else { files.log(&event) }
    };
    Watcher::start(runtime, registry, config, Arc::new(observer))
        .map_err(|error| Failure::failed(format!("cannot watch {}: {error}", folder.display())))
}

/// Call this before [`start`], so that the files of deployed handlers never serve.
pub(crate) async fn open_versions(
    runtime: &Runtime,
    registry: &Arc<Registry>,
    plan: &Plan,
    engine: &HostEngine,
    group: Option<&HostGroup>,
    membership: &sprag_store::membership::Membership,
    files: &FileStates,
) -> Result<HandlerVersions, Failure> {
    let config = &plan.config;
    let opened = HandlerVersions::open(VersionsConfig {
        membership: membership.clone(),
        state: SharedState::new(engine.store()),
        is_shared: engine.embedded().is_none(),
        group: group.map(|group| GroupConfig { state: group.state.clone(), imports: group.imports }),
        runtime: runtime.clone(),
        registry: Arc::clone(registry),
        configs: configs(config),
        migrations: Arc::new(DeployCheck(config.clone())),
        handlers_folder: config.host.handlers.clone(),
        file_policy: plan.file_policy(),
        data_folder: config.host.data.clone(),
        has_scanned: files.has_scanned(),
    });
    opened.await.map_err(|error| match error {
        sprag_api::Error::Invalid(text) => Failure::failed(text).code("SPR0403"),
        error => group.map_or_else(|| crate::shared::unavailable(&error), |group| group.failure(&error)),
    })
}

/// Derives the endpoints of a project without a configuration file: handlers that claim the same type get their own.
pub fn endpoints_for(folder: &Path, config: Config, registry: &Registry) -> Config {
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
