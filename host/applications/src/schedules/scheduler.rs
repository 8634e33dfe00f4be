//! Sends the messages of recurring schedules.
//!
//! Each schedule has a [`Cursor`] in the engine's shared state. Every host tries to send every time, in a transaction
//! that also advances the cursor if it is unchanged. A cursor never moves back, so no time is sent twice.
//! For a remote broker, that transaction writes to the [`HostOutbox`], whose store then has the cursor.
//!
//! If an endpoint reads the schedule's queue, times are sent singly, each once that endpoint has finished with the last
//! message. Until then the cursor stays where it is.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use sprag_api::{Error, Result, schedules::SchedulePause, shared::SharedState, time::Time, view::HealthCheck};
use sprag_clock::Backoff;
use sprag_core::{
    ids::{EndpointName, EntityName, MessageId},
    message::{Message, Value, property},
    run::{StateRead, StateWrite, UnitOfWork, Version},
    time::Timestamp,
};
use sprag_endpoints::messages::fresh_id;
use sprag_macros::async_trait;
use sprag_schedules::{MISSED_AFTER, Schedule};
use sprag_transport::Transport;
use sprag_worker::{
    EndpointConfig, Stop,
    message_watch::{MessageWatch, WatchError, is_own_queue},
    outbox::HostOutbox,
};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::cursor::{Cursor, CursorChange, REMOVED_AFTER};

const CURSORS: &str = "schedule/";
/// The most messages, and about the most bytes, in one transaction of a schedule that is catching up.
const BATCH: usize = 100;
const BATCH_BYTES: usize = 1 << 20;
/// Sleeps use monotonic time, so they are short enough to notice a jump of the wall clock.
const CLOCK_CHECK: Duration = Duration::from_secs(1);
const CURSOR_CHECK: Duration = Duration::from_secs(60);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
/// How often a due time that is held back is looked at again.
const HOLD_CHECK: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
const REMOVAL_CHECK: Duration = Duration::from_secs(600);

/// An engine that can send messages and update [`SharedState`] in one transaction.
#[async_trait]
pub trait ScheduleEngine: Send + Sync + 'static {
    /// Returns false, and changes nothing, unless the key has the given version.
    async fn send_and_set(
        &self,
        entity: &EntityName,
        messages: Vec<Message>,
        key: (&str, Version),
        value: Vec<u8>,
    ) -> std::result::Result<bool, sprag_transport::Error>;
}

/// What this host knows about one of its schedules.
#[derive(Clone, Default)]
pub(super) struct ScheduleStatus {
    /// This host has found its timetable in the cursor, or added it.
    pub is_started: bool,
    pub error: Option<String>,
    /// The unfinished message that holds back a due time.
    pub waits_for: Option<MessageId>,
}

/// A message that a schedule sent. The last triggered one is stored apart from the cursor.
#[derive(Serialize, Deserialize)]
pub(super) struct SentTime {
    pub time: Time,
    pub message_id: MessageId,
}

/// What a schedule's task remembers about the runs that have held its times back.
#[derive(Default)]
struct Hold {
    /// When a message was last seen unfinished.
    until: Option<Timestamp>,
    watch: Option<MessageWatch>,
}

/// When to look at a schedule again.
enum NextCheck {
    After(Duration),
    /// A time is due, but the schedule is paused or its last message is unfinished.
    Held,
}

pub struct Scheduler {
    pub(super) schedules: Vec<Schedule>,
    state: SharedState,
    outbox: Option<HostOutbox>,
    engine: Arc<dyn ScheduleEngine>,
    transport: Arc<dyn Transport>,
    endpoints: Vec<EndpointName>,
    /// By schedule, the endpoint that reads its queue.
    readers: BTreeMap<String, EndpointConfig>,
    statuses: Mutex<BTreeMap<String, ScheduleStatus>>,
}

impl Scheduler {
    /// `state` and `transport` belong to `engine`. `endpoints` are this host's.
    pub fn new(
        schedules: Vec<Schedule>,
        engine: Arc<dyn ScheduleEngine>,
        state: SharedState,
        transport: Arc<dyn Transport>,
        endpoints: &[EndpointConfig],
    ) -> Self {
        let reader = |schedule: &Schedule| {
            let endpoint = endpoints.iter().find(|endpoint| is_own_queue(endpoint, &schedule.entity))?;
            Some((schedule.name.clone(), endpoint.clone()))
        };
        let readers = schedules.iter().filter_map(reader).collect();
        let endpoints = endpoints.iter().map(|endpoint| endpoint.name.clone()).collect();
        Self { schedules, state, outbox: None, engine, transport, endpoints, readers, statuses: Mutex::default() }
    }

    pub fn with_outbox(self, outbox: HostOutbox) -> Self {
        Self { outbox: Some(outbox), ..self }
    }

    fn outbox_of(&self, schedule: &Schedule) -> Option<&HostOutbox> {
        self.outbox.as_ref().filter(|outbox| outbox.serves(&schedule.entity))
    }

    pub(super) fn state_of(&self, schedule: &Schedule) -> &SharedState {
        self.outbox_of(schedule).map_or(&self.state, |outbox| &outbox.state)
    }

    /// Stopping can interrupt a transaction, which is as safe as a crash.
    pub fn start(self: &Arc<Self>, stop: &Stop) {
        for index in (0..self.schedules.len()).map(Some).chain([None]) {
            let scheduler = Arc::clone(self);
            let stop = stop.clone();
            tokio::spawn(async move {
                let work = async {
                    match index {
                        Some(index) => scheduler.run(&scheduler.schedules[index]).await,
                        None => scheduler.watch_removals().await,
                    }
                };
                tokio::select! {
                    biased;
                    () = stop.wait() => {}
                    () = work => {}
                }
            });
        }
    }

    /// A schedule that cannot send does not affect readiness, because a restart would not help.
    pub fn checks(&self) -> Vec<HealthCheck> {
        let check = |schedule: &Schedule| {
            let reason = self.status(schedule).error;
            HealthCheck { name: format!("schedule {}", schedule.name), ok: reason.is_none(), needed: false, reason }
        };
        self.schedules.iter().map(check).collect()
    }

    pub(super) fn status(&self, schedule: &Schedule) -> ScheduleStatus {
        self.statuses.lock().get(&schedule.name).cloned().unwrap_or_default()
    }

    fn update_status(&self, schedule: &Schedule, update: impl FnOnce(&mut ScheduleStatus)) {
        update(self.statuses.lock().entry(schedule.name.clone()).or_default());
    }

    pub(super) async fn cursor(&self, schedule: &Schedule) -> Result<(Option<Cursor>, Version)> {
        Ok(self.state_of(schedule).get(&cursor_key(schedule)).await?)
    }

    pub(super) async fn last_trigger(&self, schedule: &Schedule) -> Result<(Option<SentTime>, Version)> {
        Ok(self.state_of(schedule).get(&trigger_key(schedule)).await?)
    }

    /// Pauses the schedule on all hosts, or resumes it.
    pub(super) async fn set_pause(&self, schedule: &Schedule, pause: Option<SchedulePause>) -> Result<()> {
        let (state, key) = (self.state_of(schedule), cursor_key(schedule));
        loop {
            let (stored, version) = self.cursor(schedule).await?;
            let mut cursor = stored.unwrap_or_default();
            let is_stored = if pause.is_some() {
                cursor.paused.clone_from(&pause);
                state.compare_and_set(&key, version, &cursor, None).await?
            } else if cursor.paused.is_some() {
                self.commit_step(schedule, &cursor.resume(schedule, state.store().now().await?), version).await?
            } else {
                true
            };
            if is_stored {
                return Ok(());
            }
        }
    }

    /// Returns false, and changes nothing, if another host has changed the cursor.
    async fn commit_step(&self, schedule: &Schedule, step: &CursorChange, version: Version) -> Result<bool> {
        let mut messages = Vec::from_iter(step.times.iter().map(|time| schedule.message(*time)));
        for (message, time) in messages.iter_mut().zip(&step.times) {
            if let Some(instance) = step.cursor.instance_of(*time) {
                message.set_property(property::SCHEDULE_INSTANCE, Value::string(instance));
            }
        }
        let is_committed = self.commit(schedule, messages, (&cursor_key(schedule), version), &step.cursor).await?;
        for (timetable, (first, last)) in step.skipped.iter().filter(|_| is_committed) {
            let rule = schedule.missed.name();
            warn!(schedule = schedule.name, %first, %last, rule, timetable, "missed times were skipped");
        }
        Ok(is_committed)
    }

    /// Sends messages of `schedule` and sets `key`, unless another host has changed it.
    pub(super) async fn commit(
        &self,
        schedule: &Schedule,
        messages: Vec<Message>,
        (key, version): (&str, Version),
        value: &(impl Serialize + Sync),
    ) -> Result<bool> {
        if messages.is_empty() {
            return Ok(self.state_of(schedule).compare_and_set(key, version, value, None).await?);
        }
        let value = serde_json::to_vec(value).map_err(|error| Error::Invalid(error.to_string()))?;
        let Some(outbox) = self.outbox_of(schedule) else {
            return Ok(self.engine.send_and_set(&schedule.entity, messages, (key, version), value).await?);
        };
        let unit = UnitOfWork {
            reads: vec![StateRead::Key { key: key.to_owned(), version }],
            writes: vec![StateWrite { key: key.to_owned(), value: Some(value.into()), ttl: None }],
            ..UnitOfWork::default()
        };
        match outbox.send(&schedule.entity, messages, unit).await {
            Ok(()) => Ok(true),
            Err(sprag_store::Error::StateConflict) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    async fn run(&self, schedule: &Schedule) {
        let most = if self.readers.contains_key(&schedule.name) { 1 } else { BATCH };
        let full_batch = (BATCH_BYTES / schedule.body.len().max(1)).clamp(1, most);
        let mut backoff = BACKOFF;
        let mut hold_check = HOLD_CHECK;
        let mut hold = Hold::default();
        let mut batch = full_batch;
        loop {
            let result = self.advance(schedule, batch, &mut hold).await;
            self.report(schedule, result.as_ref().err());
            match result {
                Ok(NextCheck::Held) => sleep(hold_check.next_delay()).await,
                Ok(NextCheck::After(delay)) => {
                    backoff.reset();
                    hold_check.reset();
                    self.update_status(schedule, |status| status.waits_for = None);
                    batch = full_batch.min(batch * 2);
                    self.wait(delay).await;
                }
                Err(_) => {
                    // A queue may have room for one message but never for a whole batch.
                    batch = 1;
                    sleep(backoff.next_delay()).await;
                }
            }
        }
    }

    /// Sends up to `batch` due times.
    async fn advance(&self, schedule: &Schedule, batch: usize, hold: &mut Hold) -> Result<NextCheck> {
        let (stored, version) = self.cursor(schedule).await?;
        let now = self.state_of(schedule).store().now().await?;
        let is_new = stored.is_none();
        let mut stored = stored.unwrap_or_default();
        if stored.instance.is_none() {
            stored.instance = Some(fresh_id()?.to_string());
            // Stored before a time is due, so that a time which is sent again after a restore has the same value. A new
            // cursor's first step does that.
            if !is_new {
                stored.instance_after = Some(now.into());
                self.state_of(schedule).compare_and_set(&cursor_key(schedule), version, &stored, None).await?;
                return Ok(NextCheck::After(Duration::ZERO));
            }
        }
        let is_started = self.status(schedule).is_started;
        let step =
            if is_started { stored.advance(schedule, now, hold.until, batch) } else { stored.start(schedule, now) };
        let step = step.finish(&stored, schedule, &self.endpoints);
        if let Some(step) = &step {
            if is_started && step.has_times() && self.is_held(schedule, &stored, now, hold).await? {
                return Ok(NextCheck::Held);
            }
            if !self.commit_step(schedule, step, version).await? {
                return Ok(NextCheck::After(Duration::ZERO));
            }
        }
        self.update_status(schedule, |status| status.is_started = true);
        // More times may be due, of this timetable or of a replaced one.
        if step.is_some() || !is_started {
            return Ok(NextCheck::After(Duration::ZERO));
        }
        let position = stored.position(schedule).unwrap_or(now);
        let next = schedule.timetable.next_after(position);
        if position.since(now) > MISSED_AFTER {
            return Err(Error::Conflict(format!(
                "the engine's clock has gone back, and the schedule has already reached {position}; it continues \
                 from there, or from now if you rename it"
            )));
        }
        Ok(NextCheck::After(next.map_or(CURSOR_CHECK, |next| next.since(now).min(CURSOR_CHECK))))
    }

    async fn is_held(&self, schedule: &Schedule, cursor: &Cursor, now: Timestamp, hold: &mut Hold) -> Result<bool> {
        let is_paused = cursor.paused.is_some();
        hold.watch = if is_paused { None } else { self.unfinished(schedule, cursor, hold.watch.take()).await? };
        let waits_for = hold.watch.as_ref().map(|watch| watch.id.clone());
        if waits_for.is_some() {
            hold.until = Some(now);
        }
        self.update_status(schedule, |status| status.waits_for = waits_for);
        Ok(is_paused || hold.watch.is_some())
    }

    /// The last regular or triggered message, if the endpoint that reads the schedule's queue has not finished with it.
    async fn unfinished(
        &self,
        schedule: &Schedule,
        cursor: &Cursor,
        mut known: Option<MessageWatch>,
    ) -> Result<Option<MessageWatch>> {
        let Some(reader) = self.readers.get(&schedule.name) else { return Ok(None) };
        let regular = cursor.last_sent.map(|time| schedule.message_id(time.0));
        let triggered = self.last_trigger(schedule).await?.0.map(|sent| sent.message_id);
        for id in regular.into_iter().chain(triggered) {
            let known = known.take_if(|watch| watch.id == id);
            let mut watch = known.unwrap_or_else(|| {
                MessageWatch::new(id.clone(), schedule.session_of(&id), schedule.awaited_workflow())
            });
            let is_unfinished = watch.is_unfinished(reader).await.map_err(|error| match error {
                WatchError::Store(error) => Error::from(error),
                WatchError::Transport(error) => Error::from(error),
            })?;
            if is_unfinished {
                return Ok(Some(watch));
            }
        }
        Ok(None)
    }

    /// Waits until `delay` has passed on the monotonic clock or on the engine's.
    async fn wait(&self, delay: Duration) {
        let engine_time = || self.transport.clock_skew().apply(sprag_clock::now());
        let deadline = Instant::now() + delay;
        let due = engine_time().after(delay);
        while Instant::now() < deadline && engine_time() < due {
            tokio::time::sleep_until(deadline.min(Instant::now() + CLOCK_CHECK)).await;
        }
    }

    /// Logs when a schedule starts and stops failing.
    fn report(&self, schedule: &Schedule, error: Option<&Error>) {
        match (self.status(schedule).error, error) {
            (None, Some(error)) => warn!(schedule = schedule.name, %error, "a schedule cannot send; retrying"),
            (Some(_), None) => info!(schedule = schedule.name, "the schedule has recovered"),
            _ => {}
        }
        self.update_status(schedule, |status| status.error = error.map(ToString::to_string));
    }

    async fn watch_removals(&self) {
        let group = self.outbox.as_ref().map(|it| &it.state).filter(|it| it.namespace() != self.state.namespace());
        loop {
            for state in std::iter::once(&self.state).chain(group) {
                if let Err(error) = self.mark_removed(state).await {
                    warn!(%error, "cannot check for removed schedules; retrying later");
                }
            }
            sleep(REMOVAL_CHECK).await;
        }
    }

    /// Only a host that starts later acts on the mark. A running host that still has the schedule ignores it.
    async fn mark_removed(&self, state: &SharedState) -> Result<()> {
        for (name, _) in state.list::<serde::de::IgnoredAny>(CURSORS, None).await? {
            if self.schedules.iter().any(|it| it.name == name && self.state_of(it).namespace() == state.namespace()) {
                continue;
            }
            let key = format!("{CURSORS}{name}");
            let (Some(mut cursor), version) = state.get::<Cursor>(&key).await? else { continue };
            // Hosts of other endpoints can share the engine, and their schedules are not this host's to judge.
            let is_ours = cursor.endpoints == self.endpoints
                || cursor.endpoints.iter().any(|endpoint| self.endpoints.contains(endpoint));
            let now = state.store().now().await?;
            let is_overdue = cursor.next.is_some_and(|next| now.since(next.0) > REMOVED_AFTER);
            if !is_ours || !is_overdue || cursor.is_removed {
                continue;
            }
            cursor.is_removed = true;
            if state.compare_and_set(&key, version, &cursor, None).await? {
                info!(schedule = name, "the schedule was removed; if it is added again, it will not catch up");
            }
        }
        Ok(())
    }
}

/// Continues a schedule in another database, unless it has advanced further there.
pub async fn adopt_cursor(schedule: &Schedule, from: &SharedState, to: &SharedState) -> Result<()> {
    let key = cursor_key(schedule);
    let (Some(cursor), _) = from.get::<Cursor>(&key).await? else { return Ok(()) };
    loop {
        let (stored, version) = to.get::<Cursor>(&key).await?;
        let is_current = stored.is_some_and(|stored| !stored.is_behind(&cursor));
        if is_current || to.compare_and_set(&key, version, &cursor, None).await? {
            return Ok(());
        }
    }
}

/// Converts the cursors that have one timetable instead of the list `timetables`. No host may be running.
pub async fn convert_cursors(state: &SharedState) -> Result<()> {
    for (name, _) in state.list::<serde::de::IgnoredAny>(CURSORS, None).await? {
        state.convert(&format!("{CURSORS}{name}"), |cursor: Cursor| Ok(cursor.converted())).await?;
    }
    Ok(())
}

pub(super) fn trigger_key(schedule: &Schedule) -> String {
    format!("schedule-trigger/{}", schedule.name)
}

fn cursor_key(schedule: &Schedule) -> String {
    format!("{CURSORS}{}", schedule.name)
}
