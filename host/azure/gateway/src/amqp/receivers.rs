//! How many links receive from an entity. As on Azure, all subscriptions of a topic count together, and one more is refused.

use std::{collections::HashMap, sync::Arc};

use parking_lot::Mutex;
use sprag_embedded::client::Source;

use super::failure::Failure;

pub(super) struct Receivers {
    most: usize,
    /// By the name of the queue or topic.
    there: Mutex<HashMap<String, usize>>,
}

/// A receiver's place, until it is dropped.
pub(super) struct Seat {
    receivers: Arc<Receivers>,
    entity: String,
}

impl Receivers {
    pub(super) fn new(most: usize) -> Arc<Self> {
        Arc::new(Self { most, there: Mutex::default() })
    }

    pub(super) fn seat(self: &Arc<Self>, source: &Source) -> Result<Seat, Failure> {
        let entity = source.top_level();
        let mut there = self.there.lock();
        let count = there.entry(entity.clone()).or_default();
        if *count >= self.most {
            let text = format!("{entity} has {} receivers, which is the limit: close some", self.most);
            return Err(Failure::too_many(text));
        }
        *count += 1;
        drop(there);
        Ok(Seat { receivers: Arc::clone(self), entity })
    }
}

impl Drop for Seat {
    fn drop(&mut self) {
        let mut there = self.receivers.there.lock();
        if let Some(count) = there.get_mut(&self.entity) {
            *count -= 1;
            if *count == 0 {
                there.remove(&self.entity);
            }
        }
    }
}
