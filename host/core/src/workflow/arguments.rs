//! Compares a replay's arguments with the journal's, and finds the repeated names that no arguments tell apart.

use std::collections::BTreeMap;

use super::{
    journal::{Mismatch, chain},
    protocol::{Command, Operation, OperationId},
};

#[derive(Debug, Clone, Default)]
pub struct ArgumentCheck {
    /// The names of the steps and calls that have no arguments in the replay or in the journal.
    names: BTreeMap<String, NameUse>,
    pub(super) difference: Option<Difference>,
}

#[derive(Debug, Clone)]
pub(super) struct NameUse {
    pub(super) first: OperationId,
    is_repeated: bool,
    is_step: bool,
}

#[derive(Debug, Clone)]
pub(super) struct Difference {
    pub(super) first: Mismatch,
    /// Of all the arguments that differ.
    pub(super) digest: u64,
}

impl ArgumentCheck {
    /// Adds an operation that the function has opened.
    pub(super) fn note_opened(&mut self, id: OperationId, operation: &Operation) {
        if lacks_arguments(operation) {
            self.note_name(id, operation);
        }
    }

    /// Adds the journal's digest for that operation. `previous` is the operation that has finished last.
    pub(super) fn compare(
        &mut self,
        id: OperationId,
        operation: &Operation,
        recorded: Option<&str>,
        previous: Option<&Operation>,
    ) {
        // A version may begin or cease to declare arguments.
        let Some(found) = operation.arguments() else { return };
        let Some(recorded) = recorded else { return self.note_name(id, operation) };
        if recorded != found {
            let difference = self.difference.get_or_insert_with(|| Difference::new(operation, previous));
            difference.digest = chain(difference.digest, format!("{id} {found}").into());
        }
    }

    /// An operation that is opened again is no repeat.
    fn note_name(&mut self, id: OperationId, operation: &Operation) {
        if operation.has_effects() {
            let is_step = matches!(operation, Operation::Step { .. });
            let name = self.names.entry(operation.name()).or_insert(NameUse { first: id, is_repeated: false, is_step });
            name.is_repeated |= name.first != id;
        }
    }

    /// A step whose name is repeated without arguments.
    pub fn repeated_step(&self) -> Option<&str> {
        self.names.iter().find(|(_, name)| name.is_repeated && name.is_step).map(|(name, _)| name.as_str())
    }

    /// The steps and calls whose names are repeated without arguments, each with the id of its first use.
    pub(super) fn repeated_names(&self) -> impl Iterator<Item = (&str, OperationId)> {
        self.names.iter().filter(|(_, name)| name.is_repeated).map(|(name, uses)| (name.as_str(), uses.first))
    }

    /// The same for the names that these commands are about to repeat.
    pub(super) fn repeats_in(&self, commands: &[Command]) -> impl Iterator<Item = (&str, OperationId)> {
        commands.iter().filter_map(|command| {
            let Command::Open(id, operation) = command else { return None };
            let (name, uses) = self.names.get_key_value(&lacks_arguments(operation).then(|| operation.name())?)?;
            (uses.first != *id).then_some((name.as_str(), uses.first))
        })
    }

    /// A name that these commands repeat, and that an operation up to `last` has had without arguments. Arguments in
    /// the repeat do not show which work that operation has done.
    pub(super) fn find_repeat_of(&self, commands: &[Command], last: OperationId) -> Option<String> {
        commands.iter().find_map(|command| {
            let Command::Open(_, operation) = command else { return None };
            Some(operation.name()).filter(|name| self.names.get(name).is_some_and(|name| name.first <= last))
        })
    }

    pub(super) fn last_new_name(&self) -> Option<OperationId> {
        self.names.values().map(|name| name.first).max()
    }
}

fn lacks_arguments(operation: &Operation) -> bool {
    operation.has_effects() && operation.arguments().is_none()
}

impl Difference {
    fn new(operation: &Operation, previous: Option<&Operation>) -> Self {
        let name = operation.name();
        let after = previous.map_or_else(|| "the start".to_owned(), |previous| format!("`{}`", previous.name()));
        let first = Mismatch { after, recorded: format!("`{name}`"), found: format!("`{name}` with other arguments") };
        Self { first, digest: 0 }
    }
}
