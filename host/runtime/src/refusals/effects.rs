//! Refuses the effects that a component or WASI cannot perform.

use sprag_core::outcome::{clip, kind};
use wasmtime::component::{Linker, Resource};
use wasmtime_wasi::p2::bindings::sockets::{
    ip_name_lookup::ResolveAddressStream,
    network::{ErrorCode, IpAddressFamily, Network},
    tcp::TcpSocket,
    udp::UdpSocket,
};

use super::{Refusal, StoppedAfterRefusal};
use crate::{initialization::EVENT_TYPE, run_state::RunState};

impl RunState {
    /// Records an effect that the component or WASI cannot perform.
    pub(crate) fn refuse_effect(&self, name: &str, text: &str) -> wasmtime::Result<()> {
        // Top-level code probes for features, and has no run to fail.
        if self.input.attempt > 0 || self.workflow.is_some() { self.add_refusal(name, text) } else { Ok(()) }
    }

    /// Like [`Self::refuse_effect`], but it also fails an initialisation, in which an interpreter reports no probes.
    pub(crate) fn report_refusal(&self, name: &str, text: &str) -> wasmtime::Result<()> {
        let is_initializing = self.input.event_type.as_str() == EVENT_TYPE;
        if is_initializing { self.add_refusal(name, text) } else { self.refuse_effect(name, text) }
    }

    fn add_refusal(&self, name: &str, text: &str) -> wasmtime::Result<()> {
        self.refusals.add(Refusal { kind: kind::REFUSED, name: clip(name), text: clip(text.trim_end_matches('.')) });
        // A workflow's function has no result that the refusal could replace.
        if self.function().is_some() { self.require_no_refusal() } else { Ok(()) }
    }

    /// Stops a run that is going to fail, so that it has no further effects.
    pub(crate) fn require_no_refusal(&self) -> wasmtime::Result<()> {
        if self.refusals.fails_run() { Err(StoppedAfterRefusal.into()) } else { Ok(()) }
    }
}

/// Some toolchains import sockets whether or not they use them, so they are linked, and each use is refused.
pub(crate) fn refuse_sockets(linker: &mut Linker<RunState>) -> wasmtime::Result<()> {
    type Refused<T> = wasmtime::Result<(Result<Resource<T>, ErrorCode>,)>;
    fn refuse<T>(state: &RunState) -> Refused<T> {
        let text = "a handler has no sockets; use the SDK's HTTP client, SQL, state or published messages";
        state.refuse_effect("socket", text)?;
        Ok((Err(ErrorCode::AccessDenied),))
    }
    // The versions must be those that `wasmtime-wasi` links.
    linker.allow_shadowing(true);
    linker
        .instance("wasi:sockets/tcp-create-socket@0.2.12")?
        .func_wrap("create-tcp-socket", |store, _: (IpAddressFamily,)| refuse::<TcpSocket>(store.data()))?;
    linker
        .instance("wasi:sockets/udp-create-socket@0.2.12")?
        .func_wrap("create-udp-socket", |store, _: (IpAddressFamily,)| refuse::<UdpSocket>(store.data()))?;
    linker
        .instance("wasi:sockets/ip-name-lookup@0.2.12")?
        .func_wrap("resolve-addresses", |store, _: (Resource<Network>, String)| {
            refuse::<ResolveAddressStream>(store.data())
        })?;
    Ok(())
}
