//! Tells whether an endpoint has finished with a message that was sent to its queue.

use sprag_core::{
    ids::{EntityName, EventType, MessageId, SequenceNumber, SessionId},
    outcome::Outcome,
    workflow::keys,
};
use sprag_transport::Part;

use crate::{config::EndpointConfig, workflows::WorkflowRecords};

const PAGE: usize = 100;

#[derive(Debug, thiserror::Error)]
pub enum WatchError {
    #[error(transparent)]
    Store(#[from] sprag_store::Error),
    #[error(transparent)]
    Transport(#[from] sprag_transport::Error),
}

/// Whether `entity` is the queue of the engine that `endpoint` reads. A message is in that queue as soon as it is sent,
/// so only there does its absence mean that the endpoint has finished with it.
pub fn is_own_queue(endpoint: &EndpointConfig, entity: &EntityName) -> bool {
    let resolved = endpoint.destinations.resolve(entity).ok().filter(|it| it.prefix.is_none());
    let queue = resolved.as_ref().map_or(entity, |it| &it.entity);
    let is_in_engine = endpoint.transport.call_support().is_some();
    is_in_engine && endpoint.source.as_str().eq_ignore_ascii_case(queue.as_str())
}

#[derive(Debug, Clone)]
pub struct MessageWatch {
    pub id: MessageId,
    session: SessionId,
    workflow: Option<EventType>,
    /// Where the message was last seen, so that a long queue is searched only once.
    position: SequenceNumber,
}

impl MessageWatch {
    /// With `workflow`, the message also counts as unfinished while its session runs a workflow of that type.
    pub fn new(id: MessageId, session: SessionId, workflow: Option<EventType>) -> Self {
        Self { id, session, workflow, position: SequenceNumber(0) }
    }

    /// Whether the message is queued, parked, running or handed off. It is not if its run has failed, or if it has
    /// expired or been erased.
    pub async fn is_unfinished(&mut self, endpoint: &EndpointConfig) -> Result<bool, WatchError> {
        if self.is_open(endpoint).await? {
            return Ok(true);
        }
        let Some(event_type) = &self.workflow else { return Ok(false) };
        let stored = WorkflowRecords(endpoint).read(keys::record(&self.session, &keys::slot(event_type))).await?;
        Ok(stored.workflow.is_some_and(|workflow| workflow.is_running()))
    }

    async fn is_open(&mut self, endpoint: &EndpointConfig) -> Result<bool, WatchError> {
        if self.outcome(endpoint).await?.is_some_and(|outcome| outcome.is_final() || outcome == Outcome::Failed) {
            return Ok(false);
        }
        // A message passes these places in this order, so it cannot slip between two of the reads.
        Ok(self.find(endpoint, Part::Active).await?
            || self.find(endpoint, Part::Parked).await?
            || self.outcome(endpoint).await? == Some(Outcome::Handoff))
    }

    async fn outcome(&self, endpoint: &EndpointConfig) -> Result<Option<Outcome>, WatchError> {
        let events = endpoint.store.find_events(self.id.as_str()).await?;
        Ok(events.into_iter().find(|event| event.endpoint == endpoint.name).map(|event| event.outcome.outcome))
    }

    async fn find(&mut self, endpoint: &EndpointConfig, part: Part) -> Result<bool, WatchError> {
        let mut from = self.position;
        loop {
            let is_known = from == self.position && from.0 > 0 && part == Part::Active;
            let max = if is_known { 1 } else { PAGE };
            let page = endpoint.transport.peek(&endpoint.source, part, Some(&self.session), from, max).await?;
            if let Some(found) = page.iter().find(|it| it.message.message_id.as_ref() == Some(&self.id)) {
                self.position = found.sequence;
                return Ok(true);
            }
            let Some(last) = page.iter().map(|it| it.sequence.0).max() else { return Ok(false) };
            from = SequenceNumber(last + 1);
        }
    }
}
