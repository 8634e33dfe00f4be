//! Collects what a finished run leaves behind.

use std::time::Duration;

use sprag_core::{
    ids::Digest,
    run::{End, UnitOfWork},
};

use crate::{
    ends::{self, Came},
    input::{Interruption, RunOutput},
    run_state::RunState,
};

impl RunState {
    pub(crate) fn finish_run(&mut self, came: Came, digest: Digest, took: Duration) -> RunOutput {
        let http_failure = self.end_http();
        if self.external && self.input.is_speculative() {
            return RunOutput::aborted(took);
        }
        let log_dropped = self.sink.end();
        if matches!(came, Came::TimedOut) {
            self.note_timeout();
        }
        let mut end = ends::name(came, self);
        if self.clock.memory.excuse(&end) {
            return RunOutput::without_memory(took, self.external);
        }
        let interruption = self.faults.store_failed().then_some(Interruption::Store);
        let needs_recording = self.needs_recording(&end);
        if needs_recording {
            self.recorder.reads(&mut self.work.seen);
        }
        let work = std::mem::take(&mut self.work);
        let mut unit = match &end {
            End::Done | End::Handoff { .. } => work.into_unit(),
            End::Discard { .. } => UnitOfWork::default(),
            _ => UnitOfWork { log_tail: self.sink.take_tail(&self.shared.config), ..UnitOfWork::default() },
        };
        if needs_recording {
            unit.recording = self.finish_recording(digest, &end, &unit);
        }
        // After the recording, which must hold the result that a replay reproduces.
        if let Some(failure) = http_failure {
            failure.explain(&mut end);
        }
        let external = self.external || !self.shared.config.folders.is_empty();
        RunOutput { unit, interruption, log_dropped, ..RunOutput::empty(end, took, external) }
    }
}
