//! Handlers' state, and snapshots of it.

use std::{collections::BTreeMap, ops::Bound};

use sprag_core::{
    ids::EndpointName,
    sql::{Rows, Statement, StatementError},
    time::Timestamp,
};
use sprag_macros::async_trait;

use super::tables::MemoryStore;
use crate::{Error, State, Versioned, components::Components, rules, snapshot::Snapshot};

type Entries = BTreeMap<String, Versioned>;

pub(super) fn get(state: &Entries, key: &str, now: Timestamp) -> Option<Versioned> {
    state.get(key).filter(|found| rules::is_live(found.expires_at, now)).cloned()
}

pub(super) fn scan(
    state: &Entries,
    prefix: &str,
    after: Option<&str>,
    limit: u32,
    now: Timestamp,
) -> Vec<(String, Versioned)> {
    let start = after.filter(|after| *after >= prefix).map_or(Bound::Included(prefix), Bound::Excluded);
    state
        .range::<str, _>((start, Bound::Unbounded))
        .take_while(|(key, _)| key.starts_with(prefix))
        .filter(|(_, found)| rules::is_live(found.expires_at, now))
        .take(limit as usize)
        .map(|(key, found)| (key.clone(), found.clone()))
        .collect()
}

#[async_trait]
impl State for MemoryStore {
    fn components(&self) -> Option<&dyn Components> {
        Some(self)
    }

    async fn state_get(&self, endpoint: &EndpointName, key: &str) -> Result<Option<Versioned>, Error> {
        Ok(get(&self.tables.lock().endpoint(endpoint).state, key, self.time()))
    }

    async fn state_scan(
        &self,
        endpoint: &EndpointName,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Vec<(String, Versioned)>, Error> {
        Ok(scan(&self.tables.lock().endpoint(endpoint).state, prefix, after, limit, self.time()))
    }
}

/// A copy of one endpoint's state, and the time at which it was taken.
pub(super) struct StateCopy(pub(super) Entries, pub(super) Timestamp);

#[async_trait]
impl Snapshot for StateCopy {
    async fn state_get(&self, key: &str) -> Result<Option<Versioned>, Error> {
        Ok(get(&self.0, key, self.1))
    }

    async fn state_scan(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Vec<(String, Versioned)>, Error> {
        Ok(scan(&self.0, prefix, after, limit, self.1))
    }

    async fn statement(&self, _: Statement) -> Result<Option<Rows>, StatementError> {
        Err(StatementError::Refused("the in-memory store has no SQL".to_owned()))
    }
}
