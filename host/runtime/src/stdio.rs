//! Remembers which of an instance's streams are standard error, so that a copy of the instance can get the same ones.

use wasmtime::{Result, component::Resource};
use wasmtime_wasi::{
    WasiView as _,
    cli::WasiCliView as _,
    clocks::WasiClocksView as _,
    p2::{
        DynInputStream, DynOutputStream, DynPollable,
        bindings::{
            cli::{stderr, stdin, stdout},
            clocks::monotonic_clock,
        },
    },
};

use crate::run_state::RunState;

/// A [stateless](crate::snapshot::resources::is_stateless) resource of a workflow's function.
#[derive(Clone, Copy)]
pub(crate) enum StatelessResource {
    Stdin,
    Stdout,
    Stderr,
    /// The function can neither send a request nor wait on a clock, so all of its pollables are ready.
    ReadyPollable,
}

impl RunState {
    /// The resource at this index must be stateless.
    pub(crate) fn describe_resource(&mut self, index: u32) -> Result<StatelessResource> {
        let is_stderr = self.wasi.as_ref().is_some_and(|wasi| wasi.stderr_streams.contains(&index));
        let resource = self.ctx().table.get_any_mut(index)?;
        Ok(if resource.is::<DynPollable>() {
            StatelessResource::ReadyPollable
        } else if resource.is::<DynInputStream>() {
            StatelessResource::Stdin
        } else if is_stderr {
            StatelessResource::Stderr
        } else {
            StatelessResource::Stdout
        })
    }

    /// Returns its index in the table.
    pub(crate) fn create_resource(&mut self, resource: StatelessResource) -> Result<u32> {
        Ok(match resource {
            StatelessResource::Stdin => stdin::Host::get_stdin(&mut self.cli())?.rep(),
            StatelessResource::Stdout => stdout::Host::get_stdout(self)?.rep(),
            StatelessResource::Stderr => stderr::Host::get_stderr(self)?.rep(),
            StatelessResource::ReadyPollable => monotonic_clock::Host::subscribe_duration(&mut self.clocks(), 0)?.rep(),
        })
    }
}

impl stdout::Host for RunState {
    fn get_stdout(&mut self) -> Result<Resource<DynOutputStream>> {
        let stream = self.cli().get_stdout()?;
        if let Some(wasi) = &mut self.wasi {
            wasi.stderr_streams.remove(&stream.rep());
        }
        Ok(stream)
    }
}

impl stderr::Host for RunState {
    fn get_stderr(&mut self) -> Result<Resource<DynOutputStream>> {
        let stream = self.cli().get_stderr()?;
        if let Some(wasi) = &mut self.wasi {
            wasi.stderr_streams.insert(stream.rep());
        }
        Ok(stream)
    }
}
