//! A project's tables in a scratch schema or database. Handlers' statements take the same path as in a host.
//!
//! Migrations run without a history or a lock, so a deployment that shares the database never notices them.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_clock::Instant;
use sprag_core::sql::{Rows, Statement, StatementError};
use sprag_migrations::{Migration, Reach, Scope};
use sprag_sql::{
    common::fault::Fault,
    sql_store::{
        link::Link,
        transactions::{HandlerRole, OpenTransaction, SnapshotSource as _, is_over},
    },
};
use sprag_store::{Error, snapshot::Snapshot};

use super::reservation::{EmptyScratch, ScratchError};
use crate::{
    driver::quoted,
    login::Session,
    migrations::{EXECUTE, describe, line_of},
    pool::Connections,
    sql::{
        executor::{Request, RoleContext},
        isolation::Knowledge,
        snapshot::Snapshots,
        transaction::Role,
    },
};

/// The relations of the kind `$1` in the schema `$2`, or in all schemas: a name for SQL, and one for reports.
const RELATIONS: &str = "SELECT format('%I.%I', nspname, relname), c.oid::regclass::text \
    FROM pg_class AS c JOIN pg_namespace AS n ON n.oid = relnamespace \
    WHERE relkind::text = $1 AND coalesce(nspname = $2::text, nspname !~ '^pg_' AND nspname <> 'information_schema')";

/// Has at most one open transaction, because scenarios run one handler at a time.
pub struct ScratchTables {
    scratch: EmptyScratch,
    /// Runs migrations and given statements as the connecting user.
    owner: Session,
    as_handler: Arc<Role>,
    as_owner: Arc<Role>,
    snapshots: Snapshots,
    open: Mutex<Option<Box<dyn OpenTransaction>>>,
}

/// The transaction of one query, which begins with its first statement.
#[derive(Default)]
pub struct QueryTransaction(Mutex<Option<Box<dyn Snapshot>>>);

impl QueryTransaction {
    pub fn end(&self) {
        self.0.lock().take();
    }
}

/// A transaction whose deferred constraints hold. Dropping it rolls back.
pub struct PreparedCommit(Option<Link>);

impl EmptyScratch {
    pub async fn migrate(self, migrations: &[Migration]) -> Result<ScratchTables, ScratchError> {
        let connections = Connections::new(&self.options)?;
        let owner = connections.dedicated(&self.session_settings()).await.map_err(|failure| failure.error)?;
        owner.client.batch_execute(&self.grants()).await?;
        let timeout = self.options.statement_timeout;
        let role = |role: &String| {
            let context = RoleContext::for_scratch(role);
            let knowledge = Knowledge::for_scratch();
            Arc::new(Role { connections: connections.clone(), context, knowledge, timeout, idle_limit: None })
        };
        let tables = ScratchTables {
            as_handler: role(self.layout.role.as_ref().unwrap_or(&self.user)),
            as_owner: role(&self.user),
            snapshots: Snapshots::new(
                connections.clone(),
                self.options.sql_role.as_deref().map(RoleContext::for_scratch),
                &self.options,
            ),
            open: Mutex::default(),
            owner,
            scratch: self,
        };
        for migration in migrations {
            tables.apply(migration).await?;
        }
        Ok(tables)
    }

    fn is_database(&self) -> bool {
        self.layout.database_reason.is_some()
    }

    /// `public` stays off the path, because an unqualified DROP or UPDATE would find its tables.
    fn session_settings(&self) -> String {
        let path = self.options.schema.as_deref().map_or_else(|| "DEFAULT".to_owned(), quoted);
        let zone = crate::time_zone::set_statement(&self.options);
        format!("{zone}SET standard_conforming_strings = on; SET search_path TO {path}")
    }

    /// Gives the handlers' role what `sprag migrate` would.
    fn grants(&self) -> String {
        let schema = self.options.schema.as_deref().map(quoted);
        let mut sql = match &schema {
            Some(schema) if self.is_database() => format!("CREATE SCHEMA IF NOT EXISTS {schema};"),
            _ => String::new(),
        };
        let Some(role) = self.layout.role.as_deref().map(quoted) else { return sql };
        sql.extend(schema.as_ref().map(|schema| format!("GRANT USAGE ON SCHEMA {schema} TO {role};")));
        let scope =
            schema.filter(|_| !self.is_database()).map(|schema| format!("IN SCHEMA {schema}")).unwrap_or_default();
        let privileges = ["SELECT, INSERT, UPDATE, DELETE ON TABLES", "USAGE, SELECT ON SEQUENCES"];
        for privilege in privileges.into_iter().chain(self.is_database().then_some("USAGE ON SCHEMAS")) {
            sql.push_str(&format!("ALTER DEFAULT PRIVILEGES {scope} GRANT {privilege} TO {role};"));
        }
        sql
    }

    /// The line and the reason, if the SQL must not run here.
    fn refuse(&self, sql: &str) -> Option<(usize, String)> {
        let reach = Reach::of(sql, &self.foreign_schemas)?;
        Some((reach.line, refusal(&reach, self.is_database())?))
    }

    /// The error ends the scenario. A handler could catch an ordinary refusal.
    fn admit(&self, statement: &Statement) -> Result<(), StatementError> {
        // Unlike a migration's, a handler's `RESET ALL` keeps the scratch schema on the search path.
        if matches!(Request::new(statement), Ok(Request::ResetAll)) {
            return Ok(());
        }
        self.refuse(&statement.text).map_or(Ok(()), |(_, reason)| Err(StatementError::Unavailable(reason)))
    }
}

impl ScratchTables {
    async fn apply(&self, migration: &Migration) -> Result<(), ScratchError> {
        let invalid = |line, cause: String| ScratchError::Sql(migration.invalid(line, cause).to_string());
        let script = migration.script().map_err(|error| ScratchError::Sql(error.to_string()))?;
        if let Some((line, reason)) = self.scratch.refuse(&script.sql) {
            return Err(invalid(Some(line), reason));
        }
        let failed = |error: tokio_postgres::Error, sql: &str, first_line: Option<usize>| match error.as_db_error() {
            Some(error) => {
                let line = line_of(error, sql).map(|line| line + first_line.unwrap_or(1) - 1).or(first_line);
                let is_missing = ["42P01", "42704", "42883"].contains(&error.code().code());
                let advice = "; scenarios see only the tables and extensions that migrations create";
                invalid(line, format!("{}{}", describe(error), if is_missing { advice } else { "" }))
            }
            None => error.into(),
        };
        let client = &self.owner.client;
        if script.in_transaction {
            // `EXECUTE` rejects SELECT INTO as the last statement.
            let sql = format!("{}\n;SELECT", script.sql);
            client.execute("SELECT set_config('sprag.migration', $1, false) IS NULL", &[&sql]).await?;
            client.batch_execute(EXECUTE).await.map_err(|error| failed(error, &script.sql, None))?;
        } else {
            for step in &script.steps {
                client.batch_execute(&step.sql).await.map_err(|error| failed(error, &step.sql, Some(step.line)))?;
            }
        }
        // A file's settings do not reach the next one.
        let reset = format!("RESET ROLE; RESET ALL; DISCARD TEMP; {}", self.scratch.session_settings());
        Ok(client.batch_execute(&reset).await?)
    }

    /// Executes and commits SQL as the tables' owner.
    pub async fn execute(&self, sql: &str) -> Result<(), ScratchError> {
        match self.scratch.refuse(sql) {
            Some((_, reason)) => Err(ScratchError::Sql(reason)),
            None => Ok(self.owner.client.batch_execute(sql).await?),
        }
    }

    /// Executes a statement as the tables' owner, and rolls it back.
    pub async fn query(&self, statement: &Statement) -> Result<Rows, StatementError> {
        self.scratch.admit(statement)?;
        self.as_owner.check(statement)?;
        let mut transaction = Arc::clone(&self.as_owner).begin(statement.run_time, Arc::default()).await?;
        let result = transaction.statement(statement).await;
        transaction.roll_back().await;
        result
    }

    /// Executes a handler's statement in the open transaction, or in a new one.
    pub async fn statement(&self, statement: &Statement) -> Result<Rows, StatementError> {
        self.as_handler.check(statement)?;
        self.scratch.admit(statement)?;
        let open = self.open.lock().take();
        let mut transaction = match open {
            Some(transaction) => transaction,
            None => Arc::clone(&self.as_handler).begin(statement.run_time, Arc::default()).await?,
        };
        let result = transaction.statement(statement).await;
        if !result.as_ref().is_err_and(is_over) {
            *self.open.lock() = Some(transaction);
        }
        result
    }

    /// Executes a query handler's statement in its read-only transaction. `None`: it writes.
    pub async fn read_only(
        &self,
        query: &QueryTransaction,
        statement: Statement,
    ) -> Result<Option<Rows>, StatementError> {
        self.scratch.admit(&statement)?;
        let open = query.0.lock().take();
        let snapshot = match open {
            Some(snapshot) => snapshot,
            None => self.open_snapshot().await?,
        };
        let result = snapshot.statement(statement).await;
        *query.0.lock() = Some(snapshot);
        result
    }

    async fn open_snapshot(&self) -> Result<Box<dyn Snapshot>, StatementError> {
        let unavailable = StatementError::Unavailable;
        // The previous snapshot has been dropped, so this waits only for its rollback.
        let deadline = (Instant::now() + Duration::from_secs(3600)).into_std();
        let opened = self.snapshots.open(&"scenario".into(), deadline, None).await;
        let snapshot: Option<Box<dyn Snapshot>> = opened.map_err(|error| unavailable(error.to_string()))?;
        snapshot.ok_or_else(|| unavailable("no connection became free".to_owned()))
    }

    pub async fn roll_back(&self) {
        let open = self.open.lock().take();
        if let Some(transaction) = open {
            transaction.roll_back().await;
        }
    }

    /// Runs the open transaction's deferred constraints and triggers.
    pub async fn prepare_commit(&self) -> Result<PreparedCommit, Error> {
        let Some(transaction) = self.open.lock().take() else { return Ok(PreparedCommit(None)) };
        let to_error = transaction.commit_error();
        Ok(PreparedCommit(Some(transaction.leave_role().await.map_err(to_error)?)))
    }

    async fn relations(&self, kind: &str) -> Result<Vec<(String, String)>, ScratchError> {
        let schema = self.scratch.options.schema.as_ref().filter(|_| !self.scratch.is_database());
        let rows = self.owner.client.query(RELATIONS, &[&kind, &schema]).await?;
        Ok(rows.iter().map(|row| (row.get(0), row.get(1))).collect())
    }

    /// Every row as text, with the name of its table.
    pub async fn rows(&self) -> Result<Vec<(String, String)>, ScratchError> {
        let mut rows = Vec::new();
        for (table, name) in self.relations("r").await? {
            let found = self.owner.client.query(&format!("SELECT ROW(t.*)::text FROM ONLY {table} AS t"), &[]).await?;
            rows.extend(found.iter().map(|row| (name.clone(), row.get(0))));
        }
        Ok(rows)
    }

    /// Skips one value of every sequence, and returns the SQL for [`Self::restore_sequences`].
    pub async fn shift_sequences(&self) -> Result<String, ScratchError> {
        let mut restore = String::new();
        for (sequence, _) in self.relations("S").await? {
            let sql =
                format!("SELECT format('SELECT setval(%L, %s, %L);', $1::text, last_value, is_called) FROM {sequence}");
            restore.push_str(self.owner.client.query_one(&sql, &[&sequence]).await?.get(0));
            self.owner.client.execute("SELECT nextval($1::text::regclass)", &[&sequence]).await?;
        }
        Ok(restore)
    }

    pub async fn restore_sequences(&self, sql: &str) -> Result<(), ScratchError> {
        Ok(self.owner.client.batch_execute(sql).await?)
    }
}

impl PreparedCommit {
    pub async fn commit(self) -> Result<(), Error> {
        let Some(mut link) = self.0 else { return Ok(()) };
        link.commit_transaction().await.map_err(Fault::into_error)?;
        link.recycle();
        Ok(())
    }
}

/// Why SQL that reaches this far must not run. `None` if it may.
fn refusal(reach: &Reach, is_database: bool) -> Option<String> {
    let words = &reach.words;
    match reach.scope {
        Scope::Server => Some(format!(
            "`{words}` would change the whole server, so `sprag test` does not run it; move it to the server's setup"
        )),
        Scope::Database if is_database => None,
        Scope::Database => {
            Some(format!("`{words}` is outside the temporary schema; add --temporary-database to `sprag test`"))
        }
    }
}
