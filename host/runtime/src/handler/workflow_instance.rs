//! Creates, parks and ends the instance of a workflow's function.

use std::sync::Arc;

use sprag_core::{ids::EndpointName, outcome::kind, run::End, workflow};
use wasmtime::Store;

use super::{Handler, restore};
use crate::{
    bindings::{Everything, sprag::handler::workflow as wit},
    convert::{Parts, properties, to_guest},
    ends::{self, Came},
    gauge::Usage,
    headroom::{self, Parked},
    input::RunInput,
    instances::Live,
    random::Generator,
    run_clock::RunClock,
    run_state::RunState,
    snapshot::faults::PageFaults,
    workflow::{
        FunctionError, Moment,
        section::{RandomBytes, Section, TaskCall, WorkflowState},
    },
};

/// The room of an instance that is not running. A running one was admitted by its endpoint, and never waits for room.
#[derive(Default)]
pub(super) enum Place {
    #[default]
    Running,
    Reserved {
        _room: Usage,
    },
    Parked {
        _room: Parked,
    },
}

impl Place {
    pub(super) fn try_reserve(&mut self, endpoint: &EndpointName) -> bool {
        let Some(room) = headroom::try_reserve(endpoint) else { return false };
        *self = Self::Reserved { _room: room };
        true
    }

    pub(super) fn park(&mut self, keepable_size: Option<usize>) -> bool {
        if matches!(self, Self::Parked { .. }) {
            return true;
        }
        let Some(room) = keepable_size.and_then(headroom::try_park) else { return false };
        *self = Self::Parked { _room: room };
        true
    }
}

pub(super) struct WorkflowInstance {
    pub(super) store: Store<RunState>,
    /// `None` until the component has been instantiated.
    pub(super) exports: Option<Everything>,
    pub(super) runs: u32,
}

/// A scan for modified pages costs more than a short task, and is needed only after a page fault.
pub(super) fn note_faults(instance: &WorkflowInstance, faults: PageFaults) {
    if let Some(snapshot) = &instance.store.data().snapshot {
        snapshot.memory.note_faults(faults);
    }
}

/// A failure that the function has not raised itself.
pub(super) fn host_error(kind: &'static str, text: impl Into<String>) -> FunctionError {
    End::failed(kind, text.into()).into()
}

impl Handler {
    /// Takes a restored instance, or a new store.
    pub(super) fn take_instance(
        &self,
        input: &Arc<RunInput>,
        clock: &Arc<RunClock>,
    ) -> Result<WorkflowInstance, FunctionError> {
        if let Some(mut live) = self.image.as_ref().and_then(|_| self.restored.take()) {
            live.store.data_mut().begin(Arc::clone(input), Arc::clone(clock));
            live.store.set_epoch_deadline(1);
            return Ok(WorkflowInstance { store: live.store, exports: Some(live.exports), runs: live.runs });
        }
        let store = self.store(Arc::clone(input), Arc::clone(clock));
        let store = store.map_err(|stop| host_error(kind::HOST_CAPABILITY, stop.to_string()))?;
        Ok(WorkflowInstance { store, exports: None, runs: 0 })
    }

    /// Prepares an instance for the function's start.
    pub(super) fn prepare_function(
        &self,
        moment: &Moment,
        seed: [u8; 32],
        random_bytes: RandomBytes,
        clock: &Arc<RunClock>,
    ) -> Result<WorkflowInstance, FunctionError> {
        let mut instance = self.take_instance(&moment.input, clock)?;
        let mut settings = self.shared.settings.clone();
        if self.shared.hides_variable_reads {
            settings.note_read(workflow::Setting::WrittenVariables);
        }
        let state = instance.store.data_mut();
        state.sink.set_muted(moment.is_replay);
        state.workflow = Some(Box::new(WorkflowState {
            digest: self.digest,
            section: Section::Function,
            at: moment.at,
            started_at: moment.at,
            generator: Generator::new(seed),
            random_bytes,
            settings,
            error_details: workflow::ErrorDetails::default(),
            outcome_data: None,
            ledger: workflow::Ledger::default(),
            call: TaskCall::new(wit::Task::Start),
        }));
        Ok(instance)
    }

    /// Calls `handle` with the start message.
    pub(super) async fn call_function(&self, instance: &mut WorkflowInstance, input: &RunInput) -> Came {
        let WorkflowInstance { store, exports, .. } = instance;
        let parts = Parts::of(input, std::slice::from_ref(&input.event_type));
        let properties = properties(&parts);
        let called = async {
            let exports = match exports {
                Some(restored) => {
                    restore::restart(store).await?;
                    restored
                }
                None => exports.insert(self.instantiate(store).await?),
            };
            exports.call_handle(store, to_guest(input, &parts, &properties)).await
        };
        called.await.map_or_else(Came::Broke, Came::Answered)
    }

    /// Ends a function whose `handle` has ended without a response.
    pub(super) async fn fail_function(&self, mut instance: WorkflowInstance, came: Came) -> FunctionError {
        let is_healthy = matches!(came, Came::Answered(_));
        let state = instance.store.data_mut();
        state.sink.end();
        let is_raised = matches!(came, Came::Answered(Err(_))) && state.limiter.denied.is_none();
        let raised = is_raised.then(|| state.take_error_details());
        let end = match ends::name(came, state) {
            End::Done | End::Discard { .. } | End::Handoff { .. } => {
                End::failed(workflow::kind::INVALID, "a workflow's `handle` must return `done` or a failure")
            }
            failed => failed,
        };
        let log_tail = state.sink.take_tail(self.config());
        if is_healthy {
            self.restore_function(instance, PageFaults::Possible).await;
        }
        FunctionError { log_tail, raised, ..end.into() }
    }

    pub(super) async fn restore_function(&self, instance: WorkflowInstance, faults: PageFaults) {
        if let Some(exports) = instance.exports {
            let mut live = Live::new(instance.store, exports);
            live.runs = instance.runs;
            self.restore(live, faults).await;
        }
    }
}
