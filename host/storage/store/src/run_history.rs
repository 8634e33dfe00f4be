//! What the runs of one delivery have shown, for a store that guards their queries with locks.

use std::collections::BTreeMap;

use parking_lot::Mutex;

/// How a run writes a table. A change is the stronger of the two.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Write {
    Insert,
    /// An update, a deletion or an upsert.
    Change,
}

/// By the table's name.
pub type Writes = BTreeMap<String, Write>;

/// Adds a write, unless `writes` has a stronger one. Returns whether it was new.
pub fn add_write(writes: &mut Writes, table: &str, write: Write) -> bool {
    let is_new = writes.get(table) < Some(&write);
    if is_new {
        writes.insert(table.to_owned(), write);
    }
    is_new
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum LockMode {
    Shared,
    Exclusive,
}

#[derive(Default)]
pub struct RunHistory {
    /// Equal for the deliveries of one event type to one endpoint.
    pub kind: u64,
    pub findings: Mutex<Findings>,
}

#[derive(Default)]
pub struct Findings {
    pub writes: Writes,
    /// The advisory locks that the queries have needed.
    pub locks: BTreeMap<i64, LockMode>,
    /// A statement has met a conflict, so the next run takes those locks first.
    pub has_conflict: bool,
    /// The last conflict was only a wait for a query's locks.
    pub has_waited: bool,
    /// A query could not be confirmed after a rollback to a savepoint had released its locks.
    pub has_lost_guard: bool,
    /// The store's cached description of a statement may be outdated.
    pub has_outdated_plan: bool,
}

impl RunHistory {
    pub fn new(kind: u64) -> Self {
        Self { kind, findings: Mutex::default() }
    }
}
