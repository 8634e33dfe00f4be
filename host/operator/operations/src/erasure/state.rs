//! Timers, workflows, session state, and the requested state keys.

use std::{collections::BTreeSet, time::Duration};

use sprag_api::{Error, Result, erasure::ErasedKeys};
use sprag_core::{
    call,
    effect::StoreWrite,
    ids::{EndpointName, SessionId},
    run::{StateWrite, UnitOfWork},
    timer, workflow,
};
use sprag_store::{Retention, Store, Versioned};
use sprag_worker::erasure::Marker;

use super::Job;

/// A scan returns whole values, so this bounds its memory.
pub(super) const SCAN_STEP: u32 = 64;

impl Job<'_> {
    pub(super) async fn visit_state(&mut self, store: &dyn Store, endpoint: &EndpointName) -> Result<()> {
        self.visit_call_answers(store, endpoint).await?;
        for session in &self.selection.sessions {
            let timers = visit_prefix(store, endpoint, &timer::key(Some(session), ""), self.erases).await?;
            self.report.counts.timers += timers.map_or(0, |it| it.keys);
            if self.erases {
                erase_kept_calls(store, endpoint, session).await?;
            }
            self.report.counts.workflows += visit_workflows(store, endpoint, session, self.erases).await?;
            if self.erases {
                erase_links(store, endpoint, session).await?;
            }
        }
        let prefixes = self.prefixes();
        let mut found = Vec::new();
        for prefix in &prefixes {
            found.extend(visit_prefix(store, endpoint, prefix, self.erases).await?);
        }
        for key in self.requested_keys.iter().filter(|key| !prefixes.iter().any(|prefix| key.starts_with(prefix))) {
            found.extend(visit_key(store, endpoint, key, self.erases).await?);
        }
        self.report.counts.state_keys += found.iter().map(|it| it.keys).sum::<u64>();
        self.report.state.extend(found);
        if self.erases {
            self.fence_late_writes(store, endpoint).await?;
            if let Ok(config) = self.directory.endpoint(endpoint) {
                self.selection.sessions.iter().for_each(|session| config.notify_change(Some(session)));
            }
        }
        Ok(())
    }

    /// Precedes the search for the endpoint's events and recordings, so that a late write either fails or is found.
    async fn fence_late_writes(&self, store: &dyn Store, endpoint: &EndpointName) -> Result<()> {
        let config = self.directory.endpoint(endpoint).ok();
        let now = config.map_or_else(|| self.directory.now(), |config| self.directory.now_at(config));
        Marker::Messages.write(store, endpoint, now).await?;
        Marker::State.write(store, endpoint, now).await?;
        // A separate store cannot see the engine's locks. It refuses a frozen host only if it has issued a newer token.
        if config.is_some_and(|it| it.engine.is_shared() && it.records.name != self.config.store.name) {
            for session in &self.selection.sessions {
                store.open_claim(endpoint, session).await?;
                store.close_claim(endpoint, session).await?;
            }
        }
        Ok(())
    }
}

/// Counts a session's workflows. Their data goes last, because it includes the marker that keeps them from continuing.
async fn visit_workflows(store: &dyn Store, endpoint: &EndpointName, session: &SessionId, erases: bool) -> Result<u64> {
    let records = visit_prefix(store, endpoint, &workflow::keys::records_of(session), erases).await?;
    if erases {
        visit_prefix(store, endpoint, &workflow::keys::data_of(session), true).await?;
    }
    Ok(records.map_or(0, |found| found.keys))
}

/// For each workflow that has called into the session and led to session state there: its session and its callers'.
pub(super) async fn read_caller_links(
    store: &dyn Store,
    endpoint: &EndpointName,
    session: &SessionId,
) -> Result<Vec<Vec<SessionId>>> {
    let rows = store.state_scan(endpoint, &workflow::keys::callers_of(session), None, u32::MAX).await?;
    let parse = |(key, row): &(String, Versioned)| {
        serde_json::from_slice(&row.value)
            .map_err(|error| Error::Conflict(format!("the key {key:?} is unreadable: {error}")))
    };
    rows.iter().map(parse).collect()
}

/// Erases the keys that lead to the session's state from its callers, and from the session to its callees' state.
async fn erase_links(store: &dyn Store, endpoint: &EndpointName, session: &SessionId) -> Result<()> {
    let callers = read_caller_links(store, endpoint, session).await?.into_iter().flatten();
    let keys = BTreeSet::from_iter(callers.map(|caller| workflow::keys::callees_of(&caller) + session.as_str()));
    if !keys.is_empty() {
        delete_keys(store, endpoint, Vec::from_iter(keys)).await?;
        visit_prefix(store, endpoint, &workflow::keys::callers_of(session), true).await?;
    }
    visit_prefix(store, endpoint, &workflow::keys::callees_of(session), true).await.map(drop)
}

/// Erases the records of the session's dead-lettered calls from workflows, whose events may have been purged.
async fn erase_kept_calls(store: &dyn Store, endpoint: &EndpointName, session: &SessionId) -> Result<()> {
    let prefix = workflow::keys::kept_calls_of(session);
    let mut keys = BTreeSet::new();
    for (key, _) in store.state_scan(endpoint, &prefix, None, u32::MAX).await? {
        keys.insert(format!("{}{}", call::KEY_PREFIX, &key[prefix.len()..]));
        keys.insert(key);
    }
    if keys.is_empty() { Ok(()) } else { delete_keys(store, endpoint, Vec::from_iter(keys)).await }
}

async fn visit_key(store: &dyn Store, endpoint: &EndpointName, key: &str, erases: bool) -> Result<Option<ErasedKeys>> {
    if store.state_get(endpoint, key).await?.is_none() {
        return Ok(None);
    }
    let key = key.to_owned();
    if erases {
        delete_keys(store, endpoint, vec![key.clone()]).await?;
    }
    Ok(Some(ErasedKeys { endpoint: endpoint.clone(), prefix: key.clone(), keys: 1, first: key.clone(), last: key }))
}

async fn visit_prefix(
    store: &dyn Store,
    endpoint: &EndpointName,
    prefix: &str,
    erases: bool,
) -> Result<Option<ErasedKeys>> {
    let mut found: Option<ErasedKeys> = None;
    loop {
        let after = found.as_ref().map(|it| it.last.as_str());
        let rows = store.state_scan(endpoint, prefix, after, SCAN_STEP).await?;
        let keys = Vec::from_iter(rows.into_iter().map(|(key, _)| key));
        let (Some(first), Some(last)) = (keys.first(), keys.last()) else { return Ok(found) };
        let summary = found.get_or_insert_with(|| ErasedKeys {
            endpoint: endpoint.clone(),
            prefix: prefix.to_owned(),
            keys: 0,
            first: first.clone(),
            last: String::new(),
        });
        summary.keys += keys.len() as u64;
        summary.last.clone_from(last);
        if erases {
            delete_keys(store, endpoint, keys).await?;
        }
    }
}

/// `keys` are sorted, which is the order in which stores lock them.
pub(super) async fn delete_keys(store: &dyn Store, endpoint: &EndpointName, keys: Vec<String>) -> Result<()> {
    let writes = keys.into_iter().map(|key| StateWrite { key, value: None, ttl: None }).collect();
    let unit = UnitOfWork { writes, ..UnitOfWork::default() };
    store.write(endpoint, StoreWrite { unit, ..StoreWrite::default() }).await?;
    Ok(())
}

/// An expired key is invisible to a scan, but its row stays until the hourly purge. This deletes all of them now.
pub(super) async fn purge_expired(store: &dyn Store) -> Result<()> {
    const FOREVER: Duration = Duration::from_secs(1_000 * 365 * 86_400);
    let keep = Retention { now: store.now().await?, bodies: FOREVER, outcomes: FOREVER, audit: FOREVER };
    while store.purge_tracking(&keep, 1_000).await? > 0 {}
    Ok(())
}
