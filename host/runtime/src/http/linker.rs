//! Connects the HTTP interfaces to a run's state.

use sprag_core::sql::StatementError;
use wasmtime::component::{HasSelf, Linker, Resource};
use wasmtime_wasi_http::{
    WasiHttpCtxView, WasiHttpView,
    p2::bindings::http::{outgoing_handler::Host as _, types},
};

use super::Outbound;
use crate::{
    bindings::sprag::handler::http as wit,
    input::{PendingRequest, RunInput, http_after_write_warning},
    log::Level,
    run_state::RunState,
};

/// The hooks of `wasi:http` cannot trap, so its `handle` is wrapped.
pub(crate) fn add_to_linker(linker: &mut Linker<RunState>) -> wasmtime::Result<()> {
    type Arguments = (Resource<types::OutgoingRequest>, Option<Resource<types::RequestOptions>>);
    wit::add_to_linker::<_, HasSelf<_>>(linker, |state| state)?;
    wasmtime_wasi_http::p2::add_only_http_to_linker_async(linker)?;
    // Must be the version that `wasmtime-wasi-http` links.
    let mut instance = linker.allow_shadowing(true).instance("wasi:http/outgoing-handler@0.2.12")?;
    instance.func_wrap("handle", |mut store, (request, options): Arguments| {
        let only_reads = only_reads(&store.data_mut().http().table.get(&request)?.method);
        store.data_mut().begin_request(only_reads)?;
        match store.data_mut().http().handle(request, options) {
            Ok(response) => Ok((Ok(response),)),
            Err(error) => Ok((Err(error.downcast()?),)),
        }
    })
}

impl RunState {
    /// Precedes each request. Traps if the run may not send it, so that the handler cannot catch the error.
    pub(super) fn begin_request(&mut self, only_reads: bool) -> wasmtime::Result<()> {
        self.require_step("send an HTTP request")?;
        self.begin_external_call()?;
        if !only_reads {
            self.forbid_in_query("send an HTTP request other than GET or HEAD")?;
        }
        self.require_no_refusal()?;
        self.require_current_reads()?;
        self.warn_if_store_is_held();
        self.suspend_sql();
        Ok(())
    }

    /// A run that is going to be repeated must not act on what it has read.
    fn require_current_reads(&mut self) -> wasmtime::Result<()> {
        let Some(memo) = self.memo() else { return Ok(()) };
        let is_repeatable = memo.is_repeatable();
        let request = PendingRequest { input: &self.input, reads: &self.work.reads, is_repeatable };
        if self.faults.transaction.is_none() && !self.input.state.may_send_request(&request) {
            self.faults.transaction = Some(StatementError::Conflict);
        }
        wasmtime::ensure!(self.faults.transaction != Some(StatementError::Conflict), "the run has to be repeated");
        Ok(())
    }

    pub(super) fn suspend_sql(&self) {
        if let Some(sql) = &self.input.sql {
            sql.suspend();
        }
    }

    /// Warns once per event type, until the handler is reloaded.
    fn warn_if_store_is_held(&self) {
        let RunInput { sql: Some(sql), event_type, .. } = &*self.input else { return };
        let is_first = |http: &Outbound| http.warned_types.lock().insert(event_type.clone());
        if sql.note_http_request() && self.shared.http.as_ref().is_some_and(is_first) {
            self.sink.line(Level::Warn, &http_after_write_warning(&self.shared.name, event_type));
        }
    }
}

/// The Rust SDK passes every method by its name.
fn only_reads(method: &types::Method) -> bool {
    use types::Method::{Get, Head, Other};
    matches!(method, Get | Head) || matches!(method, Other(name) if name == "GET" || name == "HEAD")
}

impl WasiHttpView for RunState {
    fn http(&mut self) -> WasiHttpCtxView<'_> {
        let wasi = self.wasi.as_mut().expect("`wasi:http` requires the rest of WASI");
        let http = wasi.http.as_mut().expect("a component that imports `wasi:http` has this state");
        WasiHttpCtxView { hooks: &mut http.calls, table: &mut wasi.table, ctx: &mut http.ctx }
    }
}
