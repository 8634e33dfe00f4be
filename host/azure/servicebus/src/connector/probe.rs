//! Finds out when a queue's present messages are stored. They are completed only afterwards, so it waits until they
//! have left the queue.

use std::{sync::Arc, time::Duration};

use sprag_clock::Backoff;
use sprag_connector::BrokerProbe;
use sprag_core::{
    ids::{EntityName, SequenceNumber},
    time::Timestamp,
};
use sprag_engine::POSITIONS;
use sprag_store::{Store, shared::SharedState};
use sprag_transport::{Error, Part, Peeked};
use tokio::time::sleep;

use super::{error::SourceError, queue::SourceQueue};
use crate::links::management::PAGE;

const POLL: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(1));
/// How far this host's clock may be ahead of the broker's.
const EXPIRY_MARGIN: Duration = Duration::from_secs(60);
const CHECKPOINT_TTL: Duration = Duration::from_secs(365 * 86_400);

pub struct QueueProbe {
    queue: SourceQueue,
    /// No earlier message will be delivered. A scheduled one gets a new number when it is due.
    cursor: i64,
    /// The number and enqueue time of the first message in any state, at the last peek.
    first: Option<(SequenceNumber, Timestamp)>,
    state: SharedState,
    /// Has the number and enqueue time of a message that the cursor has passed. With it, the next lease need not peek
    /// at all scheduled and deferred messages again.
    checkpoint_key: String,
    passed_since_checkpoint: usize,
}

impl QueueProbe {
    pub(super) fn new(queue: SourceQueue, store: Arc<dyn Store>, target: &EntityName) -> Self {
        let state = SharedState::in_namespace(store, POSITIONS);
        let checkpoint_key = format!("servicebus-probe/{target}");
        Self { queue, cursor: 0, first: None, state, checkpoint_key, passed_since_checkpoint: 0 }
    }

    /// Only the checkpoint's message proves that the queue has not been created again.
    async fn resume_from_checkpoint(&mut self) -> Result<(), SourceError> {
        let (checkpoint, _) = self.state.get::<(i64, Timestamp)>(&self.checkpoint_key).await?;
        let Some((number, enqueued_at)) = checkpoint else { return Ok(()) };
        let found = self.queue.peek(SequenceNumber(number), 1).await?.pop();
        if found.is_some_and(|found| found.sequence.0 == number && found.enqueued_at == enqueued_at) {
            self.cursor = number;
        }
        Ok(())
    }

    async fn note_passed(&mut self, passed: &[Peeked]) -> Result<(), SourceError> {
        self.passed_since_checkpoint += passed.len();
        if self.passed_since_checkpoint >= PAGE
            && let Some(due_last) = passed.iter().max_by_key(|peeked| peeked.message.scheduled_for)
        {
            self.state.set(&self.checkpoint_key, &(due_last.sequence.0, due_last.enqueued_at), CHECKPOINT_TTL).await?;
            self.passed_since_checkpoint = 0;
        }
        Ok(())
    }

    /// Fails once if the queue has been created again, because its numbers have restarted.
    async fn peek_first(&mut self) -> Result<Option<Peeked>, Error> {
        let peeked = self.queue.peek(SequenceNumber(0), 1).await?.pop();
        let first = peeked.as_ref().map(|peeked| (peeked.sequence, peeked.enqueued_at));
        let Some((old, new)) = std::mem::replace(&mut self.first, first).zip(first) else {
            self.cursor = 0;
            return Ok(peeked);
        };
        if new != old && new.0 <= old.0 {
            self.cursor = 0;
            return Err(Error::Unavailable(format!("the sequence numbers of {} have restarted", self.queue.name)));
        }
        Ok(peeked)
    }

    /// The number of the oldest message that waits for delivery or completion.
    async fn find_head(&mut self) -> Result<Option<i64>, SourceError> {
        let Some(first) = self.peek_first().await? else { return Ok(None) };
        if is_deliverable(&first) {
            self.cursor = first.sequence.0;
            return Ok(Some(self.cursor));
        }
        if self.cursor == 0 {
            self.resume_from_checkpoint().await?;
        }
        let mut count = 1;
        loop {
            let page = self.queue.peek(SequenceNumber(self.cursor), count).await?;
            let Some(last) = page.last() else { return Ok(None) };
            let passed = page.iter().position(is_deliverable).unwrap_or(page.len());
            self.note_passed(&page[..passed]).await?;
            if let Some(head) = page.get(passed) {
                self.cursor = head.sequence.0;
                return Ok(Some(self.cursor));
            }
            self.cursor = last.sequence.0.saturating_add(1);
            count = PAGE.min(count * 4);
        }
    }

    /// A number above that of every present message. The broker reports no last number, so this doubles its steps.
    async fn find_end(&self, head: i64) -> Result<i64, Error> {
        let mut step = 4_i64;
        let mut end = head.saturating_add(1);
        while let Some(later) = self.queue.peek(SequenceNumber(end), 1).await?.pop() {
            end = later.sequence.0.saturating_add(step);
            step = step.saturating_mul(2);
        }
        Ok(end)
    }
}

/// Azure removes expired messages lazily, and a peek shows them until then.
fn is_deliverable(peeked: &Peeked) -> bool {
    let age = sprag_clock::now().since(peeked.enqueued_at).saturating_sub(EXPIRY_MARGIN);
    peeked.part == Part::Active && peeked.message.time_to_live.is_none_or(|ttl| age <= ttl)
}

impl BrokerProbe for QueueProbe {
    type Error = SourceError;

    async fn wait_until_caught_up(&mut self) -> Result<(), SourceError> {
        let Some(head) = self.find_head().await? else { return Ok(()) };
        let end = self.find_end(head).await?;
        let mut backoff = POLL;
        while self.find_head().await?.is_some_and(|head| head < end) {
            sleep(backoff.next_delay()).await;
        }
        Ok(())
    }
}
