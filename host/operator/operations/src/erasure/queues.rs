//! The messages in the engine's queues and in the stores' outboxes.

use std::time::Duration;

use sprag_api::{Error, Result};
use sprag_clock::{Backoff, Instant};
use sprag_core::{ids::EventId, run::Outgoing};
use sprag_engine::{QueueCounts, Selection};
use sprag_store::{
    Store,
    query::{OutboxListRow, Page},
};
use sprag_worker::outbox::delayed;

use super::{Job, PATIENCE};

impl Job<'_> {
    /// `events` are those that published the selection's caused messages.
    pub(super) async fn count_queues(&mut self, selection: &Selection, events: &[EventId]) -> Result<()> {
        for store in &self.stores {
            self.report.counts.outbox_messages += find_in_outbox(&**store, selection, events).await?.len() as u64;
        }
        self.report.counts.outbox_messages += self.visit_delayed(selection, false).await?;
        let found = self.config.queues.count_messages(selection).await?;
        self.add(found);
        Ok(())
    }

    /// Erases until a pass finds nothing, and no handler or relay has a selected message. Returns whether there was
    /// anything.
    pub(super) async fn empty_queues(&mut self, selection: &Selection, events: &[EventId]) -> Result<bool> {
        let began = Instant::now();
        let mut backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
        let mut has_found = false;
        loop {
            let mut in_outbox = 0;
            let mut claimed = 0;
            for store in &self.stores {
                let ids = find_in_outbox(&**store, selection, events).await?;
                let erased = if ids.is_empty() { 0 } else { store.erase_outbox(&ids).await? };
                self.report.counts.outbox_messages += erased;
                in_outbox += ids.len() as u64;
                claimed += ids.len() as u64 - erased;
            }
            let delayed = self.visit_delayed(selection, true).await?;
            self.report.counts.outbox_messages += delayed;
            in_outbox += delayed;
            let found = self.config.queues.erase_messages(selection).await?;
            self.add(found);
            if in_outbox == 0 && found == QueueCounts::default() {
                return Ok(has_found);
            }
            has_found = true;
            if began.elapsed() >= PATIENCE {
                let cause = match (found.in_flight, claimed) {
                    (0, 0) => "new messages of the session keep arriving",
                    (0, _) => "the outbox relay is still sending a message of the session",
                    _ => "a running handler, or the lock of a stopped host, still holds the session",
                };
                return Err(Error::Unavailable(format!("after {} s, {cause}", PATIENCE.as_secs())));
            }
            if found.in_flight + claimed > 0 {
                tokio::time::sleep(backoff.next_delay()).await;
            }
        }
    }

    /// Counts the delayed messages for RabbitMQ and Kafka, and optionally erases them.
    async fn visit_delayed(&self, selection: &Selection, erases: bool) -> Result<u64> {
        let mut count = 0;
        for store in &self.stores {
            for endpoint in delayed::senders(&**store).await?.into_keys() {
                let is_selected = |Outgoing { message, .. }: &Outgoing| {
                    let caused = message.message_id.as_ref().and_then(|id| selection.caused.get(id));
                    selection.has_session(message.session_id.as_ref()) && selection.covers_endpoint(&endpoint)
                        || caused.is_some_and(|caused| caused.session == message.session_id)
                };
                let keys = delayed::find(&**store, &endpoint, &is_selected).await?;
                if erases {
                    delayed::erase(&**store, &endpoint, &keys).await?;
                }
                count += keys.len() as u64;
            }
        }
        Ok(count)
    }

    fn add(&mut self, found: QueueCounts) {
        let counts = &mut self.report.counts;
        counts.active_messages += found.active;
        counts.scheduled_messages += found.scheduled;
        counts.parked_messages += found.parked;
        counts.deferred_messages += found.deferred;
        counts.dead_letters += found.dead_letters;
        counts.staged_messages += found.staged;
        counts.replies += found.caused;
        counts.session_states += found.session_states;
    }
}

async fn find_in_outbox(store: &dyn Store, selection: &Selection, events: &[EventId]) -> Result<Vec<i64>> {
    let is_own = |row: &OutboxListRow| selection.has_session(row.session.as_ref()) && selection.covers(&row.entity);
    let is_caused = |row: &OutboxListRow| {
        let caused = row.message_id.as_ref().and_then(|id| selection.caused.get(id));
        caused.is_some_and(|caused| caused.session == row.session)
            && row.event_id.as_ref().is_some_and(|event| events.contains(event))
            && !selection.reaches_endpoint(&row.entity)
    };
    let mut page = Page { after: None, limit: 1_000 };
    let mut ids = Vec::new();
    loop {
        let listing = store.outbox(&page).await?;
        let selected = listing.items.iter().filter(|row| is_own(row) || is_caused(row));
        ids.extend(selected.map(|row| row.id));
        page.after = listing.next;
        if page.after.is_none() {
            return Ok(ids);
        }
    }
}
