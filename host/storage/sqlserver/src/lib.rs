//! The SQL Server dialect of [`sprag_sql::SqlStore`], which [`SqlServerStore`] opens. The inbox
//! can be shared with NimBus.

mod actions;
mod address;
mod batch;
mod check;
mod connections;
mod dialect;
mod driver;
mod erasure_reads;
mod fault;
mod fences;
mod leases;
mod listings;
mod login;
mod migrations;
mod nulls;
mod options;
mod outbox;
mod pool;
mod purge;
mod schema;
mod script;
mod sql;
mod state;
mod store;
mod tls;
mod upgrade;
mod wire;

pub use options::{OpenError, Options, Url};
pub use schema::{VERSION as SCHEMA_VERSION, drop_sql, removal_sql, schema_sql};
pub use store::SqlServerStore;
