//! Decides whether a step's try has finished it.

use sprag_core::{
    outcome::{Failure, kind},
    run::{End, UnitOfWork},
    sql::StatementError,
    workflow::{Document, ErrorDetails, Problem},
};

use super::{function::StepResult, section::FinishedTry};
use crate::{
    config::size,
    ends::{self, Came},
    run_state::{RunState, Work},
};

impl RunState {
    pub(crate) fn take_error_details(&mut self) -> ErrorDetails {
        self.workflow.as_mut().map(|workflow| std::mem::take(&mut workflow.error_details)).unwrap_or_default()
    }

    /// Ends a step. `value` is what it returned, if `came` is a success.
    pub(crate) fn finish_step(&mut self, came: Came, value: Option<Document>) -> FinishedTry {
        let http_failure = self.end_http();
        self.progress = None;
        let is_local = !self.external;
        self.sink.end();
        if matches!(came, Came::TimedOut) {
            self.note_timeout();
        }
        let is_decided = matches!(came, Came::Answered(_)) || self.refusals.fails_run();
        let is_deliberate = is_decided && self.faults.transaction.is_none();
        let mut end = ends::name(came, self);
        if self.clock.memory.excuse(&end) {
            self.work = Work::default();
            return FinishedTry { result: StepResult::LackedMemory, recording: None, is_local };
        }
        if let Some(failure) = http_failure {
            failure.explain(&mut end);
        }
        let is_recorded = self.input.environment.is_none() && self.needs_recording(&end);
        if is_recorded {
            self.recorder.reads(&mut self.work.seen);
        }
        let unit = std::mem::take(&mut self.work).into_unit();
        let digest = self.workflow.as_ref().map(|workflow| workflow.digest).filter(|_| is_recorded);
        let uncommitted = UnitOfWork::default();
        let effects = if end == End::Done { &unit } else { &uncommitted };
        let recording = digest.and_then(|digest| self.finish_recording(digest, &end, effects));
        let store_failed = self.faults.store_failed();
        let limit = self.shared.config.limits.body;
        let length = value.as_ref().map_or(0, |value| value.body.0.len());
        let data = self.take_error_details().data;
        let result = match end {
            End::Transient { text, .. }
                if store_failed || self.faults.transaction == Some(StatementError::Conflict) =>
            {
                StepResult::Interrupted { text, store_failed }
            }
            End::Transient { text, retry_after } => StepResult::Error { text, retry_after },
            End::Failed { failure, .. } if is_deliberate || kind::is_refusal(&failure.kind) => {
                StepResult::Failed(Problem { data, ..failure.into() })
            }
            End::Failed { failure, retry_after } => {
                StepResult::Error { text: format!("{}: {}", failure.kind, failure.text), retry_after }
            }
            End::DeadLetter { reason, text } => StepResult::Failed(Problem { kind: reason, text, data }),
            _ if length > limit => {
                let text = format!("its result has {}; the limit is {} (limits.body)", size(length), size(limit));
                StepResult::Failed(Failure::new(kind::OUTPUT_LIMIT, text).into())
            }
            End::Done | End::Discard { .. } | End::Handoff { .. } => StepResult::Returned { value, unit },
        };
        FinishedTry { result, recording, is_local }
    }
}
