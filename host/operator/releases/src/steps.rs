//! What the background steps share: their interval, their errors, and their name in the audit log.

use std::{collections::BTreeMap, time::Duration};

use parking_lot::Mutex;
use sprag_api::{Caller, Result};

pub(crate) const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// The current error of each background step.
#[derive(Default)]
pub(crate) struct StepErrors(Mutex<BTreeMap<&'static str, sprag_api::Error>>);

impl StepErrors {
    /// Logs an error once, and keeps it for the health checks until the step succeeds.
    pub(crate) fn note(&self, step: &'static str, result: Result<()>) {
        let mut errors = self.0.lock();
        let Err(error) = result else {
            errors.remove(step);
            return;
        };
        if !errors.contains_key(step) {
            tracing::warn!(%error, "cannot {step}; retrying");
        }
        errors.insert(step, error);
    }

    pub(crate) fn describe(&self) -> Vec<String> {
        self.0.lock().iter().map(|(step, error)| format!("cannot {step}: {error}")).collect()
    }
}

/// The caller of an action that the host takes by itself.
pub(crate) fn automatic(reason: String) -> Caller {
    Caller { name: "sprag".to_owned(), reason: Some(reason), ..Caller::default() }
}
