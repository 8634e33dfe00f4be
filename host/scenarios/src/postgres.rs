//! Moves handlers' SQL to PostgreSQL.
//!
//! Messages, the inbox and state stay on the embedded engine, because PostgreSQL would schedule and expire them by its
//! own clock. Each commit is prepared on PostgreSQL first and finished there last. Crashes are simulated only before
//! and after both, so the two commits act as one.

use std::sync::{Arc, OnceLock};

use serde_json::Value;
use sprag_core::{
    effect::Effect,
    excerpt::excerpt,
    run::End,
    sql::{Rows, Statement, StatementError},
};
use sprag_engine::{Claim, CommitError, Committed, Decided, Written};
use sprag_macros::async_trait;
use sprag_postgres::scratch::{QueryTransaction, ScratchTables};
use sprag_runtime::{
    RunInput, RunOutput, RunSql,
    query::{READ_ONLY, forbidden},
};
use sprag_worker::handlers::Handler;

use crate::{Problem, effects};

pub(crate) struct Postgres {
    pub tables: ScratchTables,
    /// The first error that is not the handler's. It ends the scenario, instead of being retried.
    error: OnceLock<String>,
}

impl Postgres {
    pub(crate) fn new(tables: ScratchTables) -> Arc<Self> {
        Arc::new(Self { tables, error: OnceLock::new() })
    }

    pub(crate) fn check(&self) -> Result<(), Problem> {
        self.error.get().map_or(Ok(()), |text| Err(Problem::error(format!("PostgreSQL: {text}"))))
    }

    fn fail(&self, error: impl ToString) -> String {
        self.error.get_or_init(|| error.to_string()).clone()
    }

    pub(crate) fn redirect(self: &Arc<Self>, inner: Arc<dyn RunSql>) -> Arc<dyn RunSql> {
        Arc::new(RedirectedSql { inner, postgres: Arc::clone(self), query: None, rejected: OnceLock::new() })
    }

    /// A rollback does not reset sequences. As with random numbers, only a run that crashes gets other values than the
    /// baseline's, so an id is a difference only if it outlives that run.
    ///
    /// For such a run, this returns the argument of [`Self::undo_run`].
    pub(crate) async fn begin_run(&self, will_crash: bool) -> Option<String> {
        self.tables.roll_back().await;
        if !will_crash {
            return None;
        }
        self.tables.shift_sequences().await.map_err(|error| self.fail(error)).ok()
    }

    pub(crate) async fn undo_run(&self, sequences: &str) {
        self.tables.roll_back().await;
        if let Err(error) = self.tables.restore_sequences(sequences).await {
            self.fail(error);
        }
    }

    pub(crate) async fn run_query(self: &Arc<Self>, handler: &dyn Handler, mut input: RunInput) -> RunOutput {
        let Some(inner) = input.sql.take() else { return handler.run(input).await };
        let sql = Arc::new(RedirectedSql {
            inner,
            postgres: Arc::clone(self),
            query: Some(QueryTransaction::default()),
            rejected: OnceLock::new(),
        });
        input.sql = Some(Arc::clone(&sql) as _);
        let mut output = handler.run(input).await;
        // A reused instance can keep `sql` alive.
        sql.query.iter().for_each(QueryTransaction::end);
        if let Some(text) = sql.rejected.get() {
            output.end = End::failed(READ_ONLY, text);
        }
        output
    }

    pub(crate) async fn commit(&self, claim: &dyn Claim, batch: Vec<Decided>) -> Result<Committed, CommitError> {
        let mut effects = batch.iter().flat_map(|decided| &decided.commit.effects);
        if !effects.any(|effect| matches!(effect, Effect::Store(write) if write.unit.transaction.is_some())) {
            return claim.commit(batch).await;
        }
        let prepared = self.tables.prepare_commit().await.map_err(|error| match error {
            sprag_store::Error::Refused(text) => CommitError::Refused(text),
            other => CommitError::Refused(self.fail(other)),
        })?;
        let committed = claim.commit(batch).await?;
        if committed.written == Written::Done
            && let Err(error) = prepared.commit().await
        {
            self.fail(error);
        }
        Ok(committed)
    }
}

/// SQLite has no exact decimals or booleans, so the numbers that a scenario expects of it must match those too.
pub(crate) fn accept_numbers(expected: &[Value], actual: &mut [Value]) {
    for (expected, actual) in expected.iter().zip(actual) {
        let number = match (expected, &mut *actual) {
            (Value::Array(expected), Value::Array(actual)) => {
                accept_numbers(expected, actual);
                continue;
            }
            (Value::Number(_), Value::Bool(flag)) => Some(Value::from(u8::from(*flag))),
            (Value::Number(_), Value::String(text)) => text.parse().ok().map(Value::Number),
            _ => None,
        };
        if let Some(number) = number {
            *actual = number;
        }
    }
}

struct RedirectedSql {
    inner: Arc<dyn RunSql>,
    postgres: Arc<Postgres>,
    query: Option<QueryTransaction>,
    /// The failure of a query that tried to write.
    rejected: OnceLock<String>,
}

impl RedirectedSql {
    async fn execute(&self, statement: Statement) -> Result<Rows, StatementError> {
        if let Some(query) = &self.query {
            let start = excerpt(&statement.text, 200).into_owned();
            return self.postgres.tables.read_only(query, statement).await?.ok_or_else(|| {
                let text = self.rejected.get_or_init(|| forbidden(&format!("execute SQL that writes ({start})")));
                StatementError::Aborted(text.clone())
            });
        }
        // This begins the worker's own transaction, which marks the commit that must include the run's SQL.
        self.inner.statement(effects::statement("SELECT 1")).await?;
        self.postgres.tables.statement(&statement).await
    }
}

#[async_trait]
impl RunSql for RedirectedSql {
    fn database(&self) -> &str {
        self.inner.database()
    }

    async fn statement(&self, statement: Statement) -> Result<Rows, StatementError> {
        self.execute(statement).await.map_err(|error| match error {
            StatementError::Unavailable(text) => StatementError::Aborted(self.postgres.fail(text)),
            other => other,
        })
    }

    async fn roll_back(&self) {
        self.postgres.tables.roll_back().await;
        self.inner.roll_back().await;
    }
}
