//! Reads and empties a dead-letter queue. On a remote broker, only its first [`SEARCH_LIMIT`] messages are listed.

use std::{collections::BTreeSet, ops::ControlFlow};

use sprag_api::{Cancellation, Result};
use sprag_core::ids::{EntityName, SequenceNumber, SessionId};
use sprag_transport::{DeadLetterAction, Part, Peeked, SEARCH_LIMIT, Taken, Transport};

/// Dead letters that are peeked, replayed or removed together.
pub const BATCH_SIZE: usize = 200;

pub struct DeadLetterSelection {
    pub items: BTreeSet<SequenceNumber>,
    /// False if further dead letters lie beyond the limit.
    pub is_complete: bool,
}

pub struct DeadLetterQueue<'a> {
    pub transport: &'a dyn Transport,
    pub entity: &'a EntityName,
    pub cancellation: &'a Cancellation,
}

impl DeadLetterQueue<'_> {
    /// The current dead letters that are wanted. A message that is dead-lettered later, or again after its replay, is
    /// not included.
    pub async fn select(&self, is_wanted: &(dyn Fn(&Peeked) -> bool + Sync)) -> Result<DeadLetterSelection> {
        let mut items = BTreeSet::new();
        let is_complete = self
            .scan(None, &mut |page| {
                items.extend(page.iter().filter(|letter| is_wanted(letter)).map(|letter| letter.sequence));
                ControlFlow::Continue(())
            })
            .await?;
        Ok(DeadLetterSelection { items, is_complete })
    }

    /// Visits the dead letters page by page, and returns false if it has stopped at a remote broker's limit. `session`
    /// only saves work: a remote broker also returns the letters of other sessions.
    pub async fn scan(
        &self,
        session: Option<&SessionId>,
        visit: &mut (dyn FnMut(&[Peeked]) -> ControlFlow<()> + Send),
    ) -> Result<bool> {
        let is_remote = self.transport.metered().is_some();
        let mut examined = 0;
        let mut from = SequenceNumber(0);
        loop {
            let page = self.peek(session.filter(|_| !is_remote), from).await?;
            let Some(last) = page.iter().map(|letter| letter.sequence).max() else { return Ok(true) };
            if is_remote && examined >= SEARCH_LIMIT {
                return Ok(false);
            }
            if visit(&page).is_break() {
                return Ok(true);
            }
            examined += page.len();
            from = SequenceNumber(last.0.saturating_add(1));
        }
    }

    /// The next batch of the wanted dead letters, whose numbers it removes. `None` if no more exist.
    pub async fn next(&self, wanted: &mut BTreeSet<SequenceNumber>) -> Result<Option<Vec<Peeked>>> {
        while let Some(first) = wanted.first() {
            let mut found = self.peek(None, *first).await?;
            let last = found.iter().map(|letter| letter.sequence).max();
            found.retain(|letter| wanted.contains(&letter.sequence));
            let after = last.and_then(|last| last.0.checked_add(1));
            *wanted = after.map(|after| wanted.split_off(&SequenceNumber(after))).unwrap_or_default();
            if !found.is_empty() {
                return Ok(Some(found));
            }
        }
        Ok(None)
    }

    /// Adds the replayed or removed dead letters to `count`, also those before an error.
    pub async fn take(&self, numbers: &[SequenceNumber], action: DeadLetterAction, count: &mut u64) -> Result<()> {
        let Self { transport, entity, cancellation } = *self;
        let taken = match (transport.metered(), action) {
            (Some(remote), _) => remote.take_dead_letters(entity, numbers, action, cancellation).await,
            (None, DeadLetterAction::Replay) => {
                Taken { count: transport.replay_dead_letters(entity, numbers).await?, error: None }
            }
            (None, DeadLetterAction::Remove) => {
                Taken { count: transport.remove_dead_letters(entity, numbers).await?, error: None }
            }
        };
        *count += taken.count;
        Ok(taken.into_result().map(drop)?)
    }

    async fn peek(&self, session: Option<&SessionId>, from: SequenceNumber) -> Result<Vec<Peeked>> {
        if self.transport.metered().is_some() {
            self.cancellation.check()?;
        }
        Ok(self.transport.peek(self.entity, Part::DeadLetters, session, from, BATCH_SIZE).await?)
    }
}
