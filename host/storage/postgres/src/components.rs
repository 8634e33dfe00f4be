//! The parts of handlers' components.

use bytes::Bytes;
use sprag_macros::async_trait;
use sprag_sql::{
    common::fault::Fault,
    common::row::{Parameter, Row, bytes, text},
    pool::Lender as _,
    sql_store::link::Pool,
};
use sprag_store::{Error, components::Components};

const INSERT: &str = "INSERT INTO sprag_component (id, part, content) VALUES ($1, $2, $3) ON CONFLICT DO NOTHING";
const READ: &str = "SELECT content FROM sprag_component WHERE id = $1 AND part = $2";
const IDS: &str = "SELECT DISTINCT id FROM sprag_component ORDER BY id";
/// Deleting all parts of a large component at once can exceed the statement timeout.
const DELETE_BATCH: &str = "DELETE FROM sprag_component WHERE id = $1 \
    AND part IN (SELECT part FROM sprag_component WHERE id = $1 ORDER BY part LIMIT 32) RETURNING id";

pub(crate) struct ComponentTable(pub(crate) Pool);

impl ComponentTable {
    async fn execute(&self, sql: &'static str, values: Vec<Parameter>) -> Result<(), Error> {
        self.0.call(move |link| Box::pin(async move { link.execute(sql, values).await.map(drop) })).await
    }

    async fn query<T: Send + 'static>(
        &self,
        sql: &'static str,
        values: Vec<Parameter>,
        read: fn(&Row) -> Result<T, Fault>,
    ) -> Result<Vec<T>, Error> {
        self.0.call(move |link| Box::pin(async move { link.rows(sql, values).await?.iter().map(read).collect() })).await
    }
}

#[async_trait]
impl Components for ComponentTable {
    async fn insert_part(&self, id: &str, part: u32, content: Bytes) -> Result<(), Error> {
        self.execute(INSERT, vec![id.to_owned().into(), i64::from(part).into(), content[..].into()]).await
    }

    async fn read_part(&self, id: &str, part: u32) -> Result<Option<Bytes>, Error> {
        let key = vec![id.to_owned().into(), i64::from(part).into()];
        Ok(self.query(READ, key, |row| bytes(row, 0).map(Bytes::copy_from_slice)).await?.pop())
    }

    async fn component_ids(&self) -> Result<Vec<String>, Error> {
        self.query(IDS, Vec::new(), |row| text(row, 0)).await
    }

    async fn delete_component(&self, id: &str) -> Result<(), Error> {
        while !self.query(DELETE_BATCH, vec![id.to_owned().into()], |_| Ok(())).await?.is_empty() {}
        Ok(())
    }
}
