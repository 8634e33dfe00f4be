//! What the author of a workflow expects: its function runs once, from top to bottom, on the session's messages.
//!
//! [`generate`] draws a [`case`], and [`function`] evaluates its programs. A function and its host exchange the
//! messages of [`protocol`]. The [`mod@reference`] is such a host without a journal, and lists the allowed results.
//! `docs/internals/workflow-model.md` is the manual.

pub mod case;
pub mod facts;
pub mod function;
pub mod generate;
mod json;
pub mod protocol;
pub mod reference;
pub mod scenario;
pub mod timing;
mod workflow;
