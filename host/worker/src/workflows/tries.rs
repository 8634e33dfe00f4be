//! The tries that run beside their workflow's turns, each in a task and an instance of its own.
//!
//! They belong to the session's claim, which is not released while one is making requests. Dropping a try aborts it.

use std::{
    collections::BTreeMap,
    panic::resume_unwind,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use bytes::Bytes;
use parking_lot::Mutex;
use sprag_core::{
    message::Message,
    time::Timestamp,
    workflow::{OperationId, StepTicket, Workflow, control::Control, keys},
};
use sprag_runtime::{RunInput, waiting, workflow::StepResult};
use tokio::{
    sync::Notify,
    task::{AbortHandle, Id, JoinError, JoinSet},
};

use super::{
    error::WorkflowError,
    turn_access::{RunResources, TurnAccess},
};

#[derive(Clone)]
pub(super) struct EndedTry {
    pub(super) result: StepResult,
    pub(super) began: Timestamp,
    pub(super) ended: Timestamp,
    /// It has attempted neither HTTP nor SQL.
    pub(super) is_local: bool,
    pub(super) recording: Option<Bytes>,
}

impl EndedTry {
    /// Whether the commit needs nothing of it but its return value.
    pub(super) fn is_only_value(&self) -> bool {
        matches!(&self.result, StepResult::Returned { unit, .. } if unit.is_empty())
    }
}

/// An error means that no instance has reached the step.
pub(super) type TaskResult = Result<EndedTry, WorkflowError>;

pub(super) struct Try {
    pub(super) ticket: StepTicket,
    pub(super) input: Arc<RunInput>,
    pub(super) access: Arc<TurnAccess>,
    /// Of its workflow. A successor with the same start message has the same keys.
    pub(super) started_at: Timestamp,
}

impl Try {
    fn is_awaited_by(&self, workflow: &Workflow) -> bool {
        self.started_at == workflow.started_at && workflow.step(self.ticket.due.id).is_some_and(|step| step.is_running)
    }
}

/// One workflow's tries.
#[derive(Default)]
pub(super) struct Tries {
    tasks: JoinSet<TaskResult>,
    running: Vec<(Try, AbortHandle)>,
    /// In the order of their ends.
    ended: Vec<(Try, TaskResult)>,
    /// The results that the last turn has taken, in case it is repeated.
    taken: Vec<(Try, TaskResult)>,
    /// The steps whose tries the last turn's commit aborts.
    obsolete: Vec<OperationId>,
    /// The step that the last turn has adopted. A repetition of that turn takes the same.
    pub(super) adopted: Option<OperationId>,
    pub(super) turn_requests: Arc<Notify>,
    /// Set if the last turn has only made way for the queue. Before this time, the next one would only wait too.
    quiet_until: Option<Timestamp>,
    /// The steps whose request for a turn would end that wait.
    adoptable: Vec<OperationId>,
}

impl Tries {
    /// Undoes the last turn, unless its delivery has been settled.
    pub(super) fn begin_turn(&mut self) {
        self.ended.splice(..0, self.taken.drain(..));
        self.obsolete.clear();
        self.quiet_until = None;
    }

    pub(super) fn end_turn(&mut self, workflow: &Workflow) {
        let all = self.running.iter().map(|(it, _)| it).chain(self.ended.iter().map(|(it, _)| it));
        self.obsolete = all.filter(|it| !it.is_awaited_by(workflow)).map(|it| it.ticket.due.id).collect();
    }

    pub(super) fn settle(&mut self) {
        let obsolete = std::mem::take(&mut self.obsolete);
        self.retain(|it| !obsolete.contains(&it.ticket.due.id));
        self.taken.clear();
        self.adopted = None;
    }

    /// Whether no wake has to take a result.
    pub(super) fn is_empty(&self) -> bool {
        self.running.is_empty() && self.ended.is_empty()
    }

    /// The tickets whose tries are neither running nor have ended. Any other try of their steps is dropped.
    pub(super) fn find_missing<'a>(&mut self, tickets: &'a [StepTicket]) -> Vec<&'a StepTicket> {
        let mut missing = BTreeMap::from_iter(tickets.iter().map(|ticket| (ticket.due.id, ticket)));
        self.retain(|Try { ticket, .. }| match missing.get(&ticket.due.id) {
            Some(wanted) if wanted.number != ticket.number || wanted.key != ticket.key => false,
            _ => {
                missing.remove(&ticket.due.id);
                true
            }
        });
        tickets.iter().filter(|ticket| missing.contains_key(&ticket.due.id)).collect()
    }

    /// Drops the tries that the workflow does not wait for.
    pub(super) fn retain_running(&mut self, workflow: &Workflow) {
        self.retain(|it| it.is_awaited_by(workflow));
    }

    fn retain(&mut self, mut keeps: impl FnMut(&Try) -> bool) {
        self.running.extract_if(.., |(it, _)| !keeps(it)).for_each(|(_, task)| task.abort());
        self.ended.retain(|(it, _)| keeps(it));
    }

    pub(super) fn spawn(&mut self, new: Try, task: impl Future<Output = TaskResult> + Send + 'static) {
        self.running.push((new, self.tasks.spawn(waiting::additional(task))));
    }

    /// Returns once a try has ended or has asked for a turn, and sometimes earlier.
    pub(super) async fn changed(&mut self) {
        tokio::select! {
            biased;
            Some(joined) = waiting::outside(self.tasks.join_next_with_id()) => self.note_end(joined),
            () = self.turn_requests.notified() => {}
        }
    }

    pub(super) fn refresh(&mut self) {
        while let Some(joined) = self.tasks.try_join_next_with_id() {
            self.note_end(joined);
        }
    }

    fn note_end(&mut self, joined: Result<(Id, TaskResult), JoinError>) {
        match joined {
            Ok((task, result)) => {
                if let Some(index) = self.running.iter().position(|(_, handle)| handle.id() == task) {
                    self.ended.push((self.running.remove(index).0, result));
                }
            }
            Err(error) if error.is_panic() => resume_unwind(error.into_panic()),
            Err(_aborted) => {}
        }
    }

    /// The try that has ended first, if it has only returned a value.
    pub(super) fn next_value(&self) -> Option<OperationId> {
        let (first, Ok(ended)) = self.ended.first()? else { return None };
        (ended.is_only_value() && !first.access.is_released()).then_some(first.ticket.due.id)
    }

    pub(super) fn has_ended(&self) -> bool {
        !self.ended.is_empty()
    }

    pub(super) fn has_ended_by(&self, time: Timestamp) -> bool {
        self.ended.first().is_some_and(|(_, result)| !matches!(result, Ok(tried) if tried.ended > time))
    }

    /// Takes the adopted try once it has ended, or without one the try that has ended first.
    pub(super) fn take_ended(&mut self) -> Option<(Try, TaskResult)> {
        let index = self.ended.iter().position(|(it, _)| self.adopted.is_none_or(|id| id == it.ticket.due.id))?;
        Some(self.ended.remove(index))
    }

    pub(super) fn remember(&mut self, taken: Try, ended: &EndedTry) {
        if !taken.access.is_adopted() && !matches!(ended.result, StepResult::LackedMemory) {
            self.taken.push((taken, Ok(ended.clone())));
        }
    }

    /// No other step may change what a released try has read, unless the function has stopped waiting for that.
    fn list_adoptable(&self, workflow: &Workflow) -> Vec<OperationId> {
        let all = self.running.iter().map(|(it, _)| it);
        let has_priority = |it: &Try| it.access.is_released() && workflow.is_awaiting(it.ticket.due.id);
        let is_reserved = all.clone().any(has_priority);
        all.filter(|it| !is_reserved || has_priority(it)).map(|it| it.ticket.due.id).collect()
    }

    /// The turn has stopped waiting without a result. The workflow has other work at `until`.
    pub(super) fn note_yield(&mut self, workflow: &Workflow, until: Option<Timestamp>) {
        self.quiet_until = Some(until.unwrap_or(Timestamp(i64::MAX)));
        self.adoptable = self.list_adoptable(workflow);
    }

    /// Gives the delivery's state and SQL to the try that has waited longest for them.
    pub(super) fn adopt_next(&mut self, workflow: &Workflow, delivery: &RunInput, resources: &RunResources) {
        let all = self.running.iter().map(|(it, _)| it);
        let adoptable = self.list_adoptable(workflow);
        let waiting = all.filter(|it| match self.adopted {
            Some(id) => id == it.ticket.due.id && !it.access.is_adopted(),
            None => it.access.requested_at().is_some() && adoptable.contains(&it.ticket.due.id),
        });
        if let Some(next) = waiting.min_by_key(|it| it.access.requested_at()) {
            next.access.adopt(delivery, resources);
            self.adopted = Some(next.ticket.due.id);
        }
    }

    /// Lets the adopted try continue without this delivery, if it can.
    pub(super) fn try_release(&mut self, resources: &RunResources) {
        if self.running.iter().any(|(it, _)| it.access.is_adopted() && it.access.try_release(resources)) {
            self.adopted = None;
        }
    }

    /// Aborts all tries, and returns once none can use a delivery's transaction any more.
    pub(super) async fn abort(&mut self) {
        self.tasks.shutdown().await;
        *self = Self::default();
    }

    /// Returns once every try has ended or waits for a turn.
    pub(super) async fn wait_until_idle(&mut self) {
        while self.running.iter().any(|(it, _)| it.access.requested_at().is_none()) {
            self.changed().await;
        }
    }
}

/// The tries of a session's workflows, by the key of the record.
#[derive(Default)]
pub(crate) struct ClaimTries {
    workflows: Mutex<BTreeMap<String, Tries>>,
    is_closing: AtomicBool,
}

impl ClaimTries {
    pub(super) fn take(&self, key: &str) -> Option<Tries> {
        self.workflows.lock().remove(key)
    }

    pub(super) fn take_all(&self) -> BTreeMap<String, Tries> {
        std::mem::take(&mut *self.workflows.lock())
    }

    /// The last turn will not be repeated.
    pub(crate) fn settle(&self) {
        self.workflows.lock().retain(|_, tries| {
            tries.settle();
            !tries.is_empty()
        });
    }

    pub(super) fn put(&self, key: String, tries: Tries) {
        if !tries.is_empty() || !tries.taken.is_empty() || tries.adopted.is_some() {
            self.workflows.lock().insert(key, tries);
        }
    }

    /// Whether a wake has yet to take the result of a try.
    pub(crate) fn is_pending(&self) -> bool {
        self.workflows.lock().values().any(|tries| !tries.is_empty())
    }

    pub(super) fn is_pending_for(&self, key: &str) -> bool {
        self.workflows.lock().get(key).is_some_and(|tries| !tries.is_empty())
    }

    /// Whether a wake other than `message` has yet to take the result of a try.
    pub(crate) fn is_pending_beside(&self, message: &Message) -> bool {
        self.workflows
            .lock()
            .iter()
            .any(|(key, tries)| !tries.is_empty() && woken_record(message).as_ref() != Some(key))
    }

    /// Whether this workflow's next turn would only wait for its tries.
    pub(super) fn is_quiet(&self, key: &str, now: Timestamp) -> bool {
        let mut workflows = self.workflows.lock();
        let Some(tries) = workflows.get_mut(key) else { return false };
        tries.refresh();
        tries.quiet_until.is_some_and(|until| now < until)
            && !tries.has_ended()
            && tries
                .running
                .iter()
                .all(|(it, _)| it.access.requested_at().is_none() || !tries.adoptable.contains(&it.ticket.due.id))
    }

    /// A message may have given the workflows something to do.
    pub(super) fn note_input(&self) {
        self.workflows.lock().values_mut().for_each(|tries| tries.quiet_until = None);
    }

    /// A claim that is closing continues only for its pending tries, so no further ones join them.
    pub(crate) fn set_closing(&self, is_closing: bool) {
        self.is_closing.store(is_closing, Ordering::Relaxed);
    }

    pub(super) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::Relaxed)
    }

    pub(crate) fn abort(&self) {
        self.workflows.lock().clear();
    }
}

/// The key of its workflow's record, if the message is a wake.
pub(super) fn woken_record(message: &Message) -> Option<String> {
    let Control::Wake { .. } = Control::of(message)? else { return None };
    Some(keys::record(message.session_id.as_ref()?, keys::slot_in(message.message_id.as_ref()?.as_str())?))
}
