//! Injects the plan's faults at a host's boundaries: its store calls, its network and its life.

use std::{collections::HashMap, future::pending, sync::Arc, time::Duration};

use async_trait::async_trait;
use parking_lot::Mutex;
use sprag_store::Error;
use sprag_testkit::{
    faulty_store::{Call, Interceptor, Reply},
    network::Network,
};
use tokio::{
    sync::{mpsc, watch},
    time::{Instant, sleep},
};

use super::{
    plan::{Fault, FaultKind, Plan, between},
    record::Record,
};

const SLOW_LATENCY: Duration = Duration::from_millis(400);

/// A fault and the process that it strikes.
pub(super) type Triggered = (Arc<Process>, Fault);

/// Counts the store calls of all hosts, and reports the faults that they trigger until it is stopped.
pub(super) struct Schedule(Mutex<Option<Armed>>);

struct Armed {
    pending: Vec<Fault>,
    calls: HashMap<Call, u32>,
    triggered: mpsc::UnboundedSender<Triggered>,
}

impl Schedule {
    pub(super) fn new(plan: &Plan, triggered: mpsc::UnboundedSender<Triggered>) -> Self {
        Self(Mutex::new(Some(Armed { pending: plan.faults.clone(), calls: HashMap::new(), triggered })))
    }

    pub(super) fn stop(&self) {
        self.0.lock().take();
    }

    /// A call triggers at most one fault. Others that were due wait for the next calls.
    fn trigger(&self, process: &Arc<Process>, call: Call) -> Option<Fault> {
        let mut armed = self.0.lock();
        let Armed { pending, calls, triggered } = armed.as_mut()?;
        let count = *calls.entry(call).and_modify(|count| *count += 1).or_insert(1);
        let index = pending.iter().position(|fault| fault.call == call && fault.nth <= count)?;
        let fault = pending.remove(index);
        triggered.send((Arc::clone(process), fault)).expect("the driver listens until the schedule stops");
        Some(fault)
    }
}

/// One host from its start to its crash.
///
/// Tokio cannot abort the tasks that a host has detached, so a crash also isolates them. From then on their store
/// calls and handler runs never return, their network and embedded engine are dead, and the next process
/// gets a copy of their flight recorder.
pub(super) struct Process {
    pub(super) name: String,
    /// The path to the broker, if that is remote.
    pub(super) network: Option<Network>,
    /// Asks the worker to shut down.
    pub(super) stop: watch::Sender<bool>,
    /// Set by the crash, to the time until the next start.
    downtime: watch::Sender<Option<Duration>>,
    store_down_until: Mutex<Instant>,
}

impl Process {
    pub(super) fn new(name: String, network: Option<Network>, stop: watch::Sender<bool>) -> Self {
        Self { name, network, stop, downtime: watch::Sender::new(None), store_down_until: Mutex::new(Instant::now()) }
    }

    pub(super) fn is_alive(&self) -> bool {
        self.downtime.borrow().is_none()
    }

    /// Runs `work` until it ends or the process does. The error is the downtime.
    pub(super) async fn run<T>(&self, work: impl Future<Output = T>) -> Result<T, Duration> {
        let mut downtime = self.downtime.subscribe();
        tokio::select! {
            biased;
            downtime = downtime.wait_for(Option::is_some) => Err(downtime.expect("self has the sender").unwrap_or_default()),
            result = work => Ok(result),
        }
    }

    pub(super) async fn hang_if_crashed(&self) {
        if !self.is_alive() {
            pending::<()>().await;
        }
    }

    pub(super) fn kill(&self, downtime: Duration) {
        self.lose_power(downtime);
        self.network.iter().for_each(Network::cut);
    }

    fn lose_power(&self, downtime: Duration) {
        self.on_network(|network| {
            network.set_refusing(true);
            network.set_stalled(true);
        });
        self.downtime.send_replace(Some(downtime));
    }

    /// The network of a crashed process stays dead.
    fn on_network(&self, change: impl FnOnce(&Network)) {
        if let Some(network) = self.network.as_ref().filter(|_| self.is_alive()) {
            change(network);
        }
    }

    /// Applies a fault and returns when it is over. [`StoreFaults`] has applied its effect on the triggering call.
    pub(super) async fn suffer(&self, fault: Fault, plan: &Plan, record: &Record) {
        let Fault { kind, duration, .. } = fault;
        let is_in_call = matches!(kind, FaultKind::ErrorBefore | FaultKind::ErrorAfter);
        if !is_in_call && !matches!(kind, FaultKind::SlowCall | FaultKind::Freeze) {
            sleep(fault.delay).await;
        }
        if !self.is_alive() {
            return;
        }
        record.count(kind.name());
        if is_in_call {
            record.log(&self.name, format_args!("FAULT {}: {:?}", kind.name(), fault.call));
            return;
        }
        record.log(&self.name, format_args!("FAULT {} for {duration:?}, after {:?}", kind.name(), fault.call));
        match kind {
            FaultKind::Crash => self.kill(duration),
            FaultKind::PowerLoss => self.lose_power(duration),
            FaultKind::Restart => drop(self.stop.send_replace(true)),
            FaultKind::StoreOutage => *self.store_down_until.lock() = Instant::now() + duration,
            FaultKind::Cut => return self.on_network(Network::cut),
            FaultKind::Partition => self.on_network(|network| network.set_stalled(true)),
            FaultKind::SlowNetwork => self.on_network(|network| network.set_latency(SLOW_LATENCY)),
            FaultKind::Freeze => self.on_network(|network| {
                network.set_refusing(true);
                network.cut();
            }),
            FaultKind::ErrorBefore | FaultKind::ErrorAfter | FaultKind::SlowCall | FaultKind::Pause => {}
        }
        sleep(duration).await;
        self.on_network(|network| match kind {
            FaultKind::Partition => network.set_stalled(false),
            FaultKind::SlowNetwork => network.set_latency(plan.latency),
            FaultKind::Freeze => network.set_refusing(false),
            _ => {}
        });
    }
}

/// The path from one process to its store.
pub(super) struct StoreFaults {
    pub(super) process: Arc<Process>,
    pub(super) schedule: Arc<Schedule>,
}

impl StoreFaults {
    /// Every call takes time in both directions, so that other tasks and crashes can come between two calls.
    async fn travel(&self) {
        sleep(Duration::from_millis(between(0, 2).into())).await;
        self.process.hang_if_crashed().await;
    }
}

#[async_trait]
impl Interceptor for StoreFaults {
    async fn before(&self, call: Call) -> Result<Reply, Error> {
        self.travel().await;
        if Instant::now() < *self.process.store_down_until.lock() {
            return Err(Error::Unavailable("injected outage".to_owned()));
        }
        let Some(fault) = self.schedule.trigger(&self.process, call) else { return Ok(Reply::Deliver) };
        match fault.kind {
            FaultKind::ErrorBefore => return Err(Error::Unavailable("injected error".to_owned())),
            FaultKind::ErrorAfter => return Ok(Reply::Lose),
            FaultKind::SlowCall | FaultKind::Freeze => sleep(fault.duration).await,
            _ => {}
        }
        Ok(Reply::Deliver)
    }

    async fn after(&self) {
        self.travel().await;
    }
}
