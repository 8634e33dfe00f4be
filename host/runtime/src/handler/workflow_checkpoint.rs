//! Copies the state of a workflow's function into other instances, in which its steps can run at the same time.

use std::{mem::take, pin::pin, sync::Arc};

use sprag_core::run::End;
use wasmtime::{ResourceLimiterAsync as _, Result, Store, bail, ensure};
use wasmtime_wasi::WasiView as _;

use super::{
    Handler,
    restore::suspend_deadline,
    undo::Checkpoint,
    workflow_instance::{WorkflowInstance, note_faults},
};
use crate::{
    budget::{Charge, RunKind},
    ends::{self, Came},
    input::RunInput,
    limiter::{PAGES_PER_MODIFIED, charge_guest},
    run_clock::RunClock,
    run_state::RunState,
    snapshot::{
        EXPORT_GLOBALS, IMPORT_GLOBALS,
        faults::{PageFaults, watch_faults},
        handles::HandleList,
        memory::{SavedMemories, SavedMemory},
        resources::raise_peak,
    },
    stdio::StatelessResource,
    workflow::section::{Section, WorkflowState},
};

/// All that a function's instance has between two calls, independent of that instance.
pub(super) struct SavedFunction {
    memory: Arc<SavedMemory>,
    globals: Vec<u8>,
    handles: HandleList,
    /// One for each handle.
    resources: Vec<StatelessResource>,
    workflow: Option<Box<WorkflowState>>,
}

impl Handler {
    /// `None` if the instance cannot be copied, or if `earlier` has no room. After an error, it must be dropped.
    pub(super) async fn save_function(
        &self,
        instance: &mut WorkflowInstance,
        earlier: &mut SavedMemories,
    ) -> Result<Option<SavedFunction>> {
        let Some(image) = self.image.as_ref().filter(|image| image.globals_size <= image.size) else { return Ok(None) };
        let store = &mut instance.store;
        let Some(mut checkpoint) = Checkpoint::save_globals_and_handles(store).await? else { return Ok(None) };
        #[expect(unsafe_code, reason = "reads the guest's memory")]
        // SAFETY: the store is borrowed exclusively.
        let Some(memory) = (unsafe { checkpoint.memory.save(earlier) }) else {
            checkpoint.release(store);
            return Ok(None);
        };
        let mut globals = vec![0; image.globals_size];
        let (exported, faults) = watch_faults(exchange_globals(store, &checkpoint, EXPORT_GLOBALS, &mut globals)).await;
        checkpoint.memory.note_faults(faults);
        exported?;
        let handles = take(&mut checkpoint.handles);
        checkpoint.release(store);
        let state = store.data_mut();
        let resources = handles.resources().map(|index| state.describe_resource(index)).collect::<Result<_>>()?;
        Ok(Some(SavedFunction { memory, globals, handles, resources, workflow: state.workflow.clone() }))
    }

    /// Returns an instance in the saved state, and the charge for the pages that its own charge does not cover.
    pub(super) async fn copy_function(
        &self,
        saved: &SavedFunction,
        input: &Arc<RunInput>,
    ) -> Result<(WorkflowInstance, Charge), End> {
        let clock = RunClock::start(self.config().limits.time);
        let mut instance = self.take_instance(input, &clock).map_err(|error| error.end)?;
        let (loaded, faults) = {
            let load = pin!(self.load_function(&mut instance, saved));
            watch_faults(clock.drive_in_budget(&input.endpoint, RunKind::Uninterrupted, load)).await
        };
        note_faults(&instance, faults);
        let came = match loaded {
            Some(Ok(charge)) => return Ok((instance, charge)),
            Some(Err(error)) => Came::Broke(error),
            None => Came::TimedOut,
        };
        Err(ends::name(came, instance.store.data()))
    }

    async fn load_function(&self, instance: &mut WorkflowInstance, saved: &SavedFunction) -> Result<Charge> {
        let WorkflowInstance { store, exports, .. } = instance;
        let Some(image) = &self.image else { bail!("the component has no snapshot") };
        if exports.is_none() {
            // A start function is a part of the function, whose log lines are not repeated.
            let workflow = saved.workflow.as_deref().cloned();
            store.data_mut().workflow = workflow.map(|it| Box::new(WorkflowState { section: Section::Function, ..it }));
            store.data().sink.set_muted(true);
            *exports = Some(self.instantiate(store).await?);
            if image.has_start {
                ensure!(self.reset(store, PageFaults::Possible).await?.is_some(), "the instance cannot be restored");
            }
        }
        let state = store.data_mut();
        state.workflow = saved.workflow.clone();
        let uncharged = saved.memory.modified_image_bytes.saturating_sub(image.size / PAGES_PER_MODIFIED);
        let charge = charge_guest(&state.clock, None, uncharged).await;
        ensure!(state.memory_growing(image.size, saved.memory.size, None).await?, "the function's memory is too large");

        let Some(mut checkpoint) = Checkpoint::empty(store)? else { bail!("the instance has no snapshot") };
        suspend_deadline(store);
        exchange_globals(store, &checkpoint, IMPORT_GLOBALS, &mut saved.globals.clone()).await?;
        #[expect(unsafe_code, reason = "writes to the guest's memory")]
        // SAFETY: the store is borrowed exclusively, and the caller drops it unless the following call succeeds.
        unsafe { checkpoint.memory.load(&saved.memory) }?;
        checkpoint.load_globals_and_remove_handles(store, 0).await?;
        if !saved.resources.is_empty() {
            let state = store.data_mut();
            // The next restore removes as many handles as the table has had resources.
            raise_peak(state.ctx().table, saved.handles.highest_number())?;
            let resources = saved.resources.iter().map(|it| state.create_resource(*it)).collect::<Result<_>>()?;
            checkpoint.handles = saved.handles.with_resources(resources);
            checkpoint.insert_handles(store).await?;
        }
        Ok(charge)
    }
}

/// Calls a function that exports or imports the globals, while `globals` replaces the beginning of the memory.
#[expect(unsafe_code, reason = "writes to the guest's memory")]
async fn exchange_globals(
    store: &mut Store<RunState>,
    checkpoint: &Checkpoint,
    function: &str,
    globals: &mut [u8],
) -> Result<()> {
    let function = checkpoint.instance.get_typed_func::<(), ()>(&mut *store, function)?;
    // SAFETY: the store is borrowed exclusively.
    unsafe { checkpoint.memory.swap_prefix(globals) };
    let called = function.call_async(&mut *store, ()).await;
    // SAFETY: the call has ended.
    unsafe { checkpoint.memory.swap_prefix(globals) };
    called
}
