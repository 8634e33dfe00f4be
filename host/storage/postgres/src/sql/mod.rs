//! Handlers' SQL ([`sprag_store::Sql`]): the transactions of runs and the snapshots of queries.

mod guard;
pub(crate) mod role;
pub(crate) mod snapshot;
pub(crate) mod transaction;
mod values;
