//! JSON values that the hosts of one store share. They live in the store's key-value state, which already has
//! versions, expiry on the database's clock, and purging.

use std::{sync::Arc, time::Duration};

use serde::{Serialize, de::DeserializeOwned};
use sprag_core::{
    effect::StoreWrite,
    ids::EndpointName,
    run::{StateRead, StateWrite, UnitOfWork, Version},
};

use crate::{Store, error::Error, state::State};

type Result<T> = std::result::Result<T, Error>;

/// The namespace of the hosts of one engine. Namespaces start with a control character, which endpoint names cannot
/// contain, so neither handlers nor the state API can reach their keys.
pub const NAMESPACE: &str = "\u{1}cluster";
const PAGE: u32 = 100;

#[derive(Clone)]
pub struct SharedState {
    store: Arc<dyn Store>,
    namespace: EndpointName,
}

impl SharedState {
    /// The values in [`NAMESPACE`].
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self::in_namespace(store, NAMESPACE)
    }

    pub fn in_namespace(store: Arc<dyn Store>, namespace: &str) -> Self {
        Self { store, namespace: namespace.into() }
    }

    pub fn namespace(&self) -> &EndpointName {
        &self.namespace
    }

    pub fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    pub fn reader(&self) -> SharedReader<'_> {
        SharedReader { state: &*self.store, namespace: &self.namespace }
    }

    /// The value and its version. A missing key has the default version.
    pub async fn get<T: DeserializeOwned>(&self, key: &str) -> Result<(Option<T>, Version)> {
        self.reader().get(key).await
    }

    /// All entries under `prefix` whose key follows `after`, in key order. The returned keys omit the prefix.
    pub async fn list<T: DeserializeOwned>(&self, prefix: &str, mut after: Option<String>) -> Result<Vec<(String, T)>> {
        let mut entries = Vec::new();
        loop {
            let mut rows = self.store.state_scan(&self.namespace, prefix, after.as_deref(), PAGE).await?;
            for (key, row) in &rows {
                entries.push((key[prefix.len()..].to_owned(), decode(key, &row.value)?));
            }
            if rows.len() < PAGE as usize {
                return Ok(entries);
            }
            after = rows.pop().map(|(key, _)| key);
        }
    }

    pub async fn set(&self, key: &str, value: &impl Serialize, ttl: Duration) -> Result<()> {
        self.write(key, Some(encode(value)?), Some(ttl), None).await.map(drop)
    }

    /// Returns false, and writes nothing, if the key no longer has `version`.
    pub async fn compare_and_set(
        &self,
        key: &str,
        version: Version,
        value: &impl Serialize,
        ttl: Option<Duration>,
    ) -> Result<bool> {
        self.write(key, Some(encode(value)?), ttl, Some(version)).await
    }

    /// Stores `value` unless the key exists. Returns the existing value, if any.
    pub async fn insert<T: Serialize + DeserializeOwned>(
        &self,
        key: &str,
        value: &T,
        ttl: Option<Duration>,
    ) -> Result<Option<T>> {
        loop {
            let (existing, version) = self.get(key).await?;
            if existing.is_some() || self.compare_and_set(key, version, value, ttl).await? {
                return Ok(existing);
            }
        }
    }

    /// Replaces an existing value that does not expire with the result of `convert`, unless that is `None`.
    pub async fn convert<T: Serialize + DeserializeOwned>(
        &self,
        key: &str,
        convert: impl Fn(T) -> Result<Option<T>>,
    ) -> Result<()> {
        loop {
            let (stored, version) = self.get(key).await?;
            let Some(converted) = stored.map(&convert).transpose()?.flatten() else { return Ok(()) };
            if self.compare_and_set(key, version, &converted, None).await? {
                return Ok(());
            }
        }
    }

    pub async fn delete(&self, key: &str) -> Result<()> {
        self.write(key, None, None, None).await.map(drop)
    }

    /// Returns false, and deletes nothing, if the key no longer has `version`.
    pub async fn compare_and_delete(&self, key: &str, version: Version) -> Result<bool> {
        self.write(key, None, None, Some(version)).await
    }

    pub(crate) async fn write(
        &self,
        key: &str,
        value: Option<Vec<u8>>,
        ttl: Option<Duration>,
        expected: Option<Version>,
    ) -> Result<bool> {
        let condition = expected.map(|version| StateRead::Key { key: key.to_owned(), version });
        self.write_if(key, value, ttl, condition).await
    }

    pub(crate) async fn write_if(
        &self,
        key: &str,
        value: Option<Vec<u8>>,
        ttl: Option<Duration>,
        condition: Option<StateRead>,
    ) -> Result<bool> {
        let is_conditional = condition.is_some();
        let unit = UnitOfWork {
            reads: Vec::from_iter(condition),
            writes: vec![StateWrite { key: key.to_owned(), value: value.map(Into::into), ttl }],
            ..UnitOfWork::default()
        };
        match self.store.write(&self.namespace, StoreWrite { unit, ..StoreWrite::default() }).await {
            Ok(_) => Ok(true),
            Err(Error::StateConflict) if is_conditional => Ok(false),
            Err(error) => Err(error),
        }
    }
}

/// Reads shared values, also from a store that is not open for writing.
#[derive(Clone, Copy)]
pub struct SharedReader<'a> {
    pub state: &'a dyn State,
    pub namespace: &'a EndpointName,
}

impl SharedReader<'_> {
    /// As [`SharedState::get`].
    pub async fn get<T: DeserializeOwned>(self, key: &str) -> Result<(Option<T>, Version)> {
        Ok(match self.state.state_get(self.namespace, key).await? {
            Some(row) => (Some(decode(key, &row.value)?), row.version),
            None => (None, Version::default()),
        })
    }
}

pub(crate) fn encode(value: &impl Serialize) -> Result<Vec<u8>> {
    serde_json::to_vec(value).map_err(|error| Error::Invalid(error.to_string()))
}

/// The parser's message is omitted because it can quote a secret.
fn decode<T: DeserializeOwned>(key: &str, bytes: &[u8]) -> Result<T> {
    serde_json::from_slice(bytes).map_err(|error| {
        Error::Unavailable(format!("the shared value {key:?} in sprag_state is invalid at column {}", error.column()))
    })
}
