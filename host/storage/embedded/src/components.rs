//! The parts of handlers' components.

use bytes::Bytes;
use rusqlite::{Connection, OptionalExtension as _};
use sprag_macros::async_trait;
use sprag_store::{Error, components::Components};

use crate::engine::Engine;

const INSERT: &str = "INSERT OR IGNORE INTO sprag_component (id, part, content) VALUES (?1, ?2, ?3)";
const READ: &str = "SELECT content FROM sprag_component WHERE id = ?1 AND part = ?2";
const IDS: &str = "SELECT DISTINCT id FROM sprag_component ORDER BY id";
const DELETE: &str = "DELETE FROM sprag_component WHERE id = ?1";

#[async_trait]
impl Components for Engine {
    async fn insert_part(&self, id: &str, part: u32, content: Bytes) -> Result<(), Error> {
        let id = id.to_owned();
        self.shared.write(content.len(), move |tx| tx.execute(INSERT, (&id, part, &content[..]))).await?;
        Ok(())
    }

    async fn read_part(&self, id: &str, part: u32) -> Result<Option<Bytes>, Error> {
        let id = id.to_owned();
        Ok(self.shared.read_long(move |connection| Ok(read_part(connection, &id, part)?)).await?)
    }

    async fn component_ids(&self) -> Result<Vec<String>, Error> {
        Ok(self.shared.read_long(|connection| Ok(ids(connection)?)).await?)
    }

    async fn delete_component(&self, id: &str) -> Result<(), Error> {
        let id = id.to_owned();
        self.shared.write(4_096, move |tx| tx.execute(DELETE, [&id])).await?;
        Ok(())
    }
}

pub(crate) fn read_part(connection: &Connection, id: &str, part: u32) -> rusqlite::Result<Option<Bytes>> {
    connection.query_row(READ, (id, part), |row| row.get::<_, Vec<u8>>(0).map(Bytes::from)).optional()
}

pub(crate) fn ids(connection: &Connection) -> rusqlite::Result<Vec<String>> {
    connection.prepare(IDS)?.query_map([], |row| row.get(0))?.collect()
}
