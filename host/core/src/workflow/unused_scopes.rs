//! Fails a function whose scope has a timeout or a shield that applies to nothing.
//!
//! That happens when the body opens its operations through the `w` of an enclosing scope. The SDK reports whether the
//! body has opened anything, so a body that has had nothing to do is no error.

use super::{
    history::History,
    protocol::{Command, Operation, OperationId, kind},
};
use crate::outcome::Failure;

impl History {
    /// Checks the scopes that this response closes.
    pub(super) fn check_closed_scopes(&self, commands: &[Command]) -> Result<(), Failure> {
        commands.iter().try_for_each(|command| match command {
            Command::Close { id, .. } => self.check_scope_is_used(*id, commands),
            _ => Ok(()),
        })
    }

    /// Call this when the scope ends or times out. `commands` are those that the history does not have yet.
    pub(super) fn check_scope_is_used(&self, id: OperationId, commands: &[Command]) -> Result<(), Failure> {
        let Some(standing) = self.standing(id).filter(|it| it.has_body_opened && !it.has_members) else {
            return Ok(());
        };
        if commands.iter().any(|command| matches!(command, Command::Join(_, member) if member.scope == id)) {
            return Ok(());
        }
        let option = match self.operation(id) {
            Some(Operation::Scope { timeout: Some(_) }) => "timeout",
            _ if standing.membership.is_shielded => "shield",
            _ => return Ok(()),
        };
        let text = format!(
            "the {option} of a scope has had no effect, because its body has opened every operation through the `w` of \
             an enclosing scope. Use the scope's own, as in `w.scope((w) => ...)`, or in Python \
             `async with w.scope(...) as w`"
        );
        Err(Failure::new(kind::INVALID, text))
    }
}
