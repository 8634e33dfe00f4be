//! The engine: how code is compiled, where instances get their memory, and the clock that stops a guest that does not stop.

use std::{
    collections::BTreeMap,
    fmt,
    sync::{Arc, Weak, mpsc},
    thread::JoinHandle,
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::ids::HandlerName;
use tokio::sync::Semaphore;
use wasmtime::{
    Config, Enabled, Engine, InstanceAllocationStrategy, PoolingAllocationConfig, WasmFeatures, component::Component,
};

use crate::{
    budget::BUDGET,
    cache::{self, Cache},
    config::{Limits, PoolMode, RuntimeConfig},
    instances::{IdleHolder, RestoredQueue},
    snapshot::memory::{self, ImageMemories},
};

/// How often a guest that only computes gives way to others, and how exactly `limits.time` is kept for it.
const TICK: Duration = Duration::from_millis(10);
/// Room on the stack of a run for the host's own functions, beside the guest's `limits.stack`.
const HOST_STACK: usize = 1 << 20;
/// Big components (JavaScript, Python) are made of several modules.
const CORE_INSTANCES: u32 = 20;
const MEMORIES: u32 = 4;
const TABLES: u32 = 10;
const TABLE_ELEMENTS: usize = 100_000;
/// What the pool has for each of its instances. A larger one counts as several.
const MEMORIES_PER_SLOT: u32 = 2;
const TABLES_PER_SLOT: u32 = 4;
const INSTANCE_SIZE: usize = 4 << 20;
/// Address space one memory takes, so that the guest's code needs no bounds checks.
const MEMORY_SLOT: usize = 4 << 30;
/// Memory of a finished instance that stays mapped for the next one.
const KEEP_RESIDENT: usize = 1 << 20;
/// A store releases its permit for a slot just before Wasmtime frees the slot.
const SPARE_SLOTS: u32 = 32;
/// Stack sizes (`limits.stack`) one host may use at a time: each has an engine and a pool of its own.
const MAX_ENGINES: usize = 8;

/// These need memories that the pool and the snapshots do not account for.
const GENERAL_FEATURES: WasmFeatures =
    WasmFeatures::GC_TYPES.union(WasmFeatures::EXCEPTIONS).union(WasmFeatures::THREADS);

/// Why there is no engine.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Cache(#[from] cache::FolderError),
    #[error("cannot create the instance pool: {0}. Change pool = \"required\" to \"auto\" to run without it")]
    Pool(String),
    #[error("cannot create the WebAssembly engine: {0}")]
    Engine(String),
    #[error("cannot start the timer thread: {0}")]
    Thread(std::io::Error),
    #[error("limits.stack: {0}")]
    Stack(String),
}

/// How instances get their memory, for health and `doctor`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Mode {
    /// From a pool of this many instances.
    Pool { instances: u32, address_space: u64 },
    /// On demand, and why.
    OnDemand { why: String },
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Pool { instances, address_space } => {
                write!(f, "pool of {instances} instances, {} GiB of address space", address_space >> 30)
            }
            Self::OnDemand { why } => write!(f, "on demand: {why}"),
        }
    }
}

/// Compiles and runs handlers. Cheap to clone.
#[derive(Clone)]
pub struct Runtime {
    pub(crate) inner: Arc<Inner>,
}

pub(crate) struct Inner {
    config: RuntimeConfig,
    mode: Mode,
    pub(crate) cache: Option<Cache>,
    /// By stack size. The first is the default's.
    engines: Mutex<BTreeMap<usize, Engine>>,
    /// Engines whose memories are mappings of a snapshot, by stack size.
    snapshot_engines: Mutex<BTreeMap<usize, Engine>>,
    /// Engines that run the pool's code in memory that is allocated on demand, by stack size.
    overflow_engines: Mutex<BTreeMap<usize, Engine>>,
    /// Engines for the components that no other accepts, by stack size.
    general_engines: Mutex<BTreeMap<usize, Engine>>,
    pub(crate) pool_slots: Arc<Semaphore>,
    /// Limits queries, which no endpoint admits, to a quarter of the pool's size.
    pub(crate) query_turns: Semaphore,
    /// A place for each instance that is kept.
    pub(crate) kept: Arc<Semaphore>,
    pub(crate) restored: RestoredQueue,
    pub(crate) idle_holders: Mutex<Vec<Weak<dyn IdleHolder>>>,
    /// Threads of runs that were abandoned while blocked in file I/O.
    pub(crate) stuck_threads: Mutex<Vec<(HandlerName, JoinHandle<()>)>>,
    /// Dropping it stops the ticker.
    _ticker: mpsc::Sender<()>,
}

impl Runtime {
    pub fn new(config: RuntimeConfig) -> Result<Self, Error> {
        let cache = config.cache_dir.as_deref().map(Cache::open).transpose()?;
        let stack = crate::config::Limits::default().stack;
        let (engine, mode) = make_engine(&config, stack)?;
        if let Mode::OnDemand { why } = &mode
            && config.pool == PoolMode::Auto
        {
            tracing::warn!("handlers run without the instance pool, two to four times slower: {why}");
        }
        let (stop, stopped) = mpsc::channel();
        let inner = Arc::new(Inner {
            pool_slots: Arc::new(Semaphore::new(config.max_instances.max(1) as usize)),
            query_turns: Semaphore::new((config.max_instances / 4).max(1) as usize),
            kept: Arc::new(Semaphore::new(config.max_kept as usize)),
            engines: Mutex::new(BTreeMap::from([(stack, engine)])),
            snapshot_engines: Mutex::default(),
            overflow_engines: Mutex::default(),
            general_engines: Mutex::default(),
            restored: RestoredQueue::default(),
            idle_holders: Mutex::default(),
            config,
            mode,
            cache,
            stuck_threads: Mutex::default(),
            _ticker: stop,
        });
        let engines = Arc::downgrade(&inner);
        // A plain thread: a task would not run while guests hold all of the executor's threads (A64).
        std::thread::Builder::new()
            .name("sprag-ticker".into())
            .spawn(move || tick(&stopped, &engines))
            .map_err(Error::Thread)?;
        Ok(Self { inner })
    }

    /// How instances get their memory.
    pub fn mode(&self) -> &Mode {
        &self.inner.mode
    }

    /// The engine for this size of the guest's stack.
    pub(crate) fn engine(&self, stack: usize) -> Result<Engine, Error> {
        const RANGE: std::ops::RangeInclusive<usize> = 64 << 10..=64 << 20;
        if !RANGE.contains(&stack) {
            return Err(Error::Stack(format!("{stack} bytes; it can be 64 KiB to 64 MiB")));
        }
        let mut engines = self.inner.engines.lock();
        if let Some(engine) = engines.get(&stack) {
            return Ok(engine.clone());
        }
        if engines.len() >= MAX_ENGINES {
            let known: Vec<String> = engines.keys().map(|stack| format!("{} KiB", stack >> 10)).collect();
            return Err(Error::Stack(format!("at most {MAX_ENGINES} different sizes; there are {}", known.join(", "))));
        }
        let (engine, mode) = make_engine(&self.inner.config, stack)?;
        if let (Mode::OnDemand { why }, Mode::Pool { .. }) = (&mode, &self.inner.mode) {
            tracing::warn!("handlers with limits.stack = {} KiB run without the instance pool: {why}", stack >> 10);
        }
        engines.insert(stack, engine.clone());
        Ok(engine)
    }

    /// The engine for instances beyond the pool, for a stack size that [`Self::engine`] accepts.
    pub(crate) fn overflow_engine(&self, stack: usize) -> wasmtime::Result<Engine> {
        let mut engines = self.inner.overflow_engines.lock();
        if let Some(engine) = engines.get(&stack) {
            return Ok(engine.clone());
        }
        let mut config = engine_config(stack, Some(PoolingAllocationConfig::new()));
        config.allocation_strategy(InstanceAllocationStrategy::OnDemand);
        Ok(engines.entry(stack).or_insert(Engine::new(&config)?).clone())
    }

    /// The engine with Wasmtime's default features and no pool, for a stack size that [`Self::engine`] accepts.
    pub(crate) fn general_engine(&self, stack: usize) -> wasmtime::Result<Engine> {
        let mut engines = self.inner.general_engines.lock();
        if let Some(engine) = engines.get(&stack) {
            return Ok(engine.clone());
        }
        let has_address_space = matches!(self.mode(), Mode::Pool { .. });
        let mut config = engine_config(stack, has_address_space.then(PoolingAllocationConfig::new));
        config.allocation_strategy(InstanceAllocationStrategy::OnDemand);
        config.wasm_features(GENERAL_FEATURES, true);
        Ok(engines.entry(stack).or_insert(Engine::new(&config)?).clone())
    }

    /// The engine for components that were separated from their data, for a stack size that [`Self::engine`] accepts.
    pub(crate) fn snapshot_engine(&self, stack: usize) -> wasmtime::Result<Engine> {
        let mut engines = self.inner.snapshot_engines.lock();
        if let Some(engine) = engines.get(&stack) {
            return Ok(engine.clone());
        }
        let mut config = engine_config(stack, None);
        if matches!(self.mode(), Mode::Pool { .. }) {
            config.memory_reservation(memory::RESERVATION as u64).memory_guard_size(memory::GUARD as u64);
            config.memory_may_move(false);
        } else {
            // Address space may be short, so the code checks each access against the memory's size.
            config.memory_reservation(0).memory_guard_size(memory::SMALL_GUARD as u64);
        }
        config.memory_init_cow(false).with_host_memory(Arc::new(ImageMemories));
        Ok(engines.entry(stack).or_insert(Engine::new(&config)?).clone())
    }
}

/// Whether a run with these limits can reach them in a slot of the pool.
pub(crate) fn fits_pool(limits: &Limits) -> bool {
    limits.tables <= TABLE_ELEMENTS && limits.memory <= MEMORY_SLOT
}

/// How many of the pool's slots an instance takes.
pub(crate) fn count_slots(component: &Component) -> u32 {
    let Some(needs) = component.resources_required() else { return MEMORIES };
    needs.num_memories.div_ceil(MEMORIES_PER_SLOT).max(needs.num_tables.div_ceil(TABLES_PER_SLOT)).max(1)
}

fn tick(stopped: &mpsc::Receiver<()>, inner: &Weak<Inner>) {
    while let Err(mpsc::RecvTimeoutError::Timeout) = stopped.recv_timeout(TICK) {
        let Some(inner) = inner.upgrade() else { return };
        for engines in [&inner.engines, &inner.snapshot_engines, &inner.overflow_engines, &inner.general_engines] {
            engines.lock().values().for_each(Engine::increment_epoch);
        }
        if BUDGET.is_short() {
            let holders = Vec::from_iter(inner.idle_holders.lock().iter().filter_map(Weak::upgrade));
            holders.iter().for_each(|holder| holder.release_idle());
        }
    }
}

fn make_engine(config: &RuntimeConfig, stack: usize) -> Result<(Engine, Mode), Error> {
    let why = match (config.pool, sprag_platform::check_pool()) {
        (PoolMode::Off, _) => "the pool is switched off".to_owned(),
        (PoolMode::Auto, Err(error)) => format!("the pool could not erase a used memory: {error}"),
        (PoolMode::Required, Err(error)) => return Err(Error::Pool(error.to_string())),
        (PoolMode::Auto | PoolMode::Required, Ok(())) => {
            let instances = config.max_instances.saturating_add(SPARE_SLOTS);
            let memories = instances.saturating_mul(MEMORIES_PER_SLOT);
            let address_space = u64::from(memories) * MEMORY_SLOT as u64;
            match Engine::new(&engine_config(stack, Some(pool(instances, memories)))) {
                Ok(engine) => return Ok((engine, Mode::Pool { instances, address_space })),
                Err(error) => {
                    let why = format!(
                        "a pool of {instances} instances needs {} GiB of address space, and {}: {}",
                        address_space >> 30,
                        allowed_address_space(),
                        error.chain().map(ToString::to_string).collect::<Vec<_>>().join(": ")
                    );
                    if config.pool == PoolMode::Required {
                        return Err(Error::Pool(why));
                    }
                    why
                }
            }
        }
    };
    match Engine::new(&engine_config(stack, None)) {
        Ok(engine) => Ok((engine, Mode::OnDemand { why })),
        Err(error) => Err(Error::Engine(format!("{error:#}"))),
    }
}

fn allowed_address_space() -> String {
    match rustix::process::getrlimit(rustix::process::Resource::As).current {
        Some(bytes) => format!("the process is limited to {} MiB (ulimit -v)", bytes >> 20),
        None => "the process has no limit of its own".into(),
    }
}

fn engine_config(stack: usize, pool: Option<PoolingAllocationConfig>) -> Config {
    let mut config = Config::new();
    config.wasm_component_model(true);
    config.wasm_features(GENERAL_FEATURES, false);
    config.epoch_interruption(true);
    // What only WASI 0.3 needs, and taxes every call (reference/wasmtime.md).
    config.concurrency_support(false);
    config.max_wasm_stack(stack);
    config.async_stack_size(stack + HOST_STACK);
    config.memory_reservation(MEMORY_SLOT as u64);
    match pool {
        Some(pool) => {
            config.allocation_strategy(InstanceAllocationStrategy::Pooling(pool));
        }
        // With no pool there may be little address space: small reservations, and the guest's code checks its bounds.
        None => {
            config.memory_reservation(64 << 20);
            config.memory_reservation_for_growth(16 << 20);
            config.memory_guard_size(64 << 10);
        }
    }
    config
}

fn pool(instances: u32, memories: u32) -> PoolingAllocationConfig {
    let mut pool = PoolingAllocationConfig::new();
    pool.total_component_instances(instances)
        .total_core_instances(instances.saturating_mul(CORE_INSTANCES))
        .total_memories(memories)
        .total_tables(instances.saturating_mul(TABLES_PER_SLOT))
        .total_stacks(instances)
        .max_component_instance_size(INSTANCE_SIZE)
        .max_core_instance_size(INSTANCE_SIZE)
        .max_core_instances_per_component(CORE_INSTANCES)
        .max_memories_per_component(MEMORIES)
        .max_tables_per_component(TABLES)
        .table_elements(TABLE_ELEMENTS)
        .max_memory_size(MEMORY_SLOT)
        .linear_memory_keep_resident(KEEP_RESIDENT)
        .table_keep_resident(KEEP_RESIDENT)
        .pagemap_scan(if sprag_platform::current().reports_written_pages() { Enabled::Auto } else { Enabled::No });
    pool
}
