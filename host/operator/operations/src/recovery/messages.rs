//! Searches the queues and outboxes for a message that a workflow waits for.

use std::collections::HashSet;

use sprag_api::Result;
use sprag_core::{
    ids::{EntityName, MessageId, SequenceNumber, SessionId},
    workflow::control::{self, Control},
};
use sprag_store::{Store, query::Page};
use sprag_transport::{Error as TransportError, Part, Peeked, Place};

use super::engine::WorkflowEngine;

/// A session's parked messages are not in the order of their numbers. The engine also ends a page at a size limit.
const PARKED_PAGE_SIZE: usize = 100_000;
const PAGE_SIZE: usize = 1_000;

#[derive(PartialEq, Eq, Hash)]
pub(super) enum Awaited {
    Wake(MessageId),
    /// A call, its retry or its dead letter.
    Call(MessageId),
    /// The final answer to this call.
    Answer(MessageId),
}

impl Awaited {
    fn of(peeked: &Peeked) -> Option<Self> {
        match Control::of(&peeked.message)? {
            Control::Call(address) => Some(Self::Call(address.call())),
            _ if peeked.part == Part::DeadLetters => None,
            Control::Wake { .. } => peeked.message.message_id.clone().map(Self::Wake),
            Control::Answer { call, failure, .. } => {
                failure.is_none_or(|failure| failure.repairable.is_none()).then_some(Self::Answer(call))
            }
            _ => None,
        }
    }
}

pub(super) struct MessageSearch<'a> {
    engine: &'a WorkflowEngine,
    /// Everything that earlier searches have passed, so that a backlog is read once. Absence is never cached.
    seen: HashSet<Awaited>,
}

impl<'a> MessageSearch<'a> {
    pub(super) fn new(engine: &'a WorkflowEngine) -> Self {
        Self { engine, seen: HashSet::new() }
    }

    pub(super) async fn exists(
        &mut self,
        awaited: &Awaited,
        entities: &[EntityName],
        session: &SessionId,
    ) -> Result<bool> {
        let engine = self.engine;
        let mut places = Vec::new();
        for entity in entities {
            places.extend(engine.transport()?.places(entity));
        }
        places.retain(|place| place.part != Part::DeadLetters || matches!(awaited, Awaited::Call(_)));
        // Scheduled messages have no index by session, so they come last.
        places.sort_by_key(|place| place.part == Part::Scheduled);
        // Twice, because the message can move to a place that has just been read.
        for _ in 0..2 {
            for place in &places {
                if self.seen.contains(awaited) {
                    return Ok(true);
                }
                match self.read_place(place, session).await {
                    Err(sprag_api::Error::NotFound(_)) => {}
                    read => read?,
                }
            }
            self.read_outbox(&*engine.store).await?;
            for store in engine.directory.stores().iter() {
                self.read_outbox(&**store).await?;
            }
        }
        Ok(self.seen.contains(awaited))
    }

    /// A turn that has saved has no wake, but its own message at the head of the session.
    pub(super) async fn has_active(&self, source: &EntityName, session: &SessionId) -> Result<bool> {
        let head = self.engine.transport()?.peek(source, Part::Active, Some(session), SequenceNumber(0), 1).await?;
        Ok(!head.is_empty())
    }

    async fn read_place(&mut self, place: &Place, session: &SessionId) -> Result<()> {
        let transport = self.engine.transport()?;
        // Without an index by session, one read of the whole place serves all later searches.
        let is_indexed = place.part != Part::DeadLetters && transport.settings(&place.entity).await?.requires_session;
        let session = is_indexed.then_some(session);
        let size = if place.part == Part::Parked { PARKED_PAGE_SIZE } else { PAGE_SIZE };
        let mut from = Some(SequenceNumber(0));
        while let Some(start) = from {
            let page = transport.peek(&place.entity, place.part, session, start, size).await?;
            from = page.iter().map(|peeked| SequenceNumber(peeked.sequence.0.saturating_add(1))).max();
            self.seen.extend(page.iter().filter_map(Awaited::of));
        }
        Ok(())
    }

    /// The listing has only ids, so every answer counts as final until it has been sent.
    async fn read_outbox(&mut self, store: &dyn Store) -> Result<()> {
        let mut page = Page { after: None, limit: 1_000 };
        loop {
            let listing = store.outbox(&page).await?;
            for id in listing.items.into_iter().filter_map(|row| row.message_id) {
                if control::is_call_id(&id) {
                    self.seen.insert(Awaited::Call(id));
                } else if let Some(call) = sprag_core::workflow::answered_call(&id) {
                    self.seen.extend([Awaited::Answer(call), Awaited::Wake(id)]);
                }
            }
            page.after = listing.next;
            if page.after.is_none() {
                return Ok(());
            }
        }
    }

    /// An entity and those that it forwards to. Empty if it has been deleted.
    pub(super) async fn reachable_from(&self, entity: &EntityName) -> Result<Vec<EntityName>> {
        let mut entities = vec![entity.clone()];
        if let Some(support) = self.engine.transport()?.call_support() {
            match support.destinations(entity, None).await {
                Err(TransportError::NoSuchEntity(_)) => return Ok(Vec::new()),
                found => entities.extend(found?.into_iter().map(|destination| destination.entity)),
            }
        }
        entities.dedup();
        Ok(entities)
    }
}
