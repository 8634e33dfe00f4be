//! The record of one execution, shared by the wrappers around claims and handlers.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use serde_json::Value;
use sprag_core::{
    ids::{EndpointName, EventId},
    run::Outgoing,
    time::Timestamp,
};
use tokio::sync::Notify;

use crate::{Warnings, http::FakeServer, postgres::Postgres, schedule::Schedule};

pub(crate) type EventKey = (EndpointName, EventId);

#[derive(Default)]
pub(crate) struct Journal {
    pub start: Timestamp,
    /// The current step, from 1.
    pub step: usize,
    pub http: FakeServer,
    pub runs: usize,
    pub commits: usize,
    /// Runs per event, without the one that crashed.
    pub attempts: BTreeMap<EventKey, u32>,
    /// The events of all runs and commits, in order.
    pub touched: Vec<EventKey>,
    pub events: BTreeMap<EventKey, Value>,
    pub published: Vec<Value>,
    /// Messages that reached the broker, with their step.
    pub sent: Vec<(usize, Outgoing)>,
    /// The SQL of the latest run.
    pub open_sql: Vec<String>,
    pub committed_sql: Vec<String>,
    /// The places at which another execution can crash.
    pub crash_points: Vec<(Schedule, String)>,
    pub trace: Vec<String>,
    pub warnings: Warnings,
}

impl Journal {
    pub(crate) fn note(&mut self, text: &str) {
        self.trace.push(format!("[{}] {text}", humantime::format_duration(sprag_clock::now().since(self.start))));
    }

    pub(crate) fn add_crash_point(&mut self, schedule: Schedule, when: &str) {
        self.crash_points.push((schedule, format!("a crash in step {}, {when}", self.step)));
    }
}

pub(crate) struct Probe {
    pub schedule: Schedule,
    pub journal: Mutex<Journal>,
    pub crashed: Notify,
    pub postgres: Option<Arc<Postgres>>,
}

impl Probe {
    /// Never returns: the simulator aborts the worker's tasks.
    pub(crate) async fn crash(&self) {
        self.journal.lock().note("the host crashes and restarts");
        self.crashed.notify_one();
        std::future::pending().await
    }
}
