//! Connects the SQL Server modules to the store's interface.

use sprag_sql::sql_store::{
    dialect::{Connection, Dialect, types::*},
    link::{Link, LinkSource},
};
use sprag_store::Error;

use crate::{
    actions, batch, check, driver, erasure_reads, fences, leases, listings, listings as failures, outbox,
    pool::{Connections, Lease},
    purge,
    script::TICKS_A_MILLISECOND,
    state,
};

sprag_sql::dialect_items!(implement_dialect);

const DIALECT: Dialect = Dialect {
    statements: STATEMENTS,
    hashes_lease_owners: true,
    lost_race_is_error: true,
    event_keys_descend: true,
    inbox_ticks_per_millisecond: TICKS_A_MILLISECOND,
};

#[async_trait]
impl Connection for Lease {
    fn dialect(&self) -> &'static Dialect {
        &DIALECT
    }

    async fn commit_transaction(&mut self) -> Result<(), Fault> {
        self.connection().end(Ok(())).await
    }

    async fn roll_back(&mut self) -> Result<(), Fault> {
        self.connection().roll_back().await
    }

    fn recycle(mut self: Box<Self>) {
        self.set_clean(true);
    }
}

#[async_trait]
impl LinkSource for Connections {
    async fn link(&self) -> Result<Link, Error> {
        Ok(Box::new(self.lend_for_call().await?))
    }
}
