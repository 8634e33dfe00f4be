//! Handlers' SQL ([`sprag_store::Sql`]): the transactions of runs and the snapshots of queries.
//!
//! Start at `executor`, which runs a handler's statements. `isolation` adds the locks that a run's queries need.

mod advisory_locks;
mod errors;
pub(crate) mod executor;
mod guard;
mod inquiry;
pub(crate) mod isolation;
mod lexer;
mod pipeline;
mod plan;
mod precautions;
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
