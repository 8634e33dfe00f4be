//! `[store.NAME]`, and the stores that endpoints name.

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
};

use super::{
    keys::{Kind, Section, key, optional, required},
    parse::{DECLARED, authorities},
    read::{self, Table},
    secrets::SecretFile,
};

pub(crate) static STORE: Section = Section {
    doc: "A database. Endpoints select it with `store`.",
    keys: &[
        required(
            "kind",
            Kind::Choice(&["postgres", "sqlserver", "cosmos", "embedded", "memory"]),
            "\"postgres\"",
            "Database type. `cosmos` supports only inboxes (`inbox = { store = NAME }`). `embedded` and `memory` \
             are aliases for the built-in stores and take no other keys.",
        ),
        optional(
            "url",
            Kind::Secret,
            "\"env:DATABASE_URL\"",
            "Connection string. PostgreSQL: postgres://USER:PASSWORD@HOST/DATABASE?sslmode=verify-full, libpq or \
             Npgsql syntax. SQL Server: mssql://USER:PASSWORD@HOST/DATABASE or ADO.NET syntax. Cosmos DB: \
             AccountEndpoint=...;AccountKey=...",
        ),
        optional(
            "credential",
            Kind::Choice(&["environment", "workload-identity", "managed-identity"]),
            "\"managed-identity\"",
            "Authenticate with Microsoft Entra ID. `url` must then have no password or key.",
        ),
        optional(
            "pool",
            Kind::Count(1, 1_000),
            "16",
            "Maximum connections per host. Default: 16, or the total concurrency of SQL endpoints plus 2 if \
             greater; 32 requests on Cosmos DB.",
        ),
        key(
            "allow_relaxed_consistency",
            Kind::Bool,
            "false",
            "Cosmos DB: allow consistency levels below Strong. Another host may then process a recent duplicate.",
        ),
        optional(
            "sql_role",
            Kind::Text,
            "\"handlers\"",
            "Database role for handler SQL, without access to Sprag's tables. The connecting user must be a \
             member. On SQL Server, a user that the connecting user can impersonate.",
        ),
        key(
            "sql_as_store",
            Kind::Bool,
            "false",
            "For TDS servers without EXECUTE AS: run handler SQL as the connecting user. Only statement checks \
             then protect Sprag's tables. Rejected on SQL Server.",
        ),
        optional("schema", Kind::Text, "\"sprag\"", "SQL Server: the schema of the host's tables. Default: sprag."),
        optional(
            "inbox_schema",
            Kind::Text,
            "\"nimbus\"",
            "SQL Server: the schema of the inbox's table, which may be shared with NimBus. Default: nimbus.",
        ),
        optional(
            "inbox_table",
            Kind::Text,
            "\"InboxMessages\"",
            "SQL Server: the name of the inbox's table. Default: InboxMessages.",
        ),
        key(
            "auto_create_table",
            Kind::Bool,
            "true",
            "Create and migrate tables at startup. If false, only report missing tables; see `sprag schema`.",
        ),
        optional(
            "ca_files",
            Kind::Texts,
            "[\"ca.pem\"]",
            "PEM files with CA certificates to trust in addition to the system's.",
        ),
    ],
    later: &[],
};

/// What the section of a database is.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum StoreKind {
    Postgres,
    SqlServer,
    /// Inboxes only.
    Cosmos,
}

/// A store on a database server. No `Debug`: its URL is a secret.
#[derive(Clone)]
pub(crate) struct Database {
    pub kind: StoreKind,
    pub url: String,
    pub url_file: Option<SecretFile>,
    pub credential: Option<String>,
    pub allow_relaxed_consistency: bool,
    /// None: what is needed.
    pub pool: Option<u32>,
    pub sql_role: Option<String>,
    pub sql_as_store: bool,
    /// On SQL Server: the schema of the host's tables, and schema and name of the inbox's. None: the store's own.
    pub schema: Option<String>,
    pub inbox_schema: Option<String>,
    pub inbox_table: Option<String>,
    pub auto_create_table: bool,
    pub authorities: Vec<PathBuf>,
}

impl fmt::Debug for Database {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Database").field("pool", &self.pool).finish_non_exhaustive()
    }
}

/// Which store an endpoint uses, by the name that it has there and in grants of SQL.
#[derive(Debug, Clone, Eq)]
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

impl StoreRef {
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

/// A section, read.
pub(super) enum Written {
    Database(Database),
    /// This host's own, under another name.
    Own(StoreRef),
}

/// What names of stores stand for.
#[derive(Default)]
pub(super) struct Stores {
    pub(super) databases: BTreeMap<String, Database>,
    own: BTreeMap<String, StoreRef>,
}

impl Stores {
    pub(super) fn new(written: BTreeMap<String, Written>) -> Self {
        let mut stores = Self::default();
        for (name, written) in written {
            match written {
                Written::Database(database) => drop(stores.databases.insert(name, database)),
                Written::Own(own) => drop(stores.own.insert(name, own)),
            }
        }
        stores
    }

    /// A name that stands for nothing is found when all names are looked at.
    pub(super) fn named(&self, name: &str) -> StoreRef {
        match (name, self.own.get(name)) {
            (_, Some(own)) => own.clone(),
            (EMBEDDED, None) => StoreRef::Embedded(name.to_owned()),
            (MEMORY, None) => StoreRef::Memory(name.to_owned()),
            (name, None) => StoreRef::Named(name.to_owned()),
        }
    }
}

pub(super) fn read_store(name: &str, table: &Table<'_, '_>, base: &Path) -> Option<Written> {
    if [EMBEDDED, MEMORY].contains(&name) {
        let text = format!("[store.{name}]: {name:?} is a built-in store; choose another name");
        table.source.found(table.span(), read::BAD_VALUE, text);
    }
    let foreign = |key: &str, is_taken: bool| {
        if table.has(key) && !is_taken {
            let text = format!("`{key}` of [store.{name}] is for another kind of store; remove it");
            table.source.found(table.span_of(key), read::BAD_VALUE, text);
        }
    };
    let own = |own: StoreRef| {
        STORE.keys.iter().filter(|key| key.name != "kind").for_each(|key| foreign(key.name, false));
        Some(Written::Own(own))
    };
    let kind = match table.text("kind").as_deref() {
        Some(EMBEDDED) => return own(StoreRef::Embedded(name.to_owned())),
        Some(MEMORY) => return own(StoreRef::Memory(name.to_owned())),
        Some("sqlserver") => StoreKind::SqlServer,
        Some("cosmos") => StoreKind::Cosmos,
        _ => StoreKind::Postgres,
    };
    let relaxed = table.boolean("allow_relaxed_consistency").expect(DECLARED);
    if relaxed {
        foreign("allow_relaxed_consistency", kind == StoreKind::Cosmos);
    }
    foreign("sql_role", kind != StoreKind::Cosmos);
    let sql_as_store = table.boolean("sql_as_store").expect(DECLARED);
    for key in ["schema", "inbox_schema", "inbox_table"].into_iter().chain(sql_as_store.then_some("sql_as_store")) {
        foreign(key, kind == StoreKind::SqlServer);
    }
    if !table.has("url") {
        let text = format!("[store.{name}] needs `url`, for instance url = \"env:DATABASE_URL\"");
        table.source.found(table.span(), read::MISSING, text);
    }
    Some(Written::Database(Database {
        kind,
        credential: table.text("credential"),
        allow_relaxed_consistency: relaxed,
        pool: table.count("pool").and_then(|count| u32::try_from(count).ok()),
        sql_role: table.text("sql_role"),
        sql_as_store,
        schema: table.text("schema"),
        inbox_schema: table.text("inbox_schema"),
        inbox_table: table.text("inbox_table"),
        auto_create_table: table.boolean("auto_create_table").expect(DECLARED),
        authorities: authorities(table, base),
        url: table.secret("url")?,
        url_file: SecretFile::of(table, "url"),
    }))
}
