//! Remembers which steps have had outside effects on this host, to predict which are worth trying ahead of a commit.
//!
//! A wrong prediction is safe, but ends the instance, so the workflow's next turn has to replay its journal.

use std::{
    collections::HashMap,
    hash::{DefaultHasher, Hash as _, Hasher as _},
};

use parking_lot::Mutex;
use sprag_core::ids::{Digest, EventType};

/// Names can contain ids. A full table starts again empty.
const MAX_NAMES: usize = 10_000;

/// The steps of one workflow type and version whose names differ only in digits, as those of a loop do.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct StepName(u64);

impl StepName {
    pub(super) fn new(version: Digest, workflow: &EventType, name: &str) -> Self {
        let mut hasher = DefaultHasher::new();
        version.0.hash(&mut hasher);
        workflow.as_str().hash(&mut hasher);
        for byte in name.bytes().filter(|byte| !byte.is_ascii_digit()) {
            hasher.write_u8(byte);
        }
        Self(hasher.finish())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum TryKind {
    /// It could have shared a commit.
    Local,
    /// It would have delayed the commit of earlier steps. That may have been the host's fault, so it is not permanent.
    Slow,
    /// It needs the earlier steps to have committed. No later try with its name runs ahead.
    Outside,
}

#[derive(Default)]
pub(super) struct StepKinds(Mutex<HashMap<StepName, TryKind>>);

impl StepKinds {
    /// False for a name that has not been tried.
    pub(super) fn is_local(&self, name: StepName) -> bool {
        self.0.lock().get(&name) == Some(&TryKind::Local)
    }

    pub(super) fn record_try(&self, name: StepName, kind: TryKind) {
        let mut kinds = self.0.lock();
        if kinds.len() >= MAX_NAMES && !kinds.contains_key(&name) {
            kinds.clear();
        }
        let known = kinds.entry(name).or_insert(kind);
        if *known != TryKind::Outside {
            *known = kind;
        }
    }
}
