//! Warns about steps that edition 2026 runs after a cancellation, although they are not marked as compensation.

use std::collections::HashSet;

use parking_lot::Mutex;
use sprag_core::{
    ids::{EndpointName, EventType},
    time::Timestamp,
    workflow::{StepTicket, Workflow},
};
use tracing::warn;

/// Names can contain ids. A full table starts again empty, so a warning can then repeat.
const MAX_NAMES: usize = 10_000;

/// The workflow types and step names that have been logged.
#[derive(Default)]
pub(super) struct LateSteps(Mutex<HashSet<(EventType, String)>>);

impl LateSteps {
    /// `workflow` still has the step open, whose try began at `began`.
    pub(super) fn note_try(&self, endpoint: &EndpointName, workflow: &Workflow, ticket: &StepTicket, began: Timestamp) {
        let is_late = workflow.cancellation.as_ref().is_some_and(|cancellation| cancellation.at <= began)
            && !workflow.has_scopes()
            && workflow.step(ticket.due.id).is_some_and(|step| step.is_cancellable);
        if is_late && self.insert((workflow.event_type.clone(), ticket.name.clone())) {
            warn!(
                %endpoint,
                session = %workflow.session,
                workflow = %workflow.event_type,
                operation = ticket.name,
                "a step has run after its workflow was cancelled, which edition 2027 prevents; if it compensates, mark \
                 it with `cancellable: false`"
            );
        }
    }

    fn insert(&self, name: (EventType, String)) -> bool {
        let mut logged = self.0.lock();
        if logged.len() >= MAX_NAMES && !logged.contains(&name) {
            logged.clear();
        }
        logged.insert(name)
    }
}
