//! A snapshot of the in-memory store is a copy of one endpoint's state.

use async_trait::async_trait;
use sprag_core::{
    ids::EndpointName,
    sql::{Rows, Statement, StatementError},
    time::Timestamp,
};

use super::tables::Tables;
use crate::{Error, Versioned, snapshot::Snapshot};

pub(super) struct StateCopy {
    tables: Tables,
    endpoint: EndpointName,
    now: Timestamp,
}

impl StateCopy {
    pub(super) fn new(source: &Tables, endpoint: &EndpointName, now: Timestamp) -> Self {
        let mut tables = Tables::default();
        if let Some(found) = source.endpoints.get(endpoint) {
            tables.endpoints.entry(endpoint.clone()).or_default().state.clone_from(&found.state);
        }
        Self { tables, endpoint: endpoint.clone(), now }
    }
}

#[async_trait]
impl Snapshot for StateCopy {
    async fn state_get(&self, key: &str) -> Result<Option<Versioned>, Error> {
        Ok(self.tables.state_get(&self.endpoint, key, self.now))
    }

    async fn state_scan(
        &self,
        prefix: &str,
        after: Option<&str>,
        limit: u32,
    ) -> Result<Vec<(String, Versioned)>, Error> {
        Ok(self.tables.state_scan(&self.endpoint, prefix, after, limit, self.now))
    }

    async fn statement(&self, _: Statement) -> Result<Option<Rows>, StatementError> {
        Err(StatementError::Refused("the in-memory store has no SQL".to_owned()))
    }
}
