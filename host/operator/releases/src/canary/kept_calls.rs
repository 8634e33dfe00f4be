//! Reports the calls that failed on a withdrawn canary, and that [`resubmission`](super::resubmission) left alone.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use sprag_api::{Result, shared::SharedState};
use sprag_core::{
    ids::{EndpointName, HandlerName},
    time::Timestamp,
};
use sprag_endpoints::AuditWriter;

use crate::{record::Release, steps::automatic};

/// One handler's counts. They are not in the record, because every change of the record makes all hosts switch.
#[derive(Default, Serialize, Deserialize)]
pub(crate) struct KeptCalls(Vec<KeptCallsEntry>);

#[derive(Serialize, Deserialize)]
struct KeptCallsEntry {
    version: u32,
    withdrawn_at: Timestamp,
    endpoint: EndpointName,
    count: u64,
}

impl KeptCallsEntry {
    fn is_current(&self, release: &Release) -> bool {
        let withdrawal = release.versions.get(&self.version).and_then(|version| version.withdrawal.as_ref());
        withdrawal.is_some_and(|withdrawal| withdrawal.at == self.withdrawn_at)
    }
}

impl KeptCalls {
    pub(crate) async fn read(state: &SharedState, name: &HandlerName) -> Result<Self> {
        Ok(state.get(&key(name)).await?.0.unwrap_or_default())
    }

    /// By version, for its latest withdrawal.
    pub(crate) fn counts(&self, release: &Release) -> BTreeMap<u32, u64> {
        let mut counts = BTreeMap::new();
        for entry in self.0.iter().filter(|entry| entry.is_current(release)) {
            *counts.entry(entry.version).or_default() += entry.count;
        }
        counts
    }
}

/// The calls that one endpoint has of a withdrawn version.
pub(crate) struct KeptCallsReport<'a> {
    pub(crate) name: &'a HandlerName,
    pub(crate) release: &'a Release,
    pub(crate) version: u32,
    pub(crate) endpoint: &'a EndpointName,
    pub(crate) count: u64,
}

impl KeptCallsReport<'_> {
    pub(crate) fn describe(&self) -> String {
        let Self { name, version, endpoint, count, .. } = self;
        let calls = if *count == 1 { "call" } else { "calls" };
        format!(
            "endpoint {endpoint}: not resubmitting {count} {calls} that failed on version {version} of {name}, because \
             a caller may have been refused; see `sprag events --endpoint {endpoint} --outcome failed,dead-lettered`"
        )
    }

    /// Every host saves the report, and the first one also logs and audits it.
    pub(crate) async fn save(&self, state: &SharedState, audit: &AuditWriter) -> Result<()> {
        let Self { name, release, version, endpoint, count } = *self;
        let withdrawal = release.versions.get(&version).and_then(|version| version.withdrawal.as_ref());
        let Some(withdrawn_at) = withdrawal.map(|it| it.at).filter(|_| count > 0) else { return Ok(()) };
        loop {
            let (stored, stored_version) = state.get::<KeptCalls>(&key(name)).await?;
            let mut kept = stored.unwrap_or_default();
            let is_same = |it: &KeptCallsEntry| it.version == version && it.endpoint == *endpoint;
            if kept.0.iter().any(|it| is_same(it) && it.withdrawn_at >= withdrawn_at) {
                return Ok(());
            }
            // A later entry comes from a host that has a newer record.
            kept.0.retain(|it| it.is_current(release) || it.withdrawn_at > withdrawn_at);
            kept.0.push(KeptCallsEntry { version, withdrawn_at, endpoint: endpoint.clone(), count });
            if state.compare_and_set(&key(name), stored_version, &kept, None).await? {
                break;
            }
        }
        let text = self.describe();
        tracing::warn!(handler = %name, version, "{text}");
        let target = format!("{name} version {version}");
        audit.record_done(Some(endpoint), &automatic(text), "keep-failed-calls", target, None, count).await;
        Ok(())
    }
}

fn key(name: &HandlerName) -> String {
    format!("kept-calls/{name}")
}
