//! Collects a function's requests into responses, and keeps the tree of its open scopes and operations.
//!
//! The SDKs therefore keep only closures, promises and errors. They do not need to know what is open in order to end a
//! function, to notice that it is stuck, or to report a missing `await`.

use std::collections::{BTreeMap, BTreeSet};

use super::protocol::{Command, Ending, Membership, Operation, OperationId, Resolution, WORKFLOW_SCOPE};

/// How many forgotten operations an error names.
const NAMED_OPERATIONS: usize = 5;

/// Belongs to one instance of a function. It depends only on that instance's tasks, so a replay rebuilds it.
#[derive(Debug, Clone, Default)]
pub struct Ledger {
    open: BTreeMap<OperationId, Member>,
    /// Where each open scope belongs.
    scopes: BTreeMap<OperationId, Membership>,
    /// The open scopes that end with an error.
    failed_scopes: BTreeSet<OperationId>,
    /// The current task has ended a wait or delivered an error. The function may then leave other branches behind.
    may_leave_work: bool,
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
    /// The function's response is complete.
    Respond(Vec<Command>),
    /// The function fails as `workflow-invalid`, with this text.
    Invalid(String),
    /// No outcome can continue the function. Give it the outcome of [`WORKFLOW_SCOPE`] at once, so that it can raise
    /// its error. Both tasks form one response.
    Conclude,
}

impl Ledger {
    /// Precedes the task that delivers this outcome.
    pub fn note_outcome<M>(&mut self, id: OperationId, resolution: &Resolution<M>) {
        self.open.remove(&id);
        self.scopes.remove(&id);
        let is_error = matches!(resolution, Resolution::Failed(_) | Resolution::Cancelled(_));
        self.may_leave_work = self.failed_scopes.remove(&id) || is_error;
        self.is_concluding = id == WORKFLOW_SCOPE;
    }

    /// A `w.wait` has ended in the current task.
    pub fn note_wait_end(&mut self) {
        self.may_leave_work = true;
    }

    pub fn add(&mut self, command: Command) {
        match &command {
            Command::End(_) | Command::Close { id: WORKFLOW_SCOPE, .. } => return self.exit = Some(command),
            Command::Open(id, Operation::Scope { .. }) => _ = self.open.insert(*id, Member::Scope),
            Command::Open(id, operation) if operation.has_effects() => _ = self.open.insert(*id, Member::Work),
            Command::Open(id, _) => _ = self.open.insert(*id, Member::Wait),
            Command::Join(id, membership) => {
                if self.open.get(id) == Some(&Member::Scope) {
                    self.scopes.insert(*id, *membership);
                }
            }
            Command::Close { id, .. } => _ = self.open.insert(*id, Member::ClosedScope),
            Command::Abandon(id) => {
                if matches!(self.open.remove(id), Some(Member::Work | Member::DroppedWork)) {
                    self.open.insert(*id, Member::DroppedWork);
                }
            }
            Command::UndoScope(id) => _ = self.failed_scopes.insert(*id),
            Command::Cancel(_)
            | Command::DeclareUndo(_)
            | Command::DropUndos(_)
            | Command::NoteBody(_)
            | Command::SetStatus(_) => {}
        }
        self.commands.push(command);
    }

    /// Follows a call of `handle` that has returned `done`.
    pub fn end_task(&mut self) -> TaskEnd {
        if let Some(text) = self.describe_forgotten() {
            return TaskEnd::Invalid(text);
        }
        let exit = self.exit.take();
        let is_first_exit = exit.is_some() && !std::mem::replace(&mut self.has_exited, true);
        match exit {
            Some(exit) if is_first_exit && !self.open.is_empty() => {
                let has_failed = matches!(exit, Command::Close { has_failed: true, .. });
                self.commands.push(Command::Close { id: WORKFLOW_SCOPE, has_failed });
                self.open.insert(WORKFLOW_SCOPE, Member::ClosedScope);
            }
            Some(end @ Command::End(_)) => self.commands.push(end),
            _ if is_first_exit || !(self.is_concluding || self.expects_outcome()) => {
                self.note_outcome(WORKFLOW_SCOPE, &Resolution::<()>::Returned(None));
                return TaskEnd::Conclude;
            }
            _ => {}
        }
        TaskEnd::Respond(std::mem::take(&mut self.commands))
    }

    fn expects_outcome(&self) -> bool {
        self.open.values().any(|member| matches!(member, Member::Work | Member::Wait | Member::ClosedScope))
    }

    /// Names the steps and calls of this response that the return of a scope or the function cancels before they begin.
    fn describe_forgotten(&self) -> Option<String> {
        if self.may_leave_work || self.open.is_empty() {
            return None;
        }
        let has_returned = matches!(&self.exit, Some(Command::End(ending)) if *ending != Ending::Cancelled);
        let mut returned = BTreeSet::from_iter(has_returned.then_some(WORKFLOW_SCOPE));
        // The function has ended these itself, with all of their members.
        let mut cancelled = BTreeSet::new();
        for command in &self.commands {
            match command {
                Command::Close { id, has_failed: false } if !self.failed_scopes.contains(id) => returned.insert(*id),
                Command::Close { id, .. } | Command::Cancel(id) | Command::Abandon(id) => cancelled.insert(*id),
                _ => continue,
            };
        }
        if returned.is_empty() {
            return None;
        }
        let mut subject = None;
        let mut names = Vec::new();
        for pair in self.commands.windows(2) {
            let [Command::Open(id, operation), Command::Join(_, membership)] = pair else { continue };
            if !operation.has_effects() || cancelled.contains(id) {
                continue;
            }
            let mut around = self.scopes_around(*membership).take_while(|scope| !cancelled.contains(scope));
            let Some(scope) = around.find(|scope| returned.contains(scope)) else { continue };
            subject.get_or_insert(if scope == WORKFLOW_SCOPE { "the workflow" } else { "a scope" });
            let name = format!("`{}`", operation.name());
            if names.len() < NAMED_OPERATIONS && !names.contains(&name) {
                names.push(name);
            }
        }
        Some(format!(
            "{} has returned before {} could begin. Await every step and call, or shield one that should outlast it",
            subject?,
            names.join(", ")
        ))
    }

    /// The scopes whose end cancels an operation, from the innermost.
    fn scopes_around(&self, membership: Membership) -> impl Iterator<Item = OperationId> {
        let outer = |membership: &Membership| (!membership.is_shielded).then_some(membership.scope);
        // The turn refuses a scope whose id is not above its parent's.
        std::iter::successors(outer(&membership), move |id| self.scopes.get(id).and_then(outer).filter(|it| it < id))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::workflow::StepLimits;

    const END: Command = Command::End(Ending::Returned(None));
    const DONE: Resolution = Resolution::Returned(None);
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

    /// The response's last command.
    fn respond(ledger: &mut Ledger) -> Option<Command> {
        let TaskEnd::Respond(mut commands) = ledger.end_task() else { panic!("expected a response") };
        commands.pop()
    }

    #[test]
    fn a_function_ends_only_after_its_open_work() {
        let mut ledger = Ledger::default();
        open(&mut ledger, 1, step("pay"), WORKFLOW_SCOPE, false);
        respond(&mut ledger);
        let mut finished = ledger.clone();
        finished.note_outcome(1, &DONE);
        finished.add(END);
        assert_eq!(respond(&mut finished), Some(END));

        ledger.add(Command::Abandon(1));
        ledger.add(END);
        assert_eq!(respond(&mut ledger), Some(close(WORKFLOW_SCOPE, false)));
        ledger.note_outcome(1, &DONE);
        assert_eq!(respond(&mut ledger), None);
        ledger.note_outcome(WORKFLOW_SCOPE, &DONE);
        ledger.add(END);
        assert_eq!(respond(&mut ledger), Some(END));
    }

    #[test]
    fn a_failed_function_concludes_at_once_unless_something_is_open() {
        let mut ledger = Ledger::default();
        ledger.add(close(WORKFLOW_SCOPE, true));
        assert_eq!(ledger.end_task(), TaskEnd::Conclude);

        let mut ledger = Ledger::default();
        open(&mut ledger, 1, step("pay"), WORKFLOW_SCOPE, false);
        ledger.add(close(WORKFLOW_SCOPE, true));
        assert_eq!(respond(&mut ledger), Some(close(WORKFLOW_SCOPE, true)));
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
        assert_eq!(respond(&mut closed), Some(close(1, false)));

        assert_eq!(ledger.end_task(), TaskEnd::Conclude);
        assert_eq!(respond(&mut ledger), Some(Command::Abandon(2)));
    }

    fn refusal(ledger: &mut Ledger) -> String {
        let TaskEnd::Invalid(text) = ledger.end_task() else { panic!("expected a refusal") };
        text
    }

    #[test]
    fn a_return_fails_only_for_the_work_that_it_prevents() {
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
        assert_eq!(respond(&mut cancelled), Some(close(WORKFLOW_SCOPE, false)));

        ledger.add(END);
        let mut raced = ledger.clone();
        raced.note_wait_end();
        assert_eq!(respond(&mut raced), Some(close(WORKFLOW_SCOPE, false)));
        assert!(refusal(&mut ledger).starts_with("the workflow has returned before `step mail` could begin."));
    }

    #[test]
    fn a_scope_that_returns_fails_for_forgotten_work_unless_it_follows_an_error() {
        let mut ledger = Ledger::default();
        open(&mut ledger, 1, SCOPE, WORKFLOW_SCOPE, true);
        open(&mut ledger, 2, step("first"), 1, false);
        respond(&mut ledger);
        let finish = |resolution: Resolution, has_thrown: bool| {
            let mut ledger = ledger.clone();
            ledger.note_outcome(2, &resolution);
            open(&mut ledger, 3, step("second"), 1, false);
            if has_thrown {
                ledger.add(Command::UndoScope(1));
            }
            ledger.add(close(1, false));
            ledger
        };
        assert!(refusal(&mut finish(DONE, false)).starts_with("a scope has returned before `step second` could"));
        assert_eq!(respond(&mut finish(DONE, true)), Some(close(1, false)));
        assert_eq!(respond(&mut finish(Resolution::Cancelled(String::new()), false)), Some(close(1, false)));
    }
}
