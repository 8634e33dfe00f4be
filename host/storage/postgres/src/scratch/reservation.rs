//! Creates and removes temporary schemas and databases.
//!
//! A process reserves one random name. It holds an advisory lock for that name, so the leftovers of a killed process
//! can be told from the schemas of running ones. No role is ever created.

use sprag_core::ids::Digest;
use sprag_sql::pool::Lender as _;
use tokio_postgres::error::SqlState;

use crate::{
    connections::Connection,
    driver::quoted,
    fault::{Fault, PostgresFault as _, driver_fault},
    login::Session,
    options::{OpenError, Options},
    pool::Connections,
    schema::privileges::{MAY_SET_ROLE, create_private_schema},
    time_zone,
};

const PREFIX: &str = "sprag_test_";

/// The user's scratch schemas, and the scratch databases that were created from this database. An advisory lock is
/// visible only in its own database, so the name of a scratch database ends with the OID of that one.
const LEFTOVERS: &str = "SELECT name::text, is_database FROM ( \
        SELECT nspname, nspowner, false FROM pg_namespace UNION ALL SELECT datname, datdba, true FROM pg_database \
    ) AS found(name, owner, is_database) WHERE pg_get_userbyid(owner) = current_user \
    AND name ~ ('^sprag_test_[0-9a-f]{16}_' || (SELECT oid FROM pg_database WHERE datname = current_database()) || '$')";
/// The session that holds the lock is idle for long. `idle_session_timeout` exists from PostgreSQL 14.
const NO_TIMEOUTS: &str = "SELECT set_config(name, '0', false) FROM pg_settings \
    WHERE name IN ('statement_timeout', 'idle_session_timeout')";
const SERVER: &str = "SELECT current_user::text, (SELECT oid FROM pg_database WHERE datname = current_database()), \
    array(SELECT nspname::text FROM pg_namespace WHERE nspname !~ '^pg_' AND nspname <> 'information_schema')";

#[derive(Debug, thiserror::Error)]
pub enum ScratchError {
    #[error(transparent)]
    Open(#[from] OpenError),
    #[error("{0}")]
    Sql(String),
}

impl From<Fault> for ScratchError {
    fn from(fault: Fault) -> Self {
        Self::Sql(match fault.db_error() {
            Some(error) => format!("{} (SQLSTATE {})", error.message(), error.code().code()),
            None => fault.into_error().to_string(),
        })
    }
}

impl From<tokio_postgres::Error> for ScratchError {
    fn from(error: tokio_postgres::Error) -> Self {
        driver_fault(error).into()
    }
}

/// Where a project's tables go.
#[derive(Debug, Clone, Default)]
pub struct Layout {
    /// Why a schema is not enough. `None` if it is.
    pub database_reason: Option<String>,
    /// The `schema` of the project's store.
    pub schema: Option<String>,
    /// The role for handlers' SQL. `None`: the connecting user.
    pub role: Option<String>,
}

/// A reserved name on a server.
pub struct Scratch {
    options: Options,
    connections: Connections,
    _lock: Session,
    name: String,
    user: String,
    schemas: Vec<String>,
    roles: Vec<String>,
    /// What may exist under the name: `true` for a database, `false` for a schema.
    created: Option<bool>,
}

/// An empty schema or database.
pub struct EmptyScratch {
    pub(super) options: Options,
    pub(super) layout: Layout,
    pub(super) user: String,
    /// The schemas that SQL must not name.
    pub(super) foreign_schemas: Vec<String>,
}

impl Scratch {
    /// Also removes what this user's killed processes have left.
    pub async fn reserve(options: Options) -> Result<Self, ScratchError> {
        let mut random = [0; 8];
        getrandom::fill(&mut random).map_err(|error| ScratchError::Sql(format!("no random numbers: {error}")))?;
        let connections = Connections::new(&options)?;
        let lock = connections.dedicated(NO_TIMEOUTS).await.map_err(|failure| failure.error)?;
        let roles = format!("array(SELECT rolname::text FROM pg_roles WHERE pg_has_role(oid, {MAY_SET_ROLE}))");
        let server = lock.client.query_one(&format!("{SERVER}, {roles}"), &[]).await?;
        let name = format!("{PREFIX}{:016x}_{}", u64::from_le_bytes(random), server.get::<_, u32>(1));
        lock.client.execute("SELECT pg_advisory_lock($1)", &[&lock_key(&name)]).await?;
        for leftover in lock.client.query(LEFTOVERS, &[]).await? {
            let key = lock_key(leftover.get(0));
            if lock.client.query_one("SELECT pg_try_advisory_lock($1)", &[&key]).await?.get(0) {
                remove(connections.wrap(&lock.client), leftover.get(0), leftover.get(1)).await?;
            }
        }
        let (user, schemas, roles) = (server.get(0), server.get(2), server.get(3));
        Ok(Self { options, connections, _lock: lock, name, user, schemas, roles, created: None })
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether the role exists and the user may switch to it.
    pub fn can_use_role(&self, role: &str) -> bool {
        self.roles.iter().any(|known| known == role)
    }

    /// The schemas that are not the scratch schema, including the ones that the project expects.
    pub fn foreign_schemas(&self, layout: &Layout) -> Vec<String> {
        self.schemas.iter().chain(&layout.schema).cloned().chain(["public".to_owned()]).collect()
    }

    /// Replaces the previous schema or database with an empty one.
    pub async fn recreate(&mut self, layout: Layout) -> Result<EmptyScratch, ScratchError> {
        self.remove().await?;
        let (name, is_database) = (&self.name, layout.database_reason.is_some());
        let mut lease = self.connections.lend().await.map_err(Fault::from)?;
        self.created = Some(is_database);
        let create = if is_database { format!("CREATE DATABASE {name}") } else { create_private_schema(name) };
        match lease.connection().batch(&create).await {
            Err(fault) if fault.has_state(&SqlState::INSUFFICIENT_PRIVILEGE) => {
                return Err(ScratchError::Sql(self.explain_denial(&layout)));
            }
            result => result?,
        }
        lease.set_clean(true);
        let options = Options {
            database: is_database.then(|| name.clone()),
            schema: if is_database { layout.schema.clone() } else { Some(name.clone()) },
            application_name: Some(name.clone()),
            time_zone: Some(lease.time_zone().name().unwrap_or(time_zone::UTC).to_owned()),
            sql_role: Some(layout.role.clone().unwrap_or_else(|| self.user.clone())),
            ..self.options.clone()
        };
        let foreign_schemas = if is_database { Vec::new() } else { self.foreign_schemas(&layout) };
        Ok(EmptyScratch { options, layout, user: self.user.clone(), foreign_schemas })
    }

    fn explain_denial(&self, layout: &Layout) -> String {
        let (user, database) = (quoted(&self.user), quoted(&self.connections.peer().database));
        match &layout.database_reason {
            Some(reason) => format!(
                "scenarios need a temporary database, because {reason}, but the user may not create one; \
                 run ALTER ROLE {user} CREATEDB"
            ),
            None => {
                format!("the user may not create a temporary schema; run GRANT CREATE ON DATABASE {database} TO {user}")
            }
        }
    }

    /// Ends the connections to the schema or database, and drops it.
    pub async fn remove(&mut self) -> Result<(), ScratchError> {
        let Some(is_database) = self.created else { return Ok(()) };
        let mut lease = self.connections.lend().await.map_err(Fault::from)?;
        remove(lease.connection(), &self.name, is_database).await?;
        lease.set_clean(true);
        self.created = None;
        Ok(())
    }
}

fn kind(is_database: bool) -> &'static str {
    if is_database { "DATABASE" } else { "SCHEMA" }
}

fn lock_key(name: &str) -> i64 {
    i64::from_le_bytes(*Digest::of(name.as_bytes()).0.first_chunk().expect("a digest has 32 bytes"))
}

async fn remove(connection: Connection<'_>, name: &str, is_database: bool) -> Result<(), Fault> {
    let end =
        "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE application_name = $1 AND usename = session_user";
    connection.execute(end, &[&name]).await?;
    // DROP DATABASE waits for those connections to end. Its FORCE option would fail on an autovacuum worker.
    let cascade = if is_database { "" } else { "CASCADE" };
    connection.batch(&format!("DROP {} IF EXISTS {name} {cascade}", kind(is_database))).await
}
