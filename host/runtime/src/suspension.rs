//! Host calls in which a guest waits for a response or a timer. Its run counts as waiting, and its memory is compacted.

use std::{pin::pin, sync::Arc, time::Duration};

use sprag_clock::queued;
use tokio::time::timeout;
use wasmtime::component::{Linker, Resource};
use wasmtime_wasi::{
    WasiView as _,
    p2::{
        DynInputStream, DynPollable,
        bindings::io::{poll, streams},
    },
};

use crate::{
    budget::BUDGET,
    input::RunSql,
    limiter::{PAGES_PER_MODIFIED, charge_guest},
    run_clock::RunClock,
    run_state::RunState,
    snapshot::memory::GuestMemory,
    waiting,
};

/// Compacting and expanding cost about as much as a short run, so only a long wait pays for them.
const LONG_WAIT: Duration = Duration::from_secs(1);
/// The same while memory is short.
const SHORT_WAIT: Duration = Duration::from_millis(50);

/// Must not outlive the host call that created it, because the guest cannot run while its memory is compacted.
pub(crate) struct Suspension {
    memory: Option<Arc<GuestMemory>>,
    clock: Arc<RunClock>,
    /// Of a step, which can wait for minutes, and must not keep other runs from SQL meanwhile.
    sql: Option<Arc<dyn RunSql>>,
}

impl Suspension {
    pub(crate) fn of(state: &RunState) -> Self {
        let memory = state.snapshot.as_ref().map(|snapshot| Arc::clone(&snapshot.memory));
        let sql = state.input.step().and_then(|_| state.input.sql.clone());
        Self { memory, clock: Arc::clone(&state.clock), sql }
    }

    pub(crate) async fn until<F: Future>(self, event: F) -> F::Output {
        let mut event = pin!(event);
        let event = pin!(async {
            if let Some(sql) = &self.sql {
                if let Ok(output) = timeout(SHORT_WAIT, &mut event).await {
                    return output;
                }
                sql.suspend();
            }
            event.await
        });
        let mut event = pin!(async {
            let output = waiting::outside(event).await;
            self.clock.stopwatch.scope(queued(waiting::resume())).await;
            output
        });
        let Some(memory) = self.memory else { return event.await };
        if let Ok(output) = timeout(SHORT_WAIT, &mut event).await {
            return output;
        }
        if !BUDGET.is_short()
            && let Ok(output) = timeout(LONG_WAIT - SHORT_WAIT, &mut event).await
        {
            return output;
        }
        #[expect(unsafe_code, reason = "replaces the contents of the guest's memory")]
        // SAFETY: the guest is suspended in this host call, whose arguments are copies.
        let compacted = unsafe { memory.compact(BUDGET.is_short()) };
        let Some(compacted) = compacted else { return event.await };
        let saved = (compacted.image_size() / PAGES_PER_MODIFIED).saturating_sub(compacted.size());
        let loan = self.clock.memory.lend(saved);
        let output = event.await;
        // The instance's own charge counts again from the end of the loan, so this one only takes its place in the queue.
        let room = charge_guest(&self.clock, None, saved).await;
        drop(loan);
        drop(room);
        output
    }
}

/// Wraps WASI's blocking calls. The versions must be those that `wasmtime-wasi` links.
pub(crate) fn add_to_linker(linker: &mut Linker<RunState>) -> wasmtime::Result<()> {
    let mut interface = linker.allow_shadowing(true).instance("wasi:io/poll@0.2.12")?;
    interface.func_wrap_async("poll", |mut store, (pollables,): (Vec<Resource<DynPollable>>,)| {
        Box::new(async move {
            let suspension = Suspension::of(store.data());
            Ok((suspension.until(poll::Host::poll(store.data_mut().ctx().table, pollables)).await?,))
        })
    })?;
    interface.func_wrap_async("[method]pollable.block", |mut store, (pollable,): (Resource<DynPollable>,)| {
        Box::new(async move {
            let suspension = Suspension::of(store.data());
            suspension.until(poll::HostPollable::block(store.data_mut().ctx().table, pollable)).await
        })
    })?;
    linker.instance("wasi:io/streams@0.2.12")?.func_wrap_async(
        "[method]input-stream.blocking-read",
        |mut store, (stream, length): (Resource<DynInputStream>, u64)| {
            Box::new(async move {
                let suspension = Suspension::of(store.data());
                let table = store.data_mut().ctx().table;
                match suspension.until(streams::HostInputStream::blocking_read(table, stream, length)).await {
                    Ok(bytes) => Ok((Ok(bytes),)),
                    Err(error) => Ok((Err(streams::Host::convert_stream_error(table, error)?),)),
                }
            })
        },
    )
}
