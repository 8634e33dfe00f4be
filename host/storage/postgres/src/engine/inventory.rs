//! Lists the stored entities, from a running engine or without opening one.

use sprag_entities::{EntitySpec, StoredEntity};
use sprag_sql::common::fault::Fault;

use super::{catalog::is_tombstone, handle::PostgresEngine};
use crate::{
    connections::Connection,
    driver::ReadColumn as _,
    options::{OpenError, Options},
    pool::Connections,
};

/// Works on schema 6 too, so that `sprag check` can run before an upgrade.
const INVENTORY: &str = "SELECT name, spec, d.* FROM sprag_entity e, LATERAL (SELECT \
     sum(messages) FILTER (WHERE part = 0)::bigint, sum(messages) FILTER (WHERE part = 1)::bigint, \
     sum(messages) FILTER (WHERE part = 2)::bigint, sum(messages) FILTER (WHERE part > 2)::bigint \
     FROM sprag_depth WHERE entity = e.id) d ORDER BY id";

const COUNT_FAILED: &str = "SELECT count(*) FROM sprag_staged WHERE retry_at IS NOT NULL";

impl PostgresEngine {
    /// The number of rows in `sprag_staged` that wait for a retry or are too large to route.
    pub async fn count_failed_staged(&self) -> Result<u64, sprag_store::Error> {
        self.queues.count(COUNT_FAILED, Vec::new()).await
    }

    /// In the order of creation.
    pub async fn inventory(&self) -> Result<Vec<StoredEntity>, sprag_store::Error> {
        self.queues.call(|connection| Box::pin(read(connection))).await
    }

    /// The same without changing the database. Empty if it has no queue tables yet.
    pub async fn read_inventory(options: &Options) -> Result<Vec<StoredEntity>, OpenError> {
        let connections = Connections::new(options)?;
        let found = connections.open(|connection| {
            Box::pin(async move {
                let table = connection.row("SELECT WHERE to_regclass('sprag_entity') IS NOT NULL", &[]).await?;
                Ok(if table.is_some() { read(connection).await? } else { Vec::new() })
            })
        });
        found.await
    }
}

async fn read(connection: Connection<'_>) -> Result<Vec<StoredEntity>, Fault> {
    let mut found = Vec::new();
    for row in connection.rows(INVENTORY, &[]).await? {
        let (name, spec): (&str, _) = (row.read(0)?, serde_json::from_str::<EntitySpec>(row.read(1)?));
        let spec = spec.map_err(|error| Fault::Unreadable(format!("entity {name}: {error}")))?;
        let count = |column: usize| row.read(column).map(|sum: Option<i64>| sum.unwrap_or(0).max(0).cast_unsigned());
        let (active, scheduled, parked, dead_letters) = (count(2)?, count(3)?, count(4)?, count(5)?);
        if !is_tombstone(&spec) {
            found.push(StoredEntity { spec, was_declared: true, active, scheduled, parked, dead_letters });
        }
    }
    Ok(found)
}
