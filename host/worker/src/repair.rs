//! Rebuilds an unreadable session state when an operator asks for it.

use std::time::Duration;

use sprag_core::{
    action::{ActionKind, ActionState},
    ids::{ActionId, SequenceNumber, SessionId},
    message::{Message, MessageType, property},
    session_state::{self, SessionState},
};
use sprag_engine::Claim;
use sprag_transport::Part;
use tracing::{error, info, warn};

use crate::{endpoint::Endpoint, unreadable::blocker};

/// How often the endpoint's back-off fits between two looks at such a session.
const BACK_OFFS: u32 = 20;
/// Messages looked at together: they are in memory with their bodies.
const AT_ONCE: usize = 100;

#[derive(Debug, thiserror::Error)]
enum Fault {
    #[error(transparent)]
    Store(#[from] sprag_store::Error),
    #[error(transparent)]
    Transport(#[from] sprag_transport::Error),
}

/// The session's state made anew, when an operator wants that. Else for how long nobody should be offered the session.
pub(crate) async fn mended(
    endpoint: &Endpoint,
    claim: &dyn Claim,
    id: &SessionId,
    why: &session_state::Unreadable,
) -> Result<SessionState, Duration> {
    let known = endpoint.config.unreadable.meet(id);
    if known.is_none() {
        error!(endpoint = %endpoint.config.name, session = %id, %why, "the session waits until an operator has its state made anew (sprag mend-session)");
    }
    let made = make(endpoint, claim, id, known.unwrap_or(SequenceNumber(0))).await.unwrap_or_else(|fault| {
        warn!(endpoint = %endpoint.config.name, session = %id, %fault, "whether the session's state is to be made anew is not known now, or it could not be");
        None
    });
    made.ok_or_else(|| endpoint.config.back_off.saturating_mul(BACK_OFFS))
}

async fn make(
    endpoint: &Endpoint,
    claim: &dyn Claim,
    id: &SessionId,
    from: SequenceNumber,
) -> Result<Option<SessionState>, Fault> {
    if !is_wanted(endpoint, id, from).await? {
        return Ok(None);
    }
    let state = anew(endpoint, id).await?;
    claim.set_state(state.to_bytes().map(Into::into)).await?;
    let block = state.block.as_ref().map(|block| block.event_id.as_str());
    info!(endpoint = %endpoint.config.name, session = %id, block, "the session's state is made anew");
    Ok(Some(state))
}

/// The operator's message waits in the session behind all others, and nothing can be taken before there is a state: it is looked for.
async fn is_wanted(endpoint: &Endpoint, session: &SessionId, mut from: SequenceNumber) -> Result<bool, Fault> {
    let config = &endpoint.config;
    loop {
        let found = config.transport.peek(&config.source, Part::Active, Some(session), from, AT_ONCE).await?;
        for it in &found {
            if is_wish(endpoint, session, &it.message).await? {
                return Ok(true);
            }
            from = from.max(SequenceNumber(it.sequence.0.saturating_add(1)));
        }
        config.unreadable.looked(session, from);
        if found.len() < AT_ONCE {
            return Ok(false);
        }
    }
}

/// A message alone has no authority (P31).
async fn is_wish(endpoint: &Endpoint, session: &SessionId, message: &Message) -> Result<bool, Fault> {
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

async fn anew(endpoint: &Endpoint, session: &SessionId) -> Result<SessionState, Fault> {
    let config = &endpoint.config;
    let parked =
        config.transport.peek(&config.source, Part::Parked, Some(session), SequenceNumber(0), usize::MAX).await?;
    let next = parked.iter().filter_map(|copy| copy.parked_as).max().map_or(0, |last| last.saturating_add(1));
    Ok(SessionState {
        block: blocker(&*config.store, &config.name, session).await?,
        // One look is no proof (P17). A count too high is harmless, one too low is not (P16).
        parked: u32::try_from(parked.len()).unwrap_or(u32::MAX).saturating_add(1),
        next_sequence: next,
        ..SessionState::default()
    })
}
