//! Finds each partition's first unfinished record: one that is queued, running, parked, failed or handed off.
//!
//! A record moves from the queue to the parked messages, and from either to a failed or handed-off event. Reading these
//! in the same order therefore misses none. A scan continues where the last one ended, so only a host's first scan
//! depends on the size of the backlog and on the number of old failures.

use std::{
    collections::{BTreeMap, BTreeSet, HashSet},
    sync::Arc,
    time::Duration,
};

use sprag_core::{
    ids::{EntityName, EventId, SequenceNumber},
    message::property,
    outcome::Outcome,
    time::Timestamp,
};
use sprag_store::{
    Store,
    query::{EventFilter, Page},
};
use sprag_transport::{Part, Peeked, Transport};

use crate::{
    client::{Partition, TopicState},
    error::Error,
    jumps::{Jumps, StoredRecord},
    options::SourceOptions,
    position::Position,
};

const FIRST_PEEK: usize = 32;
const LARGEST_PEEK: usize = 8_192;
const EVENTS_PAGE: u32 = 1_000;
/// An event gets its time before it commits, and from another host. The margin exceeds any commit's time limit.
const COMMIT_DELAY: Duration = Duration::from_secs(300);

/// Where an endpoint keeps its records until they are finished.
pub struct Backlog {
    pub queue: EntityName,
    pub transport: Arc<dyn Transport>,
    /// Has the endpoint's events.
    pub store: Arc<dyn Store>,
}

/// The stored offset, if the partition has no unfinished record.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default)]
pub(crate) struct FirstUnfinished {
    pub(crate) offset: i64,
    pub(crate) time: Option<Timestamp>,
}

/// No queued or parked record of the partition precedes this, now or later.
#[derive(Default)]
struct QueueHead {
    sequence: i64,
    record: FirstUnfinished,
}

/// Can include events that have been resolved. Only each partition's first one is checked.
#[derive(Default)]
struct Failures {
    /// Each has the end of its possible offsets.
    by_partition: BTreeMap<Partition, BTreeSet<(FirstUnfinished, i64, EventId)>>,
    superseded: Vec<EventId>,
    /// Includes the events that are not of this topic.
    seen: HashSet<EventId>,
    listed_at: Option<Timestamp>,
    /// The size of `seen` after the first listing.
    initial_count: usize,
}

/// The state between scans. A scan that fails or is cancelled leaves it valid.
#[derive(Default)]
pub(crate) struct ScanState {
    jumps: Jumps,
    heads: BTreeMap<Partition, QueueHead>,
    failures: Failures,
}

pub(crate) struct Scan<'a> {
    pub(crate) backlog: &'a Backlog,
    pub(crate) options: &'a SourceOptions,
    pub(crate) topic: &'a TopicState,
    /// Loaded before the scan, so all its records are visible.
    pub(crate) position: &'a Position,
}

impl Scan<'_> {
    pub(crate) async fn run(&self, state: &mut ScanState) -> Result<BTreeMap<Partition, FirstUnfinished>, Error> {
        if state.jumps != self.position.jumps {
            *state = ScanState { jumps: self.position.jumps.clone(), ..ScanState::default() };
        }
        let ScanState { heads, failures, .. } = state;
        if failures.listed_at.is_some() && failures.seen.len() > 2 * failures.initial_count + EVENTS_PAGE as usize {
            // Frees the resolved events behind a lasting failure.
            *failures = Failures::default();
        }
        self.remove_resolved(failures).await?;
        // Behind a failure, the queue does not matter.
        let mut pending = self.limits(failures);
        pending.retain(|partition, limit| heads.entry(*partition).or_default().record.offset < limit.offset);
        self.advance_heads(heads, pending.into_keys().collect()).await?;
        self.add_failures(failures).await?;
        let mut first = self.limits(failures);
        for (partition, limit) in &mut first {
            let head = heads[partition].record;
            if head.offset < limit.offset {
                *limit = head;
            }
            limit.offset = limit.offset.max(self.log_start(*partition));
        }
        Ok(first)
    }

    pub(crate) async fn superseded_events(&self) -> Result<Vec<EventId>, Error> {
        let mut failures = Failures::default();
        self.add_failures(&mut failures).await?;
        Ok(failures.superseded)
    }

    /// Each partition's first failure, or else its stored offset.
    fn limits(&self, failures: &Failures) -> BTreeMap<Partition, FirstUnfinished> {
        let limit = |partition: &Partition| {
            let stored = self.stored(*partition);
            let failed = failures.by_partition.get(partition).and_then(BTreeSet::first);
            (*partition, failed.map_or(stored, |(record, ..)| stored.min(*record)))
        };
        self.position.cursors.keys().map(limit).collect()
    }

    fn stored(&self, partition: Partition) -> FirstUnfinished {
        let offset = self.position.cursors.get(&partition).map_or(0, |cursor| cursor.next.offset);
        FirstUnfinished { offset, time: None }
    }

    /// Deleted records do not count, because Java's consumer by default jumps from a deleted offset to the end.
    fn log_start(&self, partition: Partition) -> i64 {
        let range = self.topic.range(partition).filter(|_| self.position.belongs_to(self.topic));
        range.zip(self.position.offset(partition)).map_or(0, |(range, stored)| range.start.min(stored))
    }

    fn is_newer(&self, record: &StoredRecord) -> bool {
        let stored = self.position.jumps.current(record.partition, self.stored(record.partition).offset);
        (record.at.jumps, record.at.offset) >= (stored.jumps, stored.offset)
    }

    async fn advance_heads(
        &self,
        heads: &mut BTreeMap<Partition, QueueHead>,
        mut pending: BTreeSet<Partition>,
    ) -> Result<(), Error> {
        let jumps = &self.position.jumps;
        let mut from = 0;
        let mut size = FIRST_PEEK;
        while let Some(lowest) = pending.iter().map(|partition| heads[partition].sequence).min() {
            let page = self.peek(from.max(lowest), size).await?;
            let Some(last) = page.last() else { break };
            from = last.sequence.0 + 1;
            size = LARGEST_PEEK.min(size * 4);
            // Heads only pass the position's own records. Before any other message, a batch can still appear.
            let mut passed = 0;
            // Retries and operators' actions are signed, and are out of order.
            for peeked in page.iter().filter(|it| it.message.property(property::SIGNATURE).is_none()) {
                let record = jumps.identify(&self.options.topic, &peeked.message);
                let Some(record) = record.filter(|record| !self.is_newer(record)) else { continue };
                passed = peeked.sequence.0 + 1;
                let start = self.log_start(record.partition);
                if jumps.locate(&record).is_some_and(|range| range.end > range.start.max(start))
                    && pending.remove(&record.partition)
                {
                    let offset = jumps.lowest_from(&record);
                    let first = FirstUnfinished { offset, time: record.time.filter(|_| offset == record.at.offset) };
                    heads.insert(record.partition, QueueHead { sequence: peeked.sequence.0, record: first });
                    size = FIRST_PEEK;
                }
            }
            for partition in &pending {
                heads.entry(*partition).and_modify(|head| head.sequence = head.sequence.max(passed));
            }
            if passed == 0 && page.iter().any(|peeked| self.ends_scan(peeked)) {
                break;
            }
        }
        for partition in pending {
            heads.entry(partition).and_modify(|head| head.record = self.stored(partition));
        }
        Ok(())
    }

    /// Whether the reader stored this message after the position. An operator's copy of a record has no arrival time.
    fn ends_scan(&self, Peeked { message, .. }: &Peeked) -> bool {
        let record = self.position.jumps.identify(&self.options.topic, message);
        message.first_stored_at.is_some() && record.is_some_and(|record| self.is_newer(&record))
    }

    /// Queued and parked messages in sequence order, without gaps. Parking keeps a message's sequence number.
    async fn peek(&self, from: i64, size: usize) -> Result<Vec<Peeked>, Error> {
        let Backlog { queue, transport, .. } = self.backlog;
        let mut all = Vec::new();
        let mut end = i64::MAX;
        for part in [Part::Active, Part::Parked] {
            let page = transport.peek(queue, part, None, SequenceNumber(from), size).await.map_err(Error::Queue)?;
            end = page.last().map_or(end, |last| end.min(last.sequence.0));
            all.extend(page);
        }
        all.retain(|peeked| peeked.sequence.0 <= end);
        all.sort_by_key(|peeked| peeked.sequence.0);
        Ok(all)
    }

    async fn remove_resolved(&self, failures: &mut Failures) -> Result<(), Error> {
        for (partition, events) in &mut failures.by_partition {
            while let Some((_, end, id)) = events.first() {
                if *end > self.log_start(*partition) {
                    let rows = self.backlog.store.find_events(id.as_str()).await?;
                    let own = rows.iter().find(|it| it.endpoint == self.options.endpoint && it.outcome.event_id == *id);
                    if own.is_some_and(|row| !row.outcome.outcome.is_final()) {
                        break;
                    }
                }
                failures.seen.remove(id);
                events.pop_first();
            }
        }
        Ok(())
    }

    async fn add_failures(&self, failures: &mut Failures) -> Result<(), Error> {
        let now = self.backlog.transport.clock_skew().apply(sprag_clock::now());
        let pages = self.list_failures(failures, failures.listed_at).await?;
        if pages > 1 {
            // An event that has changed meanwhile has moved to the first page.
            self.list_failures(failures, Some(now)).await?;
        }
        if failures.listed_at.replace(now).is_none() {
            failures.initial_count = failures.seen.len();
        }
        Ok(())
    }

    /// Returns the number of pages.
    async fn list_failures(&self, failures: &mut Failures, since: Option<Timestamp>) -> Result<usize, Error> {
        let filter = EventFilter {
            endpoint: Some(self.options.endpoint.clone()),
            outcomes: vec![Outcome::Failed, Outcome::Handoff],
            since: since.map(|time| time.before(COMMIT_DELAY)),
            ..EventFilter::default()
        };
        let mut page = Page { after: None, limit: EVENTS_PAGE };
        let mut pages = 0;
        while pages == 0 || page.after.is_some() {
            let listing = self.backlog.store.events(&filter, &page).await?;
            for row in listing.items {
                if !failures.seen.contains(&row.outcome.event_id) {
                    self.add_failure(failures, row.outcome.event_id).await?;
                }
            }
            page.after = listing.next;
            pages += 1;
        }
        Ok(pages)
    }

    async fn add_failure(&self, failures: &mut Failures, id: EventId) -> Result<(), Error> {
        let jumps = &self.position.jumps;
        let message = self.backlog.store.kept_message(&self.options.endpoint, &id).await?;
        failures.seen.insert(id.clone());
        let Some(record) = message.and_then(|it| jumps.identify(&self.options.topic, &it)) else { return Ok(()) };
        match jumps.locate(&record) {
            Some(range) if range.end > range.start.max(self.log_start(record.partition)) => {
                let first = FirstUnfinished { offset: range.start, time: record.time };
                failures.by_partition.entry(record.partition).or_default().insert((first, range.end, id));
            }
            Some(_) => {}
            None => failures.superseded.push(id),
        }
        Ok(())
    }
}
