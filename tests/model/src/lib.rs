//! What the author of a workflow expects: its function runs once, from top to bottom, on the session's messages.
//!
//! [`generate`] draws a [`case`], [`function`] evaluates its programs, and [`reference`] lists the allowed results.
//! [`edition2027`] has the last two for programs with scopes.
//! `docs/internals/workflow-model.md` is the manual.

pub mod case;
pub mod edition2027;
pub mod function;
pub mod generate;
mod json;
pub mod reference;
pub mod scenario;
pub mod timing;
