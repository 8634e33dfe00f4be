//! Checks a session's state against its parked messages, because any receiver can overwrite that state (P42).

use std::time::Duration;

use sprag_core::{
    effect::OutcomeWrite,
    format::nimbus,
    ids::{EventId, SequenceNumber, SessionId},
    machine::{self, ParkedCopies, StateEvidence},
    message::Message,
    outcome::Outcome,
    session_state::{Block, SessionState},
};
use sprag_engine::{Claim, Error, Parked};
use sprag_store::query::{EventFilter, EventRow, Listing, Page};
use sprag_transport::Part;
use tracing::warn;

use crate::{deferral::parking_hints::DeferredEvents, endpoint::Endpoint};

/// How long a receive must stay empty before expected parked messages are taken to be missing.
pub(crate) const EMPTY_WAIT: Duration = Duration::from_secs(5);
/// Messages per peek, and events per query. Their bodies are held in memory.
const PAGE_SIZE: u32 = 100;

pub(crate) struct Recount<'a> {
    pub(crate) endpoint: &'a Endpoint,
    pub(crate) claim: &'a dyn Claim,
    pub(crate) session: &'a SessionId,
}

impl Recount<'_> {
    /// All failed and handed-off events of the session, and a page of its deferred ones.
    pub(crate) async fn unresolved_events(
        &self,
        state: &SessionState,
        is_foreign: bool,
    ) -> Result<Vec<OutcomeWrite>, Error> {
        let config = &self.endpoint.config;
        // The PostgreSQL engine has no other receivers.
        if config.engine.is_shared() && config.transport.metered().is_none() && !is_foreign {
            return Ok(Vec::new());
        }
        if !self.ask_store(|| config.store.may_have_uncompleted(self.session)).await? {
            return Ok(Vec::new());
        }
        let mut rows = Vec::new();
        // Reading the events of a long block for each further message would take quadratic time.
        if is_foreign || state.parked < PAGE_SIZE {
            let page = self.events(&[Outcome::Failed, Outcome::Handoff, Outcome::Deferred], None).await?;
            if page.next.is_none() {
                return Ok(page.items.into_iter().map(|row| row.outcome).collect());
            }
            rows = self.events(&[Outcome::Deferred], None).await?.items;
        }
        let mut after = None;
        loop {
            let page = self.events(&[Outcome::Failed, Outcome::Handoff], after).await?;
            rows.extend(page.items);
            after = page.next;
            if after.is_none() {
                return Ok(rows.into_iter().map(|row| row.outcome).collect());
            }
        }
    }

    /// Corrects the state that a claim has read. Returns whether it has counted the parked messages.
    pub(crate) async fn verify(
        &self,
        state: &mut SessionState,
        is_foreign: bool,
        events: &[OutcomeWrite],
    ) -> Result<bool, Error> {
        let config = &self.endpoint.config;
        if is_foreign {
            restore_block(state, events);
        }
        let mut deferred = DeferredEvents::default();
        let expected = if config.transport.metered().is_some() {
            deferred = self.count_deferred(events);
            if deferred.count == 0 && (is_foreign || state.is_idle()) {
                u32::from(self.has_nimbus_copies().await?)
            } else {
                deferred.count
            }
        } else {
            let count = config.transport.parked_count(&config.source, self.session).unwrap_or(0);
            u32::try_from(count).unwrap_or(u32::MAX)
        };
        let evidence = StateEvidence { is_foreign, expected };
        if !machine::needs_recount(state, evidence) {
            return Ok(false);
        }
        Box::pin(self.correct(state, evidence, deferred)).await?;
        Ok(true)
    }

    /// Counts the parked messages although nothing contradicts the state.
    pub(crate) async fn force(&self, state: &mut SessionState) -> Result<(), Error> {
        self.correct(state, StateEvidence::default(), DeferredEvents::default()).await
    }

    /// The messages that NimBus parks have no events, and it can park one whenever no host holds the session.
    async fn has_nimbus_copies(&self) -> Result<bool, Error> {
        let config = &self.endpoint.config;
        if config.transport.metered().and_then(|it| it.deferred_processor(&config.source)).is_none() {
            return Ok(false);
        }
        let page =
            config.transport.peek(&config.source, Part::Parked, Some(self.session), SequenceNumber(0), 1).await?;
        Ok(!page.is_empty())
    }

    fn count_deferred(&self, events: &[OutcomeWrite]) -> DeferredEvents {
        let mut deferred = DeferredEvents::default();
        for event in events.iter().filter(|event| event.outcome == Outcome::Deferred) {
            deferred.count += 1;
            deferred.changed_at = deferred.changed_at.max(event.at);
        }
        let mut missing = self.endpoint.parking_hints.missing.lock();
        if missing.get(self.session) == Some(&deferred) {
            return DeferredEvents::default();
        }
        missing.remove(self.session);
        deferred
    }

    async fn events(&self, outcomes: &[Outcome], after: Option<String>) -> Result<Listing<EventRow>, Error> {
        let config = &self.endpoint.config;
        let filter = EventFilter {
            endpoint: Some(config.name.clone()),
            session: Some(self.session.clone()),
            outcomes: outcomes.to_vec(),
            ..EventFilter::default()
        };
        let page = Page { after, limit: PAGE_SIZE };
        self.ask_store(|| config.store.events(&filter, &page)).await
    }

    /// Keeps the lock while the store is unavailable, as the inbox check does.
    async fn ask_store<T, F>(&self, ask: impl Fn() -> F) -> Result<T, Error>
    where
        F: Future<Output = Result<T, sprag_store::Error>>,
    {
        loop {
            match ask().await {
                Ok(result) => return Ok(result),
                Err(error) if self.endpoint.wait_for_store(&error).await => {}
                Err(_) => return Err(stopping()),
            }
        }
    }

    async fn correct(
        &self,
        state: &mut SessionState,
        evidence: StateEvidence,
        deferred: DeferredEvents,
    ) -> Result<(), Error> {
        let Endpoint { config, rules, .. } = self.endpoint;
        let mut found = self.count().await?;
        // Under Sprag's own block, an event without a copy is a parking that a crash has interrupted.
        let has_events = deferred.count > 0 && state.block.is_none();
        // A foreign count is replaced, and the messages that NimBus has parked have no events.
        let has_evidence = evidence.is_foreign && evidence.expected > 0;
        if found.count == 0 && (has_events || has_evidence) {
            found = self.count_again(deferred).await?;
        }
        let mut corrected = machine::after_recount(state, evidence, found);
        if corrected == *state && !evidence.is_foreign {
            return Ok(());
        }
        if corrected.block.is_none() && corrected.parked > 0 {
            // The session's next message may be one that starts no drain, such as a skip or a duplicate.
            let mut trigger = new_trigger(self.endpoint, self.session);
            rules.seal.sign(&mut trigger);
            if let Some((replay, id)) = self.find_replay().await?.zip(trigger.message_id.clone()) {
                corrected = machine::await_replays(corrected, replay, id, self.endpoint.now());
            }
            config.transport.enqueue(&config.source, trigger).await?;
        }
        self.claim.set_state(corrected.to_bytes().map(Into::into)).await?;
        if found.count > 0 {
            warn!(
                endpoint = %config.name,
                session = %self.session,
                parked = found.count,
                "another program has changed the session's state; its parked messages were recounted and go first"
            );
        }
        *state = corrected;
        Ok(())
    }

    /// The first event that an interrupted drain of NimBus's has left in the endpoint's subscription.
    async fn find_replay(&self) -> Result<Option<EventId>, Error> {
        let config = &self.endpoint.config;
        if !config.nimbus.has_topology {
            return Ok(None);
        }
        let (session, mut from) = (Some(self.session), SequenceNumber(0));
        while !self.endpoint.is_stopping() {
            let page = config.transport.peek(&config.source, Part::Active, session, from, PAGE_SIZE as usize).await?;
            let Some(last) = page.iter().map(|peeked| peeked.sequence).max() else { return Ok(None) };
            let mut replays = page.iter().filter(|peeked| nimbus::is_replay(&peeked.message));
            if let Some(event_id) = replays.find_map(|peeked| nimbus::event_id(&peeked.message)) {
                return Ok(Some(event_id));
            }
            from = SequenceNumber(last.0.saturating_add(1));
        }
        Err(stopping())
    }

    /// The broker has not returned the expected messages, and one empty receive is no proof (P17).
    async fn count_again(&self, deferred: DeferredEvents) -> Result<ParkedCopies, Error> {
        if !self.endpoint.pause(EMPTY_WAIT).await {
            return Err(stopping());
        }
        let found = self.count().await?;
        if found.count == 0 && deferred.count > 0 {
            self.endpoint.parking_hints.missing.lock().insert(self.session.clone(), deferred);
            warn!(
                endpoint = %self.endpoint.config.name,
                session = %self.session,
                "deferred events have no parked messages; the session continues; see `sprag parked check`"
            );
        }
        Ok(found)
    }

    async fn count(&self) -> Result<ParkedCopies, Error> {
        if self.endpoint.config.transport.metered().is_none() {
            return peek_parked(self.endpoint, self.session).await;
        }
        // Receiving locks the parked messages, and Azure peeks a session reliably only for its holder.
        match self.claim.fetch_parked().await? {
            Parked::Empty { .. } => Ok(ParkedCopies::default()),
            Parked::Busy => Err(Error::Unavailable("another receiver holds the session's parked messages".to_owned())),
            Parked::Copy(first) => {
                let found = peek_parked(self.endpoint, self.session).await?;
                self.claim.put_back(&first, false).await?;
                Ok(ParkedCopies { count: found.count.max(1), ..found })
            }
        }
    }
}

/// NimBus keeps only the blocker's ids. Without the kind and the attempt, its retry or deadline would be ignored.
fn restore_block(state: &mut SessionState, events: &[OutcomeWrite]) {
    let Some(block) = state.block.as_mut().filter(|block| block.attempt == 0) else { return };
    let recorded = events.iter().find(|event| block.is_of(&event.event_id));
    if let Some(event) = recorded.filter(|event| event.outcome != Outcome::Deferred && event.attempts > 0) {
        *block = Block::from(event);
    }
}

/// Only the session's holder parks messages, so their number cannot grow. A partial count would break the order.
pub(crate) async fn peek_parked(endpoint: &Endpoint, session: &SessionId) -> Result<ParkedCopies, Error> {
    let config = &endpoint.config;
    // Sprag's own engines limit a page's bytes. A remote broker does not.
    let size = if config.transport.metered().is_some() { PAGE_SIZE as usize } else { usize::MAX };
    let mut from = SequenceNumber(0);
    let mut found = ParkedCopies::default();
    while !endpoint.is_stopping() {
        let page = config.transport.peek(&config.source, Part::Parked, Some(session), from, size).await?;
        let Some(last) = page.iter().map(|copy| copy.sequence).max() else { return Ok(found) };
        for copy in &page {
            found.add(copy.parked_as);
        }
        from = SequenceNumber(last.0.saturating_add(1));
    }
    Err(stopping())
}

/// The caller signs it.
pub(crate) fn new_trigger(endpoint: &Endpoint, session: &SessionId) -> Message {
    let id = format!("recount/{session}/{}", endpoint.now().0).into();
    machine::drain_trigger(Some(session.clone()), endpoint.rules.seal.conceal(&id))
}

pub(crate) fn stopping() -> Error {
    Error::Unavailable("the host is stopping".to_owned())
}
