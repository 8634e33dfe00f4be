//! Counts the charges, and decides which waiting request gets memory next. It reads no clock and measures nothing.
//!
//! Runs grow in steps, so all of them could hold a part and wait for the rest. Three rules keep them moving:
//!
//! - The last part of the budget is the *margin*. At each endpoint, one run at a time may use it, oldest first.
//! - The rest goes to the oldest request of the endpoint that holds least, with credit for the growth that it can expect.
//! - Younger runs that wait are *evicted* for it, and their messages return to the queue. If they have sent requests,
//!   that happens only once all runs wait.

use std::{
    collections::BTreeMap,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::{Duration, Instant},
};

use sprag_core::ids::EndpointName;
use tokio::sync::Notify;

/// An eighth of the memory is never handed out, within these bounds. The margin has the same size.
const MIN_RESERVE: usize = 16 << 20;
const MAX_RESERVE: usize = 256 << 20;
/// Stands for a size that is unknown.
const UNLIMITED: usize = 1 << 60;
/// The size of an endpoint's runs until one has needed more.
const MIN_EXPECTED: usize = 512 << 10;
/// A smaller run moves the expected size by one part in this many towards its own.
const EXPECTATION_DECAY: usize = 32;
/// A run up to this size may use the margin although an older one waits for it.
const SMALL_RUN: usize = 16 << 20;
/// Precedes an eviction, so that runs which have just ended can return their memory.
const PATIENCE: Duration = Duration::from_millis(100);
/// A run may hold a lock that the others wait for, and servers close a connection that is not read for a minute.
const MAX_WAIT: Duration = Duration::from_secs(30);
/// The most messages whose needs are remembered. Forgetting one only risks another eviction.
const MAX_NEEDS: usize = 10_000;

/// Rises with each run, so a lower id is an older run.
pub(super) type RunId = u64;
/// Orders requests by the age of their runs.
pub(super) type RequestId = (RunId, u64);

/// Is set once.
#[derive(Default)]
pub(super) struct Flag {
    is_set: AtomicBool,
    change: Notify,
}

impl Flag {
    fn set(&self) {
        self.is_set.store(true, Ordering::Release);
        self.change.notify_one();
    }

    pub(super) fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    /// Supports one waiter.
    pub(super) async fn wait(&self) {
        while !self.is_set() {
            self.change.notified().await;
        }
    }
}

struct Run {
    group: usize,
    /// What it has been granted and has not given back.
    bytes: usize,
    /// The most that it has had or asked for.
    peak: usize,
    /// The part of the charges that ends with the run.
    held: usize,
    /// The part of `held` that its next requests can take.
    credit: usize,
    waiting_requests: usize,
    /// `None` if it cannot be evicted.
    eviction: Option<Arc<Flag>>,
    /// A repeat would have outside effects.
    has_effects: bool,
    /// Nothing else could run, so its requests are granted beyond the budget.
    may_overdraw: bool,
}

struct Request {
    bytes: usize,
    since: Instant,
    grant: Arc<Flag>,
}

/// The runs of one endpoint.
struct Group {
    endpoint: EndpointName,
    bytes: usize,
    expected: usize,
    requests: BTreeMap<RequestId, Request>,
    margin_user: Option<RunId>,
}

impl Group {
    /// The request that may use the margin, with its size.
    fn leading_request(&self) -> Option<(RequestId, usize)> {
        let runs = self.margin_user.map_or((0, 0)..(RunId::MAX, 0), |run| (run, 0)..(run + 1, 0));
        self.requests.range(runs).next().map(|(id, request)| (*id, request.bytes))
    }
}

/// A run's request, and what the run has done so far.
#[derive(Clone, Copy)]
pub(super) struct Demand {
    pub(super) bytes: usize,
    /// It is for credit, and says nothing about the run's size.
    pub(super) is_prepayment: bool,
    pub(super) has_effects: bool,
    /// It is evicted instead of waiting.
    pub(super) holds_locks: bool,
}

pub(super) enum Answer {
    Granted,
    Queued(RequestId, Arc<Flag>),
}

pub(super) struct Ledger {
    size: Option<usize>,
    charged: usize,
    /// The memory in use that has no charge: the host's own, and that of other processes under the same limit.
    uncharged: usize,
    groups: Vec<Group>,
    runs: BTreeMap<RunId, Run>,
    waiting_runs: usize,
    next_id: u64,
    /// Since when all runs have been waiting.
    stalled_since: Option<Instant>,
    evicted_at: Option<Instant>,
    /// What the next run of a released message takes before it begins.
    needs: BTreeMap<u64, usize>,
}

impl Ledger {
    pub(super) const fn new() -> Self {
        Self {
            size: None,
            charged: 0,
            uncharged: 0,
            groups: Vec::new(),
            runs: BTreeMap::new(),
            waiting_runs: 0,
            next_id: 0,
            stalled_since: None,
            evicted_at: None,
            needs: BTreeMap::new(),
        }
    }

    /// Charged memory may be untouched so far, so `used` only bounds the uncharged part.
    pub(super) fn record_measurement(&mut self, size: Option<usize>, used: usize) {
        self.size = size;
        self.uncharged = self.uncharged.clamp(used.saturating_sub(self.charged), used);
        self.grant_requests();
    }

    pub(super) fn size(&self) -> Option<usize> {
        self.size
    }

    fn reserve(&self) -> usize {
        (self.size.unwrap_or(UNLIMITED) / 8).clamp(MIN_RESERVE, MAX_RESERVE)
    }

    pub(super) fn capacity(&self) -> usize {
        self.size.unwrap_or(UNLIMITED).saturating_sub(self.reserve())
    }

    /// Includes the margin.
    pub(super) fn free(&self) -> usize {
        self.capacity().saturating_sub(self.uncharged + self.charged)
    }

    pub(super) fn charged(&self) -> usize {
        self.charged
    }

    pub(super) fn free_for_all(&self) -> usize {
        self.free().saturating_sub(self.reserve())
    }

    /// Also true if the other runs hold so little that waiting for them would not help.
    fn fits_with_margin(&self, id: RunId, bytes: usize) -> bool {
        bytes <= self.free() || self.charged.saturating_sub(self.runs[&id].bytes) <= self.reserve() / 2
    }

    pub(super) fn is_short(&self) -> bool {
        self.waiting_runs > 0 || self.free_for_all() < self.reserve() / 2
    }

    pub(super) fn room(&self, endpoint: &EndpointName) -> usize {
        match self.groups.iter().find(|group| group.endpoint == *endpoint) {
            Some(group) if !group.requests.is_empty() => 0,
            Some(group) => self.free_for_all() / group.expected,
            None => self.free_for_all() / MIN_EXPECTED,
        }
    }

    pub(super) fn begin_run(&mut self, endpoint: &EndpointName, eviction: Option<Arc<Flag>>) -> RunId {
        let group = self.groups.iter().position(|group| group.endpoint == *endpoint).unwrap_or(self.groups.len());
        if group == self.groups.len() {
            let endpoint = endpoint.clone();
            let requests = BTreeMap::new();
            self.groups.push(Group { endpoint, bytes: 0, expected: MIN_EXPECTED, requests, margin_user: None });
        }
        self.next_id += 1;
        let run = Run {
            group,
            bytes: 0,
            peak: 0,
            held: 0,
            credit: 0,
            waiting_requests: 0,
            eviction,
            has_effects: false,
            may_overdraw: false,
        };
        self.runs.insert(self.next_id, run);
        self.next_id
    }

    /// Returns what a repeat of the run should take before it begins.
    pub(super) fn end_run(&mut self, id: RunId) -> usize {
        self.cancel_requests(id);
        let Some(run) = self.runs.remove(&id) else { return 0 };
        let group = &mut self.groups[run.group];
        group.bytes -= run.bytes;
        group.margin_user.take_if(|user| *user == id);
        let is_evicted = run.eviction.as_ref().is_some_and(|eviction| eviction.is_set());
        // If no run has been larger, nothing tells how far it would have grown.
        let need = if is_evicted && run.peak >= group.expected { 2 * run.peak } else { group.expected };
        // A workflow's function has many short sections, which say nothing about its steps.
        if run.eviction.is_some() && !is_evicted {
            group.expected -= group.expected.saturating_sub(run.peak.max(MIN_EXPECTED)) / EXPECTATION_DECAY;
        }
        self.release(run.held);
        need
    }

    /// A request outside a run is always granted.
    pub(super) fn request(&mut self, id: RunId, demand: Demand, now: Instant) -> Answer {
        let Demand { bytes, is_prepayment, has_effects, holds_locks } = demand;
        let Some(run) = self.runs.get_mut(&id) else {
            self.charged += bytes;
            return Answer::Granted;
        };
        run.has_effects = has_effects;
        let group = &mut self.groups[run.group];
        if !is_prepayment {
            run.peak = run.peak.max(run.bytes.saturating_sub(run.credit) + bytes);
            group.expected = group.expected.max(run.peak);
        }
        let from_credit = bytes.min(run.credit);
        run.credit -= from_credit;
        run.held -= from_credit;
        if from_credit == bytes {
            return Answer::Granted;
        }
        self.subtract_from_run(id, from_credit);
        self.charged -= from_credit;
        self.grant_or_queue(id, bytes, !holds_locks, now)
    }

    fn grant_or_queue(&mut self, id: RunId, bytes: usize, can_wait: bool, now: Instant) -> Answer {
        let fits = if can_wait {
            self.waiting_runs == 0 && bytes <= self.free_for_all()
        } else {
            self.fits_with_margin(id, bytes)
        };
        let run = self.runs.get_mut(&id).expect("the caller has found it");
        if run.may_overdraw || fits {
            self.add_to_run(id, bytes);
            return Answer::Granted;
        }
        self.next_id += 1;
        let request_id = (id, self.next_id);
        let grant = Arc::<Flag>::default();
        if !can_wait {
            self.evict(id);
        } else if !run.eviction.as_ref().is_some_and(|eviction| eviction.is_set()) {
            self.groups[run.group]
                .requests
                .insert(request_id, Request { bytes, since: now, grant: Arc::clone(&grant) });
            run.waiting_requests += 1;
            self.waiting_runs += usize::from(run.waiting_requests == 1);
            self.grant_requests();
        }
        if grant.is_set() { Answer::Granted } else { Answer::Queued(request_id, grant) }
    }

    pub(super) fn cancel_request(&mut self, id: RequestId) {
        if self.take_request(id).is_some() {
            self.grant_requests();
        }
    }

    pub(super) fn release(&mut self, bytes: usize) {
        self.charged -= bytes;
        self.grant_requests();
    }

    /// Lets a granted charge end with its run. As `is_credit`, it pays for the run's next requests.
    pub(super) fn hold(&mut self, id: RunId, bytes: usize, is_credit: bool) {
        let Some(run) = self.runs.get_mut(&id) else { return self.release(bytes) };
        run.held += bytes;
        run.credit += if is_credit { bytes } else { 0 };
    }

    /// Releases bytes in the course of a run.
    pub(super) fn give_back(&mut self, id: RunId, bytes: usize) {
        self.subtract_from_run(id, bytes);
        // A run that waits for a slow response with little memory must not keep the others from the margin.
        if let Some(run) = self.runs.get(&id).filter(|run| run.bytes <= self.reserve() / 16) {
            self.groups[run.group].margin_user.take_if(|user| *user == id);
        }
        self.release(bytes);
    }

    /// Adds a charge that belongs to no run, whether or not it fits.
    pub(super) fn add_charge(&mut self, bytes: usize) {
        self.charged += bytes;
    }

    pub(super) fn remember_need(&mut self, message: u64, bytes: usize) {
        if self.needs.len() >= MAX_NEEDS {
            self.needs.clear();
        }
        self.needs.insert(message, bytes);
    }

    pub(super) fn take_need(&mut self, message: u64) -> Option<usize> {
        self.needs.remove(&message)
    }

    /// Evicts the request's run if it has waited for too long, or others to make room for it.
    pub(super) fn check_wait(&mut self, id: RequestId, now: Instant) {
        let Some(requests) = self.runs.get(&id.0).map(|run| &self.groups[run.group].requests) else { return };
        let Some(request) = requests.get(&id) else { return };
        let waited = now.duration_since(request.since);
        let is_first = requests.keys().next() == Some(&id);
        let is_calm = self.evicted_at.is_none_or(|at| now.duration_since(at) >= PATIENCE);
        if is_first && is_calm && waited >= PATIENCE {
            let missing = (self.with_credit(id.0, request.bytes) + self.reserve()).saturating_sub(self.free());
            let (victims, uncovered) = self.choose_victims(id.0, missing, |run| !run.has_effects);
            if uncovered == 0 {
                self.evict_all(victims, now);
            }
        }
        if waited >= MAX_WAIT {
            self.evict(id.0);
        }
        if self.waiting_runs == 0 || self.waiting_runs < self.runs.len() {
            self.stalled_since = None;
        } else if now.duration_since(*self.stalled_since.get_or_insert(now)) >= PATIENCE {
            self.stalled_since = None;
            self.end_deadlock(now);
        }
    }

    /// Makes room for the oldest run.
    fn end_deadlock(&mut self, now: Instant) {
        let Some((&oldest, run)) = self.runs.first_key_value() else { return };
        let requests = self.groups[run.group].requests.range((oldest, 0)..(oldest + 1, 0));
        let requests = Vec::from_iter(requests.map(|(id, request)| (*id, request.bytes)));
        let wanted: usize = requests.iter().map(|(_, bytes)| bytes).sum();
        // If the request fits, a younger run has the margin.
        let (victims, uncovered) = self.choose_victims(oldest, wanted.saturating_sub(self.free()), |_| true);
        if victims.is_empty() {
            self.runs.entry(oldest).and_modify(|run| run.may_overdraw = uncovered > 0);
            requests.into_iter().for_each(|(id, _)| self.grant(id));
        }
        self.evict_all(victims, now);
    }

    /// The youngest runs after `older` that wait and hold the missing bytes. Also returns what they leave uncovered.
    fn choose_victims(&self, older: RunId, mut missing: usize, accepts: fn(&Run) -> bool) -> (Vec<RunId>, usize) {
        let mut victims = Vec::new();
        for (id, run) in self.runs.range(older + 1..).rev() {
            if missing > 0 && run.waiting_requests > 0 && run.eviction.is_some() && run.bytes > 0 && accepts(run) {
                missing = missing.saturating_sub(run.bytes);
                victims.push(*id);
            }
        }
        (victims, missing)
    }

    fn evict_all(&mut self, victims: Vec<RunId>, now: Instant) {
        for id in victims {
            self.evict(id);
            self.evicted_at = Some(now);
        }
    }

    /// Without credit, freed memory would be spread over all waiting runs, and let none of them finish.
    fn with_credit(&self, id: RunId, bytes: usize) -> usize {
        let run = &self.runs[&id];
        let expected_growth = self.groups[run.group].expected.saturating_sub(run.bytes);
        if run.eviction.is_some() { bytes.max(expected_growth.min(self.reserve() / 2)) } else { bytes }
    }

    fn evict(&mut self, id: RunId) {
        if let Some(eviction) = self.runs.get(&id).and_then(|run| run.eviction.as_ref()) {
            eviction.set();
            self.cancel_requests(id);
        }
    }

    fn grant_requests(&mut self) {
        while self.waiting_runs > 0 && self.grant_next() {}
    }

    fn grant_next(&mut self) -> bool {
        let mut leaders = Vec::from_iter(self.groups.iter().filter_map(Group::leading_request));
        leaders.sort_unstable();
        let mut is_leader_waiting = false;
        for (id, bytes) in leaders {
            let run = &self.runs[&id.0];
            if !self.fits_with_margin(id.0, bytes) || (is_leader_waiting && run.bytes + bytes > SMALL_RUN) {
                is_leader_waiting = true;
            } else if self.with_credit(id.0, bytes) > self.free_for_all() || is_leader_waiting {
                self.groups[run.group].margin_user = Some(id.0);
                self.grant(id);
                return true;
            }
        }
        let first_requests = self.groups.iter().filter_map(|group| {
            let (id, request) = group.requests.first_key_value()?;
            Some((group.bytes, *id, request.bytes))
        });
        let Some((_, id, bytes)) = first_requests.min() else { return false };
        let total = self.with_credit(id.0, bytes);
        if is_leader_waiting || total > self.free_for_all() {
            return false;
        }
        self.grant(id);
        self.add_to_run(id.0, total - bytes);
        self.hold(id.0, total - bytes, true);
        true
    }

    fn grant(&mut self, id: RequestId) {
        if let Some(request) = self.take_request(id) {
            self.add_to_run(id.0, request.bytes);
            self.stalled_since = None;
            request.grant.set();
        }
    }

    fn add_to_run(&mut self, id: RunId, bytes: usize) {
        self.charged += bytes;
        if let Some(run) = self.runs.get_mut(&id) {
            run.bytes += bytes;
            self.groups[run.group].bytes += bytes;
        }
    }

    fn subtract_from_run(&mut self, id: RunId, bytes: usize) {
        if let Some(run) = self.runs.get_mut(&id) {
            let returned = bytes.min(run.bytes);
            run.bytes -= returned;
            self.groups[run.group].bytes -= returned;
        }
    }

    fn take_request(&mut self, id: RequestId) -> Option<Request> {
        let run = self.runs.get_mut(&id.0)?;
        let request = self.groups[run.group].requests.remove(&id)?;
        run.waiting_requests -= 1;
        self.waiting_runs -= usize::from(run.waiting_requests == 0);
        Some(request)
    }

    fn cancel_requests(&mut self, id: RunId) {
        let Some(run) = self.runs.get(&id).filter(|run| run.waiting_requests > 0) else { return };
        let requests = self.groups[run.group].requests.range((id, 0)..(id + 1, 0));
        for request in Vec::from_iter(requests.map(|(request, _)| *request)) {
            self.take_request(request);
        }
    }
}
