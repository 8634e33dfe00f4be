//! Checks the guarantees of `undo` directly, without the model.

use std::collections::BTreeSet;

use sprag_core::workflow::{Phase, Workflow};
use sprag_model::{
    case::{Id, Message, Operation, ProgramId},
    reference::Outcome,
};

use super::{
    function::Observations,
    session::{Record, Session, is_child},
};
use crate::simulation::trace::Trace;

pub(super) const OCCURRENCES: [&str; 3] = [UNDONE_STEP, UNDONE_CALL, UNDONE_SCOPE];
const UNDONE_STEP: &str = "undone step of a cancelled workflow";
const UNDONE_CALL: &str = "undone call of a cancelled workflow";
const UNDONE_SCOPE: &str = "undo in a workflow that has completed";

pub(super) fn check(
    session: &Session,
    record: &Record,
    actual: &Outcome,
    workflows: &[Workflow],
    trace: &Trace,
) -> Result<(), String> {
    let checker = Checker { session, record, actual, workflows, trace };
    let mut program = session.case.messages.iter().find_map(|(_, message)| match message {
        Message::Start(program) => Some(*program),
        _ => None,
    });
    while let Some(current) = program {
        checker.check_program(current, &session.id)?;
        program = session.case.programs[current].restart;
    }
    Ok(())
}

struct Checker<'a> {
    session: &'a Session,
    record: &'a Record,
    actual: &'a Outcome,
    workflows: &'a [Workflow],
    trace: &'a Trace,
}

impl Checker<'_> {
    fn workflow(&self, session: &str) -> Option<&Workflow> {
        self.workflows.iter().find(|workflow| workflow.session.as_str() == session)
    }

    fn has_completed(&self, session: &str) -> bool {
        self.workflow(session).is_some_and(|workflow| matches!(workflow.phase, Phase::Completed(_)))
    }

    /// A child that has ended as failed was dismissed, which undoes as a cancellation does.
    fn must_undo_all(&self, session: &str) -> bool {
        match self.workflow(session).map(|workflow| &workflow.phase) {
            Some(Phase::Cancelled(_)) => is_child(session) || !self.record.facts.is_forced,
            Some(Phase::Failed(_)) => is_child(session),
            _ => false,
        }
    }

    /// A restore forgets the earlier requests.
    fn has_request(&self, step: Id) -> bool {
        self.actual.requests.contains(&step) && !self.record.effects_before_restore.contains(&step)
    }

    fn count_keys(&self, step: Id) -> usize {
        let requests = self.record.provider.requests.iter().filter(|(id, _)| *id == step);
        BTreeSet::from_iter(requests.map(|(_, key)| key)).len()
    }

    fn check_program(&self, program: ProgramId, session: &str) -> Result<(), String> {
        for operation in self.session.case.programs[program].body.operations() {
            let has_committed = if let Operation::Call(call) = operation {
                let child = self.session.child_id(call);
                self.check_program(call.program, &child)?;
                self.has_completed(&child)
            } else {
                self.actual.commits.contains(&operation.id())
            };
            let checked = self.check_operation(operation, has_committed, session);
            checked.map_err(|problem| format!("undos: operation {} of {session} {problem}", operation.id()))?;
        }
        Ok(())
    }

    fn check_operation(&self, operation: &Operation, has_committed: bool, session: &str) -> Result<(), String> {
        let (id, Some(undo)) = (operation.id(), operation.undo()) else { return Ok(()) };
        let is_undone = self.actual.commits.contains(&undo.id);
        if !has_committed && (is_undone || self.has_request(undo.id)) {
            return Err("has not committed, but its undo has run".to_owned());
        }
        if is_undone && self.has_completed(session) {
            self.trace.count(UNDONE_SCOPE);
        }
        let Some(workflow) = self.workflow(session).filter(|_| self.must_undo_all(session)) else { return Ok(()) };
        if !has_committed && self.has_request(id) && !self.record.provider.refusals.contains(&id) {
            return Err("has sent a request, but has no outcome".to_owned());
        }
        if !has_committed || Observations::of(workflow).before_drop.contains(&id) {
            return Ok(());
        }
        if !is_undone {
            return Err("has committed, but was not undone".to_owned());
        }
        let keys = self.count_keys(undo.id);
        if undo.has_request && keys != 1 {
            return Err(format!("was undone under {keys} keys"));
        }
        self.trace.count(if matches!(operation, Operation::Call(_)) { UNDONE_CALL } else { UNDONE_STEP });
        Ok(())
    }
}
