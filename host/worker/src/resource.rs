//! The data that runs of different sessions can compete for.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash},
};

use sprag_core::{
    call,
    run::{StateRead, StateWrite},
    session_keys,
    sql::{Statement, Tables, Value},
    timer,
};

/// Equal on all hosts of one build. A collision only makes unrelated runs take turns.
pub(crate) fn hash(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::default().hash_one(value)
}

/// `None` for a key that belongs to one session or to the host.
pub(crate) fn key_id(key: &str) -> Option<u64> {
    (!session_keys::is_key(key) && !call::is_key(key) && !timer::is_key(key)).then(|| hash(key))
}

#[derive(Clone)]
pub(crate) struct Resource {
    pub(crate) id: u64,
    kind: Kind,
}

#[derive(Clone)]
enum Kind {
    Key(String),
    Prefix(String),
    /// The rows of a statement. The id covers its text and its parameters.
    Rows {
        text_id: u64,
        tables: Tables,
    },
}

impl Resource {
    pub(crate) fn of_read(read: &StateRead) -> Option<Self> {
        Some(match read {
            StateRead::Key { key, .. } => Self { id: key_id(key)?, kind: Kind::Key(key.clone()) },
            StateRead::Scan { prefix, .. } => Self { id: key_id(prefix)?, kind: Kind::Prefix(prefix.clone()) },
        })
    }

    pub(crate) fn of_statement(statement: &Statement) -> Self {
        let text = sprag_runtime::text_without_timeout(statement);
        let id = statement.parameters.iter().fold(hash(text), |id, value| match value {
            Value::Bytes(bytes) => hash((id, bytes)),
            other => hash((id, other.to_literal())),
        });
        Self { id, kind: Kind::Rows { text_id: hash(text), tables: Tables::default() } }
    }

    /// Adds the tables that the store has reported for a statement.
    pub(crate) fn with_tables(self, tables: Tables) -> Self {
        Self { kind: Kind::Rows { text_id: self.text_id(), tables }, ..self }
    }

    /// Like the id, but without a statement's parameters.
    pub(crate) fn text_id(&self) -> u64 {
        match &self.kind {
            Kind::Key(text) | Kind::Prefix(text) => hash(text),
            Kind::Rows { text_id, .. } => *text_id,
        }
    }

    /// Whether it is a query that another run's write could make outdated.
    pub(crate) fn is_query(&self) -> bool {
        matches!(&self.kind, Kind::Rows { tables, .. } if !tables.read.is_empty())
    }

    pub(crate) fn is_changed_by(&self, writes: &[StateWrite], written_tables: &BTreeSet<String>) -> bool {
        match &self.kind {
            Kind::Key(key) => writes.iter().any(|write| write.key == *key),
            Kind::Prefix(prefix) => writes.iter().any(|it| it.key.starts_with(prefix) && key_id(&it.key).is_some()),
            Kind::Rows { tables, .. } => tables.read.iter().any(|table| written_tables.contains(table)),
        }
    }
}
