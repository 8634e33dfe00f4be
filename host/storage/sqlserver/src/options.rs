//! What a store on SQL Server is opened with, and every way that opening can fail.

use std::{path::PathBuf, sync::Arc, time::Duration};

pub use sprag_sql::url::Url;

/// How to reach the database and how to use it.
#[derive(Debug, Clone)]
pub struct Options {
    /// `mssql://user:password@host:port/database?encrypt=true`, or an ADO.NET connection string.
    pub url: Url,
    /// Where to re-read the connection string, so that credentials can be rotated.
    pub url_source: Option<sprag_sql::UrlSource>,
    /// Authenticates with Entra ID instead of a password.
    pub tokens: Option<Arc<dyn sprag_sql::Tokens>>,
    /// The schema of the host's own tables.
    pub schema: String,
    /// Schema and name of the inbox's table, which may be shared with NimBus.
    pub inbox_schema: String,
    pub inbox_table: String,
    /// Authorities beside the platform's, in PEM. The URL's `TrustServerCertificateCA` is one more.
    pub extra_roots: Vec<PathBuf>,
    /// Connections at most.
    pub pool_size: usize,
    /// The number of endpoints whose handlers use SQL. One connection is reserved for each.
    pub sql_endpoints: usize,
    /// The database's user that handlers' SQL is carried out as (P37): one without rights on the host's tables, that the store's user may impersonate. Without
    /// one handlers have no SQL here.
    pub sql_role: Option<String>,
    /// Handlers' SQL is carried out as the store's own user, and only the text of a statement keeps it from the host's tables: for engines that speak TDS and have no
    /// `EXECUTE AS`. Weaker than `sql_role`, and refused where the server could do better.
    pub sql_as_store: bool,
    /// Makes and updates the tables. When false they are checked, and what is missing is said.
    pub auto_create_table: bool,
    /// Longest time of one statement, and of the wait for a free connection.
    pub statement_timeout: Duration,
    /// Longest time until a new connection is ready for statements, unless the URL has a `Connection Timeout`.
    pub connect_timeout: Duration,
}

impl Options {
    pub fn new(url: impl Into<String>) -> Self {
        Self {
            url: Url::new(url),
            url_source: None,
            tokens: None,
            schema: "sprag".to_owned(),
            inbox_schema: "nimbus".to_owned(),
            inbox_table: "InboxMessages".to_owned(),
            extra_roots: Vec::new(),
            pool_size: 16,
            sql_endpoints: 1,
            sql_role: None,
            sql_as_store: false,
            auto_create_table: true,
            statement_timeout: sprag_sql::STATEMENT_TIMEOUT,
            connect_timeout: Duration::from_secs(15),
        }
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
    /// The server offers no encryption, or its certificate is not trusted. Never answered by going on without (A56).
    #[error("TLS with {at} failed: {problem}; see Encrypt, TrustServerCertificateCA and TrustServerCertificate")]
    Tls { at: String, problem: String },
    #[error(
        "the server {at} rejected the login of {user:?} (error {number}): check the password, or that the identity is a user of the database"
    )]
    Refused { at: String, user: String, number: u32 },
    #[error(
        "the firewall of {at} blocks this machine (error {number}); allow its address in the server's network settings"
    )]
    Firewall { at: String, number: u32 },
    /// Azure SQL also reports this during a failover.
    #[error(
        "the server {at} cannot open database {database:?} (error {number}): it is missing, offline or closed to this login"
    )]
    NoDatabase { at: String, database: String, number: u32 },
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
        "user {user:?} may not create the tables (error {number}): grant CREATE TABLE and CREATE SCHEMA, or apply the SQL that `sprag schema` prints and set auto_create_table = false"
    )]
    Rights { user: String, number: u32 },
    /// The user for handlers' SQL is not there, or could reach the host's tables.
    #[error("sql_role {role:?}: {problem}")]
    Role { role: String, problem: String },
    /// Handlers' SQL is not to be, or not safely, carried out as the store's own user.
    #[error("sql_as_store: {0}")]
    AsStore(String),
    #[error("opening the database failed with error {number}")]
    Sql { number: u32 },
    /// It may work later: the server starts up, has no connection left, did not answer in time.
    #[error("{0}")]
    Unavailable(String),
}
