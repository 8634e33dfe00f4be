//! `[store.NAME]`, and the stores that endpoints name.

use std::{fmt, path::PathBuf};

use schemars::JsonSchema;
use serde::Deserialize;

use super::{
    BESIDE_SQL, Config,
    document::{BAD_VALUE, MISSING, Node},
    schema::{one_of, secret},
    secrets::{CREDENTIALS, SecretFile},
};

#[derive(Deserialize, JsonSchema)]
pub(super) struct StoreSection {
    /// Database type. `cosmos` supports only inboxes (`inbox = { store = NAME }`). `embedded` and `memory` are aliases
    /// for the built-in stores and take no other keys.
    #[schemars(transform = one_of(&["postgres", "sqlserver", "cosmos", EMBEDDED, MEMORY]), example = &"postgres")]
    kind: String,
    #[serde(flatten)]
    database: Database,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum StoreKind {
    #[default]
    Postgres,
    SqlServer,
    /// Inboxes only.
    Cosmos,
}

/// A store on a database server. No derived `Debug`: its URL is a secret.
#[derive(Clone, Deserialize, JsonSchema)]
pub(crate) struct Database {
    #[serde(skip)]
    pub kind: StoreKind,
    /// Connection string. PostgreSQL: postgres://USER:PASSWORD@HOST/DATABASE?sslmode=verify-full, libpq or Npgsql
    /// syntax. SQL Server: mssql://USER:PASSWORD@HOST/DATABASE or ADO.NET syntax. Cosmos DB:
    /// AccountEndpoint=...;AccountKey=...
    #[serde(default)]
    #[schemars(with = "Option<String>", transform = secret, example = &"env:DATABASE_URL")]
    pub url: String,
    #[serde(skip)]
    pub url_file: Option<SecretFile>,
    /// Authenticate with Microsoft Entra ID. `url` must then have no password or key.
    #[schemars(transform = one_of(CREDENTIALS), example = &"managed-identity")]
    pub credential: Option<String>,
    /// Maximum connections per host. Default: 16, or the total concurrency of SQL endpoints plus 2 if greater, and
    /// up to a third more for queries; 32 requests on Cosmos DB.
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
    /// Create and migrate tables at startup. If false, only report missing tables; see `sprag schema`.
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

/// Which store an endpoint uses, by the name that it has there and in grants of SQL.
#[derive(Debug, Clone, Eq, Deserialize)]
#[serde(from = "String")]
pub(crate) enum StoreRef {
    Embedded(String),
    Memory(String),
    /// One of [`super::Config::stores`].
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
    /// Recognises the built-in stores and their aliases.
    pub(super) fn resolve(&self, root: &Node<'_>) -> Self {
        match root.get("store").entry(self.name()).get("kind").text().unwrap_or(self.name()) {
            EMBEDDED => Self::Embedded(self.name().to_owned()),
            MEMORY => Self::Memory(self.name().to_owned()),
            _ => self.clone(),
        }
    }

    /// As handlers are granted it.
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Embedded(name) | Self::Memory(name) | Self::Named(name) => name,
        }
    }

    /// The same for every name of one store.
    pub(crate) fn place(&self) -> &str {
        match self {
            Self::Embedded(_) => EMBEDDED,
            Self::Memory(_) => MEMORY,
            Self::Named(name) => name,
        }
    }
}

const EMBEDDED: &str = "embedded";
const MEMORY: &str = "memory";

impl StoreSection {
    /// Returns `None` for an alias of a built-in store.
    pub(super) fn resolve(self, node: &Node<'_>, name: &str) -> Option<Database> {
        if [EMBEDDED, MEMORY].contains(&name) {
            node.report(BAD_VALUE, format!("[store.{name}]: {name:?} is a built-in store; choose another name"));
        }
        let kind = match self.kind.as_str() {
            "postgres" => Some(StoreKind::Postgres),
            "sqlserver" => Some(StoreKind::SqlServer),
            "cosmos" => Some(StoreKind::Cosmos),
            _ => None,
        };
        let applies = |key: &str| match (key, kind) {
            (_, None) => key == "kind",
            ("allow_relaxed_consistency", Some(kind)) => {
                kind == StoreKind::Cosmos || !self.database.allow_relaxed_consistency
            }
            ("sql_role", Some(kind)) => kind != StoreKind::Cosmos,
            ("sql_as_store", Some(kind)) => kind == StoreKind::SqlServer || !self.database.sql_as_store,
            ("schema" | "inbox_schema" | "inbox_table", Some(kind)) => kind == StoreKind::SqlServer,
            _ => true,
        };
        for key in node.names().into_iter().filter(|key| !applies(key)) {
            node.reject(key, format!("`{key}` of [store.{name}] is for another kind of store; remove it"));
        }
        if kind.is_some() && !node.has("url") && !node.document.is_offline {
            node.report(MISSING, format!("[store.{name}] needs `url`, for instance url = \"env:DATABASE_URL\""));
        }
        let authorities = node.document.paths(&self.database.authorities);
        Some(Database { kind: kind?, url_file: SecretFile::of(&node.get("url")), authorities, ..self.database })
    }
}

/// Returns the store that `[host] engine` names, or `None` for the embedded engine.
pub(super) fn resolve_engine(root: &Node<'_>, config: &Config) -> Option<String> {
    let (name, node) = (config.host.engine.clone()?, root.get("host").get("engine"));
    let database = config.stores.get(&name);
    match StoreRef::from(name.clone()).resolve(root) {
        StoreRef::Embedded(_) => {}
        StoreRef::Named(_) if database.is_none() => node.check_section(root, "store", &name),
        _ if database.is_some_and(|database| database.kind == StoreKind::Postgres) => {
            let fix = "remove it, and send through HTTP, SQL or RabbitMQ";
            root.forbid(&["embedded"], |_| format!("[embedded] requires the embedded engine; {fix}"));
            root.get("host")
                .forbid(&["max_size"], |key| format!("`{key}` in [host] limits only the embedded engine; remove it"));
            return Some(name);
        }
        _ => node.report(BAD_VALUE, "`engine` in [host] must name a store with kind = \"postgres\""),
    }
    None
}

pub(super) fn check_pools(root: &Node<'_>, config: &Config) {
    for (name, database) in &config.stores {
        let needed = config.needed_pool(name);
        if let Some(pool) = database.pool.filter(|pool| *pool < needed) {
            let text = format!(
                "[store.{name}] has pool = {pool}, but its SQL endpoints run up to {} messages concurrently, each \
                 with its own connection; set pool to at least {needed}, or lower their `concurrency`",
                needed - BESIDE_SQL
            );
            root.get("store").entry(name).reject("pool", text);
        }
    }
}
