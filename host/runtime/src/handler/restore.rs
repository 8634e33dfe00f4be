//! Creates instances from a snapshot, returns used ones to it, and takes new snapshots.

use std::{
    sync::{Arc, LazyLock},
    time::Duration,
};

use wasmtime::{ResourceLimiterAsync as _, Result, Store, bail, ensure};

use super::Handler;
use crate::{
    SnapshotError,
    bindings::Everything,
    config::HandlerConfig,
    engine::{Mode, Runtime},
    input::RunInput,
    instances::Live,
    javascript_stack::Interpreter,
    log::Sink,
    refusals::Refusals,
    run_clock::RunClock,
    run_state::{RunState, SnapshotInstance},
    snapshot::{
        Data, RESET, RESET_WASI, START, faults::PageFaults, handles::HandleRange, memory::GuestMemory,
        resources::peak_resources,
    },
};

const CANCEL_POLL: Duration = Duration::from_millis(100);
/// An instance that held this many resources at a time is dropped, because its handle table would stay that large.
pub(super) const MAX_RESOURCES: u32 = 1_000;

/// The input of an idle instance.
static NO_INPUT: LazyLock<Arc<RunInput>> = LazyLock::new(Arc::default);

impl Handler {
    pub(super) async fn instantiate(&self, store: &mut Store<RunState>) -> Result<Everything> {
        store.data_mut().limiter.exclude_snapshot(self.max_snapshot);
        let Some(image) = &self.image else {
            let exports = self.code_for(store.engine()).instantiate_async(&mut *store).await?;
            store.data_mut().limiter.end_instantiation();
            return Ok(exports);
        };
        // Wasmtime reports only the declared size to the limiter.
        let fits = store.data_mut().memory_growing(image.declared_size, image.size, None).await?;
        ensure!(fits, "the snapshot exceeds limits.memory");
        let max_growth = matches!(self.runtime.mode(), Mode::OnDemand { .. }).then_some(self.config().limits.memory);
        let instantiation = self.component().pre.instance_pre().instantiate_async(&mut *store);
        let (instance, memory) = image.instantiate(max_growth, instantiation).await?;
        store.data_mut().limiter.exclude_snapshot(image.size);
        store.data_mut().limiter.end_instantiation();
        let reset = instance.get_typed_func(&mut *store, RESET)?;
        let start = image.has_start.then(|| instance.get_typed_func(&mut *store, START)).transpose()?;
        let interpreter = |source_lines| Interpreter { memory: memory.clone(), source_lines };
        store.data_mut().limiter.interpreter = self.shared.source_lines.clone().map(interpreter);
        store.data_mut().snapshot = Some(SnapshotInstance { instance, memory, reset, start, globals: None });
        Everything::new(store, &instance)
    }

    /// Keeps an instance whose call has returned, if it can be made indistinguishable from a new one.
    pub(super) async fn restore(&self, mut live: Live, faults: PageFaults) {
        match self.reset(&mut live.store, faults).await {
            Ok(Some(resident)) => {
                live.resident = resident;
                self.restored.put(live);
            }
            Ok(None) => {}
            Err(error) => tracing::warn!("discarding an instance of {} that cannot be restored: {error}", self.name()),
        }
    }

    /// Returns the size of its private pages, or `None` if the instance is not worth restoring.
    pub(super) async fn reset(&self, store: &mut Store<RunState>, faults: PageFaults) -> Result<Option<usize>> {
        let state = store.data_mut();
        let (Some(image), Some(snapshot)) = (&self.image, &state.snapshot) else { return Ok(None) };
        let resources = state.wasi.as_mut().map_or(0, |wasi| peak_resources(&mut wasi.table));
        // Granted directories are reopened for each run.
        if resources >= MAX_RESOURCES || !self.config().folders.is_empty() {
            return Ok(None);
        }
        let reset = snapshot.reset;
        #[expect(unsafe_code, reason = "writes to the guest's memory")]
        // SAFETY: the store is borrowed exclusively, and the caller drops it unless the call to `reset` succeeds.
        let resident = unsafe { snapshot.memory.restore(faults) }?;
        state.limiter.set_memory(image.size);
        // Releases the message and its transaction.
        state.begin(NO_INPUT.clone(), Arc::clone(&state.clock));
        if resources > 0 || state.wasi.as_ref().is_some_and(|wasi| wasi.had_resources) {
            // Dropping the old context closes the run's streams and aborts its tasks. A task that is still being
            // polled on another thread keeps the old sink, so it cannot write to the next message's log.
            state.sink = Sink::new(self.name().clone(), self.shared.mask.clone(), NO_INPUT.clone(), 0);
            state.refusals = Refusals::new(self.shared.clone(), state.sink.clone());
            state.wasi = Some(Box::new(self.wasi(&state.sink, &state.refusals)?));
        }
        suspend_deadline(store);
        reset.call_async(store, (HandleRange::for_resources(resources),)).await?;
        Ok(Some(resident))
    }

    async fn memory_after_describe(&self) -> Result<Vec<u8>> {
        let mut store = self.store(Arc::default(), RunClock::start(self.config().limits.time))?;
        let errors = match self.instantiate(&mut store).await?.call_describe(&mut store).await {
            Ok(info) => info.event_types,
            Err(error) => store.data().sink.last_words().into_iter().chain([error.root_cause().to_string()]).collect(),
        };
        ensure!(errors.is_empty(), "{}", errors.join("\n"));
        let memory = detach_memory(&mut store).await?;
        #[expect(unsafe_code, reason = "reads the guest's memory")]
        // SAFETY: the instance is not called again.
        Ok(unsafe { memory.contents() }.to_vec())
    }
}

/// Returns the instance's memory in a state from which other instances can start.
pub(super) async fn detach_memory(store: &mut Store<RunState>) -> Result<Arc<GuestMemory>> {
    let Some(snapshot) = store.data_mut().snapshot.take() else { bail!("the component has no usable snapshot") };
    ensure!(snapshot.start.is_none(), "a start function would run again on the snapshot");
    suspend_deadline(store);
    snapshot.instance.get_typed_func::<(), ()>(&mut *store, RESET_WASI)?.call_async(store, ()).await?;
    Ok(snapshot.memory)
}

/// Completes a restore. The start function belongs to the next run, because it can call the host.
pub(super) async fn restart(store: &mut Store<RunState>) -> Result<()> {
    match store.data().snapshot.as_ref().and_then(|snapshot| snapshot.start) {
        Some(start) => start.call_async(store, ()).await,
        None => Ok(()),
    }
}

/// The run's deadline does not apply to the host's own short functions.
pub(super) fn suspend_deadline(store: &mut Store<RunState>) {
    store.set_epoch_deadline(u32::MAX.into());
}

impl Runtime {
    /// Calls `describe` on an interpreter, and returns the component with the memory that the call left behind.
    ///
    /// The interpreter uses this call to load a program from `config.folders`. It returns error messages in place of
    /// event types, and must leave its globals as it found them. Blocks, and does not check grants.
    pub fn preinitialize(
        &self,
        component: &[u8],
        config: HandlerConfig,
        is_cancelled: impl Fn() -> bool + Sync,
    ) -> Result<Vec<u8>, SnapshotError> {
        let limit = config.limits.time;
        let handler = self.prepare(component, config, |_, _, _| Ok(()), true, &|_| {})?;
        let cancelled = async || {
            while !is_cancelled() {
                tokio::time::sleep(CANCEL_POLL).await;
            }
        };
        let run = || {
            tokio::runtime::Builder::new_current_thread().enable_time().build()?.block_on(async {
                tokio::select! {
                    biased;
                    () = cancelled() => bail!("the build was cancelled"),
                    () = tokio::time::sleep(limit) => bail!("top-level code ran for more than {limit:?}"),
                    memory = handler.memory_after_describe() => memory,
                }
            })
        };
        // The caller may be a task, which must not block on another executor.
        let result = std::thread::scope(|scope| scope.spawn(run).join());
        let result = result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
        let memory = result.map_err(SnapshotError::Engine)?;
        Data::from_memory(&memory).write_into(component).map_err(SnapshotError::Engine)
    }
}
