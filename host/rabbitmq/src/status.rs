//! The health of a source or publisher.

use std::{fmt::Display, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tracing::{info, warn};

const STARTING: &str = "connecting to RabbitMQ";

/// Logs only changes, so that a long outage does not fill the log.
#[derive(Clone)]
pub struct Status {
    name: Arc<str>,
    problem: Arc<Mutex<Option<String>>>,
    /// How long a source may receive nothing from a queue that has messages.
    pub stall_after: Duration,
}

impl Status {
    pub fn new(name: &str) -> Self {
        let stall_after = Duration::from_secs(60);
        Self { name: name.into(), problem: Arc::new(Mutex::new(Some(STARTING.to_owned()))), stall_after }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn problem(&self) -> Option<String> {
        self.problem.lock().clone()
    }

    pub(crate) fn set_healthy(&self) {
        if self.problem.lock().take().is_some_and(|previous| previous != STARTING) {
            info!("{} has recovered", self.name);
        }
    }

    pub(crate) fn set_problem(&self, problem: impl Display) {
        let problem = problem.to_string();
        if self.problem.lock().replace(problem.clone()).as_ref() != Some(&problem) {
            warn!("{}: {problem}", self.name);
        }
    }
}
