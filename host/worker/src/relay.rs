//! The outbox relay: sends what runs left to be sent, in order per session, and shows what cannot be (spec 5, P33).
//!
//! On the embedded engine most messages never come here: they reach their queue within the run's own commit.
//!
//! Elsewhere operators' actions leave this way, too: what was accepted reaches its session's loop, whatever ends in between (P15, A39).
//!
//! Messages of different sessions are sent side by side, those of one session one after another. When one of these cannot be sent the later ones wait
//! for it: they are given back, and so is what there was no time for, before its claim lapses and another relay sends it as well. Without a session
//! none waits for one that cannot be sent, but those of one run still leave one after another.
//!
//! An endpoint with `concurrency = 1` has an *ordered* relay of its own, with one lane for each destination. A failing
//! row holds back its whole lane. Once it is poison, it holds back only its session, and other rows overtake both.
//!
//! Consecutive rows of a lane leave in one send. If the broker refuses it, they are sent singly to find the poison row.
//!
//! Each [`Target`] gets its own batches. One can hang while the others work, so the relay continues to claim rows while
//! a slow batch is in progress. Rows for a target that this host cannot reach are left to the other hosts.
//!
//! A send in progress is never abandoned: its claim is renewed, and a stop waits for it. Only the broker's client can
//! tell a slow broker from a lost connection, so it decides when a send has failed.
//!
//! What was sent is marked while others are sent, whatever has come together at a time. A crash in between sends it again, in its order and under the
//! same ids.
//!
//! A broker that takes nothing now will take it later: that never makes a message poison. What it refuses for good does, after some tries.

mod in_flight;
mod mode_tokens;
mod targets;

use std::{
    collections::{BTreeMap, HashMap, HashSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::join_all;
use parking_lot::Mutex;
use sprag_clock::Backoff;
use sprag_core::{
    effect::{ActionResult, ActionWrite, StoreWrite},
    ids::{ActionId, EndpointName, EntityName},
    message::{Message, property},
    time::Timestamp,
};
use sprag_store::{ClaimFilter, OutboxRow, Store, Try};
use sprag_transport::Error;
use tokio::{
    sync::{mpsc, watch},
    task::JoinSet,
    time::Instant,
};
use tracing::{error, warn};

pub(crate) use self::targets::Targets;
use self::{
    in_flight::{BATCH_BYTES, InFlight, Load, size},
    targets::{Target, TargetKind},
};
use crate::{
    config::Named,
    outbox::{self, delayed},
    signal::{Counters, CountersByEndpoint, Signals},
    stop::{Stop, Wait},
    trace,
};

/// Lanes that are sent at the same time.
const SIDE_BY_SIDE: usize = 32;
const POLL: Duration = Duration::from_secs(1);
/// How long a claimed row is left to one relay.
pub(crate) const LEASE: Duration = Duration::from_secs(30);
const MIN_LEASE: Duration = Duration::from_secs(5);
const RENEW_RETRY: Duration = Duration::from_millis(500);
/// How long a stop waits for a claim. Short, because the store may be unreachable.
const CLAIM_GRACE: Duration = Duration::from_secs(1);
/// How long a batch delays the next claim.
const SLOW_BATCH: Duration = Duration::from_millis(250);
/// Failed tries after which a row that the broker refuses waits for an operator.
const MAX_TRIES: u32 = 10;
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(30));
/// The most bytes in one send: half of Service Bus Standard's limit, because sizes are estimates.
const SEND_BYTES: usize = 128 << 10;
/// An outage counts as this many failed tries at most: enough for the longest pause, and a refusal that comes after it is tried some more times.
const TRIES_OF_AN_OUTAGE: u32 = 5;
/// How often the log is told of the same trouble.
const TOLD_AGAIN: Duration = Duration::from_secs(60);

pub(crate) struct Relay {
    pub(crate) store: Named<dyn Store>,
    pub(crate) targets: Targets,
    pub(crate) lease: Duration,
    /// Those whose messages leave through this transport.
    pub(crate) endpoints: Vec<EndpointName>,
    /// Each destination gets all messages in the order of their commits.
    pub(crate) is_ordered: bool,
    pub(crate) mode_tokens: mode_tokens::ModeTokens,
    /// The endpoints that can have [`delayed`] messages.
    pub(crate) delaying: Vec<EndpointName>,
    /// A commit has left something. Else it is looked for now and then, for what another host left.
    pub(crate) nudge: watch::Sender<()>,
    pub(crate) counters: Arc<CountersByEndpoint>,
    pub(crate) signals: Signals,
    pub(crate) told: Told,
}

/// What the log has been told of within [`TOLD_AGAIN`]: entities that do not take messages. None: the store.
#[derive(Default)]
pub(crate) struct Told(Mutex<HashMap<Option<EntityName>, Instant>>);

impl Told {
    fn is_news(&self, of: Option<&EntityName>) -> bool {
        let mut told = self.0.lock();
        told.retain(|_, at| at.elapsed() < TOLD_AGAIN);
        let is_news = !told.contains_key(&of.cloned());
        told.entry(of.cloned()).or_insert_with(Instant::now);
        is_news
    }
}

/// What became of a claimed row.
enum Became {
    Sent,
    Failed(Failure),
    /// This host cannot reach the target, which is no fault of the row.
    Unreachable(String),
    /// It was not tried.
    GivenBack,
}

/// As [`Store::outbox_failed`] takes it. Rows that failed alike are noted together.
#[derive(PartialEq, Eq, Hash)]
struct Failure {
    error: String,
    tries: u32,
    again: Option<Duration>,
}

/// The claimed rows for one target.
struct Batch {
    target: Arc<Target>,
    claimed_at: Instant,
    stop: Stop,
    load: Arc<Load>,
    is_ordered: bool,
}

impl Batch {
    /// Whether all later rows for the row's destination wait for it.
    fn keeps_order(&self, row: &OutboxRow) -> bool {
        self.is_ordered && !is_for_source(row)
    }
}

/// What will not mend itself. All else may, however long it takes.
fn is_for_good(error: &Error) -> bool {
    matches!(error, Error::Refused(_) | Error::TooLarge(_) | Error::NoSuchEntity(_))
}

/// With connectors, all output passes through the outbox, so a failed host's rows should move when its sessions do.
pub(crate) fn lease(has_connectors: bool, lock_duration: Duration) -> Duration {
    if has_connectors { lock_duration.clamp(MIN_LEASE, LEASE) } else { LEASE }
}

/// Rows that are sent one after another, in their order: of one session at one entity, or of one run without a session.
/// An ordered batch has one lane for each entity.
fn lanes(rows: Vec<OutboxRow>, batch: &Batch) -> Vec<Vec<OutboxRow>> {
    let mut lanes: Vec<Vec<OutboxRow>> = vec![];
    let mut places = HashMap::new();
    for row in rows {
        let session = row.message.session_id.clone();
        let parent = row.message.text_property(property::PARENT_MESSAGE_ID).filter(|_| session.is_none());
        let key = (row.entity.clone(), (!batch.keeps_order(&row)).then(|| (session, parent.map(str::to_owned))));
        let place = *places.entry(key).or_insert(lanes.len());
        match lanes.get_mut(place) {
            Some(lane) => lane.push(row),
            None => lanes.push(vec![row]),
        }
    }
    lanes
}

/// Runs without a session share a lane while it remains a single send.
fn merge(mut lanes: Vec<Vec<OutboxRow>>, target: &Target) -> Vec<Vec<OutboxRow>> {
    lanes.sort_by_key(|lane| lane[0].message.session_id.is_none().then(|| lane[0].entity.clone()));
    lanes.dedup_by(|next, lane| {
        let fits = target.accepts_batch(&lane[0]) && batch_len(lane.iter().chain(&*next)) == lane.len() + next.len();
        if fits {
            lane.append(next);
        }
        fits
    });
    lanes
}

/// How many leading rows can leave in one send. Service Bus requires one session and partition key per batch.
fn batch_len<'a>(rows: impl Iterator<Item = &'a OutboxRow>) -> usize {
    let (mut first, mut bytes) = (None, 0);
    let fits = |row: &&'a OutboxRow| {
        let key = (&row.entity, &row.message.session_id, &row.message.partition_key);
        bytes += size(row);
        let is_plain = row.tries == 0 && row.message.scheduled_for.is_none() && !is_for_source(row);
        is_plain && bytes <= SEND_BYTES && *first.get_or_insert(key) == key
    };
    rows.take_while(fits).count().max(1)
}

fn action_of(row: &OutboxRow) -> Option<ActionId> {
    row.message.property(property::ACTION_ID).and_then(|id| id.as_i64()).map(ActionId)
}

/// Actions and timers go to the endpoint's source itself, which may be a subscription.
fn is_for_source(row: &OutboxRow) -> bool {
    action_of(row).is_some() || row.message.is_direct()
}

/// A sink's scheduled message is held even if it is due, so that it does not overtake those that are held already.
fn held_until(target: &Target, row: &OutboxRow) -> Option<Timestamp> {
    row.message.scheduled_for.filter(|_| target.sink.is_some())
}

impl Relay {
    /// Sends what was never tried, or what has failed. Each at its own pace, so that what cannot leave keeps nothing waiting that can.
    pub(crate) async fn run(self: Arc<Self>, which: Try, stop: Stop) {
        // Both loops share the targets, so one of them watches for the end of outages.
        let _watchers = (which == Try::First).then(|| self.targets.watch());
        let (mut nudge, mut in_flight) = (self.nudge.subscribe(), InFlight::default());
        loop {
            let stopped = async {
                stop.wait().await;
                tokio::time::sleep(CLAIM_GRACE).await;
            };
            let goes_on = tokio::select! {
                biased;
                goes_on = self.claim_and_send(which, &mut in_flight, &stop) => goes_on,
                () = stopped => break,
            };
            tokio::select! {
                biased;
                // The end of a batch makes the later rows of its sessions available.
                Some(()) = in_flight.join_next() => {}
                () = std::future::ready(()), if goes_on => {}
                wait = stop.pause(POLL) => if wait == Wait::Stopped { break },
                Ok(()) = nudge.changed(), if which == Try::First => {}
            }
            if stop.is_set() {
                break;
            }
        }
        while in_flight.join_next().await.is_some() {}
    }

    /// Returns delayed messages to the outbox when they are due, and then wakes the relays.
    pub(crate) async fn release_delayed(self: Arc<Self>, stop: Stop) {
        while !self.delaying.is_empty() && !stop.is_set() {
            let mut has_released = false;
            for endpoint in &self.delaying {
                match delayed::release(&*self.store, endpoint).await {
                    Ok(were_due) => has_released |= were_due,
                    Err(error) if self.told.is_news(None) => {
                        warn!(%endpoint, %error, "cannot read the delayed messages; retrying");
                    }
                    Err(_) => {}
                }
            }
            if has_released {
                self.nudge.send_replace(());
            } else if stop.pause(POLL).await == Wait::Stopped {
                return;
            }
        }
    }

    /// Returns whether more rows are probably waiting.
    async fn claim_and_send(self: &Arc<Self>, which: Try, in_flight: &mut InFlight, stop: &Stop) -> bool {
        let limit = self.targets.claim_size();
        let has_room = |index| in_flight.has_room(index, self.targets.get(index).kind(), limit);
        let Some(destinations) = self.targets.claimable(has_room, in_flight.busy_destinations()) else { return false };
        let is_ordered = self.is_ordered && which == Try::First;
        let (filter, claimed_at) = (ClaimFilter { destinations, bytes: BATCH_BYTES, is_ordered }, Instant::now());
        let rows = match self.store.outbox_claim_filtered(&self.endpoints, which, limit, self.lease, &filter).await {
            Ok(rows) => rows,
            Err(error) => {
                if self.told.is_news(None) {
                    warn!(%error, "cannot read the outbox; retrying");
                }
                return false;
            }
        };
        // The store measures encoded rows, and `size` only estimates them.
        let is_full = rows.len() == limit as usize || rows.iter().map(size).sum::<usize>() >= BATCH_BYTES as usize / 2;
        let mut by_target: BTreeMap<usize, Vec<OutboxRow>> = BTreeMap::new();
        for mut row in rows {
            row.endpoint = outbox::sender_of(&row.endpoint);
            let index = if is_for_source(&row) { Targets::TRANSPORT } else { self.targets.index_of(&row.entity) };
            by_target.entry(index).or_default().push(row);
        }
        if let Some(rows) = by_target.get(&Targets::TRANSPORT)
            && let Err(error) = mode_tokens::check(&self.mode_tokens, &*self.store, rows).await
        {
            if self.told.is_news(None) {
                warn!(%error, "cannot confirm the source's mode, so its messages stay in the outbox");
            }
            self.release(&Vec::from_iter(by_target.values().flatten().map(|row| row.id))).await;
            return false;
        }
        let mut started = HashSet::new();
        for (index, rows) in by_target {
            let target = self.targets.get(index);
            let load = Load::new(index, target.kind(), &rows);
            let batch = Batch { target, claimed_at, stop: stop.clone(), load: Arc::clone(&load), is_ordered };
            started.insert(in_flight.spawn(load, Arc::clone(self).send(rows, Arc::new(batch))));
        }
        let expected = in_flight.count() - started.len();
        let deadline = Instant::now() + SLOW_BATCH;
        while started.iter().any(|id| in_flight.contains(*id))
            && tokio::time::timeout_at(deadline, in_flight.join_next()).await.is_ok()
        {}
        is_full || in_flight.count() < expected || self.is_late(claimed_at)
    }

    /// Another relay may soon take the claimed rows, so no further send begins.
    fn is_late(&self, claimed_at: Instant) -> bool {
        claimed_at.elapsed() >= self.lease * 2 / 3
    }

    /// Sends lanes side by side, and notes meanwhile what became of their rows.
    async fn send(self: Arc<Self>, rows: Vec<OutboxRow>, batch: Arc<Batch>) {
        // It has room for all.
        let (notes, noted) = mpsc::channel(rows.len());
        let noting = self.note(noted, rows.iter().map(|row| (row.id, row.tries)).collect(), &batch);
        let sending = async {
            let notes = notes;
            let kind = batch.target.kind();
            // A sink limits its own concurrency. The host's own engines store a group's actions in one transaction.
            let is_group = kind == TargetKind::Engine && rows.iter().all(|row| action_of(row).is_some());
            let concurrency = if kind == TargetKind::Sink || is_group { usize::MAX } else { SIDE_BY_SIDE };
            // In a namespace the limit is per entity, so that a stalled one cannot use it up.
            let mut queues: BTreeMap<Option<EntityName>, Vec<_>> = BTreeMap::new();
            for lane in merge(lanes(rows, &batch), &batch.target) {
                let entity = (kind == TargetKind::Namespace).then(|| lane[0].entity.clone());
                queues.entry(entity).or_default().push(lane);
            }
            join_all(queues.into_values().map(|lanes| self.send_lanes(lanes, concurrency, &batch, &notes))).await;
        };
        tokio::join!(sending, noting);
    }

    async fn send_lanes(
        self: &Arc<Self>,
        lanes: Vec<Vec<OutboxRow>>,
        concurrency: usize,
        batch: &Arc<Batch>,
        notes: &mpsc::Sender<(i64, Became)>,
    ) {
        let mut running = JoinSet::new();
        for lane in lanes {
            if running.len() == concurrency {
                running.join_next().await;
            }
            running.spawn(Arc::clone(self).send_lane(lane, Arc::clone(batch), notes.clone()));
        }
        while running.join_next().await.is_some() {}
    }

    /// In a session or an ordered lane, the rows behind an unsent one are released.
    async fn send_lane(self: Arc<Self>, lane: Vec<OutboxRow>, batch: Arc<Batch>, notes: mpsc::Sender<(i64, Became)>) {
        let Batch { target, claimed_at, stop, .. } = &*batch;
        let (mut rest, mut may_batch, mut is_blocked) = (&lane[..], target.accepts_batch(&lane[0]), false);
        // The rows of a refused batch that have yet to be accepted singly.
        let mut suspects = 0;
        while !rest.is_empty() {
            let (rows, later) = rest.split_at(if may_batch { batch_len(rest.iter()) } else { 1 });
            // A send that the stop interrupts may arrive, and is then repeated.
            let is_stopping = stop.is_set() && claimed_at.elapsed() >= SLOW_BATCH;
            let may_send = !is_blocked && !is_stopping && target.is_ready() && !self.is_late(*claimed_at);
            let mut sent = if may_send { Some(self.send_rows(target, rows).await) } else { None };
            let mut outage = None;
            match &sent {
                Some(Err(error)) if rows.len() > 1 && is_for_good(error) => {
                    (may_batch, suspects) = (false, if matches!(error, Error::Refused(_)) { rows.len() } else { 0 });
                    continue;
                }
                Some(Ok(())) if suspects > 0 => {
                    suspects -= 1;
                    if suspects == 0 {
                        target.stop_batching(&rows[0]);
                    }
                }
                // A sink fails its queued sends at a stop. The next host should send them without a backoff delay.
                Some(Err(Error::Unavailable(_))) if stop.is_set() => sent = None,
                Some(Err(Error::Unavailable(_))) => (suspects, outage) = (0, target.check().await),
                _ => suspects = 0,
            }
            for row in rows {
                let became = match (&sent, &outage) {
                    (Some(_), Some(reason)) if !is_blocked => {
                        Counters::add(&self.counters.of(&row.endpoint).outbox_failed);
                        Became::Unreachable(reason.clone())
                    }
                    // It is counted when it reaches the broker.
                    (Some(Ok(())), _) if held_until(target, row).is_some() => Became::Sent,
                    (Some(sent), None) if !is_blocked => self.conclude(row, sent.clone()).await,
                    _ => Became::GivenBack,
                };
                let is_awaited = row.message.session_id.is_some() || batch.keeps_order(row);
                is_blocked = !matches!(became, Became::Sent) && is_awaited;
                // Who takes notes ends after the last lane.
                let _ = notes.send((row.id, became)).await;
            }
            rest = later;
        }
    }

    /// The host's own engines keep the time of the commit, which a workflow compares with its timers.
    fn message_of(target: &Target, row: &OutboxRow) -> Message {
        let first_stored_at = target.transport.call_support().map(|_| row.created_at);
        Message { first_stored_at, ..row.message.clone() }
    }

    /// Sends all or none.
    async fn send_rows(&self, target: &Target, rows: &[OutboxRow]) -> Result<(), Error> {
        if let Some(due) = held_until(target, &rows[0]) {
            let held = delayed::hold(&*self.store, &rows[0], due).await;
            return held.map_err(|error| Error::Unavailable(format!("cannot store a delayed message: {error}")));
        }
        let span = |row: &OutboxRow| self.signals.tracer()?.relays(&row.endpoint, &row.entity, &row.message);
        let spans: Vec<_> = rows.iter().map(span).collect();
        let began = Instant::now();
        let sent = match (rows, &target.sink) {
            ([row], Some(sink)) => sink.send(&row.message).await,
            ([row], None) if is_for_source(row) => {
                target.transport.enqueue(&row.entity, Self::message_of(target, row)).await
            }
            _ => {
                let messages = rows.iter().map(|row| Self::message_of(target, row)).collect();
                target.transport.send(&target.entity_of(&rows[0]), messages).await.map(drop)
            }
        };
        if sent.is_ok() {
            target.record_success();
        }
        let (took, failure) = (began.elapsed(), sent.as_ref().err());
        for (row, span) in rows.iter().zip(spans) {
            self.signals.operated(&row.endpoint, "send", took, failure.map(trace::refusal));
            trace::tell(span, took, failure);
        }
        sent
    }

    async fn conclude(&self, row: &OutboxRow, sent: Result<(), Error>) -> Became {
        let (OutboxRow { endpoint, entity, .. }, action) = (row, action_of(row));
        let Err(error) = sent else {
            let counters = self.counters.of(endpoint);
            Counters::add(&counters.outbox_sent);
            if action.is_none() {
                Counters::add(&counters.sent);
            }
            return Became::Sent;
        };
        if let (Some(action), Error::Refused(why) | Error::TooLarge(why)) = (action, &error)
            && self.refuse(endpoint, action, why).await
        {
            // Nothing is left to send.
            return Became::Sent;
        }
        Counters::add(&self.counters.of(endpoint).outbox_failed);
        // An action's is never given up: until it has come, nobody could act on its event.
        let failure = failure_after(row.tries, &error, is_for_good(&error) && action.is_none());
        if failure.again.is_none() {
            error!(%endpoint, %entity, %error, tried = failure.tries, "a message could not be sent; it blocks its session's later sends until an operator retries or drops it");
        } else if self.told.is_news(Some(entity)) {
            warn!(%endpoint, %entity, %error, "a message could not be sent; it stays in the outbox and will be retried");
        }
        Became::Failed(failure)
    }

    /// Records results in groups until all lanes have ended. `held` has the failed tries of each row that is still
    /// claimed.
    async fn note(&self, mut noted: mpsc::Receiver<(i64, Became)>, mut held: HashMap<i64, u32>, batch: &Batch) {
        let mut some = vec![];
        let mut sent = vec![];
        let mut expires_at = batch.claimed_at + self.lease;
        let mut renew_at = batch.claimed_at + self.lease / 3;
        loop {
            tokio::select! {
                biased;
                () = tokio::time::sleep_until(renew_at), if !held.is_empty() && renew_at < expires_at => {
                    self.warn_about_delay(batch);
                    let renewed = self.renew(held.keys().chain(&sent).copied().collect(), expires_at).await;
                    renew_at = Instant::now() + if renewed > expires_at { self.lease / 3 } else { RENEW_RETRY };
                    expires_at = renewed;
                }
                count = noted.recv_many(&mut some, usize::MAX) => if count == 0 { break },
            }
            // Expired claims may be another relay's by now.
            let is_claimed = Instant::now() < expires_at;
            let mut failed: HashMap<Failure, Vec<i64>> = HashMap::new();
            let mut back = vec![];
            let finished = Vec::from_iter(some.iter().map(|(id, _)| *id));
            for (id, became) in some.drain(..) {
                match (became, held.remove(&id)) {
                    (Became::Sent, _) => sent.push(id),
                    (Became::Failed(failure), Some(_)) if is_claimed => failed.entry(failure).or_default().push(id),
                    (Became::Unreachable(error), Some(tries)) if is_claimed => {
                        failed.entry(Failure { error, tries, again: Some(Duration::ZERO) }).or_default().push(id);
                    }
                    (Became::GivenBack, Some(_)) if is_claimed => back.push(id),
                    _ => {}
                }
            }
            self.mark(&mut sent).await;
            for (failure, ids) in failed {
                let Failure { error, tries, again } = failure;
                if let Err(error) = self.store.outbox_failed(&ids, &error, tries, again).await {
                    warn!(%error, rows = ids.len(), "cannot record failed sends; they are retried when their claims expire");
                }
            }
            self.release(&back).await;
            batch.load.finish(&finished);
        }
        // A short outage of the store must not repeat the messages that the broker has.
        let mut backoff = BACKOFF;
        while !sent.is_empty() && Instant::now() < expires_at {
            let wait = batch.stop.pause(backoff.next_delay()).await;
            self.mark(&mut sent).await;
            if wait == Wait::Stopped {
                break;
            }
        }
    }

    async fn release(&self, ids: &[i64]) {
        if !ids.is_empty()
            && let Err(error) = self.store.outbox_release(ids).await
        {
            warn!(%error, "cannot release unsent outbox rows; they are sent when their claims expire");
        }
    }

    fn warn_about_delay(&self, batch: &Batch) {
        let entity = &batch.target.entity;
        if self.told.is_news(Some(&format!("slow {entity}").into())) {
            let destinations = batch.load.destinations();
            warn!(%entity, ?destinations, "the broker is slow to confirm messages; still waiting, so that none is repeated");
        }
    }

    /// Renews claims that expire at `expires_at`, and returns when they expire now.
    async fn renew(&self, ids: Vec<i64>, expires_at: Instant) -> Instant {
        let began = Instant::now();
        if began >= expires_at {
            return expires_at;
        }
        match self.store.outbox_extend(&ids, self.lease).await {
            // A late renewal may have found the claims of another relay.
            Ok(()) if Instant::now() < expires_at => began + self.lease,
            Ok(()) => expires_at,
            Err(error) => {
                if self.told.is_news(Some(&"claim renewal".into())) {
                    warn!(%error, "cannot renew the claims of outbox rows; if they expire, the rows are sent again");
                }
                expires_at
            }
        }
    }

    /// Unmarked, rows are sent again after their claims' time under the same ids: at least once, never lost. Those that could not be marked are tried
    /// again with the next: no row stays that comes before a marked one of its session.
    async fn mark(&self, sent: &mut Vec<i64>) {
        if sent.is_empty() {
            return;
        }
        match self.store.outbox_sent(sent).await {
            Ok(()) => sent.clear(),
            Err(error) => {
                warn!(%error, rows = sent.len(), "sent messages could not be marked; they may be sent again under the same ids");
            }
        }
    }

    /// Ends an action whose message the source does not take: the operator is told why, and the event is free for another one (A41). False when
    /// that could not be written.
    async fn refuse(&self, endpoint: &EndpointName, id: ActionId, why: &str) -> bool {
        let result = ActionResult::Conflict { text: format!("its message was refused: {why}") };
        let end = ActionWrite { id, result, at: sprag_clock::now() };
        let written = self.store.write(endpoint, StoreWrite { action: Some(end), ..StoreWrite::default() }).await;
        if let Err(error) = &written {
            warn!(%endpoint, action = %id, %error, "cannot record that an action was refused; retrying");
        }
        written.is_ok()
    }
}

/// What is noted of a row that had failed `tries` times before this error.
fn failure_after(tries: u32, error: &Error, is_for_good: bool) -> Failure {
    let tried = tries + 1;
    let pause = BACKOFF.delay(tries);
    Failure {
        error: error.to_string(),
        tries: if is_for_good { tried } else { tried.min(TRIES_OF_AN_OUTAGE).max(tries) },
        again: (!is_for_good || tried < MAX_TRIES).then_some(pause),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn down() -> Error {
        Error::Unavailable("the broker is down".to_owned())
    }

    /// Spec 5: an outage is waited out, however long it takes; what is refused after it is tried some more times before an operator has to look.
    #[test]
    fn only_what_is_refused_becomes_poison() {
        let refused = Error::NoSuchEntity("nowhere".into());
        assert!(is_for_good(&refused) && !is_for_good(&down()) && !is_for_good(&Error::Full("full".to_owned())));
        let mut tries = 0;
        for _ in 0..1_000 {
            let failure = failure_after(tries, &down(), false);
            assert!(failure.again.is_some_and(|pause| pause <= Duration::from_secs(30)));
            assert!((tries..=tries + 1).contains(&failure.tries));
            tries = failure.tries;
        }
        let mut refusals = 1;
        while let Failure { tries: now, again: Some(_), .. } = failure_after(tries, &refused, true) {
            (tries, refusals) = (now, refusals + 1);
        }
        assert_eq!((tries + 1, refusals), (MAX_TRIES, 5));
    }
}
