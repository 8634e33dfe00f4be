//! Lists and purges deduplication records.

use sprag_api::{Caller, InboxFilter, Inboxes, Page, PurgeInbox, Result, view};
use sprag_endpoints::{AuditWriter, EndpointDirectory};
use sprag_macros::async_trait;
use sprag_store::query;
use sprag_worker::inbox::purges;

use crate::{convert, listings::across};

pub(crate) struct InboxService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) audit: AuditWriter,
}

#[async_trait]
impl Inboxes for InboxService {
    async fn inbox(&self, filter: InboxFilter, page: Page) -> Result<view::Listing<view::InboxLine>> {
        let filter = query::InboxFilter::from(filter);
        // Like its deliveries, an endpoint's listing ignores an inbox that it used before.
        let inboxes = match &filter.endpoint {
            Some(name) => vec![self.directory.endpoint(name)?.inbox_at.clone()],
            None => self.directory.inboxes().to_vec(),
        };
        across!(inboxes, page, list(&filter), |_index, row| convert::inbox(row))
    }

    async fn purge_inbox(&self, request: PurgeInbox, caller: &Caller) -> Result<view::Done> {
        let endpoint = &request.endpoint;
        let before = request.before.0;
        let count = purges::purge(self.directory.endpoint(endpoint)?, before).await?;
        Ok(self
            .audit
            .record_done(Some(endpoint), caller, "purge-inbox", format!("before {before}"), request.reason, count)
            .await)
    }
}
