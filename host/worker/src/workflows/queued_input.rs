//! Shows a workflow's turn the messages that wait behind it while a step runs.

use std::time::Duration;

use sprag_core::{
    ids::{SequenceNumber, SessionId},
    message::Message,
};
use sprag_transport::{Error, Part, Peeked};

use crate::config::EndpointConfig;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PAGE: usize = 100;

/// How far a session's queue has been read.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct QueuePosition {
    next: i64,
    /// The last poll has found messages, so the next need not wait.
    may_have_more: bool,
}

/// Returns the next page of the held session's due messages, without consuming them. It includes fetched messages,
/// except the one at the head of the queue, which is being processed. Cancelling the call loses nothing.
pub(crate) async fn wait_for_messages(
    config: &EndpointConfig,
    session: &SessionId,
    after: &mut QueuePosition,
) -> Result<Vec<Message>, Error> {
    // Workflows do not run on a remote broker.
    if config.transport.step_support().is_none() {
        return std::future::pending().await;
    }
    loop {
        if !std::mem::take(&mut after.may_have_more) {
            sprag_clock::next_tick(POLL_INTERVAL).await;
        }
        let page = read_messages(config, session, after).await?;
        if !page.is_empty() {
            return Ok(page);
        }
    }
}

/// The same without waiting. The page is empty at the end of the queue.
pub(crate) async fn read_messages(
    config: &EndpointConfig,
    session: &SessionId,
    after: &mut QueuePosition,
) -> Result<Vec<Message>, Error> {
    Ok(peek_messages(config, session, after).await?.into_iter().map(|peeked| peeked.message).collect())
}

/// The same with what the broker knows about each message.
pub(super) async fn peek_messages(
    config: &EndpointConfig,
    session: &SessionId,
    after: &mut QueuePosition,
) -> Result<Vec<Peeked>, Error> {
    let Some(support) = config.transport.step_support() else { return Ok(Vec::new()) };
    let Some(from) = support.next_queued(&config.source, session, SequenceNumber(after.next)).await? else {
        return Ok(Vec::new());
    };
    let page = config.transport.peek(&config.source, Part::Active, Some(session), from, PAGE).await?;
    if let Some(last) = page.last() {
        *after = QueuePosition { next: last.sequence.0 + 1, may_have_more: true };
    }
    Ok(page)
}
