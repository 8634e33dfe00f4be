//! The conditions of a server that slow a host or stop it, for `sprag doctor`.

use crate::{
    connections::{Connection, OpenFault},
    driver::ReadColumn as _,
    fault::Fault,
    options::{OpenError, Options},
    pool::Connections,
    schema::{self, background_indexes},
    standby,
    store::PostgresStore,
};

/// A snapshot counts as old from either of these ages.
const OLD_SECONDS: i64 = 60;
const OLD_TRANSACTIONS: i32 = 10_000;

/// What keeps dead rows in this database: a session, a standby's feedback, a slot or a prepared transaction. Another
/// database's session does so only by writing. Statements are left out because they can hold secrets, and other users'
/// sessions show no time.
const OLDEST_SNAPSHOT: &str = "SELECT holder, transactions, extract(epoch FROM now() - since)::bigint FROM (\
     SELECT format('process %s (%s)', pid, concat_ws(', ', 'user ' || usename, \
       'application ' || nullif(application_name, ''), state)), greatest(age(backend_xid), \
       CASE WHEN coalesce(datname = current_database(), true) THEN age(backend_xmin) END), xact_start \
     FROM pg_stat_activity WHERE pid <> pg_backend_pid() AND pid NOT IN (SELECT pid FROM pg_stat_progress_vacuum) \
     UNION ALL SELECT 'replication slot ' || slot_name, age(xmin), NULL FROM pg_replication_slots \
     UNION ALL SELECT format('prepared transaction %L', gid), age(transaction), prepared FROM pg_prepared_xacts\
     ) AS s(holder, transactions, since) WHERE transactions > 0 ORDER BY transactions DESC, since LIMIT 1";

#[derive(Debug)]
pub struct Diagnosis {
    pub topic: &'static str,
    pub ok: bool,
    pub text: String,
}

impl PostgresStore {
    /// Names the oldest snapshot, a wait for a standby, and missing indexes. Changes nothing.
    pub async fn diagnose(options: &Options) -> Result<Vec<Diagnosis>, OpenError> {
        Connections::new(options)?.open(|connection| Box::pin(diagnose(connection))).await
    }
}

async fn diagnose(connection: Connection<'_>) -> Result<Vec<Diagnosis>, OpenFault> {
    let mut found = vec![oldest_snapshot(connection).await?];
    if let Some(text) = standby::find_wait(connection, standby::LONG_WAIT).await? {
        found.push(Diagnosis { topic: "replication", ok: false, text });
    }
    // The migration creates the indexes of small tables.
    if schema::version(&connection).await? < schema::VERSION {
        return Ok(found);
    }
    for index in background_indexes::missing(connection).await? {
        let text = format!(
            "{} is not built yet, so some queries are slow; a running host builds it, or logs the statement if \
             auto_create_table = false",
            index.name
        );
        found.push(Diagnosis { topic: "index", ok: false, text });
    }
    Ok(found)
}

async fn oldest_snapshot(connection: Connection<'_>) -> Result<Diagnosis, Fault> {
    let topic = "snapshot";
    let Some(row) = connection.row(OLDEST_SNAPSHOT, &[]).await? else {
        return Ok(Diagnosis { topic, ok: true, text: "no snapshot prevents the cleanup of dead rows".to_owned() });
    };
    let holder: &str = row.read(0)?;
    let transactions: i32 = row.read(1)?;
    let seconds: Option<i64> = row.read(2)?;
    let ok = transactions < OLD_TRANSACTIONS && seconds.is_none_or(|seconds| seconds < OLD_SECONDS);
    let time = seconds.map(|seconds| format!(" and {seconds} s")).unwrap_or_default();
    let advice = if ok { "" } else { "; dead rows accumulate until it ends" };
    let text = format!("{holder} has the oldest snapshot, {transactions} transactions{time} old{advice}");
    Ok(Diagnosis { topic, ok, text })
}
