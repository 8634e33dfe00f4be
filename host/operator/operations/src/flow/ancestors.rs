//! Follows an event's causes up to the root of its flow.

use sprag_api::Result;
use sprag_core::{ids::MessageId, seal::Seal};
use sprag_endpoints::events::has_unlisted;

use super::{FlowBuilder, TrackedEvent};

/// A recurring timer makes a chain without end.
const MAX_ANCESTORS: usize = 100;

impl FlowBuilder<'_> {
    /// The event's ancestors, starting with the root, and then the event.
    pub(super) async fn ancestors(&mut self, event: TrackedEvent) -> Result<Vec<TrackedEvent>> {
        let mut path = vec![event];
        while let Some(child) = path.last()
            && let Some(cause) = child.cause()
        {
            if path.len() > MAX_ANCESTORS {
                self.note(format!(
                    "The flow starts {MAX_ANCESTORS} steps before the event. Open the flow of its first event to go \
                     further back."
                ));
                break;
            }
            let mut candidates = self.find(cause.as_str()).await?;
            let is_known = !candidates.is_empty();
            // Leaving out the path ends a cycle of reused ids.
            candidates.retain(|candidate| path.iter().all(|known| known.key() != candidate.key()));
            let is_ambiguous = candidates.len() > 1;
            if let Some(parent) = choose_sender(self.seal, candidates, child, cause) {
                path.push(parent);
                continue;
            }
            if self.only.is_none() && (is_ambiguous || !is_known) {
                let why = if is_known { "has several events" } else { "was purged or handled by another system" };
                self.note(format!("The flow starts earlier, with message {:?}, which {why}.", cause.as_str()));
            }
            break;
        }
        path.reverse();
        Ok(path)
    }
}

/// Which of the cause's events sent the child's message. A message to a topic has an event at each subscription.
fn choose_sender(
    seal: &Seal,
    mut candidates: Vec<TrackedEvent>,
    child: &TrackedEvent,
    cause: &MessageId,
) -> Option<TrackedEvent> {
    let lists =
        |event: &TrackedEvent| event.listed().filter_map(|(_, it)| it.message_id.as_ref()).any(|id| child.has_id(id));
    if let Some(index) = candidates.iter().position(|event| lists(event) || has_generated(seal, event, child)) {
        return Some(candidates.swap_remove(index));
    }
    if child.has_id(cause) {
        return None;
    }
    if candidates.iter().any(|event| event.unlisted() > 0) {
        candidates.retain(|event| event.unlisted() > 0);
    }
    candidates.pop().filter(|_| candidates.is_empty())
}

/// Whether the child has the default id of a message that the event's history counts but does not list.
fn has_generated(seal: &Seal, event: &TrackedEvent, child: &TrackedEvent) -> bool {
    event.history.iter().any(|line| has_unlisted(seal, &event.row, line, |id| child.has_id(id)))
}
