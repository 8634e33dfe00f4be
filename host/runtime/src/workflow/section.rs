//! What an instance holds while it runs a workflow.

use std::{sync::Arc, time::Instant};

use bytes::Bytes;
use sprag_core::{
    ids::Digest,
    time::Timestamp,
    workflow::{Command, Document, ErrorDetails, OperationId, Preview, Resolution},
};
use tokio::sync::mpsc;

use super::function::{Moment, Signal, StepResult};
use crate::{bindings::sprag::handler::workflow as wit, input::RunInput, random::Generator, run_clock::RunClock};

/// A request for this many random bytes may seed or fill a generator in the guest's memory.
const BULK_BYTES: usize = 32;

pub(crate) enum Directive {
    Resume { moment: Moment, id: OperationId, resolution: Resolution<Signal> },
    RunStep { input: Arc<RunInput>, now: Timestamp, id: OperationId, key: String },
    Stop,
}

pub(crate) enum Yielded {
    Commands(Vec<Command>),
    Step(Box<FinishedTry>),
}

pub(crate) struct FinishedTry {
    pub(crate) result: StepResult,
    pub(crate) recording: Option<Bytes>,
    /// It has attempted neither HTTP nor SQL.
    pub(crate) is_local: bool,
}

pub(crate) struct Report {
    pub(crate) yielded: Yielded,
    /// The size of the instance's memory, unless it is too close to its limit to be kept.
    pub(crate) keepable_size: Option<usize>,
    pub(crate) reports_attention: bool,
    /// A generator in the guest's memory may have a state that a replay would not reach.
    pub(crate) has_drawn_bulk: bool,
    pub(crate) has_drawn_hash_seed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Section {
    Function,
    Step {
        began: Instant,
    },
    /// The guest has been told to return.
    Stopping,
}

pub(crate) struct WorkflowState {
    /// Of the component, for recordings.
    pub(crate) digest: Digest,
    pub(crate) section: Section,
    /// The time at which the section began, which is constant for the function.
    pub(crate) at: Timestamp,
    pub(crate) started_at: Timestamp,
    /// Serves the function. Each step has the run's own generator.
    pub(crate) generator: Generator,
    pub(crate) has_drawn_bulk: bool,
    pub(crate) has_drawn_hash_seed: bool,
    pub(crate) has_fixed_hash_key: bool,
    pub(crate) is_rust: bool,
    /// The secure 64-bit numbers that the present section has drawn.
    pub(crate) drawn_words: usize,
    /// The function uses `report`.
    pub(crate) reports_attention: bool,
    /// What the guest has said about the error that ends the present section.
    pub(crate) error_details: ErrorDetails,
    /// The data of the failed outcome that began the present section.
    pub(crate) outcome_data: Option<String>,
    pub(crate) preview: Option<Preview>,
    pub(crate) protocol: Protocol,
}

/// How the guest gets its instructions, which its edition decides.
pub(crate) enum Protocol {
    Suspended(Channels),
    Tasks(Box<TaskCall>),
}

/// Connect a suspended call of `handle` with the code that polls it.
pub(crate) struct Channels {
    pub(crate) reports: mpsc::UnboundedSender<Report>,
    pub(crate) directives: mpsc::UnboundedReceiver<(Directive, Arc<RunClock>)>,
}

/// The input and the output of the current call of `handle`.
#[derive(Default)]
pub(crate) struct TaskCall {
    pub(crate) task: Option<wit::Task>,
    pub(crate) commands: Option<Vec<Command>>,
    pub(crate) has_step_result: bool,
    pub(crate) step_result: Option<Document>,
}

impl WorkflowState {
    pub(crate) fn is_in_step(&self) -> bool {
        matches!(self.section, Section::Step { .. })
    }

    /// Nanoseconds since the workflow's start. They advance in real time only within a step.
    pub(crate) fn monotonic(&self) -> u64 {
        let mut time = self.at.since(self.started_at);
        if let Section::Step { began } = self.section {
            time += sprag_clock::real::instant().saturating_duration_since(began);
        }
        u64::try_from(time.as_nanos()).unwrap_or(u64::MAX)
    }

    pub(crate) fn note_random(&mut self, bytes: usize) {
        self.has_drawn_bulk |= bytes >= BULK_BYTES;
    }

    /// Rust keeps this seed and increments it for each hash map, so it is a generator too, unless the key is fixed.
    pub(crate) fn note_hash_seed(&mut self) {
        self.has_drawn_hash_seed = true;
        self.has_drawn_bulk |= !self.has_fixed_hash_key;
    }

    /// Rust's `getrandom` fills a seed one word at a time. `Math.random()` also draws a word, but keeps no state.
    pub(crate) fn note_random_word(&mut self) {
        if !self.is_rust {
            return;
        }
        self.drawn_words += 1;
        self.note_random(self.drawn_words * size_of::<u64>());
    }
}
