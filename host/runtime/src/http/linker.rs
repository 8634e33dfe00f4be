//! Connects `wasi:http` to a run's state.

use wasmtime::component::{Linker, Resource};
use wasmtime_wasi_http::{
    WasiHttpCtxView, WasiHttpView,
    p2::bindings::http::{outgoing_handler::Host as _, types},
};

use super::Outbound;
use crate::{
    input::{RunInput, http_after_write_warning},
    log::Level,
    run_state::RunState,
};

/// Links `wasi:http`. Its hooks cannot trap, so `handle` is wrapped to abort speculative runs.
pub(crate) fn add_to_linker(linker: &mut Linker<RunState>) -> wasmtime::Result<()> {
    type Arguments = (Resource<types::OutgoingRequest>, Option<Resource<types::RequestOptions>>);
    wasmtime_wasi_http::p2::add_only_http_to_linker_async(linker)?;
    // Must be the version that `wasmtime-wasi-http` links.
    let mut instance = linker.allow_shadowing(true).instance("wasi:http/outgoing-handler@0.2.12")?;
    instance.func_wrap("handle", |mut store, (request, options): Arguments| {
        store.data().require_step("send an HTTP request")?;
        store.data_mut().begin_external_call()?;
        if !only_reads(&store.data_mut().http().table.get(&request)?.method) {
            store.data().forbid_in_query("send an HTTP request other than GET or HEAD")?;
        }
        store.data().warn_if_store_is_held();
        match store.data_mut().http().handle(request, options) {
            Ok(response) => Ok((Ok(response),)),
            Err(error) => Ok((Err(error.downcast()?),)),
        }
    })
}

impl RunState {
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
