//! Finds the timers that are set. A timer's key has its id, and its message has its time.

use std::collections::BTreeMap;

use sprag_api::{Result, view::SessionTimer};
use sprag_core::{
    ids::{SequenceNumber, SessionId},
    timer::{self, Timer},
};
use sprag_transport::Part;
use sprag_worker::EndpointConfig;

/// Peeked messages are in memory with their bodies.
const PEEK_SIZE: usize = 100;

pub(super) async fn read(endpoint: &EndpointConfig, session: &SessionId) -> Result<Vec<SessionTimer>> {
    let prefix = timer::key(Some(session), "");
    let mut by_id = BTreeMap::new();
    for (key, stored) in endpoint.store.state_scan(&endpoint.name, &prefix, None, u32::MAX).await? {
        let name = key[prefix.len()..].to_owned();
        let timer =
            SessionTimer { endpoint: endpoint.name.clone(), name, event_type: None, set_at: None, due_at: None };
        by_id.insert(stored.value, timer);
    }
    let mut timers = Vec::new();
    let mut from = Some(SequenceNumber(0));
    while let Some(start) = from.filter(|_| !by_id.is_empty()) {
        let scan =
            endpoint.transport.peek_bounded(&endpoint.source, Part::Scheduled, Some(session), start, PEEK_SIZE).await?;
        let after_last = scan.messages.iter().map(|peeked| SequenceNumber(peeked.sequence.0.saturating_add(1))).max();
        from = scan.resume_at.or(after_last);
        for peeked in scan.messages {
            let Some(timer) = Timer::of(&peeked.message).and_then(|it| by_id.remove(it.id.as_bytes())) else {
                continue;
            };
            timers.push(SessionTimer {
                event_type: Some(peeked.message.event_type()),
                set_at: Some(peeked.enqueued_at.into()),
                due_at: peeked.message.scheduled_for.map(Into::into),
                ..timer
            });
        }
    }
    timers.extend(by_id.into_values());
    Ok(timers)
}
