//! The health of a connector or a publisher.

use std::{fmt::Display, mem, sync::Arc};

use parking_lot::Mutex;
use tracing::{info, warn};

/// Clones share one state. Only changes are logged, so that a long outage does not fill the log.
#[derive(Clone)]
pub struct ConnectorStatus {
    name: Arc<str>,
    broker: &'static str,
    health: Arc<Mutex<ConnectorHealth>>,
}

enum ConnectorHealth {
    Starting,
    Healthy,
    Problem(String),
}

impl ConnectorStatus {
    /// `name` identifies the health check. Until the first report, its problem is "connecting to `broker`".
    pub fn new(name: &str, broker: &'static str) -> Self {
        Self { name: name.into(), broker, health: Arc::new(Mutex::new(ConnectorHealth::Starting)) }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn problem(&self) -> Option<String> {
        match &*self.health.lock() {
            ConnectorHealth::Starting => Some(format!("connecting to {}", self.broker)),
            ConnectorHealth::Healthy => None,
            ConnectorHealth::Problem(problem) => Some(problem.clone()),
        }
    }

    pub fn set_healthy(&self) {
        let previous = self.replace(ConnectorHealth::Healthy);
        if matches!(previous, ConnectorHealth::Problem(_)) {
            info!("{} has recovered", self.name);
        }
    }

    pub fn set_problem(&self, problem: impl Display) {
        let problem = problem.to_string();
        let previous = self.replace(ConnectorHealth::Problem(problem.clone()));
        if !matches!(previous, ConnectorHealth::Problem(previous) if previous == problem) {
            warn!("{}: {problem}", self.name);
        }
    }

    fn replace(&self, health: ConnectorHealth) -> ConnectorHealth {
        mem::replace(&mut *self.health.lock(), health)
    }
}
