//! Finds the first event with a duplicate's message id.
//!
//! NimBus derives message ids from the payload, and each copy becomes an event. The store returns all of them, so the
//! result is cached for ids with many copies.

use std::{collections::HashMap, time::Duration};

use parking_lot::Mutex;
use sprag_core::{effect::OutcomeWrite, ids::MessageId};
use sprag_store::Error;
use tokio::time::Instant;

use crate::config::EndpointConfig;

const MIN_COPIES: usize = 16;
const CAPACITY: usize = 4_096;
const MAX_AGE: Duration = Duration::from_secs(3_600);

#[derive(Default)]
pub(crate) struct Originals(Mutex<HashMap<MessageId, (Instant, OutcomeWrite)>>);

impl Originals {
    /// The outcome can be out of date, so it is only fit for a log line.
    pub(crate) async fn find(&self, config: &EndpointConfig, id: &MessageId) -> Result<Option<OutcomeWrite>, Error> {
        if let Some((_, original)) = self.0.lock().get(id).filter(|(read_at, _)| read_at.elapsed() < MAX_AGE) {
            return Ok(Some(original.clone()));
        }
        let mut rows = config.store.find_events(id.as_str()).await?;
        rows.retain(|row| row.endpoint == config.name && row.outcome.source_id.as_ref() == Some(id));
        let Some(first) = rows.iter().min_by_key(|row| row.ordinal) else { return Ok(None) };
        if rows.len() >= MIN_COPIES {
            let mut cache = self.0.lock();
            if cache.len() == CAPACITY {
                cache.clear();
            }
            cache.insert(id.clone(), (Instant::now(), first.outcome.clone()));
        }
        Ok(Some(first.outcome.clone()))
    }
}
