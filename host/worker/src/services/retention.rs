//! Finds the time from which workers must keep the markers of `once`, because an event can still be resubmitted.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use sprag_core::{ids::EndpointName, outcome::Outcome, time::Timestamp};
use sprag_store::{
    Error, Store,
    query::{EventFilter, EventRow, Page},
};

/// Covers the differences between the clocks of brokers, stores and hosts, and a job whose event is not stored yet.
const MARGIN: Duration = Duration::from_secs(300);
/// How much older than the latest change of an event a change that commits after it can appear.
const COMMIT_DELAY: Duration = Duration::from_secs(10);
const PAGE: u32 = 1_000;

/// The endpoints of services that have their events in one store.
pub struct ServiceEndpoints {
    pub store: Arc<dyn Store>,
    pub names: BTreeSet<EndpointName>,
}

/// A time before every dispatch of the endpoints' unresolved events. It stays safe, because it also precedes the
/// dispatch of every later event. `None` if too many events have changed during the search.
pub async fn find_keep_since(endpoints: &ServiceEndpoints) -> Result<Option<Timestamp>, Error> {
    let store = &*endpoints.store;
    let now = store.now().await?;
    let mut oldest = Oldest { names: &endpoints.names, time: now, first: None };
    let outcomes = Vec::from_iter(Outcome::ALL.into_iter().filter(|outcome| !outcome.is_final()));
    let mut filter = EventFilter { outcomes, ..EventFilter::default() };
    let first_page = Page { after: None, limit: PAGE };

    let mut listing = store.events(&filter, &first_page).await?;
    let latest_change = listing.items.first().map_or(now, |row| row.outcome.at.clamp(now.before(MARGIN), now));
    let has_several_pages = listing.next.is_some();
    oldest.add(listing.items);
    while listing.next.is_some() {
        listing = store.events(&filter, &Page { after: listing.next, limit: PAGE }).await?;
        oldest.add(listing.items);
    }
    // The latest changes come first, so the later pages miss an event that has changed meanwhile.
    if has_several_pages {
        filter.since = Some(latest_change.before(COMMIT_DELAY));
        let changed = store.events(&filter, &first_page).await?;
        if changed.next.is_some() {
            return Ok(None);
        }
        oldest.add(changed.items);
    }

    // A copy of a message renews its event's `enqueued_at`, and on Kafka the producer sets it. The history stays true.
    let mut time = oldest.time;
    if let Some(row) = oldest.first {
        let history = store.history(&row.endpoint, &row.outcome.event_id).await?;
        time = history.iter().map(|line| line.started_at.unwrap_or(line.at)).fold(time, Timestamp::min);
    }
    Ok(Some(time.before(MARGIN)))
}

struct Oldest<'a> {
    names: &'a BTreeSet<EndpointName>,
    time: Timestamp,
    /// The event whose history has begun first.
    first: Option<EventRow>,
}

impl Oldest<'_> {
    fn add(&mut self, rows: Vec<EventRow>) {
        for row in rows.into_iter().filter(|row| self.names.contains(&row.endpoint)) {
            self.time = self.time.min(row.outcome.at);
            // An event that only a retry or an operator's message has stored lacks this time.
            if row.outcome.enqueued_at != Timestamp::default() {
                self.time = self.time.min(row.outcome.enqueued_at);
            }
            let has_history = row.ordinal > 0;
            if has_history && self.first.as_ref().is_none_or(|first| row.ordinal < first.ordinal) {
                self.first = Some(row);
            }
        }
    }
}
