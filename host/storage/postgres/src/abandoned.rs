//! Ends the transactions of hosts that have died or lost their network.
//!
//! `idle_in_transaction_session_timeout` runs only from the end of a request to the first message of the next. A
//! backend whose host falls silent within a request, for example between Bind and Sync, keeps its locks on sessions,
//! fences, state and the outbox. TCP keepalives do not help if a proxy or pooler answers them.
//!
//! Each pooled connection therefore publishes its time limits as shared advisory locks, and every host terminates the
//! backends that exceed theirs. Other applications do not take these locks, so their transactions are never ended,
//! even if they have Sprag's user and `application_name`.

use std::time::{Duration, SystemTime};

use crate::{connections::Connection, driver::ReadColumn as _, fault::Fault};

/// The first keys of the advisory locks: "spr" and a number. The second key is the limit in milliseconds.
pub(crate) const MID_STATEMENT: u32 = 0x73_70_72_01;
pub(crate) const BETWEEN_STATEMENTS: u32 = 0x73_70_72_02;

/// Makes the server drop the connection of a machine that has vanished after 25 s, instead of two hours.
pub(super) const KEEPALIVES: &str =
    "SET tcp_keepalives_idle = 10; SET tcp_keepalives_interval = 5; SET tcp_keepalives_count = 3";

/// Reading `pg_locks` briefly blocks the lock manager, so it is read only for backends that have waited for a second.
/// A row's `xmax` is the transaction that locks it.
const FIND: &str = "WITH waiting AS MATERIALIZED (SELECT pid, backend_xid, host(client_addr) AS client, state, \
     state_change, clock_timestamp() - state_change AS waited FROM pg_stat_activity WHERE datname = current_database() \
     AND xact_start IS NOT NULL AND wait_event = 'ClientRead' AND state_change < now() - interval '1 s'), \
     overdue AS MATERIALIZED (SELECT w.*, ARRAY(SELECT substring(lane FROM 5) FROM sprag_lane \
     WHERE token IS NOT NULL AND xmax = w.backend_xid) AS sessions FROM waiting w \
     WHERE waited > (SELECT max(objid::bigint) * interval '1 ms' FROM pg_locks l WHERE l.pid = w.pid \
     AND locktype = 'advisory' AND objsubid = 2 AND classid = CASE w.state WHEN 'active' THEN $1::oid ELSE $2::oid END)) \
     SELECT pid, client, sessions, state_change FROM overdue";

/// `pg_stat_activity` takes `state_change` from a snapshot, but reads `wait_event` later. A backend that ends a long
/// statement in between seems to have been silent all that time, so this checks `state_change` in a new snapshot.
const TERMINATE: &str = "WITH silent AS MATERIALIZED (SELECT pid FROM pg_stat_activity WHERE pid = $1 \
     AND state_change = $2 AND wait_event = 'ClientRead') SELECT FROM silent WHERE pg_terminate_backend(pid)";

/// The statement that publishes a connection's limits.
pub(super) fn publish_limits(mid_statement: Duration, between_statements: Option<Duration>) -> String {
    let lock = |key: u32, limit: Duration| {
        format!("pg_advisory_lock_shared({key}, {})", limit.as_millis().min(i32::MAX as u128))
    };
    let second = between_statements.map(|limit| format!(", {}", lock(BETWEEN_STATEMENTS, limit))).unwrap_or_default();
    format!("SELECT {}{second}", lock(MID_STATEMENT, mid_statement))
}

pub(super) async fn terminate(connection: Connection<'_>) -> Result<(), Fault> {
    let mut result = Ok(());
    for row in connection.rows(FIND, &[&MID_STATEMENT, &BETWEEN_STATEMENTS]).await? {
        let (backend, client, lanes): (i32, Option<&str>, Vec<&[u8]>) = (row.read(0)?, row.read(1)?, row.read(2)?);
        // The lane of a message without a session is not UTF-8.
        let sessions: Vec<&str> = lanes.into_iter().filter_map(|lane| str::from_utf8(lane).ok()).collect();
        let state_change: SystemTime = row.read(3)?;
        match connection.execute(TERMINATE, &[&backend, &state_change]).await {
            // The backend has moved on, or another host was faster.
            Ok(0) => {}
            Ok(_) => tracing::warn!(
                backend,
                client,
                ?sessions,
                "ended the transaction of an unresponsive host to release its locks"
            ),
            // A missing permission for one backend must not protect the others.
            Err(fault) => result = Err(fault),
        }
    }
    result
}

#[cfg(test)]
mod tests {
    use sprag_testkit::{databases::migrated_database, wait::until};

    use super::*;

    /// A transaction keeps its snapshot of `pg_stat_activity`, which holds the race open.
    #[tokio::test]
    #[ignore = "needs PostgreSQL; `./x test unit` runs it"]
    async fn a_backend_that_has_just_ended_a_long_statement_is_not_terminated() {
        let database = migrated_database().await;
        let (host, blocker, watcher) = tokio::join!(database.client(), database.client(), database.client());
        let pid: i32 = host.query_one("SELECT pg_backend_pid()", &[]).await.unwrap().get(0);
        let wait_for = async |condition: &str| {
            let sql = format!("SELECT FROM pg_stat_activity WHERE pid = {pid} AND {condition}");
            until(condition, async || blocker.execute(&sql, &[]).await.unwrap() == 1).await;
        };
        let find = async || -> SystemTime {
            watcher.query_one(FIND, &[&MID_STATEMENT, &BETWEEN_STATEMENTS]).await.unwrap().get(3)
        };
        let limit = Duration::from_secs(1);
        host.batch_execute(&publish_limits(limit, Some(limit))).await.unwrap();
        blocker.batch_execute("SELECT pg_advisory_lock(1)").await.unwrap();

        let (result, ()) = tokio::join!(host.batch_execute("BEGIN; SELECT pg_advisory_xact_lock(1)"), async {
            wait_for("wait_event = 'advisory' AND state_change < now() - interval '1 s'").await;
            watcher.batch_execute("BEGIN; SELECT FROM pg_stat_activity").await.unwrap();
            blocker.batch_execute("SELECT pg_advisory_unlock(1)").await.unwrap();
        });
        result.unwrap();
        wait_for("wait_event = 'ClientRead'").await;
        let outdated = find().await;
        watcher.batch_execute("COMMIT").await.unwrap();
        assert_eq!(watcher.execute(TERMINATE, &[&pid, &outdated]).await.unwrap(), 0);

        wait_for("state_change < now() - interval '1 s'").await;
        assert_eq!(watcher.execute(TERMINATE, &[&pid, &find().await]).await.unwrap(), 1);
    }
}
