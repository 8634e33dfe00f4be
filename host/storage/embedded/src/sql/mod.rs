//! Handlers' SQL and migrations in the engine's own file.
//!
//! `typed` translates PostgreSQL's SQL for SQLite.

mod access;
mod guard;
mod handlers;
mod migration_hint;
mod migrations;
mod program;
mod read_set;
pub(crate) mod readers;
mod results;
mod serial_snapshots;
pub(crate) mod snapshot;
mod statement;
mod timeout;
pub(crate) mod transaction;
mod typed;

pub(crate) use migrations::history as migration_history;
pub(crate) use typed::{ConvertError, Converter, stored_text};
