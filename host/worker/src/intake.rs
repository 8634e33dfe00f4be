//! Whether an endpoint takes messages: what operators have said, and its circuit.
//!
//! Start reading at [`Intake::until_admitted`]. A loop asks for a [`Pass`] before it takes anything and looks at it again before each further message of
//! a session ([`Intake::admits`]), and releases prefetched messages that may not run.
//! What runs when an endpoint is paused or its circuit opens ends and settles; its session is given back; the order of a session is its queue's.
//! Operators' actions and what is parked wait in the queue like everything else, and go on where they were.
//!
//! A pause is kept in the endpoint's store, beside the state of its handlers under a name that no endpoint can have, so it outlives the host; nothing is
//! taken before the store has said whether there is one. Every host polls it. A circuit is each host's own
//! and as old as its process: a new one finds out soon enough.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sprag_core::{
    circuit::{self, Admission, Change, Circuit, State, Verdict},
    effect::StoreWrite,
    ids::EndpointName,
    run::{End, StateWrite, UnitOfWork},
    time::Timestamp,
};
use sprag_store::{Error, Store};
use tokio::{
    sync::{Notify, watch},
    time::Instant,
};
use tracing::{error, info, warn};

use crate::signal::{Counters, Signal, SignalKind, Signals};

/// Under this name pauses are kept. Configuration refuses control characters in the name of an endpoint.
const SHELF: &str = "\u{1}sprag";

/// Who paused an endpoint, when and why.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Paused {
    pub by: String,
    pub reason: String,
    pub at: Timestamp,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum Pause {
    /// The store has not said yet.
    Unknown,
    No,
    Yes(Paused),
}

/// How an endpoint's intake is, to be shown.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Shown {
    Open,
    Unknown,
    Paused(Paused),
    /// The circuit is not closed.
    Circuit {
        state: State,
        reason: String,
        /// Until a message is tried; zero when one may be.
        wait: Duration,
    },
}

/// Leave to take messages.
pub(crate) struct Pass {
    epoch: u64,
    probe: Option<Probe>,
}

struct Probe {
    intake: Arc<Intake>,
    number: u64,
    /// A message has run with it.
    spent: AtomicBool,
}

impl Drop for Probe {
    fn drop(&mut self) {
        let mut inner = self.intake.inner.lock();
        if inner.probe == self.number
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

    /// A message runs with it; a probe's pass is good for one.
    pub(crate) fn begins_run(&self) {
        if let Some(probe) = &self.probe {
            probe.spent.store(true, Ordering::SeqCst);
        }
    }
}

struct Inner {
    pause: Pause,
    circuit: Option<Circuit>,
    /// Why the circuit is as it is.
    reason: String,
    /// Rises with every change that makes passes given before void.
    epoch: u64,
    /// The newest probe.
    probe: u64,
    tells: Option<Tells>,
}

/// Whom changes of the circuit are told to.
struct Tells {
    endpoint: EndpointName,
    signals: Signals,
    counters: Arc<Counters>,
}

/// One endpoint's intake; its loops and its operators share it.
pub struct Intake {
    inner: Mutex<Inner>,
    wake: watch::Sender<()>,
    origin: Instant,
    /// Held while the stored pause and the one here are made equal, so that two operators, or an operator and a look, leave them equal.
    changing: tokio::sync::Mutex<()>,
    pub(crate) remote_change: Notify,
    is_follower: AtomicBool,
}

impl Intake {
    /// None: it has no circuit.
    pub fn new(circuit: Option<circuit::Settings>) -> Arc<Self> {
        let inner = Inner {
            pause: Pause::Unknown,
            circuit: circuit.map(Circuit::new),
            reason: String::new(),
            epoch: 0,
            probe: 0,
            tells: None,
        };
        Arc::new(Self {
            inner: Mutex::new(inner),
            wake: watch::Sender::new(()),
            origin: Instant::now(),
            changing: tokio::sync::Mutex::default(),
            remote_change: Notify::new(),
            is_follower: AtomicBool::new(false),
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

    pub(crate) fn close_circuit(&self, why: &str) {
        let mut inner = self.inner.lock();
        let change = inner.circuit.as_mut().and_then(|circuit| circuit.close(why));
        self.changed(&mut inner, change);
    }

    /// A worker starts: the circuit is closed, and whether there is a pause is not known yet.
    pub(crate) fn begin(&self, endpoint: EndpointName, signals: Signals, counters: Arc<Counters>) {
        let mut inner = self.inner.lock();
        inner.pause = Pause::Unknown;
        inner.circuit = inner.circuit.take().map(|circuit| Circuit::new(circuit.settings().clone()));
        inner.epoch += 1;
        inner.tells = Some(Tells { endpoint, signals, counters });
    }

    fn now(&self) -> Duration {
        self.origin.elapsed()
    }

    /// Waits until messages may be taken. None when the host stops meanwhile.
    pub(crate) async fn until_admitted(self: &Arc<Self>, mut stop: watch::Receiver<bool>) -> Option<Pass> {
        loop {
            if *stop.borrow() {
                return None;
            }
            // Before the look, so that no change is missed (1.13).
            let mut woken = self.wake.subscribe();
            let wait = match self.admit() {
                Ok(pass) => return Some(pass),
                Err(wait) => wait,
            };
            let due = async {
                match wait {
                    Some(wait) => tokio::time::sleep(wait).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                () = due => {}
                // It lives as long as this does.
                _ = woken.changed() => {}
                _ = stop.wait_for(|stop| *stop) => return None,
            }
        }
    }

    fn admit(self: &Arc<Self>) -> Result<Pass, Option<Duration>> {
        let mut locked = self.inner.lock();
        let inner = &mut *locked;
        if inner.pause != Pause::No {
            return Err(None);
        }
        let Some(circuit) = &mut inner.circuit else { return Ok(Pass { epoch: inner.epoch, probe: None }) };
        let (admission, change) = circuit.admit(self.now());
        self.changed(inner, change);
        match admission {
            Admission::Free => Ok(Pass { epoch: inner.epoch, probe: None }),
            Admission::Probe => {
                inner.probe += 1;
                let probe = Probe { intake: Arc::clone(self), number: inner.probe, spent: AtomicBool::new(false) };
                Ok(Pass { epoch: inner.epoch, probe: Some(probe) })
            }
            Admission::Wait(wait) => Err(Some(wait)),
            Admission::ProbeIsOut => Err(None),
        }
    }

    /// Whether one more message may be taken with a pass.
    pub(crate) fn admits(&self, pass: &Pass) -> bool {
        let inner = self.inner.lock();
        inner.pause == Pause::No
            && match inner.circuit.as_ref().map_or(State::Closed, Circuit::state) {
                State::Closed => true,
                State::Open => false,
                State::HalfOpen => pass
                    .probe
                    .as_ref()
                    .is_some_and(|probe| probe.number == inner.probe && !probe.spent.load(Ordering::SeqCst)),
            }
    }

    /// Ends when something has changed since the pass was given: who waits for messages with it asks again.
    pub(crate) async fn left(&self, pass: &Pass) {
        loop {
            let mut woken = self.wake.subscribe();
            if self.inner.lock().epoch != pass.epoch {
                return;
            }
            // It lives as long as this does.
            let _ = woken.changed().await;
        }
    }

    /// What the end of a run says.
    pub(crate) fn verdict(&self, end: &End) -> Verdict {
        let inner = self.inner.lock();
        inner.circuit.as_ref().map_or(Verdict::Nothing, |circuit| circuit::verdict(circuit.settings(), end))
    }

    /// Notes what a run said, once it is committed or put back.
    pub(crate) fn record(&self, pass: &Pass, verdict: Verdict) {
        let mut inner = self.inner.lock();
        let is_probe = pass.probe.as_ref().is_some_and(|probe| probe.number == inner.probe);
        let now = self.now();
        let change = inner.circuit.as_mut().and_then(|circuit| circuit.record(now, verdict, is_probe));
        self.changed(&mut inner, change);
    }

    fn changed(&self, inner: &mut Inner, change: Option<Change>) {
        let Some(Change { from, to, reason }) = change else { return };
        inner.epoch += 1;
        inner.reason.clone_from(&reason);
        if let Some(Tells { endpoint, signals, counters }) = &inner.tells {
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

    fn set_pause(&self, endpoint: &EndpointName, pause: Pause) {
        let mut inner = self.inner.lock();
        if inner.pause == pause {
            return;
        }
        match (&inner.pause, &pause) {
            (_, Pause::Yes(paused)) => {
                warn!(%endpoint, by = paused.by, reason = paused.reason, "endpoint paused")
            }
            (Pause::Yes(_), _) => info!(%endpoint, "endpoint resumed"),
            _ => {}
        }
        inner.pause = pause;
        inner.epoch += 1;
        self.wake.send_replace(());
    }

    /// Pauses the endpoint, or changes who paused it and why. It holds from when the store has it.
    pub async fn pause(&self, store: &dyn Store, endpoint: &EndpointName, paused: Paused) -> Result<(), Error> {
        let _one_at_a_time = self.changing.lock().await;
        write(store, endpoint, Some(&paused)).await?;
        self.set_pause(endpoint, Pause::Yes(paused));
        Ok(())
    }

    /// Ends a pause and closes the circuit.
    pub async fn resume(&self, store: &dyn Store, endpoint: &EndpointName, why: &str) -> Result<(), Error> {
        let _one_at_a_time = self.changing.lock().await;
        write(store, endpoint, None).await?;
        self.close_circuit(why);
        self.set_pause(endpoint, Pause::No);
        Ok(())
    }

    pub(crate) async fn look(&self, store: &dyn Store, endpoint: &EndpointName) -> Result<(), Error> {
        let _one_at_a_time = self.changing.lock().await;
        let paused = read(store, endpoint).await?;
        self.set_pause(endpoint, paused.map_or(Pause::No, Pause::Yes));
        Ok(())
    }

    pub fn shown(&self) -> Shown {
        let inner = self.inner.lock();
        match (&inner.pause, &inner.circuit) {
            (Pause::Yes(paused), _) => Shown::Paused(paused.clone()),
            (Pause::Unknown, _) => Shown::Unknown,
            (Pause::No, Some(circuit)) if circuit.state() != State::Closed => {
                let (state, reason) = (circuit.state(), inner.reason.clone());
                Shown::Circuit { state, reason, wait: circuit.wait(self.now()) }
            }
            (Pause::No, _) => Shown::Open,
        }
    }
}

fn key(endpoint: &EndpointName) -> String {
    format!("paused/{endpoint}")
}

async fn write(store: &dyn Store, endpoint: &EndpointName, paused: Option<&Paused>) -> Result<(), Error> {
    let json = |paused| serde_json::to_vec(paused).map_err(|error| Error::Invalid(error.to_string()));
    let value = paused.map(json).transpose()?.map(Into::into);
    let unit =
        UnitOfWork { writes: vec![StateWrite { key: key(endpoint), value, ttl: None }], ..UnitOfWork::default() };
    store.write(&SHELF.into(), StoreWrite { unit, ..StoreWrite::default() }).await?;
    Ok(())
}

async fn read(store: &dyn Store, endpoint: &EndpointName) -> Result<Option<Paused>, Error> {
    let Some(found) = store.state_get(&SHELF.into(), &key(endpoint)).await? else { return Ok(None) };
    Ok(Some(serde_json::from_slice(&found.value).unwrap_or_else(|error| {
        // Somebody paused it: that much is known, and an operator can resume it.
        error!(%endpoint, %error, "cannot decode the endpoint's pause state");
        Paused { by: String::new(), reason: "paused by another version of the host".to_owned(), at: Timestamp(0) }
    })))
}
