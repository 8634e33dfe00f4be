//! The PostgreSQL store and engine. [`PostgresStore`] opens a [`sprag_sql::SqlStore`] with this dialect, and [`PostgresEngine`]
//! keeps queues and topics in the same database.
//!
//! Start at `store` or `engine`. `sql` runs handlers' statements, on connections that `wire` shares with the driver.
//! `schema` migrates Sprag's tables, and `failures` counts failure groups. `pooler` refuses transaction poolers, and
//! `standby` notices commits that wait for a synchronous standby. `time_zone` chooses the zone of handlers' SQL.

mod abandoned;
mod actions;
mod address;
mod batch;
mod blockers;
mod check;
mod components;
mod connections;
mod correlation_key;
mod counts;
mod diagnosis;
mod dialect;
mod driver;
mod engine;
mod erasure_reads;
mod failover;
mod failures;
mod fault;
mod fences;
mod leases;
mod listings;
mod locks;
mod login;
mod migrations;
mod optimistic;
mod options;
mod outbox;
mod outbox_floor;
mod pool;
mod pooler;
mod purge;
mod reindex;
mod schema;
pub mod scratch;
mod search_path;
mod sql;
mod standby;
mod state;
mod store;
mod time_zone;
mod tls;
mod upgrade;
mod wire;
mod workflows;

pub use address::addresses;
pub use diagnosis::Diagnosis;
pub use engine::{Accepted, Import, ImportPlan, ImportProgress, ImportReport, PostgresEngine};
pub use options::{OpenError, Options, Url};
pub use schema::{VERSION as SCHEMA_VERSION, schema_sql};
pub use standby::StandbyWait;
pub use store::PostgresStore;
pub use time_zone::UnnamedTimeZone;
