//! The record of one execution, shared by the wrappers around claims and handlers.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use serde_json::Value;
use sprag_core::{
    ids::{EndpointName, EventId},
    message::Message,
    run::{End, Outgoing},
    time::Timestamp,
};
use tokio::sync::Notify;

use crate::{
    effects, file::Fault, http::FakeServer, postgres::Postgres, schedule::Schedule, serials::Serials,
    services::FakeServices,
};

/// Probable mistakes in a handler that do not fail a test.
pub type Warnings = BTreeSet<String>;

pub(crate) type EventKey = (EndpointName, EventId);

/// A handler's run or a workflow's turn.
pub(crate) struct EndedRun {
    pub message: Arc<Message>,
    pub event_id: EventId,
    pub attempt: u32,
    pub end: End,
}

#[derive(Default)]
pub(crate) struct Journal {
    pub start: Timestamp,
    /// The current step, from 1.
    pub step: usize,
    pub http: FakeServer,
    pub services: FakeServices,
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
    /// The committed timers and messages of workflows.
    pub direct_messages: Vec<Outgoing>,
    pub ended_runs: Vec<EndedRun>,
    /// The SQL of the latest run.
    pub open_sql: Vec<sprag_core::sql::Statement>,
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

    /// Every schedule that this baseline execution offers, with its description.
    pub(crate) fn schedules(&self, faults: &[Fault]) -> Vec<(Schedule, String)> {
        let mut schedules = Vec::new();
        if faults.contains(&Fault::Duplicates) {
            for (step, sent) in &self.sent {
                let description = format!("a duplicate of {} after step {step}", effects::label(sent));
                schedules.push((Schedule::Duplicate { step: *step, messages: vec![sent.clone()] }, description));
            }
            if self.step > 1 {
                // In the original order, later duplicates would repair what earlier ones overwrite.
                let messages = self.sent.iter().rev().map(|(_, sent)| sent.clone()).collect();
                let description = "duplicates of all messages after the last step, newest first".to_owned();
                schedules.push((Schedule::Duplicate { step: self.step, messages }, description));
            }
        }
        if faults.contains(&Fault::Crashes) {
            schedules.extend(self.crash_points.iter().cloned());
        }
        schedules
    }
}

pub(crate) struct Probe {
    pub schedule: Schedule,
    pub journal: Mutex<Journal>,
    pub crashed: Notify,
    pub postgres: Option<Arc<Postgres>>,
    /// `None` if no crash is simulated.
    pub serials: Option<Serials>,
}

impl Probe {
    /// Never returns: the simulator aborts the worker's tasks.
    pub(crate) async fn crash(&self) {
        self.journal.lock().note("the host crashes and restarts");
        self.crashed.notify_one();
        std::future::pending().await
    }
}
