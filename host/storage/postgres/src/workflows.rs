//! The index of workflows. `schema_v10/workflows.sql` has its tables and triggers.

pub(crate) mod index;
mod read;
pub(crate) mod write;
