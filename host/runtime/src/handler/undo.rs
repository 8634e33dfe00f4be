//! Undoes what a step has done to its instance. Between two calls, that state is the memory, the globals and the handles.

use std::sync::Arc;

use wasmtime::{
    Result, Store,
    component::{Instance, ResourceTable},
};

use super::restore::{MAX_RESOURCES, suspend_deadline};
use crate::{
    run_state::{GlobalsFunctions, MAX_HANDLES, RunState},
    snapshot::{
        LOAD_GLOBALS, SAVE_GLOBALS,
        handles::{HandleList, HandleRange, RemovedPlaceholders},
        memory::GuestMemory,
        resources::{delete_resources, is_stateless, list_resources, peak_resources},
    },
};

/// The state of a function that waits. Its memory and its instance hold the saved pages and globals.
pub(super) struct Checkpoint {
    pub(super) instance: Instance,
    globals: GlobalsFunctions,
    pub(super) memory: Arc<GuestMemory>,
    pub(super) handles: HandleList,
}

impl Checkpoint {
    /// Has saved nothing yet. `None` if the instance has no snapshot.
    pub(super) fn empty(store: &mut Store<RunState>) -> Result<Option<Self>> {
        let Some(snapshot) = &store.data().snapshot else { return Ok(None) };
        let instance = snapshot.instance;
        let memory = Arc::clone(&snapshot.memory);
        let globals = snapshot.globals.map_or_else(|| find_globals_functions(store, instance), Ok)?;
        Ok(Some(Self { instance, globals, memory, handles: HandleList::default() }))
    }

    /// `None` if a step's changes to this instance cannot be undone.
    pub(super) async fn save(store: &mut Store<RunState>) -> Result<Option<Self>> {
        let Some(checkpoint) = Self::save_globals_and_handles(store).await? else { return Ok(None) };
        #[expect(unsafe_code, reason = "reads the guest's memory")]
        // SAFETY: the store is borrowed exclusively.
        unsafe {
            checkpoint.memory.save_checkpoint();
        }
        Ok(Some(checkpoint))
    }

    /// As [`Self::save`], but leaves the memory to the caller.
    pub(super) async fn save_globals_and_handles(store: &mut Store<RunState>) -> Result<Option<Self>> {
        let Some(mut checkpoint) = Self::empty(store)? else { return Ok(None) };
        suspend_deadline(store);
        checkpoint.globals.save.call_async(&mut *store, ()).await?;
        Ok(checkpoint.save_handles(store).await?.then_some(checkpoint))
    }

    /// Returns false if the function has a resource that a step could modify, such as the headers of a request.
    async fn save_handles(&mut self, store: &mut Store<RunState>) -> Result<bool> {
        let Some(wasi) = &mut store.data_mut().wasi else { return Ok(true) };
        wasi.pinned.clear();
        if wasi.table.is_empty() {
            return Ok(true);
        }
        let peak = peak_resources(&mut wasi.table);
        // Only removing a handle reveals its type and its resource.
        self.handles = self.load_globals_and_remove_handles(store, peak).await?;
        self.insert_handles(store).await?;
        let wasi = store.data_mut().wasi.as_mut().expect("the instance had resources");
        if !self.handles.resources().all(|index| is_stateless(&mut wasi.table, index)) {
            return Ok(false);
        }
        wasi.pinned = list_resources(&mut wasi.table, peak);
        Ok(true)
    }

    /// Follows a call that has returned. Unless the result is true, the instance must be dropped.
    pub(super) async fn roll_back(&self, store: &mut Store<RunState>) -> Result<bool> {
        let state = store.data_mut();
        let peak = state.wasi.as_mut().map_or(0, |wasi| peak_resources(&mut wasi.table));
        if peak >= MAX_RESOURCES {
            return Ok(false);
        }
        #[expect(unsafe_code, reason = "writes to the guest's memory")]
        // SAFETY: the store is borrowed exclusively, and the caller drops it unless the following call succeeds.
        let size = unsafe { self.memory.roll_back() }?;
        state.limiter.set_memory(size);
        suspend_deadline(store);
        self.load_globals_and_remove_handles(store, peak).await?;
        self.insert_handles(store).await?;
        let Some(wasi) = store.data_mut().wasi.as_mut().filter(|_| peak > 0) else { return Ok(true) };
        if wasi.pinned.is_empty() {
            // A new table has no peak, which spares later tries the search for handles.
            wasi.table = ResourceTable::new();
            wasi.had_resources = true;
            wasi.table.set_max_capacity(MAX_HANDLES);
        } else {
            let mut leftovers = list_resources(&mut wasi.table, peak);
            leftovers.retain(|index| !wasi.pinned.contains(index));
            delete_resources(&mut wasi.table, leftovers)?;
        }
        Ok(true)
    }

    pub(super) fn saved_bytes(&self) -> usize {
        self.memory.checkpoint_bytes()
    }

    /// Precedes the function's next section, which may drop its own resources.
    pub(super) fn release(self, store: &mut Store<RunState>) {
        if let Some(wasi) = &mut store.data_mut().wasi {
            wasi.pinned.clear();
        }
        self.memory.discard_checkpoint();
    }

    pub(super) async fn load_globals_and_remove_handles(
        &self,
        store: &mut Store<RunState>,
        peak: u32,
    ) -> Result<HandleList> {
        Ok(self.globals.load.call_async(store, (HandleRange::for_resources(peak),)).await?.0)
    }

    pub(super) async fn insert_handles(&self, store: &mut Store<RunState>) -> Result<()> {
        if self.handles.resources().next().is_none() {
            return Ok(());
        }
        let load = self.instance.get_typed_func::<(&HandleList,), (RemovedPlaceholders,)>(&mut *store, LOAD_GLOBALS)?;
        load.call_async(store, (&self.handles,)).await?;
        Ok(())
    }
}

/// The instance remembers the result, because a lookup costs more than the call.
fn find_globals_functions(store: &mut Store<RunState>, instance: Instance) -> Result<GlobalsFunctions> {
    let save = instance.get_typed_func(&mut *store, SAVE_GLOBALS)?;
    let load = instance.get_typed_func(&mut *store, LOAD_GLOBALS)?;
    let functions = GlobalsFunctions { save, load };
    store.data_mut().snapshot.as_mut().expect("the instance has a snapshot").globals = Some(functions);
    Ok(functions)
}
