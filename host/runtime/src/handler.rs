//! One version of one handler: loaded once, run many times.

mod compile;
mod file_access;
mod initialize;
mod overflow;
pub mod query;
mod reconfigure;
mod restore;
mod service;
mod undo;
mod workflow_checkpoint;
mod workflow_instance;
mod workflow_tasks;

use std::{
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use sprag_core::{
    ids::{Digest, EventType, HandlerName},
    run::End,
    workflow::Definition,
};
use wasmtime::{
    Engine, Store, UpdateDeadline,
    component::{Component, HasSelf, Linker, ResourceTable},
};
use wasmtime_wasi::{
    FsPerms, WasiCtx,
    p2::bindings::{cli, clocks, random},
};

use self::{
    compile::{Compiled, SnapshotNeed},
    initialize::{Uninitialized, lacks_initialization, read_mark},
    overflow::LinkedComponent,
};
use crate::{
    bindings::{EverythingPre, sprag::handler as wit},
    budget::RunKind,
    component::{self, LoadError, Outside},
    config::{Folder, HandlerConfig, Isolation},
    contract,
    convert::{Parts, properties, to_guest},
    ends::{self, Came, Stop},
    engine::Runtime,
    http::{Http, Outbound},
    input::{RunInput, RunOutput},
    instances::{IdleHolder, Kept, Key, Live, Restored},
    log::{Pipe, Sink, Stdio},
    recording::{Redactor, SecretMask},
    refusals::{Refusals, effects::refuse_sockets},
    run_clock::RunClock,
    run_state::{MAX_HANDLES, MAX_SNAPSHOT, RunState, Wasi},
    service::Service,
    shared::Shared,
    snapshot::{
        MIN_DATA,
        faults::{PageFaults, watch_faults},
        memory::Image,
        symbols::find_address,
    },
};

/// Time that `describe` has, and instantiation before it: a big component starts slowly on a busy machine.
const DESCRIBE_TIME: Duration = Duration::from_secs(10);

/// How loading goes on, for progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compile {
    /// Compiling a component of this size has begun: a moment for Rust, 10 to 20 seconds for JavaScript and Python.
    Started { bytes: usize },
    /// The code is there: from the cache, or compiled.
    Ready { took: Duration, cached: bool },
}

/// What a component says about itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Info {
    /// `*` stands for any type that no other handler names.
    pub event_types: Vec<EventType>,
    /// Their types and those of their signals are among `event_types`.
    pub workflows: Vec<Definition>,
}

/// A loaded handler.
pub struct Handler {
    this: Weak<Self>,
    runtime: Runtime,
    shared: Arc<Shared>,
    digest: Digest,
    info: Info,
    took: Duration,
    cached: bool,
    gated_imports: [bool; 4],
    code: Code,
    image: Option<Arc<Image>>,
    uninitialized: Option<Arc<Uninitialized>>,
    /// The initial memory that does not count against `limits.memory`. A small file cannot hold a snapshot.
    max_snapshot: usize,
    kept: Kept,
    restored: Restored,
    running: AtomicUsize,
    /// Created by the first query.
    query_handler: parking_lot::Mutex<Option<Arc<Self>>>,
}

#[derive(Clone)]
enum Code {
    Component(Arc<LinkedComponent>),
    Service(Arc<Service>),
}

/// A run that has not ended, whether it ends by itself or is dropped.
struct Running<'a>(&'a AtomicUsize);

impl<'a> Running<'a> {
    fn begin(running: &'a AtomicUsize) -> Self {
        running.fetch_add(1, Ordering::Relaxed);
        Self(running)
    }
}

impl Drop for Running<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Runtime {
    /// Loads a handler from a file's bytes. Blocks, for as long as the compiler takes; tasks use [`Runtime::load_async`].
    pub fn load(
        &self,
        bytes: &[u8],
        config: HandlerConfig,
        progress: impl Fn(Compile) + Send + Sync,
    ) -> Result<Arc<Handler>, LoadError> {
        let started = sprag_clock::real::instant();
        let mut handler = self.prepare(bytes, config, component::check, false, &progress)?;
        handler.initialize()?;
        handler.info = handler.describe()?;
        handler.took = started.elapsed();
        Ok(handler.into_arc())
    }

    /// Checks, compiles and links a component without running it.
    fn prepare(
        &self,
        bytes: &[u8],
        config: HandlerConfig,
        check: fn(&Outside, &HandlerName, &HandlerConfig) -> Result<(), LoadError>,
        needs_snapshot: bool,
        progress: &dyn Fn(Compile),
    ) -> Result<Handler, LoadError> {
        let started = sprag_clock::real::instant();
        let name = config.name();
        if config.service {
            return Err(LoadError::IsService(name.to_string()));
        }
        let whole = component::from_file(bytes)?;
        let outside = component::outside(&whole)?;
        contract::check(&outside, &whole)?;
        if !contract::has_current_rules(&outside, &whole)? {
            tracing::warn!("handler {name}: {}; check it, and rebuild it (docs/upgrade.md)", contract::UNMARKED_NOTICE);
        }
        check(&outside, &name, &config)?;
        let http = outside.imports_http().then(|| Outbound::of(&config)).transpose()?;
        let redactor = Redactor::for_handler(&config);
        let mark = read_mark(&whole).map_err(|error| invalid(&error))?;
        if mark.is_none() && lacks_initialization(&whole, !config.env.is_empty()).map_err(|error| invalid(&error))? {
            let text =
                "environment variables in a composed JavaScript or Python handler; use `config` instead of `env`";
            return Err(LoadError::Unsupported(text.to_owned()));
        }
        let shared = Arc::new(Shared {
            name,
            imports_wasi: outside.imports_wasi(),
            mask: SecretMask::for_handler(&config),
            settings: config.settings(),
            is_initialized: mark.is_some(),
            requires_utc: crate::time_zone::requires_utc(&whole).map_err(|error| invalid(&error))?,
            hides_variable_reads: mark.is_some() && !contract::reports_variable_reads(&outside),
            imports_hash_seed: outside.imports_hash_seed(),
            // Only a timeout's text needs it, so a component with another layout still loads.
            python_runtime: find_address(&whole, crate::python_stack::RUNTIME_SYMBOL).ok().flatten(),
            source_lines: crate::javascript_stack::find_source_lines(&whole).map_err(|error| invalid(&error))?,
            config,
            http,
            redactor,
        });
        shared.config.folders.iter().try_for_each(check_folder)?;

        let needs_snapshot = needs_snapshot || mark.is_some();
        // Without a snapshot, a step's changes to memory cannot be undone, and each step needs a replay.
        let snapshot_need = match (needs_snapshot, outside.imports("workflow")) {
            (true, _) => SnapshotNeed::Required,
            (false, true) => SnapshotNeed::Preferred,
            (false, false) => SnapshotNeed::IfFaster,
        };
        let Compiled { component, image, cached, pool_slots } =
            self.compile(&whole, &shared.config, snapshot_need, progress)?;
        progress(Compile::Ready { took: started.elapsed(), cached });

        Ok(Handler {
            this: Weak::new(),
            runtime: self.clone(),
            digest: Digest::of(bytes),
            info: Info { event_types: Vec::new(), workflows: Vec::new() },
            took: Duration::ZERO,
            cached,
            gated_imports: outside.gated_imports(),
            code: Code::Component(LinkedComponent::new(&component, outside, pool_slots)?),
            uninitialized: mark.zip(image.clone()).map(|(mark, image)| Arc::new(Uninitialized { mark, image })),
            max_snapshot: if bytes.len() >= MIN_DATA { MAX_SNAPSHOT } else { 0 },
            image,
            kept: Kept::new(self.inner.kept.clone()),
            restored: Restored::new(self.inner.restored.clone()),
            running: AtomicUsize::new(0),
            query_handler: Default::default(),
            shared,
        })
    }

    /// The same beside the async threads.
    pub async fn load_async(
        &self,
        bytes: Vec<u8>,
        config: HandlerConfig,
        progress: impl Fn(Compile) + Send + Sync + 'static,
    ) -> Result<Arc<Handler>, LoadError> {
        let runtime = self.clone();
        match tokio::task::spawn_blocking(move || runtime.load(&bytes, config, progress)).await {
            Ok(loaded) => loaded,
            Err(error) => Err(LoadError::Invalid(format!("the loading task failed: {error}"))),
        }
    }
}

fn invalid(error: &wasmtime::Error) -> LoadError {
    LoadError::Invalid(error.chain().map(ToString::to_string).collect::<Vec<_>>().join(": ").replace('\n', " "))
}

fn check_folder(folder: &Folder) -> Result<(), LoadError> {
    let refuse = |why: String| {
        Err(LoadError::Folder { path: folder.path.display().to_string(), guest: folder.guest.clone(), why })
    };
    if !folder.guest.starts_with('/') {
        return refuse("its name inside the handler must begin with `/`".into());
    }
    match WasiCtx::builder().preopened_dir(&folder.path, &folder.guest, perms(folder)) {
        Ok(_) => Ok(()),
        Err(error) => refuse(format!("it cannot be opened: {error}")),
    }
}

fn perms(folder: &Folder) -> FsPerms {
    if folder.write { FsPerms::ReadWrite } else { FsPerms::ReadOnly }
}

/// Links what was granted, and nothing else.
fn link(engine: &Engine, component: &Component, outside: &Outside) -> Result<EverythingPre<RunState>, LoadError> {
    let linked = || -> wasmtime::Result<_> {
        let mut linker = Linker::<RunState>::new(engine);
        wit::types::add_to_linker::<_, HasSelf<_>>(&mut linker, |state| state)?;
        wit::context::add_to_linker::<_, HasSelf<_>>(&mut linker, |state| state)?;
        wit::envelope::add_to_linker::<_, HasSelf<_>>(&mut linker, |state| state)?;
        wit::log::add_to_linker::<_, HasSelf<_>>(&mut linker, |state| state)?;
        wit::outgoing::add_to_linker::<_, HasSelf<_>>(&mut linker, |state| state)?;
        wit::workflow::add_to_linker::<_, HasSelf<_>>(&mut linker, |state| state)?;
        contract::add_removed_functions(&mut linker)?;
        if outside.imports("compute") {
            wit::compute::add_to_linker::<_, HasSelf<_>>(&mut linker, |state| state)?;
        }
        // `component::check` has refused what is imported without a grant.
        if outside.imports("state") {
            wit::state::add_to_linker::<_, HasSelf<_>>(&mut linker, |state| state)?;
        }
        if outside.imports("sql") {
            wit::sql::add_to_linker::<_, HasSelf<_>>(&mut linker, |state| state)?;
        }
        if outside.imports("config") {
            wit::config::add_to_linker::<_, HasSelf<_>>(&mut linker, |state| state)?;
        }
        if outside.imports_wasi() {
            wasmtime_wasi::p2::add_to_linker_async(&mut linker)?;
            file_access::refuse_special_files(&mut linker)?;
            refuse_sockets(&mut linker)?;
            linker.allow_shadowing(false);
            crate::suspension::add_to_linker(&mut linker)?;
            linker.allow_shadowing(true);
            crate::snapshot::resources::add_to_linker(&mut linker, RunState::is_pinned)?;
            cli::environment::add_to_linker::<_, HasSelf<_>>(&mut linker, |state| state)?;
            cli::stdout::add_to_linker::<_, HasSelf<_>>(&mut linker, |state| state)?;
            cli::stderr::add_to_linker::<_, HasSelf<_>>(&mut linker, |state| state)?;
            clocks::wall_clock::add_to_linker::<_, HasSelf<_>>(&mut linker, |state| state)?;
            clocks::monotonic_clock::add_to_linker::<_, HasSelf<_>>(&mut linker, |state| state)?;
            random::random::add_to_linker::<_, HasSelf<_>>(&mut linker, |state| state)?;
            random::insecure::add_to_linker::<_, HasSelf<_>>(&mut linker, |state| state)?;
            random::insecure_seed::add_to_linker::<_, HasSelf<_>>(&mut linker, |state| state)?;
        }
        if outside.imports_http() {
            crate::http::add_to_linker(&mut linker)?;
        }
        crate::unused_imports::link_as_traps(&mut linker, component, &outside.unused_imports)?;
        EverythingPre::new(linker.instantiate_pre(component)?)
    };
    linked().map_err(|error| {
        LoadError::WrongWorld(error.chain().map(ToString::to_string).collect::<Vec<_>>().join(": ").replace('\n', " "))
    })
}

impl IdleHolder for Handler {
    fn release_idle(&self) {
        self.kept.clear();
        self.restored.clear();
        self.image.iter().for_each(|image| image.release_idle());
    }
}

impl Handler {
    fn into_arc(self) -> Arc<Self> {
        let handler = Arc::new_cyclic(|this| Self { this: this.clone(), ..self });
        let mut holders = handler.runtime.inner.idle_holders.lock();
        holders.retain(|holder| holder.strong_count() > 0);
        holders.push(Weak::clone(&handler.this) as _);
        drop(holders);
        handler
    }

    pub fn name(&self) -> &HandlerName {
        &self.shared.name
    }

    /// SHA-256 of the file it came from.
    pub fn digest(&self) -> Digest {
        self.digest
    }

    pub fn info(&self) -> &Info {
        &self.info
    }

    /// Whether the grants that `other` needs to load are also enough for this component.
    pub fn loads_with_grants_of(&self, other: &Self) -> bool {
        self.gated_imports.into_iter().zip(other.gated_imports).all(|(own, others)| !own || others)
    }

    pub fn config(&self) -> &HandlerConfig {
        &self.shared.config
    }

    /// How long loading took, `describe` included.
    pub fn took(&self) -> Duration {
        self.took
    }

    /// Its compiled code came from the cache.
    pub fn cached(&self) -> bool {
        self.cached
    }

    /// Runs that have not ended, those that wait for their turn among them.
    pub fn running(&self) -> usize {
        self.running.load(Ordering::Relaxed)
    }

    /// Idle instances that were restored to their initial state, and wait for the next messages.
    pub fn restored_instances(&self) -> usize {
        self.restored.count()
    }

    pub fn runtime(&self) -> &Runtime {
        &self.runtime
    }

    /// Whether a speculative run can be discarded without a trace. File access is not intercepted, and a shared
    /// instance would remember the run.
    pub fn can_run_ahead(&self) -> bool {
        self.config().folders.is_empty() && self.isolation() == Isolation::Message && !self.is_service()
    }

    /// Runs the handler on one message. A query waits for its turn first; its time limit counts from then.
    pub async fn run(&self, input: RunInput) -> RunOutput {
        if input.is_speculative() && !self.can_run_ahead() {
            return RunOutput::aborted(Duration::ZERO);
        }
        if self.is_service() {
            return self.refuse_service_run(&input);
        }
        let input = Arc::new(input);
        let _running = Running::begin(&self.running);
        if !input.is_query() {
            return self.run_in_turn(input).await;
        }
        let _query_turn = self.runtime.inner.query_turns.acquire().await;
        match self.for_queries() {
            Ok(handler) => handler.run_in_turn(input).await,
            Err(error) => RunOutput::empty(End::transient(error.to_string()), Duration::ZERO, false),
        }
    }

    async fn run_in_turn(&self, input: Arc<RunInput>) -> RunOutput {
        if self.shared.config.folders.is_empty() {
            self.execute(input, RunClock::start(self.config().limits.time)).await
        } else {
            self.execute_on_thread(input).await
        }
    }

    async fn execute(&self, input: Arc<RunInput>, clock: Arc<RunClock>) -> RunOutput {
        let started = sprag_clock::real::instant();
        let kind = RunKind::Repeatable { seed: input.id_seed.as_deref() };
        let key = Key::of(self.shared.config.isolation, &input);
        let idle = match &key {
            Some(key) => self.kept.take(key),
            None => self.image.as_ref().and_then(|_| self.restored.take()),
        };
        if let Some(mut live) = idle {
            live.store.data_mut().begin(input.clone(), Arc::clone(&clock));
            live.store.data_mut().begin_http();
            live.store.set_epoch_deadline(1);
            let parts = Parts::of(&input, &self.info.event_types);
            let properties = properties(&parts);
            let message = to_guest(&input, &parts, &properties);
            let (called, faults) = {
                let call = pin!(async {
                    if key.is_none() {
                        restore::restart(&mut live.store).await?;
                    }
                    live.exports.call_handle(&mut live.store, message).await
                });
                let call = clock.drive_in_budget(&input.endpoint, kind, call);
                if key.is_none() { watch_faults(call).await } else { (call.await, PageFaults::Possible) }
            };
            let came = match called {
                Some(Ok(answer)) => Came::Answered(answer),
                Some(Err(error)) => Came::Broke(error),
                None => Came::TimedOut,
            };
            return self.finish(came, live, key, faults, started).await;
        }
        let mut store = match self.store(input.clone(), Arc::clone(&clock)) {
            Ok(store) => store,
            Err(stop) => {
                let end = End::failed(sprag_core::outcome::kind::HOST_CAPABILITY, stop.to_string());
                return RunOutput::empty(end, started.elapsed(), false);
            }
        };
        store.data_mut().begin_http();
        let parts = Parts::of(&input, &self.info.event_types);
        let properties = properties(&parts);
        let message = to_guest(&input, &parts, &properties);
        let call = async {
            let exports = self.instantiate(&mut store).await?;
            let answer = exports.call_handle(&mut store, message).await?;
            wasmtime::Result::Ok((exports, answer))
        };
        let called = clock.drive_in_budget(&input.endpoint, kind, pin!(call)).await;
        match called {
            Some(Ok((exports, answer))) => {
                self.finish(Came::Answered(answer), Live::new(store, exports), key, PageFaults::Possible, started).await
            }
            Some(Err(error)) => self.output(Came::Broke(error), store.data_mut(), started),
            None => self.output(Came::TimedOut, store.data_mut(), started),
        }
    }

    /// Ends a run of an instance that may be used again.
    async fn finish(
        &self,
        came: Came,
        mut live: Live,
        key: Option<Key>,
        faults: PageFaults,
        started: Instant,
    ) -> RunOutput {
        let healthy = matches!(came, Came::Answered(_));
        let output = self.output(came, live.store.data_mut(), started);
        match key {
            Some(key) if healthy && live.store.data().limiter.has_room() => self.kept.put(key, live),
            None if healthy => self.restore(live, faults).await,
            _ => {}
        }
        output
    }

    fn output(&self, came: Came, state: &mut RunState, started: Instant) -> RunOutput {
        state.finish_run(came, self.digest, started.elapsed())
    }

    fn store(&self, input: Arc<RunInput>, clock: Arc<RunClock>) -> Result<Store<RunState>, Stop> {
        let sink = Sink::new(self.name().clone(), self.shared.mask.clone(), input.clone(), self.config().limits.log);
        let refusals = Refusals::new(self.shared.clone(), sink.clone());
        let wasi = if self.shared.imports_wasi { Some(Box::new(self.wasi(&sink, &refusals)?)) } else { None };
        let (engine, pool_slot) = self.allocate();
        let mut store = Store::new(engine, RunState::new(self.shared.clone(), input, clock, wasi, sink, refusals));
        store.data_mut().pool_slot = pool_slot;
        store.limiter_async(|state| state);
        store.set_hostcall_fuel(self.shared.hostcall_bytes());
        store.set_max_component_handles(MAX_HANDLES);
        store.set_epoch_deadline(1);
        // Each tick, a guest that only computes gives way to the thread's other tasks.
        store.epoch_deadline_callback(|mut store| {
            if store.data().clock.remaining_work().is_zero() {
                store.data_mut().note_timeout();
                return Err(wasmtime::Error::new(Stop::Timeout));
            }
            Ok(UpdateDeadline::YieldCustom(1, Box::pin(store.data().clock.yield_cpu())))
        });
        Ok(store)
    }

    fn wasi(&self, sink: &Arc<Sink>, refusals: &Arc<Refusals>) -> Result<Wasi, Stop> {
        let mut builder = WasiCtx::builder();
        builder.stdout(Stdio { sink: sink.clone(), pipe: Pipe::Stdout });
        builder.stderr(Stdio { sink: sink.clone(), pipe: Pipe::Stderr });
        // Some toolchains import sockets whether they use them or not: linked, and closed.
        builder.allow_tcp(false).allow_udp(false).allow_ip_name_lookup(false);
        // A handler with folders runs on its own thread, which keeps its file I/O out of the shared blocking pool.
        builder.allow_blocking_current_thread(true);
        for folder in &self.shared.config.folders {
            if let Err(error) = builder.preopened_dir(&folder.path, &folder.guest, perms(folder)) {
                return Err(Stop::Capability(format!("folder {} cannot be opened: {error}", folder.path.display())));
            }
        }
        let mut table = ResourceTable::new();
        table.set_max_capacity(MAX_HANDLES);
        let http = self.shared.http.is_some().then(|| Http::new(self.shared.clone(), sink.clone(), refusals.clone()));
        Ok(Wasi { ctx: builder.build(), table, http, pinned: Vec::new(), had_resources: false, stderr_streams: Default::default() })
    }

    fn describe(&self) -> Result<Info, LoadError> {
        // A thread of its own, because the caller may be a task, where nothing may block on another runtime.
        let described = std::thread::scope(|scope| scope.spawn(|| self.describe_blocking()).join());
        let (mut names, workflows) = described
            .unwrap_or_else(|_| Err("the host's thread for it panicked".into()))
            .map_err(LoadError::Describe)?;
        for name in workflows.iter().flat_map(|workflow| workflow.receives.iter().chain([&workflow.event_type])) {
            if name.as_str() == "*" {
                return Err(LoadError::Describe("a workflow cannot start with or receive `*`; name each type".into()));
            }
            if !names.iter().any(|claimed| claimed == name.as_str()) {
                names.push(name.to_string());
            }
        }
        if !workflows.is_empty() && !self.config().folders.is_empty() {
            let text = "a handler with workflows cannot have `folders`, because a replay could read other files; move \
                        the file access into another handler, and call that";
            return Err(LoadError::Limits(text.into()));
        }
        if names.is_empty() {
            return Err(LoadError::NoEventTypes);
        }
        if names.iter().any(|name| name.trim().is_empty()) {
            return Err(LoadError::Describe("an event type is blank".into()));
        }
        Ok(Info { event_types: names.into_iter().map(EventType::from).collect(), workflows })
    }

    fn describe_blocking(&self) -> Result<(Vec<String>, Vec<Definition>), String> {
        let executor =
            tokio::runtime::Builder::new_current_thread().enable_time().build().map_err(|error| error.to_string())?;
        let mut store = self.store(Arc::default(), RunClock::start(DESCRIBE_TIME)).map_err(|stop| stop.to_string())?;
        let described = executor.block_on(async {
            tokio::time::timeout(DESCRIBE_TIME, async {
                let exports = self.instantiate(&mut store).await?;
                exports.call_describe(&mut store).await
            })
            .await
        });
        let came = match described {
            Ok(Ok(info)) => return Ok((info.event_types, std::mem::take(&mut store.data_mut().definitions))),
            Ok(Err(error)) => Came::Broke(error),
            Err(_) => Came::TimedOut,
        };
        match ends::name(came, store.data()) {
            End::Failed { failure, .. } => Err(format!("{}: {}", failure.kind, failure.text)),
            End::Transient { text, .. } => Err(text),
            other => Err(format!("{other:?}")),
        }
    }

    /// Whether a run may share its instance with others.
    pub fn isolation(&self) -> Isolation {
        self.shared.config.isolation
    }
}
