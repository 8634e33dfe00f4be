//! Collects a function's requests into responses, and keeps the tree of its open scopes and operations.
//!
//! The SDKs therefore keep only closures, promises and errors. They do not need to know what is open in order to end a
//! function, to notice that it is stuck, or to report a missing `await`.

use std::collections::{BTreeMap, BTreeSet};

use super::protocol::{Command, Ending, Membership, Operation, OperationId, WORKFLOW_SCOPE};

/// Belongs to one instance of a function. It depends only on that instance's tasks, so a replay rebuilds it.
#[derive(Debug, Clone, Default)]
pub struct Ledger {
    open: BTreeMap<OperationId, Member>,
    /// The scopes that the function's end does not cancel, including those that have ended.
    shielded_scopes: BTreeSet<OperationId>,
    commands: Vec<Command>,
    /// How the function has ended in this task: an `End`, or the `Close` of the workflow's scope.
    exit: Option<Command>,
    /// An earlier task has had an exit.
    has_exited: bool,
    /// The current task is the outcome of the workflow's scope.
    is_concluding: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Member {
    /// A step or a call.
    Work,
    /// A sleep or a receive.
    Wait,
    /// A step or a call that the function has dropped. It may still be running.
    DroppedWork,
    /// A scope whose body is running.
    Scope,
    ClosedScope,
}

/// What follows a call of `handle`.
#[derive(Debug, PartialEq, Eq)]
pub enum TaskEnd {
    /// The function's response is complete. `warning` is for its author.
    Respond { commands: Vec<Command>, warning: Option<String> },
    /// No outcome can continue the function. Give it the outcome of [`WORKFLOW_SCOPE`] at once, so that it can raise
    /// its error. Both tasks form one response.
    Conclude,
}

impl Ledger {
    /// Precedes the task that delivers this outcome.
    pub fn note_outcome(&mut self, id: OperationId) {
        self.open.remove(&id);
        self.is_concluding = id == WORKFLOW_SCOPE;
    }

    pub fn add(&mut self, command: Command) {
        match &command {
            Command::End(_) | Command::Close { id: WORKFLOW_SCOPE, .. } => return self.exit = Some(command),
            Command::Open(id, Operation::Scope { .. }) => _ = self.open.insert(*id, Member::Scope),
            Command::Open(id, operation) if operation.has_effects() => _ = self.open.insert(*id, Member::Work),
            Command::Open(id, _) => _ = self.open.insert(*id, Member::Wait),
            Command::Join(id, membership) => {
                if self.open.get(id) == Some(&Member::Scope) && self.is_shielded(*membership) {
                    self.shielded_scopes.insert(*id);
                }
            }
            Command::Close { id, .. } => _ = self.open.insert(*id, Member::ClosedScope),
            Command::Abandon(id) => {
                if matches!(self.open.remove(id), Some(Member::Work | Member::DroppedWork)) {
                    self.open.insert(*id, Member::DroppedWork);
                }
            }
            Command::Cancel(_) | Command::SetStatus(_) => {}
        }
        self.commands.push(command);
    }

    /// Follows a call of `handle` that has returned `done`.
    pub fn end_task(&mut self) -> TaskEnd {
        let mut warning = None;
        let exit = self.exit.take();
        let is_first_exit = exit.is_some() && !std::mem::replace(&mut self.has_exited, true);
        match exit {
            Some(exit) if is_first_exit && !self.open.is_empty() => {
                if matches!(&exit, Command::End(ending) if *ending != Ending::Cancelled) {
                    warning = self.describe_forgotten();
                }
                let has_failed = matches!(exit, Command::Close { has_failed: true, .. });
                self.commands.push(Command::Close { id: WORKFLOW_SCOPE, has_failed });
                self.open.insert(WORKFLOW_SCOPE, Member::ClosedScope);
            }
            Some(end @ Command::End(_)) => self.commands.push(end),
            _ if is_first_exit || !(self.is_concluding || self.expects_outcome()) => {
                self.note_outcome(WORKFLOW_SCOPE);
                return TaskEnd::Conclude;
            }
            _ => {}
        }
        TaskEnd::Respond { commands: std::mem::take(&mut self.commands), warning }
    }

    fn expects_outcome(&self) -> bool {
        self.open.values().any(|member| matches!(member, Member::Work | Member::Wait | Member::ClosedScope))
    }

    fn is_shielded(&self, membership: Membership) -> bool {
        membership.is_shielded || self.shielded_scopes.contains(&membership.scope)
    }

    /// Names the steps and calls of this response, which the function's end cancels before they can begin.
    fn describe_forgotten(&self) -> Option<String> {
        let mut forgotten = BTreeMap::new();
        for command in &self.commands {
            match command {
                Command::Open(id, Operation::Step { name, .. }) => _ = forgotten.insert(id, format!("step {name}")),
                Command::Open(id, Operation::Call(call)) => {
                    forgotten.insert(id, format!("call {}", call.event_type));
                }
                Command::Join(id, membership) if self.is_shielded(*membership) => _ = forgotten.remove(id),
                Command::Cancel(id) | Command::Abandon(id) => _ = forgotten.remove(id),
                _ => {}
            }
        }
        let mut seen = BTreeSet::new();
        let names = Vec::from_iter(forgotten.values().map(String::as_str).filter(|name| seen.insert(*name)));
        (!names.is_empty())
            .then(|| format!("the workflow ended before these ran: {}; is an await missing?", names.join(", ")))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::workflow::StepLimits;

    const END: Command = Command::End(Ending::Returned(None));
    const SCOPE: Operation = Operation::Scope { timeout: None };

    fn close(id: OperationId, has_failed: bool) -> Command {
        Command::Close { id, has_failed }
    }

    fn step(name: &str) -> Operation {
        let limits = StepLimits::default();
        Operation::Step { name: name.into(), give_up_after: None, is_cancellable: true, arguments: None, limits }
    }

    fn open(ledger: &mut Ledger, id: OperationId, operation: Operation, scope: OperationId, is_shielded: bool) {
        ledger.add(Command::Open(id, operation));
        ledger.add(Command::Join(id, Membership { scope, is_shielded }));
    }

    /// The response's last command, and its warning.
    fn respond(ledger: &mut Ledger) -> (Option<Command>, Option<String>) {
        let TaskEnd::Respond { mut commands, warning } = ledger.end_task() else { panic!("expected a response") };
        (commands.pop(), warning)
    }

    #[test]
    fn a_function_ends_only_after_its_open_work() {
        let mut ledger = Ledger::default();
        open(&mut ledger, 1, step("pay"), WORKFLOW_SCOPE, false);
        respond(&mut ledger);
        let mut finished = ledger.clone();
        finished.note_outcome(1);
        finished.add(END);
        assert_eq!(respond(&mut finished), (Some(END), None));

        ledger.add(Command::Abandon(1));
        ledger.add(END);
        assert_eq!(respond(&mut ledger), (Some(close(WORKFLOW_SCOPE, false)), None));
        ledger.note_outcome(1);
        assert_eq!(respond(&mut ledger), (None, None));
        ledger.note_outcome(WORKFLOW_SCOPE);
        ledger.add(END);
        assert_eq!(respond(&mut ledger), (Some(END), None));
    }

    #[test]
    fn a_failed_function_concludes_at_once_unless_something_is_open() {
        let mut ledger = Ledger::default();
        ledger.add(close(WORKFLOW_SCOPE, true));
        assert_eq!(ledger.end_task(), TaskEnd::Conclude);

        let mut ledger = Ledger::default();
        open(&mut ledger, 1, step("pay"), WORKFLOW_SCOPE, false);
        ledger.add(close(WORKFLOW_SCOPE, true));
        assert_eq!(respond(&mut ledger), (Some(close(WORKFLOW_SCOPE, true)), None));
    }

    #[test]
    fn a_stuck_function_concludes_once() {
        let mut ledger = Ledger::default();
        open(&mut ledger, 1, SCOPE, WORKFLOW_SCOPE, false);
        open(&mut ledger, 2, Operation::Sleep(Duration::ZERO), 1, false);
        respond(&mut ledger);
        ledger.add(Command::Abandon(2));
        let mut closed = ledger.clone();
        closed.add(close(1, false));
        assert_eq!(respond(&mut closed), (Some(close(1, false)), None));

        assert_eq!(ledger.end_task(), TaskEnd::Conclude);
        assert_eq!(respond(&mut ledger), (Some(Command::Abandon(2)), None));
    }

    #[test]
    fn the_warning_names_only_the_work_that_the_end_prevents() {
        let mut ledger = Ledger::default();
        open(&mut ledger, 1, step("mail"), WORKFLOW_SCOPE, false);
        open(&mut ledger, 2, step("mail"), WORKFLOW_SCOPE, false);
        open(&mut ledger, 3, step("shielded"), WORKFLOW_SCOPE, true);
        open(&mut ledger, 4, SCOPE, WORKFLOW_SCOPE, true);
        open(&mut ledger, 5, SCOPE, 4, false);
        open(&mut ledger, 6, step("in a shielded scope"), 5, false);
        open(&mut ledger, 7, step("cancelled"), WORKFLOW_SCOPE, false);
        ledger.add(Command::Cancel(7));
        let mut cancelled = ledger.clone();
        cancelled.add(Command::End(Ending::Cancelled));
        assert_eq!(respond(&mut cancelled).1, None);

        ledger.add(END);
        let warning = respond(&mut ledger).1.unwrap();
        assert_eq!(warning, "the workflow ended before these ran: step mail; is an await missing?");
    }
}
