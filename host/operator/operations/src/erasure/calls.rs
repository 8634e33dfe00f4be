//! The records of calls that were erased before they had an event.

use sprag_api::Result;
use sprag_core::{
    call::{self, Record},
    ids::EndpointName,
};
use sprag_store::Store;

use super::{
    Job,
    state::{SCAN_STEP, delete_keys},
};

impl Job<'_> {
    /// Only an endpoint without sessions reserves a record before a run. Events lead to all other records.
    pub(super) async fn erase_reserved_calls(&self, store: &dyn Store, endpoint: &EndpointName) -> Result<()> {
        let config = self.directory.endpoint(endpoint)?;
        if config.transport.call_support().is_none() || config.engine.settings().await?.requires_session {
            return Ok(());
        }
        let mut after = None;
        loop {
            let mut rows = store.state_scan(endpoint, call::KEY_PREFIX, after.as_deref(), SCAN_STEP).await?;
            // Not every key under the prefix is a record.
            let is_erased =
                |value| Record::decode(value).is_ok_and(|it| self.selection.has_session(it.session.as_ref()));
            let keys = Vec::from_iter(rows.iter().filter(|(_, row)| is_erased(&row.value)).map(|(key, _)| key.clone()));
            if !keys.is_empty() {
                delete_keys(store, endpoint, keys).await?;
            }
            after = rows.pop().map(|(key, _)| key);
            if after.is_none() {
                return Ok(());
            }
        }
    }
}
