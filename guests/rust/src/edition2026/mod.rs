//! The workflows of edition 2026, which infer what a function awaits. This folder is frozen, and a project of edition
//! 2027 does not contain it. `testing/` is a submodule of the crate's test host.

pub(crate) mod attention;
pub(crate) mod executor;
