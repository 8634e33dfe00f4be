//! The worker's only handler, which passes every run on to the test's process.

use std::{sync::Arc, time::Duration};

use sprag_core::{
    ids::{Digest, EndpointName, EventType, HandlerName},
    run::{End, UnitOfWork},
    workflow::Definition,
};
use sprag_embedded::Engine;
use sprag_macros::async_trait;
use sprag_runtime::{RunInput, RunOutput, workflow::WorkflowFunction};
use sprag_worker::handlers::{Handler, Handlers, Resolved};
use tokio::sync::watch;

use super::{
    client::Client,
    effects,
    function::RelayedFunction,
    wire::{Declarations, Message, Task},
};
use crate::{Problem, handlers::HandlerSource};

#[derive(Clone)]
pub(super) struct Relay {
    client: Arc<Client>,
    name: HandlerName,
    event_types: Vec<EventType>,
    workflows: Vec<Definition>,
    /// The handler never changes.
    changes: watch::Sender<u64>,
}

impl Relay {
    pub(super) fn new(client: Arc<Client>, declared: &Declarations) -> Self {
        let mut event_types = declared.event_types.clone();
        let mut workflows = Vec::new();
        for (event_type, receives) in declared.workflows.iter().cloned() {
            event_types.extend(receives.iter().chain([&event_type]).cloned());
            workflows.push(Definition { event_type, receives });
        }
        event_types.sort();
        event_types.dedup();
        Self { client, name: "test".into(), event_types, workflows, changes: watch::Sender::default() }
    }
}

impl HandlerSource for Relay {
    fn restart(&self, engine: &Engine) -> Result<(), Problem> {
        *self.client.engine.lock() = Some(engine.clone());
        Ok(())
    }

    fn handlers(&self) -> Box<dyn Handlers> {
        Box::new(self.clone())
    }
}

impl Handlers for Relay {
    fn resolve(&self, _: &EndpointName, names: &[EventType]) -> Resolved {
        let is_claimed = self.event_types.iter().any(|name| name.as_str() == "*" || names.contains(name));
        if is_claimed { Resolved::Handler(Arc::new(self.clone())) } else { Resolved::Nobody }
    }

    fn is_ready(&self, _: &EndpointName) -> bool {
        true
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }

    fn event_types(&self, _: &EndpointName) -> Vec<EventType> {
        self.event_types.clone()
    }
}

#[async_trait]
impl Handler for Relay {
    fn name(&self) -> &HandlerName {
        &self.name
    }

    fn digest(&self) -> Digest {
        Digest::of(b"test")
    }

    fn workflows(&self) -> &[Definition] {
        &self.workflows
    }

    fn workflow_function(&self) -> Option<Box<dyn WorkflowFunction>> {
        Some(Box::new(RelayedFunction::new(Arc::clone(&self.client))))
    }

    async fn run(&self, input: RunInput) -> RunOutput {
        let message = Message::new(&input.message, input.event_type.clone());
        let task = Task::Handle { message, attempt: input.attempt, delivery_count: input.delivery_count };
        let reply = self.client.run_with_progress(task, sprag_clock::now(), &input.endpoint).await;
        let unit = if self.client.is_scenario {
            effects::repeat(reply.effects, &input).await
        } else {
            Ok(effects::take_reply(reply.effects, &input))
        };
        let (end, unit) = match (unit, End::from(reply.result)) {
            (Ok(unit), end @ (End::Done | End::Handoff { .. })) => (end, unit),
            (Err(end), _) | (Ok(_), end) => (end, UnitOfWork::default()),
        };
        RunOutput { unit, ..RunOutput::empty(end, Duration::ZERO, true) }
    }
}
