//! Records the events of the sessions that NimBus has left blocked, so that operators can see and repair them.
//!
//! Only a session's holder writes these records, because it could otherwise be deciding the same events.

use std::{sync::Arc, time::Duration};

use sprag_clock::Backoff;
use sprag_core::{
    effect::{OutcomeGuard, OutcomeWrite, StoreWrite},
    ids::{EventId, MessageId, SequenceNumber, SessionId},
    outcome::{Failure, Outcome},
    session_state::{Block, SessionState},
    time::Timestamp,
};
use sprag_engine::{Claim, Error};
use sprag_transport::{Part, SessionInfo};
use tracing::{info, warn};

use crate::{config::EndpointConfig, dead_letters, deferral::recount, endpoint::Endpoint, resolver::find_event};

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

/// Records the blocker and the parked messages that NimBus has left, and then dates the block. This is repeatable.
pub(crate) async fn adopt(
    endpoint: &Endpoint,
    claim: &dyn Claim,
    session: &SessionId,
    state: &mut SessionState,
) -> Result<(), Error> {
    let parked = adopt_parked(endpoint, session).await?;
    let Some(block) = &mut state.block else { return Ok(()) };
    adopt_blocker(endpoint, session, block).await.map_err(store_error)?;
    info!(endpoint = %endpoint.config.name, %session, event = %block.event_id, parked, "took over a blocked session");
    if block.since == Timestamp::default() {
        block.since = endpoint.now();
    }
    claim.set_state(state.to_bytes().map(Into::into)).await
}

/// The row of an event that NimBus has failed or handed off. Only NimBus's Resolver has its type and its message.
pub(super) fn unresolved_event(event_id: &EventId, source_id: Option<MessageId>, now: Timestamp) -> OutcomeWrite {
    let source_id = source_id.unwrap_or_else(|| event_id.as_str().into());
    OutcomeWrite {
        outcome: Outcome::Failed,
        guard: OutcomeGuard::Newer,
        error: Some(Failure::left_by_nimbus()),
        message_id: Some(source_id.clone()),
        source_id: Some(source_id),
        enqueued_at: now,
        ..OutcomeWrite::pending(event_id.clone(), now)
    }
}

async fn adopt_blocker(endpoint: &Endpoint, session: &SessionId, block: &Block) -> Result<(), sprag_store::Error> {
    let config = &endpoint.config;
    let event = match find_event(config, &block.event_id).await?.map(|row| row.outcome) {
        None => unresolved_event(&block.event_id, block.source_id.clone(), endpoint.now()),
        // It was waiting here when NimBus took the endpoint back, and has run there.
        Some(own) if matches!(own.outcome, Outcome::Deferred | Outcome::Pending) => OutcomeWrite {
            attempts: own.attempts,
            enqueued_at: own.enqueued_at,
            ..unresolved_event(&block.event_id, own.source_id, endpoint.now())
        },
        Some(_) => return Ok(()),
    };
    let outcome = Some(OutcomeWrite { session: Some(session.clone()), ..event });
    config.store.write(&config.name, StoreWrite { outcome, ..StoreWrite::default() }).await.map(drop)
}

/// Returns the number of parked messages.
pub(super) async fn adopt_parked(endpoint: &Endpoint, session: &SessionId) -> Result<usize, Error> {
    let Endpoint { config, rules, .. } = endpoint;
    let mut from = SequenceNumber(0);
    let mut count = 0;
    while !endpoint.is_stopping() {
        let page = config.transport.peek(&config.source, Part::Parked, Some(session), from, PAGE_SIZE).await?;
        let Some(last) = page.iter().map(|copy| copy.sequence).max() else { return Ok(count) };
        for copy in &page {
            let arrival = dead_letters::identify(config, &rules.seal, copy).await.map_err(store_error)?;
            let outcome = Some(OutcomeWrite {
                outcome: Outcome::Deferred,
                guard: OutcomeGuard::IfAbsent,
                reason: Some("parked by NimBus".to_owned()),
                ..arrival.undecided(endpoint.now())
            });
            let write = StoreWrite { outcome, ..StoreWrite::default() };
            config.store.write(&config.name, write).await.map_err(store_error)?;
        }
        count += page.len();
        from = SequenceNumber(last.0.saturating_add(1));
    }
    Err(recount::stopping())
}

fn store_error(error: sprag_store::Error) -> Error {
    Error::Unavailable(format!("cannot record a session that NimBus has left: {error}"))
}
