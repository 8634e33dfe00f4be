//! What the host holds for one instance while it runs: its limits, the run's input and what the run has asked for so far.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use sprag_core::{
    run::{Outgoing, StateRead, StateWrite, UnitOfWork, Version},
    sql::StatementError,
    workflow::Definition,
};
use tokio::sync::OwnedSemaphorePermit;
use wasmtime::{
    ResourceLimiterAsync,
    component::{Instance, ResourceTable, TypedFunc},
};
use wasmtime_wasi::{WasiCtx, WasiCtxView, WasiView};

use crate::{
    compute::state::ComputeState,
    gauge::{INSTANCES, Usage},
    http::Http,
    input::{ProgressReporter, RunInput},
    limiter::{Limiter, charge_guest},
    log::Sink,
    marks::{Marks, StagedWrite},
    memo::Memo,
    random::Generator,
    recording::recorder::Recorder,
    refusals::Refusals,
    run_clock::RunClock,
    shared::Shared,
    snapshot::{
        handles::{HandleList, HandleRange},
        memory::GuestMemory,
    },
    sql_address::SqlAddress,
    workflow::section::WorkflowState,
};

/// Resources (streams, descriptors, pollables) one instance may hold at a time. Host memory that linear memory does not see (A67).
pub(crate) const MAX_HANDLES: usize = 10_000;

/// The initial memory that an interpreter may have in addition to `limits.memory`.
pub(crate) const MAX_SNAPSHOT: usize = 1 << 30;

pub(crate) struct RunState {
    pub(crate) shared: Arc<Shared>,
    pub(crate) limiter: Limiter,
    pub(crate) input: Arc<RunInput>,
    pub(crate) sink: Arc<Sink>,
    pub(crate) clock: Arc<RunClock>,
    pub(crate) faults: Faults,
    pub(crate) refusals: Arc<Refusals>,
    pub(crate) work: Work,
    pub(crate) compute: ComputeState,
    /// The run has attempted an HTTP request or an SQL statement.
    pub(crate) external: bool,
    pub(crate) recorder: Recorder,
    /// Seeded when the run first draws a random number.
    pub(crate) generator: Option<Generator>,
    /// Nanoseconds by which the environment has moved the monotonic clock.
    pub(crate) monotonic_offset: i64,
    /// Only where the component imports WASI: it costs.
    pub(crate) wasi: Option<Box<Wasi>>,
    pub(crate) snapshot: Option<SnapshotInstance>,
    /// Set while the instance runs a workflow.
    pub(crate) workflow: Option<Box<WorkflowState>>,
    /// Set during a step's try.
    pub(crate) progress: Option<ProgressReporter>,
    /// The workflows that `describe` has declared.
    pub(crate) definitions: Vec<Definition>,
    pub(crate) pool_slot: Option<OwnedSemaphorePermit>,
    _usage: Usage,
}

pub(crate) struct Wasi {
    pub(crate) ctx: WasiCtx,
    pub(crate) table: ResourceTable,
    /// Only where the component imports `http` or `wasi:http`.
    pub(crate) http: Option<Http>,
    /// The resources of a workflow's function, which outlast a step that drops their handles.
    pub(crate) pinned: Vec<u32>,
    /// The table has replaced one with a step's resources, whose aborted tasks may still be running.
    pub(crate) had_resources: bool,
    /// The indices at which the last standard stream was standard error.
    pub(crate) stderr_streams: BTreeSet<u32>,
}

/// The parts of an instance that a restore needs. It lives in the instance's store.
pub(crate) struct SnapshotInstance {
    pub(crate) instance: Instance,
    pub(crate) memory: Arc<GuestMemory>,
    pub(crate) reset: TypedFunc<(HandleRange,), (HandleRange,)>,
    pub(crate) start: Option<TypedFunc<(), ()>>,
    /// Looked up for the instance's first checkpoint.
    pub(crate) globals: Option<GlobalsFunctions>,
}

#[derive(Clone, Copy)]
pub(crate) struct GlobalsFunctions {
    pub(crate) save: TypedFunc<(), ()>,
    pub(crate) load: TypedFunc<(HandleRange,), (HandleList,)>,
}

/// What went wrong in a host call. It decides the run's end whatever the guest makes of it.
#[derive(Debug, Default)]
pub(crate) struct Faults {
    /// A store could not answer (P6).
    pub(crate) store: Option<String>,
    /// Its transaction is over: nothing that it did can be committed.
    pub(crate) transaction: Option<StatementError>,
    /// Past a limit of what a run may leave behind.
    pub(crate) output: Option<String>,
    /// Sent to where it may not, or came through too many handlers.
    pub(crate) refused: Option<String>,
    /// A statement has failed in a driver's transaction, and its `ROLLBACK TO` has not followed yet.
    pub(crate) awaits_rollback: bool,
}

impl Faults {
    /// Why the run ends as transient is the store.
    pub(crate) fn store_failed(&self) -> bool {
        self.store.is_some() || matches!(self.transaction, Some(StatementError::Unavailable(_)))
    }
}

/// What a run or a step has done with SQL so far.
#[derive(Debug, Default)]
pub(crate) struct SqlProgress {
    /// A rollback does not reset it, because the handler may have kept the ids that the write generated.
    pub(crate) has_written: bool,
    /// The addresses that stand for [unresolved](crate::SqlAddresses::unresolved) ones.
    pub(crate) assumed_addresses: Vec<SqlAddress>,
    pub(crate) server: Option<crate::bindings::sprag::handler::sql::Server>,
    /// The number of savepoints that the host keeps for a driver.
    pub(crate) depth: u32,
}

/// What the run has asked for so far.
#[derive(Debug, Default)]
pub(crate) struct Work {
    pub(crate) outgoing: Vec<Outgoing>,
    /// Ids are numbered over all tries, so that they do not depend on what the host refused.
    pub(crate) ordinal: u32,
    /// Of outgoing messages and state writes together.
    pub(crate) bytes: usize,
    /// The run's own writes, which it sees.
    pub(crate) writes: BTreeMap<String, Option<Bytes>>,
    /// The time to live of the writes that have one.
    pub(crate) ttls: HashMap<String, Duration>,
    pub(crate) reads: Vec<StateRead>,
    /// Keys read once are the same for the whole run.
    pub(crate) seen: HashMap<String, (Option<Bytes>, Version)>,
    /// Bytes of state held for the run.
    pub(crate) held: usize,
    pub(crate) marks: Marks,
    pub(crate) sql: SqlProgress,
}

impl Work {
    /// `None` forgets the run's write of the key.
    pub(crate) fn set_write(&mut self, key: String, write: Option<StagedWrite>) {
        match write.as_ref().and_then(|write| write.ttl) {
            Some(ttl) => self.ttls.insert(key.clone(), ttl),
            None => self.ttls.remove(&key),
        };
        match write {
            Some(write) => self.writes.insert(key, write.value),
            None => self.writes.remove(&key),
        };
    }

    pub(crate) fn into_unit(self) -> UnitOfWork {
        UnitOfWork {
            outgoing: self.outgoing,
            writes: self
                .writes
                .into_iter()
                .map(|(key, value)| StateWrite { ttl: self.ttls.get(&key).copied(), key, value })
                .collect(),
            reads: self.reads,
            transaction: None,
            log_tail: None,
            recording: None,
            workflow: None,
        }
    }
}

impl RunState {
    pub(crate) fn new(
        shared: Arc<Shared>,
        input: Arc<RunInput>,
        clock: Arc<RunClock>,
        wasi: Option<Box<Wasi>>,
        sink: Arc<Sink>,
        refusals: Arc<Refusals>,
    ) -> Self {
        let limiter = Limiter::new(&shared.config.limits);
        Self {
            external: false,
            recorder: Recorder::new(&shared.config.limits, &input),
            generator: None,
            monotonic_offset: 0,
            shared,
            limiter,
            input,
            sink,
            clock,
            faults: Faults::default(),
            refusals,
            work: Work::default(),
            compute: ComputeState::default(),
            wasi,
            snapshot: None,
            workflow: None,
            progress: None,
            definitions: Vec::new(),
            pool_slot: None,
            _usage: INSTANCES.add(1),
        }
    }

    /// Makes an instance that has run before ready for its next run.
    pub(crate) fn begin(&mut self, input: Arc<RunInput>, clock: Arc<RunClock>) {
        self.sink.begin(input.clone(), self.shared.config.limits.log);
        self.limiter.denied = None;
        self.limiter.denied_at = None;
        self.external = false;
        self.recorder = Recorder::new(&self.shared.config.limits, &input);
        self.generator = None;
        self.monotonic_offset = 0;
        self.input = input;
        self.clock = clock;
        self.faults = Faults::default();
        self.refusals.clear();
        self.work = Work::default();
        self.compute = ComputeState::default();
        self.workflow = None;
        self.progress = None;
    }

    pub(crate) fn is_pinned(&self, resource: u32) -> bool {
        self.wasi.as_ref().is_some_and(|wasi| wasi.pinned.contains(&resource))
    }

    /// An outage must not look like a slow handler, which would fail its event and block its session.
    pub(crate) fn note_timeout(&mut self) {
        if self.clock.is_store_at_fault() {
            self.faults.store.get_or_insert_with(|| "the store did not respond within limits.time".to_owned());
        }
    }

    /// Precedes each external call. Traps a speculative run, so that the handler cannot catch the abort.
    pub(crate) fn begin_external_call(&mut self) -> wasmtime::Result<()> {
        self.external = true;
        self.clock.memory.note_effects();
        wasmtime::ensure!(!self.input.is_speculative(), "a speculative run cannot make external calls");
        Ok(())
    }

    /// Requests can leave from now on, until [`Self::end_http`].
    pub(crate) fn begin_http(&mut self) {
        if let Some(http) = self.wasi.as_mut().and_then(|wasi| wasi.http.as_mut()) {
            http.begin(&self.input, &self.clock);
        }
    }

    /// `None` outside a run that can send requests.
    pub(crate) fn memo(&self) -> Option<&Memo> {
        self.wasi.as_ref()?.http.as_ref()?.memo()
    }

    pub(crate) fn end_http(&mut self) -> Option<crate::http::FailureCause> {
        if let Some(memo) = self.memo() {
            memo.end_run(self.faults.transaction == Some(StatementError::Conflict));
        }
        self.wasi.as_mut()?.http.as_mut()?.end()
    }
}

impl WasiView for RunState {
    fn ctx(&mut self) -> WasiCtxView<'_> {
        let wasi =
            self.wasi.as_mut().expect("WASI is linked only for components that import it, and those get a context");
        WasiCtxView { ctx: &mut wasi.ctx, table: &mut wasi.table }
    }
}

#[async_trait::async_trait]
impl ResourceLimiterAsync for RunState {
    async fn memory_growing(&mut self, current: usize, desired: usize, _: Option<usize>) -> wasmtime::Result<bool> {
        let growth = desired.saturating_sub(current);
        let Some(bytes) = self.limiter.check_growth(growth) else { return Ok(false) };
        let charge = charge_guest(&self.clock, self.input.sql.as_deref(), bytes).await;
        self.limiter.grow(growth, charge);
        Ok(true)
    }

    fn memory_grow_failed(&mut self, error: wasmtime::Error) -> wasmtime::Result<()> {
        self.limiter.denied = Some(format!("cannot allocate memory: {error}"));
        Ok(())
    }

    async fn table_growing(&mut self, current: usize, desired: usize, _: Option<usize>) -> wasmtime::Result<bool> {
        Ok(self.limiter.grow_tables(desired.saturating_sub(current)))
    }

    fn table_grow_failed(&mut self, error: wasmtime::Error) -> wasmtime::Result<()> {
        self.limiter.denied = Some(format!("cannot allocate table elements: {error}"));
        Ok(())
    }
}
