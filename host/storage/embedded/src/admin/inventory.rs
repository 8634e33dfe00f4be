//! Lists the stored entities, from a running engine or from its file.

use std::{fmt::Write as _, os::unix::ffi::OsStrExt as _, path::Path};

use rusqlite::{Connection, OpenFlags};
use sprag_entities::StoredEntity;

use super::entities::{self, LoadError};
use crate::{Engine, FILE, messages};

impl Engine {
    /// In the order of creation.
    pub fn inventory(&self) -> Vec<StoredEntity> {
        let topology = self.shared.topology();
        self.shared.with_index(|index| {
            let existing = topology.entities.iter().zip(&index.entities).filter(|(entity, _)| !entity.is_gone());
            let stored = existing.map(|(entity, state)| StoredEntity {
                active: state.counts.active,
                scheduled: state.counts.scheduled,
                parked: state.counts.parked + state.counts.deferred,
                dead_letters: state.counts.dead + state.counts.transfer,
                ..StoredEntity::new(entity.spec.clone(), entity.declared.is_some())
            });
            stored.collect()
        })
    }
}

/// Reads the entities that `select` accepts from a data directory, whether or not a host is using it. Changes nothing.
pub fn read_inventory(
    directory: &Path,
    select: impl Fn(&StoredEntity) -> bool,
) -> Result<Vec<StoredEntity>, LoadError> {
    let file = directory.join(FILE);
    if !file.try_exists()? {
        return Ok(Vec::new());
    }
    let connection = open(&file)?;
    let mut found = Vec::new();
    for entity in entities::load(&connection)?.entities {
        let stored = StoredEntity::new(entity.spec.clone(), entity.declared.is_some());
        found.extend(select(&stored).then_some((entity.id, stored)));
    }
    if !found.is_empty() {
        count_messages(&connection, &mut found)?;
    }
    Ok(found.into_iter().map(|(_, stored)| stored).collect())
}

/// A stopped engine has no write-ahead log, and an ordinary reader would create one and leave it behind.
fn open(file: &Path) -> rusqlite::Result<Connection> {
    let mut uri = "file:".to_owned();
    for byte in file.as_os_str().as_bytes() {
        write!(uri, "%{byte:02x}").expect("writing to a string cannot fail");
    }
    if !file.with_extension("db-wal").exists() {
        uri.push_str("?immutable=1");
    }
    Connection::open_with_flags(uri, OpenFlags::SQLITE_OPEN_READ_ONLY | OpenFlags::SQLITE_OPEN_URI)
}

fn count_messages(connection: &Connection, entities: &mut [(i64, StoredEntity)]) -> rusqlite::Result<()> {
    let sql = "SELECT entity, state, count(*) FROM message WHERE seq NOT IN settled GROUP BY entity, state";
    let mut statement = connection.prepare(sql)?;
    let mut rows = statement.query([])?;
    while let Some(row) = rows.next()? {
        let (id, state, count): (i64, i64, i64) = (row.get(0)?, row.get(1)?, row.get(2)?);
        let Some((_, stored)) = entities.iter_mut().find(|(other, _)| *other == id) else { continue };
        *match state {
            0 => &mut stored.active,
            messages::SCHEDULED => &mut stored.scheduled,
            messages::PARKED | messages::DEFERRED => &mut stored.parked,
            _ => &mut stored.dead_letters,
        } += count.unsigned_abs();
    }
    Ok(())
}
