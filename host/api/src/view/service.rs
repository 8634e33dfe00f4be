//! Service handlers and their workers.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use sprag_core::ids::{EventType, HandlerName};

use crate::time::Time;

/// A handler that runs in an application, whose processes connect as workers.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Service {
    /// The workers that hold a lease, on all hosts. Null if the store cannot be read.
    pub workers: Option<Vec<Worker>>,
    /// Why the service does not take messages, or how many of its jobs have stalled.
    pub problem: Option<String>,
}

/// A process of a service's application.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Worker {
    pub handler: HandlerName,
    /// Random, and new each time that the application starts.
    pub id: String,
    /// Chosen by the application. The libraries default to its machine's name and its process id.
    pub name: Option<String>,
    /// The Sprag host to which it has last connected, as `MACHINE/PROCESS`.
    pub host: String,
    pub state: WorkerState,
    pub types: Vec<EventType>,
    /// The most jobs that it runs at once.
    pub concurrency: u32,
    /// The jobs that it runs now.
    pub jobs: u32,
    /// Those of its jobs that continue after their time limit.
    pub stalls: u32,
    pub connected_at: Time,
    /// When it last renewed its lease.
    pub seen_at: Time,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "kebab-case")]
pub enum WorkerState {
    Connected,
    /// It finishes its jobs, and takes no others.
    Stopping,
    /// It keeps its jobs until it reconnects, or its lease expires.
    Disconnected,
}

impl WorkerState {
    pub fn name(self) -> &'static str {
        match self {
            Self::Connected => "connected",
            Self::Stopping => "stopping",
            Self::Disconnected => "disconnected",
        }
    }
}
