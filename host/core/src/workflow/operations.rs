//! Follows a function's commands, and records how its operations end.

use std::{collections::BTreeMap, time::Duration};

use super::{
    agenda::{Due, Source},
    calls::CallRoutes,
    history::History,
    journal::{Details, Entry},
    protocol::{Call, Command, Document, Ending, Operation, OperationId, Resolution, StoredMessage, kind},
    record::{CallWait, OpenOperation, Phase, ScopeWait, StepRetry, StepWait, Wait},
    turn::Turn,
};
use crate::{
    call::{self, Progress, Reply},
    excerpt::excerpt,
    identity::derived,
    outcome::{Failure, Outcome, clip},
    problem::Problem,
    time::{Timestamp, doubled},
};

/// How many operations a journal holds.
pub const MAX_OPERATIONS: u32 = 20_000;
pub const MAX_JOURNAL_BYTES: usize = 64 << 20;
/// How many operations can be open at a time. Every turn rewrites their list.
pub const MAX_OPEN: usize = 1_000;
const MAX_STATUS: usize = 64 << 10;
/// Every turn rewrites the keys of the open receives.
const MAX_KEY: usize = 1 << 10;
pub(super) const MAX_NAME: usize = 500;
const MAX_DELAY: Duration = Duration::from_secs(3_650 * 86_400);
const FIRST_RETRY: Duration = Duration::from_secs(1);
const LONGEST_RETRY: Duration = Duration::from_secs(30);

fn invalid(text: impl Into<String>) -> Failure {
    Failure::new(kind::INVALID, text)
}

impl Turn {
    /// Whether [`Self::apply`] can follow the commands. `ending` is the operation whose resolution they respond to, if
    /// that is not recorded yet.
    pub fn check(&self, commands: &[Command], ending: Option<OperationId>) -> Result<(), Failure> {
        let workflow = &self.workflow;
        self.check_scopes(commands, ending)?;
        // For each operation that the response changes, whether the function awaits it afterwards.
        let mut changed = BTreeMap::from_iter(ending.map(|id| (id, false)));
        let mut operations = workflow.journal.operations;
        for (index, command) in commands.iter().enumerate() {
            match command {
                Command::Open(id, operation) => {
                    self.check_operation(operation)?;
                    operations += 1;
                    changed.insert(*id, true);
                }
                Command::Abandon(id) => _ = changed.insert(*id, false),
                Command::SetStatus(Some(status)) if status.body.0.len() > MAX_STATUS => {
                    let text = format!("the status has {} bytes; the limit is {MAX_STATUS}", status.body.0.len());
                    return Err(Failure::new(kind::LIMIT, text));
                }
                Command::End(_) if index + 1 == commands.len() => return Ok(()),
                Command::End(_) => return Err(invalid("the function gave a command after its end")),
                _ => {}
            }
        }
        // A workflow that has failed at a limit needs room for its compensation.
        let room: u8 = if workflow.cancellation.is_some() { 2 } else { 1 };
        let opened = changed.values().filter(|is_awaited| **is_awaited).count();
        let others = workflow.operations.iter().filter(|(id, it)| !changed.contains_key(id) && !it.is_abandoned());
        let exceeded = if opened + workflow.operations.len() > MAX_OPEN && opened + others.count() > MAX_OPEN {
            format!("at most {MAX_OPEN} operations can be open at a time; start them in groups")
        } else if operations > MAX_OPERATIONS * u32::from(room) {
            format!("a journal holds at most {MAX_OPERATIONS} operations; restart the workflow before it has that many")
        } else if workflow.journal.bytes > MAX_JOURNAL_BYTES * usize::from(room) {
            format!("a journal holds at most {} MiB; restart the workflow, or return less", MAX_JOURNAL_BYTES >> 20)
        } else {
            return Ok(());
        };
        Err(Failure::new(kind::LIMIT, exceeded))
    }

    fn check_operation(&self, operation: &Operation) -> Result<(), Failure> {
        let name = operation.name();
        if name.len() > MAX_NAME || name.chars().any(char::is_control) {
            let name = excerpt(&name, 100);
            return Err(invalid(format!("the name {name:?} has control characters, or more than {MAX_NAME} bytes")));
        }
        let delay = match operation {
            Operation::Step { name, .. } if name.trim().is_empty() => return Err(invalid("a step needs a name")),
            Operation::Step { limits, .. }
                if limits.timeout == Some(Duration::ZERO) || limits.max_attempts == Some(0) =>
            {
                return Err(invalid(format!("the timeout and the attempts of `{name}` must be greater than zero")));
            }
            Operation::Step { give_up_after, limits, .. } => limits.timeout.max(*give_up_after),
            Operation::Sleep(delay) => Some(*delay),
            Operation::Receive { event_types, .. } if event_types.is_empty() => {
                return Err(invalid("a receive needs a type"));
            }
            Operation::Receive { key: Some(key), .. } if !key.is_object() || key.to_string().len() > MAX_KEY => {
                return Err(invalid(format!("the key of `{name}` must be a JSON object of at most {MAX_KEY} bytes")));
            }
            Operation::Receive { event_types, timeout, .. } => {
                let receives = self.workflow.version.as_ref().map_or(&[][..], |version| &version.receives);
                if let Some(other) = event_types.iter().find(|event_type| !receives.contains(event_type)) {
                    return Err(invalid(format!("cannot receive {other}: add it to the workflow's `receives`")));
                }
                *timeout
            }
            Operation::Call(call) if call.event_type.as_str().trim().is_empty() => {
                return Err(invalid("a call needs a type"));
            }
            Operation::Call(call) if call.entity.trim().is_empty() => return Err(invalid("a call needs an entity")),
            Operation::Call(Call { session: Some(session), .. }) if session.as_str().trim().is_empty() => {
                return Err(invalid(format!("the session of `{name}` must not be blank")));
            }
            Operation::Call(_) => None,
            Operation::Scope { timeout } => *timeout,
        };
        if delay.is_some_and(|delay| delay > MAX_DELAY) {
            return Err(invalid(format!("`{name}` cannot wait for more than 3650 days")));
        }
        Ok(())
    }

    /// Follows checked commands, which `history` has already. Returns the function's ending, which the caller has to
    /// apply.
    pub fn apply(&mut self, commands: Vec<Command>, routes: &CallRoutes<'_>, history: &History) -> Option<Ending> {
        self.workflow.journal.push_response(&commands);
        self.workflow.is_unwinding = false;
        let mut opened = Vec::new();
        // A later command of the same response can cancel them.
        let mut calls = Vec::new();
        let mut changed = Vec::new();
        for command in commands {
            match command {
                Command::Open(id, operation) => {
                    opened.extend(operation.has_effects().then_some(id));
                    calls.extend(self.open(id, operation).map(|call| (id, call)));
                }
                Command::Abandon(id) => self.abandon(id),
                Command::Join(id, _) | Command::Close { id, .. } | Command::Cancel(id) => changed.push(id),
                Command::SetStatus(status) => self.workflow.status = status,
                Command::End(ending) => return Some(ending),
                Command::DeclareUndo(_) | Command::UndoScope(_) | Command::DropUndos(_) | Command::NoteBody(_) => {}
            }
        }
        self.workflow.adopt_standings(&changed, history);
        self.report_unshielded(&opened);
        for (id, call) in calls {
            self.send_call(id, &call, history.call_token(&self.workflow, id), None, routes);
        }
        None
    }

    /// Takes from a replay what the journal does not record, and another version may have changed.
    pub(super) fn adopt(&mut self, history: &History) {
        self.workflow.adopt_scopes(history);
        for (id, open) in &mut self.workflow.operations {
            if let Wait::Step(step) = &mut open.wait {
                match history.operation(*id) {
                    Some(Operation::Step { limits, .. }) => step.max_attempts = limits.max_attempts,
                    _ => step.is_abandoned = true,
                }
            }
            if let Wait::Receive { key, cursors, .. } = &mut open.wait
                && let Some(Operation::Receive { key: replayed, .. }) = history.operation(*id)
                && key != replayed
            {
                key.clone_from(replayed);
                cursors.clear();
            }
        }
    }

    /// Takes back the outcome at a position of the journal. `operation` is `None` if the function has abandoned it.
    /// Returns a call that has to be sent.
    pub(super) fn retract(&mut self, position: u64, id: OperationId, operation: Option<Operation>) -> Option<Call> {
        self.workflow.journal.retract(position);
        let operation = operation?;
        self.note(format!("{}: reopened", operation.name()));
        self.open(id, operation)
    }

    /// Returns a call that has to be sent.
    fn open(&mut self, id: OperationId, operation: Operation) -> Option<Call> {
        let name = operation.name();
        let opened_at = self.workflow.clock;
        let mut call = None;
        let wait = match operation {
            Operation::Step { give_up_after, is_cancellable, limits, .. } => {
                let give_up_after = give_up_after.map(|time| u64::try_from(time.as_millis()).unwrap_or(u64::MAX));
                Wait::Step(StepWait {
                    give_up_after,
                    is_cancellable,
                    max_attempts: limits.max_attempts,
                    ..StepWait::default()
                })
            }
            Operation::Sleep(delay) => Wait::Sleep { until: opened_at.after(delay) },
            Operation::Receive { event_types, timeout, key } => {
                let until = timeout.map(|timeout| opened_at.after(timeout));
                Wait::Receive { event_types, until, key, cursors: BTreeMap::new() }
            }
            Operation::Call(opened) => {
                call = Some(opened);
                Wait::Call(CallWait::default())
            }
            Operation::Scope { timeout } => Wait::Scope(ScopeWait {
                until: timeout.map(|timeout| opened_at.after(timeout)),
                ..ScopeWait::default()
            }),
        };
        self.workflow.operations.insert(id, OpenOperation::new(name, opened_at, wait));
        call
    }

    pub(super) fn abandon(&mut self, id: OperationId) {
        match self.workflow.operations.get_mut(&id).map(|operation| &mut operation.wait) {
            Some(Wait::Call(call)) if call.sent.is_some() || call.answered_at.is_some() => call.is_abandoned = true,
            Some(Wait::Step(step)) if step.is_under_way() => step.is_abandoned = true,
            _ => _ = self.workflow.operations.remove(&id),
        }
    }

    /// The time that the function sees when this operation ends.
    pub fn time_of(&self, due: &Due) -> Timestamp {
        self.workflow.clock.max(if due.is_step() { self.now } else { due.at })
    }

    /// Ends an operation. The function's response follows with [`Self::apply`], in this turn or the next.
    pub fn record(&mut self, due: &Due, resolution: Resolution) {
        let at = self.time_of(due);
        let Some(operation) = self.workflow.operations.remove(&due.id) else { return };
        if let (Source::Signal(slot), Resolution::Received(signal)) = (&due.source, &resolution) {
            self.remove_signal(slot, signal);
        }
        if operation.is_committed_step() {
            self.delete_unless_new(self.workflow.data_keys().answer(due.id));
        } else if matches!(operation.wait, Wait::Call(CallWait { answered_at: Some(_), .. })) {
            self.delete(self.workflow.data_keys().answer(due.id));
        }
        let result = match &resolution {
            Resolution::Returned(_) | Resolution::Received(_) => "done".to_owned(),
            Resolution::Elapsed if matches!(operation.wait, Wait::Sleep { .. }) => "done".to_owned(),
            Resolution::Elapsed => "timed out".to_owned(),
            Resolution::Failed(failure) => format!("failed as {}", failure.kind),
            Resolution::Cancelled(_) => "cancelled".to_owned(),
        };
        self.note(format!("{}: {result}", operation.name));
        self.workflow.awaits_input_since = None;
        self.workflow.clock = at;
        if due.is_step() || operation.is_committed_step() {
            self.workflow.last_step_end = at;
        }
        self.keeps_recording |= due.is_step() && matches!(resolution, Resolution::Failed(_));
        let is_cancelled = matches!(resolution, Resolution::Cancelled(_));
        if is_cancelled {
            self.note_delivered_cancellation(&operation);
        }
        let details = match operation.wait {
            _ if is_cancelled && operation.is_reported => Some(Details::Unshielded),
            Wait::Step(step) => Some(Details::Tries(step.tries)),
            Wait::Call(call) if !call.tries.is_empty() => Some(Details::Tries(call.tries)),
            Wait::Call(call) => call.sent.map(Details::Call),
            Wait::Sleep { .. } | Wait::Receive { .. } | Wait::Scope(_) => None,
        };
        self.workflow.journal.push(Entry::Finished { id: due.id, at, resolution, details });
    }

    /// Schedules the next try of a step whose try, begun at `began`, has failed. Returns the step's failure instead if
    /// it has no time or attempt left.
    pub fn retry_step(
        &mut self,
        id: OperationId,
        began: Timestamp,
        error: &str,
        retry_after: Option<Duration>,
    ) -> Result<(), Failure> {
        let now = self.now;
        let tries = self.workflow.next_try(id);
        let Some(OpenOperation { name, wait: Wait::Step(step), .. }) = self.workflow.operations.get_mut(&id) else {
            return Err(invalid(format!("operation {id} is not an open step")));
        };
        let first_try_at = step.retry.as_ref().map_or(began, |retry| retry.first_try_at);
        let deadline = step.give_up_after.map(|millis| first_try_at.after(Duration::from_millis(millis)));
        if deadline.is_some_and(|deadline| deadline <= now) || step.max_attempts.is_some_and(|limit| tries >= limit) {
            return Err(Failure::new(kind::GAVE_UP, clip(&format!("{name}: gave up at try {tries}: {error}"))));
        }
        let backoff = doubled(FIRST_RETRY, tries - 1).min(LONGEST_RETRY);
        let (error, retry_after) = crate::retry::limit_requested_delay(error, retry_after);
        let next_try_at = now.after(backoff.max(retry_after.unwrap_or_default()));
        let next_try_at = deadline.map_or(next_try_at, |deadline| deadline.min(next_try_at));
        let error = excerpt(&error, 1_000).into_owned();
        let note = format!("{name}: try {tries} failed, and the next is at {next_try_at}: {error}");
        step.retry = Some(StepRetry { tries, first_try_at, next_try_at, error });
        self.note(note);
        self.has_failed_try = true;
        Ok(())
    }

    /// Ends the workflow with the function's return value.
    pub fn complete(&mut self, output: Option<Document>) {
        let reply = output.as_ref().map(|output| Reply {
            event_type: None,
            content_type: output.content_type.clone(),
            body: output.body.0.clone(),
        });
        self.note("the workflow has completed".to_owned());
        self.end(Phase::Completed(output));
        let cause = self.new_cause();
        self.tell_caller(Progress::Completed, reply, &cause);
    }

    pub fn discard(&mut self, reason: &str) {
        let failure = Failure::new(call::kind::DISCARDED, clip(reason));
        self.end_without_result(Phase::Failed(failure.clone()), failure);
    }

    /// The function has not caught its cancellation.
    pub fn end_as_cancelled(&mut self) {
        let reason = self.cancellation_reason();
        self.end_without_result(Phase::Cancelled(reason.clone()), Failure::new(kind::CANCELLED, reason));
    }

    /// Ends a workflow that has compensated for the error that its caller has caught.
    pub(super) fn end_as_dismissed(&mut self, error: Problem) {
        let failure = Failure::from(error.clone());
        self.note_ending(&failure);
        self.end(Phase::Failed(failure.clone()));
        self.update_call_record(Progress::Failed { failure, outcome: Outcome::Skipped }, None);
        self.answer_with_error(error, None);
    }

    fn end_without_result(&mut self, phase: Phase, failure: Failure) {
        self.note_ending(&failure);
        self.end(phase);
        let cause = self.new_cause();
        self.tell_caller(Progress::Failed { failure, outcome: Outcome::Skipped }, None, &cause);
    }

    fn note_ending(&mut self, failure: &Failure) {
        self.note(format!("the workflow has ended as {}: {}", failure.kind, failure.text));
        self.quotes_ending = true;
    }

    /// Begins a new journal. The caller, the status, kept signals and a cancellation that is still pending stay.
    pub fn restart(&mut self, message: StoredMessage) {
        self.close_operations(false);
        self.delete_journal();
        let workflow = &mut self.workflow;
        workflow.cancellation.take_if(|cancellation| cancellation.is_raised);
        workflow.is_interrupted &= workflow.cancellation.is_some();
        workflow.reordered_until = None;
        workflow.has_undos = false;
        workflow.restricts_random_bytes = true;
        workflow.secret = derived(&["restart", &workflow.secret]).to_string();
        workflow.clock = workflow.clock.max(self.now);
        workflow.journal.push(Entry::Started { at: workflow.clock, message });
        // Every version fits an empty journal.
        if let Some(version) = &mut workflow.version {
            version.unfit = None;
        }
        self.note("the workflow has restarted".to_owned());
    }
}
