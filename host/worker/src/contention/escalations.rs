//! The keys that every writer on every host has to lock, because a write has overtaken a run with requests.
//!
//! Other writes take no lock, which keeps them fast.

use std::{sync::Arc, time::Duration};

use parking_lot::Mutex;
use sprag_core::time::Timestamp;
use sprag_store::shared::SharedState;
use tokio::time::{Instant, sleep};
use tracing::{debug, warn};

use super::{host_lease::NAMESPACE, recent::Recent};
use crate::config::EndpointConfig;

const DURATION: Duration = Duration::from_secs(600);
const REFRESH_INTERVAL: Duration = Duration::from_millis(500);

pub(super) struct Escalations {
    /// `None` if no other host serves the endpoint.
    shared: Option<SharedState>,
    prefix: String,
    expiries: Mutex<Recent<Timestamp>>,
    /// `None` during a refresh.
    refreshed_at: Mutex<Option<Instant>>,
}

impl Escalations {
    pub(super) fn new(config: &EndpointConfig) -> Arc<Self> {
        Arc::new(Self {
            shared: config.engine.is_shared().then(|| SharedState::in_namespace(Arc::clone(&config.store), NAMESPACE)),
            prefix: format!("{}/escalated/", config.name),
            expiries: Mutex::default(),
            refreshed_at: Mutex::new(Some(Instant::now())),
        })
    }

    /// Never waits for the store. A host reads the others' entries in the background, and only while it needs them.
    pub(super) fn contains(self: &Arc<Self>, id: u64) -> bool {
        if let Some(shared) = &self.shared
            && self.refreshed_at.lock().take_if(|at| at.elapsed() >= REFRESH_INTERVAL).is_some()
        {
            tokio::spawn(Arc::clone(self).refresh(shared.clone()));
        }
        self.expiries.lock().get(id).is_some_and(|expiry| sprag_clock::now() < expiry)
    }

    async fn refresh(self: Arc<Self>, shared: SharedState) {
        match shared.list::<(u64, Timestamp)>(&self.prefix, None).await {
            Ok(entries) => entries.into_iter().for_each(|(_, (id, expiry))| self.expiries.lock().insert(id, expiry)),
            Err(error) => debug!(%error, "cannot read the keys that other hosts compete for; retrying"),
        }
        *self.refreshed_at.lock() = Some(Instant::now());
    }

    /// Returns once busy hosts have had the time to read the entries.
    pub(super) async fn add(&self, ids: Vec<u64>) {
        let expiry = sprag_clock::now().after(DURATION);
        ids.iter().for_each(|id| self.expiries.lock().insert(*id, expiry));
        let Some(shared) = self.shared.as_ref().filter(|_| !ids.is_empty()) else { return };
        for id in ids {
            if let Err(error) = shared.set(&format!("{}{id:016x}", self.prefix), &(id, expiry), DURATION).await {
                warn!(%error, "cannot report a contended key to other hosts; its run may be repeated");
            }
        }
        sleep(REFRESH_INTERVAL * 2).await;
    }
}
