//! Drives the worker one claim at a time, restarts it after a crash, and advances virtual time.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use sprag_clock::VirtualClock;
use sprag_core::{
    ids::{EndpointName, EntityName, SessionId},
    seal::Seal,
    time::Timestamp,
};
use sprag_engine::{Claim, Engine};
use sprag_store::prelude::*;
use sprag_worker::{Keep, Left, Stop, Worker, WorkerConfig, limits::Limiter, signal::Signals};
use tokio::{
    sync::{mpsc, oneshot, watch},
    task::JoinSet,
};

use crate::{
    Problem, Project,
    claims::{GatedEngine, MAX_MESSAGES, ProbedClaim, Release},
    effects,
    handlers::{HandlerSource, ProbedHandlers},
    journal::{Journal, Probe},
    recurring::Recurring,
    schedule::Schedule,
};

/// In real time. The worker retries forever if, for example, the temporary directory is full.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(300);

/// The order in which claims are served: endpoint, session, arrival.
type Position = (usize, Option<SessionId>, usize);

/// Signs the worker's control messages.
pub(crate) fn seal() -> Seal {
    Seal::new(b"scenario")
}

pub(crate) struct Endpoint {
    pub name: EndpointName,
    pub source: EntityName,
    pub config: sprag_worker::EndpointConfig,
    engine: Arc<dyn Engine>,
    offers: mpsc::UnboundedSender<Arc<dyn Claim>>,
}

pub(crate) struct Simulator<'a> {
    project: &'a dyn Project,
    pub source: Arc<dyn HandlerSource>,
    pub broker: sprag_embedded::Engine,
    pub probe: Arc<Probe>,
    pub endpoints: Vec<Endpoint>,
    pub recurring: Recurring,
    clock: VirtualClock,
    worker: JoinSet<Vec<Left>>,
    stop: (watch::Sender<bool>, Stop),
    claimed: usize,
    ready: BTreeMap<Position, Arc<dyn Claim>>,
    /// Claims that stay locked until their backoff ends.
    held: Vec<(Timestamp, Arc<dyn Claim>, Release)>,
}

impl<'a> Simulator<'a> {
    pub(crate) async fn start(
        project: &'a dyn Project,
        source: Arc<dyn HandlerSource>,
        broker: sprag_embedded::Engine,
        probe: Arc<Probe>,
        clock: VirtualClock,
    ) -> Result<Self, Problem> {
        let (endpoints, recurring, worker, ready, held) = Default::default();
        let mut simulator = Self {
            project,
            source,
            broker,
            probe,
            endpoints,
            recurring,
            clock,
            worker,
            stop: Stop::new(),
            claimed: 0,
            ready,
            held,
        };
        simulator.restart().await?;
        Ok(simulator)
    }

    /// Aborts the worker wherever it is, and starts another on the same engine and flight recorder.
    async fn restart(&mut self) -> Result<(), Problem> {
        self.worker.shutdown().await;
        if let Some(serials) = &self.probe.serials {
            serials.restore().await?;
        }
        // Limits carry on, so that a crash does not change when later messages run.
        let limiters: Vec<_> = self.endpoints.drain(..).map(|endpoint| endpoint.config.limiter).collect();
        let mut limiters = limiters.into_iter();
        let mut endpoints = self.project.endpoints(&self.broker).await.map_err(Problem::error)?;
        for config in &mut endpoints {
            let (offers, receiver) = mpsc::unbounded_channel();
            let engine = Arc::clone(&config.engine);
            config.engine = Arc::new(GatedEngine { inner: Arc::clone(&engine), offers: receiver.into() });
            config.limiter = limiters.next().unwrap_or_else(|| config.limiter.as_deref().map(Limiter::for_scenario));
            // A saturated endpoint makes its sessions take turns in real time.
            config.concurrency = config.concurrency.max(4);
            config.growth = None;
            self.endpoints.push(Endpoint {
                name: config.name.clone(),
                source: config.source.clone(),
                config: config.clone(),
                engine,
                offers,
            });
        }
        self.source.restart(&self.broker)?;
        let config = WorkerConfig {
            membership: sprag_store::membership::Membership::generate(),
            endpoints,
            handlers: Arc::new(ProbedHandlers::new(self.source.handlers(), Arc::clone(&self.probe))),
            flight: self.broker.directory().join("flight"),
            seal: seal(),
            keep: Keep::default(),
            purges: false,
            signals: Signals::default(),
            counters: Arc::default(),
        };
        let worker = Worker::build(config, self.stop.1.clone()).await.map_err(Problem::error)?;
        self.worker.spawn(worker.run(Duration::ZERO));
        Ok(())
    }

    /// Processes everything that is due within `duration`, each at its own time.
    pub(crate) async fn advance(&mut self, duration: Duration) -> Result<(), Problem> {
        let end = sprag_clock::now().after(duration);
        loop {
            self.fire_schedules().await?;
            let mut due = self.settle().await?;
            // A message that has just finished may have held a time back.
            while self.fire_schedules().await? {
                due = self.settle().await?;
            }
            let due = due.into_iter().chain(self.recurring.next());
            if sprag_clock::now() == end {
                return Ok(());
            }
            let next = due.fold(end, Timestamp::min);
            self.clock.set(next.max(sprag_clock::now().after(Duration::from_millis(1))));
        }
    }

    async fn fire_schedules(&mut self) -> Result<bool, Problem> {
        let endpoints = Vec::from_iter(self.endpoints.iter().map(|endpoint| &endpoint.config));
        self.recurring.fire(&self.broker, &endpoints, &self.probe).await
    }

    /// Processes everything that is due now, and returns when there is more to do.
    pub(crate) async fn settle(&mut self) -> Result<Option<Timestamp>, Problem> {
        let due = self.drain().await?;
        Ok(self.held.iter().map(|(until, ..)| *until).chain(due).min())
    }

    /// Empties the journal, and restarts the count that detects endless loops.
    pub(crate) fn forget_history(&mut self) {
        *self.probe.journal.lock() = Journal { start: sprag_clock::now(), ..Journal::default() };
        self.claimed = self.ready.keys().map(|position| position.2).max().unwrap_or(0);
    }

    /// Frees the engine's directory.
    pub(crate) async fn stop(mut self) {
        self.worker.shutdown().await;
        self.broker.close().await;
    }

    /// Serves claims until there is none, and returns when the engine next has something due.
    async fn drain(&mut self) -> Result<Option<Timestamp>, Problem> {
        let mut interrupted: Option<Position> = None;
        loop {
            let due = self.claim_all().await?;
            // Resuming the interrupted work keeps the baseline's order, so a crash is the only change.
            let resumed = interrupted.take().and_then(|(endpoint, session, _)| {
                self.ready.keys().rev().find(|position| position.0 == endpoint && position.1 == session).cloned()
            });
            let next = resumed.and_then(|position| self.ready.remove_entry(&position));
            let Some((position, claim)) = next.or_else(|| self.ready.pop_first()) else { return Ok(due) };
            if self.claimed.max(self.probe.journal.lock().commits) > MAX_MESSAGES {
                return Err(Problem::failure(format!(
                    "more than {MAX_MESSAGES} messages were processed; look for a loop, or advance by less"
                )));
            }
            let touched = self.probe.journal.lock().touched.len();
            let release = self.serve(position.0, &claim).await?;
            if release.is_none() {
                self.restart().await?;
                let is_unfinished = position.1.is_some() || matches!(self.probe.schedule, Schedule::CrashInRun { .. });
                interrupted = is_unfinished.then_some(position);
            }
            let release = release.unwrap_or_default();
            self.held.push((sprag_clock::now().after(release.delay), claim, release));
            self.read_outcomes(touched).await?;
        }
    }

    async fn claim_all(&mut self) -> Result<Option<Timestamp>, Problem> {
        for (_, claim, release) in self.held.extract_if(.., |(until, ..)| *until <= sprag_clock::now()) {
            if let Some((delivery, counts)) = release.put_back {
                claim.put_back(&delivery, counts).await.map_err(Problem::error)?;
            }
            claim.release(Duration::ZERO).await.map_err(Problem::error)?;
        }
        let due = self.broker.tick().await.map_err(Problem::error)?;
        for (index, endpoint) in self.endpoints.iter().enumerate() {
            while let Some(claim) = endpoint.engine.claim(1, Duration::ZERO).await.map_err(Problem::error)?.pop() {
                self.claimed += 1;
                self.ready.insert((index, claim.session().cloned(), self.claimed), claim);
            }
        }
        Ok(due)
    }

    /// Lends a claim to the worker. `None` if the worker crashed.
    async fn serve(&self, endpoint: usize, claim: &Arc<dyn Claim>) -> Result<Option<Release>, Problem> {
        let (finished, release) = oneshot::channel();
        let offer = ProbedClaim {
            inner: Arc::clone(claim),
            broker: self.broker.clone(),
            probe: Arc::clone(&self.probe),
            release: Default::default(),
            finished: Some(finished),
        };
        let stalled = || Problem::error("the worker has stalled; set SPRAG_LOG=warn to see why");
        self.endpoints[endpoint].offers.send(Arc::new(offer)).map_err(|_| stalled())?;
        tokio::select! {
            release = release => release.map(Some).map_err(|_| stalled()),
            () = self.probe.crashed.notified() => Ok(None),
            () = tokio::time::sleep(CLAIM_TIMEOUT) => Err(stalled()),
        }
    }

    /// Reads outcomes as they are decided. Later, the worker's background tasks may change them in real time.
    async fn read_outcomes(&self, from: usize) -> Result<(), Problem> {
        let mut touched = self.probe.journal.lock().touched[from..].to_vec();
        touched.dedup();
        for key in touched {
            let rows = self.broker.find_events(key.1.as_str()).await.map_err(Problem::error)?;
            if let Some(row) = rows.iter().find(|row| row.endpoint == key.0 && row.outcome.event_id == key.1) {
                self.probe.journal.lock().events.insert(key, effects::event(row));
            }
        }
        Ok(())
    }
}
