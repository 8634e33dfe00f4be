//! Fires the project's `[[schedule]]`s on virtual time.

use sprag_core::{run::Outgoing, time::Timestamp};
use sprag_embedded::Engine;
use sprag_schedules::{Due, Schedule};
use sprag_transport::MessageSender as _;
use sprag_worker::{
    EndpointConfig,
    message_watch::{MessageWatch, is_own_queue},
};

use crate::{Problem, effects, file::Scenario, journal::Probe};

#[derive(Default)]
pub(crate) struct Recurring(Vec<Progress>);

struct Progress {
    schedule: Schedule,
    /// The times until then have been sent or skipped.
    through: Timestamp,
    /// `None` while a due time is held back.
    next: Option<Timestamp>,
    last: Option<MessageWatch>,
    held_until: Option<Timestamp>,
}

impl Recurring {
    /// Starts the schedules that the scenario selects, as if they had just been added. Rejects a scenario in which
    /// neither they nor its steps send a message.
    pub(crate) fn start(schedules: &[Schedule], scenario: &Scenario) -> Result<Self, Problem> {
        let known: Vec<&str> = schedules.iter().map(|schedule| schedule.name.as_str()).collect();
        scenario.schedules.iter().flatten().try_for_each(|name| scenario.check_name("schedule", name, &known))?;
        let is_selected = |schedule: &&Schedule| {
            scenario.schedules.as_ref().is_none_or(|names| names.iter().any(|name| *name.get_ref() == schedule.name))
        };
        let recurring = Self(schedules.iter().filter(is_selected).map(Progress::start).collect());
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

    /// The next time of the schedules that no unfinished message holds back.
    pub(crate) fn next(&self) -> Option<Timestamp> {
        self.0.iter().filter_map(|progress| progress.next).min()
    }

    /// Sends the messages that are due, and returns whether there were any. The duplicates fault leaves them out,
    /// because a host never sends one twice.
    pub(crate) async fn fire(
        &mut self,
        broker: &Engine,
        endpoints: &[&EndpointConfig],
        probe: &Probe,
    ) -> Result<bool, Problem> {
        let mut has_sent = false;
        for progress in &mut self.0 {
            while let Some(time) = progress.take_due(endpoints).await? {
                let schedule = &progress.schedule;
                let outgoing = Outgoing { entity: schedule.entity.clone(), message: schedule.message(time) };
                let note = format!("schedule {}: send {}", schedule.name, effects::label(&outgoing));
                let sent = broker.send(&outgoing.entity, vec![outgoing.message]).await;
                sent.map_err(|error| Problem::error(format!("{note}: {error}")))?;
                probe.journal.lock().note(&note);
                has_sent = true;
            }
        }
        Ok(has_sent)
    }
}

impl Progress {
    fn start(schedule: &Schedule) -> Self {
        let through = sprag_clock::now();
        let next = schedule.timetable.next_after(through);
        Self { schedule: schedule.clone(), through, next, last: None, held_until: None }
    }

    /// The time to send now, which the caller must send before it asks again.
    async fn take_due(&mut self, endpoints: &[&EndpointConfig]) -> Result<Option<Timestamp>, Problem> {
        let (schedule, now) = (&self.schedule, sprag_clock::now());
        if self.next.is_some_and(|next| next > now) {
            return Ok(None);
        }
        // Here the engine stands in for remote brokers, whose readers hold nothing back.
        let is_local = schedule.remote_readers.is_empty();
        let reader = endpoints.iter().find(|endpoint| is_local && is_own_queue(endpoint, &schedule.entity));
        if let Some((last, reader)) = self.last.as_mut().zip(reader)
            && last.is_unfinished(reader).await.map_err(Problem::error)?
        {
            self.held_until = Some(now);
            self.next = None;
            return Ok(None);
        }
        let Due { skipped, times } = schedule.due(self.through, now, self.held_until, 1);
        let time = times.first().copied();
        self.through = time.or(skipped.map(|(_, last)| last)).unwrap_or(self.through);
        self.next = schedule.timetable.next_after(self.through);
        if let Some(id) = time.map(|time| schedule.message_id(time)) {
            self.last = Some(MessageWatch::new(id.clone(), schedule.session_of(&id), schedule.awaited_workflow()));
        }
        Ok(time)
    }
}
