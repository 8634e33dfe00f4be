//! Connects the PostgreSQL modules to the store's interface.

use sprag_sql::{
    pool::Lender as _,
    sql_store::{
        dialect::{Connection, Dialect, types::*},
        link::{Link, LinkSource},
    },
};
use sprag_store::Error;

use crate::{
    actions, batch, check, driver, erasure_reads, failures, fences, leases, listings, optimistic, outbox,
    pool::{Connections, Lease},
    purge, state,
};

sprag_sql::dialect_items!(implement_dialect);

const DIALECT: Dialect = Dialect {
    statements: STATEMENTS,
    hashes_lease_owners: false,
    lost_race_is_error: false,
    event_keys_descend: false,
    inbox_ticks_per_millisecond: 1,
};

#[async_trait]
impl Connection for Lease {
    fn dialect(&self) -> &'static Dialect {
        &DIALECT
    }

    async fn record(&mut self, writes: &[&Prepared]) -> Result<Option<Locked>, Fault> {
        batch::record(self.connection(), writes).await.map(Some)
    }

    async fn commit_optimistically(&mut self, writes: &[&Prepared]) -> Result<bool, Fault> {
        optimistic::commit(self.connection(), writes).await
    }

    async fn counted_groups(
        &mut self,
        filter: &EventFilter,
        page: &GroupPage,
    ) -> Result<Option<Vec<FailureGroup>>, Fault> {
        failures::counted_groups(self.connection(), filter, page).await
    }

    async fn group_events(
        &mut self,
        filter: &EventFilter,
        after: Option<&Position>,
        limit: i64,
    ) -> Result<Option<Vec<Row>>, Fault> {
        failures::group_events(self.connection(), filter, after, limit).await
    }

    async fn commit_transaction(&mut self) -> Result<(), Fault> {
        self.connection().batch("COMMIT").await
    }

    async fn roll_back(&mut self) -> Result<(), Fault> {
        self.connection().batch("ROLLBACK").await
    }

    fn recycle(mut self: Box<Self>) {
        self.set_clean(true);
    }
}

#[async_trait]
impl LinkSource for Connections {
    async fn link(&self) -> Result<Link, Error> {
        Ok(Box::new(self.lend().await?))
    }
}
