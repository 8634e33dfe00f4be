//! What the executor does around one statement, as its caller's knowledge of that statement requires.

use sprag_core::sql::Value;
use sprag_store::run_history::LockMode;

/// Takes the advisory locks of [`Precautions::key_parameters`], in their order.
pub(super) const LOCK_KEYS: &str = "SELECT CASE WHEN is_shared THEN pg_catalog.pg_advisory_xact_lock_shared(key) \
    ELSE pg_catalog.pg_advisory_xact_lock(key) END \
    FROM ROWS FROM (pg_catalog.unnest($1::bigint[]), pg_catalog.unnest($2::boolean[])) AS keys(key, is_shared)";

/// The tables that the transaction has locked for writing. A transaction id is no proof of a write, because `FOR UPDATE`
/// and `nextval` take one too. Reading `pg_locks` is costly, so it needs that id, or `$1` for a write that may have
/// matched no row.
pub(super) const WRITTEN_TABLES: &str = "SELECT DISTINCT c.relname FROM pg_catalog.pg_locks l \
    JOIN pg_catalog.pg_class c ON c.oid = coalesce(pg_catalog.pg_partition_root(l.relation)::oid, l.relation) \
    WHERE ($1::boolean OR pg_catalog.txid_current_if_assigned() IS NOT NULL) \
    AND l.pid = pg_catalog.pg_backend_pid() AND l.mode = 'RowExclusiveLock' AND c.relkind IN ('r', 'p', 'f', 'v')";

#[derive(Default)]
pub(super) struct Precautions {
    /// Advisory locks, which precede the statement's snapshot.
    pub(super) keys: Vec<(i64, LockMode)>,
    /// Queries with the statement's parameters that lock rows before it. Their results are discarded.
    pub(super) passes: Vec<String>,
    /// The statement with a locking clause, which is sent in its place.
    pub(super) locking_text: Option<String>,
    /// The transaction has other locks, so a long wait could be a deadlock.
    pub(super) is_impatient: bool,
    /// The result must list [`WRITTEN_TABLES`].
    pub(super) finds_writes: bool,
    /// The statement itself leaves no write, lock or setting.
    pub(super) is_stateless: bool,
    /// A trigger or a function may change settings without the executor seeing it.
    pub(super) may_change_settings: bool,
}

impl Precautions {
    pub(super) fn key_parameters(&self) -> [Value; 2] {
        let keys = self.keys.iter().map(|(key, _)| Value::Integer(*key));
        let modes = self.keys.iter().map(|(_, mode)| Value::Boolean(*mode == LockMode::Shared));
        [Value::Array(keys.collect()), Value::Array(modes.collect())]
    }
}
