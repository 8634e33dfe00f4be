//! What this host has made of the record, and what the other hosts report about themselves.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sprag_api::{Result, shared::SharedState};
use sprag_core::ids::HandlerName;
use sprag_runtime::Registry;
use sprag_store::membership::Topic;
use tokio::sync::Notify;

use crate::{record::ReleaseRecord, router::VersionRouter};

/// The prefix of the hosts' status keys.
pub(crate) const STATUS_KEYS: &str = "release-status/";

/// What a host reports to the others.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HostReleases {
    host: String,
    /// The handlers that its endpoints list. `None` if an endpoint takes all.
    listed: Option<BTreeSet<HandlerName>>,
    handlers: BTreeMap<HandlerName, HandlerStatus>,
}

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct HandlerStatus {
    pub(crate) revision: u64,
    /// The digest of the version that serves.
    pub(crate) serving: Option<String>,
    /// The digest of the file in its folder.
    pub(crate) file: Option<String>,
    pub(crate) error: Option<String>,
    pub(crate) candidate_error: Option<String>,
    /// Messages that were routed during an ended trial are still running.
    pub(crate) is_draining: bool,
}

/// The record that was last applied, and the result for each handler. It is empty until the first switch.
#[derive(Clone, Default)]
pub(crate) struct AppliedRecord {
    pub(crate) record: Arc<ReleaseRecord>,
    pub(crate) statuses: BTreeMap<HandlerName, HandlerStatus>,
}

pub(crate) struct StatusBoard {
    host: String,
    registry: Arc<Registry>,
    router: Arc<VersionRouter>,
    /// `None` if no other host can use the same state.
    peers: Option<Topic<HostReleases>>,
    applied: Mutex<AppliedRecord>,
    changed: Notify,
}

impl HostReleases {
    /// `None` if the host has no endpoint for the handler.
    fn of(&self, name: &HandlerName) -> Option<HandlerStatus> {
        let has_endpoint = self.listed.as_ref().is_none_or(|listed| listed.contains(name));
        has_endpoint.then(|| self.handlers.get(name).cloned().unwrap_or_default())
    }
}

impl HandlerStatus {
    /// The live version's error, or else the candidate's.
    pub(crate) fn first_error(&self) -> Option<String> {
        self.error.as_ref().or(self.candidate_error.as_ref()).cloned()
    }
}

impl StatusBoard {
    pub(crate) fn new(registry: Arc<Registry>, router: Arc<VersionRouter>, peers: Option<Topic<HostReleases>>) -> Self {
        let host = format!("{}/{}", sprag_platform::host_name(), std::process::id());
        Self { host, registry, router, peers, applied: Mutex::default(), changed: Notify::new() }
    }

    pub(crate) fn is_shared(&self) -> bool {
        self.peers.is_some()
    }

    pub(crate) fn applied(&self) -> AppliedRecord {
        self.applied.lock().clone()
    }

    pub(crate) fn record(&self) -> Arc<ReleaseRecord> {
        Arc::clone(&self.applied.lock().record)
    }

    /// Readers wait while `build` runs, so a switch that it logs or signals is already visible to them.
    pub(crate) fn replace_applied(&self, build: impl FnOnce(&AppliedRecord) -> AppliedRecord) {
        let mut applied = self.applied.lock();
        let next = build(&applied);
        if applied.statuses != next.statuses {
            self.changed.notify_one();
        }
        *applied = next;
    }

    /// Waits until a handler's status has changed. Only one task may wait.
    pub(crate) async fn changed(&self) {
        self.changed.notified().await;
    }

    /// The running hosts that have an endpoint for the handler, by name.
    pub(crate) async fn hosts_of(&self, name: &HandlerName) -> Result<Vec<(String, HandlerStatus)>> {
        let others = match &self.peers {
            Some(topic) => topic.peers().await?,
            None => Vec::new(),
        };
        let hosts = std::iter::once(self.own_status()).chain(others.into_iter().map(|(_, status)| status));
        Ok(hosts.filter_map(|host| host.of(name).map(|status| (host.host, status))).collect())
    }

    pub(crate) async fn announce(&self) -> Result<()> {
        if let Some(topic) = &self.peers {
            topic.announce(&self.own_status()).await?;
        }
        Ok(())
    }

    /// Keeps the other hosts from waiting for this one.
    pub(crate) async fn withdraw(&self) -> Result<()> {
        if let Some(topic) = &self.peers {
            topic.withdraw().await?;
        }
        Ok(())
    }

    fn own_status(&self) -> HostReleases {
        let lists = self.registry.endpoints().into_iter().map(|endpoint| endpoint.handlers);
        let listed = lists.collect::<Option<Vec<_>>>().map(|lists| lists.into_iter().flatten().collect());
        let mut handlers = self.applied.lock().statuses.clone();
        for name in self.router.routes.draining_handlers() {
            handlers.entry(name).or_default().is_draining = true;
        }
        HostReleases { host: self.host.clone(), listed, handlers }
    }
}

/// The names of the hosts that report their status in `state`. A killed host is listed until its status expires.
pub async fn running_hosts(state: &SharedState) -> Result<Vec<String>> {
    let statuses = state.list::<HostReleases>(STATUS_KEYS, None).await?;
    Ok(statuses.into_iter().map(|(_, status)| status.host).collect())
}
