//! The queries of one run, and the locks that each of them holds. A rollback to a savepoint and a suspension release
//! locks, so the ledger follows both.

use std::{
    collections::{HashMap, HashSet},
    sync::Arc,
};

use sprag_core::sql::{Rows, Statement};
use sprag_store::{
    read_set::{Read, ReadSet},
    run_history::Writes,
};

use super::shapes::Analysis;

/// Counts the run's queries, writes and locks.
type Position = u64;

pub(super) struct Query {
    pub(super) analysis: Arc<Analysis>,
    /// The writes against which it is guarded. Empty if it holds no lock.
    guarded: Writes,
    locked_at: Position,
    /// The last write to one of its tables before it.
    follows_write_at: Position,
    pub(super) was_rolled_back: bool,
    pub(super) was_suspended: bool,
}

impl Query {
    pub(super) fn holds_locks(&self) -> bool {
        !self.guarded.is_empty()
    }

    fn lacks_guard(&self, writes: &Writes) -> bool {
        self.analysis.shape.read.keys().any(|table| writes.get(table) > self.guarded.get(table))
    }
}

#[derive(Default)]
pub(super) struct Ledger {
    queries: ReadSet<Query>,
    position: Position,
    /// The position of each of the handler's savepoints.
    savepoints: Vec<Position>,
    last_writes: HashMap<String, Position>,
    /// A query that cannot be confirmed after a suspension holds locks.
    has_irreplaceable_locks: bool,
    /// A table has been written for the first time, or locks have been released, since the last search.
    may_lack_guards: bool,
}

impl Ledger {
    pub(super) fn queries(&self) -> &[Read<Query>] {
        &self.queries
    }

    /// One query of each shape.
    pub(super) fn distinct_queries(&self) -> impl Iterator<Item = &Query> {
        let mut seen = HashSet::new();
        self.queries.iter().map(|read| &read.context).filter(move |query| seen.insert(query.analysis.id))
    }

    pub(super) fn has_written(&self) -> bool {
        !self.last_writes.is_empty()
    }

    pub(super) fn allows_suspension(&self) -> bool {
        !self.has_irreplaceable_locks
    }

    pub(super) fn add_query(&mut self, statement: &Statement, analysis: Arc<Analysis>, guarded: Writes, rows: &Rows) {
        let last_write = analysis.shape.read.keys().filter_map(|table| self.last_writes.get(table)).max();
        let query = Query {
            follows_write_at: last_write.copied().unwrap_or_default(),
            analysis,
            guarded: Writes::new(),
            locked_at: 0,
            was_rolled_back: false,
            was_suspended: false,
        };
        self.queries.add(statement, query, Ok(rows));
        self.set_guard(self.queries.len() - 1, guarded);
    }

    pub(super) fn set_guard(&mut self, index: usize, guarded: Writes) {
        self.position += 1;
        let query = &mut self.queries[index].context;
        query.guarded = guarded;
        query.locked_at = self.position;
        self.has_irreplaceable_locks |= query.holds_locks() && !query.analysis.shape.outlasts_transaction();
    }

    pub(super) fn add_write(&mut self, table: &str) {
        self.position += 1;
        self.last_writes.insert(table.to_owned(), self.position);
    }

    pub(super) fn note_new_table(&mut self) {
        self.may_lack_guards = true;
    }

    /// The indexes of the queries that are not guarded against `writes`. The caller guards them, or ends the run.
    pub(super) fn take_unguarded(&mut self, writes: &Writes) -> Vec<usize> {
        if !std::mem::take(&mut self.may_lack_guards) {
            return Vec::new();
        }
        (0..self.queries.len()).filter(|index| self.queries[*index].context.lacks_guard(writes)).collect()
    }

    /// Follows the creation or release of savepoints.
    pub(super) fn set_depth(&mut self, depth: usize) {
        self.savepoints.resize(depth, self.position);
    }

    /// Follows a rollback to the innermost savepoint. `has_settings`: it may have changed what a query returns.
    ///
    /// With `trusts_keys`, a query that cannot be confirmed stays guarded by the advisory lock with which the repeat has
    /// begun. Otherwise each repeat would end in the same conflict.
    pub(super) fn roll_back(&mut self, has_settings: bool, trusts_keys: bool) {
        let Some(&savepoint) = self.savepoints.last() else { return };
        // Such a result cannot be confirmed, because the rows that it showed no longer exist.
        self.queries.retain(|query| query.follows_write_at <= savepoint);
        self.last_writes.values_mut().for_each(|position| *position = savepoint.min(*position));
        for read in self.queries.iter_mut() {
            let is_confirmable = read.statement().is_some() && read.context.analysis.shape.is_repeatable;
            let query = &mut read.context;
            if query.locked_at > savepoint && (is_confirmable && !has_settings || !trusts_keys) {
                query.guarded.clear();
                query.was_rolled_back = true;
            }
        }
        self.may_lack_guards = true;
    }

    pub(super) fn suspend(&mut self) {
        for read in self.queries.iter_mut() {
            read.context.guarded.clear();
            read.context.was_suspended = true;
        }
        self.may_lack_guards = true;
    }
}
