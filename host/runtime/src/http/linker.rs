//! Connects the HTTP interfaces to a run's state.

use sprag_core::{outcome::kind, sql::StatementError};
use wasmtime::component::{HasSelf, Linker, Resource};
use wasmtime_wasi_http::{
    WasiHttpCtxView, WasiHttpView,
    p2::bindings::http::{outgoing_handler::Host as _, types},
};

use crate::{
    bindings::sprag::handler::http as wit, ends::Stop, input::PendingRequest, memo::Memo, run_state::RunState,
};

/// The hooks of `wasi:http` cannot trap, so its `handle` is wrapped.
pub(crate) fn add_to_linker(linker: &mut Linker<RunState>) -> wasmtime::Result<()> {
    type Arguments = (Resource<types::OutgoingRequest>, Option<Resource<types::RequestOptions>>);
    wit::add_to_linker::<_, HasSelf<_>>(linker, |state| state)?;
    wasmtime_wasi_http::p2::add_only_http_to_linker_async(linker)?;
    // Must be the version that `wasmtime-wasi-http` links.
    let mut instance = linker.allow_shadowing(true).instance("wasi:http/outgoing-handler@0.2.12")?;
    instance.func_wrap_async("handle", |mut store, (request, options): Arguments| {
        Box::new(async move {
            let method = method_name(&store.data_mut().http().table.get(&request)?.method).to_owned();
            store.data_mut().begin_request(&method).await?;
            match store.data_mut().http().handle(request, options) {
                Ok(response) => Ok((Ok(response),)),
                Err(error) => Ok((Err(error.downcast()?),)),
            }
        })
    })
}

impl RunState {
    /// Precedes each request. Traps if the run may not send it, so that the handler cannot catch the error.
    pub(super) async fn begin_request(&mut self, method: &str) -> wasmtime::Result<()> {
        self.require_step("send an HTTP request")?;
        self.begin_external_call()?;
        if !matches!(method, "GET" | "HEAD") {
            self.forbid_in_query("send an HTTP request other than GET or HEAD")?;
        }
        self.require_no_refusal()?;
        self.require_current_reads().await?;
        if self.work.sql.has_written && !matches!(method, "GET" | "HEAD" | "OPTIONS" | "TRACE") {
            self.check_request_after_write()?;
        }
        self.suspend_sql();
        Ok(())
    }

    /// A run that is going to be repeated must not act on what it has read.
    async fn require_current_reads(&mut self) -> wasmtime::Result<()> {
        let Some(is_repeatable) = self.memo().map(Memo::is_repeatable) else { return Ok(()) };
        let request = PendingRequest { input: &self.input, reads: &self.work.reads, is_repeatable };
        if self.faults.transaction.is_none()
            && !self.clock.stopwatch.scope(sprag_clock::queued(self.input.state.may_send_request(&request))).await
        {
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

    /// The write is not committed yet, so a repeated run can send the request again with other generated ids.
    fn check_request_after_write(&self) -> wasmtime::Result<()> {
        if self.shared.config.allow_requests_after_writes {
            return Ok(());
        }
        let handler = &self.shared.name;
        let event_type = &self.input.event_type;
        let text = format!(
            "{handler} sends an HTTP request after a SQL write when it handles {event_type}. The write commits only at \
             the end of the run, so a repeated run can send the request again with other ids. Send the request first, \
             use two steps of a workflow, or publish a message and send the request from its handler. If the request is \
             safe to repeat: [handler.{handler}] allow_requests_after_writes = true"
        );
        Err(Stop::Workflow(kind::REQUEST_AFTER_WRITE, format!("the request was not sent: {text}")).into())
    }
}

fn method_name(method: &types::Method) -> &str {
    use types::Method;
    match method {
        Method::Get => "GET",
        Method::Head => "HEAD",
        Method::Post => "POST",
        Method::Put => "PUT",
        Method::Delete => "DELETE",
        Method::Connect => "CONNECT",
        Method::Options => "OPTIONS",
        Method::Trace => "TRACE",
        Method::Patch => "PATCH",
        Method::Other(name) => name,
    }
}

impl WasiHttpView for RunState {
    fn http(&mut self) -> WasiHttpCtxView<'_> {
        let wasi = self.wasi.as_mut().expect("`wasi:http` requires the rest of WASI");
        let http = wasi.http.as_mut().expect("a component that imports `wasi:http` has this state");
        WasiHttpCtxView { hooks: &mut http.calls, table: &mut wasi.table, ctx: &mut http.ctx }
    }
}
