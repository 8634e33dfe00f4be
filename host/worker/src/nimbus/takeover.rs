//! Records the events of the sessions that NimBus has left blocked, so that operators can see and repair them.
//!
//! Only a session's holder writes these records, because it could otherwise be deciding the same events.

use std::{sync::Arc, time::Duration};

use sprag_clock::Backoff;
use sprag_core::{
    effect::{ExpectedEvent, OutcomeGuard, OutcomeWrite, StoreWrite},
    format::nimbus,
    identity,
    ids::{EventId, SequenceNumber, SessionId},
    message::MessageType,
    outcome::{Failure, Outcome},
    reason::ReasonKind,
    session_state::{Block, SessionState},
    time::Timestamp,
};
use sprag_engine::{Claim, Error, Parked};
use sprag_transport::{Part, Peeked, SessionInfo};
use tracing::{info, warn};

use crate::{
    config::EndpointConfig,
    dead_letters,
    deferral::recount,
    endpoint::Endpoint,
    resolver::{OPERATOR, find_event},
};

/// Sessions per listing, and messages per peek.
const PAGE_SIZE: usize = 100;
const RETRY_DELAYS: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(60));

/// Whether NimBus has written the session's block, and no host has adopted it since. NimBus stores no time.
pub(crate) fn is_inherited(config: &EndpointConfig, state: &SessionState) -> bool {
    config.nimbus.has_topology && state.block.as_ref().is_some_and(|block| block.since == Timestamp::default())
}

/// Sends a drain trigger to each session that NimBus may have left unfinished. A host then claims it, and either adopts
/// its block or drains it.
pub(crate) async fn find_sessions(endpoint: Arc<Endpoint>) {
    if !endpoint.config.nimbus.has_topology {
        return;
    }
    let mut delays = RETRY_DELAYS;
    while let Err(error) = trigger_unfinished(&endpoint).await {
        warn!(endpoint = %endpoint.config.name, %error, "cannot look for sessions that NimBus has left; retrying");
        if !endpoint.pause(delays.next_delay()).await {
            return;
        }
    }
}

async fn trigger_unfinished(endpoint: &Endpoint) -> Result<(), Error> {
    let Endpoint { config, rules, .. } = endpoint;
    let Some(broker) = config.transport.metered() else { return Ok(()) };
    // The cursor is an offset, so the triggers wait until the end: a drain removes its session from the listing.
    let mut unfinished = Vec::new();
    let mut cursor = None;
    loop {
        let page = broker.session_page(&config.source, cursor.as_deref(), true, PAGE_SIZE).await?;
        unfinished
            .extend(page.sessions.into_iter().filter(|info| may_be_unfinished(config, info)).map(|it| it.session));
        cursor = page.next;
        if cursor.is_none() || endpoint.is_stopping() {
            break;
        }
    }
    for session in unfinished {
        let mut trigger = recount::new_trigger(endpoint, &session);
        rules.seal.sign(&mut trigger);
        config.transport.enqueue(&config.source, trigger).await?;
    }
    Ok(())
}

fn may_be_unfinished(config: &EndpointConfig, info: &SessionInfo) -> bool {
    // The lock may be that of a NimBus instance that has just stopped.
    if !info.is_state_known {
        return true;
    }
    // An unreadable state waits for `repair-session`.
    SessionState::from_bytes(info.state.as_deref()).is_ok_and(|state| {
        let waits_for_drain = state.block.is_none() && state.backoff.is_none() && info.parked > 0;
        is_inherited(config, &state) || waits_for_drain
    })
}

/// Records the parked messages that NimBus has left, and then dates the block. This is repeatable. An inherited block
/// needs [`adopt_blocker`] first.
pub(crate) async fn adopt(
    endpoint: &Endpoint,
    claim: &dyn Claim,
    session: &SessionId,
    state: &mut SessionState,
) -> Result<(), Error> {
    let parked = adopt_parked(endpoint, session).await?;
    let Some(block) = &mut state.block else { return Ok(()) };
    info!(endpoint = %endpoint.config.name, %session, event = %block.event_id, parked, "took over a blocked session");
    if block.since == Timestamp::default() {
        block.since = endpoint.now();
    }
    claim.set_state(state.to_bytes().map(Into::into)).await
}

/// The row of an event that NimBus has failed or handed off. It overrules `own`, Sprag's record from before NimBus took
/// the endpoint back. Only NimBus's Resolver has the event's error and its latest message.
pub(super) fn unresolved_event(
    endpoint: &Endpoint,
    event_id: &EventId,
    own: Option<&OutcomeWrite>,
    block: Option<&Block>,
) -> OutcomeWrite {
    let now = endpoint.now();
    let source_id = match own {
        // NimBus has run a resolved event again. The inbox may have its old id, which would suppress a resubmission.
        Some(own) if matches!(own.outcome, Outcome::Completed | Outcome::Skipped) => {
            Some(identity::outgoing_id(&endpoint.config.name, &format!("{event_id}@{}", now.0), OPERATOR, 0))
        }
        _ => own.and_then(|own| own.source_id.clone()).or_else(|| block?.source_id.clone()),
    };
    let source_id = source_id.unwrap_or_else(|| event_id.as_str().into());
    OutcomeWrite {
        outcome: Outcome::Failed,
        guard: if own.is_some() { OutcomeGuard::Resubmitted } else { OutcomeGuard::Newer },
        error: Some(Failure::left_by_nimbus()),
        message_id: Some(source_id.clone()),
        source_id: Some(source_id),
        attempts: own.map_or(0, |own| own.attempts),
        enqueued_at: own.map_or(now, |own| own.enqueued_at),
        ..OutcomeWrite::pending(event_id.clone(), now)
    }
}

/// Records the event of a block that NimBus has written. The block is newer than any record that Sprag has of it.
pub(crate) async fn adopt_blocker(
    endpoint: &Endpoint,
    claim: &dyn Claim,
    session: &SessionId,
    block: &Block,
) -> Result<(), Error> {
    let config = &endpoint.config;
    let own = find_event(config, &block.event_id).await.map_err(store_error)?.map(|row| row.outcome);
    // NimBus also writes the block when it only parks a message. The job may be running, and must not look failed.
    if own.as_ref().is_some_and(|own| own.outcome == Outcome::Handoff) {
        return Ok(());
    }
    // This fails after a lost lock, when the record could be the work of the session's next holder.
    claim.state().await?;
    let expected = match own.as_ref().filter(|own| own.outcome != Outcome::Pending) {
        Some(own) => ExpectedEvent::Decided { outcome: own.outcome, attempts: own.attempts },
        None => ExpectedEvent::Undecided,
    };
    let event = unresolved_event(endpoint, &block.event_id, own.as_ref(), Some(block));
    let outcome = Some(OutcomeWrite { session: Some(session.clone()), ..event });
    let write = StoreWrite { outcome, expects: Some(expected), ..StoreWrite::default() };
    config.store.write(&config.name, write).await.map(drop).map_err(store_error)
}

/// Returns the number of parked messages.
pub(super) async fn adopt_parked(endpoint: &Endpoint, session: &SessionId) -> Result<usize, Error> {
    let Endpoint { config, rules, .. } = endpoint;
    let mut pages = ParkedPages::new(endpoint, session);
    let mut count = 0;
    while let Some(page) = pages.next_page().await? {
        for copy in &page {
            let arrival = dead_letters::identify(config, &rules.seal, copy).await.map_err(store_error)?;
            let outcome = Some(OutcomeWrite {
                outcome: Outcome::Deferred,
                guard: OutcomeGuard::IfAbsent,
                reason: Some("parked by NimBus".to_owned()),
                reason_kind: Some(ReasonKind::Plain),
                ..arrival.undecided(endpoint.now())
            });
            let write = StoreWrite { outcome, ..StoreWrite::default() };
            config.store.write(&config.name, write).await.map_err(store_error)?;
        }
        count += page.len();
    }
    Ok(count)
}

/// Whether a deferred event still has its message or its retry parked. NimBus may have replayed or purged it.
pub(super) async fn is_parked(
    endpoint: &Endpoint,
    claim: &dyn Claim,
    session: &SessionId,
    event_id: &EventId,
) -> Result<bool, Error> {
    if endpoint.config.transport.metered().is_none() {
        return peek_for_event(endpoint, session, event_id).await;
    }
    // Receiving locks the parked messages, and Azure peeks a session reliably only for its holder.
    match claim.fetch_parked().await? {
        Parked::Busy => Err(Error::Unavailable("another receiver holds the session's parked messages".to_owned())),
        // One empty receive is no proof.
        Parked::Empty { .. } => peek_for_event(endpoint, session, event_id).await,
        Parked::Copy(first) => {
            let found = peek_for_event(endpoint, session, event_id).await;
            claim.put_back(&first, false).await?;
            found
        }
    }
}

async fn peek_for_event(endpoint: &Endpoint, session: &SessionId, event_id: &EventId) -> Result<bool, Error> {
    let Endpoint { config, rules, .. } = endpoint;
    let mut pages = ParkedPages::new(endpoint, session);
    while let Some(page) = pages.next_page().await? {
        for copy in page.iter().filter(|copy| copy.message.message_type() != MessageType::Resubmission) {
            let id = match nimbus::event_id(&copy.message) {
                Some(id) => id,
                None => dead_letters::identify(config, &rules.seal, copy).await.map_err(store_error)?.event_id,
            };
            if id == *event_id {
                return Ok(true);
            }
        }
    }
    Ok(false)
}

struct ParkedPages<'a> {
    endpoint: &'a Endpoint,
    session: &'a SessionId,
    from: SequenceNumber,
}

impl<'a> ParkedPages<'a> {
    fn new(endpoint: &'a Endpoint, session: &'a SessionId) -> Self {
        Self { endpoint, session, from: SequenceNumber(0) }
    }

    async fn next_page(&mut self) -> Result<Option<Vec<Peeked>>, Error> {
        if self.endpoint.is_stopping() {
            return Err(recount::stopping());
        }
        let config = &self.endpoint.config;
        let page =
            config.transport.peek(&config.source, Part::Parked, Some(self.session), self.from, PAGE_SIZE).await?;
        let Some(last) = page.iter().map(|copy| copy.sequence).max() else { return Ok(None) };
        self.from = SequenceNumber(last.0.saturating_add(1));
        Ok(Some(page))
    }
}

fn store_error(error: sprag_store::Error) -> Error {
    Error::Unavailable(format!("cannot record a session that NimBus has left: {error}"))
}
