//! Runs statements on one connection, singly or pipelined, each within a time limit.

use std::{
    iter::repeat_n,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use deadpool_postgres::ClientWrapper;
use futures_util::future::{MaybeDone, maybe_done};
use parking_lot::Mutex;
use sprag_store::Error;
use tokio_postgres::{Row, SimpleQueryMessage, SimpleQueryRow, Statement, error::SqlState, types::ToSql};

use crate::{
    fault::{Fault, driver_fault},
    options::OpenError,
    outbox_floor::OutboxFloor,
};

/// See [`Around::BeginWithGenericPlans`].
pub(crate) const GENERIC_PLANS: &str = "SET LOCAL plan_cache_mode = force_generic_plan";

/// The parameters of a statement.
pub(crate) type Values<'a> = &'a [&'a (dyn ToSql + Sync)];

/// Looks for the cause of a stalled or rejected statement, in the background.
pub(crate) trait Probe: Sync {
    /// How long a statement may be without a response before a probe starts.
    fn delay(&self) -> Duration;

    fn start(&self);
}

/// A failure of administrative work.
#[derive(Debug, thiserror::Error)]
#[error(transparent)]
pub(crate) enum OpenFault {
    Open(#[from] OpenError),
    Fault(#[from] Fault),
}

/// The transaction commands that are sent with a list of statements.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Around {
    Begin,
    /// The transaction's statements are planned once per connection. By default the server also plans each of the first
    /// five executions, and a burst of work starts on new connections because the pool closes idle ones.
    BeginWithGenericPlans,
    Nothing,
    Commit,
    Both,
    BothWithGenericPlans,
}

/// A parameter of a statement.
pub(crate) type Value<'a> = Box<dyn ToSql + Sync + Send + 'a>;

/// A statement and its values.
pub(crate) struct Step<'a> {
    pub(crate) sql: &'static str,
    pub(crate) values: Vec<Value<'a>>,
}

impl Step<'_> {
    /// Precedes statements with this many bytes of values. The server counts the time in which it receives them as
    /// idle, so a large upload gets as long as a statement.
    pub(crate) fn allow_upload(bytes: usize) -> Option<Self> {
        const SQL: &str = "SELECT set_config(name, (extract(epoch FROM greatest(current_setting(name)::interval, \
             current_setting('statement_timeout')::interval)) * 1000)::bigint::text, true) \
             FROM (VALUES ('idle_in_transaction_session_timeout')) AS s(name)";
        (bytes > 128 << 10).then(|| Self { sql: SQL, values: Vec::new() })
    }
}

/// One column of some rows, as an array parameter.
pub(crate) fn column<'a, R: Copy, T: ToSql + Sync + Send + 'a>(rows: &[R], get: impl Fn(R) -> T) -> Value<'a> {
    Box::new(rows.iter().copied().map(get).collect::<Vec<T>>())
}

/// Values as the driver takes them.
pub(crate) fn borrowed<'v>(values: &'v [Value<'_>]) -> Vec<&'v (dyn ToSql + Sync)> {
    values.iter().map(|value| &**value as &(dyn ToSql + Sync)).collect()
}

/// Polls futures in order, so that their statements are sent in order. `join_all` does not promise that.
struct InOrder<F: Future>(Vec<Pin<Box<MaybeDone<F>>>>);

impl<F: Future> InOrder<F> {
    fn new(futures: impl Iterator<Item = F>) -> Self {
        Self(futures.map(|future| Box::pin(maybe_done(future))).collect())
    }
}

impl<F: Future> Future for InOrder<F> {
    type Output = Vec<F::Output>;

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut ready = true;
        for future in &mut self.0 {
            ready &= future.as_mut().poll(context).is_ready();
        }
        if !ready {
            return Poll::Pending;
        }
        let take = |future: &mut Pin<Box<MaybeDone<F>>>| future.as_mut().take_output().expect("all have ended");
        Poll::Ready(self.0.iter_mut().map(take).collect())
    }
}

/// A connection for one call.
#[derive(Clone, Copy)]
pub(crate) struct Connection<'c> {
    client: &'c ClientWrapper,
    probe: &'c dyn Probe,
    patience: Duration,
    host_number: i64,
    /// Shared by the pool's connections.
    pub(crate) outbox_floor: &'c Mutex<OutboxFloor>,
}

impl<'c> Connection<'c> {
    pub(crate) fn new(
        client: &'c ClientWrapper,
        probe: &'c dyn Probe,
        patience: Duration,
        host_number: i64,
        outbox_floor: &'c Mutex<OutboxFloor>,
    ) -> Self {
        Self { client, probe, patience, host_number, outbox_floor }
    }

    pub(crate) fn host_number(&self) -> i64 {
        self.host_number
    }

    pub(crate) fn client(&self) -> &ClientWrapper {
        self.client
    }

    pub(crate) fn patience(&self) -> Duration {
        self.patience
    }

    /// Replaces the longest wait for a response. The server's own timeout stays.
    pub(crate) fn with_patience(self, patience: Duration) -> Self {
        Self { patience, ..self }
    }

    pub(crate) async fn rows(&self, sql: &str, values: Values<'_>) -> Result<Vec<Row>, Fault> {
        self.bounded(async {
            let statement = self.client.prepare_cached(sql).await?;
            self.client.query(&statement, values).await
        })
        .await
    }

    pub(crate) async fn row(&self, sql: &str, values: Values<'_>) -> Result<Option<Row>, Fault> {
        Ok(self.rows(sql, values).await?.into_iter().next())
    }

    /// Returns the number of changed rows.
    pub(crate) async fn execute(&self, sql: &str, values: Values<'_>) -> Result<u64, Fault> {
        self.bounded(async {
            let statement = self.client.prepare_cached(sql).await?;
            self.client.execute(&statement, values).await
        })
        .await
    }

    /// Pipelines the statements in one round trip. If one fails, so does the rest of its transaction, and the first error
    /// is returned.
    pub(crate) async fn together(&self, around: Around, steps: &[Step<'_>]) -> Result<Vec<Vec<Row>>, Fault> {
        Ok(self.together_then_prefetch(around, steps, None).await?.0)
    }

    /// Like [`Self::together`], and also returns the rows of a query that follows the transaction in the same round
    /// trip. Its failure must not hide a commit, so it then returns no rows.
    pub(crate) async fn together_then_prefetch(
        &self,
        around: Around,
        steps: &[Step<'_>],
        prefetch: Option<&Step<'_>>,
    ) -> Result<(Vec<Vec<Row>>, Vec<Row>), Fault> {
        // Preparing waits for a response, so it has to come before the pipeline.
        let statements = self.prepare(steps.iter().map(|it| it.sql).chain(prefetch.map(|it| it.sql)).collect()).await?;
        let begin = match around {
            Around::BeginWithGenericPlans | Around::BothWithGenericPlans => {
                self.send_if(true, "BEGIN; SET LOCAL plan_cache_mode = force_generic_plan")
            }
            _ => self.send_if(matches!(around, Around::Begin | Around::Both), "BEGIN"),
        };
        let commit =
            self.send_if(matches!(around, Around::Commit | Around::Both | Around::BothWithGenericPlans), "COMMIT");
        let values: Vec<Vec<&(dyn ToSql + Sync)>> = steps.iter().map(|step| borrowed(&step.values)).collect();
        let queries = values.iter().zip(&statements).map(|(values, statement)| self.client.query(statement, values));
        let read = async {
            match prefetch {
                Some(step) => self.client.query(&statements[steps.len()], &borrowed(&step.values)).await,
                None => Ok(Vec::new()),
            }
        };
        let all = async {
            // The order of polling is the order of sending.
            let (begun, answers, committed, read) = tokio::join!(biased; begin, InOrder::new(queries), commit, read);
            begun?;
            let answers = answers.into_iter().collect::<Result<Vec<_>, _>>()?;
            committed?;
            let read = read.inspect_err(|error| tracing::debug!(%error, "cannot prefetch; the read will be repeated"));
            Ok((answers, read.unwrap_or_default()))
        };
        self.bounded(all).await
    }

    /// Statements that are new to the connection share one round trip.
    async fn prepare(&self, texts: Vec<&'static str>) -> Result<Vec<Statement>, Fault> {
        let mut preparations = Vec::with_capacity(texts.len());
        let mut repeats = Vec::with_capacity(texts.len());
        for run in texts.chunk_by(PartialEq::eq) {
            preparations.push(self.client.prepare_cached(run[0]));
            repeats.push(run.len());
        }
        let prepared = InOrder::new(preparations.into_iter());
        let prepared: Vec<Statement> = self.bounded(async { prepared.await.into_iter().collect() }).await?;
        Ok(prepared.into_iter().zip(repeats).flat_map(|(statement, count)| repeat_n(statement, count)).collect())
    }

    async fn send_if(&self, is_needed: bool, sql: &str) -> Result<(), tokio_postgres::Error> {
        if is_needed { self.client.batch_execute(sql).await } else { Ok(()) }
    }

    /// Statements without values.
    pub(crate) async fn batch(&self, sql: &str) -> Result<(), Fault> {
        self.bounded(self.client.batch_execute(sql)).await
    }

    /// Like [`Self::batch`], and returns the rows of all statements as text.
    pub(crate) async fn text_rows(&self, sql: &str) -> Result<Vec<SimpleQueryRow>, Fault> {
        let messages = self.bounded(self.client.simple_query(sql)).await?;
        let row = |message| match message {
            SimpleQueryMessage::Row(row) => Some(row),
            _ => None,
        };
        Ok(messages.into_iter().filter_map(row).collect())
    }

    pub(crate) async fn begin(&self) -> Result<(), Fault> {
        self.batch("BEGIN").await
    }

    pub(crate) async fn bounded<T>(
        &self,
        work: impl Future<Output = Result<T, tokio_postgres::Error>>,
    ) -> Result<T, Fault> {
        let (mut work, mut waited) = (std::pin::pin!(work), Duration::ZERO);
        while waited < self.patience {
            // The probes become rare during a long statement, such as a migration.
            let step = self.probe.delay().max(waited / 4).min(self.patience - waited);
            if let Ok(result) = tokio::time::timeout(step, &mut work).await {
                return result.map_err(|error| self.fault(error));
            }
            self.probe.start();
            waited += step;
        }
        Err(Fault::NoAnswer)
    }

    fn fault(&self, error: tokio_postgres::Error) -> Fault {
        if error.code() == Some(&SqlState::READ_ONLY_SQL_TRANSACTION) {
            self.probe.start();
        }
        // The engine's statements abort a transaction with these codes.
        match error.code().map(SqlState::code) {
            Some("SP001") => Error::Fenced.into(),
            Some("SP002") => Error::StateConflict.into(),
            _ => driver_fault(error),
        }
    }
}
