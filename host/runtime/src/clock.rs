//! The WASI clocks. They belong to the run, so a reused instance records and replays like a new one.

use std::time::Duration;

use sprag_core::time::{Skew, Timestamp};
use wasmtime::{Result, component::Resource};
use wasmtime_wasi::{
    clocks::WasiClocksView as _,
    p2::{
        DynPollable,
        bindings::clocks::{
            monotonic_clock,
            wall_clock::{self, Datetime},
        },
    },
};

use crate::run_state::RunState;

/// The time since 1970 on a clock with this skew.
pub(crate) fn system_time(skew: Skew) -> Duration {
    let (local, shift) = (sprag_clock::since_epoch(), skew.0.unsigned_abs());
    if skew.0 < 0 { local.saturating_sub(Duration::from_millis(shift)) } else { local + Duration::from_millis(shift) }
}

impl RunState {
    /// The wall time as the handler sees it.
    pub(crate) fn now(&mut self) -> Timestamp {
        Timestamp(0).after(self.read_wall_clock())
    }

    fn read_wall_clock(&mut self) -> Duration {
        if let Some(function) = self.function() {
            return function.at.since(Timestamp(0));
        }
        let supplied = self.input.environment.as_ref().map(|environment| environment.now());
        let now = supplied.unwrap_or_else(|| system_time(self.input.clock_skew));
        let now = self.memo().map_or(now, |memo| memo.wall_clock(now));
        self.recorder.wall_clock(now);
        now
    }
}

impl wall_clock::Host for RunState {
    fn now(&mut self) -> Result<Datetime> {
        let now = self.read_wall_clock();
        Ok(Datetime { seconds: now.as_secs(), nanoseconds: now.subsec_nanos() })
    }

    fn resolution(&mut self) -> Result<Datetime> {
        wall_clock::Host::resolution(&mut self.clocks())
    }
}

impl monotonic_clock::Host for RunState {
    fn now(&mut self) -> Result<u64> {
        if let Some(workflow) = &self.workflow {
            return Ok(workflow.monotonic());
        }
        let real = monotonic_clock::Host::now(&mut self.clocks())?;
        if let Some(supplied) = self.input.environment.as_ref().and_then(|environment| environment.monotonic()) {
            self.monotonic_offset = supplied.wrapping_sub(real).cast_signed();
        }
        let now = real.saturating_add_signed(self.monotonic_offset);
        self.recorder.monotonic_clock(now);
        Ok(now)
    }

    fn resolution(&mut self) -> Result<u64> {
        monotonic_clock::Host::resolution(&mut self.clocks())
    }

    fn subscribe_instant(&mut self, when: u64) -> Result<Resource<DynPollable>> {
        if let Some(workflow) = &self.workflow {
            return monotonic_clock::Host::subscribe_duration(self, when.saturating_sub(workflow.monotonic()));
        }
        let real = when.saturating_sub_signed(self.monotonic_offset);
        self.clocks().subscribe_instant(real)
    }

    fn subscribe_duration(&mut self, duration: u64) -> Result<Resource<DynPollable>> {
        if duration > 0 {
            self.refuse_in_function("wait on a clock", "use the workflow's `sleep`")?;
        }
        self.clocks().subscribe_duration(duration)
    }
}
