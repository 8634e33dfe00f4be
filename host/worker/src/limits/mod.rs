//! Rate and concurrency limits.
//!
//! A run needs a [`Permit`] from the quota of its message's key and from that of the endpoint. A message that gets none
//! ends its attempt, so that its batch commits, and then waits without a slot. `waiters` decides where it waits, `quota`
//! keeps this host's account, and `ledger` shares that account through the store.
//!
//! The head of each key's line joins the endpoint's line, so keys take turns at the endpoint's rate.

mod erasure;
mod ledger;
mod quota;
mod report;
mod settings;
mod waiters;

use std::{
    collections::{BTreeSet, HashMap},
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

use parking_lot::Mutex;
use sprag_core::{
    excerpt::excerpt,
    format::FormatConfig,
    identity::IdentityHash,
    ids::{EndpointName, SessionId},
    machine::Arrival,
    message::Message,
    run::StateRead,
    time::Timestamp,
    workflow::control::Control,
};
use sprag_store::{
    Store,
    membership::{Membership, Topic},
    shared::SharedState,
};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::{Instant, sleep, timeout},
};
use tracing::debug;

use self::{
    erasure::Erasures,
    ledger::Ledger,
    quota::{Clock, Quota, Rules, Seat, Status, Tally},
    waiters::{Request, Waiters},
};
pub use self::{
    erasure::announce_erasure,
    quota::LimitKind,
    report::{Held, Report},
    settings::{KeyLimits, Limits, Rate},
};
use crate::progress::Subject;

/// How long a session keeps its seat from one message to the next, so that they can share a commit.
const SEAT_TURN: Duration = Duration::from_millis(250);
/// A slower rate is kept in the store even on a single host. It then survives a restart, and no key stays in memory
/// for longer than this after its last run.
const MAX_LOCAL_INTERVAL: Duration = Duration::from_secs(1);
const MAX_OVERLAP_INTERVAL: Duration = Duration::from_secs(1);
const MAX_SHOWN_KEY: usize = 256;
const LEASE_TICK: Duration = Duration::from_millis(100);
const SWEEP_TICK: Duration = Duration::from_secs(1);
const REPORT_TTL: Duration = Duration::from_secs(5);
const CLOSE_WAIT: Duration = Duration::from_secs(1);
/// The memory for deferred messages that their engine cannot take back, and the least that each counts for.
const HOLD_BYTES: usize = 64 << 20;
const MIN_HOLD_BYTES: usize = 4 << 10;

/// Enforces the limits of one endpoint on one host.
pub struct Limiter {
    limits: Limits,
    endpoint: EndpointName,
    clock: Clock,
    store: Arc<dyn Store>,
    is_shared: bool,
    ledger: Ledger,
    /// What each host holds back.
    reports: Topic<Report>,
    /// The quota of the whole endpoint.
    total: Option<Arc<Quota>>,
    keys: Mutex<HashMap<IdentityHash, Arc<Quota>>>,
    waiters: Mutex<Waiters>,
    /// The time of the latest erasure that has been applied to the waiters.
    erased_until: Mutex<Timestamp>,
    hold_memory: Semaphore,
}

/// The right to start a run. It occupies a seat until it is dropped.
pub(crate) struct Permit {
    key: Option<Arc<Quota>>,
    total: Option<Arc<Quota>>,
    seat: Option<Seat>,
    /// The rates have been charged for a run that has not happened yet.
    is_prepaid: bool,
}

impl Permit {
    /// A run that is repeated after a conflict does not wait, but later runs make up for it.
    pub(crate) fn count_run(&mut self) {
        if !std::mem::take(&mut self.is_prepaid) {
            self.key.iter().chain(&self.total).for_each(|quota| quota.charge(&mut quota.state.lock()));
        }
    }

    /// Whether its claim has no reason to keep it for the next message.
    pub(crate) fn is_spent(&self) -> bool {
        self.seat.as_ref().is_none_or(|seat| seat.age() >= SEAT_TURN)
    }
}

pub(crate) enum Placement<'a> {
    InLine(Place<'a>),
    /// The message should be offered again after this delay.
    Deferred(Duration),
}

/// A place in line, which is given up when it is dropped.
pub(crate) struct Place<'a> {
    limiter: &'a Limiter,
    key: Option<Arc<Quota>>,
    subject: Subject,
}

impl Place<'_> {
    /// Waits for the quotas, and then for `slot`. The line does not move meanwhile, or runs would pile up behind a
    /// full endpoint and start at once.
    pub(crate) async fn wait<T>(self, slot: impl Future<Output = T>) -> (Permit, T) {
        let Limiter { total, ledger, .. } = self.limiter;
        let (mut seat, mut heads) = (None, Vec::new());
        for quota in self.key.iter().chain(total) {
            heads.push((Tally::new(&quota.in_line), quota.line.lock().await));
            let taken = take_when_ready(quota, ledger).await;
            seat = seat.or(taken);
        }
        let slot = slot.await;
        self.key.iter().chain(total).for_each(|quota| quota.note_start());
        drop(heads);
        (Permit { key: self.key.clone(), total: total.clone(), seat, is_prepaid: true }, slot)
    }
}

impl Drop for Place<'_> {
    fn drop(&mut self) {
        self.limiter.waiters.lock().leave_line(&self.subject);
    }
}

/// For the head of the line.
async fn take_when_ready(quota: &Arc<Quota>, ledger: &Ledger) -> Option<Seat> {
    loop {
        let status = {
            let mut state = quota.state.lock();
            let status = quota.status(&mut state, false);
            if status == Status::Ready {
                quota.charge(&mut state);
                return quota.take_seat(&mut state);
            }
            status
        };
        match status {
            Status::Blocked(Some(until)) => tokio::select! {
                () = sleep(until.saturating_sub(quota.rules.clock.now())) => {}
                () = quota.changed.notified() => {}
            },
            Status::Blocked(None) => quota.changed.notified().await,
            Status::Unknown | Status::Ready => ledger.request(quota, false).await,
        }
    }
}

impl Limiter {
    /// `None` if there are no limits. `membership` is given if other hosts with the same store may serve the endpoint.
    pub fn new(
        endpoint: &EndpointName,
        limits: &Limits,
        store: &Arc<dyn Store>,
        membership: Option<&Membership>,
    ) -> Option<Arc<Self>> {
        let clock = Clock::Monotonic(Instant::now());
        (*limits != Limits::default()).then(|| Self::build(endpoint, limits.clone(), store, membership, clock))
    }

    /// The same rates for `sprag test`, which serves one claim at a time and advances only wall time. Every message
    /// that has to wait is deferred until its turn, and a run that a crash interrupts is not counted.
    pub fn for_scenario(&self) -> Arc<Self> {
        let mut limits = self.limits.clone();
        limits.per_key.iter_mut().for_each(|per_key| per_key.concurrency = None);
        Self::build(&self.endpoint, limits, &self.store, None, Clock::Scenario)
    }

    fn build(
        name: &EndpointName,
        limits: Limits,
        store: &Arc<dyn Store>,
        membership: Option<&Membership>,
        clock: Clock,
    ) -> Arc<Self> {
        let is_shared = membership.is_some();
        let membership = membership.cloned().unwrap_or_else(Membership::generate);
        let state = SharedState::in_namespace(Arc::clone(store), ledger::NAMESPACE);
        let mut limiter = Self {
            limits,
            endpoint: name.clone(),
            clock,
            store: Arc::clone(store),
            is_shared,
            reports: membership.topic(state.clone(), format!("held/{name}\u{1}")).with_ttl(REPORT_TTL),
            ledger: Ledger::new(name.clone(), state, membership),
            total: None,
            keys: Mutex::default(),
            waiters: Mutex::default(),
            erased_until: Mutex::default(),
            hold_memory: Semaphore::new(HOLD_BYTES),
        };
        let rules = limiter.limits.rate.map(|rate| limiter.rules(Some(rate), LimitKind::Rate, None));
        limiter.total = rules.map(|rules| Quota::new(format!("endpoint/{name}"), None, rules));
        Arc::new(limiter)
    }

    fn rules(&self, rate: Option<Rate>, rate_kind: LimitKind, concurrency: Option<u32>) -> Rules {
        let interval = rate.map(Rate::interval);
        let needs_tokens = !self.is_scenario() && interval.is_some_and(|it| self.is_shared || it > MAX_LOCAL_INTERVAL);
        let needs_lease = self.is_shared && concurrency.is_some();
        Rules { clock: self.clock, interval, rate_kind, concurrency, needs_tokens, needs_lease }
    }

    fn is_scenario(&self) -> bool {
        matches!(self.clock, Clock::Scenario)
    }

    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The key for the per-key limits. A workflow's steps count under that of its start message.
    pub(crate) fn key_of(&self, message: &Message, formats: &FormatConfig) -> Option<String> {
        let selector = &self.limits.per_key.as_ref()?.from;
        match Control::of(message) {
            Some(Control::Wake { limit_key, .. }) => limit_key,
            _ => selector.find(message, formats).ok(),
        }
    }

    fn key_quota(&self, arrival: &Arrival, formats: &FormatConfig) -> Option<Arc<Quota>> {
        self.quota_of_key(self.key_of(&arrival.message, formats))
    }

    /// A step that overlaps others waits for the rates with its session's lock, so they must be quick. It cannot hold a
    /// seat, because it may wait for a turn behind a message that needs that seat.
    pub(crate) fn allows_overlap(&self) -> bool {
        let per_key = self.limits.per_key.as_ref();
        let mut rates = self.limits.rate.into_iter().chain(per_key.and_then(|it| it.rate));
        !self.is_scenario()
            && per_key.is_none_or(|it| it.concurrency.is_none())
            && rates.all(|rate| rate.interval() <= MAX_OVERLAP_INTERVAL)
    }

    /// Waits in line until the rates allow one more step of a workflow with this key.
    pub(crate) async fn wait_for_rates(&self, key: Option<String>) {
        let key = self.quota_of_key(key);
        let mut heads = Vec::new();
        for quota in key.iter().chain(&self.total) {
            heads.push((Tally::new(&quota.in_line), quota.line.lock().await));
            take_when_ready(quota, &self.ledger).await;
        }
        key.iter().chain(&self.total).for_each(|quota| quota.note_start());
    }

    fn quota_of_key(&self, key: Option<String>) -> Option<Arc<Quota>> {
        let KeyLimits { rate, concurrency, .. } = self.limits.per_key.as_ref()?;
        // A selector finds no empty value, so that stands for messages without a key.
        let hash = IdentityHash::of(&self.endpoint, &key.as_deref().unwrap_or_default().into());
        let create = || {
            let shown = key.map(|key| excerpt(&key, MAX_SHOWN_KEY).into_owned());
            Quota::new(format!("key/{hash:?}"), shown, self.rules(*rate, LimitKind::KeyRate, *concurrency))
        };
        Some(Arc::clone(self.keys.lock().entry(hash).or_insert_with(create)))
    }

    /// A permit, if the message may run now. It waits only for the store. `previous` is the claim's last permit.
    pub(crate) async fn try_admit(
        &self,
        arrival: &Arrival,
        formats: &FormatConfig,
        subject: &Subject,
        previous: Option<Permit>,
    ) -> Option<Permit> {
        let key = self.key_quota(arrival, formats);
        let is_same_key = |permit: &Permit| permit.key.as_ref().map(|it| &it.id) == key.as_ref().map(|it| &it.id);
        let seat = match previous.filter(is_same_key) {
            Some(permit) if permit.is_prepaid => return Some(permit),
            previous => previous.filter(|permit| !permit.is_spent()).and_then(|permit| permit.seat),
        };
        for quota in key.iter().chain(&self.total) {
            let has_seat = seat.is_some() && quota.rules.concurrency.is_some();
            if !has_seat && quota.in_line.load(Relaxed) > 0 {
                return None;
            }
            let status = quota.status(&mut quota.state.lock(), has_seat);
            match status {
                Status::Ready => {}
                Status::Unknown => self.ledger.request(quota, has_seat).await,
                Status::Blocked(_) => return None,
            }
        }
        let mut permit = Permit { key, total: self.total.clone(), seat, is_prepaid: !self.is_scenario() };
        take_all(&mut permit).then(|| {
            self.waiters.lock().remove(subject);
            permit
        })
    }

    /// Finds a place for a message that [`Self::try_admit`] has refused.
    pub(crate) fn enqueue(
        &self,
        arrival: &Arrival,
        formats: &FormatConfig,
        subject: Subject,
        may_keep_claim: bool,
    ) -> Placement<'_> {
        let key = self.key_quota(arrival, formats);
        let is_blocked = |quota: &&Arc<Quota>| {
            let mut state = quota.state.lock();
            let is_blocked = matches!(quota.status(&mut state, false), Status::Blocked(_));
            if !is_blocked && self.total.as_ref().is_some_and(|total| total.in_line.load(Relaxed) > 0) {
                state.blocked_by = Some(LimitKind::Rate);
            }
            is_blocked || quota.in_line.load(Relaxed) > 0
        };
        let Some(quota) = key.iter().find(is_blocked).or(self.total.as_ref()).or(key.as_ref()) else {
            return Placement::Deferred(Duration::ZERO);
        };
        let share = |total: &Arc<Quota>| Some(total.rules.interval? * total.in_line.load(Relaxed) as u32);
        let min_interval = self.total.as_ref().filter(|total| !Arc::ptr_eq(total, quota)).and_then(share);
        let request = Request {
            quota,
            subject: subject.clone(),
            sequence: arrival.sequence,
            session: arrival.session.clone(),
            may_keep_claim,
            min_interval: min_interval.unwrap_or_default(),
        };
        let delay = self.waiters.lock().add(request);
        match delay {
            Some(delay) => Placement::Deferred(delay),
            None => Placement::InLine(Place { limiter: self, key, subject }),
        }
    }

    /// Whether this host has deferred the message before.
    pub(crate) fn was_deferred(&self, subject: &Subject, arrival: &Arrival) -> bool {
        self.waiters.lock().contains(subject, arrival.sequence)
    }

    /// Room for a deferred message that has to stay in memory. Without room, the message has to keep its slot.
    pub(crate) fn reserve_memory(&self, bytes: usize) -> Option<SemaphorePermit<'_>> {
        self.hold_memory.try_acquire_many(u32::try_from(bytes.max(MIN_HOLD_BYTES)).ok()?).ok()
    }

    /// Stops counting the messages of erased sessions. Other hosts learn of them through [`announce_erasure`].
    pub fn remove_sessions(&self, sessions: &BTreeSet<SessionId>) {
        self.waiters.lock().remove_sessions(|session| sessions.contains(session));
    }

    /// Applies other hosts' erasures. Returns the condition for storing a report, or `None` if nothing waits.
    async fn apply_erasures(&self) -> Result<Option<StateRead>, sprag_store::Error> {
        if !self.is_shared || self.waiters.lock().is_empty() {
            return Ok(None);
        }
        let erasures = Erasures::read(&*self.store).await?;
        let mut applied = self.erased_until.lock();
        if erasures.latest() > *applied {
            self.waiters.lock().remove_sessions(|session| erasures.is_erased_after(session, *applied));
            *applied = erasures.latest();
        }
        Ok(Some(erasures.unchanged))
    }

    /// Returns whether a report of this host may be stored now.
    async fn publish(&self, was_published: bool) -> Result<bool, sprag_store::Error> {
        let condition = self.apply_erasures().await?;
        let report = self.local_report();
        match condition.filter(|_| report.waiting > 0) {
            // If an erasure has come in between, the next round applies it.
            Some(condition) => self.reports.renew_if(&report, condition).await.map(|_| true),
            None if was_published => self.reports.withdraw().await.map(|()| false),
            None => Ok(false),
        }
    }

    /// What this host holds back.
    pub fn local_report(&self) -> Report {
        self.waiters.lock().report(self.clock.now(), self.is_shared)
    }

    /// What all hosts hold back.
    pub async fn report(&self) -> Result<Report, sprag_store::Error> {
        self.apply_erasures().await?;
        let peers = if self.is_shared { self.reports.peers().await? } else { Vec::new() };
        let mut reports: Vec<Report> = peers.into_iter().map(|(_, report)| report).collect();
        reports.push(self.local_report());
        Ok(Report::merge(reports))
    }

    /// Renews leases, frees memory and publishes the report, until it is cancelled.
    pub(crate) async fn maintain(self: Arc<Self>) {
        let renew = async {
            loop {
                sleep(LEASE_TICK).await;
                self.ledger.review_leases(false).await;
            }
        };
        let sweep = async {
            loop {
                sleep(SWEEP_TICK).await;
                self.sweep();
            }
        };
        let publish = async {
            let mut is_published = false;
            loop {
                sleep(SWEEP_TICK).await;
                is_published = self.publish(is_published).await.unwrap_or_else(|error| {
                    self.ledger.log(&error);
                    true
                });
            }
        };
        let has_leases = self.is_shared && self.limits.per_key.as_ref().is_some_and(|it| it.concurrency.is_some());
        tokio::select! {
            biased;
            () = renew, if has_leases => {}
            () = sweep => {}
            () = publish, if self.is_shared => {}
        }
    }

    fn sweep(&self) {
        self.waiters.lock().expire(self.clock.now());
        self.keys.lock().retain(|_, quota| Arc::strong_count(quota) > 1 || !quota.is_forgettable());
    }

    /// Returns this host's seats to the others, once its runs have ended.
    pub(crate) async fn close(&self) {
        if timeout(CLOSE_WAIT, self.ledger.review_leases(true)).await.is_err() {
            debug!(endpoint = %self.endpoint, "cannot return this host's share of the concurrency; its lease will expire");
        }
    }

    /// The keys that this host has in memory.
    pub fn known_keys(&self) -> usize {
        self.keys.lock().len()
    }
}

/// Takes from all of the permit's quotas or from none.
fn take_all(Permit { key, total, seat, is_prepaid }: &mut Permit) -> bool {
    let mut locked: Vec<_> = key.iter().chain(total.iter()).map(|quota| (quota, quota.state.lock())).collect();
    if locked.iter_mut().any(|(quota, state)| quota.status(state, seat.is_some()) != Status::Ready) {
        return false;
    }
    for (quota, state) in &mut locked {
        if *is_prepaid {
            quota.charge(state);
        }
        if seat.is_none() {
            *seat = quota.take_seat(state);
        }
    }
    true
}
