//! The tables: how they are made, brought forward and checked.
//!
//! `sprag_schema` has the schema's version, and `sprag_upgrade` has it too once the stored data has been converted. A
//! host opens no other tables: older ones need `sprag upgrade`, and newer ones a newer binary. Missing steps are taken in
//! one transaction under an advisory lock, so several hosts may start on an empty database at once.
//!
//! `table_locks` orders a migration's locks, `background_indexes` indexes large tables, and `privileges` restricts
//! access.

pub(crate) mod background_indexes;
pub(crate) mod privileges;
mod table_locks;

use std::time::Duration;

use sprag_clock::{Backoff, Instant};
use sprag_sql::{
    SchemaSteps,
    common::schema::{Table, tables_of},
};
use tokio_postgres::{Row, error::SqlState};

use self::privileges::Objects;
use crate::{
    blockers,
    connections::{Around, Connection, OpenFault, Step},
    driver::ReadColumn as _,
    fault::{Fault, PostgresFault as _},
    options::OpenError,
    pool::Connections,
};

/// The version that this binary writes.
pub const VERSION: i32 = 11;

/// Releases up to 0.6.0 open newer tables unless `sprag_schema.readable_from` exceeds their own version.
const READABLE_FROM: i32 = VERSION;

/// What takes the tables from version `n` to `n + 1`, in order.
const STEPS: [&str; VERSION as usize] = [
    include_str!("schema_v1.sql"),
    include_str!("schema_v2.sql"),
    include_str!("schema_v3.sql"),
    include_str!("schema_v4.sql"),
    include_str!("schema_v5.sql"),
    concat!(include_str!("schema_v6.sql"), include_str!("engine/queues.sql"), include_str!("engine/routing.sql")),
    concat!(include_str!("schema_v7.sql"), include_str!("sequences.sql")),
    include_str!("schema_v8.sql"),
    concat!(include_str!("schema_v9.sql"), include_str!("engine/send.sql")),
    concat!(
        include_str!("schema_v10.sql"),
        include_str!("schema_v10/sessions.sql"),
        include_str!("schema_v10/counts.sql"),
        include_str!("schema_v10/workflows.sql"),
        include_str!("schema_v10/releases.sql"),
        include_str!("schema_v10/postgres.sql"),
    ),
    include_str!("schema_v11.sql"),
];

/// `sprag_schema`, which tells the version of the rest.
const VERSION_TABLE: &str = "CREATE TABLE IF NOT EXISTS sprag_schema (one boolean PRIMARY KEY DEFAULT true CHECK (one), version integer NOT NULL);\n\
     ALTER TABLE sprag_schema ADD COLUMN IF NOT EXISTS readable_from integer;\n";

/// The oldest server that has what is needed: identity columns, hash indexes that survive a crash, `starts_with`, incremental sort.
const OLDEST_SERVER: i32 = 13;

const MIGRATION_LOCK: i64 = super::locks::AdvisoryLock::Schema.key();
/// Other users of the tables catch up between two attempts at a migration.
const RETRY_DELAYS: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(10));

/// The check ignores other tables and columns.
fn expected() -> Vec<Table> {
    [vec![("sprag_schema", vec![("one", "boolean"), ("version", "integer")])], tables_of(STEPS)].concat()
}

/// Keys that arbitrate between hosts. Without one of these two hosts would both win.
const KEYS: [(&str, &str); 14] = [
    ("sprag_inbox", "hash"),
    ("sprag_final", "hash"),
    ("sprag_decision", "hash"),
    ("sprag_event", "hash"),
    ("sprag_history", "event, n"),
    ("sprag_state", "endpoint, key"),
    ("sprag_outbox", "id"),
    ("sprag_action", "target"),
    ("sprag_action", "idempotency_key"),
    ("sprag_lease", "hash"),
    ("sprag_fence", "hash"),
    ("sprag_host", "number"),
    ("sprag_lane", "lane"),
    ("sprag_message", "entity, part, seq"),
];

/// The tables that are the host's.
pub(crate) fn tables() -> impl Iterator<Item = &'static str> {
    expected().into_iter().map(|(table, _)| table)
}

pub(crate) fn objects() -> Objects {
    Objects::of(&STEPS)
}

/// The statements that take the tables from a version to [`VERSION`], for an administrator who runs them beforehand. Version 0 is an empty database.
pub fn schema_sql(from: i32) -> Result<String, OpenError> {
    sql_in(None, None, from)
}

/// `schema` is written as in a statement; without it the tables go where the administrator's own connection makes them.
fn sql_in(schema: Option<&str>, store_user: Option<&str>, from: i32) -> Result<String, OpenError> {
    let missing = usize::try_from(from).ok().and_then(|done| STEPS.get(done..));
    let missing = missing.ok_or(OpenError::Newer { found: from, known: VERSION })?;
    if missing.is_empty() {
        return Ok(String::new());
    }
    // Triggers keep this path. Unless it names pg_temp, a handler's temporary table would shadow their tables.
    let place = schema.map(|schema| format!("SET LOCAL search_path TO {schema}, pg_temp;\n")).unwrap_or_default();
    let steps = script(missing, store_user);
    Ok(format!(
        "BEGIN;\n{place}{steps}\
         INSERT INTO sprag_schema (version, readable_from) VALUES ({VERSION}, {READABLE_FROM}) \
         ON CONFLICT (one) DO UPDATE SET version = EXCLUDED.version, readable_from = EXCLUDED.readable_from;\nCOMMIT;\n"
    ))
}

/// The body of a migration's transaction. `sprag_schema` is locked first: a dump blocks the migration there, where no
/// running host queues behind it.
fn script(missing: &[&str], store_user: Option<&str>) -> String {
    let objects = objects();
    let is_new = missing.len() == STEPS.len();
    // A new database has no data to convert.
    let mark = if is_new { completion_mark() } else { String::new() };
    let steps = missing.concat() + &background_indexes::create_on_small_tables() + &mark;
    let locks = if is_new { String::new() } else { table_locks::lock_tables_of(&steps) };
    let existing = objects.note_existing();
    [table_locks::SHORT_TIMEOUT, &existing, VERSION_TABLE, &locks, &steps, &objects.restrict_new(store_user)].concat()
}

/// The statement that lets hosts use the tables.
pub(crate) fn completion_mark() -> String {
    format!("INSERT INTO sprag_upgrade (version) VALUES ({VERSION}) ON CONFLICT DO NOTHING;\n")
}

/// The statements that are missing, for the schema that the store's own connection finds the tables in, or would make them in.
pub(crate) async fn steps(connection: Connection<'_>) -> Result<SchemaSteps, OpenFault> {
    objects().check_own_access(connection).await?;
    let found = version(&connection).await?;
    let place = "SELECT quote_ident(coalesce((SELECT n.nspname FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = c.relnamespace \
                 WHERE c.oid = to_regclass('sprag_schema')), current_schema()))";
    let schema: Option<String> = connection.row(place, &[]).await?.and_then(|row| row.get(0));
    let user: String = connection.row("SELECT current_user::text", &[]).await?.ok_or(Fault::NoAnswer)?.read(0)?;
    Ok(SchemaSteps { found, sql: sql_in(schema.as_deref(), Some(&user), found)? })
}

/// Who opens the tables.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// Refuses tables that need an upgrade.
    Host,
    /// The same, and changes nothing in existing tables.
    Inspection,
    /// Migrates an older schema, and does not need the completion mark.
    Upgrade,
}

/// Makes sure of the tables, or says what is wrong with them.
pub(crate) async fn prepare(
    pool: &Connections,
    connection: Connection<'_>,
    auto_create: bool,
    purpose: Purpose,
) -> Result<(), OpenFault> {
    let server = connection
        .row("SELECT current_setting('server_version_num')::int, current_setting('server_encoding')", &[])
        .await?;
    if let Some(row) = server {
        let (version, encoding): (i32, String) = (row.get(0), row.get(1));
        if version / 10_000 < OLDEST_SERVER {
            let (found, oldest) = ((version / 10_000).to_string(), OLDEST_SERVER.unsigned_abs());
            return Err(OpenError::TooOld { found, oldest }.into());
        }
        if encoding != "UTF8" {
            return Err(OpenError::Encoding { found: encoding }.into());
        }
    }
    objects().check_own_access(connection).await?;
    if purpose != Purpose::Upgrade
        && let Some(found) = outdated_version(connection).await?
    {
        return Err(OpenError::Older { found }.into());
    }
    // Without `auto_create`, the check below names what is missing.
    if auto_create && version(&connection).await? < VERSION {
        migrate(pool, &connection).await?;
    }
    match problems(&connection).await? {
        problems if problems.is_empty() => Ok(()),
        problems => Err(OpenError::Schema(problems).into()),
    }
}

/// Runs a statement that may read whole tables, and therefore gets as long as a migration.
pub(super) async fn scan(connection: Connection<'_>, sql: &'static str) -> Result<Vec<Row>, Fault> {
    let timeout = sprag_sql::MIGRATION_TIMEOUT.as_millis().to_string();
    let allow = Step { sql: "SELECT set_config('statement_timeout', $1, true)", values: vec![Box::new(timeout)] };
    let steps = [allow, Step { sql, values: Vec::new() }];
    Ok(connection.with_patience(sprag_sql::MIGRATION_TIMEOUT).together(Around::Both, &steps).await?.remove(1))
}

/// See `sequences.sql`.
pub(super) async fn advance_sequences(connection: Connection<'_>) -> Result<(), Fault> {
    for row in scan(connection, "SELECT sprag_advance_sequences()").await? {
        let sequence: &str = row.read(0)?;
        tracing::warn!(sequence, "a sequence was behind the stored rows, as after logical replication; advanced it");
    }
    Ok(())
}

/// 0: there are no tables yet. Fails for a newer version than this binary's.
pub(crate) async fn version(connection: &Connection<'_>) -> Result<i32, OpenFault> {
    let there = connection.row("SELECT to_regclass('sprag_schema') IS NOT NULL", &[]).await?;
    if !there.is_some_and(|row| row.get(0)) {
        return Ok(0);
    }
    let found = connection.row("SELECT version FROM sprag_schema", &[]).await?.map_or(0, |row| row.get(0));
    if found > VERSION {
        return Err(OpenError::Newer { found, known: VERSION }.into());
    }
    Ok(found)
}

/// The schema's version, if hosts refuse the tables until they are upgraded.
pub(crate) async fn outdated_version(connection: Connection<'_>) -> Result<Option<i32>, OpenFault> {
    let is_marked = "SELECT FROM sprag_upgrade WHERE version = $1";
    Ok(match version(&connection).await? {
        0 => None,
        VERSION if connection.row(is_marked, &[&VERSION]).await?.is_some() => None,
        found => Some(found),
    })
}

/// Repeats an attempt that could not get a lock, for as long as a migration may take.
async fn migrate(pool: &Connections, connection: &Connection<'_>) -> Result<(), OpenFault> {
    let connection = &connection.with_patience(sprag_sql::MIGRATION_TIMEOUT);
    let session = connection.row("SELECT current_setting('statement_timeout'), pg_backend_pid()", &[]).await?;
    let session = session.ok_or(Fault::NoAnswer)?;
    let usual_timeout: String = session.read(0)?;
    let pid: i32 = session.read(1)?;
    connection.batch(&format!("SET statement_timeout = {}", sprag_sql::MIGRATION_TIMEOUT.as_millis())).await?;
    let began = Instant::now();
    let mut backoff = RETRY_DELAYS;
    let mut blocker = "another transaction".to_owned();
    while !blockers::watch(pool, pid, Box::pin(try_to_migrate(connection)), |found| blocker = found).await? {
        let text = format!("the migration of Sprag's tables is blocked by {blocker}");
        if began.elapsed() >= sprag_sql::MIGRATION_TIMEOUT {
            return Err(OpenError::Unavailable(format!("{text}; end that transaction and try again")).into());
        }
        tracing::warn!("{text}; retrying");
        tokio::time::sleep(backoff.next_delay()).await;
    }
    connection.execute("SELECT set_config('statement_timeout', $1, false)", &[&usual_timeout]).await?;
    Ok(())
}

/// Returns false after a lock timeout or a deadlock. After an error, closing the connection ends transaction and lock.
///
/// Hosts take turns. The advisory lock precedes the transaction, because only a new transaction makes a connection
/// look again for a table that it has not found.
async fn try_to_migrate(connection: &Connection<'_>) -> Result<bool, OpenFault> {
    connection.execute("SELECT pg_advisory_lock($1)", &[&MIGRATION_LOCK]).await?;
    connection.begin().await?;
    let is_done = match take_steps(connection).await {
        Ok(()) => true,
        Err(OpenFault::Fault(fault)) if fault.db_error().is_some_and(blockers::is_lock_conflict) => false,
        Err(fault) => return Err(fault),
    };
    connection.batch(if is_done { "COMMIT" } else { "ROLLBACK" }).await?;
    connection.execute("SELECT pg_advisory_unlock($1)", &[&MIGRATION_LOCK]).await?;
    Ok(is_done)
}

async fn take_steps(connection: &Connection<'_>) -> Result<(), OpenFault> {
    let found = version(connection).await?;
    // Another host may have migrated meanwhile.
    let Some(missing @ [_, ..]) = usize::try_from(found).ok().and_then(|done| STEPS.get(done..)) else { return Ok(()) };
    // A schema that is earlier on the search path may have appeared since the tables were created.
    let own_schema = "SELECT set_config('search_path', relnamespace::regnamespace || ', ' || current_setting('search_path'), true) \
                      FROM pg_class WHERE oid = to_regclass('sprag_schema')";
    connection.batch(own_schema).await?;
    connection.batch(&script(missing, None)).await.map_err(|fault| match fault {
        // A table of that name that is not ours: the check names what is wrong with it.
        fault if fault.has_state(&SqlState::DUPLICATE_TABLE) => OpenFault::Open(OpenError::Schema(vec![
            "a table whose name begins with sprag_ exists, but sprag_schema has no version row: \
                     use another schema (search_path in the URL's options) or remove it"
                .to_owned(),
        ])),
        other => other.into(),
    })?;
    let note = "INSERT INTO sprag_schema (version, readable_from) VALUES ($1, $2) \
                ON CONFLICT (one) DO UPDATE SET version = EXCLUDED.version, readable_from = EXCLUDED.readable_from";
    connection.execute(note, &[&VERSION, &READABLE_FROM]).await?;
    Ok(())
}

/// What of [`expected`] and [`KEYS`] is not there.
async fn problems(connection: &Connection<'_>) -> Result<Vec<String>, Fault> {
    let tables: Vec<&str> = tables().collect();
    let columns = connection
        .rows(
            "SELECT t.name, a.attname::text, format_type(a.atttypid, a.atttypmod), coalesce(c.collname::text, '') \
             FROM unnest($1::text[]) AS t(name) LEFT JOIN pg_attribute a ON a.attrelid = to_regclass(t.name) AND a.attnum > 0 AND NOT a.attisdropped \
             LEFT JOIN pg_collation c ON c.oid = a.attcollation WHERE to_regclass(t.name) IS NOT NULL AND a.attname IS NOT NULL",
            &[&tables],
        )
        .await?;
    let columns: Vec<(String, String, String, String)> =
        columns.iter().map(|row| (row.get(0), row.get(1), row.get(2), row.get(3))).collect();
    let mut problems = Vec::new();
    for (table, wanted) in expected() {
        if !columns.iter().any(|found| found.0 == table) {
            problems.push(format!("table {table} is missing"));
            continue;
        }
        for (column, kind) in &wanted {
            match columns.iter().find(|found| found.0 == table && found.1 == *column) {
                None => problems.push(format!("column {table}.{column} ({kind}) is missing")),
                Some((_, _, found, _)) if found != kind => {
                    problems.push(format!("column {table}.{column} is of type {found} and must be {kind}"));
                }
                // Another order or equality of letters would make two ids one.
                Some((_, _, _, collation))
                    if *kind == "text" && !["C", "POSIX", "ucs_basic"].contains(&collation.as_str()) =>
                {
                    problems.push(format!("column {table}.{column} must have COLLATE \"C\""));
                }
                Some(_) => {}
            }
        }
    }
    let keys = connection
        .rows(
            "SELECT t.name, (SELECT string_agg(a.attname::text, ', ' ORDER BY k.n) FROM unnest(i.indkey::int2[]) WITH ORDINALITY AS k(column_number, n) \
             JOIN pg_attribute a ON a.attrelid = i.indrelid AND a.attnum = k.column_number WHERE k.n <= i.indnkeyatts) \
             FROM unnest($1::text[]) AS t(name) JOIN pg_index i ON i.indrelid = to_regclass(t.name) WHERE i.indisunique AND i.indisvalid",
            &[&tables],
        )
        .await?;
    let keys: Vec<(String, Option<String>)> = keys.iter().map(|row| (row.get(0), row.get(1))).collect();
    for (table, key) in KEYS {
        let there = columns.iter().any(|found| found.0 == table);
        if there && !keys.iter().any(|found| found.0 == table && found.1.as_deref() == Some(key)) {
            problems.push(format!("table {table} has no unique key on ({key})"));
        }
    }
    let sequence = connection.row("SELECT to_regclass('sprag_version') IS NOT NULL", &[]).await?;
    if !sequence.is_some_and(|row| row.get(0)) {
        problems.push("sequence sprag_version is missing".to_owned());
    }
    Ok(problems)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    #[ignore = "needs PostgreSQL; `./x test unit` runs it"]
    async fn the_check_expects_every_column_that_the_server_creates() {
        let database = sprag_testkit::databases::fresh_database().await;
        let client = database.client().await;
        client.batch_execute(&STEPS.concat()).await.unwrap();
        let columns = "SELECT 1 FROM information_schema.columns WHERE table_schema = current_schema()";
        let expected: usize = tables_of(STEPS).iter().map(|(_, columns)| columns.len()).sum();
        assert_eq!(client.query(columns, &[]).await.unwrap().len(), expected);
    }
}
