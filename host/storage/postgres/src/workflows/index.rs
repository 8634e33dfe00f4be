//! [`WorkflowIndex`] on a pool of connections.

use sprag_macros::async_trait;
use sprag_sql::pool::Lender as _;
use sprag_store::{
    Error, WorkflowIndex,
    query::{Listing, Page},
    workflows::{GroupCount, IndexedRecord, WorkflowQuery},
};

use super::read::{count_groups, in_snapshot, list_records};
use crate::pool::Connections;

/// This never waits for a lock, so it cannot deadlock with the commits that wait for it. Several hosts may run it.
const MERGE_COUNTS: &str = "WITH merged AS (DELETE FROM sprag_workflow_count WHERE ctid = ANY (ARRAY( \
     SELECT c.ctid FROM (SELECT scope, group_id FROM sprag_workflow_count GROUP BY scope, group_id \
     HAVING count(*) > 1 OR sum(count) = 0) g, LATERAL (SELECT ctid FROM sprag_workflow_count \
     WHERE scope = g.scope AND group_id = g.group_id FOR UPDATE SKIP LOCKED) c)) RETURNING *) \
     INSERT INTO sprag_workflow_count (scope, group_id, count, period, backend, description) \
     SELECT scope, group_id, sum(count), txid_current(), 0, max(description) FROM merged \
     GROUP BY scope, group_id HAVING sum(count) <> 0";

pub(crate) struct PostgresWorkflows {
    pub(crate) connections: Connections,
}

#[async_trait]
impl WorkflowIndex for PostgresWorkflows {
    async fn workflow_groups(&self, query: &WorkflowQuery) -> Result<Vec<GroupCount>, Error> {
        let query = query.clone();
        let call = self.connections.call(|lease| {
            let connection = lease.connection();
            Box::pin(in_snapshot(connection, count_groups(connection, query)))
        });
        call.await
    }

    async fn workflow_records(&self, query: &WorkflowQuery, page: &Page) -> Result<Listing<IndexedRecord>, Error> {
        let query = query.clone();
        let page = page.clone();
        let call = self.connections.call(|lease| {
            let connection = lease.connection();
            Box::pin(in_snapshot(connection, list_records(connection, query, page)))
        });
        call.await
    }

    async fn maintain_workflow_index(&self) -> Result<(), Error> {
        self.connections.call(|lease| Box::pin(async { lease.connection().execute(MERGE_COUNTS, &[]).await })).await?;
        Ok(())
    }
}
