//! Admission control for one endpoint: an operator's pause, a disabled source, a hold, a service without workers and
//! the circuit breaker.
//!
//! A loop gets a [`Pass`] from [`Intake::until_admitted`] before it receives, and checks [`Intake::admits`] before each
//! further message of a session. When admission ends, running messages finish and settle, and the loop releases its
//! prefetched messages and its session. Parked messages and operators' actions wait in the queue, so order holds.
//!
//! A pause is in the store, where every host polls it, and nothing is admitted until it has been read once. The circuit
//! belongs to one host and starts closed.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::{
    circuit::{self, Admission, Change, Circuit, State, Verdict},
    ids::EndpointName,
    machine::Arrival,
    message::{Message, MessageType},
    run::End,
};
pub use sprag_store::Paused;
use sprag_store::{Error, Store};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};
use tracing::{info, warn};

use crate::signal::{Counters, Signal, SignalKind, Signals};

/// The status of an intake, for operators.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Shown {
    Open,
    /// The pause has not been read from the store yet.
    Unknown,
    Paused(Paused),
    /// The broker has disabled the source, for this reason.
    Disabled(String),
    /// A connector holds the messages back, for this reason.
    Held(String),
    /// No worker of the endpoint's service is connected to this host.
    NoWorkers,
    /// The circuit is not closed.
    Circuit {
        state: State,
        reason: String,
        /// The time until the next probe; zero if one is due.
        wait: Duration,
    },
}

/// Permission to receive messages.
pub(crate) struct Pass {
    epoch: u64,
    probe: Option<Probe>,
}

/// Admits a single message, whose result decides whether a half-open circuit closes.
struct Probe {
    intake: Arc<Intake>,
    number: u64,
    is_used: AtomicBool,
}

impl Drop for Probe {
    fn drop(&mut self) {
        let mut inner = self.intake.inner.lock();
        if inner.newest_probe == self.number
            && let Some(circuit) = &mut inner.circuit
        {
            circuit.probe_ended();
        }
        drop(inner);
        self.intake.wake.send_replace(());
    }
}

impl Pass {
    pub(crate) fn is_probe(&self) -> bool {
        self.probe.is_some()
    }

    /// Uses up a probe's pass.
    pub(crate) fn begins_run(&self) {
        if let Some(probe) = &self.probe {
            probe.is_used.store(true, Ordering::SeqCst);
        }
    }
}

#[derive(Default)]
struct Inner {
    /// `None` until the store has been read.
    pause: Option<Option<Paused>>,
    /// Why the broker's source is disabled.
    disabled: Option<String>,
    /// The reason for each hold, by the name of the connector's source.
    holds: BTreeMap<String, String>,
    lacks_workers: bool,
    circuit: Option<Circuit>,
    /// The reason for the circuit's last change.
    reason: String,
    /// Rises with every change that invalidates earlier passes.
    epoch: u64,
    newest_probe: u64,
    /// Where changes of the circuit are reported.
    reporter: Option<(EndpointName, Signals, Arc<Counters>)>,
}

impl Inner {
    fn is_unpaused(&self) -> bool {
        matches!(self.pause, Some(None)) && self.disabled.is_none() && self.holds.is_empty() && !self.lacks_workers
    }

    fn current_probe<'a>(&self, pass: &'a Pass) -> Option<&'a Probe> {
        pass.probe.as_ref().filter(|probe| probe.number == self.newest_probe)
    }
}

/// Returns the reason if a message must be discarded instead of run.
type DiscardFilter = Box<dyn Fn(&Message) -> Option<String> + Send + Sync>;

/// Shared by an endpoint's loops and its operators.
pub struct Intake {
    inner: Mutex<Inner>,
    wake: watch::Sender<()>,
    /// The circuit measures time from here.
    origin: Instant,
    /// Held from a store call until its result is applied here, so that a slow call cannot overwrite a newer one.
    store_access: tokio::sync::Mutex<()>,
    pub(crate) remote_change: Notify,
    /// A receive or a commit has failed, possibly because the source is disabled.
    pub(crate) source_error: Notify,
    is_follower: AtomicBool,
    discard_filter: OnceLock<DiscardFilter>,
}

impl Intake {
    pub fn new(circuit: Option<circuit::Settings>) -> Arc<Self> {
        Arc::new(Self {
            inner: Mutex::new(Inner { circuit: circuit.map(Circuit::new), ..Inner::default() }),
            wake: watch::Sender::new(()),
            origin: Instant::now(),
            store_access: tokio::sync::Mutex::default(),
            remote_change: Notify::new(),
            source_error: Notify::new(),
            is_follower: AtomicBool::new(false),
            discard_filter: OnceLock::new(),
        })
    }

    /// A follower leaves recording the engine's dead letters to another host, so that each is reported once.
    pub fn set_follower(&self, is_follower: bool) {
        self.is_follower.store(is_follower, Ordering::Relaxed);
    }

    pub(crate) fn is_follower(&self) -> bool {
        self.is_follower.load(Ordering::Relaxed)
    }

    /// An operator has paused or resumed the endpoint through another host.
    pub fn notify_remote_change(&self) {
        self.remote_change.notify_one();
    }

    /// Resets the intake for a starting worker: the circuit is closed and the pause is unknown.
    pub(crate) fn begin(&self, endpoint: EndpointName, signals: Signals, counters: Arc<Counters>) {
        let mut inner = self.inner.lock();
        inner.pause = None;
        inner.circuit = inner.circuit.take().map(|circuit| Circuit::new(circuit.settings().clone()));
        inner.epoch += 1;
        inner.reporter = Some((endpoint, signals, counters));
    }

    /// Waits until messages may be received. Returns `None` if the host stops first.
    pub(crate) async fn until_admitted(self: &Arc<Self>, mut stop: watch::Receiver<bool>) -> Option<Pass> {
        // Subscribing before the first check ensures that no change is missed.
        let mut changes = self.wake.subscribe();
        while !*stop.borrow() {
            let wait = match self.admit() {
                Ok(pass) => return Some(pass),
                Err(wait) => wait,
            };
            tokio::select! {
                () = tokio::time::sleep(wait.unwrap_or_default()), if wait.is_some() => {}
                _ = changes.changed() => {}
                _ = stop.wait_for(|stop| *stop) => break,
            }
        }
        None
    }

    /// The error is the time until the next probe, or `None` if only a change can admit messages.
    fn admit(self: &Arc<Self>) -> Result<Pass, Option<Duration>> {
        let inner = &mut *self.inner.lock();
        if !inner.is_unpaused() {
            return Err(None);
        }
        let Some(circuit) = &mut inner.circuit else { return Ok(Pass { epoch: inner.epoch, probe: None }) };
        let (admission, change) = circuit.admit(self.origin.elapsed());
        self.report(inner, change);
        let probe = match admission {
            Admission::Free => None,
            Admission::Probe => {
                inner.newest_probe += 1;
                Some(Probe { intake: Arc::clone(self), number: inner.newest_probe, is_used: AtomicBool::new(false) })
            }
            Admission::Wait(wait) => return Err(Some(wait)),
            Admission::ProbeIsOut => return Err(None),
        };
        Ok(Pass { epoch: inner.epoch, probe })
    }

    /// Whether the pass admits one more message.
    pub(crate) fn admits(&self, pass: &Pass) -> bool {
        let inner = self.inner.lock();
        inner.is_unpaused()
            && match inner.circuit.as_ref().map_or(State::Closed, Circuit::state) {
                State::Closed => true,
                State::Open => false,
                State::HalfOpen => inner.current_probe(pass).is_some_and(|probe| !probe.is_used.load(Ordering::SeqCst)),
            }
    }

    /// Waits until the pass is invalid, so that a loop that is waiting for messages asks for a new one.
    pub(crate) async fn left(&self, pass: &Pass) {
        let mut changes = self.wake.subscribe();
        while self.inner.lock().epoch == pass.epoch {
            changes.changed().await.expect("the intake owns the sender");
        }
    }

    /// How a run's result counts for the circuit.
    pub(crate) fn verdict(&self, end: &End) -> Verdict {
        let inner = self.inner.lock();
        inner.circuit.as_ref().map_or(Verdict::Nothing, |circuit| circuit::verdict(circuit.settings(), end))
    }

    /// Counts a run, once its message is committed or abandoned.
    pub(crate) fn record(&self, pass: &Pass, verdict: Verdict) {
        let mut inner = self.inner.lock();
        let is_probe = inner.current_probe(pass).is_some();
        let change = inner.circuit.as_mut().and_then(|it| it.record(self.origin.elapsed(), verdict, is_probe));
        self.report(&mut inner, change);
    }

    pub(crate) fn close_circuit(&self, reason: &str) {
        let mut inner = self.inner.lock();
        let change = inner.circuit.as_mut().and_then(|circuit| circuit.close(reason));
        self.report(&mut inner, change);
    }

    /// Publishes a change of the circuit to the loops, the metrics and the signals.
    fn report(&self, inner: &mut Inner, change: Option<Change>) {
        let Some(Change { from, to, reason }) = change else { return };
        inner.epoch += 1;
        inner.reason.clone_from(&reason);
        if let Some((endpoint, signals, counters)) = &inner.reporter {
            Counters::add(match to {
                State::Open => &counters.circuit_opened,
                State::HalfOpen => &counters.circuit_half_opened,
                State::Closed => &counters.circuit_closed,
            });
            signals.send(|| Signal {
                endpoint: endpoint.clone(),
                ..Signal::aside(SignalKind::CircuitChanged { from, to, reason })
            });
        }
        self.wake.send_replace(());
    }

    fn apply_pause(&self, endpoint: &EndpointName, pause: Option<Paused>) {
        let mut inner = self.inner.lock();
        match (&inner.pause, &pause) {
            (Some(old), new) if old == new => return,
            (_, Some(paused)) => warn!(%endpoint, by = paused.by, reason = paused.reason, "endpoint paused"),
            (Some(_), None) => info!(%endpoint, "endpoint resumed"),
            (None, None) => {}
        }
        inner.pause = Some(pause);
        inner.epoch += 1;
        self.wake.send_replace(());
    }

    pub(crate) fn set_disabled(&self, endpoint: &EndpointName, reason: Option<String>) {
        let mut inner = self.inner.lock();
        match &reason {
            _ if inner.disabled == reason => return,
            Some(reason) => warn!(%endpoint, "endpoint paused: {reason}"),
            None => info!(%endpoint, "the broker no longer reports the source as disabled"),
        }
        inner.disabled = reason;
        inner.epoch += 1;
        self.wake.send_replace(());
    }

    /// Admits nothing on this host until the hold of `source` is set to `None`. An operator cannot resume it.
    pub fn set_hold(&self, endpoint: &EndpointName, source: &str, reason: Option<String>) {
        let mut inner = self.inner.lock();
        if inner.holds.get(source) == reason.as_ref() {
            return;
        }
        if let Some(reason) = reason {
            info!(%endpoint, source, "messages are on hold: {reason}");
            inner.holds.insert(source.to_owned(), reason);
        } else {
            info!(%endpoint, source, "messages are no longer on hold");
            inner.holds.remove(source);
        }
        inner.epoch += 1;
        self.wake.send_replace(());
    }

    pub(crate) fn set_lacks_workers(&self, endpoint: &EndpointName, lacks_workers: bool) {
        let mut inner = self.inner.lock();
        if std::mem::replace(&mut inner.lacks_workers, lacks_workers) == lacks_workers {
            return;
        }
        if lacks_workers {
            info!(%endpoint, "no worker of the service is connected; this host takes no messages until one is");
        }
        inner.epoch += 1;
        self.wake.send_replace(());
    }

    /// Only the first call has an effect.
    pub fn set_discard_filter(&self, filter: DiscardFilter) {
        self.discard_filter.get_or_init(|| filter);
    }

    /// The result of a message that must not run. An operator's resubmission always runs.
    pub(crate) fn discard(&self, arrival: &Arrival) -> Option<End> {
        let filter = self.discard_filter.get().filter(|_| arrival.kind != MessageType::Resubmission)?;
        filter(&arrival.message).map(|reason| End::Discard { reason })
    }

    /// Pauses the endpoint or replaces its pause, with effect once the store has it.
    pub async fn pause(&self, store: &dyn Store, endpoint: &EndpointName, paused: Paused) -> Result<(), Error> {
        let _guard = self.store_access.lock().await;
        store.set_pause(endpoint, Some(&paused)).await?;
        self.apply_pause(endpoint, Some(paused));
        Ok(())
    }

    /// Ends a pause and closes the circuit.
    pub async fn resume(&self, store: &dyn Store, endpoint: &EndpointName, reason: &str) -> Result<(), Error> {
        let _guard = self.store_access.lock().await;
        store.set_pause(endpoint, None).await?;
        self.close_circuit(reason);
        self.apply_pause(endpoint, None);
        Ok(())
    }

    /// Reads the pause from the store.
    pub(crate) async fn look(&self, store: &dyn Store, endpoint: &EndpointName) -> Result<(), Error> {
        let _guard = self.store_access.lock().await;
        self.apply_pause(endpoint, store.pause(endpoint).await?);
        Ok(())
    }

    pub fn shown(&self) -> Shown {
        let inner = self.inner.lock();
        if let (Some(None), Some(reason)) = (&inner.pause, &inner.disabled) {
            return Shown::Disabled(reason.clone());
        }
        if let (Some(None), Some(reason)) = (&inner.pause, inner.holds.values().next()) {
            return Shown::Held(reason.clone());
        }
        match (&inner.pause, &inner.circuit) {
            (None, _) => Shown::Unknown,
            (Some(Some(paused)), _) => Shown::Paused(paused.clone()),
            (Some(None), Some(circuit)) if circuit.state() != State::Closed => {
                let (state, reason) = (circuit.state(), inner.reason.clone());
                Shown::Circuit { state, reason, wait: circuit.wait(self.origin.elapsed()) }
            }
            (Some(None), _) if inner.lacks_workers => Shown::NoWorkers,
            (Some(None), _) => Shown::Open,
        }
    }
}
