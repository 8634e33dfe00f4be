//! Lists the stored entities, from a running engine or from its file.

use std::path::Path;

use rusqlite::Connection;
use sprag_entities::StoredEntity;

use super::entities::{self, LoadError};
use crate::{Engine, FILE, messages, read_only};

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
    let connection = read_only::open(&file)?;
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
