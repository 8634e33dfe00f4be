//! Lists the stored entities, from a running engine or without opening one.

use sprag_entities::{EntitySpec, StoredEntity};
use sprag_sql::common::fault::Fault;

use super::{PostgresEngine, catalog::is_tombstone};
use crate::{
    OpenError, Options,
    connections::{Connection, Connections},
    driver::ReadColumn as _,
};

/// Works on schema 6 too, so that `sprag check` can run before an upgrade.
const INVENTORY: &str = "SELECT name, spec, d.* FROM sprag_entity e, LATERAL (SELECT \
     sum(messages) FILTER (WHERE part = 0)::bigint, sum(messages) FILTER (WHERE part = 1)::bigint, \
     sum(messages) FILTER (WHERE part = 2)::bigint, sum(messages) FILTER (WHERE part > 2)::bigint \
     FROM sprag_depth WHERE entity = e.id) d ORDER BY id";

impl PostgresEngine {
    /// In the order of creation.
    pub async fn inventory(&self) -> Result<Vec<StoredEntity>, sprag_store::Error> {
        self.call(|connection| Box::pin(read(connection))).await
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
