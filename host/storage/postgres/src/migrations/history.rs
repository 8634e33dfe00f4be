//! Finds and writes the table `sprag_migration`.
//!
//! The search path can change between two files: a schema named after the user appears, or a role gets a new default.
//! The table is therefore looked up in the whole database. Its comment tells whether it belongs to the user's default
//! path or to a path in the URL, because several applications may share a database and a user.

use sprag_migrations::{History, Migration, MigrationError};

use crate::{
    connections::Connection,
    driver::{ReadColumn as _, quoted},
    fault::Fault,
    options::Options,
    schema,
};

const FOR_DEFAULT_PATH: &str = "Sprag: migrations applied with the default search path";
const FOR_URL_PATH: &str = "Sprag: migrations applied with a search path in the URL";

/// Those on the search path come first, in its order.
const TABLES: &str = "SELECT c.oid, format('%I.sprag_migration', nspname), nspname = ANY (current_schemas(false)), \
        has_schema_privilege(n.oid, 'USAGE') AND has_table_privilege(c.oid, 'SELECT'), \
        pg_get_userbyid(relowner) = current_user, obj_description(c.oid, 'pg_class') \
    FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace \
    WHERE relname = 'sprag_migration' AND relkind = 'r' AND relpersistence <> 't' \
    ORDER BY array_position(current_schemas(false), nspname), nspname";
const CREATE: &str = "CREATE TABLE sprag_migration \
    (name text PRIMARY KEY, checksum text NOT NULL, applied_at timestamptz NOT NULL DEFAULT now())";

#[derive(Default)]
pub(super) struct HistoryTable {
    /// `None` until the table is created. Unlike its name, the OID survives a migration that renames the schema.
    oid: Option<u32>,
    pub rows: History,
    /// The URL sets the search path, so the user's default does not apply.
    pub has_own_path: bool,
    /// The comment that the table still needs.
    comment: Option<&'static str>,
}

struct Candidate {
    oid: u32,
    name: String,
    is_on_path: bool,
    is_owned: bool,
    comment: Option<String>,
    rows: History,
}

impl HistoryTable {
    /// Changes nothing and takes no lock that a migration holds.
    pub(super) async fn find(
        connection: Connection<'_>,
        options: &Options,
        migrations: &[Migration],
    ) -> Result<Self, MigrationError> {
        let has_own_path = options.schema.is_some() || url_sets_path(connection).await?;
        let comment = Some(if has_own_path { FOR_URL_PATH } else { FOR_DEFAULT_PATH });
        let candidates = candidates(connection).await?;
        let (on_path, elsewhere): (Vec<_>, Vec<_>) = candidates.iter().partition(|table| table.is_on_path);
        let follows_user = |table: &&&Candidate| !has_own_path && table.is_owned && table.comment.as_deref() == comment;
        let used = on_path.iter().find(|table| !table.rows.is_empty());
        let chosen = used.or_else(|| elsewhere.iter().find(follows_user)).or(on_path.first());
        let rows = chosen.map(|table| table.rows.clone()).unwrap_or_default();

        // Two stores whose URLs each name a schema are separate on purpose.
        let is_separate = |table: &Candidate| has_own_path && table.comment.as_deref() == comment;
        let rivals = elsewhere.iter().filter(|table| chosen.is_none() && !is_separate(table));
        for other in on_path.iter().chain(rivals) {
            let mut names = migrations.iter().map(|migration| &migration.name);
            if let Some(name) = names.find(|name| other.rows.contains_key(*name) && !rows.contains_key(*name)) {
                return Err(conflict(chosen.copied(), other, name));
            }
        }
        let comment = comment.filter(|_| chosen.is_none_or(|table| table.is_owned && table.comment.is_none()));
        Ok(Self { oid: chosen.map(|table| table.oid), rows, has_own_path, comment })
    }

    /// Runs before the file, which may change the first schema of the path.
    pub(super) async fn create(&mut self, connection: Connection<'_>) -> Result<(), Fault> {
        if self.oid.is_none() {
            // The statements of one batch share a transaction, also for a file that runs without one.
            let objects = schema::objects();
            connection.batch(&format!("{}{CREATE};{}", objects.note_existing(), objects.restrict_new(None))).await?;
            self.oid = connection.row("SELECT 'sprag_migration'::regclass::oid", &[]).await?.map(|row| row.get(0));
        }
        Ok(())
    }

    /// Writes a row in the caller's transaction, and revokes what a file or a default granted to handlers.
    pub(super) async fn record(
        &mut self,
        connection: Connection<'_>,
        role: Option<&str>,
        name: &str,
        checksum: String,
    ) -> Result<(), MigrationError> {
        let table = connection.row("SELECT oid::regclass::text FROM pg_class WHERE oid = $1", &[&self.oid]).await?;
        let table: String = table.map(|row| row.get(0)).ok_or_else(|| {
            MigrationError::History(format!("migration {name} drops the table sprag_migration; remove that statement"))
        })?;
        if let Some(comment) = self.comment.take() {
            connection.batch(&format!("COMMENT ON TABLE {table} IS '{comment}'")).await?;
        }
        if let Some(role) = role {
            connection.batch(&format!("REVOKE ALL ON {table} FROM PUBLIC, {}", quoted(role))).await?;
        }
        // Not an upsert: the insert must fail if another process has recorded the file meanwhile.
        let sql = match self.rows.insert(name.to_owned(), checksum.clone()) {
            Some(_) => format!("UPDATE {table} SET checksum = $2, applied_at = now() WHERE name = $1"),
            None => format!("INSERT INTO {table} (name, checksum) VALUES ($1, $2)"),
        };
        connection.execute(&sql, &[&name, &checksum]).await?;
        Ok(())
    }
}

async fn url_sets_path(connection: Connection<'_>) -> Result<bool, Fault> {
    connection.batch("BEGIN; SET LOCAL search_path TO DEFAULT").await?;
    let row = connection.row("SELECT 1 FROM pg_settings WHERE name = 'search_path' AND source = 'client'", &[]).await?;
    connection.batch("ROLLBACK").await?;
    Ok(row.is_some())
}

/// The histories that the user can read. Others belong to other applications, unless they are first on the path.
async fn candidates(connection: Connection<'_>) -> Result<Vec<Candidate>, Fault> {
    let mut candidates = Vec::new();
    for (index, row) in connection.rows(TABLES, &[]).await?.iter().enumerate() {
        let (name, is_on_path, is_readable): (String, bool, bool) = (row.get(1), row.get(2), row.get(3));
        if is_readable || is_on_path && index == 0 {
            let rows = connection.rows(&format!("SELECT name, checksum FROM {name}"), &[]).await?;
            let rows = rows.iter().map(|row| Ok((row.read(0)?, row.read(1)?))).collect::<Result<_, Fault>>()?;
            let (oid, is_owned, comment) = (row.get(0), row.get(4), row.get(5));
            candidates.push(Candidate { oid, name, is_on_path, is_owned, comment, rows });
        }
    }
    Ok(candidates)
}

fn conflict(chosen: Option<&Candidate>, other: &Candidate, migration: &str) -> MigrationError {
    let other_name = &other.name;
    MigrationError::History(match chosen.filter(|_| other.is_on_path) {
        Some(Candidate { name, .. }) => format!(
            "there are two histories: {other_name} records {migration}, but {name} does not, so it would run again; \
             check both schemas for duplicate tables, then merge them: INSERT INTO {name} TABLE {other_name} ON \
             CONFLICT DO NOTHING"
        ),
        None => format!(
            "{other_name} records {migration}, but is not on the search path, so every file would run again; restore \
             the path, or move that table with ALTER TABLE ... SET SCHEMA. If it belongs to another application, \
             start a separate history: CREATE TABLE your_schema.sprag_migration (LIKE {other_name} INCLUDING ALL)"
        ),
    })
}
