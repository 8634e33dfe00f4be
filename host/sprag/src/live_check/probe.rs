//! The built-in handler of a live check.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_core::{
    ids::{Digest, EndpointName, EventType, HandlerName},
    run::End,
};
use sprag_macros::async_trait;
use sprag_runtime::{RunInput, RunOutput};
use sprag_worker::handlers::{Handler, Handlers, Resolved};
use tokio::sync::watch;

/// The event that fails until it is resubmitted.
pub(super) const FAILING: &str = "failing";
/// Its first run and one retry.
pub(super) const FAILED_ATTEMPTS: u32 = 2;

#[derive(Clone)]
pub(super) struct Probe {
    name: HandlerName,
    successes: Arc<Mutex<Vec<String>>>,
    changes: watch::Sender<u64>,
}

impl Probe {
    pub(super) fn new() -> Self {
        Self { name: "probe".into(), successes: Arc::default(), changes: watch::Sender::new(0) }
    }

    /// The event id of each successful run, in order.
    pub(super) fn successes(&self) -> Vec<String> {
        self.successes.lock().clone()
    }
}

#[async_trait]
impl Handler for Probe {
    fn name(&self) -> &HandlerName {
        &self.name
    }

    fn digest(&self) -> Digest {
        Digest::of(self.name.as_str().as_bytes())
    }

    async fn run(&self, input: RunInput) -> RunOutput {
        let end = if input.event_id.as_str() == FAILING && input.attempt <= FAILED_ATTEMPTS {
            End::failed("live-check", "this failure is part of the check")
        } else {
            self.successes.lock().push(input.event_id.to_string());
            End::Done
        };
        RunOutput::empty(end, Duration::ZERO, false)
    }
}

impl Handlers for Probe {
    fn resolve(&self, _: &EndpointName, _: &[EventType]) -> Resolved {
        Resolved::Handler(Arc::new(self.clone()))
    }

    fn is_ready(&self, _: &EndpointName) -> bool {
        true
    }

    fn changes(&self) -> watch::Receiver<u64> {
        self.changes.subscribe()
    }
}
