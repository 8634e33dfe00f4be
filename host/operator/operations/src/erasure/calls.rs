//! The records of calls that no event leads to, because it has been purged or does not exist yet.

use std::collections::BTreeSet;

use sprag_api::Result;
use sprag_core::{
    call::{self, Record},
    ids::EndpointName,
    workflow::{Workflow, control::unmarked_message, keys},
};
use sprag_store::{Store, Versioned};

use super::{
    Job,
    state::{SCAN_STEP, delete_keys},
};

impl Job<'_> {
    /// Most records of release 0.6.0 do not name their session, but each has a fingerprint of its session and type. This
    /// must precede the erasure of the sessions' workflows, whose types may no longer have a handler.
    pub(super) async fn visit_call_answers(&mut self, store: &dyn Store, endpoint: &EndpointName) -> Result<()> {
        let mut types = BTreeSet::from_iter(self.handlers.event_types(endpoint));
        if let Some(definitions) = self.handlers.stored_workflows(endpoint) {
            types.extend(definitions.iter().flat_map(|it| it.receives.iter().chain([&it.event_type])).cloned());
        }
        let mut fingerprints = BTreeSet::new();
        for session in &self.selection.sessions {
            let rows = store.state_scan(endpoint, &keys::records_of(session), None, u32::MAX).await?;
            // An unreadable record is erased all the same.
            for workflow in rows.iter().filter_map(|(_, row)| Workflow::decode(&row.value).ok()) {
                fingerprints.extend(workflow.caller.map(|caller| caller.record.fingerprint));
                types.insert(workflow.event_type);
            }
            for event_type in &types {
                fingerprints.insert(call::fingerprint(&unmarked_message(
                    "".into(),
                    session,
                    event_type.as_str(),
                    None,
                )));
            }
        }
        let found = self.visit_call_records(store, endpoint, &fingerprints).await?;
        self.call_answers.extend(found.into_iter().map(|key| (endpoint.clone(), key)));
        Ok(())
    }

    /// An endpoint without sessions can reserve a record until the erasure has fenced its writes.
    pub(super) async fn erase_reserved_calls(&self, store: &dyn Store, endpoint: &EndpointName) -> Result<()> {
        let config = self.directory.endpoint(endpoint)?;
        if config.transport.call_support().is_none() || config.engine.settings().await?.requires_session {
            return Ok(());
        }
        self.visit_call_records(store, endpoint, &BTreeSet::new()).await.map(drop)
    }

    /// Returns the keys of the records that name a selected session or have one of the fingerprints.
    async fn visit_call_records(
        &self,
        store: &dyn Store,
        endpoint: &EndpointName,
        fingerprints: &BTreeSet<String>,
    ) -> Result<Vec<String>> {
        // Not every key under the prefix is a record.
        let is_selected = |row: &Versioned| {
            Record::decode(&row.value).is_ok_and(|record| {
                fingerprints.contains(&record.fingerprint) || self.selection.has_session(record.session.as_ref())
            })
        };
        let mut owners = Vec::from_iter(fingerprints.iter().cloned());
        owners.extend(self.selection.sessions.iter().map(ToString::to_string));
        let candidates = match store.find_call_records(endpoint, &owners).await? {
            Some(keys) => keys,
            None => scan_records(store, endpoint, &is_selected).await?,
        };
        let mut found = Vec::new();
        for batch in candidates.chunks(SCAN_STEP as usize) {
            let mut erased = BTreeSet::new();
            for key in batch {
                if store.state_get(endpoint, key).await?.is_some_and(|row| is_selected(&row)) {
                    found.push(key.clone());
                    erased.extend([key.clone(), call::acceptance::key(key)]);
                }
            }
            if self.erases && !erased.is_empty() {
                delete_keys(store, endpoint, Vec::from_iter(erased)).await?;
            }
        }
        Ok(found)
    }
}

/// Reads all of an endpoint's records, and returns the keys of the selected ones.
async fn scan_records(
    store: &dyn Store,
    endpoint: &EndpointName,
    is_selected: &(dyn Fn(&Versioned) -> bool + Sync),
) -> Result<Vec<String>> {
    let mut found = Vec::new();
    let mut after = None;
    loop {
        let mut rows = store.state_scan(endpoint, call::KEY_PREFIX, after.as_deref(), SCAN_STEP).await?;
        found.extend(rows.iter().filter(|(_, row)| is_selected(row)).map(|(key, _)| key.clone()));
        // The keys of workflows sort after those of records, which are hexadecimal.
        after = rows.pop().map(|(key, _)| key).filter(|key| !keys::is_key(key));
        if after.is_none() {
            return Ok(found);
        }
    }
}
