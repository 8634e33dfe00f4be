//! Fires the project's `[[schedule]]`s on virtual time.

use sprag_core::{run::Outgoing, time::Timestamp};
use sprag_embedded::Engine;
use sprag_schedules::Schedule;
use sprag_transport::MessageSender as _;

use crate::{Problem, effects, file::Scenario, journal::Probe};

/// Each schedule with its next time.
#[derive(Default)]
pub(crate) struct Recurring(Vec<(Schedule, Option<Timestamp>)>);

impl Recurring {
    /// Starts the schedules that the scenario selects, as if they had just been added. Rejects a scenario in which
    /// neither they nor its steps send a message.
    pub(crate) fn start(schedules: &[Schedule], scenario: &Scenario) -> Result<Self, Problem> {
        let known: Vec<&str> = schedules.iter().map(|schedule| schedule.name.as_str()).collect();
        scenario.schedules.iter().flatten().try_for_each(|name| scenario.check_name("schedule", name, &known))?;
        let is_selected = |schedule: &&Schedule| {
            scenario.schedules.as_ref().is_none_or(|names| names.iter().any(|name| *name.get_ref() == schedule.name))
        };
        let start = |schedule: &Schedule| (schedule.clone(), schedule.timetable.next_after(sprag_clock::now()));
        let recurring = Self(schedules.iter().filter(is_selected).map(start).collect());
        let steps = || scenario.steps.iter().map(|step| step.get_ref());
        let end = steps().filter_map(|step| step.advance).fold(sprag_clock::now(), |time, delay| time.after(delay.0));
        if steps().all(|step| step.send.is_none() && step.query.is_none())
            && recurring.next().is_none_or(|next| next > end)
        {
            let advice = "add a [[step]] with `send`, or `advance` to the time of a schedule";
            return Err(Problem::error(format!("the scenario sends nothing; {advice}")).at(1));
        }
        Ok(recurring)
    }

    pub(crate) fn next(&self) -> Option<Timestamp> {
        self.0.iter().filter_map(|(_, next)| *next).min()
    }

    /// Sends the messages that are due. The duplicates fault leaves them out, because a host never sends one twice.
    pub(crate) async fn fire(&mut self, broker: &Engine, probe: &Probe) -> Result<(), Problem> {
        for (schedule, next) in &mut self.0 {
            while let Some(time) = next.filter(|time| *time <= sprag_clock::now()) {
                let outgoing = Outgoing { entity: schedule.entity.clone(), message: schedule.message(time) };
                let note = format!("schedule {}: send {}", schedule.name, effects::label(&outgoing));
                let sent = broker.send(&outgoing.entity, vec![outgoing.message]).await;
                sent.map_err(|error| Problem::error(format!("{note}: {error}")))?;
                probe.journal.lock().note(&note);
                *next = schedule.timetable.next_after(time);
            }
        }
        Ok(())
    }
}
