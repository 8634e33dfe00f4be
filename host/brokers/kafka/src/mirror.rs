//! Finds the last stored records in a copy of their topic.
//!
//! MirrorMaker's translation of a group's offsets rounds down, so continuing at those would repeat records.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use tokio::time::{Instant, timeout_at};

use crate::{
    client::{LogPosition, Partition, Record, TopicClient, TopicState},
    error::Error,
    fingerprint::{Fingerprint, RecordPlace},
    position::Cursor,
};

/// A seek can scan twice, and the CLI waits for 90 s.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(30);
/// Reading waits for this.
const FINGERPRINT_TIMEOUT: Duration = Duration::from_secs(5);
/// The offsets directly before a cursor can be transaction markers or aborted records.
const LOOK_BACK: i64 = 32;
/// After a match, the search ends this many offsets past the last record with the same timestamp.
const LOOK_AHEAD: i64 = 1_000;

pub(crate) type Cursors = BTreeMap<Partition, Cursor>;
type Ranges = BTreeMap<Partition, Range<i64>>;

/// How the record at the old offset compares with the last stored one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Comparison {
    Identical,
    OtherTimestamp,
    Different,
}

/// Why the offset in the copy is unknown.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum SearchError {
    #[error("Sprag knows no record before its stored offset")]
    NoFingerprint,
    #[error(
        "the last stored record, of {0}, is not there: the mirror is behind, has changed its timestamp, or Kafka has \
         deleted it"
    )]
    Missing(sprag_core::time::Timestamp),
    #[error("several records from offset {0} to {1} equal the last stored one")]
    Ambiguous(i64, i64),
    #[error("the search for the last stored record has timed out")]
    TimedOut,
}

/// Passes each range's records to `visit`, until that returns false. Returns the ranges that did not end in time.
async fn scan(
    client: &dyn TopicClient,
    mut ranges: Ranges,
    limit: Duration,
    mut visit: impl FnMut(&Record) -> bool,
) -> Result<Ranges, Error> {
    ranges.retain(|_, range| !range.is_empty());
    if ranges.is_empty() {
        return Ok(ranges);
    }
    let deadline = Instant::now() + limit;
    let from =
        BTreeMap::from_iter(ranges.iter().map(|(it, range)| (*it, LogPosition { offset: range.start, epoch: None })));
    let mut stream = client.read(from);
    while !ranges.is_empty() && Instant::now() < deadline {
        let Ok(next) = timeout_at(deadline, stream.next()).await else { break };
        let Some(fetched) = next? else { break };
        for record in &fetched.records {
            if ranges.get(&record.partition).is_some_and(|range| range.contains(&record.offset)) && !visit(record) {
                ranges.remove(&record.partition);
            }
        }
        ranges.retain(|partition, range| fetched.positions.get(partition).is_none_or(|next| next.offset < range.end));
    }
    Ok(ranges)
}

/// Fetches the record before each cursor, where there is one. A cursor that has not stored a record yet needs this.
pub(crate) async fn fetch_fingerprints(
    client: &dyn TopicClient,
    topic: &TopicState,
    cursors: &Cursors,
) -> Result<BTreeMap<Partition, Fingerprint>, Error> {
    let mut ranges = Ranges::new();
    for (&partition, cursor) in cursors {
        let offset = cursor.next.offset;
        if let Some(range) = topic.range(partition).filter(|range| offset <= range.end) {
            ranges.insert(partition, range.start.max(offset - LOOK_BACK)..offset);
        }
    }
    let mut found: BTreeMap<Partition, Fingerprint> = BTreeMap::new();
    let visit = |record: &Record| {
        let place = RecordPlace::of(record, found.get(&record.partition).map(|previous| previous.place));
        found.insert(record.partition, Fingerprint::new(record, place));
        true
    };
    let unfinished = scan(client, ranges, FINGERPRINT_TIMEOUT, visit).await?;
    found.retain(|partition, _| !unfinished.contains_key(partition));
    Ok(found)
}

/// Omits the partitions without a fingerprint, and those without a record at its offset.
pub(crate) async fn compare(
    client: &dyn TopicClient,
    topic: &TopicState,
    cursors: &Cursors,
) -> Result<BTreeMap<Partition, Comparison>, Error> {
    let mut ranges = Ranges::new();
    for (&partition, cursor) in cursors {
        if let Some((last, range)) = cursor.last.as_ref().zip(topic.range(partition)) {
            ranges.insert(partition, range.start.max(last.place.offset)..range.end.min(last.place.offset + 1));
        }
    }
    let mut found = BTreeMap::new();
    let visit = |record: &Record| {
        let comparison = match cursors[&record.partition].last.as_ref().filter(|last| last.has_content_of(record)) {
            Some(last) if last.place.time == record.timestamp => Comparison::Identical,
            Some(_) => Comparison::OtherTimestamp,
            None => Comparison::Different,
        };
        found.insert(record.partition, comparison);
        false
    };
    if !scan(client, ranges, SEARCH_TIMEOUT, visit).await?.is_empty() {
        return Err(Error::Unreachable("fetching the records at the stored offsets has timed out".into()));
    }
    Ok(found)
}

/// The search in one partition.
struct Search<'a> {
    wanted: &'a Fingerprint,
    previous: Option<RecordPlace>,
    matches: Vec<RecordPlace>,
    end: i64,
}

impl Search<'_> {
    /// Returns whether the search continues.
    fn visit(&mut self, record: &Record) -> bool {
        let place = RecordPlace::of(record, self.previous);
        self.previous = Some(place);
        if place.time == self.wanted.place.time {
            self.end = place.offset + LOOK_AHEAD;
            if self.wanted.has_content_of(record) {
                self.matches.push(place);
            }
        }
        self.matches.is_empty() || place.offset < self.end
    }

    fn next_offset(&self) -> Result<i64, SearchError> {
        let wanted = self.wanted.place;
        let ranked =
            Vec::from_iter(self.matches.iter().copied().filter(|it| it.rank.is_some() && it.rank == wanted.rank));
        match (&self.matches[..], &ranked[..]) {
            ([only], _) | (_, [only]) => Ok(only.offset + 1),
            ([], _) => Err(SearchError::Missing(wanted.time.unwrap_or_default())),
            ([first, .., last], _) => Err(SearchError::Ambiguous(first.offset, last.offset)),
        }
    }
}

/// The offset after each cursor's last record. Omits the partitions without a leader.
pub(crate) async fn search(
    client: &dyn TopicClient,
    topic: &TopicState,
    cursors: &Cursors,
) -> Result<BTreeMap<Partition, Result<i64, SearchError>>, Error> {
    let mut results = BTreeMap::new();
    let mut searches = BTreeMap::new();
    let mut ranges = Ranges::new();
    for (&partition, cursor) in cursors {
        let Some(range) = topic.range(partition) else { continue };
        let Some(wanted) = &cursor.last else {
            // Nothing precedes offset 0, so the whole copy is unread.
            results.insert(partition, if cursor.next.offset == 0 { Ok(0) } else { Err(SearchError::NoFingerprint) });
            continue;
        };
        let first = match wanted.place.time {
            Some(time) => client.offsets_at(vec![partition], time).await?.remove(&partition).unwrap_or(range.end),
            None => range.start,
        };
        // The earlier records give the first candidate its rank.
        ranges.insert(partition, range.start.max(first - LOOK_BACK)..range.end);
        searches.insert(partition, Search { wanted, previous: None, matches: Vec::new(), end: 0 });
    }
    let visit = |record: &Record| searches.get_mut(&record.partition).is_some_and(|search| search.visit(record));
    let unfinished = scan(client, ranges, SEARCH_TIMEOUT, visit).await?;
    for (partition, search) in searches {
        let result =
            if unfinished.contains_key(&partition) { Err(SearchError::TimedOut) } else { search.next_offset() };
        results.insert(partition, result);
    }
    Ok(results)
}
