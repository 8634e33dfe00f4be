//! Extends an event's history outside its deliveries.

use sprag_core::{
    effect::{ExpectedEvent, HistoryLine, OutcomeGuard, OutcomeWrite, StoreWrite},
    ids::{EndpointName, EventId},
    outcome::Outcome,
};
use sprag_store::{Error, Store};

/// Appends the entry that `describe` builds from the event's current row. An event that has been erased or purged gets
/// none, because the store would create a row for it that no session leads to.
pub(crate) async fn append(
    store: &dyn Store,
    endpoint: &EndpointName,
    event_id: &EventId,
    describe: impl Fn(&OutcomeWrite) -> HistoryLine,
) -> Result<(), Error> {
    loop {
        let rows = store.find_events(event_id.as_str()).await?;
        let found = rows.into_iter().find(|row| row.endpoint == *endpoint && row.outcome.event_id == *event_id);
        let Some(event) = found.map(|row| row.outcome) else { return Ok(()) };
        let mut write = StoreWrite { history: Some(describe(&event)), ..StoreWrite::default() };
        // A store cannot tell a pending event from a missing one.
        if event.outcome != Outcome::Pending {
            write.expects = Some(ExpectedEvent::Decided { outcome: event.outcome, attempts: event.attempts });
            // This only names the row that `expects` applies to.
            write.outcome = Some(OutcomeWrite { guard: OutcomeGuard::IfAbsent, keep: None, ..event });
        }
        match store.write(endpoint, write).await {
            Err(Error::EventChanged) => {}
            written => return written.map(drop),
        }
    }
}
