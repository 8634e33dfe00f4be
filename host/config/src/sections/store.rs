//! `[store.NAME]`, and the stores that endpoints name.

use schemars::JsonSchema;
use serde::Deserialize;

use crate::{
    config::Config,
    document::{BAD_VALUE, MISSING, Node},
    schema::one_of,
    settings::store::{Database, EMBEDDED, MEMORY, StoreKind, StoreRef},
};

#[derive(Deserialize, JsonSchema)]
pub(crate) struct StoreSection {
    /// Database type. `cosmos` supports only inboxes (`inbox = { store = NAME }`). `embedded` and `memory` are aliases
    /// for the built-in stores and take no other keys.
    #[schemars(transform = one_of(&["postgres", "sqlserver", "cosmos", EMBEDDED, MEMORY]), example = &"postgres")]
    kind: String,
    #[serde(flatten)]
    database: Database,
}

impl StoreRef {
    /// Recognises the built-in stores and their aliases.
    pub(crate) fn resolve(&self, root: &Node<'_>) -> Self {
        match root.get("store").entry(self.name()).get("kind").text().unwrap_or(self.name()) {
            EMBEDDED => Self::Embedded(self.name().to_owned()),
            MEMORY => Self::Memory(self.name().to_owned()),
            _ => self.clone(),
        }
    }
}

impl StoreSection {
    /// Returns `None` for an alias of a built-in store.
    pub(crate) fn resolve(self, node: &Node<'_>, name: &str) -> Option<Database> {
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
        Some(Database { kind: kind?, url_file: node.get("url").secret_file(), authorities, ..self.database })
    }
}

/// Returns the store that `[host] engine` names, or `None` for the embedded engine.
pub(crate) fn resolve_engine(root: &Node<'_>, config: &Config) -> Option<String> {
    let name = config.host.engine.clone()?;
    let node = root.get("host").get("engine");
    let database = config.stores.get(&name);
    match StoreRef::from(name.clone()).resolve(root) {
        StoreRef::Embedded(_) => {}
        StoreRef::Named(_) if database.is_none() => node.check_section(root, "store", &name),
        _ if database.is_some_and(|database| database.kind == StoreKind::Postgres) => {
            let fix = "remove it, and send through HTTP, SQL, RabbitMQ or Kafka";
            root.forbid(&["embedded"], |_| format!("[embedded] requires the embedded engine; {fix}"));
            root.get("host")
                .forbid(&["max_size"], |key| format!("`{key}` in [host] limits only the embedded engine; remove it"));
            return Some(name);
        }
        _ => node.report(BAD_VALUE, "`engine` in [host] must name a store with kind = \"postgres\""),
    }
    None
}
