//! All endpoints of a host, from start to stop.

use std::{
    path::PathBuf,
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

use futures_util::future::join_all;
use sprag_core::{
    effect::{HistoryKind, HistoryLine, OutcomeWrite, StoreWrite},
    ids::EndpointName,
    machine::Rules,
    outcome::{Failure, kind},
    seal::Seal,
};
use sprag_store::{Store, Try, membership::Membership};
use sprag_transport::{EntitySettings, Part, Place, Transport};
use tokio::{
    sync::{Notify, Semaphore, watch},
    task::JoinSet,
};
use tracing::{debug, warn};

use crate::{
    admission::capacity::Capacity,
    config::{EndpointConfig, Keep, Named, once},
    dead_letters, dispatch,
    endpoint::Endpoint,
    erasure::{self, Presence},
    flight::{EndedRun, FlightRecorder},
    handlers::Handlers,
    nimbus::{drain_requests, takeover},
    outbox::{
        self, HostOutbox, delayed,
        sink::{Broker, Brokers, Sinks},
    },
    relay::{self, Relay, Told},
    renew::Renewals,
    resolver,
    rollout::Rollout,
    running::{Left, Running},
    signal::{CountersByEndpoint, Signals},
    state::StoreState,
    stop::Stop,
    trace::TracedEndpoint,
    upkeep,
    workflows::{WorkflowCache, WorkflowServices},
};

/// How long the turns that a stop aborts have to release their sessions.
const ABORT_GRACE: Duration = Duration::from_secs(2);
/// How long a stopping host waits for the store to release its locks on keys.
const LEAVE_WAIT: Duration = Duration::from_secs(1);

/// What all endpoints share.
pub struct WorkerConfig {
    pub membership: Membership,
    pub endpoints: Vec<EndpointConfig>,
    pub handlers: Arc<dyn Handlers>,
    /// The flight recorder's file.
    pub flight: PathBuf,
    pub seal: Seal,
    pub keep: Keep,
    /// Whether it deletes what is past its time. Of several hosts on one store one is enough.
    pub purges: bool,
    pub signals: Signals,
    pub counters: Arc<CountersByEndpoint>,
}

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("the flight recorder {path} cannot be opened: {error}")]
    Flight { path: PathBuf, error: std::io::Error },
    #[error("endpoint {endpoint}: its source cannot be used: {error}")]
    Source { endpoint: EndpointName, error: sprag_transport::Error },
    #[error("endpoint {endpoint}: its inbox cannot have the mode `lease`: {why}")]
    Lease { endpoint: EndpointName, why: &'static str },
}

/// Serves all endpoints.
pub struct Worker {
    membership: Membership,
    endpoints: Vec<Arc<Endpoint>>,
    running: Running,
    counters: Arc<CountersByEndpoint>,
    keep: Keep,
    purges: bool,
    sinks: Sinks,
    brokers: Brokers,
    /// With the engine.
    host_outbox: Option<(HostOutbox, Broker)>,
    signals: Signals,
    stop: Stop,
}

impl Worker {
    /// Gets ready: notes the runs that ended with the last process, and looks at every source.
    pub async fn build(config: WorkerConfig, stop: Stop) -> Result<Self, Error> {
        let WorkerConfig { membership, endpoints, handlers, flight, seal, keep, purges, signals, counters } = config;
        let (recorder, ended) =
            FlightRecorder::open(&flight).map_err(|error| Error::Flight { path: flight.clone(), error })?;
        for run in &ended {
            if let Some(endpoint) = endpoints.iter().find(|endpoint| endpoint.name == run.endpoint)
                && let Err(error) = note_ended(endpoint, run).await
            {
                warn!(endpoint = %run.endpoint, event = %run.event_id, %error, "cannot record a crashed run in the event's history");
            }
        }
        let recorder = Arc::new(recorder);
        let running = Running::default();
        let isolation = Arc::default();
        let pacer = Arc::new(crate::admission::pacer::Pacer::for_current_runtime());
        let rollout = Rollout::new(&membership, &endpoints, Arc::clone(&handlers));
        let workflow_cache = Arc::<WorkflowCache>::default();
        let loads: Arc<[_]> = endpoints.iter().map(|config| Arc::clone(&counters.of(&config.name).load)).collect();
        let mut built = Vec::with_capacity(endpoints.len());
        for config in endpoints {
            config.intake.begin(config.name.clone(), signals.clone(), counters.of(&config.name));
            let settings = config
                .engine
                .settings()
                .await
                .map_err(|error| Error::Source { endpoint: config.name.clone(), error })?;
            refuse_lease(&config, &settings)?;
            config.engine.keep_exhausted();
            let counted = counters.of(&config.name);
            for look in [&counted.inbox_size, &counted.outbox_waiting, &counted.outbox_poison] {
                look.store(-1, Ordering::Relaxed);
            }
            let load = Arc::clone(&counted.load);
            built.push(Arc::new(Endpoint {
                host: membership.id(),
                rules: Rules {
                    endpoint: config.name.clone(),
                    sessions: settings.requires_session,
                    inbox: config.inbox.is_some(),
                    pass_rule: config.pass_rule,
                    retry: config.retry.clone(),
                    backoff: config.back_off,
                    max_deliveries: settings.max_delivery_count,
                    host_ended_limit: config.host_ended_limit,
                    keep_bodies: config.keep_bodies,
                    seal: seal.clone(),
                },
                lock_duration: settings.lock_duration,
                handlers: Arc::clone(&handlers),
                workflows: Arc::new(WorkflowServices::new(
                    &config,
                    settings.requires_session,
                    Arc::clone(&handlers),
                    seal.clone(),
                    Arc::clone(&load),
                    Arc::clone(&workflow_cache),
                )),
                recorder: Arc::clone(&recorder),
                renewals: Arc::new(Renewals::counted(Arc::clone(&counted))),
                state: Arc::new(StoreState(Arc::clone(&config.store))),
                key_locks: crate::contention::KeyLocks::new(&config, &membership),
                signals: signals.clone(),
                counters: counted,
                gate: Default::default(),
                store_faults: Default::default(),
                rollout: Arc::clone(&rollout),
                isolation: Arc::clone(&isolation),
                pacer: Arc::clone(&pacer),
                reservations: Arc::default(),
                parking_hints: Default::default(),
                answered_types: Default::default(),
                originals: Default::default(),
                workflow_warnings: Default::default(),
                commit_warnings: Default::default(),
                last_dispatch: Default::default(),
                capacity: Capacity::new(config.concurrency, config.growth, load, Arc::clone(&loads)),
                worker_change: Notify::new(),
                is_saturated: false.into(),
                running: running.clone(),
                fetch_limit: 1.into(),
                budget: Default::default(),
                turns: Semaphore::new(config.concurrency),
                traced: TracedEndpoint {
                    name: config.name.clone(),
                    source: config.source.clone(),
                    has_inbox: config.inbox.is_some(),
                    parks_in: config.transport.parks_in(&config.source),
                },
                stop: stop.clone(),
                config,
            }));
        }
        Ok(Self {
            membership,
            endpoints: built,
            running,
            counters,
            keep,
            purges,
            sinks: Sinks::new(),
            brokers: Brokers::new(),
            host_outbox: None,
            signals,
            stop,
        })
    }

    /// Sends messages for these destinations to their sinks instead of the endpoint's transport.
    pub fn with_sinks(self, sinks: Sinks) -> Self {
        Self { sinks, ..self }
    }

    /// Sends messages whose destination has one of these prefixes to that broker.
    pub fn with_brokers(self, brokers: Brokers) -> Self {
        Self { brokers, ..self }
    }

    /// Also relays the messages of schedules and incoming webhooks.
    pub fn with_host_outbox(self, outbox: HostOutbox, engine: Arc<dyn Transport>) -> Self {
        let engine = Broker { transport: engine, source: None };
        Self { host_outbox: outbox.is_used().then_some((outbox, engine)), ..self }
    }

    /// Serves until told to stop; then takes nothing new, finishes what runs, and answers with what was not over within the grace period.
    ///
    /// The future is boxed so that the processing path is compiled once, at this crate's optimisation level. The body
    /// of an `async fn` is compiled in the crate that awaits it, and `cargo install` barely optimises those.
    #[inline(never)]
    pub fn run(self, grace: Duration) -> Pin<Box<dyn Future<Output = Vec<Left>> + Send>> {
        Box::pin(self.serve(grace))
    }

    async fn serve(self, grace: Duration) -> Vec<Left> {
        let mut loops = JoinSet::new();
        let mut upkeep = JoinSet::new();
        let mut key_locks = JoinSet::new();
        if let Some(endpoint) = self.endpoints.first() {
            upkeep.spawn(Arc::clone(&endpoint.rollout).keep_announcing(self.stop.clone()));
            upkeep.spawn(Arc::clone(&endpoint.workflows.cache).keep_expiring());
        }
        upkeep.spawn(wake_relays_after_deaths(self.membership.clone(), self.endpoints.clone()));
        for endpoint in &self.endpoints {
            loops.spawn(dispatch::serve(Arc::clone(endpoint)));
            key_locks.spawn(Arc::clone(&endpoint.key_locks).maintain());
            upkeep.spawn(Arc::clone(&endpoint.renewals).keep(endpoint.lock_duration));
            upkeep.spawn(upkeep::follow_pause(Arc::clone(endpoint), self.stop.clone()));
            upkeep.spawn(crate::admission::source_status::watch(Arc::clone(endpoint)));
            upkeep.spawn(crate::admission::workers::follow(Arc::clone(endpoint)));
            upkeep.spawn(drain_requests::forward(Arc::clone(endpoint)));
            upkeep.spawn(takeover::find_sessions(Arc::clone(endpoint)));
            upkeep.spawn(dead_letters::watch(Arc::clone(endpoint)));
            if let Some(inbox) = endpoint.config.inbox.clone() {
                upkeep.spawn(upkeep::measure_inbox(Arc::clone(endpoint), self.stop.clone()));
                if self.purges {
                    upkeep.spawn(upkeep::purge_inbox(Arc::clone(endpoint), inbox, self.stop.clone()));
                }
            }
        }
        for store in once(self.endpoints.iter().map(|endpoint| &endpoint.config.records)) {
            let theirs = self.endpoints.iter().filter(|endpoint| endpoint.config.records.name == store.name);
            let calls = theirs.clone().map(|it| it.config.call_records().retention).fold(Duration::MAX, Duration::min);
            let senders = theirs.map(|it| (it.config.name.clone(), Arc::clone(&it.counters))).collect();
            upkeep.spawn(upkeep::measure_outbox(store.clone(), senders, self.stop.clone()));
            if self.purges {
                upkeep.spawn(upkeep::purge_tracking(store, self.keep, calls, self.stop.clone()));
            }
        }
        if let Some((host_outbox, _)) = &self.host_outbox {
            let counters = self.counters.of(&outbox::HOST.into());
            let senders = vec![(outbox::HOST.into(), counters)];
            upkeep.spawn(upkeep::measure_outbox(host_outbox.store.clone(), senders, self.stop.clone()));
        }
        let mut relays = JoinSet::new();
        for relay in self.relays().into_iter().chain(self.host_relay()).map(Arc::new) {
            upkeep.spawn(Arc::clone(&relay).release_delayed(self.stop.clone()));
            for which in [Try::First, Try::Again] {
                relays.spawn(Arc::clone(&relay).run(which, self.stop.clone()));
            }
        }
        self.stop.wait().await;
        let over = async { while loops.join_next().await.is_some() {} };
        self.sinks.values().for_each(|sink| sink.begin_shutdown());
        // Rows that an aborted relay has claimed wait for its lease to expire, also for other hosts.
        let relayed = tokio::time::timeout(grace, async { while relays.join_next().await.is_some() {} });
        let (mut finished, relayed) = tokio::join!(tokio::time::timeout(grace, over), relayed);
        if relayed.is_err() {
            warn!(
                "outbox sends are still unconfirmed after `shutdown_grace`; their messages may be published again, \
                 under the same ids"
            );
        }
        if finished.is_err() && self.running.abort_turns() {
            finished = tokio::time::timeout(ABORT_GRACE, async { while loops.join_next().await.is_some() {} }).await;
        }
        if finished.is_err() {
            return self.running.list();
        }
        key_locks.shutdown().await;
        let left = join_all(self.endpoints.iter().map(|endpoint| endpoint.key_locks.leave()));
        if tokio::time::timeout(LEAVE_WAIT, left).await.is_err() {
            debug!("the store has not confirmed the release of this host's locks; they will expire");
        }
        vec![]
    }

    /// What runs now, for whoever cannot wait for the end of [`Worker::run`].
    pub fn running(&self) -> Running {
        self.running.clone()
    }

    /// One for each pair of a store and the transport that its messages leave through, and one for each endpoint
    /// that runs a single message at a time.
    fn relays(&self) -> Vec<Relay> {
        let mut relays: Vec<(&Arc<dyn Transport>, Relay)> = vec![];
        for endpoint in &self.endpoints {
            let EndpointConfig { name, source, records, transport, outbox, has_connector, .. } = &endpoint.config;
            let is_ordered = endpoint.config.concurrency == 1 && endpoint.config.growth.is_none();
            let found = relays.iter().position(|(own, it)| {
                !is_ordered && !it.is_ordered && it.store.name == records.name && Arc::ptr_eq(own, transport)
            });
            let index = found.unwrap_or(relays.len());
            if found.is_none() {
                let own = Broker { transport: Arc::clone(transport), source: Some(source.clone()) };
                relays.push((transport, Relay { is_ordered, ..self.empty_relay(records, &own, outbox) }));
            }
            let (_, relay) = &mut relays[index];
            let lease = relay::lease(*has_connector || !self.sinks.is_empty(), endpoint.lock_duration);
            relay.lease = relay.lease.min(lease);
            relay.endpoints.push(name.clone());
            relay.mode_tokens.insert(name.clone(), Arc::clone(&endpoint.config.mode_token));
            if !self.sinks.is_empty() {
                relay.endpoints.push(delayed::namespace(name));
                relay.delaying.push(name.clone());
            }
        }
        relays.into_iter().map(|(_, relay)| relay).collect()
    }

    /// Configurations differ during a rollout, so this relay takes only the rows for this host's destinations.
    fn host_relay(&self) -> Option<Relay> {
        let (outbox, engine) = self.host_outbox.as_ref()?;
        let relay = self.empty_relay(&outbox.store, engine, &outbox.wake_relay);
        let targets = relay.targets.restrict_to(outbox.destinations.keys().cloned().collect());
        Some(Relay { targets, endpoints: vec![outbox.state.namespace().clone()], ..relay })
    }

    fn empty_relay(&self, store: &Named<dyn Store>, own: &Broker, nudge: &watch::Sender<()>) -> Relay {
        Relay {
            store: store.clone(),
            targets: relay::Targets::new(own, &self.sinks, &self.brokers),
            lease: relay::LEASE,
            endpoints: Vec::new(),
            is_ordered: false,
            mode_tokens: Default::default(),
            delaying: Vec::new(),
            nudge: nudge.clone(),
            counters: Arc::clone(&self.counters),
            signals: self.signals.clone(),
            told: Told::default(),
        }
    }
}

/// The outbox rows that a dead host had claimed are free again, and would otherwise wait for the next poll.
async fn wake_relays_after_deaths(membership: Membership, endpoints: Vec<Arc<Endpoint>>) {
    let mut deaths = membership.deaths();
    while deaths.changed().await.is_ok() {
        for endpoint in &endpoints {
            endpoint.config.outbox.send_replace(());
        }
    }
}

/// Leases are for sources without sessions, whose locks keep copies apart already, and for stores that have them (spec 4).
fn refuse_lease(config: &EndpointConfig, settings: &EntitySettings) -> Result<(), Error> {
    let Some(lease) = config.inbox.as_ref().and_then(|inbox| inbox.lease) else { return Ok(()) };
    let why = if settings.requires_session {
        "its source has sessions; use the mode `record`"
    } else if config.store.leases().is_none() {
        "its store has no leases"
    } else if lease.is_zero() {
        "the lease duration is zero"
    } else {
        return Ok(());
    };
    Err(Error::Lease { endpoint: config.name.clone(), why })
}

/// The attempt is shown to the operator; the count itself stays in the recorder until the message is decided.
async fn note_ended(config: &EndpointConfig, run: &EndedRun) -> Result<(), sprag_store::Error> {
    let at = config.transport.clock_skew().apply(sprag_clock::now());
    let line = HistoryLine {
        message_id: run.message_id.clone(),
        attempt: run.count,
        error: Some(Failure::new(kind::HOST_ENDED, "the host crashed during the run")),
        ..HistoryLine::new(run.event_id.clone(), HistoryKind::Transient, at)
    };
    let mut write = StoreWrite { history: Some(line), ..Default::default() };
    // The message and its event may have been erased since the crash.
    let active = [Place::new(config.source.clone(), Part::Active)];
    let presence = erasure::guard_message(config, &active, run.sequence, &mut write).await?;
    if presence != Presence::Unknown && resolver::find_event(config, &run.event_id).await?.is_none() {
        let Presence::Found { session } = presence else { return Ok(()) };
        // The line creates the event, and an erasure finds an event only by its session.
        write.outcome = Some(OutcomeWrite { session, ..OutcomeWrite::pending(run.event_id.clone(), at) });
    }
    config.store.write(&run.endpoint, write).await?;
    Ok(())
}
