//! The test host's rules for the workflows of edition 2026.

mod agenda;
mod failures;
mod host;
pub(crate) mod record;
pub(crate) mod replay;
mod steps;
mod substitution;
mod turn;
