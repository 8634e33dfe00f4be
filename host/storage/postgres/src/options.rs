//! What a store on PostgreSQL is opened with, and every way that opening can fail.

use std::{path::PathBuf, sync::Arc, time::Duration};

pub use sprag_sql::url::Url;

/// The server ends a transaction whose host is silent for this long, so that a frozen host keeps no locks.
pub(crate) const IDLE_LIMIT: Duration = Duration::from_secs(2);

/// How to reach the database and how to use it.
#[derive(Debug, Clone)]
pub struct Options {
    pub url: Url,
    /// Where to re-read the connection string, so that credentials can be rotated.
    pub url_source: Option<sprag_sql::UrlSource>,
    /// Authenticates with Entra ID instead of a password.
    pub tokens: Option<Arc<dyn sprag_sql::Tokens>>,
    /// Replaces the `search_path` with this schema.
    pub schema: Option<String>,
    /// Replaces the database of the URL.
    pub database: Option<String>,
    /// Replaces the `application_name` of the URL.
    pub application_name: Option<String>,
    /// Replaces the time zone of the URL.
    pub time_zone: Option<String>,
    /// PEM files with CA certificates. `verify-full` also trusts the system's, unless the URL has an `sslrootcert`.
    pub extra_roots: Vec<PathBuf>,
    /// Connections at most.
    pub pool_size: usize,
    /// The number of endpoints whose handlers use SQL. One connection is reserved for each.
    pub sql_endpoints: usize,
    /// The names of the host's endpoints. Handlers cannot take the locks of their state.
    pub endpoints: Vec<String>,
    /// Creates the tables, and lets an upgrade migrate them. When false they are only checked.
    pub auto_create_table: bool,
    /// Longest time of one statement, and of the wait for a free connection.
    pub statement_timeout: Duration,
    /// The role that handlers' SQL is carried out as (P37): one without rights on the host's tables that the store's user may take. None: no SQL.
    pub sql_role: Option<String>,
    /// The limit for the login at one address, unless the URL has a `connect_timeout`.
    pub connect_timeout: Duration,
    /// How long a transaction may wait for this host. Default: 2 s for the engine, and the statement timeout but at
    /// least 2 s for a store.
    pub idle_limit: Option<Duration>,
}

impl Options {
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: Url::new(url),
            url_source: None,
            tokens: None,
            schema: None,
            database: None,
            application_name: None,
            time_zone: None,
            extra_roots: Vec::new(),
            pool_size: 16,
            sql_endpoints: 1,
            endpoints: Vec::new(),
            auto_create_table: true,
            statement_timeout: sprag_sql::STATEMENT_TIMEOUT,
            sql_role: None,
            connect_timeout: Duration::from_secs(5),
            idle_limit: None,
        }
    }

    pub(crate) fn has_handler_sql(&self) -> bool {
        self.sql_role.is_some() && self.sql_endpoints > 0
    }
}

/// Why a store could not be opened. No text holds a password, a statement or a message of the server: those are in the debug log.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The URL or another option is wrong. The text does not repeat the URL.
    #[error("{0}")]
    Options(String),
    #[error(transparent)]
    Token(#[from] sprag_sql::TokenError),
    #[error("cannot read the CA certificates in {}: {problem}", file.display())]
    Roots { file: PathBuf, problem: String },
    #[error("the system has no CA certificates; install them or set `ca_files`")]
    NoRoots,
    #[error("the server {at} cannot be reached: {problem}")]
    Unreachable { at: String, problem: String },
    #[error("TLS with {at} failed: {problem}")]
    Tls { at: String, problem: String },
    /// SQLSTATE class 28.
    #[error(
        "the server {at} rejected the login of {user:?} (SQLSTATE {state}): check the password or Entra ID role, and the server's pg_hba.conf"
    )]
    Refused { at: String, user: String, state: String },
    #[error("{0}")]
    Pooler(String),
    #[error("the server {at} has no database {database:?}")]
    NoDatabase { at: String, database: String },
    #[error("the database is encoded in {found}; it must be UTF8, because ids and texts can hold any character")]
    Encoding { found: String },
    #[error("the server is PostgreSQL {found}; {oldest} or newer is required")]
    TooOld { found: String, oldest: u32 },
    #[error(
        "the database's tables are of version {found}; this binary supports versions up to {known}: use a newer sprag"
    )]
    Newer { found: i32, known: i32 },
    /// If `found` is the current version, the schema has been migrated, but the upgrade has not finished.
    #[error("the database has not been upgraded to this release")]
    Older { found: i32 },
    /// What is not there or is otherwise than it must be, one entry each.
    #[error("the database's tables do not match the expected schema: {}", .0.join("; "))]
    Schema(Vec<String>),
    #[error(
        "user {user:?} may not create the tables (SQLSTATE 42501): grant CREATE on the schema, or apply the SQL that `sprag schema` prints and set auto_create_table = false"
    )]
    Rights { user: String },
    #[error("the store's user lacks privileges on Sprag's objects; run as their owner: {statements}")]
    MissingGrants { statements: String },
    #[error("the role {role:?} for handlers' SQL (sql_role): {problem}")]
    Role { role: String, problem: String },
    #[error("opening the database failed with SQLSTATE {state}")]
    Sql { state: String },
    /// It may work later: the server starts up, has no connection left, did not answer in time.
    #[error("{0}")]
    Unavailable(String),
}
