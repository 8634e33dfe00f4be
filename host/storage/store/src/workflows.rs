//! The index of workflows, which finds and counts records without reading the others.
//!
//! A record is a state value, and [`index_rows`] derives its rows. Each row belongs to a [`WorkflowGroup`], whose size
//! the store keeps. A query first selects groups, and then reads only their rows.

mod moves;
mod query;
mod rows;
pub mod unindexed;

use sprag_macros::async_trait;

pub use self::{
    moves::{VersionMove, VersionMoves},
    query::{GroupCount, IndexedRecord, Position, WorkflowQuery, cut_page},
    rows::{IndexRow, WaitCount, WaitName, WorkflowGroup, current_waits, index_rows},
};
use crate::{
    error::Error,
    paging::{Listing, Page},
};

/// A result reflects every write that committed before the call.
#[async_trait]
pub trait WorkflowIndex: Send + Sync + 'static {
    /// The groups that match and are not empty, in no particular order.
    async fn workflow_groups(&self, query: &WorkflowQuery) -> Result<Vec<GroupCount>, Error>;

    /// The matching records, newest first.
    async fn workflow_records(&self, query: &WorkflowQuery, page: &Page) -> Result<Listing<IndexedRecord>, Error>;

    /// Compacts the counts, in a store that needs it. This changes no result.
    async fn maintain_workflow_index(&self) -> Result<(), Error> {
        Ok(())
    }
}
