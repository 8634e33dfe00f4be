//! Health checks, statistics and live events.

mod map;

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt::Display,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use sprag_api::{Live, MessageMap, Monitoring, Result, view};
use sprag_core::{ids::EndpointName, time::Timestamp};
use sprag_endpoints::EndpointDirectory;
use sprag_macros::async_trait;
use sprag_releases::HandlerCatalog;
use sprag_store::query;
use sprag_worker::{config::EndpointConfig, handlers::Handlers, signal::Signals};

use crate::{
    cluster::Cluster, entities::EntityService, health_checks::HealthChecks, intake, live, rates::Rates,
    service_workers, watchdog::WatchdogReport,
};

/// How long a check may take before it counts as failed.
const CHECK: Duration = Duration::from_secs(5);

pub(crate) struct MonitoringService {
    pub(crate) directory: EndpointDirectory,
    pub(crate) handlers: Arc<dyn Handlers>,
    pub(crate) catalog: Option<Arc<HandlerCatalog>>,
    pub(crate) signals: Signals,
    pub(crate) rates: Arc<Rates>,
    pub(crate) cluster: Option<Arc<Cluster>>,
    pub(crate) entities: Arc<EntityService>,
    pub(crate) other_checks: HealthChecks,
    pub(crate) watchdog: WatchdogReport,
}

#[async_trait]
impl Monitoring for MonitoringService {
    fn live(&self) -> Box<dyn Live> {
        let remote = self.cluster.as_deref().map(Cluster::subscribe);
        Box::new(live::Listener::new(&self.signals, remote))
    }

    async fn overview(&self, endpoint: Option<&EndpointName>) -> Result<view::Overview> {
        let rates = &self.rates;
        let now = sprag_clock::now();
        Ok(match &self.cluster {
            Some(cluster) => rates.combined_overview(cluster.remote_minutes().await?, endpoint, now),
            None => rates.overview(endpoint, now),
        })
    }

    async fn message_map(&self, endpoint: Option<&EndpointName>) -> Result<MessageMap> {
        map::build(&self.directory, &self.entities, endpoint).await
    }

    async fn health(&self) -> view::Health {
        let mut checks = Vec::new();
        let mut note = |name: String, reason: Option<String>| {
            checks.push(view::HealthCheck { name, ok: reason.is_none(), needed: true, reason });
        };
        for endpoint in self.directory.endpoints() {
            note(format!("source {}", endpoint.source), failure(endpoint.transport.settings(&endpoint.source)).await);
        }
        let names: BTreeSet<_> = self
            .directory
            .stores()
            .iter()
            .map(|it| &it.name)
            .chain(self.directory.inboxes().iter().map(|it| &it.name))
            .collect();
        for name in names {
            note(format!("store {name}"), failure(self.probe_store(name)).await);
        }
        for endpoint in self.directory.endpoints() {
            let reason = (!self.handlers.is_ready(&endpoint.name)).then(|| {
                let reasons = self.catalog.as_ref().map(|it| it.reasons_to_wait(&endpoint.name)).unwrap_or_default();
                if reasons.is_empty() { "its handlers are not loaded".to_owned() } else { reasons.join("; ") }
            });
            note(format!("endpoint {}", endpoint.name), reason);
        }
        // A pause is deliberate and an open circuit closes by itself, so neither affects readiness.
        checks.extend(self.directory.endpoints().iter().map(|endpoint| {
            let reason = intake::closed(endpoint).map(|(_, reason)| reason);
            view::HealthCheck { name: format!("intake {}", endpoint.name), ok: reason.is_none(), needed: false, reason }
        }));
        let hubs = self.directory.endpoints().iter().filter_map(|endpoint| endpoint.service.as_deref());
        for hub in BTreeMap::from_iter(hubs.map(|hub| (hub.handler(), hub))).into_values() {
            checks.push(service_workers::check(hub).await);
        }
        checks.extend(self.directory.endpoints().iter().filter_map(|endpoint| self.purge_check(endpoint)));
        checks.extend(self.directory.endpoints().iter().filter_map(|endpoint| self.outbox_check(endpoint)));
        checks.extend(self.cluster.as_ref().map(|cluster| cluster.health()));
        checks.extend(self.entities.checks().await);
        checks.extend((self.other_checks)());
        let report = self.watchdog.latest();
        checks.extend(report.checks);
        view::Health {
            stalls: report.stalls,
            clock_skew_ms: self.directory.clock().skew().0,
            ..view::Health::of(checks)
        }
    }
}

impl MonitoringService {
    /// Reads at most one outbox row, and runs the inbox query that every delivery runs.
    async fn probe_store(&self, name: &str) -> std::result::Result<(), sprag_store::Error> {
        if let Some(store) = self.directory.stores().iter().find(|store| *store.name == *name) {
            store.outbox(&query::Page { after: None, limit: 1 }).await?;
        }
        if let Some(inbox) = self.directory.inboxes().iter().find(|inbox| *inbox.name == *name) {
            inbox.recorded(&[("readyz".into(), "readyz".into())]).await?;
        }
        Ok(())
    }

    /// Checks that expired inbox records are purged; `None` if this host purges none. Leftovers only cost space, so the
    /// check does not affect readiness.
    fn purge_check(&self, endpoint: &EndpointConfig) -> Option<view::HealthCheck> {
        let interval = endpoint.inbox.as_ref()?.cleanup_interval;
        let counters = self.rates.counters(&endpoint.name);
        let done_at = Some(counters.purged_at.load(Relaxed)).filter(|at| *at != 0).map(Timestamp)?;
        // A purge may take a minute. One that is also a whole interval late has failed or hangs.
        let is_late = sprag_clock::now() > done_at.after(2 * interval + Duration::from_secs(60));
        let held_since = Some(counters.purge_held_since.load(Relaxed)).filter(|at| *at != 0).map(Timestamp);
        let reason = if is_late {
            let failed = counters.purge_errors.load(Relaxed);
            Some(format!("expired records were last purged at {done_at}; {failed} purges failed, see the log"))
        } else {
            held_since.map(|since| format!("expired records are kept for a message that has waited since {since}"))
        };
        Some(view::HealthCheck {
            name: format!("purge {}", endpoint.name),
            ok: reason.is_none(),
            needed: false,
            reason,
        })
    }

    /// Checks for poison messages; `None` until they have been counted.
    fn outbox_check(&self, endpoint: &EndpointConfig) -> Option<view::HealthCheck> {
        let poison = self.rates.counters(&endpoint.name).outbox_poison.load(Relaxed);
        let reason = (poison > 0).then(|| {
            format!("poison messages that block their sessions' later sends: {poison}; see `sprag outbox --poison`")
        });
        let name = format!("outbox {}", endpoint.name);
        (poison >= 0).then(|| view::HealthCheck { name, ok: reason.is_none(), needed: false, reason })
    }
}

/// Why a probe failed, if it did.
async fn failure<T, E: Display>(probe: impl Future<Output = std::result::Result<T, E>>) -> Option<String> {
    match tokio::time::timeout(CHECK, probe).await {
        Ok(result) => result.err().map(|error| error.to_string()),
        Err(_) => Some(format!("no response within {} s", CHECK.as_secs())),
    }
}
