//! The data that runs of different sessions can compete for.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash};

use sprag_core::{
    call,
    run::{StateRead, StateWrite},
    session_keys,
    sql::{Statement, Value},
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
    /// The rows of a statement with this text. The id covers its parameters too.
    Rows(String),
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
        Self { id, kind: Kind::Rows(text.to_ascii_lowercase()) }
    }

    /// Like the id, but without a statement's parameters.
    pub(crate) fn text_id(&self) -> u64 {
        let (Kind::Key(text) | Kind::Prefix(text) | Kind::Rows(text)) = &self.kind;
        hash(text)
    }

    /// For SQL this is an estimate: whether the query names one of `tables`.
    pub(crate) fn is_changed_by(&self, writes: &[StateWrite], tables: &[&str]) -> bool {
        match &self.kind {
            Kind::Key(key) => writes.iter().any(|write| write.key == *key),
            Kind::Prefix(prefix) => writes.iter().any(|it| it.key.starts_with(prefix) && key_id(&it.key).is_some()),
            Kind::Rows(text) => words(text).any(|word| tables.contains(&word)),
        }
    }

    /// The table that a statement writes.
    pub(crate) fn written_table(&self) -> Option<&str> {
        let Kind::Rows(text) = &self.kind else { return None };
        let rest = words(text).skip_while(|word| !["into", "update", "delete"].contains(word));
        rest.skip(1).find(|word| !["from", "public", "main"].contains(word))
    }
}

fn words(text: &str) -> impl Iterator<Item = &str> {
    text.split(|it: char| !it.is_alphanumeric() && it != '_').filter(|word| !word.is_empty())
}
