//! A blocking connection without time limits.

use sprag_core::outcome::clip;
use sprag_entities::transfer::{Error, Result};
use tokio::runtime::Handle;
use tokio_postgres::{Client, Row, types::FromSql};

use crate::{
    connections::Values,
    driver::quoted,
    fault::chain,
    login,
    options::{OpenError, Options},
    pool::Connections,
    reindex,
};

/// The user or the server may have defaults for these. Older servers lack some of them.
const SETTINGS: &str = "SELECT set_config(name, '0', false) FROM pg_settings WHERE name IN ('statement_timeout', \
     'lock_timeout', 'idle_in_transaction_session_timeout', 'idle_session_timeout', 'transaction_timeout'); \
     SELECT set_config('synchronous_commit', 'on', false) WHERE current_setting('synchronous_commit') IN ('off', 'local')";

const ADVANCE: &str = "SELECT setval(seqrelid, $2) FROM pg_sequence WHERE seqrelid = $1::text::regclass \
     AND seqincrement > 0 AND $2::bigint >= coalesce(pg_sequence_last_value(seqrelid), seqstart)";

pub(super) struct Session {
    pub(super) runtime: Handle,
    login: login::Session,
    connections: Connections,
}

/// Unlike a host's errors, these quote the server: the operator needs the value or key that it refused.
pub(super) fn failed(error: tokio_postgres::Error) -> Error {
    let Some(error) = error.as_db_error() else {
        return Error(format!("the connection to the database failed: {}", chain(&error)));
    };
    let notes = error.detail().into_iter().chain(error.where_());
    let notes: String = notes.map(|note| format!("\n  {}", clip(note))).collect();
    Error(format!("{} (SQLSTATE {}){notes}", clip(error.message()), error.code().code()))
}

impl Session {
    pub(super) fn open(runtime: &Handle, options: &Options) -> std::result::Result<Self, OpenError> {
        runtime.block_on(async {
            let connections = Connections::new(options)?;
            let path = options.schema.as_deref().map(|name| format!("SET search_path = {}; ", quoted(name)));
            let setup = format!("{}{SETTINGS}", path.unwrap_or_default());
            let login = connections.dedicated(&setup).await.map_err(|failure| failure.error)?;
            Ok(Self { runtime: runtime.clone(), login, connections })
        })
    }

    pub(super) fn client(&self) -> &Client {
        &self.login.client
    }

    pub(super) fn batch(&self, sql: &str) -> Result<()> {
        self.runtime.block_on(self.client().batch_execute(sql)).map_err(failed)
    }

    pub(super) fn execute(&self, sql: &str, values: Values<'_>) -> Result<u64> {
        self.runtime.block_on(self.client().execute(sql, values)).map_err(failed)
    }

    pub(super) fn rows(&self, sql: &str, values: Values<'_>) -> Result<Vec<Row>> {
        self.runtime.block_on(self.client().query(sql, values)).map_err(failed)
    }

    /// Runs a query that returns one value.
    pub(super) fn value<T: for<'a> FromSql<'a>>(&self, sql: &str, values: Values<'_>) -> Result<T> {
        self.runtime.block_on(self.client().query_one(sql, values)).and_then(|row| row.try_get(0)).map_err(failed)
    }

    /// Indexes the copied call records and workflows.
    pub(super) fn index_state(&self) -> Result<()> {
        let connection = self.connections.wrap(&self.login.client).with_patience(sprag_sql::MIGRATION_TIMEOUT);
        self.runtime.block_on(reindex::index_state(connection)).map_err(|fault| Error::new(fault.into_error()))
    }

    /// Undoes whatever `work` did, so that its error does not end the transaction. That error is the inner one.
    pub(super) fn attempt<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<Result<T>> {
        self.batch("SAVEPOINT attempt")?;
        let result = work();
        self.batch("ROLLBACK TO attempt; RELEASE attempt")?;
        Ok(result)
    }

    /// `rows` is a table, optionally with a `WHERE` clause.
    pub(super) fn count(&self, rows: &str) -> Result<u64> {
        self.value(&format!("SELECT count(*) FROM {rows}"), &[]).map(i64::unsigned_abs)
    }

    /// Makes the next number greater than `highest`. A rollback does not undo this, which only leaves a gap.
    pub(super) fn advance_sequence(&self, name: &str, highest: i64) -> Result<()> {
        self.rows(ADVANCE, &[&name, &highest]).map(drop)
    }
}

pub(super) fn verify_count(step: &str, source: u64, target: u64) -> Result<()> {
    if source == target {
        return Ok(());
    }
    Err(Error(format!("{step}: the source has {source} rows, but the database has {target} after the copy")))
}
