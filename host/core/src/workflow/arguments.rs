//! Compares a replay's arguments with the journal's, and finds the repeated names that no arguments tell apart.

use std::collections::BTreeMap;

use super::{
    journal::{Mismatch, chain},
    protocol::{Command, Operation, OperationId},
};

#[derive(Debug, Clone, Default)]
pub struct ArgumentCheck {
    /// The names of the steps and calls that have no arguments, or whose arguments are `uncertain`.
    names: BTreeMap<String, NameUse>,
    pub(super) difference: Option<Difference>,
    /// The first operation whose arguments differ, perhaps only in an address that release 0.5.0 allowed to change.
    pub uncertain: Option<String>,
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

/// The words of an operation's `arguments`.
struct Digests<'a> {
    exact: &'a str,
    masked: Option<&'a str>,
    may_mask_addresses: bool,
}

impl<'a> Digests<'a> {
    fn parse(text: &'a str) -> Self {
        let mut words = text.split(' ');
        let exact = words.next().unwrap_or_default();
        let masked = words.next();
        Self { exact, masked, may_mask_addresses: masked.is_some() && words.next().is_none() }
    }
}

impl Operation {
    /// For arguments that contain the value of a reference, which `masked` has replaced with the variable's name. A
    /// replay matches after that value has changed. The last word tells this from the two digests of release 0.5.0.
    pub fn digest_masked_arguments(bytes: &[u8], masked: &[u8]) -> String {
        format!("{} {} references", Self::digest_arguments(bytes), Self::digest_arguments(masked))
    }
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
        let recorded = Digests::parse(recorded);
        let found = Digests::parse(&found);
        if recorded.exact == found.exact || (recorded.masked.is_some() && recorded.masked == found.masked) {
            return;
        }
        if recorded.may_mask_addresses {
            self.uncertain.get_or_insert_with(|| operation.name());
            self.note_name(id, operation);
        } else {
            let difference = self.difference.get_or_insert_with(|| Difference::new(operation, previous));
            let digest = found.masked.unwrap_or(found.exact);
            difference.digest = chain(difference.digest, format!("{id} {digest}").into());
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

    /// A step or a call whose name is repeated without arguments, and whose first use `selects` accepts.
    pub(super) fn find_repeated(&self, selects: impl Fn(OperationId) -> bool) -> Option<String> {
        self.names.iter().find(|(_, name)| name.is_repeated && selects(name.first)).map(|(name, _)| name.clone())
    }

    /// The same for a name that these commands are about to repeat.
    pub(super) fn find_repeat_in(&self, commands: &[Command], selects: impl Fn(OperationId) -> bool) -> Option<String> {
        commands.iter().find_map(|command| {
            let Command::Open(id, operation) = command else { return None };
            let name = lacks_arguments(operation).then(|| operation.name())?;
            let first = self.names.get(&name)?.first;
            (first != *id && selects(first)).then_some(name)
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
