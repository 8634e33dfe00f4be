//! A host, from start to stop: what `dev` and `run` have in common.
//!
//! Start reading at [`serve`]. `parts` opens the engine and puts the endpoints together, `network` lets Service Bus clients in, `handlers` starts the
//! handler watcher and versions, `hooks` tells others what happens, `say` writes what `dev` shows.
//!
//! Order at start: the data folder first, because whoever holds it decides whether anything else may happen; then the port; then handlers and
//! endpoints; last the file that tells the other verbs where the host is. At the end the same backwards.

pub(crate) mod backup;
pub(crate) mod databases;
pub(crate) mod dev;
pub(crate) mod engine;
mod entities;
mod erasure;
mod handlers;
mod hooks;
pub(crate) mod inventory;
pub(crate) mod log;
pub(crate) mod migrations;
pub(crate) mod move_engine;
mod network;
pub(crate) mod parts;
pub(crate) mod proxy;
pub(crate) mod rabbitmq;
mod reload;
mod reserved_ids;
mod say;
mod schedules;
mod sends;
mod service;
mod shared;
mod storage;
mod telemetry;

use std::{
    io::{self, IsTerminal as _},
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use sprag_api::{Operations, view::HealthCheck};
use sprag_applications::{
    ApplicationServices, CallService, QueryService, ScheduleService, SendService, ingress::Ingresses,
};
use sprag_config::Config;
use sprag_core::seal::Seal;
use sprag_embedded::Engine;
use sprag_endpoints::{EndpointDirectory, MessageMasking};
use sprag_hooks::Hooks;
use sprag_operations::{Cluster, Host as Operating, HostConfig, Rates, Watchdog};
use sprag_releases::{FileStates, FolderControl, ReleaseContext};
use sprag_runtime::{Registry, Runtime, watch::Watcher};
use sprag_server::{Binding, HealthSource, Server, ServerConfig, ServerError, SharedDatabase, oidc::Provider};
use sprag_worker::{
    Left, Running, Stop, Worker, WorkerConfig,
    signal::{CountersByEndpoint, Signals},
};
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::{Notify, oneshot, watch},
    task::JoinHandle,
};

use dev::{DevLoop, HostSettings};
use engine::HostEngine;
pub(crate) use handlers::{endpoints_for, load_all, roster, unused_settings};
use parts::Parts;

use crate::{
    failure::{Exit, Failure, Outcome},
    hostfile::{self, HostFile},
    terminal,
};

/// What differs between `dev` and `run`.
#[derive(Clone)]
pub(crate) struct Plan {
    pub config: Config,
    pub has_default_endpoint: bool,
    /// The folder that is run: `.sprag/host.json` goes there.
    pub folder: PathBuf,
    pub watch: bool,
    /// `dev`: lines for a person. Else the log.
    pub show: Option<say::Show>,
}

pub(crate) use say::Show;

/// How long is waited for things that must not hold up the exit any more.
const LAST: Duration = Duration::from_secs(1);
/// How long webhooks have for what they have not been told yet.
const TELLING: Duration = Duration::from_secs(5);

/// State that outlives the restart with which `dev` applies a new configuration.
#[derive(Default)]
struct Persistent {
    token: String,
    console: Option<Binding>,
    host_file: Option<hostfile::Written>,
    wasm: Option<Runtime>,
    memory: Option<Arc<dyn sprag_store::Store>>,
    /// Closed before the next start, even if this one failed halfway.
    engine: Option<HostEngine>,
    /// Set only during a restart.
    fallback: Option<Fallback>,
}

/// What to do if a restart fails.
enum Fallback {
    Previous(Box<HostSettings>),
    WaitForSave,
}

/// Each waiting call holds a socket. With the common soft limit of 1,024 files they would leave none for the store.
fn raise_file_limit() {
    if let Err(error) = sprag_platform::raise_file_limit() {
        tracing::warn!(%error, "cannot raise the limit on open files; many waiting calls can exhaust it");
    }
}

/// Runs a host until it receives a signal to stop.
pub(crate) fn serve(mut settings: HostSettings, folder: &Path, dev: Option<(DevLoop, Show)>) -> Outcome {
    let new_runtime =
        || tokio::runtime::Runtime::new().map_err(|error| Failure::failed(format!("cannot start threads: {error}")));
    for warning in proxy::check()? {
        tracing::warn!("{warning}");
    }
    raise_file_limit();
    let (mut dev, show) = dev.unzip();
    let mut runtime = new_runtime()?;
    let mut signals = runtime.block_on(async { Told::listen() })?;
    let mut persistent = Persistent { token: hostfile::random_hex(32), ..Persistent::default() };
    let outcome = loop {
        let HostSettings { mut config, has_default_endpoint } = settings.clone();
        if let Some(dev) = &dev {
            dev.keep_ports(&mut config.embedded);
        }
        let watch = dev.is_some() || config.host.watch;
        let plan = Plan { config, has_default_endpoint, folder: folder.to_owned(), watch, show };
        let result = runtime.block_on(run(plan, &mut signals, &mut persistent, dev.as_mut()));
        match (result, persistent.fallback.take()) {
            (Ok(None), _) => break Ok(Exit::Done),
            (Err(failure), None) => break Err(failure),
            (Ok(Some(next)), _) => {
                persistent.fallback = Some(Fallback::Previous(Box::new(std::mem::replace(&mut settings, next))))
            }
            (Err(failure), Some(Fallback::Previous(previous))) => {
                dev::report_rejected(&failure);
                settings = *previous;
                persistent.fallback = Some(Fallback::WaitForSave);
            }
            (Err(failure), Some(Fallback::WaitForSave)) => {
                let Some(dev) = &mut dev else { break Err(failure) };
                // Clients should be refused rather than queue for an unknown time.
                persistent.console = None;
                failure.help("the host is not serving; fix this and save sprag.toml again").report();
                let saved = runtime.block_on(async {
                    tokio::select! {
                        () = signals.recv() => None,
                        saved = dev.next_settings(None) => Some(saved),
                    }
                });
                let Some(saved) = saved else { break Ok(Exit::Done) };
                settings = saved;
                persistent.fallback = Some(Fallback::WaitForSave);
            }
        }
        // A new runtime guarantees that no task or connection of the old configuration survives.
        runtime.shutdown_timeout(LAST);
        runtime = new_runtime()?;
    };
    // A component that hangs in a host call must not hang the exit (A70).
    runtime.shutdown_background();
    outcome
}

/// Runs one configuration. Returns the next one, or None when the process is to exit.
async fn run(
    mut plan: Plan,
    signals: &mut Told,
    persistent: &mut Persistent,
    dev: Option<&mut DevLoop>,
) -> Result<Option<HostSettings>, Failure> {
    if plan.show.is_none() {
        service::wait_for_orphans()?;
    }
    let started = tokio::select! {
        started = start(&mut plan, persistent) => started?,
        // Nothing has been taken yet, so there is nothing to finish.
        () = signals.recv() => return Ok(None),
    };
    persistent.fallback = None;
    service::tell("READY=1");

    let reloading = tokio::spawn(started.reloader.run(Arc::clone(&signals.reload)));
    let mut next = tokio::select! {
        () = signals.recv() => None,
        Some(next) = async {
            let dev = dev?;
            tokio::spawn(say::suggest_send(plan.clone(), Arc::clone(&started.registry)));
            Some(dev.watch(&plan.config, &started.reached).await)
        } => Some(next),
    };
    reloading.abort();
    if next.is_none() {
        persistent.console = None;
        say::stopping(&plan);
        service::tell("STOPPING=1");
    }
    // Nobody listens when everything has stopped by itself already.
    let _ = started.stop.send(true);
    let left = tokio::select! {
        left = started.running => left.map_err(|error| Failure::failed(format!("the worker stopped unexpectedly: {error}")))?,
        () = signals.recv() => return Err(unclean("a second signal interrupted the shutdown", &started.in_flight.list())),
    };
    started.connectors.close().await;
    let (stops, tasks): (Vec<_>, Vec<_>) = started.cluster.into_iter().chain([started.releases]).unzip();
    drop(stops);
    let deadline = tokio::time::Instant::now() + TELLING;
    for task in tasks {
        if !matches!(tokio::time::timeout_at(deadline, task).await, Ok(Ok(()))) {
            tracing::warn!("cannot publish this host's final status; the overview may omit its last messages");
        }
    }
    if let Some(pushing) = started.pushing {
        tokio::select! {
            () = pushing.end() => {}
            () = signals.recv() => next = None,
        }
    }
    if !left.is_empty() {
        let failure = unclean("the grace period is over", &left);
        if next.is_none() {
            return Err(failure);
        }
        failure.report();
    }
    drop(started.watched);
    if let Ok(Ok(Err(error))) = tokio::time::timeout(LAST, started.served).await {
        return Err(Failure::failed(error.to_string()));
    }
    started.hooks.close(TELLING).await;
    started.network.ended(LAST).await;
    started.engine.close().await;
    drop(started.following);
    if next.is_none() {
        persistent.host_file = None;
        say::stopped(&plan);
    }
    Ok(next)
}

/// A host that serves.
struct Started {
    registry: Arc<Registry>,
    engine: HostEngine,
    /// Dropping the sender ends the task.
    cluster: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
    releases: (oneshot::Sender<()>, JoinHandle<()>),
    stop: watch::Sender<bool>,
    in_flight: Running,
    running: JoinHandle<Vec<Left>>,
    served: JoinHandle<Result<(), ServerError>>,
    network: network::Serving,
    reached: network::Reached,
    watched: Watcher,
    reloader: reload::Reloader,
    hooks: Hooks,
    connectors: rabbitmq::Connectors,
    following: Option<say::Following>,
    pushing: Option<sprag_telemetry::otlp::Pushing>,
}

async fn open_engine(config: &Config, persistent: &mut Persistent) -> Result<HostEngine, Failure> {
    let mut retries = 0;
    if let Some(previous) = persistent.engine.take() {
        previous.close().await;
        // A compiler that is being spawned shares the old lock's descriptor until it calls exec.
        retries = 20;
    }
    loop {
        match HostEngine::open(config).await {
            Err(failure) if failure.exit == Exit::DataHeld && retries > 0 => retries -= 1,
            result => return result,
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn start(plan: &mut Plan, persistent: &mut Persistent) -> Result<Started, Failure> {
    let began = sprag_clock::real::instant();
    let engine = open_engine(&plan.config, persistent).await?;
    persistent.engine = plan.show.map(|_| engine.clone());
    let token = persistent.token.clone();
    persistent.console.take_if(|previous| previous.obstructs(plan.config.host.console, plan.config.host.applications));
    let binding = bind(&plan.config, token.clone(), persistent.console.as_ref()).await?;
    let provider = identities(&plan.config)?;
    let membership = engine.join().await;
    let state = engine.shared_state();
    let database = state.clone().map(|state| SharedDatabase {
        membership: membership.clone(),
        state,
        token_file: plan.config.host.data.join("tokens.json"),
    });
    let server = Server::new(binding, provider, database).await;
    let server = server.map_err(|error| Failure::failed(error.to_string()).code("SPR0403"))?;
    let address = server.address();
    let network = network::Network::bind(&plan.config.embedded, plan.show.is_some(), engine.embedded()).await?;

    let files = Arc::new(FileStates::new(plan.config.host.handlers.clone()));
    let file_changes = Arc::new(sprag_telemetry::Changes::default());
    let wasm = match &persistent.wasm {
        Some(wasm) => wasm.clone(),
        None => persistent.wasm.insert(parts::runtime(&plan.config).await?).clone(),
    };
    let registry = Registry::new(if plan.has_default_endpoint { Vec::new() } else { parts::handlers_of(&plan.config) });
    let roster = shared::roster(&plan.config, state.as_ref()).await?;
    let versions = handlers::open_versions(&wasm, &registry, &plan.config, &engine, &membership, &files).await?;
    let watched = handlers::start(&wasm, &registry, plan, roster.clone(), files.clone(), file_changes.clone())?;
    let folder_control = FolderControl::start(watched.control(), state.clone(), roster.entries);
    if plan.has_default_endpoint {
        // Which endpoints there are follows from what the handlers claim (P28), so the first look comes before.
        files.wait_for_scan().await;
        plan.config = handlers::endpoints_for(&plan.folder, plan.config.clone(), &registry);
        registry.set_endpoints(parts::handlers_of(&plan.config));
    }
    parts::refuse_unsafe_topology(&plan.config).await?;

    let seal = Seal::new(&shared::signing_key(&plan.config, state.as_ref()).await?);
    let (stop, stopped) = Stop::new();
    let parts = Parts::build(&engine, membership.clone(), &plan.config).await?.keep_memory(&mut persistent.memory);
    if plan.show.is_some() {
        migrations::apply_and_watch(&plan.config, engine.embedded()).await?;
    }
    let migration_status = migrations::Status::watch(&plan.config, stopped.clone()).await;
    let endpoints = Vec::from_iter(plan.config.endpoints.iter().map(|endpoint| parts.endpoint(endpoint, &plan.config)));
    let served_by = versions.router();
    let lifecycle = Signals::default();
    let following = say::follow(&lifecycle, plan.show);
    let counters = Arc::new(CountersByEndpoint::default());
    let rates = Arc::new(Rates::new(Arc::clone(&counters), sprag_clock::now()));
    mark_minutes(Arc::clone(&rates), stopped.clone());
    let hooks = hooks::start(&plan.config, &parts, &lifecycle)?;
    files.signal_reloads(&lifecycle);
    let ingresses = Ingresses::new(&plan.config.ingresses);
    let telemetry = telemetry::start(
        &plan.config,
        &lifecycle,
        &counters,
        &file_changes,
        &parts,
        hooks.view(),
        Arc::clone(&ingresses),
    )?;
    let mut connectors = rabbitmq::Connectors::new(&plan.config)?;
    engine.set_external(plan.config.exchanges().cloned().collect());
    // As late as possible: a new forwarding rule moves messages at once, which a failed start cannot undo.
    engine.declare(&plan.config).await?;
    let entities = inventory::Inventory::start(&engine, &plan.config).await?;
    let worker = WorkerConfig {
        membership: membership.clone(),
        endpoints: endpoints.clone(),
        handlers: served_by.clone(),
        flight: shared::flight_file(&plan.config, state.as_ref()).await?,
        seal: seal.clone(),
        keep: plan.config.keep,
        purges: plan.config.host.purge,
        signals: lifecycle.clone(),
        counters: Arc::clone(&counters),
    };
    let worker = Worker::build(worker, stopped.clone())
        .await
        .map_err(|error| Failure::failed(error.to_string()).code("SPR0406"))?
        .with_sinks(connectors.sinks.clone());
    let reloader = reload::Reloader {
        config: plan.config.clone(),
        folder: plan.folder.clone(),
        listeners: network.credentials(),
        handlers: versions.reloader(watched.control()),
        ingresses: Arc::clone(&ingresses),
        webhooks: hooks.reloader(),
        telemetry: telemetry.reloader(),
        status: reload::ReloadStatus::default(),
        is_dev: plan.show.is_some(),
    };
    let reloaded = reloader.status.clone();
    let scheduler = schedules::scheduler(&plan.config, &engine);
    let directory = EndpointDirectory::new(endpoints.clone(), parts.transports());
    let catalog =
        versions.catalog(files.clone(), folder_control, directory.clock().clone(), crate::config::show_limits);
    let masking = MessageMasking::new(plan.config.host.masks.clone(), directory.clone());
    let applications = ApplicationServices {
        sends: SendService::new(directory.clone(), lifecycle.clone(), Some(Arc::new(engine.clone()))),
        calls: CallService::new(directory.clone(), lifecycle.clone()),
        queries: QueryService::new(directory.clone(), served_by.clone(), counters),
        ingresses,
        masking: masking.clone(),
        reserved_id_prefixes: reserved_ids::prefixes(&plan.config).map(|(prefix, _)| prefix).collect(),
    };
    let schedules = Arc::new(ScheduleService::new(directory.clone(), Arc::clone(&scheduler)));
    let (release_service, release_tasks) = versions.into_service(ReleaseContext {
        masking,
        directory,
        seal: seal.clone(),
        signals: lifecycle.clone(),
        schedules: plan.config.schedules.clone(),
    });
    let operations = HostConfig {
        endpoints,
        transports: parts.transports(),
        handlers: served_by,
        listing: Arc::new(catalog),
        seal,
        masks: plan.config.host.masks.clone(),
        backup: Arc::new(backup::Folder { engine: engine.embedded().cloned(), data: plan.config.host.data.clone() }),
        signals: lifecycle,
        rates,
        beside: {
            let (engine, hooks, clients) = (engine.clone(), hooks.view(), network.checks());
            let brokers = connectors.health.clone();
            let scheduler = Arc::clone(&scheduler);
            Arc::new(move || {
                [
                    engine.embedded().map_or_else(Vec::new, |engine| vec![writes(engine), storage::check(engine)]),
                    clients.clone(),
                    brokers.checks(),
                    files.checks(),
                    hooks.checks(),
                    scheduler.checks(),
                    reloaded.checks(),
                    migration_status.checks(),
                ]
                .concat()
            })
        },
    };
    let cluster = match state {
        Some(state) => {
            Some(Cluster::join(&membership, state, &operations, entities.names()).await.map_err(shared::unavailable)?)
        }
        None => None,
    };
    let operations = Operating::new(operations).with_cluster(cluster.clone()).with_entities(entities);
    let operations = operations.with_erasure(erasure::config(&engine, &plan.config));
    let operations = Arc::new(operations.with_releases(release_service));
    let (stop_releases, releases_stopped) = oneshot::channel();
    let releases = (stop_releases, tokio::spawn(release_tasks.run(operations.clone(), releases_stopped)));
    let watchdog = Watchdog::new(Arc::clone(&operations), worker.running(), plan.config.host.stall_after);
    let stopping = stopped.clone();
    tokio::spawn(watchdog.run(async move { stopping.wait().await }));
    let operations: Arc<dyn Operations> = operations;
    let cluster = cluster.map(|cluster| {
        let (stop, stopped) = oneshot::channel();
        (stop, tokio::spawn(cluster.run(stopped)))
    });
    persistent.console = Some(server.handover().map_err(|error| Failure::failed(error.to_string()))?);
    let link = sprag_console::owner_link(&server);
    let (metrics, pushing) = telemetry.tell(&operations);
    let routes = sprag_console::routes(&server, Arc::clone(&operations), schedules)
        .merge(sprag_applications::routes(applications, server.shutdown().clone()));
    let health: HealthSource = Box::new(move || {
        let operations = Arc::clone(&operations);
        Box::pin(async move { operations.health().await })
    });
    let reached = network::Reached { applications: server.applications_address(), ..network.reached() };
    let network = network.serve(engine.embedded(), &stopped);
    connectors.start(engine.ingress(), &stopped);
    scheduler.start(&stopped);
    let served = tokio::spawn(server.serve(routes, health, metrics, Box::pin(async move { stopped.wait().await })));
    let in_flight = worker.running();
    let running = tokio::spawn(worker.run(plan.config.host.shutdown_grace));
    let file = HostFile {
        address: format!("http://{address}"),
        token,
        pid: std::process::id(),
        amqp: reached.amqp,
        administration: reached.administration,
        applications: reached.applications.map(|address| format!("http://{address}")),
    };
    let written = file.write(&plan.folder, &plan.config.host.data).map_err(|error| {
        Failure::failed(format!("cannot write .sprag/host.json in {}: {error}", plan.folder.display())).code("SPR0403")
    })?;
    match &mut persistent.host_file {
        Some(previous) => previous.replace(written),
        None => persistent.host_file = Some(written),
    }
    say::ready(plan, address, &link, &reached, wasm.mode(), began.elapsed());
    Ok(Started {
        registry,
        engine,
        cluster,
        releases,
        stop,
        in_flight,
        running,
        served,
        network,
        reached,
        watched,
        reloader,
        connectors,
        hooks,
        following,
        pushing,
    })
}

/// Whether the engine still writes: after a full disk or a failed fsync it can be read, and takes nothing any more (A60).
fn writes(engine: &Engine) -> HealthCheck {
    let reason = engine
        .stats()
        .closed
        .map(|why| format!("writes are disabled until the disk is fixed and the host is started again: {why}"));
    HealthCheck { name: "engine".to_owned(), ok: reason.is_none(), needed: true, reason }
}

/// Marks each minute, for the chart of the last hour.
fn mark_minutes(rates: Arc<Rates>, stopped: Stop) {
    tokio::spawn(async move {
        // Often enough that a mark is at most this late.
        let mut ticks = tokio::time::interval(Duration::from_secs(1));
        loop {
            tokio::select! {
                _ = ticks.tick() => rates.mark(sprag_clock::now()),
                () = stopped.wait() => return,
            }
        }
    });
}

async fn bind(config: &Config, token: String, previous: Option<&Binding>) -> Result<Binding, Failure> {
    let settings = ServerConfig {
        listen: config.host.console,
        names: config.host.console_names.clone(),
        token,
        operator: operator(),
        tokens: config.host.engine.is_none().then(|| config.host.data.join("tokens.json")),
    };
    let failure = |error: ServerError| {
        let code = if matches!(error, ServerError::PortTaken(_)) { "SPR0402" } else { "SPR0104" };
        Failure::failed(error.to_string()).code(code)
    };
    let binding = Binding::open(settings, previous).await.map_err(|error| {
        failure(error).help("choose another address with [host] console or --console 127.0.0.1:0; a non-loopback address also needs [host] console_names")
    })?;
    let Some(listen) = config.host.applications else { return Ok(binding) };
    let binding = binding.with_applications(listen, previous).await;
    binding.map_err(|error| failure(error).help("choose another address with [host] applications"))
}

/// The provider is not asked before the first of its tokens comes: whether it answers is no reason to handle no messages.
pub(crate) fn identities(config: &Config) -> Result<Option<Provider>, Failure> {
    let made = config.oidc.clone().map(Provider::new).transpose();
    made.map_err(|error| Failure::new(Exit::Configuration, format!("[oidc]: {error}")).code("SPR0104"))
}

/// Names what was left (A10, A70).
fn unclean(why: &str, left: &[Left]) -> Failure {
    let mut text = format!("not a clean stop: {why}");
    for run in left {
        let session = run
            .session
            .as_ref()
            .map(|session| format!(" of session {}", terminal::id(session.as_str())))
            .unwrap_or_default();
        text.push_str(&format!(
            "\n  left: event {}{session} at endpoint {}, running for {:.1} s",
            terminal::id(run.event_id.as_str()),
            run.endpoint,
            run.running_for.as_secs_f64()
        ));
    }
    Failure::failed(text)
        .code("SPR0404")
        .help("no messages are lost: unfinished ones are redelivered at the next start")
}

/// Whoever runs the host holds its token, so actions are theirs.
fn operator() -> String {
    std::env::var("USER")
        .ok()
        .filter(|name| !name.is_empty())
        .unwrap_or_else(|| format!("uid {}", rustix::process::getuid().as_raw()))
}

/// The signals that stop or reload a host.
struct Told {
    terminate: Signal,
    interrupt: Signal,
    hangup: Signal,
    reload: Arc<Notify>,
    had_terminal: bool,
}

impl Told {
    fn listen() -> Result<Self, Failure> {
        let listen =
            |kind| signal(kind).map_err(|error| Failure::failed(format!("cannot listen for signals: {error}")));
        Ok(Self {
            terminate: listen(SignalKind::terminate())?,
            interrupt: listen(SignalKind::interrupt())?,
            hangup: listen(SignalKind::hangup())?,
            reload: Arc::default(),
            had_terminal: io::stderr().is_terminal(),
        })
    }

    /// Waits for a signal to stop, and forwards reload requests meanwhile.
    async fn recv(&mut self) {
        loop {
            tokio::select! {
                _ = self.terminate.recv() => return,
                _ = self.interrupt.recv() => return,
                _ = self.hangup.recv() => {}
            }
            // Closing a terminal also sends SIGHUP. A host that stayed would hold its ports and data folder unseen.
            if self.had_terminal && !io::stderr().is_terminal() {
                std::process::exit(128 + SignalKind::hangup().as_raw_value());
            }
            self.reload.notify_one();
        }
    }
}
