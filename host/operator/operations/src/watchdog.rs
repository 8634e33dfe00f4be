//! Finds work that waits without progress, and databases whose clock differs from this machine's.
//!
//! A message's age says nothing in a backlog, so the watchdog samples what is next in line and reports what stays
//! there. Health checks only read its last result. None of its checks affects readiness: a stall is in data that all
//! hosts share, so all would leave the load balancer together, and operators need their API for the repair.

mod endpoint;

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    hash::Hash,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use futures_util::future::BoxFuture;
use parking_lot::Mutex;
use sprag_api::view::{HealthCheck, Stall, StallKind};
use sprag_core::{ids::EntityName, time::Skew};
use sprag_endpoints::EndpointDirectory;
use sprag_store::{Store, query};
use sprag_worker::{Named, Running, handlers::Handlers, outbox};
use tokio::time::{Instant, sleep, timeout};

use crate::{delayed, rates::Rates};
use endpoint::EndpointWatch;

/// Samples per `stall_after`.
const SAMPLES: u32 = 20;
const MIN_INTERVAL: Duration = Duration::from_millis(100);
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);
/// The oldest rows of an outbox that a sample reads.
const OUTBOX_ROWS: u32 = 200;
/// The most stalls of one check that are listed. The check's reason counts all.
const MAX_LISTED: usize = 20;

/// The watchdog's last result.
#[derive(Debug, Clone, Default)]
pub(crate) struct WatchdogSample {
    pub(crate) checks: Vec<HealthCheck>,
    pub(crate) stalls: Vec<Stall>,
}

/// Shares a watchdog's last result with the health checks. It is empty until the watchdog runs.
#[derive(Clone, Default)]
pub struct WatchdogReport(Arc<Mutex<WatchdogSample>>);

impl WatchdogReport {
    pub(crate) fn latest(&self) -> WatchdogSample {
        self.0.lock().clone()
    }
}

pub struct Watchdog {
    directory: EndpointDirectory,
    handlers: Arc<dyn Handlers>,
    rates: Arc<Rates>,
    report: WatchdogReport,
    running: Running,
    stall_after: Duration,
    endpoints: Vec<EndpointWatch>,
    outboxes: Vec<FirstSeen<i64>>,
    delayed: FirstSeen<i64>,
    sinks: BTreeSet<EntityName>,
    routing: FirstSeen<(&'static str, i64)>,
    /// For each store, when its clock was last compared, and the result.
    clocks: Vec<Option<(Instant, Skew)>>,
}

impl Watchdog {
    pub fn new(
        directory: EndpointDirectory,
        handlers: Arc<dyn Handlers>,
        rates: Arc<Rates>,
        running: Running,
        stall_after: Duration,
    ) -> Self {
        Self {
            endpoints: directory.endpoints().iter().map(|_| EndpointWatch::new(stall_after)).collect(),
            outboxes: directory.stores().iter().map(|_| FirstSeen::default()).collect(),
            clocks: vec![None; directory.stores().len()],
            delayed: FirstSeen::default(),
            sinks: BTreeSet::new(),
            routing: FirstSeen::default(),
            report: WatchdogReport::default(),
            directory,
            handlers,
            rates,
            running,
            stall_after,
        }
    }

    /// The host's exchanges and Kafka topics. Delayed messages for other destinations are reported at startup.
    pub fn with_sinks(self, sinks: BTreeSet<EntityName>) -> Self {
        Self { sinks, ..self }
    }

    pub fn report(&self) -> WatchdogReport {
        self.report.clone()
    }

    /// The future is boxed so that it is compiled in this crate.
    #[inline(never)]
    pub fn run(self, stop: BoxFuture<'static, ()>) -> BoxFuture<'static, ()> {
        Box::pin(self.watch_until(stop))
    }

    async fn watch_until(mut self, stop: BoxFuture<'static, ()>) {
        let directory = self.directory.clone();
        let sinks = self.sinks.clone();
        let check_destinations = async {
            if let Err(error) = delayed::warn_about_stranded(&directory, &sinks).await {
                tracing::warn!(%error, "cannot check that all delayed messages still have a destination");
            }
            std::future::pending::<()>().await;
        };
        let watch = async {
            loop {
                let report = self.sample().await;
                let previous = std::mem::replace(&mut *self.report.0.lock(), report.clone());
                log_changes(&previous.checks, &report.checks);
                sleep((self.stall_after / SAMPLES).max(MIN_INTERVAL)).await;
            }
        };
        tokio::select! {
            () = stop => {}
            () = check_destinations => {}
            () = watch => {}
        }
    }

    async fn sample(&mut self) -> WatchdogSample {
        let directory = self.directory.clone();
        let mut report = WatchdogSample::default();
        let mut unsent = self.sample_delayed().await;
        for (index, store) in directory.stores().iter().enumerate() {
            report.checks.extend(self.compare_clock(index, store).await);
            unsent.extend(self.sample_outbox(index, store).await);
        }
        for (endpoint, watch) in directory.endpoints().iter().zip(&mut self.endpoints) {
            let counters = self.rates.counters(&endpoint.name);
            counters.clock_skew.store(endpoint.transport.clock_skew().0, Relaxed);
            let mut stalls = watch.sample(&*self.handlers, &self.rates, endpoint, &self.running).await;
            stalls.extend(unsent.extract_if(.., |stall| stall.endpoint.as_ref() == Some(&endpoint.name)));
            let longest = stalls.iter().map(|stall| stall.seconds).max().unwrap_or(0);
            counters.stalled_seconds.store(longest, Relaxed);
            report.add(format!("progress {}", endpoint.name), stalls);
        }
        unsent.retain(|stall| stall.endpoint.as_ref().is_some_and(|name| name.as_str() == outbox::HOST));
        if !unsent.is_empty() {
            report.add(format!("progress {}", outbox::HOST), unsent);
        }
        if let Some(stalls) = self.sample_routing().await {
            report.add("routing".to_owned(), stalls);
        }
        report
    }

    async fn compare_clock(&mut self, index: usize, store: &Named<dyn Store>) -> Option<HealthCheck> {
        let last = &mut self.clocks[index];
        if last.is_none_or(|(at, _)| at.elapsed() >= self.stall_after / 2)
            && let Some(skew) = query(measure_skew(&**store)).await
        {
            *last = Some((Instant::now(), skew));
        }
        let reason = describe_skew(last.as_ref()?.1);
        Some(HealthCheck { name: format!("clock {}", store.name), ok: reason.is_none(), needed: false, reason })
    }

    /// Rows that are first in line, or have failed, and stay. Later rows of their sessions only wait for them.
    async fn sample_outbox(&mut self, index: usize, store: &Named<dyn Store>) -> Vec<Stall> {
        let page = query::Page { after: None, limit: OUTBOX_ROWS };
        let Some(rows) = query(store.outbox(&page)).await.map(|listing| listing.items) else { return Vec::new() };
        let mut destinations = HashSet::new();
        let is_head = |row: &query::OutboxListRow| {
            destinations.insert((row.endpoint.clone(), row.entity.clone())) || row.tries > 0
        };
        let rows: Vec<_> = rows.into_iter().filter(is_head).collect();
        let ages = self.outboxes[index].update(rows.iter().map(|row| row.id));
        let stall = |(row, age): (query::OutboxListRow, Duration)| {
            let cause = match (row.poison, row.tries) {
                (true, _) => "the destination rejects it; see `sprag outbox --poison`".to_owned(),
                (false, _) if outbox::sender_of(&row.endpoint).as_str() == outbox::HOST => {
                    "check its broker, and that a schedule or webhook still has this `entity`".to_owned()
                }
                (false, 0) => "no host has sent it; check the connection to its broker".to_owned(),
                (false, tries) => format!("sending failed (attempts: {tries}); see `sprag outbox`"),
            };
            let stall = Stall::new(StallKind::Outbox, age, cause);
            Stall {
                endpoint: Some(outbox::sender_of(&row.endpoint)),
                entity: Some(row.entity),
                session: row.session,
                error: row.error,
                ..stall
            }
        };
        rows.into_iter().zip(ages).filter(|(_, age)| *age >= self.stall_after).map(stall).collect()
    }

    /// Delayed messages that are due, and that no host moves to the outbox.
    async fn sample_delayed(&mut self) -> Vec<Stall> {
        let Some(due) = query(delayed::due(&self.directory)).await else { return Vec::new() };
        let ages = self.delayed.update(due.iter().map(|(_, message)| message.number.0));
        let mut stalls = Vec::new();
        for ((endpoint, message), age) in due.into_iter().zip(ages).filter(|(_, age)| *age >= self.stall_after) {
            let cause = format!(
                "a delayed message is due, but no host has both endpoint {endpoint} and this destination; see \
                 `sprag scheduled`"
            );
            let is_own = self.directory.endpoint(&endpoint).is_ok();
            stalls.push(Stall {
                endpoint: Some(if is_own { endpoint } else { outbox::HOST.into() }),
                entity: Some(message.outgoing.entity),
                ..Stall::new(StallKind::Outbox, age, cause)
            });
        }
        stalls
    }

    /// `None` if the host's engine has no background routing, or does not respond.
    async fn sample_routing(&mut self) -> Option<Vec<Stall>> {
        let upkeep = query(self.directory.transports().first()?.upkeep()).await??;
        let pending = [
            ("messages from `sprag_send` are not being routed", upkeep.staged),
            ("scheduled messages are due but not being activated", upkeep.overdue),
        ];
        let pending =
            pending.into_iter().filter_map(|(what, first)| first.map(|(entity, id)| ((what, id), Some(entity))));
        let mut pending: Vec<_> = pending.collect();
        if pending.is_empty() && upkeep.is_failing {
            pending.push((("messages are not being expired or forwarded", 0), None));
        }
        // This is the database's error about Sprag's own statement, like those of the store checks.
        let why = upkeep.error.map(|error| format!("; queue upkeep failed: {error}")).unwrap_or_default();
        let ages = self.routing.update(pending.iter().map(|(key, _)| *key));
        let stalls = pending.into_iter().zip(ages).filter(|(_, age)| *age >= self.stall_after);
        let stall = |(((what, _), entity), age)| Stall {
            entity,
            ..Stall::new(StallKind::Routing, age, format!("{what}{why}"))
        };
        Some(stalls.map(stall).collect())
    }
}

impl WatchdogSample {
    /// The check's reason is public, so it has neither session ids nor the errors of messages.
    fn add(&mut self, name: String, mut stalls: Vec<Stall>) {
        stalls.sort_by_key(|stall| (stall.kind, std::cmp::Reverse(stall.seconds)));
        let summaries = stalls.chunk_by(|a, b| a.kind == b.kind).map(|group| {
            let more = if group.len() > 1 { format!(" (and {} more)", group.len() - 1) } else { String::new() };
            format!("{}{more}", Stall { session: None, error: None, ..group[0].clone() })
        });
        let reason = Some(summaries.collect::<Vec<_>>().join(". Also, ")).filter(|text| !text.is_empty());
        self.checks.push(HealthCheck { name, ok: reason.is_none(), needed: false, reason });
        self.stalls.extend(stalls.into_iter().take(MAX_LISTED));
    }
}

fn log_changes(previous: &[HealthCheck], current: &[HealthCheck]) {
    for HealthCheck { name, reason, .. } in current {
        match (previous.iter().any(|check| check.name == *name && !check.ok), reason) {
            (false, Some(reason)) => tracing::warn!("{name}: {reason}"),
            (true, None) => tracing::info!("{name} has recovered"),
            _ => {}
        }
    }
}

/// `None` after a failure. The `source` and `store` checks report those.
async fn query<T, E: std::fmt::Display>(request: impl Future<Output = Result<T, E>>) -> Option<T> {
    let result = timeout(QUERY_TIMEOUT, request).await.map_err(|error| error.to_string());
    let result = result.and_then(|result| result.map_err(|error| error.to_string()));
    result.inspect_err(|error| tracing::debug!(error, "a query of the stall check failed")).ok()
}

/// Compares the store's clock with `clock`. Latency makes the result smaller, never larger.
pub async fn measure_skew(store: &dyn Store) -> Result<Skew, sprag_store::Error> {
    let began = Instant::now();
    let remote = store.now().await?;
    Ok(Skew::default().adjusted(remote, sprag_clock::now(), began.elapsed()))
}

/// The warning for a database's skew, if it is large enough for one.
pub fn describe_skew(skew: Skew) -> Option<String> {
    skew.is_significant()
        .then(|| format!("the database's clock is {skew} this machine's; synchronise both, for example with NTP"))
}

/// Since when each key has been in every sample.
#[derive(Default)]
struct FirstSeen<K>(HashMap<K, Instant>);

impl<K: Eq + Hash> FirstSeen<K> {
    /// Returns the age of each key of a new sample.
    fn update(&mut self, keys: impl Iterator<Item = K>) -> Vec<Duration> {
        let now = Instant::now();
        let previous = std::mem::take(&mut self.0);
        let age = |key| {
            let since = previous.get(&key).copied().unwrap_or(now);
            self.0.insert(key, since);
            now - since
        };
        keys.map(age).collect()
    }
}
