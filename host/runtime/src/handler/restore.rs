//! Creates instances from a snapshot, returns used ones to it, and takes new snapshots.

use std::{sync::Arc, time::Duration};

use wasmtime::{
    ResourceLimiter as _, Result, Store, bail,
    component::{Instance, ResourceTable},
    ensure,
};

use super::{Handler, nothing};
use crate::{
    bindings::Everything,
    config::HandlerConfig,
    engine::Runtime,
    instances::{Key, Live},
    run_state::RunState,
    snapshot::{Data, RESET_GLOBALS, RESET_WASI, memory::GuestMemory, pagemap::PageFaults},
};

const CANCEL_POLL: Duration = Duration::from_millis(100);

/// The parts of an instance that a restore needs. It lives in the instance's store.
pub(crate) struct SnapshotInstance {
    instance: Instance,
    memory: Arc<GuestMemory>,
}

impl Handler {
    pub(super) async fn instantiate(&self, store: &mut Store<RunState>) -> Result<Everything> {
        let Some(image) = &self.image else { return self.pre.instantiate_async(store).await };
        // Wasmtime reports only the declared size to the limiter.
        let fits = store.data_mut().limiter.memory_growing(image.declared_size, image.size, None)?;
        ensure!(fits, "the snapshot exceeds limits.memory");
        let (instance, memory) = image.instantiate(self.pre.instance_pre().instantiate_async(&mut *store)).await?;
        store.data_mut().snapshot = Some(SnapshotInstance { instance, memory });
        Everything::new(store, &instance)
    }

    /// Keeps an instance whose call has returned, if it can be made indistinguishable from a new one.
    pub(super) async fn restore(&self, mut live: Live, faults: PageFaults) {
        let state = live.store.data_mut();
        let Some(snapshot) = state.snapshot.take() else { return };
        // Wasmtime can neither shrink a memory nor clear an instance's handle table. Granted directories are reopened
        // for each run.
        if snapshot.memory.has_grown()
            || state.wasi.as_mut().is_some_and(|wasi| was_used(&mut wasi.table))
            || !self.config().folders.is_empty()
        {
            return;
        }
        // Releases the message and its transaction.
        state.begin(Arc::new(nothing()), state.deadline);
        state.end_http();
        let reset = snapshot.call(&mut live.store, RESET_GLOBALS).await;
        #[expect(unsafe_code, reason = "writes to the guest's memory")]
        // SAFETY: this function owns the instance's store, and no call is in progress.
        match reset.and_then(|()| Ok(unsafe { snapshot.memory.restore(faults) }?)) {
            Ok(()) => {
                live.store.data_mut().snapshot = Some(snapshot);
                self.restored.put(Key::Any, live);
            }
            Err(error) => tracing::warn!("discarding an instance of {} that cannot be restored: {error}", self.name()),
        }
    }

    async fn snapshot_after_describe(&self, component: &[u8]) -> Result<Vec<u8>> {
        let mut store = self.store(Arc::new(nothing()), sprag_clock::real::instant() + self.config().limits.time)?;
        let errors = match self.instantiate(&mut store).await?.call_describe(&mut store).await {
            Ok(info) => info.event_types,
            Err(error) => store.data().sink.last_words().into_iter().chain([error.root_cause().to_string()]).collect(),
        };
        ensure!(errors.is_empty(), "{}", errors.join("\n"));
        let Some(snapshot) = store.data_mut().snapshot.take() else { bail!("the component has no usable snapshot") };
        snapshot.call(&mut store, RESET_WASI).await?;
        #[expect(unsafe_code, reason = "reads the guest's memory")]
        // SAFETY: the instance is not called again.
        Data::from_memory(unsafe { snapshot.memory.contents() }).write_into(component)
    }
}

impl SnapshotInstance {
    async fn call(&self, store: &mut Store<RunState>, name: &str) -> Result<()> {
        // The run's deadline does not apply to the host's own short functions.
        store.set_epoch_deadline(u32::MAX.into());
        self.instance.get_typed_func::<(), ()>(&mut *store, name)?.call_async(store, ()).await
    }
}

/// Whether the table has ever held a resource. Even closed handles determine the numbers of later ones.
fn was_used(table: &mut ResourceTable) -> bool {
    let capacity = table.max_capacity();
    table.set_max_capacity(0);
    // Without capacity, a push succeeds only by reusing a freed entry.
    let was_used = !table.is_empty() || table.push(()).is_ok();
    table.set_max_capacity(capacity);
    was_used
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
    ) -> Result<Vec<u8>, String> {
        let limit = config.limits.time;
        let handler = self.prepare(component, config, |_, _, _| Ok(()), true, &|_| {});
        let handler = handler.map_err(|error| error.to_string())?;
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
                    snapshot = handler.snapshot_after_describe(component) => snapshot,
                }
            })
        };
        // The caller may be a task, which must not block on another executor.
        let result = std::thread::scope(|scope| scope.spawn(run).join());
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)).map_err(|error| format!("{error:#}"))
    }
}
