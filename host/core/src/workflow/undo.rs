//! Runs the undos that a function has declared. They are ordinary shielded steps, which the host opens for it.
//!
//! [`Undos`] stands between one instance of the function and the turn. It follows from that instance's outcomes and
//! responses alone, so a replay rebuilds it, and the journal needs no entry for a declaration.

use std::{
    collections::{BTreeMap, BTreeSet},
    mem::take,
    time::Duration,
};

use super::{
    operations::MAX_NAME,
    protocol::{
        Command, Document, Ending, Membership, Operation, OperationId, Resolution, StepLimits, WORKFLOW_SCOPE, kind,
        undo_id, undone_id,
    },
    record::Workflow,
};
use crate::outcome::Failure;

const UNASKED: &str = "`Cancelled` has left the function, but nobody has cancelled the workflow. The function has used \
    the `w` of a scope that had ended, or has awaited an operation that it had cancelled. Use the `w` of a scope only \
    inside that scope, or catch `Cancelled`";

impl Workflow {
    /// Whether this undo is open, or may be among the next `count`.
    pub fn is_about_to_undo(&self, id: OperationId, count: u32) -> bool {
        undone_id(id).is_some() && self.operations.range(id..id.saturating_add(count)).next().is_some()
    }

    /// Whether the outcome at this position of the journal comes after the function's last one.
    pub fn has_function_ended_by(&self, position: u64) -> bool {
        self.cancellation.as_ref().and_then(|it| it.function_ends_at).is_some_and(|end| end <= position)
    }
}

#[derive(Debug, Clone, Default)]
pub struct Undos {
    /// Of the operations that have no outcome yet, with their scopes.
    declared: BTreeMap<OperationId, (OperationId, Undo)>,
    /// The workflow's own scope is added when it is first needed.
    scopes: BTreeMap<OperationId, Scope>,
    /// By the id of the undo that each has open.
    rollbacks: BTreeMap<OperationId, Rollback>,
    /// How many operations with an undo have succeeded.
    successes: u64,
    result_bytes: usize,
    /// The function gets no further outcome.
    has_function_ended: bool,
}

#[derive(Debug, Clone)]
struct Undo {
    operation: OperationId,
    /// Of the operation, such as `step hotel`.
    name: String,
    timeout: Option<Duration>,
    result: Option<Document>,
}

/// In the order in which their operations have succeeded.
type UndoStack = BTreeMap<u64, Undo>;

#[derive(Debug, Clone, Default)]
struct Scope {
    /// The nearest enclosing scope that has not ended.
    parent: OperationId,
    has_failed: bool,
    undos: UndoStack,
}

/// The undos of one scope, which run one after another.
#[derive(Debug, Clone)]
struct Rollback {
    /// The scope that its steps belong to.
    parent: OperationId,
    /// The last one is open.
    undos: UndoStack,
    /// The scope whose outcome the function gets afterwards, and whether that has timed out. `None`: the workflow ends.
    scope: Option<(OperationId, bool)>,
}

/// Who responds to an outcome.
#[derive(Debug, PartialEq, Eq)]
pub enum Recipient<M> {
    /// Give the function this outcome, and pass its response to [`Undos::follow`].
    Function(OperationId, Resolution<M>),
    /// The host has responded in its place.
    Host(Result<Vec<Command>, Failure>),
}

impl Undos {
    pub fn has_function_ended(&self) -> bool {
        self.has_function_ended
    }

    /// The size of the results that it has kept.
    pub fn result_bytes(&self) -> usize {
        self.result_bytes
    }

    /// The result that an open undo gets. `None` unless this operation is one.
    pub fn result_for(&self, id: OperationId) -> Option<Option<Document>> {
        Some(self.rollbacks.get(&id)?.undos.last_key_value()?.1.result.clone())
    }

    /// `skips_function` is [`Workflow::has_function_ended_by`] for this outcome.
    pub fn route<M>(&mut self, id: OperationId, resolution: Resolution<M>, skips_function: bool) -> Recipient<M> {
        let is_first_skip = skips_function && !self.has_function_ended;
        self.has_function_ended |= skips_function;
        match self.take_outcome(id, resolution) {
            Recipient::Function(WORKFLOW_SCOPE, _) if self.has_function_ended => {
                Recipient::Host(Ok(self.roll_back_workflow()))
            }
            Recipient::Host(Err(failure)) => Recipient::Host(Err(failure)),
            recipient if self.has_function_ended => {
                let mut commands = if let Recipient::Host(Ok(commands)) = recipient { commands } else { Vec::new() };
                // This cancels what the function has left open. The outcome of the workflow's scope follows theirs.
                commands.extend(is_first_skip.then_some(Command::Close { id: WORKFLOW_SCOPE, has_failed: false }));
                Recipient::Host(Ok(commands))
            }
            recipient => recipient,
        }
    }

    fn take_outcome<M>(&mut self, id: OperationId, resolution: Resolution<M>) -> Recipient<M> {
        if let Some(mut rollback) = self.rollbacks.remove(&id) {
            if let Resolution::Failed(problem) = resolution {
                // The outcome is not recorded, so a repair tries the undo again.
                return Recipient::Host(Err(problem.into()));
            }
            rollback.undos.pop_last();
            return self.continue_rollback(rollback);
        }
        if let Some((scope, undo)) = self.declared.remove(&id)
            && let Resolution::Returned(result) = &resolution
        {
            self.successes += 1;
            self.result_bytes += result.as_ref().map_or(0, |result| result.body.0.len());
            let scope = self.scopes.entry(self.nearest_scope(scope)).or_default();
            scope.undos.insert(self.successes, Undo { result: result.clone(), ..undo });
        }
        if id != WORKFLOW_SCOPE
            && let Some(Scope { parent, has_failed, undos }) = self.end_scope(id)
        {
            if has_failed {
                let scope = Some((id, matches!(resolution, Resolution::Elapsed)));
                return self.continue_rollback(Rollback { parent, undos, scope });
            }
            self.scopes.entry(parent).or_default().undos.extend(undos);
        }
        Recipient::Function(id, resolution)
    }

    fn nearest_scope(&self, id: OperationId) -> OperationId {
        if self.scopes.contains_key(&id) { id } else { WORKFLOW_SCOPE }
    }

    /// A nested scope can outlive it, if its body waits for something outside. A failure takes its undos along.
    fn end_scope(&mut self, id: OperationId) -> Option<Scope> {
        let mut ended = self.scopes.remove(&id)?;
        let mut family = BTreeSet::from([id]);
        for (inner_id, inner) in self.scopes.range_mut(id..) {
            if family.contains(&inner.parent) {
                family.insert(*inner_id);
                if ended.has_failed {
                    ended.undos.append(&mut inner.undos);
                }
                if inner.parent == id {
                    inner.parent = ended.parent;
                }
            }
        }
        Some(ended)
    }

    fn continue_rollback<M>(&mut self, rollback: Rollback) -> Recipient<M> {
        match rollback.scope {
            Some((id, has_timed_out)) if rollback.undos.is_empty() => {
                Recipient::Function(id, if has_timed_out { Resolution::Elapsed } else { Resolution::Returned(None) })
            }
            _ => Recipient::Host(Ok(self.open_next(rollback))),
        }
    }

    fn roll_back_workflow(&mut self) -> Vec<Command> {
        self.has_function_ended = true;
        let undos = take(&mut self.scopes).into_values().flat_map(|scope| scope.undos).collect();
        self.open_next(Rollback { parent: WORKFLOW_SCOPE, undos, scope: None })
    }

    /// Ends the workflow if no undo is left.
    fn open_next(&mut self, rollback: Rollback) -> Vec<Command> {
        let Some((_, undo)) = rollback.undos.last_key_value() else { return vec![Command::End(Ending::Cancelled)] };
        let id = undo_id(undo.operation);
        let membership = Membership { scope: rollback.parent, is_shielded: true };
        let commands = vec![Command::Open(id, undo.to_step()), Command::Join(id, membership)];
        self.rollbacks.insert(id, rollback);
        commands
    }

    /// Returns the function's response as the turn has to follow it.
    pub fn follow(&mut self, mut commands: Vec<Command>, workflow: &Workflow) -> Result<Vec<Command>, Failure> {
        for (index, command) in commands.iter().enumerate() {
            match command {
                Command::Open(id, Operation::Scope { .. }) => _ = self.scopes.insert(*id, Scope::default()),
                Command::Join(id, membership) => {
                    let parent = self.nearest_scope(membership.scope);
                    self.scopes.entry(*id).and_modify(|scope| scope.parent = parent);
                }
                Command::DeclareUndo(id) => _ = self.declared.insert(*id, Undo::declare(*id, &commands[..index])?),
                Command::UndoScope(id) => _ = self.scopes.entry(*id).and_modify(|scope| scope.has_failed = true),
                Command::DropUndos(id) if self.nearest_scope(*id) != *id => {
                    return Err(invalid("a scope cannot drop its undos after it has ended".to_owned()));
                }
                Command::DropUndos(id) => _ = self.scopes.entry(*id).and_modify(|scope| scope.undos.clear()),
                _ => {}
            }
        }
        match commands.last() {
            Some(Command::End(Ending::Cancelled)) if workflow.cancellation.is_none() => {
                return Err(invalid(UNASKED.to_owned()));
            }
            Some(Command::End(Ending::Cancelled)) => {
                commands.pop();
                commands.extend(self.roll_back_workflow());
            }
            Some(Command::End(Ending::Restarted(_))) => self.check_restart()?,
            _ => {}
        }
        Ok(commands)
    }

    fn check_restart(&self) -> Result<(), Failure> {
        let Some(undo) = self.scopes.values().find_map(|scope| scope.undos.values().next()) else { return Ok(()) };
        Err(invalid(format!(
            "a restart would forget the undo of `{}`. If that work is final, call `w.dropUndos()` (`w.drop_undos()` in \
             Python and Rust) before the restart",
            undo.name
        )))
    }
}

impl Undo {
    /// `earlier` are the commands of the same response. Also returns the operation's scope.
    fn declare(id: OperationId, earlier: &[Command]) -> Result<(OperationId, Self), Failure> {
        let (operation, membership) = match earlier {
            [.., Command::Open(opened, operation), Command::Join(_, membership)]
                if *opened == id && operation.has_effects() =>
            {
                (operation, membership)
            }
            _ => {
                return Err(invalid(format!("the undo of operation {id} must follow the opening of a step or a call")));
            }
        };
        let name = operation.name();
        let mut timeout = None;
        if let Operation::Step { give_up_after, limits, .. } = operation {
            if give_up_after.is_some() || limits.max_attempts.is_some() {
                return Err(invalid(format!(
                    "`{name}` has an undo, so it cannot give up: its last try might have had an effect that nothing \
                     would undo. Remove `giveUpAfter` and `maxAttempts`, or compensate by hand"
                )));
            }
            timeout = limits.timeout;
        }
        Ok((membership.scope, Self { operation: id, name, timeout, result: None }))
    }

    /// Journals store its name and arguments: do not reword them.
    fn to_step(&self) -> Operation {
        let mut name = format!("undo {}", self.name.strip_prefix("step ").unwrap_or(&self.name));
        name.truncate(name.floor_char_boundary(MAX_NAME - "step ".len()));
        Operation::Step {
            name,
            give_up_after: None,
            is_cancellable: false,
            arguments: Some(Operation::digest_arguments(&self.operation.to_le_bytes())),
            limits: StepLimits { timeout: self.timeout, max_attempts: None },
        }
    }
}

fn invalid(text: String) -> Failure {
    Failure::new(kind::INVALID, text)
}
