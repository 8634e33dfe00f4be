//! Identifies the sessions whose locks a migration waits for.

use std::time::Duration;

use sprag_sql::pool::Lender as _;
use tokio_postgres::error::{DbError, SqlState};

use crate::{fault::Fault, pool::Connections};

const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Statements are left out because they can hold secrets. Other users' sessions show no state or time.
const BLOCKERS: &str = "SELECT string_agg(format('process %s (%s)', b.pid, concat_ws(', ', 'user ' || usename, \
        'application ' || nullif(application_name, ''), state, \
        'transaction open for ' || round(extract(epoch FROM now() - xact_start)) || ' s')), ' and ') \
        || coalesce((SELECT ' on ' || min(relation::regclass::text) FROM pg_locks WHERE pid = $1 AND NOT granted), '') \
    FROM (SELECT DISTINCT unnest(pg_blocking_pids($1))) AS b(pid) LEFT JOIN pg_stat_activity USING (pid)";

pub(crate) fn is_lock_conflict(error: &DbError) -> bool {
    [SqlState::LOCK_NOT_AVAILABLE, SqlState::T_R_DEADLOCK_DETECTED].contains(error.code())
}

/// Runs `work`, and passes the blockers of the server process `pid` to `on_blocked` whenever it finds some.
pub(crate) async fn watch<T>(
    connections: &Connections,
    pid: i32,
    work: impl Future<Output = T>,
    mut on_blocked: impl FnMut(String),
) -> T {
    tokio::pin!(work);
    tokio::select! {
        result = &mut work => return result,
        Err(fault) = poll(connections, pid, &mut on_blocked) => tracing::debug!(%fault, "cannot look for blockers"),
    }
    work.await
}

async fn poll(connections: &Connections, pid: i32, on_blocked: &mut impl FnMut(String)) -> Result<(), Fault> {
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let mut lease = connections.lend().await?;
        let row = lease.connection().row(BLOCKERS, &[&pid]).await?;
        lease.set_clean(true);
        row.and_then(|row| row.get::<_, Option<String>>(0)).into_iter().for_each(&mut *on_blocked);
    }
}
