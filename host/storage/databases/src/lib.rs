//! Stores on database servers, for hosts that share what they remember.
//!
//! Start reading at [`SqlStore`]; [`cosmos::CosmosInbox`] is an inbox and nothing else. `sprag_testkit::databases` is
//! what tests run against.
//!
//! *Invariant:* knows no transport, no runtime and no loop; shows no secret.

mod common;
pub mod cosmos;
mod entra;
mod pool;
pub mod postgres;
mod rotation;
mod sql_store;
pub mod sqlserver;
mod together;
mod trust;
mod url;

pub use entra::{TokenError, Tokens};
pub use rotation::UrlSource;
pub use sql_store::SqlStore;

/// What an administrator runs where hosts may not make their tables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SchemaSteps {
    /// The version of the tables that are there; 0: there are none.
    pub found: i32,
    /// For the server's own client. Empty: nothing is missing.
    pub sql: String,
}

/// Longest time of one statement of a store, and of the wait for a free connection, unless its options say otherwise.
pub(crate) const STATEMENT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// Longest time of a statement that brings tables forward: it may go over the whole of one.
const MIGRATION_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3_600);
