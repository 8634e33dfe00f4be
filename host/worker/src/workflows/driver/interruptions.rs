//! Watches the session's queue for messages that must not wait for a long step or a long unwinding.

use std::{future::pending, time::Duration};

use sprag_core::{
    format,
    message::Message,
    workflow::{CANCEL_TYPE, CancelRequest, Workflow},
};
use sprag_runtime::RunInput;
use tokio::time::{Instant, sleep_until};
use tracing::debug;

use crate::workflows::{
    inputs,
    queued_input::{QueuePosition, read_messages, wait_for_messages},
    services::WorkflowServices,
    tries::{ClaimTries, woken_record},
};

/// A shorter step never reads the queue.
const DELAY: Duration = Duration::from_secs(1);
/// How often the session's other workflows are checked for work. It needs no I/O.
const SIBLING_CHECK: Duration = Duration::from_millis(100);

pub(crate) struct QueueWatch<'a> {
    services: &'a WorkflowServices,
    workflow: &'a Workflow,
    delivery: &'a RunInput,
    not_before: Instant,
    position: QueuePosition,
    siblings: Option<&'a ClaimTries>,
    /// The records of the session's other workflows whose wakes are queued.
    woken: Vec<String>,
    has_plain_message: bool,
    /// Set while a plain handler could change what a step has read.
    pub(super) skips_plain_messages: bool,
}

impl<'a> QueueWatch<'a> {
    pub(crate) fn new(services: &'a WorkflowServices, workflow: &'a Workflow, delivery: &'a RunInput) -> Self {
        Self {
            services,
            workflow,
            delivery,
            not_before: Instant::now() + DELAY,
            position: QueuePosition::default(),
            siblings: None,
            woken: Vec::new(),
            has_plain_message: false,
            skips_plain_messages: false,
        }
    }

    /// Ignores the wakes of these workflows for as long as they would only wait too.
    pub(super) fn beside(self, siblings: &'a ClaimTries) -> Self {
        // A signal takes several turns of each workflow, so the delays would add up.
        let not_before = if siblings.is_pending() { Instant::now() } else { self.not_before };
        Self { siblings: Some(siblings), not_before, ..self }
    }

    /// Returns at a forced cancellation of the workflow, or with `takes_any` at any message.
    pub(crate) async fn wait(&mut self, takes_any: bool) {
        if self.delivery.environment.is_some() {
            return pending().await;
        }
        let config = &self.services.config;
        while !self.has_plain_message || self.skips_plain_messages {
            sleep_until(self.not_before).await;
            let sibling_has_work = async {
                let is_quiet =
                    |key: &String| self.siblings.is_some_and(|it| it.is_quiet(key, self.services.now(self.delivery)));
                while self.woken.iter().all(is_quiet) {
                    sprag_clock::next_tick(SIBLING_CHECK).await;
                }
            };
            let page = tokio::select! {
                biased;
                () = sibling_has_work, if !self.woken.is_empty() => return,
                page = Box::pin(wait_for_messages(config, &self.workflow.session, &mut self.position)) => page,
            };
            match page {
                Ok(messages) => {
                    let ends_wait = |message| {
                        if takes_any {
                            self.note(&message)
                        } else {
                            is_forced_cancellation(self.services, self.workflow, message)
                        }
                    };
                    if messages.into_iter().any(ends_wait) {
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

    /// Returns whether the message ends the wait in any case.
    fn note(&mut self, message: &Message) -> bool {
        if let Some(key) = woken_record(message) {
            self.woken.push(key);
            return false;
        }
        let mut names = format::decode(message, &self.services.config.formats).event_types.to_vec();
        names.push(message.event_type());
        let is_input = message.is_for_workflow()
            || names.iter().any(|name| name.as_str() == CANCEL_TYPE)
            || self.workflow.signal_in(&names).is_some();
        self.has_plain_message |= !is_input;
        is_input
    }
}

/// Reads the rest of the session's queue.
pub(super) async fn find_forced_cancellation(
    services: &WorkflowServices,
    workflow: &Workflow,
    position: &mut QueuePosition,
) -> bool {
    loop {
        match read_messages(&services.config, &workflow.session, position).await {
            Ok(page) if page.is_empty() => return false,
            Ok(page) => {
                if page.into_iter().any(|message| is_forced_cancellation(services, workflow, message)) {
                    return true;
                }
            }
            // The turn's commit reports an outage.
            Err(error) => {
                debug!(endpoint = %services.config.name, %error, "cannot read the queue of a workflow's session");
                return false;
            }
        }
    }
}

fn is_forced_cancellation(services: &WorkflowServices, workflow: &Workflow, message: Message) -> bool {
    let decoded = format::decode(&message, &services.config.formats);
    if decoded.event_types.first().is_none_or(|event_type| event_type.as_str() != CANCEL_TYPE) {
        return false;
    }
    let input = RunInput { message: message.into(), decoded: decoded.into(), ..RunInput::default() };
    let request = CancelRequest::read(&input.message, &inputs::payload(&input).body.0);
    request.is_ok_and(|request| request.force && request.selects(workflow))
}
