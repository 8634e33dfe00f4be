//! Detects a pooler that assigns server connections per transaction.
//!
//! The probe sets nothing, so it leaves no state on connections that other applications share.

use tokio::time::timeout;
use tokio_postgres::{Client, Error, SimpleQueryMessage};

use crate::{
    login::Login,
    options::{OpenError, Options},
};

/// Fails if the store cannot work through the pooler. Returns a warning if it loses only its session settings.
pub async fn check_pooler(options: &Options) -> Result<Option<String>, OpenError> {
    let login = Login::new(options.clone())?;
    let (peer, token) = (login.peer(), login.token().await?);
    let first = match login.connect(token.as_deref(), "").await {
        Ok(session) => session.client,
        // The store waits for a free connection.
        Err(failure) if failure.is_full => return Ok(None),
        Err(failure) => return Err(failure.error),
    };
    let probe = async {
        let second = login.connect(token.as_deref(), "").await.map_err(|failure| failure.to_string())?;
        shares_backends(&first, &second.client).await.map_err(|error| error.to_string())
    };
    let shared = timeout(options.statement_timeout, probe).await;
    if !matches!(shared, Ok(Ok(true))) {
        // A connection limit or an exhausted session pool can block the second client.
        tracing::debug!(result = ?shared, "no transaction pooler detected");
        return Ok(None);
    }
    let report = |effect: &str| {
        format!(
            "{} is a connection pooler such as PgBouncer in transaction or statement mode, so {effect}; set \
             `pool_mode = session` for this database, or connect to PostgreSQL directly (on Azure, port 5432)",
            peer.at
        )
    };
    match timeout(options.statement_timeout, tracks_statements(&first)).await {
        Ok(Ok(true)) if options.schema.is_none() => {
            Ok(Some(report("Sprag's timeout, isolation and durability settings can be lost or affect other clients")))
        }
        _ => Err(OpenError::Pooler(report("Sprag's prepared statements and session settings do not work"))),
    }
}

/// A pooler that reuses the most recent backend gives both clients the same one. One that rotates them changes a
/// client's backend between two statements.
pub(crate) async fn shares_backends(first: &Client, second: &Client) -> Result<bool, Error> {
    let own = [backend(first).await?, backend(second).await?];
    Ok(own[0] == own[1] || backend(second).await? != own[1] || backend(first).await? != own[0])
}

async fn backend(client: &Client) -> Result<Option<String>, Error> {
    let messages = client.simple_query("SELECT pg_backend_pid() || ' ' || pg_postmaster_start_time()").await?;
    Ok(messages.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0).map(str::to_owned),
        _ => None,
    }))
}

/// A pooler that tracks prepared statements replaces the driver's names (`s0`, `s1`, ...) with its own.
async fn tracks_statements(client: &Client) -> Result<bool, Error> {
    const RENAMED: &str =
        "SELECT 1 FROM pg_prepared_statements WHERE statement = current_query() AND name !~ '^s[0-9]+$'";
    client.batch_execute("BEGIN").await?;
    let renamed = client.execute(RENAMED, &[]).await? > 0;
    client.batch_execute("ROLLBACK").await?;
    Ok(renamed)
}
