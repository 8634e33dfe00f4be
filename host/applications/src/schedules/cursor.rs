//! The stored progress of a schedule, and the rules for advancing it. No I/O.
//!
//! During a rollout, hosts have different timetables for one schedule. Each timetable has its own [`Progress`], so that
//! no host moves past another's times. A time that several timetables share belongs to the first that reaches it.

#[cfg(test)]
mod tests;

use std::{iter, time::Duration};

use serde::{Deserialize, Serialize};
use sprag_api::{schedules::SchedulePause, time::Time};
use sprag_core::{ids::EndpointName, time::Timestamp};
use sprag_schedules::{Due, Expression, Missed, Schedule, Timetable, Zone};

/// A schedule or timetable that a host lacks counts as removed once it is this overdue. A deployment that is rolled
/// back sooner loses no times.
pub(super) const REMOVED_AFTER: Duration = Duration::from_secs(3600);
/// How long the progress of a replaced timetable is kept after its last time.
const RETENTION: Duration = Duration::from_secs(30 * 24 * 3600);
/// How many times at each end of a skipped range are compared with the other timetables. The range may have millions,
/// and stopping early only reports a range that also contains times which were sent.
const TRIM_LIMIT: usize = 100;

/// The first and the last of some times.
type Range = (Timestamp, Timestamp);

/// The progress of one schedule.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Cursor {
    /// The latest time that any timetable has reached.
    through: Time,
    /// The expression and zone of the host that wrote the cursor last, and when they came into use.
    timetable: String,
    since: Time,
    /// That host's next time and endpoints, from which other hosts tell whether the schedule was removed.
    pub next: Option<Time>,
    pub endpoints: Vec<EndpointName>,
    pub is_removed: bool,
    /// The time whose message was sent last. During a rollout, it can precede one that was sent before.
    pub last_sent: Option<Time>,
    /// Kept here, so that no host sends a time after the pause has been stored.
    pub paused: Option<SchedulePause>,
    pub skipped: Option<(Time, Time)>,
    /// The one that took over most recently is last. A cursor in the old format has none: see [`Self::converted`].
    #[serde(default)]
    timetables: Vec<Progress>,
    /// Random, and sent with each time. Other installations have the same message ids, and may share a service.
    pub instance: Option<String>,
    /// When a cursor of an earlier release got its instance. That release may have sent the times up to then, after
    /// the backup that this cursor comes from, and their markers have no instance.
    pub instance_after: Option<Time>,
}

/// The timetable's times after `since`, up to and including `through`, have been sent or reported as skipped.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Progress {
    timetable: String,
    since: Time,
    through: Time,
    /// When another timetable took over. Any host finishes the times until then. A running host that still has this
    /// timetable removes the mark.
    replaced_at: Option<Time>,
}

impl Progress {
    fn starting(timetable: String, since: Timestamp) -> Self {
        Self { timetable, since: since.into(), through: since.into(), replaced_at: None }
    }

    /// `None` if only a newer release knows its zone.
    fn parse(&self) -> Option<Timetable> {
        let (expression, zone) = self.timetable.rsplit_once(' ')?;
        Some(Timetable { expression: Expression::parse_stored(expression).ok()?, zone: Zone::get(zone)? })
    }
}

/// One change of a cursor, which is committed together with the messages for `times`.
pub(super) struct CursorChange {
    pub cursor: Cursor,
    pub times: Vec<Timestamp>,
    /// Each with its timetable.
    pub skipped: Vec<(String, Range)>,
}

impl Cursor {
    pub(super) fn instance_of(&self, time: Timestamp) -> Option<&str> {
        self.instance.as_deref().filter(|_| self.instance_after.is_none_or(|after| time > after.0))
    }

    /// The time after which the schedule's timetable continues. `None` until a host has started it.
    pub(super) fn position(&self, schedule: &Schedule) -> Option<Timestamp> {
        let name = timetable_name(schedule);
        self.timetables.iter().find(|it| it.timetable == name).map(|it| it.through.0)
    }

    pub(super) fn is_behind(&self, other: &Self) -> bool {
        self.through < other.through
    }

    /// For the upgrade: converts a cursor without `timetables` to the current form. `None` for any other cursor.
    pub(super) fn converted(&self) -> Option<Self> {
        let through = self.through.max(self.since);
        let progress = Progress { through, ..Progress::starting(self.timetable.clone(), self.since.0) };
        self.timetables.is_empty().then(|| Self { timetables: vec![progress], ..self.clone() })
    }

    /// A host's first step. It sends nothing, so that a full queue cannot delay the start of a new timetable.
    ///
    /// A timetable that is in use continues. One that is new, replaced or removed takes over from the others.
    pub(super) fn start(&self, schedule: &Schedule, now: Timestamp) -> CursorChange {
        let name = timetable_name(schedule);
        let mut step = CursorChange::new(self);
        let index = step.index_of(&name);
        if !self.is_removed && index.is_some_and(|index| step.cursor.timetables[index].replaced_at.is_none()) {
            return step;
        }
        let timetables = &mut step.cursor.timetables;
        let previous = timetables.last().map(|it| it.timetable.clone());
        let own = index.map(|index| timetables.remove(index));
        for other in timetables.iter_mut() {
            // Only the previous timetable is known to have been in use until now.
            let was_in_use = !self.is_removed && previous.as_ref() == Some(&other.timetable);
            other.replaced_at.get_or_insert(if was_in_use { now.into() } else { other.through });
        }
        let own = own.unwrap_or_else(|| Progress::starting(name, now.max(self.through.0)));
        timetables.push(Progress { replaced_at: None, ..own });
        let index = timetables.len() - 1;
        step.cursor.is_removed = false;
        // A timetable that returns does not catch up, because another one ran in its place.
        step.take_due(index, &Schedule { missed: Missed::Skip, ..schedule.clone() }, now, now, None, 0);
        step
    }

    /// Ends a pause. Its times are skipped, unless the schedule must send all times.
    pub(super) fn resume(&self, schedule: &Schedule, now: Timestamp) -> CursorChange {
        let mut step = CursorChange::new(self);
        step.cursor.paused = None;
        for (index, progress) in self.timetables.iter().enumerate().filter(|_| schedule.missed != Missed::All) {
            let Some(timetable) = progress.parse() else { continue };
            let skipping = Schedule { timetable, missed: Missed::Skip, ..schedule.clone() };
            step.take_due(index, &skipping, progress.replaced_at.map_or(now, |until| until.0), now, Some(now), 0);
        }
        step.record_skipped();
        step
    }

    /// A later step. It sends at most `limit` times. See [`Schedule::due`] for `held_until`.
    pub(super) fn advance(
        &self,
        schedule: &Schedule,
        now: Timestamp,
        held_until: Option<Timestamp>,
        limit: usize,
    ) -> CursorChange {
        let mut step = CursorChange::new(self);
        // Other hosts may have purged the timetable while this one was stalled.
        let Some(own) = step.index_of(&timetable_name(schedule)) else { return self.start(schedule, now) };
        step.cursor.timetables[own].replaced_at = None;
        for index in (0..step.cursor.timetables.len()).filter(|index| *index != own) {
            let other = &mut step.cursor.timetables[index];
            let Some(timetable) = other.parse() else { continue };
            let Some(next) = timetable.next_after(other.through.0) else { continue };
            match other.replaced_at {
                Some(until) if next <= until.0 => {
                    let replaced = Schedule { timetable, missed: Missed::Skip, ..schedule.clone() };
                    step.take_due(index, &replaced, until.0, now, held_until, limit);
                }
                None if now.since(next) > REMOVED_AFTER => other.replaced_at = Some(other.through),
                _ => {}
            }
        }
        step.take_due(own, schedule, now, now, held_until, limit);
        step.times.sort_unstable();
        step
    }
}

impl CursorChange {
    fn new(stored: &Cursor) -> Self {
        Self { cursor: stored.clone(), times: Vec::new(), skipped: Vec::new() }
    }

    fn index_of(&self, name: &str) -> Option<usize> {
        self.cursor.timetables.iter().position(|it| it.timetable == name)
    }

    /// Advances one timetable to `until` at most, while this step has fewer than `limit` times.
    fn take_due(
        &mut self,
        index: usize,
        schedule: &Schedule,
        until: Timestamp,
        now: Timestamp,
        held_until: Option<Timestamp>,
        limit: usize,
    ) {
        let timetable = &schedule.timetable;
        let after = self.cursor.timetables[index].through.0;
        let Due { skipped, mut times } = schedule.due(after, now, held_until, limit.saturating_sub(self.times.len()));
        times.retain(|time| *time <= until);
        let skipped = skipped.and_then(|(first, last)| Some((first, timetable.last_between(after, last.min(until))?)));
        let Some(reached) = times.last().copied().or(skipped.map(|(_, last)| last)) else { return };

        let ahead = self.cursor.timetables.iter().filter(|other| other.through.0 > after);
        let ahead = Vec::from_iter(ahead.filter_map(|other| Some((other, other.parse()?))));
        let is_done = |time: &Timestamp| {
            ahead.iter().any(|(other, timetable)| {
                other.since.0 < *time
                    && *time <= other.through.0
                    && timetable.next_after(just_before(*time)) == Some(*time)
            })
        };
        times.retain(|time| !is_done(time));
        let skipped = skipped.and_then(|range| trim(timetable, range, is_done));

        let progress = &mut self.cursor.timetables[index];
        progress.through = reached.into();
        self.skipped.extend(skipped.map(|range| (progress.timetable.clone(), range)));
        self.times.extend(times);
        self.cursor.through = self.cursor.through.max(reached.into());
    }

    /// Completes the cursor for a host with this schedule and these endpoints. `None` if there is nothing to commit.
    pub(super) fn finish(mut self, stored: &Cursor, schedule: &Schedule, endpoints: &[EndpointName]) -> Option<Self> {
        if self.cursor.timetables == stored.timetables && self.cursor.is_removed == stored.is_removed {
            return None;
        }
        let own = self.cursor.timetables[self.index_of(&timetable_name(schedule))?].clone();
        let cursor = &mut self.cursor;
        if stored.timetable.is_empty() {
            cursor.through = own.through;
        }
        cursor.next = schedule.timetable.next_after(own.through.0).map(Time);
        cursor.timetable = own.timetable;
        cursor.since = own.since;
        cursor.endpoints = endpoints.to_vec();
        cursor.is_removed = false;
        cursor.last_sent = self.times.last().copied().map(Time).or(cursor.last_sent);
        cursor.purge();
        self.record_skipped();
        Some(self)
    }

    /// Whether the step sends or skips a time.
    pub(super) fn has_times(&self) -> bool {
        !self.times.is_empty() || !self.skipped.is_empty()
    }

    fn record_skipped(&mut self) {
        let first = self.skipped.iter().map(|(_, (first, _))| Time(*first)).min();
        let last = self.skipped.iter().map(|(_, (_, last))| Time(*last)).max();
        self.cursor.skipped = first.zip(last).or(self.cursor.skipped);
    }
}

impl Cursor {
    /// Forgets a replaced timetable once it has no times left, and all timetables in use are well past its last one.
    fn purge(&mut self) {
        let in_use = self.timetables.iter().filter(|it| it.replaced_at.is_none());
        let Some(slowest) = in_use.map(|it| it.through.0).min() else { return };
        self.timetables.retain(|it| {
            let Some(until) = it.replaced_at.filter(|at| slowest.since(at.max(&it.through).0) > RETENTION) else {
                return true;
            };
            it.parse().and_then(|timetable| timetable.next_after(it.through.0)).is_some_and(|next| next <= until.0)
        });
    }
}

fn timetable_name(schedule: &Schedule) -> String {
    format!("{} {}", schedule.timetable.expression.as_str(), schedule.timetable.zone.name())
}

fn just_before(time: Timestamp) -> Timestamp {
    time.before(Duration::from_millis(1))
}

/// Removes the times that are done from both ends of a range. `None` if all are done.
fn trim(timetable: &Timetable, (first, last): Range, is_done: impl Fn(&Timestamp) -> bool) -> Option<Range> {
    let is_kept = |(count, time): &(usize, Timestamp)| *count == TRIM_LIMIT || !is_done(time);
    let forwards = iter::successors(Some(first), |time| timetable.next_after(*time).filter(|next| *next <= last));
    let (_, first) = forwards.enumerate().find(is_kept)?;
    let backwards = iter::successors(Some(last), |time| timetable.last_between(just_before(first), just_before(*time)));
    let (_, last) = backwards.enumerate().find(is_kept)?;
    Some((first, last))
}
