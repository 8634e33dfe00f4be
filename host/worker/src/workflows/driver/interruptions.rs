//! Watches the session's queue for messages that must not wait for a long step.

use std::{future::pending, time::Duration};

use sprag_core::{
    format,
    message::Message,
    workflow::{CANCEL_TYPE, CancelRequest, Workflow},
};
use sprag_runtime::RunInput;
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use crate::{
    queued_input::{QueuePosition, wait_for_messages},
    workflows::{inputs, services::WorkflowServices},
};

/// A shorter step never reads the queue.
const DELAY: Duration = Duration::from_secs(1);

pub(crate) struct QueueWatch<'a> {
    services: &'a WorkflowServices,
    workflow: &'a Workflow,
    delivery: &'a RunInput,
    not_before: Instant,
    position: QueuePosition,
}

impl<'a> QueueWatch<'a> {
    pub(crate) fn new(services: &'a WorkflowServices, workflow: &'a Workflow, delivery: &'a RunInput) -> Self {
        Self { services, workflow, delivery, not_before: Instant::now() + DELAY, position: QueuePosition::default() }
    }

    /// Returns at a forced cancellation of the workflow, or with `takes_any` at any message.
    pub(crate) async fn wait(&mut self, takes_any: bool) {
        if self.delivery.environment.is_some() {
            return pending().await;
        }
        let config = &self.services.config;
        loop {
            sleep_until(self.not_before).await;
            match Box::pin(wait_for_messages(config, &self.workflow.session, &mut self.position)).await {
                Ok(messages) => {
                    if messages.into_iter().any(|message| takes_any || self.is_forced_cancellation(message)) {
                        return;
                    }
                }
                // An outage must not end the try. The turn's commit reports it.
                Err(error) => {
                    debug!(endpoint = %config.name, %error, "cannot read the queue of a session whose step is running");
                    self.not_before = Instant::now() + DELAY;
                }
            }
        }
    }

    fn is_forced_cancellation(&self, message: Message) -> bool {
        let decoded = format::decode(&message, &self.services.config.formats);
        if decoded.event_types.first().is_none_or(|event_type| event_type.as_str() != CANCEL_TYPE) {
            return false;
        }
        let input = RunInput { message: message.into(), decoded: decoded.into(), ..RunInput::default() };
        let request = CancelRequest::read(&input.message, &inputs::payload(&input).body.0);
        request.is_ok_and(|request| request.force && request.selects(self.workflow))
    }
}
