//! Handlers' SQL ([`sprag_store::Sql`]): the transactions of runs and the snapshots of queries.
//!
//! Start at `executor`, which runs a handler's statements.

mod advisory_locks;
mod errors;
pub(crate) mod executor;
mod guard;
mod lexer;
mod pipeline;
mod response;
mod result_cache;
pub(crate) mod role;
pub(crate) mod row_security;
mod settings;
mod signature;
pub(crate) mod snapshot;
mod system_names;
pub(crate) mod transaction;
mod values;
