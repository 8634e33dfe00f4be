//! Health checks, statistics and live events.

mod map;

use std::{collections::BTreeSet, fmt::Display, sync::atomic::Ordering::Relaxed, time::Duration};

use async_trait::async_trait;
use sprag_api::{Live, MessageMap, Monitoring, Result, view};
use sprag_core::{ids::EndpointName, time::Timestamp};
use sprag_releases::ReleaseService;
use sprag_store::query;
use sprag_worker::config::EndpointConfig;

use crate::{Cluster, Host, live};

/// How long a check may take before it counts as failed.
const CHECK: Duration = Duration::from_secs(5);

#[async_trait]
impl Monitoring for Host {
    fn live(&self) -> Box<dyn Live> {
        let remote = self.cluster.as_deref().map(Cluster::subscribe);
        Box::new(live::Listener::new(&self.signals, remote))
    }

    async fn overview(&self, endpoint: Option<&EndpointName>) -> Result<view::Overview> {
        let (rates, now) = (&self.rates, sprag_clock::now());
        Ok(match &self.cluster {
            Some(cluster) => rates.combined_overview(cluster.remote_minutes().await?, endpoint, now),
            None => rates.overview(endpoint, now),
        })
    }

    async fn message_map(&self, endpoint: Option<&EndpointName>) -> Result<MessageMap> {
        map::build(self, endpoint).await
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
            note(format!("store {name}"), failure(probe_store(self, name)).await);
        }
        for endpoint in self.directory.endpoints() {
            let reason = (!self.handlers.is_ready(&endpoint.name)).then(|| {
                let reasons = self.listing.reasons(&endpoint.name);
                if reasons.is_empty() { "its handlers are not loaded".to_owned() } else { reasons.join("; ") }
            });
            note(format!("endpoint {}", endpoint.name), reason);
        }
        // A pause is deliberate and an open circuit closes by itself, so neither affects readiness.
        checks.extend(self.directory.endpoints().iter().map(|endpoint| {
            let reason = super::intake::closed(endpoint).map(|(_, reason)| reason);
            view::HealthCheck { name: format!("intake {}", endpoint.name), ok: reason.is_none(), needed: false, reason }
        }));
        checks.extend(self.directory.endpoints().iter().filter_map(|endpoint| purge_check(self, endpoint)));
        checks.extend(self.directory.endpoints().iter().filter_map(|endpoint| outbox_check(self, endpoint)));
        checks.extend(self.cluster.as_ref().map(|cluster| cluster.health()));
        checks.extend(super::entities::checks(self).await);
        checks.extend(self.releases.iter().flat_map(ReleaseService::health_checks));
        checks.extend((self.beside)());
        let report = self.report.lock().clone();
        checks.extend(report.checks);
        view::Health {
            stalls: report.stalls,
            clock_skew_ms: self.directory.clock().skew().0,
            ..view::Health::of(checks)
        }
    }
}

/// Why a probe failed, if it did.
async fn failure<T, E: Display>(probe: impl Future<Output = std::result::Result<T, E>>) -> Option<String> {
    match tokio::time::timeout(CHECK, probe).await {
        Ok(result) => result.err().map(|error| error.to_string()),
        Err(_) => Some(format!("no response within {} s", CHECK.as_secs())),
    }
}

/// Reads at most one outbox row, and runs the inbox query that every delivery runs.
async fn probe_store(host: &Host, name: &str) -> std::result::Result<(), sprag_store::Error> {
    if let Some(store) = host.directory.stores().iter().find(|store| *store.name == *name) {
        store.outbox(&query::Page { after: None, limit: 1 }).await?;
    }
    if let Some(inbox) = host.directory.inboxes().iter().find(|inbox| *inbox.name == *name) {
        inbox.recorded(&[("readyz".into(), "readyz".into())]).await?;
    }
    Ok(())
}

/// Checks that expired inbox records are purged; `None` if this host purges none. Leftovers only cost space, so the
/// check does not affect readiness.
fn purge_check(host: &Host, endpoint: &EndpointConfig) -> Option<view::HealthCheck> {
    let interval = endpoint.inbox.as_ref()?.cleanup_interval;
    let counters = host.rates.counters(&endpoint.name);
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
    Some(view::HealthCheck { name: format!("purge {}", endpoint.name), ok: reason.is_none(), needed: false, reason })
}

/// Checks for poison messages; `None` until they have been counted.
fn outbox_check(host: &Host, endpoint: &EndpointConfig) -> Option<view::HealthCheck> {
    let poison = host.rates.counters(&endpoint.name).outbox_poison.load(Relaxed);
    let reason = (poison > 0).then(|| {
        format!("poison messages that block their sessions' later sends: {poison}; see `sprag outbox --poison`")
    });
    let name = format!("outbox {}", endpoint.name);
    (poison >= 0).then(|| view::HealthCheck { name, ok: reason.is_none(), needed: false, reason })
}
