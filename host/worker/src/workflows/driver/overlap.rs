//! Starts overlapping tries, and waits until one of them ends or the workflow has something else to do.

use std::{future::pending, pin::pin, sync::Arc};

use sprag_core::workflow::{Event, RunningSteps, StepTicket, Turn, TurnContext as _, TurnRun, Workflow, undone_id};
use sprag_runtime::{RunInput, workflow::FunctionCheckpoint};
use tokio::time::sleep;

use super::{Driver, interruptions::QueueWatch, not_loaded};
use crate::workflows::{
    error::{WorkflowError, describe},
    replay::{Instance, Purpose, replay},
    services::WorkflowServices,
    step_run,
    tries::{TaskResult, Try},
    turn_access::{MIN_TURN, TurnAccess},
};

/// The undo of an earlier operation than this replays the journal by itself.
const MIN_REPLAYED_FOR_UNDOS: u32 = 32;

/// Where a try gets the function's state from.
enum Source {
    Checkpoint(Arc<dyn FunctionCheckpoint>),
    /// The state cannot be copied, so the try replays this journal.
    Replay(Arc<Workflow>),
}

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
        let mut missing = self.tries.find_missing(tickets);
        if missing.is_empty() {
            return Ok(());
        }
        missing.sort_by_key(|ticket| Some(ticket.due.id) != self.tries.adopted);
        // A request can follow after this delivery has ended.
        if let Some(gate) = &self.delivery.request_gate {
            gate.pass().await;
        }
        let workflow = run.turn().workflow();
        self.prepare_checkpoints(workflow, &missing).await?;
        let mut record = None;
        for ticket in missing {
            let instance = self.instance.as_ref().ok_or_else(not_loaded)?;
            let source = match instance.checkpoints.get(&ticket.due.id) {
                Some(checkpoint) => Source::Checkpoint(Arc::clone(checkpoint)),
                None => Source::Replay(Arc::clone(record.get_or_insert_with(|| Arc::new(workflow.clone())))),
            };
            let input = RunInput { request_gate: None, ..step_run::input_for(ticket, instance, self.delivery) };
            if !self.start_try(ticket.clone(), input, source, run.turn())? {
                break;
            }
        }
        Ok(())
    }

    /// If the instance had no room for the checkpoints of these steps, one replay saves those of the steps that remain.
    /// It also saves those of the next undos, each of which would otherwise replay a long journal.
    async fn prepare_checkpoints(&mut self, workflow: &Workflow, tickets: &[&StepTicket]) -> Result<(), WorkflowError> {
        let instance = self.instance.as_mut().ok_or_else(not_loaded)?;
        instance.save_checkpoint(workflow).await?;
        let is_worth_replay = |id| match undone_id(id) {
            Some(undone) => undone >= MIN_REPLAYED_FOR_UNDOS,
            None => instance.has_lacked_room,
        };
        let mut ids = tickets.iter().map(|ticket| ticket.due.id);
        if ids.any(|id| !instance.checkpoints.contains_key(&id) && is_worth_replay(id)) && !workflow.journal.is_behind {
            self.replay(workflow).await?;
            self.instance.as_mut().ok_or_else(not_loaded)?.save_checkpoint(workflow).await?;
        }
        Ok(())
    }

    /// Returns false if there is no room for it.
    fn start_try(
        &mut self,
        ticket: StepTicket,
        mut input: RunInput,
        source: Source,
        turn: &Turn,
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
        input.detach_memo();
        let access = TurnAccess::attach(&mut input, Arc::clone(&self.tries.turn_requests));
        let input = Arc::new(input);
        let new =
            Try { ticket: ticket.clone(), input: Arc::clone(&input), access, started_at: turn.workflow().started_at };
        let services = Arc::clone(self.services);
        let delivery = self.delivery.clone();
        let limit_key = turn.workflow().limit_key.clone();
        let earliest = turn.now();
        self.tries.spawn(new, async move {
            let _counted = counted;
            let mut instance = match source {
                Source::Checkpoint(checkpoint) => {
                    let copied = checkpoint.copy(Arc::clone(&input)).await;
                    // The copy takes the place that was reserved.
                    drop(function);
                    let mut copy =
                        Instance::new(copied.map_err(|error| WorkflowError::NotCopied(describe(&error.end)))?);
                    copy.input = Arc::clone(&input);
                    copy
                }
                Source::Replay(workflow) => {
                    let purpose = Purpose::Step(step_run::find_opening(&ticket));
                    replay(services.records(), &workflow, function, &delivery, purpose).await??
                }
            };
            if let Some(limiter) = services.config.limiter.as_ref().filter(|_| !has_permit) {
                sprag_runtime::waiting::leave_gate();
                limiter.wait_for_rates(limit_key).await;
            }
            let ended = step_run::run(&mut instance, &ticket, RunInput::clone(&input), &services, earliest).await;
            instance.function.close().await;
            Ok(ended)
        });
        Ok(true)
    }

    async fn take_result(&mut self, run: &TurnRun, tried: Try, result: TaskResult) -> Result<Event, WorkflowError> {
        let ended = result?;
        if tried.access.is_released() {
            tried.access.adopt(self.delivery, self.resources);
            self.tries.adopted = Some(tried.ticket.due.id);
        }
        let ticket = tried.ticket.clone();
        let input = Arc::clone(&tried.input);
        self.delivery.adopt_memo(&input);
        self.may_join_results &= ended.is_only_value() && !tried.access.is_adopted();
        self.tries.remember(tried, &ended);
        self.report(run.turn(), ticket, &input, ended).await
    }
}
