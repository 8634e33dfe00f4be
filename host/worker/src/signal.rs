//! What the worker tells: lifecycle signals for logs, live events and hooks, counters, and each signal once to who must see them all.
//!
//! Start reading at [`Lifecycle`], the signals that have names outside, and at [`Signals`], which tells them. A signal is made only when somebody
//! listens, and `received`, of which there is one for every delivery, only when somebody asked for it ([`Signals::attention`]).

use std::{
    collections::BTreeMap,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;

use sprag_core::{
    circuit::State,
    ids::{Digest, EndpointName, EventId, EventType, HandlerName, SessionId},
    machine::Arrival,
    message::property,
    outcome::{Failure, Outcome},
    reason::ReasonKind,
    session_state::BlockKind,
    time::Timestamp,
    workflow::{FAILING_TRIES, kind::STEP_FAILING},
};
use tokio::sync::broadcast;

use crate::trace::Tracer;

/// The signals of spec 6, which have the same names in live events, webhooks and queues.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Lifecycle {
    Received,
    Completed,
    Failed,
    DeadLettered,
    SessionBlocked,
    DuplicateDetected,
    CircuitChanged,
    HandlerReloaded,
}

impl Lifecycle {
    pub const ALL: [Self; 8] = [
        Self::Received,
        Self::Completed,
        Self::Failed,
        Self::DeadLettered,
        Self::SessionBlocked,
        Self::DuplicateDetected,
        Self::CircuitChanged,
        Self::HandlerReloaded,
    ];

    pub const fn name(self) -> &'static str {
        match self {
            Self::Received => "received",
            Self::Completed => "completed",
            Self::Failed => "failed",
            Self::DeadLettered => "dead_lettered",
            Self::SessionBlocked => "session_blocked",
            Self::DuplicateDetected => "duplicate_detected",
            Self::CircuitChanged => "circuit_changed",
            Self::HandlerReloaded => "handler_reloaded",
        }
    }

    pub fn from_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|signal| signal.name() == name)
    }
}

/// Something happened to a message, to an endpoint or to a handler. Payloads never travel here.
#[derive(Debug, Clone)]
pub struct Signal {
    pub kind: SignalKind,
    /// Empty for what is about no endpoint ([`SignalKind::HandlerReloaded`]).
    pub endpoint: EndpointName,
    pub session: Option<SessionId>,
    /// Empty, as is its type, for what is not about an event ([`SignalKind::CircuitChanged`]).
    pub event_id: EventId,
    pub event_type: EventType,
    pub handler: Option<HandlerName>,
    pub attempt: u32,
    /// How long the run took, when there was one.
    pub took: Option<Duration>,
    /// It is about a message that was sent because of a signal ([`property::SIGNAL`]): no further message may be.
    pub is_echo: bool,
}

impl Signal {
    /// About no message.
    pub fn aside(kind: SignalKind) -> Self {
        Self {
            kind,
            endpoint: "".into(),
            session: None,
            event_id: "".into(),
            event_type: "".into(),
            handler: None,
            attempt: 0,
            took: None,
            is_echo: false,
        }
    }

    /// About what has come.
    pub fn about(kind: SignalKind, endpoint: &EndpointName, arrival: &Arrival) -> Self {
        Self {
            kind,
            endpoint: endpoint.clone(),
            session: arrival.session.clone(),
            event_id: arrival.event_id.clone(),
            event_type: arrival.event_type.clone(),
            handler: None,
            attempt: 0,
            took: None,
            is_echo: arrival.message.property(property::SIGNAL).is_some(),
        }
    }

    /// None for what only those who watch are told: other outcomes, and what was put back.
    pub fn lifecycle(&self) -> Option<Lifecycle> {
        Some(match &self.kind {
            SignalKind::Received => Lifecycle::Received,
            SignalKind::Outcome { outcome: Outcome::Completed, .. } => Lifecycle::Completed,
            // A step may fail every 30 s for days. Hooks learn of it once.
            SignalKind::Outcome { error: Some(error), .. }
                if error.kind == STEP_FAILING && self.attempt > FAILING_TRIES =>
            {
                return None;
            }
            SignalKind::Outcome { outcome: Outcome::Failed, .. } => Lifecycle::Failed,
            SignalKind::Outcome { outcome: Outcome::DeadLettered, .. } => Lifecycle::DeadLettered,
            SignalKind::SessionBlocked { .. } => Lifecycle::SessionBlocked,
            SignalKind::DuplicateDetected => Lifecycle::DuplicateDetected,
            SignalKind::CircuitChanged { .. } => Lifecycle::CircuitChanged,
            SignalKind::HandlerReloaded { .. } => Lifecycle::HandlerReloaded,
            SignalKind::Outcome { .. } | SignalKind::PutBack { .. } => return None,
        })
    }
}

#[derive(Debug, Clone)]
pub enum SignalKind {
    /// A delivery has come from the transport. Told only to those who pay attention.
    Received,
    /// The event's outcome is now this.
    Outcome {
        outcome: Outcome,
        reason: Option<String>,
        reason_kind: Option<ReasonKind>,
        error: Option<Failure>,
        retry_in: Option<Duration>,
    },
    /// Its session waits for the event from now on.
    SessionBlocked {
        by: BlockKind,
        error: Option<Failure>,
        retry_in: Option<Duration>,
    },
    DuplicateDetected,
    /// Given back undecided; comes again after the pause.
    PutBack {
        text: String,
        pause: Duration,
    },
    /// The endpoint's circuit is now `to`.
    CircuitChanged {
        from: State,
        to: State,
        reason: String,
    },
    /// Another version of the handler serves from now on; or one serves that came while the host ran.
    HandlerReloaded {
        digest: Digest,
        before: Option<Digest>,
    },
}

/// Counts of one endpoint since the start of the process.
#[derive(Debug, Default)]
pub struct Counters {
    pub received: AtomicU64,
    pub runs: AtomicU64,
    pub completed: AtomicU64,
    pub failed: AtomicU64,
    pub parked: AtomicU64,
    /// How often a session began to wait for an event.
    pub blocked: AtomicU64,
    pub duplicates: AtomicU64,
    /// Of the duplicates, those that were found only by the commit: the event had been decided while its run went on.
    pub duplicates_at_commit: AtomicU64,
    /// Deliveries whose id the inbox could not use.
    pub bypasses: AtomicU64,
    pub transient: AtomicU64,
    pub state_conflicts: AtomicU64,
    pub lock_lost: AtomicU64,
    pub lock_renewed: AtomicU64,
    /// Deliveries put back because somebody else is at the same event (mode `lease`).
    pub in_progress: AtomicU64,
    /// Commits that were refused because somebody else had taken over the lease.
    pub lease_lost: AtomicU64,
    pub store_errors: AtomicU64,
    pub purged: AtomicU64,
    pub purge_errors: AtomicU64,
    /// When a purge last left no expired row of the inbox, in milliseconds since 1970; the worker's start before the first; 0 without an inbox.
    pub purged_at: AtomicI64,
    /// When the oldest waiting message arrived, if it has delayed the purge by more than the retention; otherwise 0.
    pub purge_held_since: AtomicI64,
    /// About how many ids the inbox has recorded, by the last look; below 0 before the first.
    pub inbox_size: AtomicI64,
    /// Messages that have left for their queues, with a commit or by the relay.
    pub sent: AtomicU64,
    pub outbox_sent: AtomicU64,
    pub outbox_failed: AtomicU64,
    /// What is in the outbox, by the last look; below 0 before the first.
    pub outbox_waiting: AtomicI64,
    /// Of that, what waits for an operator.
    pub outbox_poison: AtomicI64,
    pub circuit_opened: AtomicU64,
    pub circuit_half_opened: AtomicU64,
    /// By probes that ended well, or by an operator.
    pub circuit_closed: AtomicU64,
    pub queries_completed: AtomicU64,
    pub queries_failed: AtomicU64,
    /// Queries that found no free slot.
    pub queries_rejected: AtomicU64,
    /// Queries that wait for a change now.
    pub queries_waiting: AtomicU64,
    pub progress: crate::progress::Progress,
    pub load: Arc<crate::admission::capacity::Load>,
    /// The age of the endpoint's longest stall, or 0.
    pub stalled_seconds: AtomicU64,
    /// Milliseconds by which the clock of the endpoint's transport was last seen to be ahead of this machine's.
    pub clock_skew: AtomicI64,
}

impl Counters {
    pub fn add(counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::Relaxed);
    }
}

/// The counters of every endpoint of a worker.
#[derive(Debug, Default)]
pub struct CountersByEndpoint(Mutex<BTreeMap<EndpointName, Arc<Counters>>>);

impl CountersByEndpoint {
    /// Those of one endpoint; made when it is asked for the first time.
    pub fn of(&self, endpoint: &EndpointName) -> Arc<Counters> {
        let mut all = self.0.lock();
        if let Some(counters) = all.get(endpoint) {
            return Arc::clone(counters);
        }
        Arc::clone(all.entry(endpoint.clone()).or_default())
    }

    pub fn all(&self) -> Vec<(EndpointName, Arc<Counters>)> {
        self.0.lock().iter().map(|(name, counters)| (name.clone(), Arc::clone(counters))).collect()
    }

    /// One count over all endpoints.
    pub fn sum(&self, counter: impl Fn(&Counters) -> &AtomicU64) -> u64 {
        self.0.lock().values().map(|counters| counter(counters).load(Ordering::SeqCst)).sum()
    }
}

/// Who must see every signal, unlike those that listen and may fall behind. Called within the loop of the message: it must be quick and wait for
/// nothing.
pub trait Observer: Send + Sync + 'static {
    /// `enqueued_at`: since when the message waits, as its transport says; known for outcomes and duplicates.
    fn signal(&self, signal: &Signal, enqueued_at: Option<Timestamp>);

    /// Something was asked of the endpoint's transport, under the messaging conventions' name for it. `failure`: one of a few names.
    fn operation(
        &self,
        _endpoint: &EndpointName,
        _name: &'static str,
        _took: Duration,
        _failure: Option<&'static str>,
    ) {
    }
}

/// Observers, each behind the one before: they only ever come, so that looking at them takes no lock.
#[derive(Default)]
struct Observers(OnceLock<Box<(Arc<dyn Observer>, Observers)>>);

impl Observers {
    fn add(&self, observer: Arc<dyn Observer>) {
        let mut place = self;
        let mut new = Box::new((observer, Self::default()));
        while let Err(back) = place.0.set(new) {
            new = back;
            place = &place.0.get().expect("it is taken").1;
        }
    }

    fn iter(&self) -> impl Iterator<Item = &dyn Observer> {
        std::iter::successors(self.0.get(), |one| one.1.0.get()).map(|one| &*one.0)
    }
}

/// Sends signals to whoever listens; costs nothing when nobody does.
#[derive(Clone)]
pub struct Signals {
    listeners: broadcast::Sender<Signal>,
    observers: Arc<Observers>,
    tracer: Arc<OnceLock<Arc<dyn Tracer>>>,
    /// How many want to be told of every delivery.
    attentive: Arc<AtomicUsize>,
}

/// While it lives, everybody who listens is told of every delivery, too.
pub struct Attention(Arc<AtomicUsize>);

impl Drop for Attention {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Default for Signals {
    fn default() -> Self {
        Self {
            listeners: broadcast::channel(4_096).0,
            observers: Arc::default(),
            tracer: Arc::default(),
            attentive: Arc::default(),
        }
    }
}

impl Signals {
    /// A listener that falls more than 4,096 signals behind is told how many it missed.
    pub fn subscribe(&self) -> broadcast::Receiver<Signal> {
        self.listeners.subscribe()
    }

    /// For as long as the process lives.
    pub fn observe(&self, observer: Arc<dyn Observer>) {
        self.observers.add(observer);
    }

    /// Asks for [`SignalKind::Received`]. Others who listen get them too, and pass over them.
    pub fn attention(&self) -> Attention {
        self.attentive.fetch_add(1, Ordering::Relaxed);
        Attention(Arc::clone(&self.attentive))
    }

    /// The command loads handlers, so it tells of them.
    pub fn handler_reloaded(&self, handler: &HandlerName, digest: Digest, before: Option<Digest>) {
        self.send(|| Signal {
            handler: Some(handler.clone()),
            ..Signal::aside(SignalKind::HandlerReloaded { digest, before })
        });
    }

    /// Who makes spans, from now on. There is one at most; who comes second is not taken.
    pub fn trace(&self, tracer: Arc<dyn Tracer>) {
        let _ = self.tracer.set(tracer);
    }

    pub fn tracer(&self) -> Option<&dyn Tracer> {
        self.tracer.get().map(Arc::as_ref)
    }

    pub(crate) fn anyone(&self) -> bool {
        self.listeners.receiver_count() > 0 || self.observers.0.get().is_some()
    }

    pub fn operated(&self, endpoint: &EndpointName, name: &'static str, took: Duration, failure: Option<&'static str>) {
        self.observers.iter().for_each(|observer| observer.operation(endpoint, name, took, failure));
    }

    pub(crate) fn received(&self, endpoint: &EndpointName, arrival: &Arrival) {
        if self.attentive.load(Ordering::Relaxed) > 0 {
            self.tell(Signal::about(SignalKind::Received, endpoint, arrival), Some(arrival.enqueued_at));
        }
    }

    pub fn send(&self, make: impl FnOnce() -> Signal) {
        if self.anyone() {
            self.tell(make(), None);
        }
    }

    pub(crate) fn tell(&self, signal: Signal, enqueued_at: Option<Timestamp>) {
        for observer in self.observers.iter() {
            observer.signal(&signal, enqueued_at);
        }
        if self.listeners.receiver_count() > 0 {
            // An error only says that the last listener has just gone.
            let _ = self.listeners.send(signal);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Counting(AtomicUsize);

    impl Observer for Counting {
        fn signal(&self, _: &Signal, _: Option<Timestamp>) {
            self.0.fetch_add(1, Ordering::Relaxed);
        }
    }

    #[test]
    fn names_come_back() {
        for signal in Lifecycle::ALL {
            assert_eq!(Lifecycle::from_name(signal.name()), Some(signal));
        }
        assert_eq!(Lifecycle::from_name("deferred"), None);
    }

    /// Nothing is made for nobody; every observer sees every signal.
    #[test]
    fn who_observes_is_told() {
        let signals = Signals::default();
        signals.send(|| unreachable!("nobody listens"));
        let observers: [_; 3] = std::array::from_fn(|_| Arc::new(Counting(AtomicUsize::new(0))));
        for (told, observer) in observers.iter().enumerate() {
            signals.observe(Arc::clone(observer) as _);
            signals.handler_reloaded(&"payment".into(), Digest([1; 32]), None);
            assert_eq!(observers[0].0.load(Ordering::Relaxed), told + 1);
            assert_eq!(observer.0.load(Ordering::Relaxed), 1);
        }
    }

    #[test]
    fn attention_ends_with_who_pays_it() {
        let signals = Signals::default();
        let (first, second) = (signals.attention(), signals.attention());
        drop(first);
        assert_eq!(signals.attentive.load(Ordering::Relaxed), 1);
        drop(second);
        assert_eq!(signals.attentive.load(Ordering::Relaxed), 0);
    }
}
