//! The index of workflows. `schema_v11/workflows.sql` has its tables and triggers.

mod read;
pub(crate) mod write;
