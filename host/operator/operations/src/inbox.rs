//! Lists and purges deduplication records.

use async_trait::async_trait;
use sprag_api::{Caller, InboxFilter, Inboxes, Page, PurgeInbox, Result, view};
use sprag_store::query;

use crate::{Host, convert, listings::across};

/// Records deleted per transaction.
const BATCH: u32 = 1_000;

#[async_trait]
impl Inboxes for Host {
    async fn inbox(&self, filter: InboxFilter, page: Page) -> Result<view::Listing<view::InboxLine>> {
        let filter = query::InboxFilter::from(filter);
        // Like its deliveries, an endpoint's listing ignores an inbox that it used before.
        let inboxes = match &filter.endpoint {
            Some(name) => vec![self.endpoint(name)?.inbox_at.clone()],
            None => self.inboxes.clone(),
        };
        across!(inboxes, page, list(&filter), |_index, row| convert::inbox(row))
    }

    async fn purge_inbox(&self, request: PurgeInbox, caller: &Caller) -> Result<view::Done> {
        let (endpoint, before) = (&request.endpoint, request.before.0);
        let store = &self.endpoint(endpoint)?.store;
        let mut count = 0;
        loop {
            let deleted = store.purge_inbox(endpoint, before, BATCH).await?;
            count += u64::from(deleted);
            if deleted < BATCH {
                break;
            }
        }
        Ok(self.audited(Some(endpoint), caller, "purge-inbox", format!("before {before}"), request.reason, count).await)
    }
}
