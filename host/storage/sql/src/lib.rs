//! What the stores on database servers share: [`SqlStore`], call coalescing, pool policy and credentials.
//!
//! `sprag-postgres` and `sprag-sqlserver` supply the connections and the SQL through [`sql_store::dialect`].
//!
//! *Invariant:* contains no SQL, depends on no driver, and shows no secret.

pub mod ado;
pub mod common;
pub mod entra;
pub mod pool;
pub mod rotation;
pub mod sql_store;
pub mod together;
pub mod trust;
pub mod url;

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
pub const STATEMENT_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(10);

/// Longest time of a statement that brings tables forward: it may go over the whole of one.
pub const MIGRATION_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(3_600);
