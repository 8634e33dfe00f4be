//! Guards a run's queries with locks, so that concurrent runs give the results that they would give one at a time.
//!
//! The transaction stays at read committed, because a snapshot would hide from the author's own locks, and from Sprag's
//! commit, what others have committed since it began. Instead:
//!
//! - A query is *guarded* if the run also writes one of its tables, unless it takes locks itself. It then holds an
//!   advisory lock on its text and parameters, and locks the rows that it returns from tables whose rows the run changes.
//! - Before a write, each earlier query that lacks its guard takes the locks and is executed again. Another result is a
//!   conflict, and so is a query that cannot be executed again.
//! - The repeat after a conflict takes the locks as it reads. So does a run whose event type has needed them (`hints`).
//! - A run that has locks waits only briefly for more. Its repeat begins with all its advisory locks, in one order.
//!
//! `shapes` finds out what a statement does, `row_locks` how to lock its rows, and `ledger` records what is held.

mod hints;
mod ledger;
mod row_locks;
mod shape;
mod shapes;

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use sprag_core::{
    ids::Digest,
    sql::{Rows, Statement, StatementError, Tables},
    sql_savepoints::Command,
};
use sprag_sql::sql_store::transactions::is_over;
use sprag_store::run_history::{LockMode, RunHistory, Write, Writes, add_write};

use self::{
    hints::{Hint, Hints},
    ledger::Ledger,
    shape::Shape,
    shapes::{Analysis, Shapes},
};
use super::{
    executor::Executor,
    guard::{self, Checked},
    inquiry::{Inquiry, own_statement},
    precautions::Precautions,
};
use crate::pool::Lease;

/// The server's lock table is shared and small. Past this number, a run locks all guarded queries of a table at once.
const MAX_KEYS: usize = 200;
/// A query whose rows are locked by a separate statement is executed until it finds no new row, or is a conflict.
const MAX_EXECUTIONS: usize = 10;

/// What the transactions of one store share.
#[derive(Default)]
pub(crate) struct Knowledge {
    /// Otherwise no query is guarded.
    has_concurrent_runs: bool,
    /// Keeps the locks of stores in different schemas apart.
    schema: String,
    shapes: Shapes,
    hints: Hints,
}

impl Knowledge {
    pub(crate) fn for_store(schema: Option<&str>) -> Arc<Self> {
        Arc::new(Self { has_concurrent_runs: true, schema: schema.unwrap_or_default().to_owned(), ..Self::default() })
    }

    /// For the tables of a scenario, which executes one run at a time.
    pub(crate) fn for_scratch() -> Arc<Self> {
        Arc::default()
    }

    /// All hosts compute the same keys. They are negative, unlike Sprag's other constant keys and the hosts' numbers,
    /// and those of tables sort before those of queries, which is the order in which they are taken.
    fn key(&self, is_query: bool, parts: impl IntoIterator<Item = Option<impl AsRef<str>>>) -> i64 {
        let mut bytes = self.schema.as_bytes().to_vec();
        for part in parts {
            // Neither byte occurs in UTF-8.
            bytes.push(if part.is_some() { 0xff } else { 0xfe });
            bytes.extend(part.iter().flat_map(|text| text.as_ref().bytes()));
        }
        let hash = i64::from_le_bytes(*Digest::of(&bytes).0.first_chunk().expect("a digest has 32 bytes"));
        i64::MIN | i64::from(is_query) << 62 | hash & ((1 << 62) - 1)
    }
}

/// The guards of one run.
pub(super) struct Isolation {
    knowledge: Arc<Knowledge>,
    history: Arc<RunHistory>,
    ledger: Ledger,
    /// The locks that the server's transaction has taken before any savepoint. `None` until its first statement.
    lasting_locks: Option<BTreeMap<i64, LockMode>>,
    /// A query has taken locks since then.
    has_guards: bool,
    has_run_users_code: bool,
}

impl Isolation {
    pub(super) fn new(knowledge: Arc<Knowledge>, history: Arc<RunHistory>) -> Self {
        Self {
            knowledge,
            history,
            ledger: Ledger::default(),
            lasting_locks: None,
            has_guards: false,
            has_run_users_code: false,
        }
    }

    pub(super) fn allows_suspension(&self) -> bool {
        self.ledger.allows_suspension()
    }

    /// The server's transaction has ended, and the run continues in another.
    pub(super) fn suspend(&mut self) {
        self.ledger.suspend();
        self.lasting_locks = None;
        self.has_guards = false;
    }

    /// Follows a savepoint statement that has succeeded.
    pub(super) fn note_savepoint(&mut self, command: &Command, executor: &Executor) {
        self.ledger.set_depth(executor.savepoints.depth());
        if matches!(command, Command::RollBackTo(_)) {
            let has_settings = self.has_run_users_code || executor.has_changed_settings();
            self.ledger.roll_back(has_settings, self.history.findings.lock().has_lost_guard);
        }
    }

    pub(super) async fn execute(&mut self, mut inquiry: Inquiry<'_>) -> Result<Rows, StatementError> {
        self.take_known_locks(&mut inquiry).await?;
        let is_fresh = self.history.findings.lock().has_outdated_plan;
        let Some(analysis) = self.knowledge.shapes.find(&mut inquiry, is_fresh).await? else {
            return self.execute_unplanned(inquiry).await;
        };
        let shape = &analysis.shape;
        self.has_run_users_code |= shape.runs_users_code;
        self.expect(&shape.written);
        if shape.may_write() {
            self.guard_earlier_queries(inquiry.executor, inquiry.lease, inquiry.statement.time).await?;
        }
        let is_guardable = !shape.read.is_empty() && self.knowledge.has_concurrent_runs;
        let guard = if is_guardable { self.writes_to_guard_against(&analysis) } else { Writes::new() };
        let mut rows = match guard.is_empty() {
            true => run(&mut inquiry, &precautions_for(shape)).await?,
            false => self.read_locked(&mut inquiry, &analysis, &guard, false).await?,
        };
        if is_guardable {
            self.ledger.add_query(inquiry.statement, Arc::clone(&analysis), guard, &rows);
        }
        self.note_writes(shape, &mut rows)?;
        rows.is_drawn = shape.is_drawn;
        rows.uses_sequence = shape.is_drawn && shape.uses_sequence;
        Ok(rows)
    }

    /// The statement is going to fail, and the handler gets the error of its own text.
    async fn execute_unplanned(&mut self, mut inquiry: Inquiry<'_>) -> Result<Rows, StatementError> {
        let shape = Shape::opaque();
        let mut rows = run(&mut inquiry, &precautions_for(&shape)).await?;
        // Only the rewritten keys of advisory locks can have no plan for good. Otherwise a migration has intervened.
        if !inquiry.checked.takes_advisory_locks {
            return Err(StatementError::Conflict);
        }
        self.note_writes(&shape, &mut rows)?;
        Ok(rows)
    }

    /// Records the writes of a statement, and adds its tables to its result.
    fn note_writes(&mut self, shape: &Shape, rows: &mut Rows) -> Result<(), StatementError> {
        let mut written = std::mem::take(&mut rows.tables.written);
        written.retain(|table| !shape.written.contains_key(table));
        // The server lists the writes of the whole transaction, and not how each table was written.
        let indirect: Writes = written.iter().map(|table| (table.clone(), Write::Change)).collect();
        written.extend(shape.written.keys().cloned());
        written.iter().for_each(|table| self.ledger.add_write(table));
        rows.is_write |= !shape.written.is_empty();
        rows.tables = Tables { read: shape.read.keys().cloned().collect(), written };

        // It is too late to execute such a query again, because it would see this write.
        self.expect(&indirect);
        if !indirect.is_empty() && !self.unguarded_queries().is_empty() {
            return Err(StatementError::Conflict);
        }
        Ok(())
    }

    fn expect(&mut self, writes: &Writes) {
        for (table, write) in writes {
            if add_write(&mut self.history.findings.lock().writes, table, *write) {
                self.ledger.note_new_table();
            }
        }
    }

    fn unguarded_queries(&mut self) -> Vec<usize> {
        self.ledger.take_unguarded(&self.history.findings.lock().writes)
    }

    /// The writes to a query's tables that this delivery has made, or that it will probably make.
    fn writes_to_guard_against(&self, analysis: &Analysis) -> Writes {
        let findings = self.history.findings.lock();
        let (mut writes, mut unknown) = (Writes::new(), Writes::new());
        for table in analysis.shape.read.keys() {
            let mut expected = findings.writes.get(table).copied();
            match self.knowledge.hints.predict((self.history.kind, analysis.id), table) {
                Hint::Known(write) => expected = expected.max(write),
                Hint::Unknown => _ = unknown.insert(table.clone(), Write::Change),
            }
            writes.extend(expected.map(|write| (table.clone(), write)));
        }
        // This is the last chance to lock without a conflict. Another execution would see the run's own writes, or give
        // another random value or time.
        if !writes.is_empty() || !analysis.shape.outlasts_transaction() {
            writes.extend(unknown);
        }
        writes
    }

    /// Repeats take their locks in one order, so they cannot deadlock with each other.
    async fn take_known_locks(&mut self, inquiry: &mut Inquiry<'_>) -> Result<(), StatementError> {
        if self.lasting_locks.is_some() {
            return Ok(());
        }
        let locks = {
            let findings = self.history.findings.lock();
            if findings.has_conflict { findings.locks.clone() } else { BTreeMap::new() }
        };
        if !locks.is_empty() {
            let keys = locks.iter().map(|(key, mode)| (*key, *mode)).collect();
            let precautions = Precautions { keys, is_stateless: true, ..Precautions::default() };
            let statement = own_statement(inquiry.statement, Vec::new(), Vec::new());
            let result =
                Box::pin(inquiry.executor.lock_outside_savepoints(inquiry.lease, &statement, &precautions)).await;
            self.note_wait(result)?;
        }
        self.lasting_locks = Some(locks);
        Ok(())
    }

    fn note_wait<T>(&self, result: Result<T, StatementError>) -> Result<T, StatementError> {
        if matches!(result, Err(StatementError::Conflict)) {
            self.history.findings.lock().has_waited = true;
        }
        result
    }

    /// Every guarded query of the table shares this lock.
    fn table_key(&self, table: &str) -> i64 {
        self.knowledge.key(false, [Some(table)])
    }

    /// The advisory locks of a query, which a repeat then knows too.
    fn keys(&self, statement: &Statement, checked: &Checked<'_>, shape: &Shape) -> Vec<(i64, LockMode)> {
        let text = Some(statement.text[checked.start()..checked.end()].into());
        let query =
            self.knowledge.key(true, [text].into_iter().chain(statement.parameters.iter().map(|it| it.to_literal())));
        let known = &mut self.history.findings.lock().locks;
        let mut keys = Vec::from_iter(shape.read.keys().map(|table| (self.table_key(table), LockMode::Shared)));
        if known.len() < MAX_KEYS || known.contains_key(&query) {
            keys.push((query, LockMode::Exclusive));
        } else {
            keys[0].1 = LockMode::Exclusive;
        }
        keys.sort_unstable();
        for (key, mode) in &keys {
            known.entry(*key).and_modify(|known| *known = (*known).max(*mode)).or_insert(*mode);
        }
        keys
    }

    /// Executes a query with the locks that guard it against `writes`. With `has_earlier_result`, one execution is
    /// enough: the caller compares the two, and a row that is in both has been found by the locking passes.
    async fn read_locked(
        &mut self,
        inquiry: &mut Inquiry<'_>,
        analysis: &Analysis,
        writes: &Writes,
        has_earlier_result: bool,
    ) -> Result<Rows, StatementError> {
        let (statement, shape) = (inquiry.statement, &analysis.shape);
        let keys = self.keys(statement, inquiry.checked, shape);
        let changed = Vec::from_iter(writes.keys().filter(|table| writes[*table] == Write::Change));
        let table_keys = Vec::from_iter(changed.iter().map(|table| self.table_key(table)));
        let known = |key: i64| self.lasting_locks.as_ref().and_then(|locks| locks.get(&key).copied());
        let has_keys = keys.iter().all(|(key, mode)| known(*key) >= Some(*mode));
        let could_deadlock = self.has_guards
            || changed.len() > 1
            || !inquiry.executor.is_stateless()
            || !has_keys && self.lasting_locks.iter().any(|locks| !locks.is_empty());
        let has_turn = has_keys && table_keys.iter().all(|key| known(*key) == Some(LockMode::Exclusive));
        let is_impatient = could_deadlock && !has_turn;
        let precautions = &mut Precautions { keys, is_impatient, ..precautions_for(shape) };
        self.has_guards = true;

        let result = async {
            let mut locks = Vec::new();
            for table in changed {
                locks.push(analysis.row_lock(inquiry, table).await?);
            }
            let locks: Vec<_> = locks.iter().map(Arc::as_ref).collect();
            let columns = row_locks::apply(&locks, shape, inquiry, precautions);
            let mut earlier = Rows::default();
            for _ in 0..MAX_EXECUTIONS {
                let rows = run(inquiry, precautions).await?;
                let columns = columns.as_deref().filter(|_| !has_earlier_result);
                if columns.is_none_or(|columns| row_locks::were_all_seen(&rows, &earlier, columns)) {
                    return Ok(rows);
                }
                earlier = rows;
            }
            Err(StatementError::Conflict)
        };
        let result = result.await;
        // Different queries compete for these rows, so only the tables' keys can put their runs in order.
        if has_keys && is_impatient && matches!(result, Err(StatementError::Conflict)) {
            self.history.findings.lock().locks.extend(table_keys.iter().map(|key| (*key, LockMode::Exclusive)));
        }
        self.note_wait(result).map_err(|error| self.suspect_outdated_plan(error))
    }

    /// After a migration, the server can reject a locking clause that it has accepted before. The repeat asks again.
    fn suspect_outdated_plan(&self, error: StatementError) -> StatementError {
        let StatementError::Failed { code, .. } = &error else { return error };
        let is_rejection = code.starts_with("42") || code == "0A000";
        if is_rejection && !std::mem::replace(&mut self.history.findings.lock().has_outdated_plan, true) {
            return StatementError::Conflict;
        }
        error
    }

    /// Takes the locks that earlier queries lack, and confirms their results. Each may take `time`.
    async fn guard_earlier_queries(
        &mut self,
        executor: &mut Executor,
        lease: &Lease,
        time: Duration,
    ) -> Result<(), StatementError> {
        let mut pending = Vec::new();
        for index in self.unguarded_queries() {
            let read = &self.ledger.queries()[index];
            let statement = read.statement().map(|statement| again(statement, time));
            pending.push((index, Arc::clone(&read.context.analysis), statement));
        }
        // The repeat after a conflict must know the locks of all of them.
        for (_, analysis, statement) in &pending {
            if let Some(statement) = statement {
                self.keys(statement, &check(statement)?, &analysis.shape);
            }
        }
        for (index, analysis, statement) in pending {
            let confirmed = Box::pin(self.confirm(executor, lease, index, &analysis, statement)).await;
            if confirmed.is_err() && self.ledger.queries()[index].context.was_rolled_back {
                self.history.findings.lock().has_lost_guard = true;
            }
            confirmed?;
        }
        Ok(())
    }

    async fn confirm(
        &mut self,
        executor: &mut Executor,
        lease: &Lease,
        index: usize,
        analysis: &Analysis,
        statement: Option<Statement>,
    ) -> Result<(), StatementError> {
        let statement = statement.filter(|_| analysis.shape.is_repeatable).ok_or(StatementError::Conflict)?;
        let checked = check(&statement)?;
        let mut inquiry = Inquiry { executor, lease, statement: &statement, checked: &checked };
        let writes = self.writes_to_guard_against(analysis);
        let result = self.read_locked(&mut inquiry, analysis, &writes, true).await;
        self.ledger.queries()[index].confirm(&result)?;
        self.ledger.set_guard(index, writes);
        Ok(())
    }

    /// Whether the queries that hold no lock still give their results.
    pub(super) async fn are_reads_current(
        &mut self,
        executor: &mut Executor,
        lease: &Lease,
        time: Duration,
    ) -> Result<bool, StatementError> {
        for read in self.ledger.queries().iter().filter(|read| !read.context.holds_locks()) {
            let shape = &read.context.analysis.shape;
            let Some(statement) = read.statement().filter(|_| shape.is_repeatable) else { return Ok(false) };
            let statement = again(statement, time);
            match executor.execute_statement(lease, &statement, &check(&statement)?, &precautions_for(shape)).await {
                Err(error) if is_over(&error) => return Err(error),
                result if read.confirm(&result).is_err() => return Ok(false),
                _ => {}
            }
        }
        Ok(true)
    }

    /// Precedes the commit. A rollback to a savepoint may have released the locks of a query after the last write.
    pub(super) async fn finish(
        &mut self,
        executor: &mut Executor,
        lease: &Lease,
        time: Duration,
    ) -> Result<(), StatementError> {
        if self.ledger.has_written() {
            self.guard_earlier_queries(executor, lease, time).await?;
        }
        self.teach_hints(true);
        Ok(())
    }

    pub(super) fn note_conflict(&self) {
        self.history.findings.lock().has_conflict = true;
        self.teach_hints(false);
    }

    /// Only a run that is complete shows that a table is not written.
    fn teach_hints(&self, is_complete: bool) {
        let findings = self.history.findings.lock();
        for query in self.ledger.distinct_queries() {
            for table in query.analysis.shape.read.keys() {
                // A suspension would release the locks again.
                let is_useless = query.was_suspended && query.analysis.shape.outlasts_transaction();
                let write = findings.writes.get(table).copied().filter(|_| !is_useless);
                if is_complete || write.is_some() {
                    self.knowledge.hints.record((self.history.kind, query.analysis.id), table, write);
                }
            }
        }
    }
}

fn precautions_for(shape: &Shape) -> Precautions {
    Precautions {
        finds_writes: shape.may_write_others,
        is_stateless: shape.is_stateless,
        may_change_settings: shape.runs_users_code || !shape.written.is_empty(),
        ..Precautions::default()
    }
}

async fn run(inquiry: &mut Inquiry<'_>, precautions: &Precautions) -> Result<Rows, StatementError> {
    inquiry.executor.execute_statement(inquiry.lease, inquiry.statement, inquiry.checked, precautions).await
}

/// An earlier query for another execution, whose failure must not undo the handler's statements.
fn again(statement: &Statement, time: Duration) -> Statement {
    Statement { time, in_savepoint: false, finds_indirect_writes: false, ..statement.clone() }
}

fn check(statement: &Statement) -> Result<Checked<'_>, StatementError> {
    guard::check(&statement.text, &statement.parameters).map_err(StatementError::Refused)
}
