//! The embedded engine: a durable broker, the inbox, handler state, outbox and tracking in one SQLite file, so that a
//! step of the worker is one transaction.
//!
//! | Layer | Modules |
//! |---|---|
//! | Interfaces of [`Engine`] | `broker` (worker), `client` (gateway), `admin`, `store` and its tables, `sql`, `export` |
//! | Life cycle and group commit | `engine`, `upgrade` |
//! | Receiving | `receiver`, `peek` |
//! | Access to the writer, the readers and the index | `shared` |
//! | Commands | `messages`, on `writer` |
//! | State in memory | `memory`, `index` |
//!
//! Only the writer writes. A caller gets a result, and the index learns of a message, only after the commit. The
//! writer runs on its own thread, or as a Tokio task under `Options::inline`.

mod actions;
mod admin;
mod broker;
mod calls;
pub mod client;
mod codes;
mod components;
mod engine;
mod erasure_reads;
mod error;
mod export;
mod failures;
mod id_hash;
mod index;
mod leases;
mod listings;
mod memory;
mod messages;
mod meter;
mod move_mark;
mod options;
mod outbox;
mod peek;
mod purge;
mod read_only;
mod receiver;
mod schema;
mod serials;
mod session_index;
mod session_messages;
#[cfg(test)]
mod session_tests;
mod shared;
mod sql;
mod sql_clock;
mod state;
mod stats;
mod store;
mod temp_files;
mod tier;
mod tracking;
mod upgrade;
mod wal;
mod workflows;
mod writer;

use sprag_entities as entity;
// The rows' bytes are the same in every store that keeps them.
use sprag_store::{codec, decision};

pub use admin::backup::{Beside, Present, RestoreError, hand_over, restore};
pub use admin::entities::{EntityCounts, EntityView, RuleView};
pub use admin::history::HistoryCursor;
pub use admin::{entities::LoadError, inventory::read_inventory};
pub use engine::{Engine, FILE};
pub use export::StoppedEngine;
pub use memory::capacity::{Capacity, FULL_ADVICE, Usage};
pub use meter::{Meter, Operation, OperationCount, Throttled};
pub use options::{OpenError, Options};
pub use read_only::StateReader;
pub use schema::VERSION as SCHEMA_VERSION;
pub use serials::SerialCounters;
pub use sprag_entities::{
    Correlation, DEAD_LETTER_SUFFIX, DEFAULT_RULE, DUPLICATE_WINDOWS, DeclareError, EntityKind, EntitySpec,
    EntityStatus, FilterError, FilterSpec, FilterValue, Literal, MAX_HOPS, MAX_MESSAGE_ID, MAX_MESSAGE_SIZE,
    MAX_SESSION_ID, RuleSpec, SqlText, StoredEntity, TRANSFER_DEAD_LETTER_SUFFIX,
};
pub use sprag_entities::{ticks, transfer};
pub use stats::Stats;
pub use tier::Tier;
pub use upgrade::Upgrade;
