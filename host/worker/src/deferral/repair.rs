//! Rebuilds an unreadable session state when an operator asks for it.

use std::time::Duration;

use sprag_core::{
    action::{ActionKind, ActionState},
    ids::{ActionId, SequenceNumber, SessionId},
    message::{Message, MessageType, property},
    session_state::{self, SessionState},
};
use sprag_engine::Claim;
use sprag_transport::{Part, SEARCH_LIMIT};
use tracing::{error, info, warn};

use crate::{
    deferral::recount::peek_parked,
    endpoint::{Endpoint, Fault},
    unreadable::blocker,
};

/// The delay between two checks of an unreadable session, as a multiple of the endpoint's backoff.
const BACKOFF_FACTOR: u32 = 20;
/// Messages per peek. Their bodies are held in memory.
const PAGE_SIZE: usize = 100;

/// Rebuilds the state if an operator has requested it. Otherwise returns the delay before the next check.
pub(crate) async fn recover(
    endpoint: &Endpoint,
    claim: &dyn Claim,
    id: &SessionId,
    why: &session_state::Unreadable,
) -> Result<SessionState, Duration> {
    let known = endpoint.config.unreadable.meet(id);
    if known.is_none() {
        error!(endpoint = %endpoint.config.name, session = %id, %why, "the session's state is unreadable; its messages wait until you run `sprag repair-session`");
    }
    let state = repair_if_requested(endpoint, claim, id, known.unwrap_or(SequenceNumber(0))).await.unwrap_or_else(|fault| {
        warn!(endpoint = %endpoint.config.name, session = %id, %fault, "cannot check for or apply a session repair; retrying");
        None
    });
    state.ok_or_else(|| endpoint.config.back_off.saturating_mul(BACKOFF_FACTOR))
}

async fn repair_if_requested(
    endpoint: &Endpoint,
    claim: &dyn Claim,
    id: &SessionId,
    from: SequenceNumber,
) -> Result<Option<SessionState>, Fault> {
    if !is_requested(endpoint, id, from).await? {
        return Ok(None);
    }
    let state = rebuild(endpoint, id).await?;
    claim.set_state(state.to_bytes().map(Into::into)).await?;
    let block = state.block.as_ref().map(|block| block.event_id.as_str());
    info!(endpoint = %endpoint.config.name, session = %id, block, "rebuilt the session's state");
    Ok(Some(state))
}

/// Peeks for the control message, because it is queued behind messages that cannot be processed without a state.
async fn is_requested(endpoint: &Endpoint, session: &SessionId, mut from: SequenceNumber) -> Result<bool, Fault> {
    let config = &endpoint.config;
    let mut examined = 0;
    while !endpoint.is_stopping() {
        if examined >= SEARCH_LIMIT && config.transport.metered().is_some() {
            info!(endpoint = %config.name, %session, examined, "no repair request so far; the next check continues");
            break;
        }
        let found = config.transport.peek(&config.source, Part::Active, Some(session), from, PAGE_SIZE).await?;
        for it in &found {
            if is_repair_request(endpoint, session, &it.message).await? {
                return Ok(true);
            }
            from = from.max(SequenceNumber(it.sequence.0.saturating_add(1)));
        }
        config.unreadable.looked(session, from);
        if found.is_empty() {
            break;
        }
        examined += found.len();
    }
    Ok(false)
}

/// Any sender could copy a control message, so it must be signed and match an open action in the store.
async fn is_repair_request(endpoint: &Endpoint, session: &SessionId, message: &Message) -> Result<bool, Fault> {
    let number = message.property(property::ACTION_ID).and_then(|value| value.as_i64());
    let sealed = message.message_type() == MessageType::MendSession && endpoint.rules.seal.holds(message);
    let Some(number) = number.filter(|_| sealed) else { return Ok(false) };
    let action = endpoint.config.store.action(ActionId(number)).await?;
    Ok(action.is_some_and(|action| {
        action.kind == ActionKind::MendSession
            && action.state == ActionState::Open
            && action.endpoint == endpoint.config.name
            && action.session.as_ref() == Some(session)
    }))
}

async fn rebuild(endpoint: &Endpoint, session: &SessionId) -> Result<SessionState, Fault> {
    let config = &endpoint.config;
    let found = peek_parked(endpoint, session).await?;
    Ok(SessionState {
        block: blocker(&*config.store, &config.name, session).await?,
        // A peek can miss messages. Too high a count costs an empty drain; too low a count breaks the order.
        parked: found.count.saturating_add(1),
        next_sequence: found.next_sequence,
        ..SessionState::default()
    })
}
