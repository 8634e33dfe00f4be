//! Purges an inbox at an operator's request, and remembers how far it was purged.
//!
//! A copy of a purged message runs again, however long it waits. Without the mark, `delayed_duplicates` could not tell
//! a purged record from an expired one.

use std::sync::Arc;

use sprag_core::time::Timestamp;
use sprag_store::{Error, shared::SharedState};

use crate::config::EndpointConfig;

/// Holds one time per endpoint.
const NAMESPACE: &str = "\u{1}inbox-purges";
/// Records deleted per transaction.
const BATCH: u32 = 1_000;

fn marks(config: &EndpointConfig) -> SharedState {
    SharedState::in_namespace(Arc::clone(&config.records.it), NAMESPACE)
}

/// Deletes the records that are older than `before`, and returns their number.
pub async fn purge(config: &EndpointConfig, before: Timestamp) -> Result<u64, Error> {
    // A time in the future must not cover the messages that complete after this purge.
    let now = config.transport.clock_skew().apply(sprag_clock::now());
    let through = now.0.min(before.0.saturating_sub(1));
    raise_mark(config, through).await?;
    let mut count = 0;
    loop {
        let deleted = config.store.purge_inbox(&config.name, before, BATCH).await?;
        count += u64::from(deleted);
        if deleted < BATCH {
            return Ok(count);
        }
    }
}

async fn raise_mark(config: &EndpointConfig, through: i64) -> Result<(), Error> {
    let marks = marks(config);
    let key = config.name.as_str();
    loop {
        let (mark, version) = marks.get::<i64>(key).await?;
        if mark.is_some_and(|mark| mark >= through) || marks.compare_and_set(key, version, &through, None).await? {
            return Ok(());
        }
    }
}

/// Whether an operator has purged the record of a message that completed at this time.
pub(crate) async fn was_purged(config: &EndpointConfig, completed_at: Timestamp) -> Result<bool, Error> {
    let (mark, _) = marks(config).get::<i64>(config.name.as_str()).await?;
    Ok(mark.is_some_and(|through| completed_at.0 <= through))
}
