//! Deletes expired records with the request units that messages leave unused.

use std::{collections::HashSet, time::Duration};

use futures_util::future::try_join_all;
use sprag_core::{ids::EndpointName, time::Timestamp};
use tokio::sync::Mutex;

use super::{
    client::{Client, Request},
    fault::Fault,
    query::{self, Found},
};

const CONCURRENT_DELETES: usize = 8;
/// At about 6 request units per delete, this is a quarter of the smallest container's 400 RU/s.
const FIRST_DELAY: Duration = Duration::from_millis(500);
const MAX_DELAY: Duration = Duration::from_secs(8);

/// Paces the purges of all endpoints that share a container.
#[derive(Default)]
pub(super) struct Purger {
    /// The delay before each group of deletes. It doubles when any request is throttled, and otherwise decays.
    delay: Mutex<Duration>,
}

impl Purger {
    /// A short count tells the caller that the purge has caught up, so this continues past records that another host
    /// deleted first.
    pub(super) async fn purge(
        &self,
        client: &Client,
        endpoint: &EndpointName,
        before: Timestamp,
        limit: u32,
    ) -> Result<u32, Fault> {
        let (mut deleted, mut attempted) = (0, HashSet::new());
        loop {
            let mut found = query::oldest(client, endpoint, before, limit - deleted).await?;
            let is_last = found.len() < (limit - deleted) as usize;
            found.retain(|record| attempted.insert(record.id.clone()));
            for group in found.chunks(CONCURRENT_DELETES) {
                deleted += self.delete_group(client, group).await?;
            }
            if is_last || found.is_empty() {
                return Ok(deleted);
            }
        }
    }

    async fn delete_group(&self, client: &Client, group: &[Found]) -> Result<u32, Fault> {
        let mut delay = self.delay.lock().await;
        let throttled = client.throttled();
        tokio::time::sleep(*delay).await;
        let deleted = try_join_all(group.iter().map(|record| delete(client, record))).await;
        *delay = if client.throttled() > throttled {
            (*delay * 2).clamp(FIRST_DELAY, MAX_DELAY)
        } else {
            delay.mul_f64(0.98)
        };
        Ok(deleted?.into_iter().sum())
    }
}

/// Returns 0 if the record is gone, or was written again since the query.
async fn delete(client: &Client, record: &Found) -> Result<u32, Fault> {
    let answer = client.call(Request::delete(&record.id, &record.etag)).await?;
    match (answer.status, answer.substatus) {
        (200 | 204, _) => Ok(1),
        (404, 0) | (412, _) => Ok(0),
        _ => Err(answer.refused()),
    }
}
