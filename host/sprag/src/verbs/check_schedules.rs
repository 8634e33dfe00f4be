//! The part of `sprag check` that shows when each schedule fires.

use std::iter;

use serde::Serialize;
use sprag_api::schedules::ScheduleTime;
use sprag_assembly::failure::Failure;
use sprag_schedules::Schedule;

use crate::output;

const NEXT_TIMES: usize = 3;

#[derive(Debug, Serialize)]
pub(super) struct SchedulePreview {
    name: String,
    cron: String,
    timezone: &'static str,
    description: String,
    next: Vec<ScheduleTime>,
}

impl SchedulePreview {
    pub(super) fn of(schedule: &Schedule) -> Self {
        let timetable = &schedule.timetable;
        let times = iter::successors(timetable.next_after(sprag_clock::now()), |time| timetable.next_after(*time));
        let next =
            times.take(NEXT_TIMES).map(|time| ScheduleTime { at: time.into(), local: timetable.zone.format(time) });
        Self {
            name: schedule.name.clone(),
            cron: timetable.expression.as_str().to_owned(),
            timezone: timetable.zone.name(),
            description: timetable.expression.describe(),
            next: next.collect(),
        }
    }

    pub(super) fn print(&self) -> Result<(), Failure> {
        output::line(&format!("schedule {}: {} ({})", self.name, self.description, self.timezone))?;
        let next = Vec::from_iter(self.next.iter().map(|time| time.local.as_str()));
        output::line(&format!("  next: {}", next.join(", ")))?;
        Ok(())
    }
}
