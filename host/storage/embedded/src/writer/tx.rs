//! The writer's open transaction, as a command sees it.

use rusqlite::{Connection, Params, Row};
use sprag_core::time::Timestamp;
use sprag_entities::{EntityIndex, Topology, Unmatched};

use super::counters::Local;
use crate::{
    error::Stop,
    index::Change,
    memory::{Memory, cache::CachedMessage, capacity::FULL_ADVICE},
};

pub(crate) struct Tx<'a> {
    pub(crate) connection: &'a Connection,
    pub(crate) shared: &'a Memory,
    pub(crate) topology: &'a Topology,
    pub(crate) local: &'a mut Local,
    /// The group's time. Commands read no clock.
    pub(crate) now: Timestamp,
    /// Many commands share this transaction.
    pub(crate) is_busy: bool,
    /// A handler's statements precede this command's writes, behind a savepoint.
    pub(crate) in_run: bool,
    pub(crate) effects: Effects,
}

/// What a command changes in memory once its transaction has committed.
#[derive(Default)]
pub(crate) struct Effects {
    pub(crate) changes: Vec<Change>,
    /// New messages for the cache.
    pub(crate) fresh: Vec<(i64, CachedMessage)>,
    pub(crate) unmatched: Vec<Unmatched>,
    /// How many messages duplicate detection has dropped.
    pub(crate) duplicates: usize,
}

impl Tx<'_> {
    /// Runs a cached statement.
    pub(crate) fn execute(&self, sql: &str, params: impl Params) -> Result<usize, Stop> {
        Ok(self.connection.prepare_cached(sql)?.execute(params)?)
    }

    /// The first row of a cached statement, if there is one.
    pub(crate) fn first<T>(
        &self,
        sql: &str,
        params: impl Params,
        read: impl FnOnce(&Row<'_>) -> rusqlite::Result<T>,
    ) -> Result<Option<T>, Stop> {
        let mut statement = self.connection.prepare_cached(sql)?;
        let mut rows = statement.query(params)?;
        Ok(rows.next()?.map(read).transpose()?)
    }

    /// Changes the index after the commit.
    pub(crate) fn change(&mut self, change: Change) {
        self.effects.changes.push(change);
    }

    /// Rolls back the handler's statements. The group's other commands are not affected.
    pub(crate) fn drop_statements_of_run(&self) -> Result<(), Stop> {
        self.execute("ROLLBACK TO run", []).map(drop)
    }

    /// Refuses a send of `bytes` that would exceed a limit. Settlements and operator actions are never refused.
    pub(crate) fn admit(&self, entity: EntityIndex, bytes: u64) -> Result<(), Stop> {
        let check = |scope: Option<EntityIndex>, name: &str, used: u64, limit: u64| {
            if self.shared.refusals.admit(scope, used, limit, bytes) {
                return Ok(());
            }
            let text = format!("{name} is full: {used} of {limit} bytes are in use");
            Err(Stop::Full(if scope.is_none() { format!("{text}. {FULL_ADVICE}") } else { text }))
        };
        if let Some(limit) = self.shared.options.max_size {
            check(None, "the engine", self.shared.used_bytes(), limit)?;
        }
        let entities = &self.topology.entities;
        for target in std::iter::once(entity).chain(entities[entity].subscriptions.iter().copied()) {
            let spec = &entities[target].spec;
            let Some(limit) = spec.max_size else { continue };
            check(Some(target), spec.name.as_str(), self.shared.entity_bytes(target), limit)?;
        }
        Ok(())
    }
}
