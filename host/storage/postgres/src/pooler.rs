//! Detects a pooler that shares server connections between clients, as in transaction or statement mode.
//!
//! Sprag's settings, advisory locks and `LISTEN` would reach such a pooler's other clients, so every login is checked
//! before it changes its session. No pooler reports its mode to clients. The probe therefore opens further connections,
//! the witnesses, and compares the backends that answer. It changes no session state.

mod backend_key;

use std::{pin::pin, time::Duration};

use deadpool_postgres::ClientWrapper;
use tokio::time::timeout;
use tokio_postgres::{Client, Error, SimpleQueryMessage, config::Host, error::SqlState};

pub(crate) use self::backend_key::announced_pid;
use crate::{address::Target, fault::chain, options::OpenError, wire::connect::ConnectError};

/// The process id alone can repeat across the servers behind one pooler.
const BACKEND: &str = "SELECT pg_backend_pid() || ' ' || extract(epoch FROM pg_postmaster_start_time())";
/// How long a witness may wait for a backend before it counts as queued.
const QUEUE_WAIT: Duration = Duration::from_millis(500);
/// On a busy pooler, a client can get the same backend twice by chance.
const ROUNDS: usize = 4;
/// Behind a load balancer, only clients of the same pooler process share backends. With this many witnesses, two
/// clients meet on one of up to four processes.
const MOST_WITNESSES: usize = 4;

pub(crate) enum Verdict {
    Exclusive,
    Shared,
    /// The probe could not finish, for this reason.
    Unknown(ProbeError),
}

/// The messages include the whole chain of causes, so the variants report no source.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ProbeError {
    #[error("the connection timed out")]
    ConnectTimeout,
    #[error("{}", chain(.0))]
    Connect(ConnectError),
    #[error("a statement timed out")]
    StatementTimeout,
    #[error("{}", chain(.0))]
    Statement(Error),
}

pub(crate) struct Probe<'a> {
    pub(crate) client: &'a Client,
    /// The login announced another process id than the backend's, so something other than PostgreSQL answered it.
    pub(crate) is_relayed: bool,
    /// The address has not passed a probe since the process started, or since it last failed one.
    pub(crate) is_first: bool,
    /// The limit for one statement.
    pub(crate) timeout: Duration,
}

/// A witness's backend, or why there is none.
enum Assignment {
    Backend(String),
    /// The pooler has no free backend, although the probed client is idle.
    Queued,
}

impl Probe<'_> {
    /// `connect` opens a witness at the client's address.
    pub(crate) async fn run<F>(&self, connect: impl Fn() -> F) -> Verdict
    where
        F: Future<Output = Result<ClientWrapper, ProbeError>>,
    {
        match self.is_shared(connect).await {
            Ok(true) => Verdict::Shared,
            Ok(false) => Verdict::Exclusive,
            Err(cause) => Verdict::Unknown(cause),
        }
    }

    /// A pooler that reuses the latest backend gives two clients the same one. A pooler that rotates its backends, or
    /// is busy, changes a client's backend between statements.
    async fn is_shared<F>(&self, connect: impl Fn() -> F) -> Result<bool, ProbeError>
    where
        F: Future<Output = Result<ClientWrapper, ProbeError>>,
    {
        let own = self.limited(backend(self.client)).await?;
        let wanted = if self.is_relayed && self.is_first { MOST_WITNESSES } else { 1 };
        let mut witnesses: Vec<(ClientWrapper, String)> = Vec::new();
        while witnesses.len() < wanted {
            let attempt = async {
                let witness = connect().await?;
                let assignment = self.assignment(&witness).await?;
                Ok::<_, ProbeError>((witness, assignment))
            };
            match attempt.await {
                Ok((witness, Assignment::Backend(id))) => {
                    if id == own || witnesses.iter().any(|(_, other)| *other == id) {
                        return Ok(true);
                    }
                    witnesses.push((witness, id));
                }
                Ok((_, Assignment::Queued)) => break,
                Err(cause) if witnesses.is_empty() => return Err(cause),
                Err(cause) => {
                    tracing::debug!(%cause, "the pooler probe continues with fewer connections");
                    break;
                }
            }
        }
        let rounds = if self.is_relayed { ROUNDS } else { 1 };
        for _ in 0..rounds {
            if let Some((witness, id)) = witnesses.last()
                && self.limited(backend(witness)).await? != *id
            {
                return Ok(true);
            }
            if self.limited(backend(self.client)).await? != own {
                return Ok(true);
            }
        }
        drop(witnesses);
        Ok(self.is_relayed && self.limited(interferes_with_statements(self.client)).await?)
    }

    async fn assignment(&self, witness: &Client) -> Result<Assignment, ProbeError> {
        let mut answer = pin!(backend(witness));
        if let Ok(id) = timeout(QUEUE_WAIT, &mut answer).await {
            return id.map(Assignment::Backend).map_err(ProbeError::Statement);
        }
        // A busy transaction pooler serves its queue in order, so it answers the witness before this statement.
        self.limited(backend(self.client)).await?;
        match timeout(QUEUE_WAIT, answer).await {
            Ok(id) => id.map(Assignment::Backend).map_err(ProbeError::Statement),
            Err(_) => Ok(Assignment::Queued),
        }
    }

    async fn limited<T>(&self, work: impl Future<Output = Result<T, Error>>) -> Result<T, ProbeError> {
        let result = timeout(self.timeout, work).await.map_err(|_| ProbeError::StatementTimeout)?;
        result.map_err(ProbeError::Statement)
    }
}

async fn backend(client: &Client) -> Result<String, Error> {
    let messages = client.simple_query(BACKEND).await?;
    let values = messages.iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0),
        _ => None,
    });
    Ok(values.collect())
}

/// Needs no witness, so it works with any number of pooler processes. Only a pooler that shares backends replaces the
/// driver's statement names (`s0`, `s1`, ...) with its own, or refuses `BEGIN`.
async fn interferes_with_statements(client: &Client) -> Result<bool, Error> {
    const RENAMED: &str =
        "SELECT 1 FROM pg_prepared_statements WHERE statement = current_query() AND name !~ '^s[0-9]+$'";
    match client.batch_execute("BEGIN").await {
        Err(error) if error.as_db_error().is_some_and(|error| error.message().contains("statement pooling")) => {
            return Ok(true);
        }
        result => result?,
    }
    let renamed = client.execute(RENAMED, &[]).await;
    client.batch_execute("ROLLBACK").await?;
    match renamed {
        // Another client has prepared a statement of this name on the backend.
        Err(error) if error.code() == Some(&SqlState::DUPLICATE_PSTATEMENT) => Ok(true),
        result => Ok(result? > 0),
    }
}

pub(crate) fn refusal(target: &Target) -> OpenError {
    OpenError::Pooler(format!(
        "{target} is a connection pooler in transaction or statement mode, where Sprag's session settings and locks \
         would reach other clients; {}",
        advice(target)
    ))
}

/// Names the address to use instead, as far as the provider's host names reveal it.
fn advice(target: &Target) -> String {
    let host = match &target.host {
        Host::Tcp(name) => name.trim_end_matches('.').to_ascii_lowercase(),
        #[cfg(unix)]
        Host::Unix(_) => String::new(),
    };
    if host.ends_with(".neon.tech") && host.contains("-pooler.") {
        format!("use Neon's direct host in the URL: {}", host.replacen("-pooler.", ".", 1))
    } else if host.ends_with(".pooler.supabase.com") && target.port != 5432 {
        format!("use Supabase's session mode in the URL: {host}:5432")
    } else if (host.ends_with(".supabase.co") || host.contains(".postgres.database.")) && target.port != 5432 {
        format!("use the direct port in the URL: {host}:5432")
    } else if host.contains(".proxy-") && host.contains(".rds.") {
        "use the endpoint of the RDS instance or the Aurora cluster in the URL, instead of RDS Proxy's".to_owned()
    } else {
        "use the URL of PostgreSQL itself (usually port 5432), or of a pool in session mode (in PgBouncer, \
         `pool_mode = session`)"
            .to_owned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_names_the_providers_other_address() {
        for (host, port, expected) in [
            ("ep-a-1-pooler.us-east-2.aws.neon.tech", 5432, ": ep-a-1.us-east-2.aws.neon.tech"),
            ("aws-0-eu-west-1.pooler.supabase.com", 6543, ": aws-0-eu-west-1.pooler.supabase.com:5432"),
            ("db.abc.supabase.co", 6543, ": db.abc.supabase.co:5432"),
            ("shop.postgres.database.azure.com", 6432, ": shop.postgres.database.azure.com:5432"),
            ("shop.proxy-c1.us-east-1.rds.amazonaws.com", 5432, "instead of RDS Proxy's"),
            ("my-pooler.example.com", 6432, "`pool_mode = session`)"),
        ] {
            let text = advice(&Target { host: Host::Tcp(host.to_owned()), port, ip: None });
            assert!(text.ends_with(expected), "{text}");
        }
    }
}
