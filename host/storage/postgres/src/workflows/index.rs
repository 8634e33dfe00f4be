//! [`WorkflowIndex`] on a pool of connections.

use sprag_macros::async_trait;
use sprag_sql::pool::Lender as _;
use sprag_store::{
    Error, WorkflowIndex,
    query::{Listing, Page},
    workflows::{GroupCount, IndexedRecord, WorkflowQuery},
};
use tokio::sync::Mutex;

use super::{
    maintenance::{self, MERGE_COUNTS},
    read::{count_groups, in_snapshot, list_records},
};
use crate::pool::Connections;

pub(crate) struct PostgresWorkflows {
    connections: Connections,
    /// Keeps concurrent queries from indexing the same records.
    catching_up: Mutex<()>,
}

impl PostgresWorkflows {
    pub(crate) fn new(connections: Connections) -> Self {
        Self { connections, catching_up: Mutex::new(()) }
    }

    /// Passes each marked record once, so it ends even while hosts of release 0.4.0 keep writing.
    async fn catch_up(&self) -> Result<(), Error> {
        if !self.connections.call(|lease| Box::pin(maintenance::is_outdated(lease.connection()))).await? {
            return Ok(());
        }
        let _alone = self.catching_up.lock().await;
        while self.connections.call(|lease| Box::pin(maintenance::backfill(lease.connection()))).await? {}
        let mut next = Some(("".into(), String::new()));
        while let Some(after) = next {
            next = self.connections.call(|lease| Box::pin(maintenance::repair(lease.connection(), after))).await?;
        }
        Ok(())
    }
}

#[async_trait]
impl WorkflowIndex for PostgresWorkflows {
    async fn workflow_groups(&self, query: &WorkflowQuery) -> Result<Vec<GroupCount>, Error> {
        self.catch_up().await?;
        let query = query.clone();
        let call = self.connections.call(|lease| {
            let connection = lease.connection();
            Box::pin(in_snapshot(connection, count_groups(connection, query)))
        });
        call.await
    }

    async fn workflow_records(&self, query: &WorkflowQuery, page: &Page) -> Result<Listing<IndexedRecord>, Error> {
        self.catch_up().await?;
        let query = query.clone();
        let page = page.clone();
        let call = self.connections.call(|lease| {
            let connection = lease.connection();
            Box::pin(in_snapshot(connection, list_records(connection, query, page)))
        });
        call.await
    }

    async fn maintain_workflow_index(&self) -> Result<(), Error> {
        self.catch_up().await?;
        self.connections.call(|lease| Box::pin(async { lease.connection().execute(MERGE_COUNTS, &[]).await })).await?;
        Ok(())
    }
}
