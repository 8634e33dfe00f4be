//! What the tasks of one endpoint share.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicI64, AtomicU32, AtomicUsize, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use sprag_clock::Backoff;
use sprag_core::{
    action::{Action, ActionKind},
    ids::SessionId,
    ids::{EndpointName, EventId, MessageId},
    machine::{Arrival, Rules},
    time::Timestamp,
};
use sprag_engine::{CommitError, commit_error};
use sprag_runtime::StateReader;
use tokio::{
    sync::{Notify, Semaphore},
    time::Instant,
};
use tracing::error;

use crate::{
    admission::{capacity::Capacity, pacer::Pacer},
    config::EndpointConfig,
    contention::KeyLocks,
    deferral::parking_hints::ParkingHints,
    flight::FlightRecorder,
    handlers::Handlers,
    inbox::{identify::Reservations, originals::Originals},
    log_limit::LogLimit,
    nimbus::replies::AnsweredTypes,
    progress::Subject,
    renew::Renewals,
    rollout::Rollout,
    running::Running,
    signal::{Counters, Signals},
    stop::{Stop, Wait},
    store_faults::StoreFaults,
    suspects::Isolation,
    trace::TracedEndpoint,
    workflows::WorkflowServices,
};

const STORE_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(5));
/// No message waits for an older skip: its control message may be lost.
pub(crate) const SKIP_WAIT: Duration = Duration::from_secs(60);
/// At most one line per endpoint and this time about the same outage (case A52).
const LOG_EVERY: Duration = Duration::from_secs(1);

/// An error of the store or the transport, for callers that only log it and try again.
pub(crate) type Fault = Box<dyn std::error::Error + Send + Sync>;

/// An endpoint with all that its loops share.
pub(crate) struct Endpoint {
    pub(crate) config: EndpointConfig,
    pub(crate) host: sprag_store::membership::HostId,
    pub(crate) rules: Rules,
    pub(crate) lock_duration: Duration,
    pub(crate) handlers: Arc<dyn Handlers>,
    pub(crate) workflows: Arc<WorkflowServices>,
    pub(crate) recorder: Arc<FlightRecorder>,
    pub(crate) renewals: Arc<Renewals>,
    pub(crate) state: Arc<dyn StateReader>,
    pub(crate) key_locks: Arc<KeyLocks>,
    pub(crate) signals: Signals,
    pub(crate) counters: Arc<Counters>,
    pub(crate) gate: Gate,
    pub(crate) store_faults: StoreFaults,
    pub(crate) rollout: Arc<Rollout>,
    pub(crate) isolation: Arc<Isolation>,
    pub(crate) pacer: Arc<Pacer>,
    pub(crate) reservations: Arc<Reservations>,
    pub(crate) parking_hints: ParkingHints,
    pub(crate) answered_types: AnsweredTypes,
    pub(crate) originals: Originals,
    pub(crate) workflow_warnings: LogLimit,
    pub(crate) commit_warnings: LogLimit,
    pub(crate) capacity: Capacity,
    /// The room of a service's workers has changed. Only the endpoint's dispatcher waits for it.
    pub(crate) worker_change: Notify,
    /// All slots are in use, so other sessions may be waiting.
    pub(crate) is_saturated: AtomicBool,
    pub(crate) running: Running,
    /// How many messages the next fetch asks for. It adapts to their size, their run time and conflicts.
    pub(crate) fetch_limit: AtomicUsize,
    pub(crate) budget: crate::admission::budget::Budget,
    /// Keeps claims within the capacity although they can give up their slots: messages without sessions, to let the
    /// next be received ahead, and any claim that waits for a limit.
    pub(crate) turns: Semaphore,
    /// In milliseconds.
    pub(crate) last_dispatch: AtomicI64,
    pub(crate) traced: TracedEndpoint,
    pub(crate) stop: Stop,
}

impl Endpoint {
    /// The time on the clock that decides when this endpoint's scheduled messages are due.
    pub(crate) fn now(&self) -> Timestamp {
        self.config.transport.clock_skew().apply(sprag_clock::now())
    }

    /// Like [`Self::now`], but never earlier than the last result, although the clock's skew is only an estimate.
    pub(crate) fn dispatch_time(&self) -> Timestamp {
        let now = self.now();
        now.max(Timestamp(self.last_dispatch.fetch_max(now.0, Ordering::Relaxed)))
    }

    /// Whether the control message of an operator's skip is queued in the session.
    pub(crate) async fn has_queued_skip(&self, session: Option<&SessionId>) -> Result<bool, CommitError> {
        let Some(session) = session else { return Ok(false) };
        let is_waiting = |action: &Action| {
            matches!(action.kind, ActionKind::Skip | ActionKind::SkipSession)
                && action.endpoint == self.config.name
                && action.session.as_ref() == Some(session)
                && self.now().since(action.at) < SKIP_WAIT
        };
        let open = self.config.store.open_actions(&self.config.name, session).await.map_err(commit_error)?;
        Ok(open.iter().any(is_waiting))
    }

    pub(crate) fn subject(&self, arrival: &Arrival) -> Subject {
        Subject::new(arrival.session.as_ref().filter(|_| self.rules.sessions), arrival.sequence)
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.stop.is_set()
    }

    /// Waits so long; false when the host stops meanwhile.
    pub(crate) async fn pause(&self, time: Duration) -> bool {
        self.stop.pause(time).await == Wait::Passed && !self.is_stopping()
    }

    /// Makes the query that precedes every run.
    pub(crate) async fn check_store(&self) -> Result<(), sprag_store::Error> {
        // With an id, so that an inbox in another store is asked, too.
        let id = MessageId::from("probe");
        let probe = sprag_store::Question {
            endpoint: &self.config.name,
            message_id: Some(&id),
            source_id: None,
            event_id: &EventId::from("probe"),
            inbox: self.rules.inbox,
            outcome: true,
        };
        self.config.store.check(probe).await.map(drop)
    }

    /// Logs a failed commit that no handler's run is waiting for, and blames the store only if it has failed.
    pub(crate) fn report_uncommitted(&self, error: &CommitError) {
        let endpoint = &self.config.name;
        if matches!(error, CommitError::Unavailable(_)) {
            self.gate.log(endpoint, error);
        } else if let Some(suppressed) = self.commit_warnings.admit() {
            tracing::warn!(%endpoint, %error, suppressed, "cannot finish a commit on the broker; retrying");
        }
    }

    /// Reports a failure of the store and waits before the next try. False when the host stops meanwhile.
    pub(crate) async fn wait_for_store(&self, error: &sprag_store::Error) -> bool {
        Counters::add(&self.counters.store_errors);
        self.counters.progress.record_error(error);
        self.gate.closed.store(true, Ordering::Relaxed);
        self.gate.closing.notify_one();
        self.gate.log(&self.config.name, error);
        self.pause(STORE_BACKOFF.delay(self.gate.failures.fetch_add(1, Ordering::Relaxed))).await
    }
}

/// Whether the endpoint's store can be reached. While it cannot, nothing new is taken and what is in hand waits (P22).
#[derive(Default)]
pub(crate) struct Gate {
    closed: AtomicBool,
    pub(crate) closing: Notify,
    failures: AtomicU32,
    last_line: Mutex<Option<Instant>>,
}

impl Gate {
    pub(crate) fn works(&self) {
        if self.closed.load(Ordering::Relaxed) {
            self.closed.store(false, Ordering::Relaxed);
            self.failures.store(0, Ordering::Relaxed);
        }
    }

    pub(crate) fn log(&self, endpoint: &EndpointName, error: &(dyn std::fmt::Display + Sync)) {
        let mut last = self.last_line.lock();
        if last.is_none_or(|line| line.elapsed() >= LOG_EVERY) {
            *last = Some(Instant::now());
            error!(%endpoint, %error, "store unavailable; message processing is paused until it recovers");
        }
    }

    /// While others in hand are finding out, nothing new is taken; without any, one try a second finds out.
    pub(crate) async fn until_open(&self, endpoint: &Endpoint) -> bool {
        while self.closed.load(Ordering::Relaxed) {
            if !endpoint.pause(Duration::from_secs(1)).await {
                return false;
            }
            match endpoint.check_store().await {
                Ok(()) => self.works(),
                Err(error) => {
                    endpoint.counters.progress.record_error(&error);
                    self.log(&endpoint.config.name, &error);
                }
            }
        }
        true
    }
}
