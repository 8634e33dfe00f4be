//! Translates between a run and the documents of `docs/reference/service-protocol.md`. It does no I/O.
//!
//! [`event`] writes the message for a job. [`result`] makes the calls that a component would have made, so both kinds
//! of handler have the same rules and limits.

mod event;
mod result;

use std::{sync::Arc, time::Duration};

use bytes::Bytes;
use sprag_core::{
    ids::{Digest, EventType, HandlerName, MessageId},
    outcome::{clip, kind},
    run::End,
};

use self::result::{Answer, ServiceResult, failed};
use crate::{
    config::{HandlerConfig, Limits},
    ends::Came,
    input::{RunInput, RunOutput},
    log::Sink,
    recording::Redactor,
    refusals::Refusals,
    run_clock::RunClock,
    run_state::RunState,
    shared::Shared,
};

/// Why a worker's result is not the job's own answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The job did not succeed after its deadline had cancelled it.
    Timeout,
    /// It failed after `once` had committed.
    AfterCommit,
    /// The worker could not send what it returned.
    Refused,
}

/// A handler whose code runs in the application's own process.
pub struct Service {
    pub(crate) shared: Arc<Shared>,
    digest: Digest,
}

/// The error for a feature that only a component has, such as "be replayed".
pub fn needs_component(name: &HandlerName, feature: &str) -> String {
    format!("{name} is a service handler, and only a component can {feature}")
}

impl Service {
    pub fn new(config: HandlerConfig) -> Self {
        let shared = Shared {
            name: config.name(),
            imports_wasi: false,
            http: None,
            redactor: Redactor::for_handler(&config),
            mask: None,
            settings: config.settings(),
            is_initialized: false,
            requires_utc: false,
            hides_variable_reads: false,
            imports_hash_seed: false,
            python_runtime: None,
            source_lines: None,
            config,
        };
        // No host knows the application's version.
        let digest = Digest::of(format!("service {}", shared.name).as_bytes());
        Self { shared: Arc::new(shared), digest }
    }

    pub fn name(&self) -> &HandlerName {
        &self.shared.name
    }

    pub fn digest(&self) -> Digest {
        self.digest
    }

    pub fn limits(&self) -> &Limits {
        &self.shared.config.limits
    }

    /// A result has room for its messages in JSON's encodings, and for a stack trace.
    pub fn max_result_bytes(&self) -> usize {
        self.limits().outgoing_bytes.saturating_mul(3).saturating_add(1 << 20)
    }

    pub fn max_messages(&self) -> usize {
        self.limits().outgoing as usize
    }

    /// The CloudEvent of a run. Its type is the first of the message's names that is among `types`.
    pub fn event(input: &RunInput, types: &[EventType], work_key: &MessageId, work_digest: &str) -> Bytes {
        event::encode(input, types, work_key.as_str(), work_digest).into()
    }

    /// Turns the JSON of a job's result into the output of its run.
    pub fn apply(&self, input: RunInput, result: impl AsRef<[u8]>, cause: Option<Cause>, took: Duration) -> RunOutput {
        self.apply_bytes(input, result.as_ref(), cause, took)
    }

    fn apply_bytes(&self, input: RunInput, result: &[u8], cause: Option<Cause>, took: Duration) -> RunOutput {
        let result = match ServiceResult::parse(result) {
            Ok(result) => result,
            Err(failure) => return self.conclude(input, took, |_| Err(failure)),
        };
        if cause == Some(Cause::Timeout) && !result.is_success() {
            let text = self.describe_timeout(&format!("the job reported: {}", result.text()));
            return self.conclude(input, took, |state| {
                result.record_stack(state);
                Err(failed(kind::TIMEOUT, text))
            });
        }
        if result.is_wait() {
            return RunOutput::waiting(result.text(), took);
        }
        let is_own_failure = cause.is_none() && result.is_failure();
        let output = self.conclude(input, took, |state| result.apply(state));
        RunOutput { is_in_doubt: output.is_in_doubt && !is_own_failure, ..output }
    }

    /// The output of a job whose worker has lost its lease after the deadline.
    pub fn timed_out(&self, took: Duration) -> RunOutput {
        in_doubt(End::failed(kind::TIMEOUT, self.describe_timeout("its worker has ended or is unreachable")), took)
    }

    /// The output of a job that has been interrupted too often.
    pub fn crashed(took: Duration) -> RunOutput {
        let text = "its worker ended or lost its lease during three runs, the last time while the job ran alone";
        in_doubt(End::failed(kind::WORKER_ENDED, text), took)
    }

    fn describe_timeout(&self, details: &str) -> String {
        clip(&format!("the job did not succeed within {:?} (limits.time); {details}", self.limits().time))
    }

    /// `answer` makes the host calls of the run.
    fn conclude(&self, input: RunInput, took: Duration, answer: impl FnOnce(&mut RunState) -> Answer) -> RunOutput {
        let (input, limits) = (Arc::new(input), self.limits());
        let sink = Sink::new(self.name().clone(), None, Arc::clone(&input), limits.log);
        let refusals = Refusals::new(Arc::clone(&self.shared), Arc::clone(&sink));
        let mut state =
            RunState::new(Arc::clone(&self.shared), input, RunClock::start(limits.time), None, sink, refusals);
        state.external = true;
        let answer = answer(&mut state);
        let output = state.finish_run(Came::Answered(answer), self.digest, took);
        let has_succeeded = matches!(output.end, End::Done | End::Handoff { .. } | End::Discard { .. });
        RunOutput { is_in_doubt: !has_succeeded, ..output }
    }
}

fn in_doubt(end: End, took: Duration) -> RunOutput {
    RunOutput { is_in_doubt: true, ..RunOutput::empty(end, took, true) }
}
