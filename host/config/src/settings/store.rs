//! A database, and an endpoint's reference to a store.

use std::{fmt, path::PathBuf};

use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    schema::{one_of, secret},
    secrets::{CREDENTIALS, SecretFile},
};

pub(crate) const EMBEDDED: &str = "embedded";
pub(crate) const MEMORY: &str = "memory";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum StoreKind {
    #[default]
    Postgres,
    SqlServer,
    /// Inboxes only.
    Cosmos,
}

/// A store on a database server. No derived `Debug`: its URL is a secret.
#[derive(Clone, Deserialize, JsonSchema)]
pub struct Database {
    #[serde(skip)]
    pub kind: StoreKind,
    /// Connection string. PostgreSQL: postgres://USER:PASSWORD@HOST/DATABASE?sslmode=verify-full, libpq or Npgsql
    /// syntax; a server on another machine requires `sslmode`. SQL Server: mssql://USER:PASSWORD@HOST/DATABASE or
    /// ADO.NET syntax. Cosmos DB: AccountEndpoint=...;AccountKey=...
    #[serde(default)]
    #[schemars(with = "Option<String>", transform = secret, example = &"env:DATABASE_URL")]
    pub url: String,
    #[serde(skip)]
    pub url_file: Option<SecretFile>,
    /// Authenticate with Microsoft Entra ID. `url` must then have no password or key.
    #[schemars(transform = one_of(CREDENTIALS), example = &"managed-identity")]
    pub credential: Option<String>,
    /// Maximum connections per host. Default: 16, or with SQL 22 plus 2 per SQL endpoint, and up to a third more for
    /// queries, within a third of PostgreSQL's `max_connections`; 32 requests on Cosmos DB.
    #[schemars(range(min = 1, max = 1_000), example = 16)]
    pub pool: Option<u32>,
    /// Cosmos DB: allow consistency levels below Strong. Another host may then process a recent duplicate.
    #[schemars(extend("default" = false))]
    pub allow_relaxed_consistency: bool,
    /// Database role for handler SQL, without access to Sprag's tables. The connecting user must be a member. On SQL
    /// Server, a user that the connecting user can impersonate.
    #[schemars(example = &"handlers")]
    pub sql_role: Option<String>,
    /// For TDS servers without EXECUTE AS: run handler SQL as the connecting user. Only statement checks then protect
    /// Sprag's tables. Rejected on SQL Server.
    #[schemars(extend("default" = false))]
    pub sql_as_store: bool,
    /// SQL Server: the schema of the host's tables. Default: sprag.
    #[schemars(example = &"sprag")]
    pub schema: Option<String>,
    /// SQL Server: the schema of the inbox's table, which may be shared with NimBus. Default: nimbus.
    #[schemars(example = &"nimbus")]
    pub inbox_schema: Option<String>,
    /// SQL Server: the name of the inbox's table. Default: InboxMessages.
    #[schemars(example = &"InboxMessages")]
    pub inbox_table: Option<String>,
    /// Create tables at startup, and let `sprag upgrade` migrate them. If false, apply the SQL of `sprag schema`.
    #[schemars(extend("default" = true))]
    pub auto_create_table: bool,
    /// PEM files with CA certificates to trust in addition to the system's.
    #[serde(rename = "ca_files")]
    #[schemars(example = ["ca.pem"])]
    pub authorities: Vec<PathBuf>,
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Database").field("pool", &self.pool).finish_non_exhaustive()
    }
}

/// The store that an endpoint uses, under the name that the endpoint and SQL grants give it.
#[derive(Debug, Clone, Eq, Deserialize)]
#[serde(from = "String")]
pub enum StoreRef {
    Embedded(String),
    Memory(String),
    /// A `[store.NAME]` on a database server.
    Named(String),
}

impl Default for StoreRef {
    fn default() -> Self {
        Self::Embedded(EMBEDDED.to_owned())
    }
}

/// Two names of one store are the same store.
impl PartialEq for StoreRef {
    fn eq(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Embedded(_), Self::Embedded(_)) | (Self::Memory(_), Self::Memory(_)) => true,
            (Self::Named(one), Self::Named(other)) => one == other,
            _ => false,
        }
    }
}

impl From<String> for StoreRef {
    fn from(name: String) -> Self {
        Self::Named(name)
    }
}

impl StoreRef {
    /// The name in SQL grants.
    pub fn name(&self) -> &str {
        match self {
            Self::Embedded(name) | Self::Memory(name) | Self::Named(name) => name,
        }
    }

    /// Identifies the store: all aliases of a built-in store have the same result.
    pub fn place(&self) -> &str {
        match self {
            Self::Embedded(_) => EMBEDDED,
            Self::Memory(_) => MEMORY,
            Self::Named(name) => name,
        }
    }
}
