//! Builds the index of correlation ids without blocking writes, if the table was too large for its migration to do so.

use crate::{locks::AdvisoryLock, options::OpenError, pool::Connections};

const IS_VALID: &str =
    "SELECT 1 FROM pg_index WHERE indexrelid = to_regclass('sprag_event_correlation') AND indisvalid";
/// An interrupted build leaves an invalid index.
const DROP: &str = "DROP INDEX CONCURRENTLY IF EXISTS sprag_event_correlation";
const CREATE: &str = "CREATE INDEX CONCURRENTLY sprag_event_correlation ON sprag_event (correlation_key) \
     WHERE correlation_key IS NOT NULL";

/// Returns at once. Until the index exists, a filter by correlation id reads the whole table.
pub(crate) async fn ensure(connections: &Connections, may_create: bool) -> Result<(), OpenError> {
    let found =
        connections.open(|connection| Box::pin(async move { Ok(connection.row(IS_VALID, &[]).await?) })).await?;
    if found.is_some() {
        return Ok(());
    }
    if !may_create {
        tracing::warn!("correlation ids are not indexed; run these statements separately: {DROP}; {CREATE}");
        return Ok(());
    }
    let connections = connections.clone();
    tokio::spawn(async move {
        if let Err(error) = build(&connections).await {
            let error = error.source().unwrap_or(&*error).to_string();
            tracing::warn!(%error, "cannot index correlation ids; the next start tries again");
        }
    });
    Ok(())
}

async fn build(connections: &Connections) -> Result<(), Box<dyn std::error::Error + Send + Sync>> {
    let unlimited = "SET statement_timeout = 0; SET lock_timeout = 0";
    let session = connections.dedicated(unlimited).await?;
    let client = &session.client;
    // Waiting for the lock would deadlock: the other host's build waits for every running statement.
    let lock = client.query_one("SELECT pg_try_advisory_lock($1)", &[&AdvisoryLock::IndexBuild.key()]).await?;
    if lock.get::<_, bool>(0) && client.query_opt(IS_VALID, &[]).await?.is_none() {
        tracing::info!("indexing correlation ids in the background");
        client.batch_execute(DROP).await?;
        client.batch_execute(CREATE).await?;
        tracing::info!("correlation ids are indexed");
    }
    Ok(())
}
