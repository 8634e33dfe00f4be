//! The connection that holds a host's lock, and its statements on `sprag_host`.
//!
//! Each statement is one message with its numbers inlined. The server therefore never waits for a host that falls
//! silent within a statement, which would keep a transaction open for as long as this connection lasts.

use std::str::FromStr;

use sprag_core::time::Timestamp;
use sprag_store::membership::HostId;
use tokio_postgres::SimpleQueryRow;

use crate::{
    connections::Connection,
    driver::now,
    fault::Fault,
    locks::hold_host_lock,
    login::{LoginError, Session},
    pool::Connections,
};

/// The server must not drop a host that is cut off or frozen before its leases have expired, which takes at most five
/// minutes. PostgreSQL 13 has no `idle_session_timeout`.
const SETTINGS: &str = "SET tcp_keepalives_idle = 300; SET tcp_keepalives_interval = 10; SET tcp_keepalives_count = 3; \
     SET tcp_user_timeout = 0; SELECT set_config(name, '0', false) FROM pg_settings WHERE name = 'idle_session_timeout'; \
     SET default_transaction_isolation = 'read committed'; SET synchronous_commit = off; SET jit = off";

/// The advisory locks that have a 64-bit key and are shared. This reads all of the server's locks, so only verdicts
/// use it.
const LOCKS: &str = "WITH locks AS MATERIALIZED (SELECT pid, classid::bigint << 32 | objid::bigint AS number FROM pg_locks \
     WHERE locktype = 'advisory' AND objsubid = 1 AND mode = 'ShareLock')";
const HOLDS_LOCK: &str = "number IN (SELECT number FROM locks)";
/// The same for the regular check, which tries to take the lock. A concurrent check can make it look held.
const SEEMS_TO_HOLD_LOCK: &str =
    "CASE WHEN pg_try_advisory_lock(number) THEN NOT pg_advisory_unlock(number) ELSE true END";
const SERVER_STARTED_AT: &str = "(extract(epoch FROM pg_postmaster_start_time()) * 1000)::bigint";
/// A dead host stays listed until its announcements and its leases on limits have expired.
const IS_FORGOTTEN: &str = concat!("coalesce(died_at < ", now!(), " - 60000, false)");

#[derive(Debug, thiserror::Error)]
pub(super) enum PresenceError {
    #[error(transparent)]
    Login(#[from] LoginError),
    #[error("{}", describe(.0))]
    Statement(#[from] Fault),
    /// A pooler has changed its mode. The next login finds that out, and closes the host's other connections.
    #[error("another server process has answered, or the host's lock was released")]
    LockLost,
}

/// The driver displays every error of the server as "db error".
fn describe(fault: &Fault) -> String {
    match fault {
        Fault::Driver(error) => error.to_error().to_string(),
        other => other.to_string(),
    }
}

pub(super) struct Registration {
    pub(super) id: HostId,
    pub(super) holds_lock: bool,
    pub(super) is_dead: bool,
}

pub(super) struct Presence {
    pool: Connections,
    session: Session,
    id: HostId,
    /// The server process that took the lock.
    backend: i32,
}

impl Presence {
    pub(super) async fn connect(pool: &Connections, id: HostId) -> Result<Self, PresenceError> {
        let session = pool.dedicated("").await?;
        // The lock is taken twice, so that a check can prove that it has it by releasing and retaking one.
        let lock = hold_host_lock(id.number);
        let sql = format!("{lock}; {lock}; {SETTINGS}; {}; SELECT pg_backend_pid()", pool.basic_settings());
        let rows = pool.wrap(&session.client).text_rows(&sql).await?;
        let backend = parse(rows.last().ok_or(Fault::NoAnswer)?, 0)?;
        Ok(Self { pool: pool.clone(), session, id, backend })
    }

    fn connection(&self) -> Connection<'_> {
        self.pool.wrap(&self.session.client)
    }

    /// False if the server has only refused a statement.
    pub(super) fn is_broken(&self, error: &PresenceError) -> bool {
        let is_refusal = matches!(error, PresenceError::Statement(fault) if fault.rejection().is_some());
        self.session.client.is_closed() || !is_refusal
    }

    /// The hosts that have registered since the server started.
    pub(super) async fn read(&self) -> Result<Vec<Registration>, PresenceError> {
        let sql = format!(
            "SELECT (SELECT CASE WHEN pg_backend_pid() <> {backend} THEN false \
             WHEN pg_advisory_unlock_shared({own}) THEN pg_try_advisory_lock_shared({own}) ELSE false END)::text, \
             number, started_at, (number = {own} OR {SEEMS_TO_HOLD_LOCK})::text, (died_at IS NOT NULL)::text \
             FROM (SELECT) one LEFT JOIN sprag_host ON server_started_at = {SERVER_STARTED_AT} AND NOT {IS_FORGOTTEN}",
            backend = self.backend,
            own = self.id.number,
        );
        let mut hosts = Vec::new();
        for row in self.connection().text_rows(&sql).await? {
            if !parse::<bool>(&row, 0)? {
                return Err(PresenceError::LockLost);
            }
            if row.get(1).is_some() {
                let id = HostId { number: parse(&row, 1)?, started_at: Timestamp(parse(&row, 2)?) };
                hosts.push(Registration { id, holds_lock: parse(&row, 3)?, is_dead: parse(&row, 4)? });
            }
        }
        Ok(hosts)
    }

    /// Also deletes the rows that no longer count.
    pub(super) async fn register(&self) -> Result<(), PresenceError> {
        let sql = format!(
            "INSERT INTO sprag_host (number, started_at, server_started_at) VALUES ({}, {}, {SERVER_STARTED_AT}) \
             ON CONFLICT (number) DO UPDATE SET server_started_at = EXCLUDED.server_started_at, died_at = NULL; \
             DELETE FROM sprag_host WHERE number IN (SELECT number FROM sprag_host \
             WHERE server_started_at <> {SERVER_STARTED_AT} OR {IS_FORGOTTEN} FOR UPDATE SKIP LOCKED)",
            self.id.number, self.id.started_at.0
        );
        Ok(self.connection().batch(&sql).await?)
    }

    /// Deletes the rows of the hosts that have no lock now, so that no host judges them. Live ones register again.
    pub(super) async fn excuse_absent_hosts(&self) -> Result<(), PresenceError> {
        let sql = format!(
            "{LOCKS} DELETE FROM sprag_host WHERE number IN (SELECT number FROM sprag_host \
             WHERE died_at IS NULL AND NOT {HOLDS_LOCK} ORDER BY number FOR UPDATE)"
        );
        Ok(self.connection().batch(&sql).await?)
    }

    /// Returns false if the host has come back or has been excused.
    pub(super) async fn mark_dead(&self, host: HostId) -> Result<bool, PresenceError> {
        let sql = format!(
            "{LOCKS} UPDATE sprag_host SET died_at = coalesce(died_at, {}) WHERE number = {} AND NOT {HOLDS_LOCK} \
             RETURNING number",
            now!(),
            host.number
        );
        Ok(!self.connection().text_rows(&sql).await?.is_empty())
    }
}

fn parse<T: FromStr>(row: &SimpleQueryRow, column: usize) -> Result<T, Fault> {
    let value = row.get(column).and_then(|text| text.parse().ok());
    value.ok_or_else(|| Fault::Unreadable(format!("column {column} of a query on sprag_host")))
}
