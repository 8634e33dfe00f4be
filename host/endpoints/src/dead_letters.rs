//! Reads a dead-letter queue. On a remote broker, only its first [`SEARCH_LIMIT`] messages are listed.

use std::collections::BTreeSet;

use sprag_api::{Cancellation, Result};
use sprag_core::ids::{EntityName, SequenceNumber};
use sprag_transport::{Part, Peeked, SEARCH_LIMIT, Transport};

/// Dead letters that are peeked, replayed or removed together.
pub const BATCH_SIZE: usize = 200;
/// The verb of the audit entry for dropped dead letters.
pub const DROP_VERB: &str = "dead-letters-drop";

pub struct DeadLetterSelection<T> {
    pub items: BTreeSet<T>,
    /// False if further dead letters lie beyond the limit.
    pub is_complete: bool,
}

pub struct DeadLetterQueue<'a> {
    pub transport: &'a dyn Transport,
    pub entity: &'a EntityName,
    pub cancellation: &'a Cancellation,
}

impl DeadLetterQueue<'_> {
    /// The requested numbers, or if there are none, those of the current dead letters. A message that is dead-lettered
    /// later, or again after its replay, is not included.
    pub async fn select(&self, requested: &[SequenceNumber]) -> Result<DeadLetterSelection<SequenceNumber>> {
        if !requested.is_empty() {
            return Ok(DeadLetterSelection { items: requested.iter().copied().collect(), is_complete: true });
        }
        let mut items = BTreeSet::new();
        let mut from = SequenceNumber(0);
        loop {
            let page = self.peek(from).await?;
            let Some(last) = page.iter().map(|letter| letter.sequence).max() else {
                return Ok(DeadLetterSelection { items, is_complete: true });
            };
            if self.transport.metered().is_some() && items.len() >= SEARCH_LIMIT {
                return Ok(DeadLetterSelection { items, is_complete: false });
            }
            items.extend(page.into_iter().map(|letter| letter.sequence));
            from = SequenceNumber(last.0.saturating_add(1));
        }
    }

    /// The next batch of the wanted dead letters, whose numbers it removes. `None` if no more exist.
    pub async fn next(&self, wanted: &mut BTreeSet<SequenceNumber>) -> Result<Option<Vec<Peeked>>> {
        while let Some(first) = wanted.first() {
            let mut found = self.peek(*first).await?;
            let last = found.iter().map(|letter| letter.sequence).max();
            found.retain(|letter| wanted.contains(&letter.sequence));
            wanted.retain(|number| last.is_some_and(|last| *number > last));
            if !found.is_empty() {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    async fn peek(&self, from: SequenceNumber) -> Result<Vec<Peeked>> {
        if self.transport.metered().is_some() {
            self.cancellation.check()?;
        }
        Ok(self.transport.peek(self.entity, Part::DeadLetters, None, from, BATCH_SIZE).await?)
    }
}
