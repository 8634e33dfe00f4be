//! Recognises an expired message whose event has another message that can still decide it.

use sprag_core::{
    call::StoredCall,
    ids::SequenceNumber,
    machine::{Answer, Arrival},
    message::MessageType,
    outcome::Outcome,
};
use sprag_store::Error;
use sprag_transport::{Part, Peeked};

use crate::{config::EndpointConfig, resolver};

/// Covers a session's running batch.
const PAGE: usize = 100;

/// A message that has expired, and what is stored about its event.
pub(crate) struct Expired<'a> {
    pub(crate) config: &'a EndpointConfig,
    pub(crate) letter: &'a Arrival,
    pub(crate) answer: &'a Answer,
    pub(crate) call: Option<&'a StoredCall>,
    pub(crate) read: &'a (dyn Fn(&Peeked) -> Arrival + Sync),
}

impl Expired<'_> {
    pub(crate) async fn is_copy(&self) -> Result<bool, Error> {
        let Self { config, letter, answer, call, .. } = self;
        // A remote broker bills every peek.
        if config.transport.metered().is_some() || letter.kind != MessageType::Event || letter.message_id.is_none() {
            return Ok(false);
        }
        // A call's record already tells which message counts.
        let is_undecided = answer.outcome.is_none() && call.is_none_or(|call| call.record.is_none());
        if (is_undecided || answer.decision.is_some()) && self.has_message_in_front().await? {
            return Ok(true);
        }
        let is_deferred = answer.outcome.as_ref().is_some_and(|stored| stored.outcome == Outcome::Deferred);
        Ok(is_deferred && self.has_parked_message().await?)
    }

    /// Running messages are at the front of their session or queue.
    async fn has_message_in_front(&self) -> Result<bool, Error> {
        let EndpointConfig { engine, transport, source, concurrency, .. } = self.config;
        let has_sessions = engine.settings().await.map_err(unavailable)?.requires_session;
        let session = self.letter.session.as_ref().filter(|_| has_sessions);
        let count = if has_sessions { PAGE } else { PAGE.max(*concurrency) };
        let front = transport.peek(source, Part::Active, session, SequenceNumber(0), count).await;
        Ok(self.contains_event(&front.map_err(unavailable)?))
    }

    async fn has_parked_message(&self) -> Result<bool, Error> {
        // This spares a search for each message when the parked messages themselves expire.
        let event = resolver::find_event(self.config, &self.letter.event_id).await?;
        if event.is_none_or(|row| row.outcome.enqueued_at == self.letter.enqueued_at) {
            return Ok(false);
        }
        let EndpointConfig { transport, source, .. } = self.config;
        let mut from = SequenceNumber(0);
        loop {
            let page = transport.peek(source, Part::Parked, self.letter.session.as_ref(), from, PAGE).await;
            let page = page.map_err(unavailable)?;
            let Some(last) = page.iter().map(|peeked| peeked.sequence).max() else { return Ok(false) };
            if self.contains_event(&page) {
                return Ok(true);
            }
            from = SequenceNumber(last.0.saturating_add(1));
        }
    }

    fn contains_event(&self, messages: &[Peeked]) -> bool {
        let is_same = |it: Arrival| it.id_source() == self.letter.id_source() && it.session == self.letter.session;
        messages.iter().map(self.read).any(is_same)
    }
}

fn unavailable(error: sprag_transport::Error) -> Error {
    Error::Unavailable(error.to_string())
}
