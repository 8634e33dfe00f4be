//! Starts overlapping tries, and waits until one of them ends or the workflow has something else to do.

use std::{future::pending, pin::pin, sync::Arc};

use sprag_core::{
    time::Timestamp,
    workflow::{Event, JournalPosition, RunningSteps, StepTicket, TurnContext as _, TurnRun, Workflow},
};
use sprag_runtime::RunInput;
use tokio::time::sleep;

use super::{Driver, interruptions::QueueWatch, not_loaded};
use crate::workflows::{
    error::WorkflowError,
    inputs,
    replay::{Instance, Purpose, replay},
    services::WorkflowServices,
    step_run,
    tries::{TaskResult, Try},
    turn_access::{MIN_TURN, TurnAccess},
};

impl Driver<'_> {
    pub(super) async fn await_steps(&mut self, run: &TurnRun, steps: RunningSteps) -> Result<Event, WorkflowError> {
        let services = self.services;
        let delivery = self.delivery;
        let workflow = run.turn().workflow();
        self.tries.retain_running(workflow);
        self.tries.adopted.take_if(|id| steps.tickets.iter().all(|ticket| ticket.due.id != *id));
        self.start_tries(run, &steps.tickets).await?;
        // In a scenario, a try takes no time.
        let until = steps.until.filter(|_| !self.is_scenario());
        let now = services.now(delivery).max(run.turn().now());
        // A stream of later results must not hold up a timer or a signal.
        if self.tries.adopted.is_none() && until.is_some_and(|until| until <= now && !self.tries.has_ended_by(until)) {
            return Ok(Event::StillRunning(now));
        }
        let mut due = pin!(async {
            match until {
                Some(until) => sleep(until.since(now)).await,
                None => pending().await,
            }
        });
        let mut queue = QueueWatch::new(services, workflow, delivery).beside(self.claim_tries);
        let mut cancellations = QueueWatch::new(services, workflow, delivery);
        let mut has_other_work = false;
        loop {
            self.tries.refresh();
            let is_held_up = has_other_work || (self.tries.has_ended() && !self.resources.has_unchecked_reads());
            if is_held_up {
                self.tries.try_release(self.resources);
            }
            let is_first = !has_other_work || until.is_none_or(|until| self.tries.has_ended_by(until));
            if (is_first || self.tries.adopted.is_some())
                && let Some((tried, result)) = self.tries.take_ended()
            {
                return self.take_result(run, tried, result).await;
            }
            if has_other_work && self.tries.adopted.is_none() {
                break;
            }
            self.tries.adopt_next(workflow, delivery, self.resources);
            queue.skips_plain_messages = self.tries.adopted.is_some();
            tokio::select! {
                biased;
                () = self.tries.changed() => {}
                () = &mut due, if !has_other_work => has_other_work = true,
                () = queue.wait(steps.awaits_messages), if !has_other_work => has_other_work = true,
                () = cancellations.wait(false), if has_other_work => {
                    self.tries.abort().await;
                    self.roll_back().await;
                }
                // The adopted try may be in a statement, or have a lock that it needs only for a while.
                () = sleep(MIN_TURN), if is_held_up => {}
            }
        }
        self.tries.note_yield(workflow, until);
        Ok(Event::StillRunning(services.now(delivery)))
    }

    /// Those for which the host has no room are left to a later wake.
    async fn start_tries(&mut self, run: &TurnRun, tickets: &[StepTicket]) -> Result<(), WorkflowError> {
        let mut missing = Vec::from_iter(tickets.iter().filter(|ticket| !self.tries.has(ticket)));
        if missing.is_empty() {
            return Ok(());
        }
        missing.sort_by_key(|ticket| Some(ticket.due.id) != self.tries.adopted);
        // A request can follow after this delivery has ended.
        if let Some(gate) = &self.delivery.request_gate {
            gate.pass().await;
        }
        let workflow = Arc::new(run.turn().workflow().clone());
        let start = Arc::clone(&self.instance.as_ref().ok_or_else(not_loaded)?.input);
        let is_only_step = matches!(tickets, [only] if run.history().has_just_opened(only.due.id));
        // A scenario has the same events whether or not a crash has emptied the cache.
        if is_only_step && self.idle.instances.is_empty() && !workflow.journal.is_behind && !self.is_scenario() {
            // The function is most likely to continue with this step's result, so one instance does for both.
            let mut instance = self.instance.take().ok_or_else(not_loaded)?;
            instance.history = run.history().clone();
            instance.set_position(&workflow);
            self.idle.instances.push(instance);
        }
        for ticket in missing {
            let input = RunInput { request_gate: None, ..step_run::input_for(ticket, &start, self.delivery) };
            if !self.start_try(ticket.clone(), input, Arc::clone(&workflow), run.turn().now())? {
                break;
            }
        }
        Ok(())
    }

    /// Returns false if there is no room for it.
    fn start_try(
        &mut self,
        ticket: StepTicket,
        mut input: RunInput,
        workflow: Arc<Workflow>,
        earliest: Timestamp,
    ) -> Result<bool, WorkflowError> {
        let mut function =
            self.summary.version.as_ref().and_then(|it| it.workflow_function()).ok_or_else(not_loaded)?;
        let is_required = self.tries.is_empty() || self.tries.adopted == Some(ticket.due.id);
        let mut counted = None;
        if !is_required {
            let WorkflowServices { config, load, .. } = &**self.services;
            counted = load.try_add_step(config.growth);
            if counted.is_none() || self.is_scenario() || !self.may_overlap() || !function.try_reserve(&config.name) {
                return Ok(false);
            }
        }
        let has_permit = self.tries.is_empty();
        if has_permit {
            self.summary.use_permit();
        }
        let kept = self.idle.take_for_step(ticket.due.id);
        input.detach_memo();
        let access = TurnAccess::attach(&mut input, Arc::clone(&self.tries.turn_requests));
        let input = Arc::new(input);
        let new = Try {
            ticket: ticket.clone(),
            input: Arc::clone(&input),
            access,
            origin: self.idle.origin,
            started_at: workflow.started_at,
        };
        let services = Arc::clone(self.services);
        let delivery = self.delivery.clone();
        self.tries.spawn(new, async move {
            let _counted = counted;
            let purpose = Purpose::Step(ticket.due.id);
            let kept = match kept {
                Some(kept) => kept.catch_up(services.records(), &workflow, &delivery, purpose).await?,
                None => None,
            };
            let mut instance = match kept {
                Some(instance) => {
                    drop(function);
                    instance
                }
                None => replay(services.records(), &workflow, function, &delivery, purpose).await??,
            };
            let limit_key = workflow.limit_key.clone();
            drop(workflow);
            if let Some(limiter) = services.config.limiter.as_ref().filter(|_| !has_permit) {
                sprag_runtime::waiting::leave_gate();
                limiter.wait_for_rates(limit_key).await;
            }
            let ended = step_run::run(&mut instance, &ticket, RunInput::clone(&input), &services, earliest).await;
            Ok((ended, Some(instance)))
        });
        Ok(true)
    }

    async fn take_result(&mut self, run: &TurnRun, tried: Try, result: TaskResult) -> Result<Event, WorkflowError> {
        let (mut ended, instance) = result?;
        if tried.access.is_released() {
            tried.access.adopt(self.delivery, self.resources);
            self.tries.adopted = Some(tried.ticket.due.id);
        }
        if let Some(instance) = instance.filter(|_| tried.origin == self.idle.origin) {
            self.take_back(instance, run.turn().workflow()).await;
        }
        let ticket = tried.ticket.clone();
        let input = Arc::clone(&tried.input);
        self.delivery.adopt_memo(&input);
        self.may_join_results &= ended.is_only_value() && !tried.access.is_adopted();
        self.tries.remember(tried, &ended);
        self.report(run.turn(), ticket, &input, ended).await
    }

    async fn take_back(&mut self, mut instance: Instance, workflow: &Workflow) {
        let is_current =
            instance.seen == workflow.journal.entries && instance.position == Some(JournalPosition::of(workflow));
        if self.instance.is_none() && is_current {
            instance.input = Arc::new(inputs::for_delivery(&instance.input, self.delivery));
            self.instance = Some(instance);
        } else if instance.position.is_some() && instance.function.can_continue() {
            self.idle.instances.push(instance);
        } else {
            instance.function.close().await;
        }
    }
}
