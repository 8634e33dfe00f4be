//! The mark that `sprag move` leaves in a file whose messages PostgreSQL now has. An engine does not open such a file.
//!
//! It is a table, so that it stays with the file when that is copied or put in another directory.

use std::path::Path;

use rusqlite::Connection;

pub(crate) struct MoveMark {
    pub(crate) store: String,
    /// That of the file before it was marked, by which the target recognises a repeated move.
    pub(crate) fingerprint: String,
}

const DROP: &str = "DROP TABLE IF EXISTS sprag_moved";

impl MoveMark {
    pub(crate) fn read(connection: &Connection) -> rusqlite::Result<Option<Self>> {
        if !connection.prepare("SELECT 1 FROM sqlite_schema WHERE name = 'sprag_moved'")?.exists([])? {
            return Ok(None);
        }
        connection.query_row("SELECT store, fingerprint FROM sprag_moved", [], |row| {
            Ok(Some(Self { store: row.get(0)?, fingerprint: row.get(1)? }))
        })
    }

    /// The caller holds the directory's lock.
    pub(crate) fn write(&self, file: &Path) -> rusqlite::Result<()> {
        let mut connection = Connection::open(file)?;
        connection.pragma_update(None, "synchronous", "FULL")?;
        let transaction = connection.transaction()?;
        transaction.execute_batch(&format!("{DROP}; CREATE TABLE sprag_moved (store TEXT, fingerprint TEXT)"))?;
        transaction.execute("INSERT INTO sprag_moved VALUES (?1, ?2)", [&self.store, &self.fingerprint])?;
        transaction.commit()
    }

    /// The caller holds the directory's lock.
    pub(crate) fn remove(file: &Path) -> rusqlite::Result<()> {
        Connection::open(file)?.execute_batch(DROP)
    }
}
