//! Workflow queries, which read the state.

use sprag_macros::async_trait;

use super::tables::MemoryStore;
use crate::{
    Error,
    query::{Listing, Page},
    workflows::{GroupCount, IndexedRecord, WorkflowIndex, WorkflowQuery, unindexed},
};

#[async_trait]
impl WorkflowIndex for MemoryStore {
    async fn workflow_groups(&self, query: &WorkflowQuery) -> Result<Vec<GroupCount>, Error> {
        unindexed::groups(self, query).await
    }

    async fn workflow_records(&self, query: &WorkflowQuery, page: &Page) -> Result<Listing<IndexedRecord>, Error> {
        unindexed::records(self, query, page).await
    }
}
