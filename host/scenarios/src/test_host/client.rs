//! One `TestHost` in the test's process, as the relay sees it.

use std::sync::Arc;

use parking_lot::Mutex;
use sprag_core::{
    ids::{EndpointName, EventId, EventType, SessionId},
    time::Timestamp,
    workflow::{Workflow, keys, kind},
};
use sprag_embedded::{Engine, EntitySpec};
use sprag_runtime::RunInput;
use sprag_store::prelude::*;

use super::{
    pipe::Pipe,
    wire::{Options, Output, Progress, Reply, Run, RunResult, Task},
};
use crate::Problem;

/// The name of a host's endpoint and queue, as in [`CONFIG`](super::CONFIG).
pub(super) const ENDPOINT: &str = "sprag-test-host";

pub(super) struct Client {
    pub pipe: Arc<Pipe>,
    /// A scenario has real destinations, and repeats the client's effects on the engine.
    pub is_scenario: bool,
    pub options: Mutex<Options>,
    /// `None` while the host is closed.
    pub engine: Mutex<Option<Engine>>,
    /// The workflows that have started, by their numbers.
    pub starts: Mutex<Vec<Start>>,
}

#[derive(Clone, PartialEq)]
pub(super) struct Start {
    session: SessionId,
    event_type: EventType,
    event_id: EventId,
}

impl Client {
    pub(super) fn new(pipe: Arc<Pipe>) -> Self {
        Self { pipe, is_scenario: false, options: Mutex::default(), engine: Mutex::default(), starts: Mutex::default() }
    }

    pub(super) fn for_scenario(pipe: Arc<Pipe>, body_limit: usize) -> Self {
        let options = Mutex::new(Options { body_limit, ..Options::default() });
        Self { is_scenario: true, options, ..Self::new(pipe) }
    }

    pub(super) fn run(&self, run: &Run) -> Reply {
        let reply = self.pipe.exchange(&Output::Run(run));
        reply.unwrap_or_else(|| unavailable("the pipe to the test's process has failed".to_owned()))
    }

    /// Runs a step or a plain handler, which can read the progress of workflows.
    pub(super) async fn run_with_progress(&self, task: Task, at: Timestamp, endpoint: &EndpointName) -> Reply {
        let workflows = match self.read_workflows(endpoint).await {
            Ok(workflows) => self.describe(&workflows),
            Err(problem) => return unavailable(problem.text),
        };
        self.pipe.set_live_instance(None);
        self.run(&Run { task, at: at.0, is_replay: false, workflows })
    }

    pub(super) fn engine(&self) -> Result<Engine, Problem> {
        self.engine.lock().clone().ok_or_else(|| Problem::error("the test host is closed"))
    }

    pub(super) async fn read_workflows(&self, endpoint: &EndpointName) -> Result<Vec<Workflow>, Problem> {
        let entries = self.engine()?.state_scan(endpoint, keys::RECORDS, None, u32::MAX).await;
        let entries = entries.map_err(Problem::error)?;
        entries.iter().map(|(_, entry)| Workflow::decode(&entry.value).map_err(Problem::error)).collect()
    }

    pub(super) fn describe(&self, workflows: &[Workflow]) -> Vec<Progress> {
        let describe = |it: &Workflow| Progress::new(it, self.find_workflow(&it.session, &it.event_type)?);
        workflows.iter().filter_map(describe).collect()
    }

    /// Gives a number to the workflow that this message has started, unless it has one.
    pub(super) fn note_start(&self, input: &RunInput) {
        let Some(session) = input.session.clone() else { return };
        let start = Start { session, event_type: input.event_type.clone(), event_id: input.event_id.clone() };
        let mut starts = self.starts.lock();
        if !starts.contains(&start) {
            starts.push(start);
        }
    }

    /// The number of the session's latest workflow of this type.
    pub(super) fn find_workflow(&self, session: &SessionId, event_type: &EventType) -> Option<usize> {
        self.starts.lock().iter().rposition(|start| start.session == *session && start.event_type == *event_type)
    }

    /// Creates the queue that a call goes to, if the test allows that destination. Otherwise the worker refuses the call.
    pub(super) async fn create_destination(&self, entity: &str) -> Result<(), Problem> {
        let Options { endpoint, destinations, .. } = self.options.lock().clone();
        let topic = entity.split_once('/').map_or(entity, |(topic, _)| topic);
        let is_allowed = destinations.is_none_or(|names| names.iter().any(|name| name == entity || name == topic));
        let spec =
            EntitySpec { forward_to: (entity == endpoint).then(|| ENDPOINT.into()), ..EntitySpec::queue(entity) };
        let engine = self.engine()?;
        if self.is_scenario || !is_allowed || spec.validate().is_err() || engine.entity(&spec.name).is_ok() {
            return Ok(());
        }
        engine.declare(vec![spec]).await.map_err(Problem::error)
    }
}

fn unavailable(text: String) -> Reply {
    let result = RunResult::Failed { kind: kind::UNAVAILABLE.to_owned(), text, retry_after: None };
    Reply { result, ..Reply::default() }
}
