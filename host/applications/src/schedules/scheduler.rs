//! Sends the messages of recurring schedules.
//!
//! Each schedule has a [`Cursor`] in the engine's shared state. Every host tries to send every time, in a transaction
//! that also advances the cursor if it is unchanged. A cursor never moves back, so no time is sent twice.
//! For a remote broker, that transaction writes to the [`HostOutbox`], whose store then has the cursor.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use serde::Serialize;
use sprag_api::{Error, Result, shared::SharedState, view::HealthCheck};
use sprag_clock::Backoff;
use sprag_core::{
    ids::{EndpointName, EntityName},
    message::Message,
    run::{StateRead, StateWrite, UnitOfWork, Version},
};
use sprag_macros::async_trait;
use sprag_schedules::{MISSED_AFTER, Schedule};
use sprag_transport::Transport;
use sprag_worker::{Stop, outbox::HostOutbox};
use tokio::time::{Instant, sleep};
use tracing::{info, warn};

use super::cursor::{Cursor, REMOVED_AFTER};

const CURSORS: &str = "schedule/";
/// The most messages, and about the most bytes, in one transaction of a schedule that is catching up.
const BATCH: usize = 100;
const BATCH_BYTES: usize = 1 << 20;
/// Sleeps use monotonic time, so they are short enough to notice a jump of the wall clock.
const CLOCK_CHECK: Duration = Duration::from_secs(1);
const CURSOR_CHECK: Duration = Duration::from_secs(60);
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(250), Duration::from_secs(5));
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
}

pub struct Scheduler {
    pub(super) schedules: Vec<Schedule>,
    state: SharedState,
    outbox: Option<HostOutbox>,
    engine: Arc<dyn ScheduleEngine>,
    transport: Arc<dyn Transport>,
    endpoints: Vec<EndpointName>,
    statuses: Mutex<BTreeMap<String, ScheduleStatus>>,
}

impl Scheduler {
    /// `state` and `transport` belong to `engine`. `endpoints` are this host's.
    pub fn new(
        schedules: Vec<Schedule>,
        engine: Arc<dyn ScheduleEngine>,
        state: SharedState,
        transport: Arc<dyn Transport>,
        endpoints: Vec<EndpointName>,
    ) -> Self {
        Self { schedules, state, outbox: None, engine, transport, endpoints, statuses: Mutex::default() }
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
        let full_batch = (BATCH_BYTES / schedule.body.len().max(1)).clamp(1, BATCH);
        let mut backoff = BACKOFF;
        let mut batch = full_batch;
        loop {
            let result = self.advance(schedule, batch).await;
            self.report(schedule, result.as_ref().err());
            match result {
                Ok(delay) => {
                    backoff.reset();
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

    /// Sends up to `batch` due times, and returns the delay until the next one.
    async fn advance(&self, schedule: &Schedule, batch: usize) -> Result<Duration> {
        let (stored, version) = self.cursor(schedule).await?;
        let now = self.state_of(schedule).store().now().await?;
        let stored = stored.unwrap_or_default();
        let is_started = self.status(schedule).is_started;
        let step = if is_started { stored.advance(schedule, now, batch) } else { stored.start(schedule, now) };
        let step = step.finish(&stored, schedule, &self.endpoints);
        if let Some(step) = &step {
            let messages = step.times.iter().map(|time| schedule.message(*time)).collect();
            if !self.commit(schedule, messages, (&cursor_key(schedule), version), &step.cursor).await? {
                return Ok(Duration::ZERO);
            }
            for (timetable, (first, last)) in &step.skipped {
                let rule = schedule.missed.name();
                warn!(schedule = schedule.name, %first, %last, rule, timetable, "missed times were skipped");
            }
        }
        self.update_status(schedule, |status| status.is_started = true);
        // More times may be due, of this timetable or of a replaced one.
        if step.is_some() || !is_started {
            return Ok(Duration::ZERO);
        }
        let position = stored.position(schedule).unwrap_or(now);
        let next = schedule.timetable.next_after(position);
        if position.since(now) > MISSED_AFTER {
            return Err(Error::Conflict(format!(
                "the engine's clock has gone back, and the schedule has already reached {position}; it continues \
                 from there, or from now if you rename it"
            )));
        }
        Ok(next.map_or(CURSOR_CHECK, |next| next.since(now).min(CURSOR_CHECK)))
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

/// Converts the cursors of release 0.3.0, which had one timetable. No host may be running.
pub async fn convert_cursors(state: &SharedState) -> Result<()> {
    for (name, _) in state.list::<serde::de::IgnoredAny>(CURSORS, None).await? {
        state.convert(&format!("{CURSORS}{name}"), |cursor: Cursor| Ok(cursor.converted())).await?;
    }
    Ok(())
}

fn cursor_key(schedule: &Schedule) -> String {
    format!("{CURSORS}{}", schedule.name)
}
