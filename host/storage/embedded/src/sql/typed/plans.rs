//! The translations that one connection has executed, kept for as long as its schema stays the same.

use std::{
    collections::HashMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
    time::Duration,
};

use parking_lot::Mutex;
use rusqlite::{Connection, StatementStatus};
use sprag_core::sql::{Mode, Statement};

use super::{binding::Binding, query::Translated, write::Attempt};
use crate::sql::access::Access;

/// The longest that a query may occupy an async task's thread.
pub(in crate::sql) const SHORT_QUERY: Duration = Duration::from_millis(1);
/// Larger statements are usually generated for one use, as a bulk insert is.
const MAX_SQL_BYTES: usize = 16 << 10;
/// The cache starts anew when it is full.
const MAX_PLANS: usize = 256;

pub(super) struct Plan {
    pub(super) translated: Translated,
    pub(super) bindings: Vec<Binding>,
    pub(super) attempt: Option<Attempt>,
    pub(super) access: Access,
    pub(super) is_write: bool,
    /// Its last execution took well under [`SHORT_QUERY`].
    pub(super) was_short: AtomicBool,
}

/// What a translation depends on, apart from the schema.
#[derive(PartialEq, Eq, Hash)]
struct Key {
    text: String,
    parameters: usize,
    /// `None` unless the statement is a driver's.
    parameter_types: Option<Vec<u32>>,
}

impl Key {
    /// `None` for a statement that is never kept.
    fn of(Statement { text, parameters, mode, .. }: &Statement) -> Option<Self> {
        let parameter_types = match mode {
            _ if text.len() > MAX_SQL_BYTES => return None,
            Mode::Untyped | Mode::Settings => return None,
            Mode::Typed => None,
            Mode::Text { parameter_types } => Some(parameter_types.clone()),
        };
        Some(Self { text: text.clone(), parameters: parameters.len(), parameter_types })
    }
}

#[derive(Default)]
pub(in crate::sql) struct Plans(Mutex<HashMap<Key, Arc<Plan>>>);

impl Plans {
    /// Forgets all plans if the schema has changed since the last call.
    ///
    /// SQLite prepares a statement again after every such change. The schema's version would not do: after a rollback,
    /// another change gets the same number.
    pub(in crate::sql) fn follow_schema(&self, connection: &Connection) -> rusqlite::Result<()> {
        let mut probe = connection.prepare_cached("SELECT 1 FROM sqlite_schema LIMIT 0")?;
        let is_new = probe.reset_status(StatementStatus::Run) == 0;
        probe.exists([])?;
        if probe.reset_status(StatementStatus::RePrepare) > 0 || is_new {
            self.0.lock().clear();
        }
        Ok(())
    }

    pub(super) fn get(&self, statement: &Statement) -> Option<Arc<Plan>> {
        self.0.lock().get(&Key::of(statement)?).cloned()
    }

    pub(super) fn insert(&self, statement: &Statement, plan: Arc<Plan>) {
        let Some(key) = Key::of(statement).filter(|_| plan.translated.sql.len() <= MAX_SQL_BYTES) else { return };
        let mut plans = self.0.lock();
        if plans.len() == MAX_PLANS {
            plans.clear();
        }
        plans.insert(key, plan);
    }

    pub(in crate::sql) fn is_short_query(&self, statement: &Statement) -> bool {
        self.get(statement).is_some_and(|plan| !plan.is_write && plan.was_short.load(Relaxed))
    }
}
